//! The replicas of each shard in each configuration version, from the versions that nodes announce as chosen.
//!
//! A message can overtake the announcement of its version. Every query therefore answers in the node's favor if a version is unknown.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use hansa_consistency::configuration::{Configuration, Placement};
use hansa_consistency::key::{NodeId, RegionId, ShardId};
use hansa_consistency::quorum::Tally;
use hansa_consistency::topology::Topology;

/// The chosen configurations. Version 0 has the topology of the nodes' files.
#[derive(Debug)]
pub(super) struct Placements(BTreeMap<u64, Arc<Configuration>>);

fn between(one: u64, other: u64) -> RangeInclusive<u64> {
    one.min(other)..=one.max(other)
}

impl Placements {
    pub(super) fn new(files: Arc<Topology>) -> Placements {
        let first = Arc::new(Configuration::of_files(files));
        Placements(BTreeMap::from([(0, first)]))
    }

    pub(super) fn note_chosen(&mut self, chosen: &Arc<Configuration>) {
        self.0.insert(chosen.version, chosen.clone());
    }

    fn newest(&self) -> Option<&Arc<Configuration>> {
        self.0.values().next_back()
    }

    pub(super) fn newest_version(&self) -> u64 {
        self.newest().map_or(0, |it| it.version)
    }

    fn placement(&self, node: NodeId, shard: ShardId, version: u64) -> Option<Placement> {
        let known = self.0.get(&version)?;
        Some(Placement::seen_by(
            node,
            &known.topology,
            &known.moves,
            shard,
        ))
    }

    /// Whether two nodes are known to be in different regions.
    pub(super) fn are_apart(&self, one: NodeId, other: NodeId) -> bool {
        let region = |node: NodeId| self.newest()?.topology.region_of(node);
        region(one)
            .zip(region(other))
            .is_some_and(|it| it.0 != it.1)
    }

    /// Whether rebalancing has ever begun, or a region was ever evicted.
    pub(super) fn have_roles_changed(&self) -> bool {
        self.newest()
            .is_some_and(|it| it.moves.since > 0 || !it.evictions.regions.is_empty())
    }

    /// Whether a version has evicted a node's region, and does not list a new store for the node.
    pub(super) fn is_evicted(&self, node: NodeId, version: u64) -> bool {
        self.0.get(&version).is_some_and(|known| {
            let region = known.topology.region_of(node);
            let eviction = region.and_then(|it| known.evictions.regions.get(&it));
            eviction.is_some_and(|it| known.evictions.renewed(node) < it.at)
        })
    }

    /// Whether all replicas have the same roles in two versions.
    pub(super) fn is_same_stage(&self, one: u64, other: u64) -> bool {
        let stage = |version: u64| self.0.get(&version).map(|it| it.moves.since);
        one == other || (stage(one).is_some() && stage(one) == stage(other))
    }

    /// Whether a node cannot have deleted a shard between two versions. It deletes a shard that has moved away, and a shard whose move to
    /// the node was rolled back.
    pub(super) fn kept_shard(&self, node: NodeId, shard: ShardId, one: u64, other: u64) -> bool {
        let keeps = |it: Placement| it.holders().contains(node) && !it.is_learner(node);
        one == other
            || between(one, other).all(|it| self.placement(node, shard, it).is_some_and(keeps))
    }

    /// Whether a node may have collected a shard's tombstones without a message between two versions, because any other replica was
    /// evicted.
    pub(super) fn may_collect_alone(
        &self,
        node: NodeId,
        shard: ShardId,
        one: u64,
        other: u64,
    ) -> bool {
        between(one, other).any(|version| {
            let Some(known) = self.0.get(&version) else {
                return true;
            };
            let takes_part = |(region, nodes): (&RegionId, &Vec<NodeId>)| {
                !known.evictions.regions.contains_key(region) && nodes.iter().any(|it| *it != node)
            };
            !known.topology.replicas(shard).iter().any(takes_part)
        })
    }

    /// Whether these nodes are a quorum of a shard's voters in this version or in an earlier version.
    pub(super) fn is_quorum(
        &self,
        proposer: NodeId,
        nodes: &Tally,
        shard: ShardId,
        version: u64,
    ) -> bool {
        let mut placements = (0..=version)
            .rev()
            .map(|it| self.placement(proposer, shard, it));
        placements.any(|placement| placement.is_none_or(|it| nodes.reached(it.voters())))
    }
}
