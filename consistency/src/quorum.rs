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

/// The voters of one shard. Many shards have the same ones, so a copy shares them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Voters {
    regions: Arc<BTreeMap<RegionId, Vec<NodeId>>>,
    /// While a shard moves: the two sets that these are. A quorum is one of each.
    joint: Option<Arc<[Voters; 2]>>,
}

/// How many of `count` are a majority.
pub fn majority(count: usize) -> usize {
    count / 2 + 1
}

/// Whether a set holds a majority of these nodes.
pub fn is_majority(nodes: &[NodeId], has: impl Fn(NodeId) -> bool) -> bool {
    nodes.iter().filter(|node| has(**node)).count() >= majority(nodes.len())
}

/// When a majority of so many regions has answered, of which some take these times, shortest first; `None` when they are too few.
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

    /// Two sets together: a quorum of them meets every quorum of either.
    pub fn joint(old: &Voters, new: &Voters) -> Voters {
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

    /// The same nodes with the quorums of some of them. Only mutants call it.
    pub(crate) fn with_quorums_of(&self, some: &Voters) -> Voters {
        Voters {
            joint: Some(Arc::new([some.clone(), some.clone()])),
            ..self.clone()
        }
    }

    /// Whether they are two sets together.
    pub fn is_joint(&self) -> bool {
        self.joint.is_some()
    }

    /// The one set that they are, or the two.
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

    /// Whether no quorum fits among the others: nothing was decided without one of these.
    pub fn covers(&self, has: impl Fn(NodeId) -> bool) -> bool {
        !self.reached(|node| !has(node))
    }

    /// Those of some regions.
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

    /// Whether a set holds a majority of one region's replicas.
    pub fn region_reached(&self, region: RegionId, has: impl Fn(NodeId) -> bool) -> bool {
        let mut sets = self.sets().iter().filter_map(|it| it.regions.get(&region));
        self.regions.contains_key(&region) && sets.all(|nodes| is_majority(nodes, &has))
    }

    /// Whether a voter is among replicas of a region of which a set holds no majority yet.
    pub(crate) fn is_wanted(&self, node: NodeId, has: impl Fn(NodeId) -> bool) -> bool {
        let mut all = self.sets().iter().flat_map(|it| it.regions.values());
        all.any(|nodes| nodes.contains(&node) && !is_majority(nodes, &has))
    }

    /// The regions of whose replicas a set holds a majority.
    pub fn regions_reached(&self, has: impl Fn(NodeId) -> bool) -> Vec<RegionId> {
        self.regions
            .keys()
            .filter(|region| self.region_reached(**region, &has))
            .copied()
            .collect()
    }

    /// Whether a set is a quorum.
    pub fn reached(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.sets().iter().all(|set| {
            let reached = set
                .regions
                .values()
                .filter(|nodes| is_majority(nodes, &has));
            reached.count() >= majority(set.regions.len())
        })
    }

    /// Whether nobody but these may know of something that was decided: a quorum is among them, or of a region of several replicas,
    /// which decides where its logs end, a majority that has forgotten that.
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

/// The replicas of a shard in one region that commit its entries: one set, or two while it moves between them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Committers(Vec<Vec<NodeId>>);

impl Committers {
    /// A majority of each of these sets commits.
    pub fn new(sets: impl IntoIterator<Item = Vec<NodeId>>) -> Committers {
        let mut sets: Vec<_> = sets.into_iter().collect();
        sets.dedup();
        Committers(sets)
    }

    /// Whether they are two sets.
    pub fn is_joint(&self) -> bool {
        self.0.len() > 1
    }

    /// Each of them once.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        let sets = self.0.iter().enumerate();
        sets.flat_map(move |(at, set)| {
            set.iter()
                .filter(move |it| at == 0 || !self.0[0].contains(it))
        })
        .copied()
    }

    /// Whether a node is one of them.
    pub fn has(&self, node: NodeId) -> bool {
        self.0.iter().any(|set| set.contains(&node))
    }

    /// Whether these are a majority of each set.
    pub fn reached(&self, has: impl Fn(NodeId) -> bool) -> bool {
        self.0.iter().all(|set| is_majority(set, &has))
    }

    /// Whether no majority of any set is without one that has `answered` and `remembers`; or all of it have answered, so that nobody
    /// knows more.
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

/// Answers counted so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    yes: BTreeSet<NodeId>,
}

impl Tally {
    /// Counts one answer; `false` when it was counted before.
    pub fn count(&mut self, node: NodeId) -> bool {
        self.yes.insert(node)
    }

    /// Whether a node was counted.
    pub fn has(&self, node: NodeId) -> bool {
        self.yes.contains(&node)
    }

    /// How many were counted.
    pub fn len(&self) -> usize {
        self.yes.len()
    }

    /// Whether none was counted.
    pub fn is_empty(&self) -> bool {
        self.yes.is_empty()
    }

    /// Who was counted.
    pub fn nodes(&self) -> &BTreeSet<NodeId> {
        &self.yes
    }

    /// Whether the counted ones are a quorum.
    pub fn reached(&self, voters: &Voters) -> bool {
        voters.reached(|n| self.has(n))
    }
}

impl FromIterator<NodeId> for Tally {
    /// These nodes, counted.
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Tally {
        Tally {
            yes: nodes.into_iter().collect(),
        }
    }
}

/// The replicas of a shard in one region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ReplicaSet {
    /// The version of the configuration that began the last move which changed a set of several in the region. Only generation 0 has
    /// rosters.
    pub generation: u64,
    /// In order.
    pub nodes: Vec<NodeId>,
}

impl ReplicaSet {
    /// Whether a node is one of them.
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
    fn a_lost_region_and_a_lost_node_in_each_other_leave_a_quorum() {
        let voters = voters(&[3, 3, 3]);
        let alive = [0, 1, 4, 5];
        assert!(voters.reached(|n| alive.contains(&n.0)));
        assert!(!voters.reached(|n| alive[..3].contains(&n.0)));
    }
}
