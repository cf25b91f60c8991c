//! Completes writes whose proposer crashed before it logged the value.
//!
//! A row is *unsettled* while this acceptor has accepted a value but has not applied a log entry with that ballot or a later one. If a row
//! stays unsettled for at least [`RECOVERY_AFTER_MS`], the acceptor performs a strong read of it. The read finds the chosen value, and logs
//! it here if necessary. Every chosen value thus becomes visible to eventual reads on every replica.
//!
//! An *empty* value has no state. It results from an operation that leaves an absent row absent, such as a failed compare-and-set. No node
//! logs an empty value, so no log entry can settle an earlier write that was accepted but never chosen. The acceptor instead settles the
//! row by accepting the empty value. If a recovery read finds an empty value that this acceptor has missed, the read is proposed.
//!
//! In an overloaded cluster, many rows stay unsettled only because their proposers are slow. The reads of all acceptors would add to that
//! load, and keep the cluster overloaded after its clients have stopped. An acceptor therefore starts fewer reads while they are slow.
//!
//! The set of unsettled rows exists only in memory. After a restart, a background scan of the *slots*, the acceptor's
//! stored state for each row, rebuilds it.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::effect::Note;
use crate::key::{KeyRange, NodeId, Row, ShardId};
use crate::layout;
use crate::limits::{
    DEADLINE_DEFAULT_MS, RECOVERY_AFTER_MS, RECOVERY_HALVINGS_MAX, RECOVERY_SLOTS_MS,
    RECOVERY_WINDOW_FACTOR,
};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::register::StrongValue;
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::request::{Command, Level, Request};
use crate::task::TaskKind;
use crate::version::Ballot;

use crate::replica::pending::{JobId, Jobs, Requester};
use crate::replica::shard::Shard;
use crate::replica::step::{Step, damaged};
use crate::replica::summaries::{StoredRows, SummaryAudit};
use crate::replica::{Replica, Timer};

/// The rows whose accepted value is not known to be chosen.
#[derive(Clone, Debug)]
pub(crate) struct Unsettled {
    rows: BTreeMap<Row, UnsettledVote>,
    /// The key at which the scan of the slots continues, while it runs.
    scan: Option<Bytes>,
    /// Whether rows may be missing that the scan has passed. Only strong scans need them, so the first one repeats the scan.
    has_gaps: bool,
    /// Whether a strong scan needs the result of the running scan.
    is_awaited: bool,
    /// The row at which the next search for due rows starts.
    cursor: Row,
    pace: Pace,
}

#[derive(Clone, Copy, Debug)]
struct UnsettledVote {
    ballot: Ballot,
    since: Duration,
    /// Until the row shows this ballot, the vote may have replaced a write that neither it nor the row contains.
    replaced: Ballot,
}

impl UnsettledVote {
    /// A vote whose predecessors are unknown.
    fn new(ballot: Ballot, since: Duration) -> UnsettledVote {
        UnsettledVote {
            ballot,
            since,
            replaced: ballot,
        }
    }
}

/// Limits the number of recovery reads in progress.
#[derive(Clone, Debug, Default)]
struct Pace {
    /// The reads that were in progress at the end of the previous tick.
    reads: Vec<JobId>,
    /// How many times the limit is halved.
    halvings: u32,
}

impl Pace {
    /// The number of reads that this tick may start. The limit is `most` at first. It halves if a tick was too short for most of the
    /// reads, and otherwise doubles.
    fn begin_tick(&mut self, jobs: &Jobs, most: usize) -> usize {
        let before = self.reads.len();
        self.reads.retain(|it| jobs.contains_key(it));
        self.halvings = match self.reads.len() * 2 > before {
            true => (self.halvings + 1).min(RECOVERY_HALVINGS_MAX),
            false => self.halvings.saturating_sub(1),
        };
        let limit = (most >> self.halvings).max(1);
        limit.saturating_sub(self.reads.len())
    }
}

impl Default for Unsettled {
    fn default() -> Unsettled {
        Unsettled {
            rows: BTreeMap::new(),
            scan: Some(Bytes::new()),
            has_gaps: false,
            is_awaited: false,
            cursor: Row::FIRST,
            pace: Pace::default(),
        }
    }
}

impl Unsettled {
    /// Whether all unsettled rows and intents of a shard are known in memory.
    pub(super) fn is_complete(&self, shard: ShardId) -> bool {
        !self.has_gaps && self.scan.as_ref().is_none_or(|it| shard.is_before(it))
    }

    pub(super) fn distrust(&mut self) {
        self.has_gaps = true;
        self.rows
            .values_mut()
            .for_each(|it| it.replaced = it.ballot);
    }

    pub(super) fn rows_in(&self, range: &KeyRange) -> impl Iterator<Item = &Row> {
        self.rows.range(range.rows()).map(|(row, _)| row)
    }

