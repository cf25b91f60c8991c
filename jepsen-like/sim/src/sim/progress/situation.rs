//! Evaluates the rule of an attempt from the simulator's own faults. It ignores the nodes' opinions of each other.
//!
//! A node *works* if it runs, is not paused, has a usable disk and CPU, and holds its data. A client can use the *group* of its node: working
//! nodes that all have usable links to each other, in both directions. During rebalancing, a rule must hold in both topologies.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::availability::{Reach, ReplicaCount, Requirement};
use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::quorum::Voters;
use hansa_consistency::replica::Standing;
use hansa_consistency::topology::Topology;
use hansa_jepsen_check::nemesis::Disk;

use super::attempt::{Attempt, Cell};
use crate::sim::node::Node;
use crate::sim::world::World;

/// The lowest CPU share with which a node works, in percent.
pub(in crate::sim) const PROCESSOR_MIN: u8 = 10;
/// The longest additional time for a sync with which a node works, in milliseconds.
pub(in crate::sim) const SYNC_MS_MAX: u64 = 20;

/// The world at one moment.
pub(super) struct View<'a> {
    world: &'a World,
    topologies: Vec<&'a Topology>,
    /// The group of each working node.
    groups: BTreeMap<NodeId, BTreeSet<NodeId>>,
}

/// The replicas of one attempt at one moment.
pub(super) struct Situation<'a> {
    cell: &'a Cell,
    attempt: &'a Attempt,
    pub(super) group: &'a BTreeSet<NodeId>,
    /// The voters of each shard that the attempt needs.
    shards: Vec<Voters>,
}

fn configuration_of(node: &Node) -> Option<&Configuration> {
    node.replica.as_ref()?.configuration().map(|it| &**it)
}

/// `newest` is the newest configuration, if the run changes its topology.
fn works(node: &Node, newest: Option<&Configuration>, now_us: u64) -> bool {
    let Some(replica) = &node.replica else {
        return false;
    };
    let has_disk = match node.disk_fault {
        Disk::Healthy => true,
        Disk::Slow(ms) => ms <= SYNC_MS_MAX,
        Disk::FailSyncs | Disk::FailSync | Disk::Full => false,
    };
    let has_recovered = || {
        let status = replica.status(node.now(now_us));
        status.standing == Standing::Voting
            && status.shards_refilling == 0
            && node.aside.is_empty()
            && replica.unrecoverable_shards().is_empty()
    };
    // A node that has missed a configuration may lack the shards that this configuration gives it.
    let is_current = newest.is_none_or(|newest| {
        let under_way = newest.moves.under_way.as_ref();
        configuration_of(node).is_some_and(|it| it.version == newest.version)
            && under_way.is_none_or(|it| !it.given_up.contains(&node.id))
    });
    let has_lost = node.lost_data || node.renewed;
    let holds_data = is_current && !node.disk.is_damaged() && (!has_lost || has_recovered());
    !node.paused && node.processor >= PROCESSOR_MIN && has_disk && holds_data
}

/// Returns a node's group. Among its peers, those with the most unusable links are left out first.
fn group_of(
    node: NodeId,
    working: &BTreeSet<NodeId>,
    unusable: &BTreeSet<(NodeId, NodeId)>,
) -> BTreeSet<NodeId> {
    let is_cut = |a: NodeId, b: NodeId| unusable.contains(&(a, b)) || unusable.contains(&(b, a));
    let mut group = working.clone();
    group.retain(|it| !is_cut(node, *it));
    loop {
        let cuts = |a: &NodeId| (group.iter().filter(|b| is_cut(*a, **b)).count(), *a);
        let worst = group.iter().map(cuts).max();
        let Some((1.., worst)) = worst else {
            return group;
        };
        group.remove(&worst);
    }
}

