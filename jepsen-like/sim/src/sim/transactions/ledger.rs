//! Follows every attempt through the votes and the logs, and checks T1 to T3, T7 to T10, T12 and the tags. It does not rely on the decisions of
//! coordinators.
//!
//! An attempt is *committed* once one of its writes has left its intent: the write is in a log entry, or in the state of a proposal.
//! The attempt still locks all of its rows at that moment. The order of these moments, and the order of the members within each attempt,
//! is therefore a serial order of the transactions.

mod attempt;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, RegionId, Row};
use hansa_consistency::port::Write;
use hansa_consistency::record::Entry;
use hansa_consistency::register::StrongValue;
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{Intent, Prepare, TransactionId, TransactionTag};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, STAMP_BYTES, Stamp};

pub(super) use self::attempt::Member;
use self::attempt::{Attempt, Execution, PreparedRow};

/// All attempts of a run.
#[derive(Debug, Default)]
pub(in crate::sim) struct Ledger {
    attempts: BTreeMap<TransactionId, Attempt>,
    /// The intents in each proposal that is not chosen yet.
    proposals: BTreeMap<(Row, Ballot), Vec<(TransactionId, Execution)>>,
    /// The attempt and the execution of each version in an intent.
    writers: BTreeMap<(Row, Bytes), (TransactionId, Execution)>,
    /// The position in `serial_order` of each request whose writes are committed.
    commits: BTreeMap<usize, usize>,
    /// The committed members, each with its attempt and the value of `clock` at its commit.
    serial_order: Vec<(Member, TransactionId, Hlc)>,
    /// For each region in which a node was unreachable, the number of attempts that had started when that was last the case.
    unreachable: BTreeMap<RegionId, usize>,
    /// The last version of each intent with a write, in the order in which the intents were chosen.
    pub(super) locked_versions: Vec<(Row, Bytes)>,
    /// The expiry times that touches below `strong` have given each row.
    weak_expiries: BTreeSet<(Row, Hlc)>,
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

impl Ledger {
    /// Records a prepare that a coordinator is about to send.
    pub(super) fn sent(&mut self, members: &[Member], row: &Row, prepare: &Prepare) {
        let earlier = self.attempts.len();
        let attempt = self.attempts.entry(prepare.owner.tag.id).or_default();
        if attempt.members.is_empty() {
            attempt.earlier_attempts = earlier;
            attempt.members = members.to_vec();
        }
        attempt
            .rows
            .entry(prepare.owner.record.clone())
            .or_default();
        attempt.rows.insert(row.clone(), PreparedRow::new(prepare));
        if !attempt.is_in_member_order(row) {
            self.violations.push(format!(
                "T9: the writes of {prepare:?} to {row:?} are not in the order of {members:?}"
            ));
        }
    }