    /// Iterates once over all rows, starting at the cursor.
    fn after_cursor(&self) -> impl Iterator<Item = (&Row, &UnsettledVote)> {
        let before = self.rows.range(..&self.cursor);
        self.rows.range(&self.cursor..).chain(before)
    }

    /// Moves the cursor past `count` rows, or back to the start if there are no others.
    fn advance_cursor(&mut self, count: usize) {
        let next = self.after_cursor().nth(count).map(|it| it.0.clone());
        self.cursor = next.unwrap_or(Row::FIRST);
    }

    /// Marks a row as unsettled, without knowing the votes that its vote has replaced.
    pub(crate) fn accepted(&mut self, row: &Row, ballot: Ballot, now: Duration) {
        self.rows
            .insert(row.clone(), UnsettledVote::new(ballot, now));
    }

    /// Marks a row as unsettled after a new vote has replaced this acceptor's previous vote, which had no intents.
    pub(super) fn voted(&mut self, row: &Row, ballot: Ballot, since: Duration) {
        let mut vote = UnsettledVote::new(ballot, since);
        let is_complete = self.is_complete(row.shard());
        let entry = self.rows.entry(row.clone());
        if is_complete {
            vote.replaced = match &entry {
                Entry::Occupied(earlier) => earlier.get().ballot,
                Entry::Vacant(_) => Ballot::ZERO,
            };
        }
        entry.insert_entry(vote);
    }

    /// Whether a row that shows the ballot `chosen` and its vote together contain every write that this acceptor has voted for, or a
    /// chosen successor of it.
    pub(super) fn has_lost_no_write(&self, row: &Row, chosen: Ballot) -> bool {
        self.rows.get(row).is_none_or(|it| it.replaced <= chosen)
    }

    /// Marks a row as settled, if the chosen ballot is at least the accepted one.
    pub(crate) fn chosen(&mut self, row: &Row, chosen: Ballot) {
        if self.rows.get(row).is_some_and(|it| it.ballot <= chosen) {
            self.rows.remove(row);
        }
    }

    /// Marks a row as settled, because an empty value has replaced its accepted value.
    pub(super) fn remove(&mut self, row: &Row) {
        self.rows.remove(row);
    }

    /// Removes all rows of a shard.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.rows.retain(|row, _| row.shard() != shard);
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }
}

/// Whether a node is a read-only replica of a shard that is not moving.
pub(super) fn only_reads(shard: &Shard, node: NodeId) -> bool {
    shard.placement.stage().is_none() && !shard.voters().contains(node)
}

impl Replica {
    /// Scans the next slots after a restart, starting at the key `after`. An accepted value is unsettled unless its row
    /// shows that its ballot or a later one was chosen. There can be millions of slots, so the scan runs in the background
    /// and keeps only unsettled rows in memory.
    pub(crate) fn scan_unsettled_slots(&mut self, step: &mut Step<'_>, after: &Bytes) {
        let (mut last, mut looked, mut found) = (None, 0, Vec::new());
        let scanned = step
            .reader
            .scan(Family::Slot, after, None, &mut |key, value| {
                if looked == self.batches.scanned_slots {
                    // The next batch starts at this key.
                    last = Some(Bytes::copy_from_slice(key));
                    return ControlFlow::Break(());
                }
                looked += 1;
                if let Some((row, layout::ACCEPTED)) = layout::slot_row(key) {
                    found.push((row, value));
                }
                ControlFlow::Continue(())
            });
        let looked = scanned.and_then(|()| {
            found
                .into_iter()
                .try_for_each(|(row, value)| self.check_unsettled_slot(step, row, &value))
        });
        let unsettled = &mut self.strong.unsettled;
        unsettled.scan = last.clone().filter(|_| looked.is_ok());
        match (looked, last) {
            (Err(damage), _) => {
                unsettled.distrust();
                self.handle_damage(step, damage);
            }
            (Ok(()), Some(next)) if !self.rules.broken(Mutant::SlotScanEndsAfterBatch) => {
                let pause = if unsettled.is_awaited {
                    1
                } else {
                    RECOVERY_SLOTS_MS
                };
                let at = step.now.monotonic + Duration::from_millis(pause);
                self.set_timer(at, Timer::Task(TaskKind::Slots(next)));
            }
            (Ok(()), _) => {}
        }
    }

    /// Whether this node votes on a shard, and has read all of its slots since startup.
    pub(crate) fn has_scanned_slots(&self, shard: ShardId) -> bool {
        self.tracks_slots(shard) && self.strong.unsettled.is_complete(shard)
    }

