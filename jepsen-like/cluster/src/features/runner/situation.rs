//! The faults in effect, and the features that must work in spite of them.
//!
//! A situation does not know the placement. It assumes that all failed nodes of a region hold replicas of the same shard, so it
//! requires a feature only if the feature must work for every shard.

use std::collections::BTreeSet;

use hansa_consistency::availability::{Feature, Reach, ReplicaCount};
use hansa_jepsen_check::nemesis::{Layout, NodeIndex};

use super::Op;

#[derive(Clone, Debug)]
pub(in crate::features) struct Situation {
    layout: Layout,
    /// The replicas of a shard in each region.
    replicas: usize,
    /// The nodes that cannot serve as replicas.
    down: BTreeSet<NodeIndex>,
    cut: BTreeSet<usize>,
    has_fault: bool,
    /// Whether the topology changes in unknown ways, so that no feature is required.
    is_unspecified: bool,
}

impl Situation {
    pub(in crate::features) fn new(layout: Layout, replicas: usize, ops: &[Op]) -> Situation {
        let mut it = Situation {
            layout,
            replicas,
            down: BTreeSet::new(),
            cut: BTreeSet::new(),
            has_fault: !ops.is_empty(),
            is_unspecified: false,
        };
        for op in ops {
            match *op {
                Op::Kill(node) | Op::Pause(node) | Op::LoseDisk(node) | Op::FillDisk(node) => {
                    it.down.insert(node);
                }
                Op::KillAll => it.down.extend(0..layout.nodes()),
                Op::Cut(region) | Op::Evict(region) => {
                    it.cut.insert(region);
                }
                Op::ScaleIn | Op::ScaleOut => {
                    it.replicas = replicas.min(layout.nodes_per_region - 1)
                }
                Op::Topology(_) => it.is_unspecified = true,
                Op::Restart(_)
                | Op::Deploy(..)
                | Op::Crash(_)
                | Op::SlowLinks(_)
                | Op::ThinLinks(_)
                | Op::Overload(_)
                | Op::Clocks { .. }
                | Op::Neighbor(_)
                | Op::Replace(_)
                | Op::Own(_) => {}
            }
        }
        it
    }

    /// Whether a region's clients may have to use another region. An intact region must serve its clients itself.
    pub(in crate::features) fn allows_failover(&self, region: usize) -> bool {
        !self.is_cut(region)
            && self
                .down
                .range(self.layout.nodes_of(region))
                .next()
                .is_some()
    }

    pub(in crate::features) fn is_region_down(&self, region: usize) -> bool {
        self.layout
            .nodes_of(region)
            .all(|it| self.down.contains(&it))
    }

    pub(in crate::features) fn is_cut(&self, region: usize) -> bool {
        self.cut.contains(&region)
    }

    fn is_connected(&self, from: usize, to: usize) -> bool {
        from == to || !(self.is_cut(from) || self.is_cut(to))
    }

    /// Returns the nodes to which a load balancer with health checks sends a region's clients.
    pub(in crate::features) fn servers(&self, region: usize) -> Vec<NodeIndex> {
        let mut nodes =
            Vec::from_iter((0..self.layout.nodes()).filter(|it| !self.down.contains(it)));
        nodes.retain(|it| self.is_connected(region, self.layout.region_of(*it)));
        let is_local = |it: &NodeIndex| self.layout.region_of(*it) == region;
        if nodes.iter().any(is_local) {
            nodes.retain(is_local);
        }
        nodes
    }

    fn reach(&self, from: usize) -> Reach {
        let count = |region| {
            let down = self.down.range(self.layout.nodes_of(region)).count();
            ReplicaCount {
                all: self.replicas,
                up: match self.is_connected(from, region) {
                    true => self.replicas.saturating_sub(down),
                    false => 0,
                },
            }
        };
        Reach {
            local: count(from),
            voters: (0..self.layout.regions).map(count).collect(),
        }
    }

    /// Whether a feature must work for the clients in a region, or without a region, for the clients of at least one region. Work
    /// without a feature must succeed only while there is no fault.
    pub(in crate::features) fn requires(
        &self,
        feature: Option<Feature>,
        region: Option<usize>,
    ) -> bool {
        let Some(feature) = feature else {
            return !self.has_fault;
        };
        let mut regions = region.map_or(0..self.layout.regions, |it| it..it + 1);
        !self.is_unspecified && regions.any(|it| feature.requirement().is_met(&self.reach(it)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout {
        regions: 3,
        nodes_per_region: 3,
    };

    /// Returns for each region whether its clients can require a feature.
    fn required(feature: Feature, replicas: usize, ops: &[Op]) -> [bool; 3] {
        let situation = Situation::new(LAYOUT, replicas, ops);
        [0, 1, 2].map(|it| situation.requires(Some(feature), Some(it)))
    }

    #[test]
    fn situation_requires_a_feature_where_its_replicas_are_reachable() {
        use Feature::{Regional, Session, StableStream, Strong};
        assert_eq!(required(Strong, 1, &[Op::Cut(0)]), [false, true, true]);
        assert_eq!(required(Session, 1, &[Op::Cut(0)]), [true; 3]);
        assert_eq!(
            required(Session, 1, &[Op::Cut(0), Op::Kill(0)]),
            [false, true, true]
        );
        assert_eq!(required(Regional, 1, &[Op::Kill(0)]), [false, true, true]);
        assert_eq!(
            required(StableStream, 3, &[Op::Kill(0), Op::Pause(3)]),
            [true; 3]
        );
        assert_eq!(
            required(StableStream, 3, &[Op::Kill(0), Op::Pause(1)]),
            [false; 3]
        );
        assert_eq!(
            required(Strong, 1, &[Op::Cut(0), Op::LoseDisk(3)]),
            [false; 3]
        );
        assert_eq!(
            required(Strong, 3, &[Op::Cut(0), Op::LoseDisk(3)]),
            [false, true, true]
        );
        assert_eq!(required(Session, 3, &[Op::KillAll]), [false; 3]);
    }

    #[test]
    fn load_balancer_leaves_a_region_only_if_it_is_down_and_not_cut_off() {
        let mut ops = vec![Op::Kill(0), Op::Kill(1)];
        assert_eq!(Situation::new(LAYOUT, 1, &ops).servers(0), [2]);
        ops.extend([Op::Kill(2), Op::Cut(1)]);
        assert_eq!(Situation::new(LAYOUT, 1, &ops).servers(0), [6, 7, 8]);
        assert_eq!(Situation::new(LAYOUT, 1, &ops).servers(1), [3, 4, 5]);
    }
}
