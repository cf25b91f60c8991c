//! Replays the ledger's commits in their serial order, and checks the unique indexes. Violations have the property `unique`.
//!
//! A row's value is *checked* in an index once the row has taken it under that index, or has been registered without a duplicate. After a
//! round of registrations that finds no duplicate, all values are therefore checked.
//!
//! | Invariant | Statement |
//! | --- | --- |
//! | U1 | After each commit, no two live rows have the same checked value. |
//! | U2 | A snapshot equals a state from during its request, and has no checked value twice. |
//! | U3 | After healing, the owner row of each live, checked value names the value's row, and does not expire before that row. |
//! | U4 | A request fails with `NOT_UNIQUE` only if it would have left a duplicate in a state from during the request. |
//! | U5 | Each prepare that writes a row under a unique index has an etag condition, even if the row keeps its value. |
//!
//! Clocks differ, so U1 ignores a value shortly before its expiry. U2 and U4 accept that a value with a time to live is present or absent.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::limits::CLOCKS_APART_MAX_MS;
use hansa_consistency::transaction::{Observed, Verdict};

use super::{Action, Unique, field_of};
use crate::sim::transactions::clients::ClientRequest;
use crate::sim::transactions::ledger::{Commit, Ledger};
use crate::sim::transactions::report::{Count, Counts};
use crate::sim::transactions::workload::Operation;

type Values = BTreeMap<Row, Observed>;

/// The result of a request.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) request: usize,
    /// The numbers of commits at the start and at the end of the request.
    pub(super) commits: RangeInclusive<usize>,
    pub(super) finding: Finding,
}

#[derive(Debug)]
pub(super) enum Finding {
    /// The row is not a duplicate in the index at this position.
    Registered(Row, usize),
    Snapshot(Values),
    NotUnique,
    /// A prepare has written the row without an etag condition.
    Unconditional(Row),
}

/// The rows after some commits.
#[derive(Clone, Debug, Default)]
struct State {
    /// Includes expired values. The etags are empty.
    values: Values,
    /// The rows whose values are not checked, each with the position of the index.
    unchecked: BTreeSet<(Row, usize)>,
}

/// The fields of the clients' rows in the index at this position.
fn fields(values: &Values, index: usize) -> impl Iterator<Item = (&Row, u64)> {
    let rows = values.iter().filter(|it| !it.0.is_internal());
    rows.filter_map(move |(row, it)| Some((row, field_of(it.value.as_ref()?, index)?)))
}

impl State {
    fn value(&self, row: &Row) -> Observed {
        self.values.get(row).cloned().unwrap_or_default()
    }

    fn apply(&mut self, commit: &Commit<'_>, indexes: usize, is_checked: bool) {
        for (row, value, expires_at) in commit.writes.iter().cloned() {
            let old = self.value(row).value;
            for index in 0..indexes {
                let [old, new] = [&old, &value].map(|it| field_of(it.as_ref()?, index));
                if !is_checked {
                    self.unchecked.insert((row.clone(), index));
                } else if old != new {
                    self.unchecked.remove(&(row.clone(), index));
                }
            }
            let written = Observed {
                value,
                expires_at,
                ..Observed::default()
            };
            self.values.insert(row.clone(), written);
        }
    }

    /// Like [`fields`], but only those that are checked in this state.
    fn checked<'a>(
        &self,
        values: &'a Values,
        index: usize,
    ) -> impl Iterator<Item = (&'a Row, u64)> {
        fields(values, index).filter(move |it| !self.unchecked.contains(&(it.0.clone(), index)))
    }

    fn is_shown_by(&self, snapshot: &Values) -> bool {
        let mut rows = snapshot.iter().filter(|it| !it.0.is_internal());
        rows.all(|(row, seen)| {
            let stored = self.value(row);
            seen.value == stored.value || (seen.value.is_none() && stored.expires_at != Hlc::ZERO)
        })
    }

    /// Whether an operation would leave one of its rows with the field of another row.
    fn rejects(&self, operation: &Operation, index: usize) -> bool {
        let rows = || operation.items.iter().map(|it| &it.row);
        let before: Vec<Observed> = rows().map(|it| self.value(it)).collect();
        let mut after = self.values.clone();
        if let Verdict::Commit(writes) = operation.evaluate(&before) {
            for (row, write) in rows().zip(writes) {
                if let Some(write) = write {
                    after.entry(row.clone()).or_default().value = write.value;
                }
            }
        }
        let mut own = fields(&after, index).filter(|it| rows().any(|row| row == it.0));
        own.any(|(row, field)| fields(&after, index).any(|it| it.0 != row && it.1 == field))
    }
}