    /// Checks that each listed row has the ballot of its slot, and that the list has every row whose accepted value may be newer than the
    /// row. A settled row can remain listed, if its entry arrived before its accept request.
    pub(crate) fn audit_unsettled(&self, stored: &StoredRows, audit: &mut SummaryAudit) {
        const NAME: &str = "unsettled rows";
        let listed = &self.strong.unsettled.rows;
        for (row, UnsettledVote { ballot, .. }) in
            listed.iter().filter(|it| self.tracks_slots(it.0.shard()))
        {
            let accepted = stored.accepted.get(row).map(|it| it.ballot);
            audit.compare(NAME, row, Some(*ballot), accepted);
        }
        for (row, accepted) in &stored.accepted {
            let chosen = stored.records.get(row).map(|it| it.chosen);
            if accepted.value.state.is_some()
                && chosen.is_none_or(|it| it < accepted.ballot)
                && self.has_scanned_slots(row.shard())
                && !self.may_have_collected(row.shard())
            {
                audit.require(NAME, listed.contains_key(row), || {
                    format!(
                        "{row:?} is not listed, but has accepted {:?} and shows {chosen:?}",
                        accepted.ballot
                    )
                });
            }
        }
    }

    /// Speeds up the scan of the slots, or repeats it, because a strong scan needs its result.
    pub(super) fn hasten_slot_scan(&mut self, now: Duration) {
        let unsettled = &mut self.strong.unsettled;
        unsettled.is_awaited = true;
        if unsettled.has_gaps && unsettled.scan.is_none() {
            (unsettled.has_gaps, unsettled.scan) = (false, Some(Bytes::new()));
            self.set_timer(now, Timer::Task(TaskKind::Slots(Bytes::new())));
        }
    }

    fn check_unsettled_slot(
        &mut self,
        step: &mut Step<'_>,
        row: Row,
        value: &Bytes,
    ) -> Result<(), Damaged> {
        if VoteInRow::of_record(value).is_some() {
            self.check_reference(step, &row);
            return Ok(());
        }
        let accepted = Accepted::from_slot_record(value).map_err(|e| damaged(Family::Slot, &e))?;
        let is_held = self.shards.contains_key(&row.shard());
        if is_held && accepted.value.has_intents() {
            self.note_intents(step.now.monotonic, &row, &accepted.value);
        }
        self.maintenance.note_accepted(&row, &accepted.value);
        // Treat a damaged row as having no chosen value instead of reporting the damage, so that it does not stop this node from voting.
        // The row stays unsettled until it is repaired.
        if is_held && accepted.value.state.is_some() {
            match self.record(step, &row) {
                // The vote may be from an older stored format, or may have arrived after its row.
                Ok(Some(record)) if record.chosen >= accepted.ballot => {
                    self.shrink_vote(step, &row, &record);
                }
                _ => {
                    let known = self.strong.unsettled.rows.entry(row);
                    known.or_insert(UnsettledVote::new(accepted.ballot, step.now.monotonic));
                }
            }
        }
        Ok(())
    }

    /// Starts the recovery of rows that have been unsettled for long enough.
    pub(crate) fn recover_due_rows(&mut self, step: &mut Step<'_>) {
        if !self.votes() && !self.uses_unconfirmed_store(step.now.monotonic) {
            return;
        }
        self.forget_read_only_rows();
        let now = step.now.monotonic;
        // Each replica waits for a different time, so that usually only one of them does the work.
        let turn_of = u64::from(self.me.node.0 % 8) * (RECOVERY_AFTER_MS / 2);
        let patience = Duration::from_millis(RECOVERY_AFTER_MS + turn_of);
        // Skip rows without a reachable quorum, so that they do not count against this step's limit on rows.
        let mut reachable: BTreeMap<ShardId, bool> = BTreeMap::new();
        let mut may_recover = |shard: ShardId| {
            let reached = || {
                self.votes_in(now, shard) && self.serves(shard) && self.quorum_reachable(now, shard)
            };
            *reachable.entry(shard).or_insert_with(reached)
        };
        // A replica whose logs lag can have millions of unsettled rows, so each tick checks only the next ones.
        let window = self
            .batches
            .scanned_slots
            .saturating_mul(RECOVERY_WINDOW_FACTOR);
        let mut due: Vec<(Duration, &Row, Ballot)> = self
            .strong
            .unsettled
            .after_cursor()
            .take(window)
            .filter(|(row, UnsettledVote { ballot, since, .. })| {
                // The proposer's log entry may be waiting for a busy link.
                let queued = || self.bulk_extension(ballot.origin.node, *since);
                let due_at = *since + patience;
                now >= due_at && now >= due_at + queued() && may_recover(row.shard())
            })
            .map(|(row, UnsettledVote { ballot, since, .. })| (*since, row, *ballot))
            .collect();
        // The oldest rows go first, so that rows whose reads keep failing do not starve the others.
        let most = self.batches.recovered_rows;
        if due.len() > most {
            due.select_nth_unstable(most);
            due.truncate(most);
        }
        due.sort_unstable();
        let due = due
            .into_iter()
            .map(|(_, row, ballot)| (row.clone(), ballot))
            .collect();
        self.strong.unsettled.advance_cursor(window);
        self.recover_rows(step, due);
    }

