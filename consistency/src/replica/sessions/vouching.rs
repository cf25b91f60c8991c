//! Vouching: advances the closed timestamp of an unresponsive writer through the other replicas of its region. A writer's *closed
//! timestamp* is the time up to which this node has all of that writer's entries in a shard.
//!
//! A *seal* is a decision of a region's replicas about where one writer's logs end (`membership/seal.rs`). A replica that knows that the
//! writer's logs are sealed *vouches* for the writer in its heartbeats: it states that the writer has written nothing since, and lists
//! where those logs end. The replica stops vouching when it promises the ballot with which the writer resumes writing.
//!
//! The writer cannot append again without promises from a majority of its region, and its clock is then above the
//! clocks of that majority. Any two majorities overlap. Suppose that a majority has vouched for the writer until time
//! T. A receiver that has applied the sealed logs to their ends then has all of the writer's entries up to T.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::message::Heartbeat;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::replica::Replica;
use crate::replica::peer::{Peer, PeerClosedTimestamp};
use crate::replica::seals::sealer;
use crate::replica::step::Step;
use crate::replica::stored::read_meta;

impl Replica {
    /// Records the writers for which a heartbeat's sender vouches. This replaces the sender's earlier vouching in each
    /// listed shard, or in all shards if the heartbeat starts a full list. A sender with unconfirmed logs cannot vouch,
    /// because it may have forgotten a promise. It sends its full list once they are confirmed.
    pub(super) fn record_vouching(&mut self, from: NodeId, heartbeat: &Heartbeat) {
        let shared = self.peers.get(&from).filter(|_| heartbeat.since == 0);
        let all = shared.into_iter().flat_map(|it| &it.shared);
        for shard in all.chain(heartbeat.assigned.iter().map(|it| &it.0)) {
            if let Some(held) = self.shards.get_mut(shard) {
                held.vouched.retain(|(_, by)| *by != from);
            }
        }
        let is_confirmed = self.peers.get(&from).is_some_and(Peer::has_confirmed_logs);
        for (shard, origin, _) in &heartbeat.assigned {
            if *origin == sealer(origin.node)
                && origin.node != from
                && is_confirmed
                && let Some(held) = self.shards.get_mut(shard)
            {
                held.vouched.insert((origin.node, from));
            }
        }
    }

    /// Discards a peer's reported log positions and its vouching for other writers. The peer must report them again.
    pub(crate) fn forget_stated(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.forget_stated();
            for held in self.shards.values_mut() {
                held.vouched.retain(|(_, by)| *by != node);
            }
        }
    }

    /// The latest time up to which a majority of the writer's region vouches for the writer. `own` is the time to count for this node, and
    /// `of` derives a peer's time from that peer's closed timestamp.
    fn vouched<T: Ord + Copy>(
        &self,
        shard: ShardId,
        writer: NodeId,
        own: T,
        of: impl Fn(PeerClosedTimestamp) -> Option<T>,
    ) -> Option<T> {
        let held = self
            .shards
            .get(&shard)
            .filter(|it| it.may_have_vouched_writers())?;
        let word = |node| {
            if node == self.me.node {
                return held
                    .seals
                    .of(writer)
                    .chosen_in
                    .filter(|_| self.has_confirmed_logs(shard))
                    .map(|_| own);
            }
            let peer = self
                .peers
                .get(&node)
                .filter(|_| held.vouched.contains(&(writer, node)))?;
            let mut stated = peer
                .behind
                .get(&shard)
                .into_iter()
                .flat_map(|it| &it.stated);
            let lacks_ends = stated
                .any(|(origin, seq)| origin.node == writer && !held.has(*origin, *seq))
                && !self.rules.broken(Mutant::VouchedWithoutEnds);
            of(peer.known(shard)).filter(|_| !lacks_ends)
        };
        let committers = held.placement.committers(writer)?;
        if self.rules.broken(Mutant::VouchedByOne) {
            return committers.nodes().filter_map(word).max();
        }
        committers.reached_value(word)
    }

    /// The time up to which this node has all of a writer's entries in a shard, according to the replicas that vouch for it.
    pub(crate) fn vouched_timestamp(&self, shard: ShardId, writer: NodeId) -> Option<Hlc> {
        self.vouched(shard, writer, Hlc(u64::MAX), |it| Some(it.hlc))
    }

    /// The latest local monotonic time at which this node had all of a writer's entries, according to the replicas that
    /// vouch for the writer.
    pub(crate) fn vouched_fresh_at(
        &self,
        now: Duration,
        shard: ShardId,
        writer: NodeId,
    ) -> Option<Duration> {
        self.vouched(shard, writer, now, |it| it.fresh_at)
    }

    /// The minimum vouched timestamp of a writer over all shards that it shares with this node.
    fn vouched_everywhere(&self, writer: NodeId) -> Option<Hlc> {
        let shared = self.peers.get(&writer)?.shared.iter();
        let mut each = shared.map(|it| self.vouched_timestamp(*it, writer));
        let first = each.next()??.min(self.clock.last());
        each.try_fold(first, |least, it| Some(least.min(it?)))
    }

    /// Stores the vouched timestamps, because an unreachable region could not send them again after a restart.
    pub(super) fn store_vouched(&mut self, step: &mut Step<'_>) {
        let (before, of) = (&self.sessions.vouched, self.shards_held());
        let each = self.peers.keys().filter_map(|node| {
            let earlier = before
                .writers
                .get(node)
                .copied()
                .filter(|_| before.of == of);
            Some((*node, earlier.max(self.vouched_everywhere(*node))?))
        });
        let writers: BTreeMap<NodeId, Hlc> = each.collect();
        if writers != before.writers || (of != before.of && !writers.is_empty()) {
            self.sessions.vouched = VouchedTimestamps { of, writers };
            step.store(Family::Meta, layout::VOUCHED.into(), &self.sessions.vouched);
        }
    }

    /// Loads the stored vouched timestamps, if this node holds the same shards and has not lost data.
    pub(super) fn restore_vouched(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        let stored: VouchedTimestamps = read_meta(reader, layout::VOUCHED)?.unwrap_or_default();
        if stored.of == self.shards_held() && !self.is_lost() {
            for held in self.shards.values_mut() {
                let writes = |it: &(&NodeId, &Hlc)| held.placement.writers().contains(*it.0);
                held.relayed.extend(stored.writers.iter().filter(writes));
            }
            self.sessions.vouched = stored;
        }
        Ok(())
    }

    /// Identifies the current set of shards. Stored vouching is valid only for the same set, because other shards may
    /// need the vouching of other replicas.
    fn shards_held(&self) -> (u64, u64) {
        (self.moves().since, self.topology.keyspaces.len() as u64)
    }
}

/// For each writer, the time up to which a majority of its region has vouched for it in all shards that it shares with this node.
#[derive(Debug, Default)]
pub(super) struct VouchedTimestamps {
    /// The rebalancing stage and the number of keyspaces, which identify the set of shards that the timestamps cover.
    of: (u64, u64),
    writers: BTreeMap<NodeId, Hlc>,
}

impl Encode for VouchedTimestamps {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.of);
        out.list(
            self.writers
                .iter()
                .map(|(node, hlc)| (u64::from(node.0), *hlc)),
        );
    }
    fn decode(input: &mut Decoder) -> Decoded<VouchedTimestamps> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(VouchedTimestamps {
            of: input.get()?,
            writers: BTreeMap::from_iter(input.map("vouched writers", node)?),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(VouchedTimestamps);
