//! Decides which shards' *change history*, the old log entries that change streams read, a node copies after a data loss. `history.rs` does
//! the copying. Without it, no replica would have the history once all disks have been replaced, one after the other.
//!
//! The copy starts when the node votes again, and nothing waits for it. Its sources serve readers themselves, so a reader with an old
//! cursor uses them in the meantime. If they are unreachable, the reader gets a temporary error.
//!
//! The list of shards is stored, because a short history does not show whether entries were lost or were discarded for the size limit.

use std::collections::BTreeSet;

use crate::key::ShardId;
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::read_named;

/// The shards whose history this node has yet to recover.
#[derive(Debug, Default)]
pub(crate) struct LostHistories(BTreeSet<ShardId>);

impl LostHistories {
    pub(crate) fn load(reader: &dyn Reader) -> Result<LostHistories, Damaged> {
        let mut shards = BTreeSet::new();
        read_named::<u64>(reader, layout::MISSING_HISTORY, |key, _| {
            shards.extend(layout::missing_history_of(key));
        })?;
        Ok(LostHistories(shards))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, shard: ShardId) -> bool {
        self.0.contains(&shard)
    }

    pub(super) fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        self.0.iter().copied()
    }
}

impl Replica {
    /// Whether this node has yet to copy the history of a shard after a data loss.
    pub(crate) fn is_recovering_history(&self, shard: ShardId) -> bool {
        self.membership.lost_histories.contains(shard)
    }

    /// Plans to copy the missing history of a shard, unless a rebalancing brings it.
    pub(crate) fn plan_history_recovery(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let is_due = !self.is_arriving(shard)
            && !self.missing_history(step.now, shard).is_empty()
            && !self.rules.broken(Mutant::HistoryNotRecovered);
        if is_due && self.membership.lost_histories.0.insert(shard) {
            step.store(Family::Meta, layout::missing_history(shard), &1u64);
            self.withdraw_dispensable(step, shard);
            self.schedule_move(step.now.monotonic);
        }
    }

    /// Stops recovering the history of a shard, and lets the store delete its discarded entries again.
    pub(crate) fn end_history_recovery(&mut self, step: &mut Step<'_>, shard: ShardId) {
        if self.membership.lost_histories.0.remove(&shard) {
            self.membership.moving.history.reset(shard);
            step.delete(Family::Meta, layout::missing_history(shard));
            self.emit_shard_dispensable(step, shard);
        }
    }

    /// Ends the recovery of the histories whose missing entries have expired. An unreachable source would otherwise keep the store from
    /// deleting any entries of its shards.
    pub(crate) fn end_expired_history_recoveries(&mut self, step: &mut Step<'_>) {
        let shards = self.membership.lost_histories.shards();
        let expired = shards.filter(|it| self.missing_history(step.now, *it).is_empty());
        for shard in expired.collect::<Vec<_>>() {
            self.end_history_recovery(step, shard);
        }
    }
}