    /// Records the value of a ballot.
    pub(in crate::sim) fn proposed(&mut self, row: &Row, ballot: Ballot, value: &StrongValue) {
        if self.attempts.is_empty() {
            return;
        }
        // A weak touch does not wait for an intent, and loses to it like any weak write.
        let replaced = value
            .state
            .as_ref()
            .filter(|it| !self.weak_expiries.contains(&(row.clone(), it.expires_at())));
        for intent in value.intents() {
            let id = intent.owner.tag.id;
            let execution: Execution = intent.states().map(|it| it.1.etag()).collect();
            for etag in &execution {
                let writer = (id, execution.clone());
                self.writers.insert((row.clone(), etag.clone()), writer);
            }
            self.proposals
                .entry((row.clone(), ballot))
                .or_default()
                .push((id, execution));
            let attempt = self.attempts.get_mut(&id);
            if let Some(prepared) = attempt.and_then(|it| it.rows.get_mut(row))
                && let Some(problem) = prepared.executed(intent, replaced)
            {
                self.violations
                    .push(format!("{problem}: {ballot:?} of {row:?} has {intent:?}"));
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
        for (id, execution) in self
            .proposals
            .remove(&(row.clone(), ballot))
            .unwrap_or_default()
        {
            if let Some(prepared) = self
                .attempts
                .get_mut(&id)
                .and_then(|it| it.rows.get_mut(row))
            {
                let last = execution.last().map(|it| (row.clone(), it.clone()));
                if prepared.chosen.insert(execution) {
                    self.locked_versions.extend(last);
                }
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
                if entry.is_touch() {
                    self.weak_expiries
                        .insert((change.row.clone(), change.state.expires_at()));
                }
                let etag = change.state.etag();
                self.check_version(&change.row, &etag, "logged");
                if let Some(tag) = entry.transaction() {
                    self.check_dependencies(tag, &change.row, &etag, &entry.deps);
                    self.published(tag, &change.row, etag);
                }
            }
        }
    }

    /// Records that a node cannot reach some nodes of these regions.
    pub(in crate::sim) fn note_unreachable(&mut self, regions: impl Iterator<Item = RegionId>) {
        let started = self.attempts.len();
        self.unreachable.extend(regions.map(|it| (it, started)));
    }

    /// Checks T12. An attempt may withhold the regions in which a node was unreachable. W1 and K1 check which requests may do so.
    fn check_dependencies(&mut self, tag: TransactionTag, row: &Row, etag: &Bytes, deps: &Context) {
        let writer = self.writers.get(&(row.clone(), etag.clone()));
        let attempt = writer.and_then(|it| self.attempts.get(&it.0));
        let member = attempt.and_then(|it| it.members.iter().find(|it| it.id == tag.id));
        let earlier = attempt.map_or(0, |it| it.earlier_attempts);
        let is_regional = Stamp::of_chosen(etag).is_some_and(|it| it.is_regional());
        let is_kept = |it: RegionId| {
            !is_regional && self.unreachable.get(&it).is_none_or(|it| *it <= earlier)
        };
        let is_stored = |token: &Context| {
            deps.covers(&token.in_regions(is_kept)) && deps.newest() >= token.newest()
        };
        if let Some(member) = member.filter(|it| !row.is_internal() && !is_stored(&it.token)) {
            self.violations.push(format!(
                "T12: {row:?} was published with the dependencies {deps:?} for {member:?}"
            ));
        }
    }

    /// Records a version in a log entry with a tag. Recovery can log all versions of an intent again.
    fn published(&mut self, tag: TransactionTag, row: &Row, etag: Bytes) {
        let writer = self.writers.get(&(row.clone(), etag.clone()));
        let found = writer.and_then(|(id, execution)| {
            let at = execution.iter().position(|it| *it == etag)?;
            let attempt = self.attempts.get_mut(id)?;
            let miscounted = attempt.miscounted(tag, row);
            let writes = &mut attempt.rows.get_mut(row)?.writes;
            writes
                .get_mut(at)
                .filter(|it| it.id == tag.id)?
                .is_published = true;
            Some((miscounted, writes[..at].iter().all(|it| it.is_published)))
        });
        let Some((miscounted, is_in_order)) = found else {
            return self.violations.push(format!(
                "T1: version {etag:x} of {row:?} has the tag of transaction {}, which did not write it",
                tag.id
            ));
        };
        self.violations.extend(miscounted);
        if !is_in_order {
            self.violations.push(format!(
                "T9: version {etag:x} of {row:?} was published before the version of an earlier member"
            ));
        }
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
        let (id, execution) = self.writers.get(&(row.clone(), etag.clone()))?;
        let (id, attempt) = (*id, self.attempts.get_mut(id)?);
        let prepared = attempt.rows.get_mut(row)?;
        if prepared.committed.as_ref() == Some(execution) {
            return Some(id);
        }
        let mut problems = Vec::new();
        match prepared.committed.replace(execution.clone()) {
            Some(known) => problems.push(format!("the same prepare has the versions {known:?}")),
            None if !prepared.chosen.contains(execution) => {
                problems.push("its intent was not chosen".to_owned());
            }
            None => {}
        }
        if let Some((other, _)) = attempt.rows.iter().find(|it| it.1.chosen.is_empty()) {
            problems.push(format!("the prepare of {other:?} was not chosen"));
        }
        for problem in problems {
            self.violations.push(format!(
                "T1: version {etag:x} of {row:?} from attempt {id} of the requests {:?} was {event}, but {problem}",
                attempt.requests()
            ));
        }
        if !std::mem::replace(&mut attempt.is_committed, true) {
            self.commit(id);
        }
        Some(id)
    }

    /// Appends the members of an attempt to the serial order.
    fn commit(&mut self, id: TransactionId) {
        let attempt = &self.attempts[&id];
        self.violations
            .extend(attempt.unrecorded(|it| !it.writes.is_empty()));
        for member in attempt.writers() {
            if let Some(at) = self.commits.get(&member.request) {
                self.violations.push(format!(
                    "T3: request {} is committed as {} and as {}",
                    member.request, self.serial_order[*at].0.id, member.id
                ));
                continue;
            }
            self.commits.insert(member.request, self.serial_order.len());
            self.serial_order.push((member.clone(), id, self.clock));
        }
    }

    /// Checks the ID in the reply to a request with writes, and returns the written rows and their versions.
    pub(super) fn acknowledged(
        &mut self,
        request: usize,
        id: Option<TransactionId>,
    ) -> Vec<(Row, Bytes)> {
        let commit = self.commits.get(&request).map(|at| &self.serial_order[*at]);
        let committed = commit.map(|it| it.0.id);
        let Some((member, attempt, _)) = commit.filter(|_| id == committed) else {
            self.violations.push(format!(
                "T3: request {request} was acknowledged as {id:?}, but committed as {committed:?}"
            ));
            return Vec::new();
        };
        let attempt = &self.attempts[attempt];
        self.violations.extend(attempt.unpublished(member));
        let written = attempt.writes_of(member.id).filter_map(|(row, at, _)| {
            let execution = attempt.rows[row].committed.as_ref()?;
            Some((row.clone(), execution.get(at)?.clone()))
        });
        written.collect()
    }

    /// The last version of each row in the attempt that has committed this version. Empty if a transaction did not write it.
    pub(in crate::sim) fn committed_with(&self, row: &Row, etag: &Bytes) -> Vec<(&Row, &Bytes)> {
        let writer = self.writers.get(&(row.clone(), etag.clone()));
        let attempt = writer.and_then(|it| self.attempts.get(&it.0));
        let rows = attempt.into_iter().flat_map(|it| &it.rows);
        rows.filter_map(|(row, it)| Some((row, it.committed.as_ref()?.last()?)))
            .collect()
    }

    pub(super) fn uses_keyspace(&self, attempt: TransactionId, keyspace: KeyspaceId) -> bool {
        let mut rows = self
            .attempts
            .get(&attempt)
            .into_iter()
            .flat_map(|it| it.rows.keys());
        rows.any(|it| it.shard().keyspace == keyspace)
    }

    pub(in crate::sim) fn commit_count(&self) -> usize {
        self.serial_order.len()
    }

    /// The rows of the attempts that have committed after this number of commits.
    pub(in crate::sim) fn locked_since(&self, commits: usize) -> impl Iterator<Item = &Row> {
        let later = self.serial_order[commits..].iter();
        later.flat_map(|it| self.attempts[&it.1].rows.keys())
    }

    /// The members of each committed attempt that has several.
    pub(super) fn groups(&self) -> impl Iterator<Item = &[Member]> {
        let attempts = self.attempts.values();
        let groups = attempts.filter(|it| it.is_committed && it.members.len() > 1);
        groups.map(|it| &it.members[..])
    }

    /// The request, the row and the time to live of each committed value.
    pub(super) fn lifetimes(&self) -> impl Iterator<Item = (usize, &Row, Option<Duration>)> {
        self.serial_order.iter().flat_map(|(member, attempt, _)| {
            let writes = self.attempts[attempt].writes_of(member.id);
            let values = writes.filter(|it| it.2.value.is_some());
            values.map(|(row, _, write)| (member.request, row, write.lifetime))
        })
    }

    /// The commits in their serial order.
    pub(super) fn commits(&self) -> impl Iterator<Item = Commit<'_>> {
        self.serial_order.iter().map(|(member, attempt, clock)| {
            let writes = self.attempts[attempt]
                .writes_of(member.id)
                .map(|(row, _, it)| (row, it.value.clone(), it.expires_at.unwrap_or(Hlc::ZERO)));
            Commit {
                request: member.request,
                clock: *clock,
                writes: writes.collect(),
            }
        })
    }

    pub(super) fn is_committed(&self, request: usize) -> bool {
        self.commits.contains_key(&request)
    }

    /// Describes a committed member that has not published all of its writes.
    pub(super) fn incomplete(&self) -> Option<String> {
        let mut commits = self.serial_order.iter();
        commits.find_map(|(member, attempt, _)| self.attempts[attempt].unpublished(member))
    }

    /// Describes a committed member whose record has not left its intent.
    pub(super) fn unrecorded(&self) -> Option<String> {
        let mut committed = self.attempts.values().filter(|it| it.is_committed);
        committed.find_map(|it| it.unrecorded(|record| record.committed.is_some()))
    }

    /// Describes an attempt that has not committed although all of its prepares were chosen.
    pub(super) fn wrongly_aborted(&self) -> Option<String> {
        let is_wrong = |attempt: &Attempt| {
            !attempt.is_committed && attempt.rows.values().all(|it| !it.chosen.is_empty())
        };
        let (id, attempt) = self.attempts.iter().find(|it| is_wrong(it.1))?;
        Some(format!(
            "T2: attempt {id} of the requests {:?} was aborted, although all of its prepares were chosen",
            attempt.requests()
        ))
    }
}
