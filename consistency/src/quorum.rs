//! Quorum arithmetic over sets of nodes, independent of the values on which they vote.
//!
//! A strong quorum is a majority of the regions that vote on a shard, and in each of them a majority of its replicas
//! (Gifford 1979; nested as in Flexible Paxos). Any two such sets share a node: two majorities of regions share a
//! region, and two majorities of its replicas share a replica.
//!
//! For example, with three regions of three replicas each, a quorum is two replicas in each of two regions.
//!
//! During rebalancing, [`Voters`] can be *joint*: a quorum must then contain a quorum of the old replicas and a quorum
//! of the new replicas. A [`Tally`] records which nodes have voted, and counts each node once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::key::{NodeId, RegionId};

/// The voters of one shard. Many shards have the same voters, so clones share their memory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Voters {
    regions: Arc<BTreeMap<RegionId, Vec<NodeId>>>,
    /// During rebalancing, the old and the new voters. A quorum must contain a quorum of each.
    joint: Option<Arc<[Voters; 2]>>,
}

/// The size of a majority of `count` members.
pub fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// Whether `has` is true for a majority of these nodes.
pub fn is_majority(nodes: &[NodeId], has: impl Fn(NodeId) -> bool) -> bool {
    nodes.iter().filter(|node| has(**node)).count() >= majority(nodes.len())
}

/// The time until a majority of `regions` regions has responded, given their response times in ascending order. Returns
/// `None` if there are too few times.
pub fn majority_time(times: &[Duration], regions: usize) -> Option<Duration> {
    times.get(majority(regions) - 1).copied()
}

impl Voters {
    /// The replicas of a shard, by region.
    pub fn new(regions: BTreeMap<RegionId, Vec<NodeId>>) -> Voters {
        Voters {
            regions: Arc::new(regions),
            joint: None,
        }
    }

    /// Combines two sets of voters. A joint quorum overlaps every quorum of either set.
    pub(crate) fn joint(old: &Voters, new: &Voters) -> Voters {
        let mut regions = BTreeMap::clone(&old.regions);
        for (region, nodes) in new.regions() {
            let all = regions.entry(*region).or_default();
            all.extend(nodes);
            all.sort_unstable();
            all.dedup();
        }
        Voters {
            regions: Arc::new(regions),
            joint: Some(Arc::new([old.clone(), new.clone()])),
        }
    }

    /// Whether these are the joint voters of two sets.
    pub(crate) fn is_joint(&self) -> bool {
        self.joint.is_some()
    }

    /// The old and the new voters if these voters are joint, and otherwise only `self`.
    fn sets(&self) -> &[Voters] {
        self.joint
            .as_ref()
            .map_or(std::slice::from_ref(self), |it| &it[..])
    }

    /// The regions and their replicas.
    pub fn regions(&self) -> &BTreeMap<RegionId, Vec<NodeId>> {
        &self.regions
    }

    /// All voters, in order of regions.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.regions.values().flatten().copied()
    }

    /// Whether the nodes selected by `has` overlap every quorum, so that no value was chosen without one of them.
    pub fn covers(&self, has: impl Fn(NodeId) -> bool) -> bool {
        !self.reached(|node| !has(node))
    }

    /// The voters in the given regions.
    #[must_use]
    pub fn within(&self, regions: impl Iterator<Item = RegionId>) -> Voters {
        let nodes = |region| Some((region, self.regions.get(&region)?.clone()));
        Voters::new(regions.filter_map(nodes).collect())
    }

    /// Whether a node votes.
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes().any(|n| n == node)
    }

    /// The region a voter belongs to.
    pub fn region_of(&self, node: NodeId) -> Option<RegionId> {
        self.regions
            .iter()
            .find(|(_, nodes)| nodes.contains(&node))
            .map(|(region, _)| *region)
    }

    /// Whether `has` is true for a majority of the replicas in `region`.
    pub fn region_reached(&self, region: RegionId, has: impl Fn(NodeId) -> bool) -> bool {
        let mut sets = self.sets().iter().filter_map(|it| it.regions.get(&region));
        self.regions.contains_key(&region) && sets.all(|nodes| is_majority(nodes, &has))
    }

    /// Whether a response from `node` is still needed: its region's replica set has no majority among the nodes selected by `has`.
    pub(crate) fn is_wanted(&self, node: NodeId, has: impl Fn(NodeId) -> bool) -> bool {
        let mut all = self.sets().iter().flat_map(|it| it.regions.values());
        all.any(|nodes| nodes.contains(&node) && !is_majority(nodes, &has))
    }

    /// The regions in which `has` selects a majority of the replicas.
    pub fn regions_reached(&self, has: impl Fn(NodeId) -> bool) -> Vec<RegionId> {
        self.regions
            .keys()
            .filter(|region| self.region_reached(**region, &has))
            .copied()
            .collect()
    }

    /// Whether `has` selects a quorum.
    pub fn reached(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.sets().iter().all(|set| {
            let reached = set
                .regions
                .values()
                .filter(|nodes| is_majority(nodes, &has));
            reached.count() >= majority(set.regions.len())
        })
    }

    /// Whether some decision may be known only to a given group of nodes. This is true in two cases:
    ///
    /// - `these` selects a quorum, which may have chosen a value without any other node.
    /// - `region` has several replicas, and `forgetful` selects a majority of them. Such a majority may have decided, without any other
    ///   node, where the region's logs end.
    pub fn may_know_alone(
        &self,
        region: RegionId,
        these: impl Fn(NodeId) -> bool,
        forgetful: impl Fn(NodeId) -> bool,
    ) -> bool {
        let several = self
            .regions
            .get(&region)
            .is_some_and(|nodes| nodes.len() > 1);
        self.reached(these) || (several && self.region_reached(region, forgetful))
    }
}

