//! Assigns the nodes of a region to random zones as part of a topology change.
//!
//! At the end of a run, each shard must be stored on exactly the replicas that the zones of the last topology select.

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::topology::Topology;

use crate::sim::world::World;

/// The largest number of zones in a region.
const ZONES_MAX: u64 = 3;

/// The share of topology changes that change zones, in permille.
const ZONES_CHANGED: u64 = 300;

impl World {
    /// Returns `next`, sometimes with other zones in one region.
    pub(super) fn with_other_zones(&mut self, mut next: Topology) -> Topology {
        // Zones matter only if a region has several replicas.
        if !self.profile.seals || !self.random.chance(ZONES_CHANGED) {
            return next;
        }
        let regions: Vec<RegionId> = next.regions.keys().copied().collect();
        let Some(region) = self.random.pick(&regions).copied() else {
            return next;
        };
        let mut zones: Vec<Vec<NodeId>> = vec![Vec::new(); ZONES_MAX as usize];
        for node in next.zones(region).flatten() {
            zones[self.random.below(ZONES_MAX) as usize].push(*node);
        }
        next.set_zones(region, zones);
        next
    }
}
