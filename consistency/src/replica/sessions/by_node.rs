//! Lets a change stream continue past a writer that has fallen behind.
//!
//! A stream normally delivers a region's writes in the order of their timestamps, so one silent writer holds back its whole region. If that
//! writer is the region's only replica of its shards, no other node can vouch for it, but no other node of the region writes its keys
//! either. A stream that needs only the order of each key therefore gives the writer a resolved timestamp of its own, and its cursor lists
//! the writer (`session/nodes.rs`). The writer's remaining entries are delivered when they arrive.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId};
use crate::limits::CURSOR_NODES_MAX;
use crate::mutants::Mutant;
use crate::replica::Replica;

use super::resolved::Resolved;

impl Replica {
    /// Raises the resolved timestamps of the nodes that a late writer of their region holds back.
    pub(super) fn pass_late_writers(&self, resolved: &mut Resolved) {
        if !self.writes_format_5() || self.rules.broken(Mutant::LateWriterHoldsRegion) {
            return;
        }
        let mut room = CURSOR_NODES_MAX;
        for region in resolved.writers.clone() {
            if self.is_report_late(resolved.times.get(region))
                && let Some((floor, late)) = self.late_writers(resolved, region)
                && late.len() <= room
            {
                room -= late.len();
                resolved.times.set_region(region, floor, late);
            }
        }
    }

    /// Returns the resolved timestamp of a region's other nodes, and its late writers with their own timestamps. Returns `None` if the region
    /// has no other nodes, or if a late writer shares a shard with one of them.
    fn late_writers(
        &self,
        resolved: &Resolved,
        region: RegionId,
    ) -> Option<(Hlc, Vec<(NodeId, Hlc)>)> {
        let (mut floor, mut late) = (resolved.moment, BTreeMap::new());
        let mut sharing: BTreeSet<NodeId> = BTreeSet::new();
        for shard in &resolved.shards {
            let held = self.shards.get(shard)?;
            let writers = held.placement.writers().regions().get(&region);
            let writers = writers.map_or(&[][..], Vec::as_slice);
            // A force-removed node writes nothing more, so its successor need not wait for it.
            let active = || writers.iter().filter(|it| !self.is_outdated(**it));
            if active().count() > 1 && !self.rules.broken(Mutant::SharedShardPassesWriter) {
                sharing.extend(active());
            }
            for writer in writers {
                let time = self.resolved_in(*shard, held, &[*writer]);
                let earliest = match self.is_report_late(time) {
                    true => late.entry(*writer).or_insert(time),
                    false => &mut floor,
                };
                *earliest = time.min(*earliest);
            }
        }
        let nodes = self.topology.regions.get(&region)?;
        let is_useful = nodes.iter().any(|it| !late.contains_key(it))
            && late.keys().all(|it| !sharing.contains(it))
            && late.values().all(|it| *it < floor);
        if self.rules.broken(Mutant::LateWriterSkipped) {
            late.clear();
        }
        is_useful.then(|| (floor, late.into_iter().collect()))
    }
}
