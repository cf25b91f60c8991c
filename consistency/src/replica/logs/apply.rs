//! Stores the entries that peers send, and applies committed entries from all logs to the rows.
//!
//! The resulting rows are the *eventual view*, which eventual and session reads return. If the entries have been truncated, the node gets
//! their effects by copying the shard's rows from a peer (`membership/transfer/rows.rs`).
//!
//! A stored entry is *logged*, and is applied only once it is known to be committed. Until then, it can become *void*: the writer's region
//! can decide that the log ends before it (`term.rs`).

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::effect::Note;
use crate::key::{RegionId, ShardId};
use crate::layout;
use crate::message::Run;
use crate::mutants::Mutant;
use crate::port::Family;
use crate::record::{Change, Entry, Record};
use crate::session::Writer;
use crate::version::{Ballot, Origin, Seq};

use crate::replica::Replica;
use crate::replica::indexes::is_unchecked;
use crate::replica::internal_events::InternalEvent;
use crate::replica::logs::append::last_of;
use crate::replica::step::Step;

impl Replica {
    /// Stores and applies committed entries. Returns `false` if they do not directly follow the applied entries. Entries
    /// that are only logged cannot fill that gap, because they may be void.
    pub(crate) fn take_committed(&mut self, step: &mut Step<'_>, shard: ShardId, run: Run) -> bool {
        let held = self.shards.get(&shard);
        let follows = held.is_none_or(|held| run.first <= held.applied(run.origin) + 1);
        let last = last_of(&run);
        (follows || self.rules.broken(Mutant::EntriesOverGap))
            && self.take_run(step, shard, run, last)
    }

    /// Logs a *run* of consecutive entries, and applies those up to the position `committed`. Returns `false` if there is a gap before the
    /// run.
    pub(crate) fn take_run(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        run: Run,
        committed: Seq,
    ) -> bool {
        let origin = run.origin;
        let Some(held) = self.shards.get_mut(&shard) else {
            return true;
        };
        let log = held.logs.entry(origin).or_default();
        let (mut logged, applied, mut bytes) = (log.logged, log.applied, log.bytes);
        let over_gaps = self.rules.broken(Mutant::EntriesOverGap);
        if run.first > logged + 1 && !over_gaps {
            return false;
        }
        let first_fresh = run.first.max(applied.saturating_add(1));
        let mut fresh = Vec::with_capacity(run.entries.len());
        for (seq, record) in (run.first..).zip(run.entries) {
            // Skip only applied entries. A logged entry is written again, because a store that was rolled back may have deleted it.
            if seq <= applied {
                continue;
            }
            let Ok(entry) = Entry::from_record(&record) else {
                // The entry has a newer format or was damaged in transit. The following entries cannot be stored without it.
                step.note(Note::DamageMet);
                break;
            };
            let far = self.clock.check(entry.hlc).is_err();
            if far && !self.rules.broken(Mutant::FarClockAccepted) {
                step.note(Note::ClockRefused);
                break;
            }
            debug_assert!(
                seq - 1 <= logged.max(applied) || self.rules.has_mutant(),
                "a log must not have gaps"
            );
            if seq > logged {
                bytes += record.len() as u64;
            }
            step.put(Family::Log, layout::entry(shard, origin, seq), record);
            fresh.push(entry);
            logged = logged.max(seq);
        }
        let more = logged > log.logged;
        if more {
            (log.logged, log.bytes) = (logged, bytes);
            step.move_log(shard, origin);
            // Store the writer's store sequence (its count of writes) in the same batch, so that this node notices if the
            // writer later loses these entries.
            self.store_seen_of(step, origin.node);
        }
        self.apply_entries(step, shard, origin, committed.min(logged), |seq| {
            let at = usize::try_from(seq.checked_sub(first_fresh)?).ok()?;
            fresh.as_slice().get(at)
        });
        if origin.node == self.me.node {
            if more {
                self.on_unknown_own_entries(step, shard, origin);
            }
            // If a peer returns entries of a local log as committed, they are no longer pending here.
            let applied = self.shards.get(&shard).map_or(0, |s| s.applied(origin));
            self.drop_uncommitted(shard, origin, applied);
            self.release(step, shard, origin, 0..=applied);
        }
        true
    }

    /// Called when a peer has more of this node's log than the local store has. A writer sends only durable entries, so
    /// the local store must have lost data. The exception is a log that ended with an earlier data loss, because a peer
    /// may have kept entries that the recovery did not find.
    pub(crate) fn on_unknown_own_entries(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
    ) {
        // Announce these entries in heartbeats as if this node had just written them, so that peers that lack them pull them.
        self.note_assigned(shard);
        let held = self.shards.get(&shard);
        let ended = held.is_some_and(|held| held.ends.contains_key(&origin))
            || self.has_ended_with_loss(origin);
        // A new replica during rebalancing (a *learner*) is also exempt: it may have held this shard before, so receiving its own old
        // entries does not indicate data loss.
        if !ended && !self.is_learner(shard) {
            self.lose_data(step);
        }
    }

    /// Applies logged entries in order.
    pub(crate) fn apply_up_to(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        upto: Seq,
    ) {
        self.apply_entries(step, shard, origin, upto, |_| None);
    }

