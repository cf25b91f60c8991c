//! Follows every attempt through the votes and the logs, and checks T1 to T3, T7 and the tags. It does not rely on the decisions of
//! coordinators.
//!
//! An attempt is *committed* once one of its writes has left its intent: the write is in a log entry, or in the state of a proposal.
//! The attempt still locks all of its rows at that moment, so the order of these moments is a serial order of the transactions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::Row;
use hansa_consistency::port::Write;
use hansa_consistency::record::Entry;
use hansa_consistency::register::StrongValue;
use hansa_consistency::unstable::transaction::{Intent, Prepare, TransactionId, TransactionTag};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, STAMP_BYTES};

/// All attempts of a run.
#[derive(Debug, Default)]
pub(in crate::sim) struct Ledger {
    attempts: BTreeMap<TransactionId, Attempt>,
    /// The intents in each proposal that is not chosen yet, with the versions that they write. The version of a check is empty.
    proposals: BTreeMap<(Row, Ballot), Vec<(TransactionId, Bytes)>>,
    /// The attempt of each version in an intent. A prepare gets another version in each ballot that executes it.
    writers: BTreeMap<(Row, Bytes), TransactionId>,
    /// The attempt that has committed the writes of each request.
    commits: BTreeMap<usize, TransactionId>,
    /// The same attempts in their serial order, each with the value of `clock` at its commit.
    serial_order: Vec<(TransactionId, Hlc)>,
    /// The highest timestamp of a log entry.
    pub(super) clock: Hlc,
    pub(super) violations: Vec<String>,
}

/// The writes of a committed request.
pub(super) struct Commit<'a> {
    pub(super) request: usize,
    /// The highest timestamp of a log entry when the request committed.
    pub(super) clock: Hlc,
    /// Each row, its new value, and the expiry time of that value.
    pub(super) writes: Vec<(&'a Row, Option<Bytes>, Hlc)>,
}

#[derive(Debug, Default)]
struct Attempt {
    request: usize,
    /// Includes the record.
    rows: BTreeMap<Row, PreparedRow>,
}

#[derive(Debug, Default)]
struct PreparedRow {
    /// Whether this is a write of a client's row.
    is_written: bool,
    value: Option<Bytes>,
    /// The earliest expiry time that any execution of the prepare gave the value.
    expires_at: Option<Hlc>,
    /// The versions in the attempt's chosen intents. There can be several, because a quorum of an earlier topology also counts.
    chosen: BTreeSet<Bytes>,
    /// The version that has left the intent.
    committed: Option<Bytes>,
    is_published: bool,
}

impl Ledger {
    /// Records a prepare that a coordinator is about to send.
    pub(super) fn sent(&mut self, request: usize, row: &Row, prepare: &Prepare) {
        let attempt = self.attempts.entry(prepare.owner.tag.id).or_default();
        attempt.request = request;
        let prepared = attempt.rows.entry(row.clone()).or_default();
        prepared.is_written = prepare.write.is_some() && !row.is_internal();
        prepared.value = prepare.write.clone().flatten();
    }

    /// Records the value of a ballot.
    pub(in crate::sim) fn proposed(&mut self, row: &Row, ballot: Ballot, value: &StrongValue) {
        if self.attempts.is_empty() {
            return;
        }
        for intent in value.intents() {
            let (id, etag) = (intent.owner.tag.id, intent.write.as_ref().map(State::etag));
            self.writers
                .extend(etag.clone().map(|it| ((row.clone(), it), id)));
            self.proposals
                .entry((row.clone(), ballot))
                .or_default()
                .push((id, etag.unwrap_or_default()));
            let prepared = self
                .attempts
                .get_mut(&id)
                .and_then(|it| it.rows.get_mut(row));
            if let (Some(prepared), Some(write)) = (prepared, &intent.write) {
                let earliest = prepared.expires_at.get_or_insert(write.expires_at());
                *earliest = write.expires_at().min(*earliest);
            }
        }
        self.check_version(row, &value.etag(), "merged");
        let stamp = value.state.as_ref().and_then(State::stamp);
        let is_superseded =
            |intent: &Intent| intent.write.as_ref().is_some_and(|it| it.stamp() <= stamp);
        let locks: Vec<&Intent> = value
            .intents()
            .iter()
            .filter(|it| !is_superseded(it))
            .collect();
        if locks.len() > 1 && locks.iter().any(|it| it.write.is_some()) {
            self.violations.push(format!(
                "T7: {ballot:?} of {row:?} has conflicting intents: {locks:?}"
            ));
        }
    }

    /// Records that a quorum has accepted a ballot.
    pub(in crate::sim) fn chosen(&mut self, row: &Row, ballot: Ballot) {
        for (id, etag) in self
            .proposals
            .remove(&(row.clone(), ballot))
            .unwrap_or_default()
        {
            if let Some(prepared) = self
                .attempts
                .get_mut(&id)
                .and_then(|it| it.rows.get_mut(row))
            {
                prepared.chosen.insert(etag);
            }
        }
    }

    /// Checks the log entries that a node has written.
    pub(in crate::sim) fn logged(&mut self, writes: &[Write]) {
        if self.attempts.is_empty() {
            return;
        }
        for entry in writes
            .iter()
            .filter_map(|it| Entry::from_record(it.value.as_ref()?).ok())
        {
            self.clock = self.clock.max(entry.hlc);
            for change in &entry.changes {
                let writer = self.check_version(&change.row, &change.state.etag(), "logged");
                let Some(tag) = entry.transaction() else {
                    continue;
                };
                self.violations.extend(self.miscounted(tag, &change.row));
                let attempt = self
                    .attempts
                    .get_mut(&tag.id)
                    .filter(|_| writer == Some(tag.id));
                match attempt.and_then(|it| it.rows.get_mut(&change.row)) {
                    Some(prepared) => prepared.is_published = true,
                    None => self.violations.push(format!(
                        "T1: {change:?} has the tag of attempt {}, which did not write it",
                        tag.id
                    )),
                }
            }
        }
    }

