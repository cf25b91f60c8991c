//! Reads and merges the rows of the *eventual view*, the state that results from the log entries that this replica has applied. Also
//! updates the bookkeeping when a log entry, a shard transfer or a repair changes a row.
//!
//! Tombstone collection first marks a tombstone as *retired* on all replicas, and then removes it
//! (`maintenance/tombstones.rs`). A replica's `retired` watermark is the time up to which it has retired tombstones,
//! and `gone` is the time up to which it has removed them.

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::shared_copy;
use crate::conflict::Conflict;
use crate::key::{Row, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::value::State;
use crate::version::Ballot;

use super::Replica;
use super::shard::Watermarks;
use super::step::Step;

impl Replica {
    /// Reads a row of the eventual view.
    pub(crate) fn record(&self, step: &Step<'_>, row: &Row) -> Result<Option<Record>, Damaged> {
        step.decoded_row(row)
    }

    /// Whether another replica's row may be a stale copy of a row that was deleted here and whose tombstone was collected. This is possible
    /// if the sender's watermark `retired` is below the local one, and all writes to the row are below the local watermark too. The check
    /// uses the `retired` watermark instead of `gone`, because a shard transfer reports only `retired`.
    pub(crate) fn may_be_forgotten(&self, row: &Row, theirs: &Record, retired: Hlc) -> bool {
        let newest = theirs
            .touched
            .newest()
            .max(Hlc(retired.0.saturating_add(1)));
        newest <= self.retired_in(row.shard()) || self.copy_has_settled(row, newest)
    }

    /// Merges another replica's row into the local row, and returns whether its state changed. `retired` is the sender's watermark. A local
    /// row that is not newer than the watermark is replaced, because the sender may have collected its tombstone.
    pub(crate) fn join_row(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        theirs: Record,
        retired: Hlc,
    ) -> Result<bool, Damaged> {
        let before = self.record(step, row);
        let before = before.inspect_err(|_| self.indexes.rewind_to(step, row))?;
        Ok(self.join_to(step, row, before, theirs, None, retired))
    }

    /// Like [`Replica::join_row`], for a local row that the caller has already read. `encoded` is the stored form of `theirs`, if the
    /// caller has it.
    pub(crate) fn join_to(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        before: Option<Record>,
        mut theirs: Record,
        encoded: Option<&Bytes>,
        retired: Hlc,
    ) -> bool {
        let own_ballot = self.own_ballot(row.shard(), theirs.chosen);
        let unchanged = encoded.filter(|_| before.is_none() && own_ballot == theirs.chosen);
        theirs.chosen = own_ballot;
        let joined = match before.clone() {
            // Keep the local row: it was written after the sender's watermark, so it wins over the sender's retired tombstone.
            Some(mine) if theirs.retired && mine.touched.newest() > retired => mine,
            // Keep the local retired tombstone. The sender's row has no later timestamp, so it was not written after the delete. The sender
            // therefore has either the same tombstone, not yet retired, or an older value from a disk that lost the delete.
            Some(mine) if mine.retired && theirs.touched.newest() <= mine.touched.newest() => mine,
            Some(mine) if !mine.retired && mine.touched.newest() > retired => {
                self.record_conflict_loser(step, row, &mine.state, &theirs.state);
                let mut joined = mine;
                joined.join(theirs);
                joined
            }
            // An entry can raise the chosen ballot without changing the value or its timestamps, so even an old local row can know of a
            // later ballot than the sender. This replica never applies that entry again.
            Some(mine) if !mine.retired => {
                let chosen = mine.chosen.max(theirs.chosen);
                Record { chosen, ..theirs }
            }
            _ => theirs,
        };
        self.strong.note_chosen(row, joined.chosen);
        if let Some(since) = joined.ends() {
            self.note_deleted(row.shard(), since);
        }
        if before.as_ref() != Some(&joined) {
            let replaced = self.replaced_row(row, before.as_ref());
            #[cfg(feature = "mutants")]
            let replaced = self.mutate_copied_value(replaced, row, &joined);
            match unchanged {
                // Copy the bytes, because a cached slice would keep its whole page in memory.
                Some(it) => self.store_encoded_row(step, row, replaced, &joined, shared_copy(it)),
                None => self.store_row(step, row, replaced, Some(&joined)),
            }
            self.note_replaced_row(step, row, joined.chosen);
        }
        self.note_copied_row(step, row, &joined);
        before.is_none_or(|before| before.state != joined.state)
    }

    /// Marks a regional row as unsettled if a copy has replaced it. A copy from another region lacks this region's ballot.
    pub(crate) fn note_replaced_row(&mut self, step: &Step<'_>, row: &Row, chosen: Ballot) {
        if self.is_regional(row.shard())
            // The next vote reports a damaged slot.
            && let Ok(Some(accepted)) = self.load_accepted(step, row)
            && accepted.value.state.is_some()
            && chosen < accepted.ballot
        {
            self.strong
                .note_unsettled(row, accepted.ballot, step.now.monotonic);
        }
    }

    /// If two states of a row are concurrent register writes, adds the losing value to the conflict log.
    pub(crate) fn record_conflict_loser(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        a: &State,
        b: &State,
    ) {
        let found = self.clock.moment(step.now);
        if let Some(conflict) = Conflict::between(row, a, b, found) {
            self.maintenance.keep_conflict(step, &conflict, [a, b]);
        }
    }

    /// Records that a shard has a row that is deleted or expires at the time `since`, so that tombstone collection visits the shard.
    pub(crate) fn note_deleted(&mut self, shard: ShardId, since: Hlc) {
        if let Some(held) = self.shards.get_mut(&shard)
            && held.deleted.is_none_or(|first| {
                since < first && !self.rules.broken(Mutant::EarlierDeletionIgnored)
            })
        {
            let before = held.deleted.replace(since);
            self.maintenance.note_deleted(shard, before, since);
        }
    }

    /// Sets and stores the watermarks of a shard.
    pub(crate) fn keep_watermarks(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        watermarks: Watermarks,
    ) {
        if let Some(held) = self
            .shards
            .get_mut(&shard)
            .filter(|it| it.watermarks != watermarks)
        {
            held.watermarks = watermarks;
            step.store(Family::Meta, layout::forgotten(shard), &watermarks);
        }
    }
}