    /// Like [`Replica::apply_up_to`], but reads an entry from the store only if `in_memory` does not return it.
    pub(super) fn apply_entries<'a>(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        upto: Seq,
        in_memory: impl Fn(Seq) -> Option<&'a Entry>,
    ) {
        let applied = self.shards.get(&shard).map_or(0, |s| s.applied(origin));
        let Some(region) = self.topology.region_of(origin.node) else {
            return;
        };
        let mut writer = self.writer(region, origin.node);
        if self.rules.broken(Mutant::RowNamesApplyingNode) {
            writer.node = writer.node.map(|_| self.me.node);
        }
        let mut last = None;
        for seq in applied + 1..=upto {
            let stored: Entry;
            let entry = match in_memory(seq) {
                Some(entry) => entry,
                None => {
                    stored = match step.load(Family::Log, &layout::entry(shard, origin, seq)) {
                        Ok(Some(entry)) => entry,
                        Ok(None) if self.rules.broken(Mutant::EntriesOverGap) => continue,
                        Ok(None) => break,
                        Err(damage) => {
                            self.handle_damage(step, damage);
                            break;
                        }
                    };
                    &stored
                }
            };
            let _ = self.merge_clock(entry.hlc);
            self.apply_entry(step, writer, entry);
            // A new replica also copies the logs of the node that previously had its node number. It did not accept the requests in those
            // logs, so it records them as accepted elsewhere.
            let is_foreign = origin.node != self.me.node || self.is_learner(shard);
            if is_foreign {
                for id in entry.request_ids() {
                    self.eventual.recent_mut().note_accepted_elsewhere(id);
                    if self.rules.broken(Mutant::SharedEntryHidesRequests) {
                        break;
                    }
                }
            }
            last = Some((seq, entry.hlc));
        }
        let held = self.shards.get_mut(&shard);
        if let (Some((seq, hlc)), Some(held)) = (last, held) {
            let log = held.logs.entry(origin).or_default();
            debug_assert!(
                seq > log.applied || self.rules.has_mutant(),
                "the applied position of a log must only advance"
            );
            log.applied = seq;
            log.hlc = hlc;
            step.move_log(shard, origin);
        }
    }

    fn apply_entry(&mut self, step: &mut Step<'_>, writer: Writer, entry: &Entry) {
        let mut changes = entry.changes.as_slice();
        if self.rules.broken(Mutant::AtomicHalved) && writer.region != self.me.region {
            changes = changes.get(..1).unwrap_or_default();
        }
        for change in changes {
            if self.copy_has_settled(&change.row, entry.hlc_of(change)) {
                continue;
            }
            match step.take_row(&change.row) {
                Ok(before) => self.apply_change(step, writer, entry, change, before),
                Err(damage) => {
                    self.indexes.rewind_to(step, &change.row);
                    self.handle_damage(step, damage);
                }
            }
        }
    }

    fn apply_change(
        &mut self,
        step: &mut Step<'_>,
        writer: Writer,
        entry: &Entry,
        change: &Change,
        before: Option<Record>,
    ) {
        if before
            .as_ref()
            .is_some_and(|b| concurrent(b, writer.region, entry))
        {
            step.note(Note::Merged);
        }
        // A tombstone is *retired* once the replicas have agreed to remove it. Replacing such a tombstone is not a conflict, because the
        // writer may already have removed its own copy.
        if let Some(before) = before.as_ref().filter(|it| !it.retired) {
            self.record_conflict_loser(step, &change.row, &before.state, &change.state);
        }
        let chosen = before.as_ref().map_or(Ballot::ZERO, |r| r.chosen);
        #[cfg(feature = "mutants")]
        let change: &Change = &self.mutate_change(writer.region, change);
        let change = &*self.with_own_ballot(change);
        let replaced = self.replaced_row(&change.row, before.as_ref());
        let (record, changed) = Record::apply_from(before, writer, entry, change, self.rules);
        if !changed {
            self.note_losing_write(step, &change.row, change.state.bytes(), &record);
        } else if entry.is_late_copy() {
            step.emit(InternalEvent::CopyApplied);
        }
        // A weak write can arrive after a strong operation has brought its value. A chosen value is often logged again.
        let is_new = changed || change.chosen == Ballot::ZERO;
        if self.barriers.covers(&change.row)
            && is_new
            && is_unchecked(entry, change)
            && change.state.bytes().is_some()
            && change.state.stamp() == record.state.stamp()
        {
            self.queue_unchecked_row(step, &change.row);
        }
        if change.chosen > Ballot::ZERO {
            self.strong.note_chosen(&change.row, change.chosen);
        }
        if let Some(since) = record.ends() {
            self.note_deleted(change.row.shard(), since);
        }
        if changed || record.chosen > chosen {
            self.store_row(step, &change.row, replaced, Some(&record));
            if change.chosen > Ballot::ZERO && self.may_hold_vote(&change.state) {
                self.shrink_vote(step, &change.row, &record);
            }
        }
    }
}

/// Whether another region changed the row with a later timestamp than the entry's, so that neither write saw the other.
fn concurrent(before: &Record, region: RegionId, entry: &Entry) -> bool {
    let other = |(r, hlc): (RegionId, Hlc)| r != region && hlc > entry.hlc;
    before.touched.iter().any(other)
}
