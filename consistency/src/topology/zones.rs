//! Zones: groups of nodes in one region that can fail together, such as an availability zone or a machine.
//!
//! The order of a region's nodes in [`Topology::regions`] defines its zones. A zone is a run of ascending node numbers,
//! and the next zone starts where the numbers descend. For example, `[4, 5, 2, 0, 1, 3]` has the zones `[4, 5]`, `[2]`
//! and `[0, 1, 3]`. [`Topology::set_zones`] produces this order. The caller keeps the names of the zones.
//!
//! A region without zones lists its nodes in ascending order, so it is a single zone. Two regions have equal lists only if they have the
//! same nodes in the same zones, so a change of zones starts a rebalancing like any other change of the list.

use std::cmp::Reverse;

use super::Topology;
use crate::key::{NodeId, RegionId};

impl Topology {
    /// The nodes of each zone of a region. A region without explicit zones counts as a single zone.
    pub fn zones(&self, region: RegionId) -> impl Iterator<Item = &[NodeId]> {
        zones_of(self.regions.get(&region).map_or(&[][..], Vec::as_slice))
    }

    /// Whether any region has more than one zone.
    pub fn has_zones(&self) -> bool {
        self.regions.values().any(|nodes| !nodes.is_sorted())
    }

    /// Replaces the nodes of a region with the nodes of these zones. The order of the zones, and of the nodes in a
    /// zone, does not matter.
    pub fn set_zones(&mut self, region: RegionId, zones: impl IntoIterator<Item = Vec<NodeId>>) {
        let mut zones: Vec<Vec<NodeId>> = zones.into_iter().collect();
        for zone in &mut zones {
            zone.sort_unstable();
        }
        // Each zone starts below the start of the previous zone, so the numbers descend at every boundary.
        zones.sort_by_key(|zone| Reverse(zone.first().copied()));
        self.regions.insert(region, zones.concat());
    }
}

fn zones_of(nodes: &[NodeId]) -> impl Iterator<Item = &[NodeId]> {
    nodes.chunk_by(|left, right| left < right)
}

/// Chooses `count` of a region's nodes, as evenly over its zones as possible, and returns them in ascending order.
///
/// Nodes with a lower `order` are preferred. The best node of every zone is chosen before the second node of any zone.
pub(crate) fn spread<K: Ord>(
    nodes: &[NodeId],
    count: usize,
    order: impl Fn(NodeId) -> K,
) -> Vec<NodeId> {
    let mut ranked: Vec<(usize, K, NodeId)> = Vec::with_capacity(nodes.len());
    for zone in zones_of(nodes) {
        let start = ranked.len();
        ranked.extend(zone.iter().map(|node| (0, order(*node), *node)));
        ranked[start..].sort_unstable();
        for (rank, entry) in ranked[start..].iter_mut().enumerate() {
            entry.0 = rank;
        }
    }
    ranked.sort_unstable();
    let mut chosen: Vec<NodeId> = ranked.into_iter().take(count).map(|it| it.2).collect();
    chosen.sort_unstable();
    chosen
}