    /// Describes a tag that does not count the client's written rows in the keyspace of `row`.
    fn miscounted(&self, tag: TransactionTag, row: &Row) -> Option<String> {
        let rows = self.attempts.get(&tag.id)?.rows.iter();
        let written = rows
            .filter(|it| it.1.is_written && it.0.shard().keyspace == row.shard().keyspace)
            .count();
        (usize::from(tag.rows) != written)
            .then(|| format!("T6: {row:?} has {tag:?}, but a backup gets {written} rows"))
    }

    /// Checks a version outside an intent, and returns the attempt that wrote it, if any. `event` is the verb for a violation.
    pub(in crate::sim) fn check_version(
        &mut self,
        row: &Row,
        etag: &Bytes,
        event: &str,
    ) -> Option<TransactionId> {
        // The etag of an expired value has a suffix.
        let etag = etag.slice(..etag.len().min(STAMP_BYTES));
        let id = *self.writers.get(&(row.clone(), etag.clone()))?;
        let attempt = self.attempts.get_mut(&id)?;
        let (request, prepared) = (attempt.request, attempt.rows.get_mut(row)?);
        let mut report = |invariant: &str, problem: String| {
            self.violations.push(format!(
                "{invariant}: version {etag:x} of {row:?} from attempt {id} of request {request} was {event}, but {problem}"
            ));
        };
        match prepared.committed.replace(etag.clone()) {
            Some(known) if known == etag => return Some(id),
            Some(known) => report("T1", format!("the same write has version {known:x}")),
            None if !prepared.chosen.contains(&etag) => {
                report("T1", "its intent was not chosen".to_owned())
            }
            None => {}
        }
        if let Some((other, _)) = attempt.rows.iter().find(|it| it.1.chosen.is_empty()) {
            report("T1", format!("the prepare of {other:?} was not chosen"));
        }
        if attempt.rows.values().any(|it| it.is_written) {
            let first = *self.commits.entry(request).or_insert_with(|| {
                self.serial_order.push((id, self.clock));
                id
            });
            if first != id {
                report(
                    "T3",
                    format!("attempt {first} has already committed the request"),
                );
            }
        }
        Some(id)
    }

    /// Checks the ID in the reply to a request with writes, and returns the written rows and their versions.
    pub(super) fn acknowledged(
        &mut self,
        request: usize,
        id: Option<TransactionId>,
    ) -> Vec<(Row, Bytes)> {
        let committed = self.commits.get(&request).copied();
        let Some(id) = id.filter(|_| id == committed) else {
            self.violations.push(format!(
                "T3: request {request} was acknowledged as {id:?}, but committed as {committed:?}"
            ));
            return Vec::new();
        };
        self.violations.extend(self.unpublished(id));
        let written = self.attempts[&id].rows.iter().filter(|it| it.1.is_written);
        written
            .filter_map(|(row, it)| Some((row.clone(), it.committed.clone()?)))
            .collect()
    }

    /// All writes of the attempt that has committed this version. Empty if a transaction did not write it.
    pub(in crate::sim) fn committed_with(&self, row: &Row, etag: &Bytes) -> Vec<(&Row, &Bytes)> {
        let id = self.writers.get(&(row.clone(), etag.clone()));
        let attempt = id.and_then(|it| self.attempts.get(it));
        let rows = attempt.into_iter().flat_map(|it| &it.rows);
        rows.filter_map(|(row, it)| Some((row, it.committed.as_ref()?)))
            .collect()
    }

    pub(super) fn commit_count(&self) -> usize {
        self.serial_order.len()
    }

    /// The commits in their serial order.
    pub(super) fn commits(&self) -> impl Iterator<Item = Commit<'_>> {
        self.serial_order.iter().map(|(id, clock)| {
            let Attempt { request, rows } = &self.attempts[id];
            let written = rows.iter().filter(|it| it.1.is_written);
            let writes = written
                .map(|(row, it)| (row, it.value.clone(), it.expires_at.unwrap_or(Hlc::ZERO)));
            Commit {
                request: *request,
                clock: *clock,
                writes: writes.collect(),
            }
        })
    }

    pub(super) fn is_committed(&self, request: usize) -> bool {
        self.commits.contains_key(&request)
    }

    /// Describes a committed attempt that has not published all of its writes.
    pub(super) fn incomplete(&self) -> Option<String> {
        self.commits.values().find_map(|it| self.unpublished(*it))
    }

    /// Describes an attempt that has not committed although all of its prepares were chosen.
    pub(super) fn wrongly_aborted(&self) -> Option<String> {
        let is_wrong = |attempt: &Attempt| {
            attempt
                .rows
                .values()
                .all(|it| !it.chosen.is_empty() && it.committed.is_none())
        };
        let (id, Attempt { request, .. }) = self.attempts.iter().find(|it| is_wrong(it.1))?;
        Some(format!(
            "T2: attempt {id} of request {request} was aborted, although all of its prepares were chosen"
        ))
    }

    fn unpublished(&self, id: TransactionId) -> Option<String> {
        let Attempt { request, rows } = self.attempts.get(&id)?;
        let (row, _) = rows
            .iter()
            .find(|it| it.1.is_written && !it.1.is_published)?;
        Some(format!(
            "T2: attempt {id} of request {request} is committed, but has not published {row:?}"
        ))
    }
}