    /// Stops tracking the rows of shards in which this replica has become read-only. The voters recover the values that it accepted
    /// before.
    fn forget_read_only_rows(&mut self) {
        if self.topology.read_only.is_empty() {
            return;
        }
        let (me, shards) = (self.me.node, &self.shards);
        let unsettled = &mut self.strong.unsettled;
        let is_read_only = |id: &ShardId| shards.get(id).is_some_and(|it| only_reads(it, me));
        let has_rows = |id: &ShardId| unsettled.rows_in(&KeyRange::of_shard(*id)).next().is_some();
        if shards.keys().any(|it| is_read_only(it) && has_rows(it)) {
            unsettled.rows.retain(|row, _| !is_read_only(&row.shard()));
            unsettled.has_gaps = true;
        }
    }

    /// Settles the rows that show their accepted ballot as chosen, and starts reads of as many others as the pace allows.
    fn recover_rows(&mut self, step: &mut Step<'_>, due: Vec<(Row, Ballot)>) {
        let (now, most) = (step.now.monotonic, self.batches.recovered_rows);
        let mut allowed = self.strong.unsettled.pace.begin_tick(&self.jobs, most);
        for (row, ballot) in due {
            match self.record(step, &row) {
                Ok(Some(record)) if record.chosen >= ballot => {
                    self.strong.unsettled.chosen(&row, ballot);
                    continue;
                }
                Ok(_) if allowed == 0 => continue,
                Ok(_) => allowed -= 1,
                Err(damage) => {
                    self.handle_damage(step, damage);
                    // Try again later, when the row has been repaired.
                    self.strong.unsettled.accepted(&row, ballot, now);
                    continue;
                }
            }
            step.note(Note::Settled);
            self.strong.unsettled.accepted(&row, ballot, now);
            let job = self.open_own_read(step, &row);
            self.strong.unsettled.pace.reads.push(job);
            self.begin_read(step, job, row);
        }
    }

    /// Whether a job is a recovery read that has found a chosen empty value, while this acceptor still has an older write in its slot.
    pub(super) fn has_missed_empty_value(
        &self,
        job: JobId,
        row: &Row,
        ballot: Ballot,
        value: &StrongValue,
    ) -> bool {
        let requester = self.jobs.get(&job).map(|it| it.requester);
        let is_older = |it: &UnsettledVote| it.ballot < ballot;
        value.state.is_none()
            && self.strong.unsettled.rows.get(row).is_some_and(is_older)
            && requester == Some(Requester::Recovery)
    }

    /// Proposes the quorum's current value of a row again, with a new ballot.
    pub(crate) fn propose_row(&mut self, step: &mut Step<'_>, row: Row) {
        let job = self.open_own_read(step, &row);
        self.enqueue(step, job, row);
    }

    pub(super) fn open_own_read(&mut self, step: &Step<'_>, row: &Row) -> JobId {
        let deadline = step.now.monotonic + Duration::from_millis(DEADLINE_DEFAULT_MS);
        let request = Request::new(Command::Get(row.clone()), Level::Strong, deadline);
        self.open_job(Requester::Recovery, request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    /// Returns the rows that one tick checks, and moves on as a tick does.
    fn next_window(unsettled: &mut Unsettled, size: usize) -> Vec<Row> {
        let window = unsettled.after_cursor().take(size);
        let rows = window.map(|it| it.0.clone()).collect();
        unsettled.advance_cursor(size);
        rows
    }

    #[test]
    fn windows_take_turns_even_if_no_row_settles() {
        let mut unsettled = Unsettled::default();
        for key in 0..10_u8 {
            let row = Row::new(KeyspaceId(1), 4, &[key], b"", None).unwrap();
            unsettled.accepted(&row, Ballot::ZERO, Duration::ZERO);
        }
        let all: Vec<Row> = unsettled.rows.keys().cloned().collect();
        assert_eq!(next_window(&mut unsettled, 4), all[..4]);
        // The row at the cursor settles.
        unsettled.remove(&all[4]);
        assert_eq!(next_window(&mut unsettled, 4), all[5..9]);
        assert_eq!(
            next_window(&mut unsettled, 4),
            [&all[9..], &all[..3]].concat()
        );
        // A large window has each row once, wherever it starts.
        let rest = [&all[3..4], &all[5..], &all[..3]].concat();
        assert_eq!(next_window(&mut unsettled, 100), rest);
    }
}
