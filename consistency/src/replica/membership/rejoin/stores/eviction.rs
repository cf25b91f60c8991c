//! Evicts a region that will be down for a long time, at an operator's request.
//!
//! Tombstone collection needs all replicas of a shard (`maintenance/tombstones.rs`), so tombstones accumulate on every
//! node while a region is down. Once the configuration lists the region as *evicted*, the other replicas collect
//! tombstones without it.
//!
//! The *configuration* is the versioned cluster metadata that all nodes agree on. When an evicted node returns, it must replace its store
//! with an empty one and recover from its peers (`stores.rs`).

use std::time::Duration;

use crate::clock::Hlc;
use crate::configuration::{Change, Placement};
use crate::effect::Note;
use crate::eviction::{Eviction, Evictions};
use crate::key::{NodeId, RegionId};
use crate::layout;
use crate::port::Family;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::step::Step;

impl Replica {
    /// Whether a region is unreachable and every shard has a quorum without it. The evicted nodes need those quorums to replace their
    /// stores later.
    fn may_evict(&self, now: Duration, region: RegionId) -> bool {
        let nodes = || self.peers.iter().filter(|(_, peer)| peer.region == region);
        // A node that has lost data does not count for a quorum. It may need the region's votes to recover, and an evicted region would
        // wait for that node to vote. A loss that this node does not know of yet, or a later one, still has that result, and needs an
        // operator (`Obstacle::TooManyLost`).
        let is_lost = |node: NodeId| self.peers.get(&node).is_some_and(|peer| peer.lost);
        // The first condition rejects a region that is already evicted. It also rejects a region without peers, which is this node's own
        // region or does not exist.
        !nodes().all(|(node, _)| self.is_outdated(*node))
            && !nodes().any(|(_, peer)| peer.reachable(now))
            && self.votes()
            && !self.is_outdated(self.me.node)
            && self.stage().is_none()
            && self.shards.keys().all(|it| self.quorum_reachable(now, *it))
            && self.are_quorums(|it| self.stays_without(region, it) && !is_lost(it))
    }

    /// Whether the nodes selected by `stays` form a quorum of every shard, including shards that this node does not hold. The shards of a
    /// configuration version that this node has only accepted count too. The first version needs the votes of all configuration voters, so
    /// while one of them is unreachable, this node cannot find out whether that version was chosen.
    pub(crate) fn are_quorums(&self, stays: impl Fn(NodeId) -> bool) -> bool {
        let accepted = self.accepted_configuration();
        let accepted = accepted.filter(|it| it.is_applied());
        let accepted = accepted.map(|it| (&it.topology, &it.moves));
        let mut all = accepted.into_iter().chain([(&self.topology, self.moves())]);
        all.all(|(topology, moves)| {
            let mut placements = topology
                .shards()
                .map(|it| Placement::of(topology, moves, it));
            placements.all(|it| it.servers().reached(&stays))
        })
    }

    /// Handles an operator's request to evict a region.
    pub(crate) fn on_evict(&mut self, step: &mut Step<'_>, region: RegionId) {
        if !self.may_evict(step.now.monotonic, region) {
            return;
        }
        let nodes = self.peers.values().filter(|peer| peer.region == region);
        let earlier = self.membership.evicted.known.regions.get(&region);
        // The eviction's `known` field is the time up to which other regions have all of the evicted region's writes. This node can prove
        // that time only if it holds every shard that the region writes. Otherwise `known` is zero, even after an earlier eviction, because
        // the node that raised that eviction's `known` time may not hold all shards either.
        let is_sure = self.holds_all_of(region);
        let known = nodes
            .map(Peer::known_everywhere)
            .chain((!is_sure).then_some(Hlc::ZERO));
        let eviction = Eviction {
            region,
            known: known
                .chain(earlier.map(|it| it.known))
                .min()
                .unwrap_or_default(),
            at: self.clock.tick(step.now),
        };
        if self.configuration().is_none() {
            return self.evict_without_configuration(step, eviction);
        }
        self.propose_change(step, Change::Evict(eviction));
    }

    /// Whether this node holds every shard that a region writes.
    fn holds_all_of(&self, region: RegionId) -> bool {
        let is_written = |shard| {
            let placement = self.placement_of(shard);
            placement.writers().regions().contains_key(&region)
        };
        let mut shards = self.topology.shards();
        shards.all(|it| self.shards.contains_key(&it) || !is_written(it))
    }

    /// Whether a node would still participate after this region is evicted.
    pub(crate) fn stays_without(&self, region: RegionId, node: NodeId) -> bool {
        !self.is_outdated(node) && self.topology.region_of(node) != Some(region)
    }

    /// Whether the configuration contains an eviction.
    pub(crate) fn is_decided(&self, eviction: &Eviction) -> bool {
        let known = self.configuration();
        known.is_some_and(|it| it.evictions.has(eviction))
    }

    /// The evictions for the next configuration version, if this node knows more than the current version contains.
    pub(crate) fn evictions_due(&self) -> Option<Evictions> {
        let decided = &self.configuration()?.evictions;
        let next = decided.clone().joined(&self.membership.evicted.known);
        (next != *decided && !self.is_outdated(self.me.node)).then_some(next)
    }

    /// Applies the evictions of a chosen version.
    pub(crate) fn follow_evictions(&mut self, step: &mut Step<'_>, decided: &Evictions) {
        for (node, at) in &decided.renewed {
            self.raise_renewed(step, *node, *at);
        }
        for eviction in decided.regions.values() {
            match self.membership.evicted.known.has(eviction) {
                true => self.raise_known(step, *eviction),
                false => self.learn_eviction(step, *eviction),
            }
        }
        self.yield_to_decided(step, decided);
    }

    /// Stores an eviction, replacing any previous eviction of the region.
    pub(crate) fn keep_eviction(&mut self, step: &mut Step<'_>, eviction: Eviction) {
        let region = eviction.region;
        self.membership
            .evicted
            .known
            .regions
            .insert(region, eviction);
        step.store(Family::Meta, layout::evicted(region), &eviction);
    }

    pub(crate) fn learn_eviction(&mut self, step: &mut Step<'_>, eviction: Eviction) {
        let region = eviction.region;
        self.keep_eviction(step, eviction);
        step.note(Note::RegionEvicted);
        // Mark the region's nodes as lost, except those that have replaced their store since the eviction. The eviction may be old, and
        // such a node may have votes that this node needs.
        let known = &self.membership.evicted.known;
        for (node, peer) in self.peers.iter_mut().filter(|it| it.1.region == region) {
            if known.renewed(*node) < eviction.at {
                (peer.votes, peer.lost) = (false, true);
            }
        }
    }
}
