//! Shards that a node cannot recover after a data loss, because it was their only voter.
//!
//! A *voter* is a replica that counts toward a shard's Paxos quorums, and its *votes* are its promises and accepted values. No other node
//! knows the votes or the latest writes of such a shard. The node recovers all other shards and votes again, but it records these shards as
//! unrecoverable in the same batch. The record lasts until an operator purges the keyspace. Until then:
//!
//! - The node rejects writes, strong reads, session reads and change streams of the shard.
//! - The node serves eventual reads only if some data of the keyspace survived, in an old store or in a read-only region. An operator
//!   can then save that data. Without any data, the keyspace would look empty, so the node rejects eventual reads too.
//! - Rebalancing cannot finish a stage that moves the shard, because the new replicas would serve it as complete.

use std::collections::BTreeMap;

use crate::key::{KeyspaceId, NodeId, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::replica::Replica;
use crate::replica::shard::Shard;
use crate::replica::step::Step;
use crate::replica::stored::read_named;
use crate::request::{Level, Reason, Refusal, Request};
use crate::version::Origin;

/// The shards that are recorded as unrecoverable. For each shard, a flag shows whether any data of its keyspace survived.
#[derive(Debug, Default)]
pub(crate) struct UnrecoverableShards {
    shards: BTreeMap<ShardId, bool>,
    /// Whether the current loss spared the shards that have no other voter (`discard.rs`).
    is_loss_partial: bool,
}

impl UnrecoverableShards {
    pub(crate) fn load(reader: &dyn Reader) -> Result<UnrecoverableShards, Damaged> {
        let mut shards = BTreeMap::new();
        read_named::<u64>(reader, layout::UNRECOVERABLE, |key, has_data| {
            shards.extend(layout::unrecoverable_of(key).map(|shard| (shard, has_data != 0)));
        })?;
        Ok(UnrecoverableShards {
            shards,
            is_loss_partial: reader.get(Family::Meta, layout::PARTIAL_LOSS)?.is_some(),
        })
    }

    /// Whether `node` is the only voter of a shard, and still has the shard's rows and votes in spite of the current loss.
    pub(super) fn is_intact(&self, node: NodeId, held: &Shard) -> bool {
        self.is_loss_partial && held.placement.servers().nodes().eq([node])
    }

    /// Clears the partial-loss marker after recovery. A later loss affects all shards, unless the marker is set again.
    pub(super) fn end_loss(&mut self, step: &mut Step<'_>) {
        if std::mem::take(&mut self.is_loss_partial) {
            step.delete(Family::Meta, layout::PARTIAL_LOSS.into());
        }
    }
}

fn keyspace_lost() -> Refusal {
    let message = "the keyspace lost data that no other node can restore, because it had only one voting replica; nothing was \
        applied. Run `hansa check` for the steps that make the keyspace available again";
    Refusal::not_applied(Reason::KeyspaceLost, message)
}

impl Replica {
    /// The shards of which this node was the only voter when it lost data, in order.
    pub fn unrecoverable_shards(&self) -> Vec<ShardId> {
        let is_unrecoverable = |shard: &ShardId| self.is_unrecoverable(*shard);
        if self.membership.loss.is_some() {
            let held = self.shards.keys().copied();
            return held.filter(is_unrecoverable).collect();
        }
        let recorded = self.membership.unrecoverable.shards.keys().copied();
        recorded.filter(is_unrecoverable).collect()
    }

    /// Whether this node holds a shard and was its only voter when it lost data.
    pub(crate) fn is_unrecoverable(&self, shard: ShardId) -> bool {
        let is_recorded = self.membership.unrecoverable.shards.contains_key(&shard);
        let is_intact = |held| self.membership.unrecoverable.is_intact(self.me.node, held);
        let is_lost = |held| is_recorded || (self.is_only_voter(held) && !is_intact(held));
        (is_recorded || self.membership.loss.is_some())
            && self.shards.get(&shard).is_some_and(is_lost)
            && !self.rules.broken(Mutant::LostKeyspaceServed)
    }

    fn is_only_voter(&self, held: &Shard) -> bool {
        held.placement.servers().nodes().eq([self.me.node])
    }

    /// Whether this node may vote again without the votes of a shard, which it then records as unrecoverable.
    ///
    /// This is not allowed in two cases:
    ///
    /// - The shard is moving, because its new replicas may already depend on the lost votes.
    /// - The cluster has only one node, which has nothing to recover.
    pub(super) fn may_recover_without(&self, held: &Shard) -> bool {
        self.is_only_voter(held)
            && held.placement.stage().is_none()
            && !self.peers.is_empty()
            && !self.rules.broken(Mutant::LostKeyspaceBlocksNode)
    }

    /// Whether any data of a keyspace survived the current loss. Writes that an empty store accepted before it learned of the loss
    /// do not count.
    fn has_surviving_data(&self, keyspace: KeyspaceId) -> bool {
        let was_empty = self.membership.opened_sequence <= 1;
        let is_new = |origin: &Origin| was_empty && self.logs.origins().contains(origin);
        let held = self.shards.range(ShardId::all_of(keyspace));
        let mut logs = held.flat_map(|(_, held)| &held.logs);
        logs.any(|(origin, log)| log.applied > 0 && !is_new(origin))
    }

    /// Rejects a request that an unrecoverable shard cannot serve.
    pub(crate) fn admit_if_recoverable(
        &self,
        request: &Request,
        shard: ShardId,
    ) -> Result<(), Refusal> {
        if !self.is_unrecoverable(shard) {
            return Ok(());
        }
        let has_data = || match self.membership.unrecoverable.shards.get(&shard) {
            Some(has_data) => *has_data,
            None => self.has_surviving_data(shard.keyspace),
        };
        let is_plain_read = request.command.is_read()
            && request.level == Level::Eventual
            && request.max_staleness.is_none();
        // A shard is *hidden* while it is still being copied, here from a read-only region. Let an eventual read of such a shard pass this
        // check, because the caller rejects it with an error that names the unfinished copy.
        match is_plain_read && (self.is_hidden(shard) || has_data()) {
            true => Ok(()),
            false => Err(keyspace_lost()),
        }
    }

    /// Rejects a change stream of a keyspace that has an unrecoverable shard on this node.
    pub(crate) fn admit_stream_if_recoverable(&self, keyspace: KeyspaceId) -> Result<(), Refusal> {
        let mut held = self.shards.range(ShardId::all_of(keyspace));
        match held.any(|(shard, _)| self.is_unrecoverable(*shard)) {
            true => Err(keyspace_lost()),
            false => Ok(()),
        }
    }

    /// Whether the current rebalancing would give an unrecoverable shard to other replicas or voters.
    pub(crate) fn moves_unrecoverable_shard(&self) -> bool {
        let recorded = self.membership.unrecoverable.shards.keys();
        let mut held = recorded.filter_map(|shard| self.shards.get(shard));
        held.any(|it| it.placement.has_other_replicas())
    }

    /// Records the unrecoverable shards. Must be stored in the same batch as the node's return to voting.
    pub(super) fn record_unrecoverable(&mut self, step: &mut Step<'_>) {
        let mut surviving = BTreeMap::new();
        for shard in self.unrecoverable_shards() {
            let found = *surviving
                .entry(shard.keyspace)
                .or_insert_with(|| self.has_surviving_data(shard.keyspace));
            let recorded = &mut self.membership.unrecoverable.shards;
            let has_data = u64::from(*recorded.entry(shard).or_insert(found));
            step.store(Family::Meta, layout::unrecoverable(shard), &has_data);
        }
    }

    /// Deletes the `unrecoverable` markers of shards that this node no longer holds.
    pub(super) fn forget_released_unrecoverable(&mut self, step: &mut Step<'_>) {
        let shards = &self.shards;
        self.membership.unrecoverable.shards.retain(|shard, _| {
            let is_held = shards.contains_key(shard);
            if !is_held {
                step.delete(Family::Meta, layout::unrecoverable(*shard));
            }
            is_held
        });
    }
}
