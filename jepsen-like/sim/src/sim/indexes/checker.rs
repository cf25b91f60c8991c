//! Checks that no read shows a row in an older state than its level permits (I4 to I6).
//!
//! The versions of a row are totally ordered. Each row has a *floor* in each *scope*: the version that a session, the strong operations or
//! the acknowledged writes have reached. A read must not show a version below the floor at its start.
//!
//! A page that omits a row does not name a version. Some state of the row must explain the omission: a state that is not below the floor,
//! was written before the reply, and is deleted, expired or outside the page. The lowest such state becomes the new floor.
//!
//! The checks are weaker than the guarantees in these cases:
//!
//! - A value with a time to live may have expired at any time.
//! - A strong write with an unknown version may explain any later omission, and then leaves the floor unchanged.
//! - A row is not checked after its first tombstone collection, because its versions can then restart.
//! - The floors of sessions and of acknowledged writes restart at each loss of data, and end with an eviction or a forced removal.
//! - The rows of other clients are checked only when a page includes them.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::key::Row;
use hansa_consistency::request::Level;

use super::history::{Call, History, Observation};
use super::oracle::Oracle;
use super::query::{Page, Query};
use super::report::{Count, Counts};
use crate::sim::transactions::Ledger;

/// The byte that the etag of an expired value has after its version.
const EXPIRED: u8 = 1;

/// The operations that share floors. The last number counts the earlier losses of data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Scope {
    Session(u64, usize),
    Strong,
    Acknowledged(usize),
}

/// A state that a row may have had.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct RowState {
    /// `None` if the version is unknown, and empty before the first write.
    etag: Option<Bytes>,
    /// `None` if the row is absent.
    value: Option<Bytes>,
    /// No read that ended earlier can have seen this state.
    since_us: u64,
}

struct Checker<'a> {
    history: &'a History,
    oracle: &'a Oracle,
    /// The rises of each floor, in order, each with the call that caused it.
    floors: BTreeMap<(Row, Scope), Vec<(Bytes, Call)>>,
    counts: &'a mut Counts,
    violations: Vec<String>,
}

/// Returns the violations.
pub(super) fn check(
    history: &History,
    oracle: &Oracle,
    transactions: &Ledger,
    counts: &mut Counts,
) -> Vec<String> {
    let states: Vec<_> = oracle
        .rows
        .iter()
        .map(|it| states_of(history, it))
        .collect();
    let mut checker = Checker {
        history,
        oracle,
        floors: BTreeMap::new(),
        counts,
        violations: Vec::new(),
    };
    for (call, observation) in &history.observations {
        match observation {
            Observation::Write(row, etag) => {
                let acknowledged = Scope::Acknowledged(checker.losses_until(call.start_us));
                checker.raise(row, acknowledged, etag, call);
                checker.raise_all(row, etag, call);
            }
            Observation::Get(row, etag) => checker.check_version(row, etag, call, observation),
            Observation::Page(query, page) => {
                for it in &page.rows {
                    checker.check_version(&it.row, &it.etag, call, observation);
                    if call.level == Level::Strong {
                        for (row, etag) in transactions.committed_with(&it.row, &it.etag) {
                            checker.raise(row, Scope::Strong, etag, call);
                        }
                    }
                }
                for (row, states) in oracle.rows.iter().zip(&states) {
                    if page.rows.iter().all(|it| it.row != *row) {
                        checker.check_omission(row, states, call, query, page);
                    }
                }
            }
        }
    }
    checker.violations
}

/// All states that a read may have found in a row, lowest first. A strong write can be visible without a log entry, if the next write is
/// chosen in the same ballot.
fn states_of(history: &History, row: &Row) -> Vec<RowState> {
    let mut states = Vec::new();
    let mut add = |etag: Option<&Bytes>, value: Option<&Bytes>, expires: bool, since_us| {
        states.push(RowState {
            etag: etag.cloned(),
            value: value.cloned(),
            since_us,
        });
        states.extend(expires.then(|| RowState {
            etag: etag.map(|it| [&it[..], &[EXPIRED]].concat().into()),
            value: None,
            since_us,
        }));
    };
    add(Some(&Bytes::new()), None, false, 0);
    let logged = || history.logged.get(row).into_iter().flatten();
    for (etag, it) in logged() {
        add(Some(etag), it.value.as_ref(), it.expires, it.at_us);
    }
    let writes = history.writes.iter();
    for write in writes.filter(|it| it.row == *row && !it.is_rejected) {
        let same = logged().filter(|it| write.value.is_some() && it.1.value == write.value);
        let mut etags: Vec<_> = same.map(|it| it.0).chain(&write.etag).map(Some).collect();
        if etags.is_empty() && write.call.level == Level::Strong {
            etags.push(None);
        }
        for etag in etags {
            add(
                etag,
                write.value.as_ref(),
                write.expires,
                write.call.start_us,
            );
        }
    }
    states.sort_unstable();
    states.dedup_by(|later, first| (&later.etag, &later.value) == (&first.etag, &first.value));
    states
}