/// The replicas that commit a shard's log entries in one region: one set, or the old and the new set during rebalancing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Committers(Vec<Vec<NodeId>>);

impl Committers {
    /// Creates committers for which a commit needs a majority of each set.
    pub fn new(sets: impl IntoIterator<Item = Vec<NodeId>>) -> Committers {
        let mut sets: Vec<_> = sets.into_iter().collect();
        sets.dedup();
        Committers(sets)
    }

    /// Whether there are two sets.
    pub(crate) fn is_joint(&self) -> bool {
        self.0.len() > 1
    }

    /// All committers, without duplicates.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        let sets = self.0.iter().enumerate();
        sets.flat_map(move |(at, set)| {
            set.iter()
                .filter(move |it| at == 0 || !self.0[0].contains(it))
        })
        .copied()
    }

    /// Whether a node is a committer.
    pub fn has(&self, node: NodeId) -> bool {
        self.0.iter().any(|set| set.contains(&node))
    }

    /// Whether `has` selects a majority of each set.
    pub fn reached(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.0.iter().all(|set| is_majority(set, &has))
    }

    /// Whether enough nodes have answered to reveal every earlier decision. In each set, every majority must contain a node for which
    /// both `answered` and `remembers` are true. It is also enough if all nodes of the set have answered, because no other node can
    /// know more.
    pub fn are_covered(
        &self,
        answered: impl Fn(NodeId) -> bool,
        remembers: impl Fn(NodeId) -> bool,
    ) -> bool {
        self.0.iter().all(|set| {
            let counts = |node| answered(node) && remembers(node);
            !is_majority(set, |node| !counts(node)) || set.iter().copied().all(&answered)
        })
    }

    /// The highest value that a majority of each set has reached.
    pub fn reached_value<T: Ord + Copy>(&self, of: impl Fn(NodeId) -> Option<T>) -> Option<T> {
        let is_reached = |value: &T| self.reached(|node| of(node) >= Some(*value));
        self.nodes().filter_map(&of).filter(is_reached).max()
    }
}

/// The nodes whose responses have been counted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    yes: BTreeSet<NodeId>,
}

impl Tally {
    /// Counts a node's response. Returns `false` if the node was already counted.
    pub fn count(&mut self, node: NodeId) -> bool {
        self.yes.insert(node)
    }

    /// Whether a node was counted.
    pub fn has(&self, node: NodeId) -> bool {
        self.yes.contains(&node)
    }

    /// The number of nodes that were counted.
    pub fn len(&self) -> usize {
        self.yes.len()
    }

    /// Whether no node was counted.
    pub fn is_empty(&self) -> bool {
        self.yes.is_empty()
    }

    /// The nodes that were counted.
    pub fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.yes
    }

    /// Whether the counted nodes form a quorum.
    pub fn reached(&self, voters: &Voters) -> bool {
        voters.reached(|n| self.has(n))
    }
}

impl FromIterator<NodeId> for Tally {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Tally {
        Tally {
            yes: nodes.into_iter().collect(),
        }
    }
}

/// The replicas of a shard in one region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ReplicaSet {
    /// Distinguishes this set from the region's earlier sets. It is the configuration version that started the last rebalancing of a
    /// multi-replica set in this region, or 0 if there was none. Only sets of generation 0 have a *roster*, the list of replicas that may
    /// write in stored format 1.
    pub generation: u64,
    /// The replicas, in ascending order.
    pub nodes: Vec<NodeId>,
}

impl ReplicaSet {
    /// Whether a node belongs to the set.
    pub fn has(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(replicas: &[u16]) -> Voters {
        let mut next = 0;
        let regions = (0u8..).zip(replicas).map(|(region, count)| {
            let nodes = (next..next + count).map(NodeId).collect();
            next += count;
            (RegionId(region), nodes)
        });
        Voters::new(regions.collect())
    }

    fn subsets(voters: &Voters) -> Vec<u32> {
        let count = voters.nodes().count();
        (0..1u32 << count)
            .filter(|set| voters.reached(|n| set >> n.0 & 1 == 1))
            .collect()
    }

    #[test]
    fn any_two_quorums_share_a_node() {
        for shape in [
            &[1, 1, 1][..],
            &[3, 3, 3],
            &[1, 2, 3],
            &[1, 1, 1, 1, 1],
            &[3],
            &[2, 2],
        ] {
            let quorums = subsets(&voters(shape));
            assert!(!quorums.is_empty());
            for a in &quorums {
                assert!(quorums.iter().all(|b| a & b != 0), "{shape:?}");
            }
        }
    }

    #[test]
    fn quorum_survives_the_loss_of_a_region_and_one_node_per_other_region() {
        let voters = voters(&[3, 3, 3]);
        let alive = [0, 1, 4, 5];
        assert!(voters.reached(|n| alive.contains(&n.0)));
        assert!(!voters.reached(|n| alive[..3].contains(&n.0)));
    }
}