impl<'a> View<'a> {
    pub(super) fn of(world: &'a World) -> View<'a> {
        let known = world.nodes.values().filter_map(configuration_of);
        let newest = known
            .max_by_key(|it| it.version)
            .filter(|_| world.profile.move_us > 0);
        let mut topologies = vec![world.topology()];
        topologies.extend(
            newest
                .and_then(|it| it.moves.under_way.as_ref())
                .map(|it| &*it.from),
        );
        let working = world
            .nodes
            .values()
            .filter(|it| works(it, newest, world.now_us));
        let working: BTreeSet<NodeId> = working.map(|it| it.id).collect();
        let pairs = working
            .iter()
            .flat_map(|a| working.iter().map(move |b| (*a, *b)));
        let unusable: BTreeSet<_> = pairs
            .filter(|(a, b)| a != b && !world.network.is_usable(*a, *b))
            .collect();
        let groups = working
            .iter()
            .map(|it| (*it, group_of(*it, &working, &unusable)));
        View {
            world,
            topologies,
            groups: groups.collect(),
        }
    }

    /// Whether a node can use all nodes of the cluster.
    pub(super) fn has_all_nodes(&self, node: NodeId) -> bool {
        let group = self.groups.get(&node);
        let is_missing = |it: &NodeId| !group.is_some_and(|group| group.contains(it));
        let mut nodes = self.world.nodes.keys();
        !nodes.any(|it| self.world.topology().has(*it) && is_missing(it))
    }

    /// Returns `None` if the client's node does not work, or has left the cluster.
    pub(super) fn situation<'b>(
        &'b self,
        cell: &'b Cell,
        attempt: &'b Attempt,
    ) -> Option<Situation<'b>> {
        let group = self.groups.get(&attempt.node);
        let voters = |shard: ShardId| self.topologies.iter().map(move |it| it.voters(shard));
        Some(Situation {
            cell,
            attempt,
            group: group.filter(|_| self.world.topology().has(attempt.node))?,
            shards: attempt.shards.iter().copied().flat_map(voters).collect(),
        })
    }
}

impl Situation<'_> {
    /// Counts the replicas of a shard in one region.
    fn count(&self, replicas: &[NodeId]) -> ReplicaCount {
        ReplicaCount {
            all: replicas.len(),
            up: replicas.iter().filter(|it| self.group.contains(it)).count(),
        }
    }

    fn reach(&self, voters: &Voters) -> Reach {
        let local = voters.regions().get(&self.cell.region);
        Reach {
            local: local.map(|it| self.count(it)).unwrap_or_default(),
            voters: voters.regions().values().map(|it| self.count(it)).collect(),
        }
    }

    /// Whether the attempt must succeed. A session or a stream also needs the writes that it depends on.
    pub(super) fn meets_rule(&self) -> bool {
        let is_met = |rule: Requirement| self.shards.iter().all(|it| rule.is_met(&self.reach(it)));
        let delivery = self.attempt.delivery;
        is_met(self.cell.feature.requirement())
            && (!self.attempt.has_unknown_past || is_met(Requirement::EveryRegion))
            && delivery.is_none_or(|it| self.group.contains(&it.writer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(node: u16, unusable: &[(u16, u16)]) -> Vec<u16> {
        let working = (0..4).map(NodeId).collect();
        let unusable = unusable
            .iter()
            .map(|it| (NodeId(it.0), NodeId(it.1)))
            .collect();
        let group = group_of(NodeId(node), &working, &unusable);
        group.into_iter().map(|it| it.0).collect()
    }

    #[test]
    fn group_has_usable_links_in_both_directions_between_all_of_its_nodes() {
        assert_eq!(group(0, &[]), [0, 1, 2, 3]);
        assert_eq!(group(0, &[(1, 0)]), [0, 2, 3]);
        assert_eq!(group(1, &[(1, 0)]), [1, 2, 3]);
        assert_eq!(group(0, &[(1, 2), (3, 1)]), [0, 2, 3]);
    }
}