/// Whether an etag belongs to a write at level eventual or session.
fn is_eventual(etag: &Bytes) -> bool {
    etag.get(12) == Some(&1)
}

impl Checker<'_> {
    fn losses_until(&self, at_us: u64) -> usize {
        self.history.losses_us.partition_point(|it| *it <= at_us)
    }

    /// The floors that a read of a row must respect, each with its scope and its cause.
    fn floors_for(&self, row: &Row, call: &Call) -> Vec<(Scope, Bytes, Call)> {
        let is_before = |end_us: Option<&u64>| end_us.is_none_or(|it| call.end_us < *it);
        let mut scopes = Vec::new();
        if call.level == Level::Strong {
            scopes.push((Scope::Strong, call.start_us));
        }
        if is_before(self.history.abandoned_us.as_ref()) {
            let losses = self.losses_until(call.end_us);
            let session = call.session.map(|it| Scope::Session(it, losses));
            scopes.extend(session.map(|it| (it, call.start_us)));
            let bound_us = call.max_staleness.map(|it| it.as_micros() as u64);
            let fresh_us = bound_us.map(|it| call.start_us.saturating_sub(it));
            scopes.extend(fresh_us.map(|it| (Scope::Acknowledged(losses), it)));
        }
        scopes.retain(|_| is_before(self.history.collected_us.get(row)));
        let floor = |(scope, at_us)| {
            let rises = self.floors.get(&(row.clone(), scope))?;
            let (etag, cause) = rises.iter().rfind(|it| it.1.end_us <= at_us)?;
            Some((scope, etag.clone(), *cause))
        };
        scopes.into_iter().filter_map(floor).collect()
    }

    fn raise(&mut self, row: &Row, scope: Scope, etag: &Bytes, call: &Call) {
        let rises = self.floors.entry((row.clone(), scope)).or_default();
        if rises.last().is_none_or(|it| it.0 < *etag) {
            rises.push((etag.clone(), *call));
        }
    }

    /// Raises the floors of a call's level and session.
    fn raise_all(&mut self, row: &Row, etag: &Bytes, call: &Call) {
        if call.level == Level::Strong {
            self.raise(row, Scope::Strong, etag, call);
        }
        if let Some(session) = call.session {
            let scope = Scope::Session(session, self.losses_until(call.start_us));
            self.raise(row, scope, etag, call);
        }
    }

    fn check_version(&mut self, row: &Row, etag: &Bytes, call: &Call, observation: &Observation) {
        for (scope, floor, cause) in self.floors_for(row, call) {
            self.counts.add(Count::VersionChecked);
            if *etag < floor {
                self.violations.push(format!(
                    "{}: {row:?} has version {etag:x} in {call:?}\nafter version {floor:x} in {cause:?}\n{observation:?}",
                    scope.invariant()
                ));
            }
        }
        self.raise_all(row, etag, call);
    }

    fn check_omission(
        &mut self,
        row: &Row,
        states: &[RowState],
        call: &Call,
        query: &Query,
        page: &Page,
    ) {
        let (oracle, next) = (self.oracle, page.next.as_ref());
        let is_omitted = |it: &RowState| {
            let value = it.value.as_ref();
            value.is_none_or(|it| query.position(oracle, row, it, next).is_none())
        };
        for (scope, floor, cause) in self.floors_for(row, call) {
            let is_floor = |it: &&RowState| it.etag.as_ref() == Some(&floor);
            if states.iter().find(is_floor).is_some_and(is_omitted) {
                continue;
            }
            self.counts.add(Count::OmissionChecked);
            let explains = |it: &&RowState| {
                it.etag.as_ref().is_none_or(|it| *it >= floor)
                    && it.since_us <= call.end_us
                    && is_omitted(it)
            };
            let explanations: Vec<&RowState> = states.iter().filter(explains).collect();
            let Some(lowest) = explanations.first() else {
                self.violations.push(format!(
                    "{}: {row:?} is omitted in {call:?}\nafter version {floor:x} in {cause:?}\n{query:?}\n{page:?}\n{states:?}",
                    scope.invariant()
                ));
                continue;
            };
            let mut etags = explanations.iter().filter_map(|it| it.etag.as_ref());
            let rises = match scope {
                Scope::Session(..) => true,
                // A strong index query does not absorb an eventual write that moves a row out of its result.
                Scope::Strong => !(query.is_indexed() && etags.any(is_eventual)),
                Scope::Acknowledged(_) => false,
            };
            if let Some(etag) = lowest.etag.as_ref().filter(|_| rises) {
                self.raise(row, scope, etag, call);
            }
        }
    }
}

impl Scope {
    fn invariant(self) -> &'static str {
        match self {
            Scope::Session(..) => "I4",
            Scope::Strong => "I5",
            Scope::Acknowledged(_) => "I6",
        }
    }
}
