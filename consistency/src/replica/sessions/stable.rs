//! The stable timestamp: the time up to which every replica of a keyspace durably holds all writes from all regions.
//!
//! Changes up to this time have the same order everywhere, and survive the loss of any region. Each heartbeat reports the time up to which
//! its sender has applied all writes, as one value for all of its shards. The stable timestamp is the minimum of the replicas' reports and
//! this node's *resolved timestamps*, the times up to which it has applied all writes from each region.
//!
//! An *evicted* region is a region that an operator has excluded because it has been down for a long time. It holds the stable timestamp
//! back only until its nodes are *settled*, which means that all replicas have the same entries from them
//! (`membership/rejoin/stores/settled.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::key::{NodeId, RegionId, ShardId};
use crate::limits::STABLE_LATE_MS;
use crate::mutants::Mutant;

use super::resolved::Resolved;
use crate::replica::Replica;
use crate::replica::peer::Peer;

impl Replica {
    /// The time up to which this node has applied all writes to all of its shards, or `None` if that is unknown.
    pub(super) fn applied_everywhere(&self) -> Option<Hlc> {
        if !self.votes() || self.has_missed() {
            return None;
        }
        let peers = self.peers.iter();
        let writers = peers.filter(|(node, it)| !it.shared.is_empty() && !self.is_outdated(**node));
        let theirs = writers.map(|(_, it)| it.known_everywhere());
        let uncommitted = self.logs.uncommitted().oldest().map(|it| Hlc(it.0 - 1));
        let promised = self
            .tally
            .examples()
            .map(|it| self.own_closed_timestamp_limit(it));
        let own = promised
            .chain(uncommitted)
            .chain([self.clock.within_reserve()]);
        theirs.chain(own).min()
    }

    /// Whether the stable timestamp waits for a peer. It waits for an evicted writer unless `settled` contains that writer.
    fn delays_stable(&self, node: NodeId, peer: &Peer, settled: &BTreeSet<NodeId>) -> bool {
        let writes = |shard: ShardId| {
            let held = self.shards.get(&shard);
            held.is_some_and(|it| it.placement.writers().contains(node))
        };
        let is_evicted_writer =
            self.is_evicted(node) && !settled.contains(&node) && self.tally.examples().any(writes);
        !peer.shared.is_empty() && (!self.is_outdated(node) || is_evicted_writer)
    }

    /// The lag of the slowest peer, among the peers that have reported their progress.
    pub(crate) fn stable_behind(&self) -> Duration {
        let (peers, settled) = (self.peers.iter(), self.settled_everywhere());
        let awaited = peers.filter(|(node, it)| self.delays_stable(**node, it, &settled));
        let least = awaited
            .filter_map(|it| it.1.applied.filter(|it| *it > Hlc::ZERO))
            .min();
        let behind = least.map_or(0, |it| self.clock.last().ms().saturating_sub(it.ms()));
        Duration::from_millis(behind)
    }

    /// Raises the resolved timestamp of each region in which all writers of the shards are settled. Removes the writers of the other
    /// regions from `settled`, because the stream still waits for them.
    fn skip_settled_regions(&self, resolved: &mut Resolved, settled: &mut BTreeSet<NodeId>) {
        let held = resolved.shards.iter().filter_map(|it| self.shards.get(it));
        let writers = held.flat_map(|it| it.placement.writers().nodes());
        let unsettled = writers.filter(|it| !settled.contains(it));
        let awaited: BTreeSet<RegionId> = unsettled
            .filter_map(|it| self.topology.region_of(it))
            .collect();
        for region in resolved.writers.difference(&awaited) {
            resolved.times.raise(*region, resolved.moment);
        }
        settled.retain(|it| {
            self.topology
                .region_of(*it)
                .is_none_or(|region| !awaited.contains(&region))
        });
    }

    /// Limits resolved timestamps to the stable timestamp.
    pub(super) fn stable(&self, now: Now, mut resolved: Resolved) -> Resolved {
        let mut settled = self.settled_everywhere();
        if !settled.is_empty() {
            self.skip_settled_regions(&mut resolved, &mut settled);
        }
        let held = resolved.shards.iter().filter_map(|it| self.shards.get(it));
        let mut replicas: BTreeSet<NodeId> = BTreeSet::new();
        held.for_each(|it| replicas.extend(it.placement.readers().nodes()));
        replicas.retain(|it| !self.is_outdated(*it) && !self.rules.broken(Mutant::StableHere));
        let peers = || self.peers.iter().filter(|it| replicas.contains(it.0));
        let theirs = peers().map(|(_, it)| it.applied.unwrap_or_default());
        let own = resolved.writers.iter().map(|it| resolved.times.get(*it));
        let time = theirs.chain(own).min().unwrap_or_default();
        let behind = Duration::from_millis(resolved.moment.ms().saturating_sub(time.ms()));
        if behind > Duration::from_millis(STABLE_LATE_MS) {
            // Report the unresponsive nodes first. They are the likely cause, because they also hold back every node that waits for their
            // writes. If there are none, report the slowest replicas.
            let silent = self.peers.iter().filter(|(node, it)| {
                let says_nothing = !it.reachable(now.monotonic) || it.applied.is_none();
                says_nothing && self.delays_stable(**node, it, &settled)
            });
            resolved.waits_for = silent.map(|it| *it.0).collect();
            if resolved.waits_for.is_empty() {
                let last = peers().filter(|it| it.1.applied == Some(time));
                resolved.waits_for = last.map(|it| *it.0).collect();
            }
        }
        resolved.times = resolved.each(|_, it| it.min(time));
        (resolved.staleness, resolved.is_stable) = (None, true);
        resolved
    }
}
