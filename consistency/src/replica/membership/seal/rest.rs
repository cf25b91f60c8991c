//! Handles the *rest*: the uncommitted entries that a writer logged beyond a seal. A *seal* is a decision of a region's replicas about the
//! positions at which one writer's logs end (`seal.rs`).
//!
//! These entries were never acknowledged or visible to reads, and their clients may still be waiting. The writer
//! appends them again with new timestamps. A writer that has lost data abandons them instead.

use std::collections::BTreeMap;

use crate::key::ShardId;
use crate::mutants::Mutant;
use crate::record::Entry;
use crate::replica::Replica;
use crate::replica::replies::context_of;
use crate::replica::shard::PendingReply;
use crate::replica::step::Step;
use crate::version::{Ballot, Dot, Origin, Seq};

/// An uncommitted entry beyond a seal, with its old position and the replies that wait for it.
pub(crate) type UncommittedEntry = (ShardId, Dot, Entry, Vec<PendingReply>);

impl Replica {
    /// Removes and returns the uncommitted entries of all this node's logs in a shard.
    pub(crate) fn take_all_rest(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
    ) -> Vec<UncommittedEntry> {
        let mut rest = Vec::new();
        for origin in self.logs.origins().to_vec() {
            rest.extend(self.take_rest(step, shard, origin));
        }
        if self
            .shards
            .get(&shard)
            .is_some_and(|it| it.logs_of(self.me.node).count() > 0)
        {
            self.note_assigned(shard);
        }
        rest
    }

    /// Appends the uncommitted entries again, with the same row states. The entries get new timestamps, because other replicas may already
    /// assume that they have all of this node's writes up to the old timestamps.
    pub(crate) fn publish_again(&mut self, step: &mut Step<'_>, mut rest: Vec<UncommittedEntry>) {
        if self.rules.broken(Mutant::RestDropped) {
            return;
        }
        rest.sort_by_key(|(shard, dot, entry, _)| (entry.hlc, *shard, *dot));
        let mut places = BTreeMap::new();
        for (shard, dot, mut entry, mut waiting) in rest {
            if !self.rules.broken(Mutant::KeepsClocks) {
                entry.hlc = self.clock.tick(step.now);
            }
            self.rename_siblings(step, shard, dot, &mut entry);
            let is_weak = entry.transaction().is_none()
                && entry.changes.iter().any(|it| it.chosen == Ballot::ZERO);
            let write = self.own_write(shard, entry.hlc, is_weak);
            entry.deps.mark_weak(write.weak_until());
            for waiting in &mut waiting {
                context_of(&mut waiting.result).join(&write);
            }
            self.append(step, shard, entry, waiting);
            let origin = self.open_origin(step);
            let seq = self.held_to(shard, origin);
            places.insert((shard, dot), (Dot { origin, seq }, write));
        }
        self.eventual.recent_mut().moved(&places);
    }

    /// Abandons the uncommitted entries that this node logged before it knew of its data loss, and fails their requests. An entry can still
    /// take effect if another replica in the region has a copy and a seal includes it.
    pub(crate) fn abandon_rest(&mut self, step: &mut Step<'_>) {
        let shards = self.shards.iter();
        let open = shards.filter(|(_, held)| !held.uncommitted.is_empty());
        let shards: Vec<ShardId> = open.map(|(shard, _)| *shard).collect();
        for shard in shards {
            if self.is_append_blocked(shard) {
                let rest = self.take_all_rest(step, shard);
                let waiting = rest.into_iter().flat_map(|(.., waiting)| waiting);
                self.refuse_abandoned_writes(step, waiting);
            }
        }
    }

    /// Removes and returns the uncommitted entries of one log, with the replies that wait for them.
    fn take_rest(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
    ) -> Vec<UncommittedEntry> {
        let mut rest = Vec::new();
        for (seq, entry) in self.drop_uncommitted(shard, origin, Seq::MAX) {
            let held = self.shards.get_mut(&shard);
            let waiting = held.and_then(|held| held.waiting.remove(&(origin, seq)));
            let dot = Dot { origin, seq };
            rest.push((shard, dot, entry, waiting.unwrap_or_default()));
        }
        self.cut_log(step, shard, origin, 0);
        if let Some(held) = self.shards.get_mut(&shard) {
            held.forget_uncommitted(origin);
        }
        rest
    }
}