impl Unique {
    /// Returns the violations.
    pub(in crate::sim::transactions) fn check(
        &self,
        ledger: &Ledger,
        requests: &[ClientRequest],
        counts: &mut Counts,
    ) -> Vec<String> {
        let mut violations = Vec::new();
        let states = self.replay(ledger, requests, &mut violations);
        for Observation {
            request,
            commits,
            finding,
        } in &self.observations
        {
            let (request, states) = (&requests[*request], &states[commits.clone()]);
            let problem = match finding {
                Finding::Registered(..) => None,
                Finding::Unconditional(row) => {
                    Some(format!("U5: a prepare of {row:?} has no condition"))
                }
                Finding::Snapshot(values) if !states.iter().any(|it| it.is_shown_by(values)) => {
                    Some("U2: a snapshot equals no state".to_owned())
                }
                Finding::Snapshot(values) => match self.duplicate(&states[0], values) {
                    Some(duplicate) => Some(format!("U2: in a snapshot, {duplicate}")),
                    None => self.wrong_owner(&states[0], values, counts),
                },
                Finding::NotUnique => {
                    let mut indexes = match request.operation.action {
                        Some(Action::Register(index)) => index..index + 1,
                        _ => 0..self.indexes.len(),
                    };
                    let is_justified = indexes.any(|index| {
                        states
                            .iter()
                            .any(|it| it.rejects(&request.operation, index))
                    });
                    (!is_justified)
                        .then(|| format!("U4: no other row had a value of {:?}", request.operation))
                }
            };
            violations.extend(
                problem.map(|it| format!("{it} ({})\n{finding:?}\n{states:?}", request.note)),
            );
        }
        violations
    }

    /// Checks U1. Returns the empty state, and the state after each commit.
    fn replay(
        &self,
        ledger: &Ledger,
        requests: &[ClientRequest],
        violations: &mut Vec<String>,
    ) -> Vec<State> {
        let mut states = vec![State::default()];
        for (before, commit) in ledger.commits().enumerate() {
            let (mut state, request) = (states[before].clone(), &requests[commit.request]);
            for observation in self
                .observations
                .iter()
                .filter(|it| *it.commits.end() == before)
            {
                if let Finding::Registered(row, index) = &observation.finding {
                    state.unchecked.remove(&(row.clone(), *index));
                }
            }
            state.apply(
                &commit,
                self.indexes.len(),
                request.operation.action.is_some(),
            );
            let (mut live, latest) = (
                state.values.clone(),
                commit.clock.plus_ms(CLOCKS_APART_MAX_MS),
            );
            live.retain(|_, it| it.expires_at == Hlc::ZERO || it.expires_at > latest);
            if let Some(duplicate) = self
                .duplicate(&state, &live)
                .filter(|_| violations.is_empty())
            {
                violations.push(format!(
                    "U1: after a commit ({}), {duplicate}\n{:?}\n{state:?}",
                    request.note, request.operation
                ));
            }
            states.push(state);
        }
        states
    }

    /// Describes two rows with the same checked value.
    fn duplicate(&self, state: &State, values: &Values) -> Option<String> {
        self.indexes.iter().enumerate().find_map(|(at, index)| {
            let mut rows = BTreeMap::new();
            state.checked(values, at).find_map(|(row, field)| {
                let other = rows.insert(field, row)?;
                Some(format!(
                    "{other:?} and {row:?} both have {field} in {}",
                    index.name
                ))
            })
        })
    }

    /// Checks U3 for the owner rows that a snapshot has read.
    fn wrong_owner(&self, state: &State, values: &Values, counts: &mut Counts) -> Option<String> {
        self.indexes.iter().enumerate().find_map(|(at, index)| {
            state.checked(values, at).find_map(|(row, _)| {
                let seen = &values[row];
                let owner = values.get(&index.owner_of(row, seen.value.as_ref())?)?;
                counts.add(Count::OwnerChecked);
                let outlives = owner.expires_at == Hlc::ZERO
                    || (seen.expires_at != Hlc::ZERO && seen.expires_at <= owner.expires_at);
                (owner.value.as_ref() != Some(row.as_bytes()) || !outlives).then(|| {
                    format!(
                        "U3: {row:?} is {seen:?}, but its owner row in {} is {owner:?}",
                        index.name
                    )
                })
            })
        })
    }
}
