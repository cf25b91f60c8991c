//! Lets a change stream continue past a writer that has fallen behind.
//!
//! A stream normally delivers a region's writes in the order of their timestamps, so one silent writer holds back its whole region. If that
//! writer is the region's only replica of its shards, no other node can vouch for it, but no other node of the region writes its keys
//! either. A stream that needs only the order of each key therefore gives the writer a resolved timestamp of its own, and its cursor lists
//! the writer (`session/nodes.rs`). The writer's remaining entries are delivered when they arrive.
//!
//! If the stream has to wait again later, its cursor is ahead of the resolved timestamps. The cursor is therefore compared with each
//! writer's own timestamp. Otherwise it would move back to the time of the failure.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId};
use crate::limits::CURSOR_NODES_MAX;
use crate::mutants::Mutant;
use crate::replica::Replica;

use super::resolved::Resolved;

/// The resolved timestamps of one region's nodes.
struct RegionWriters {
    /// The timestamp of the nodes that are not late.
    floor: Hlc,
    late: BTreeMap<NodeId, Hlc>,
    /// Whether a late writer shares a shard with another node of the region.
    share_shards: bool,
}

impl Replica {
    /// Raises the resolved timestamps of the nodes that a late writer of their region holds back.
    pub(super) fn pass_late_writers(&self, resolved: &mut Resolved) {
        if self.rules.broken(Mutant::LateWriterHoldsRegion) {
            return;
        }
        let (mut room, mut held) = (CURSOR_NODES_MAX, resolved.times.clone());
        for region in resolved.writers.clone() {
            if !self.is_report_late(resolved.times.get(region)) {
                continue;
            }
            let writers = self.late_writers(resolved, region);
            let late: Vec<_> = writers.late.into_iter().collect();
            held.set_region(region, writers.floor, late.clone());
            let mut nodes = self.topology.regions.get(&region).into_iter().flatten();
            let has_others = nodes.any(|node| late.iter().all(|it| it.0 != *node));
            if has_others && !writers.share_shards && late.len() <= room {
                room -= late.len();
                let is_skipped = self.rules.broken(Mutant::LateWriterSkipped);
                let late = if is_skipped { Vec::new() } else { late };
                resolved.times.set_region(region, writers.floor, late);
            }
        }
        held.join(&resolved.times);
        resolved.held = Some(held);
    }

    fn late_writers(&self, resolved: &Resolved, region: RegionId) -> RegionWriters {
        let (mut floor, mut late) = (resolved.moment, BTreeMap::new());
        let mut sharing: BTreeSet<NodeId> = BTreeSet::new();
        let read = resolved.shards.iter();
        for (shard, held) in read.filter_map(|it| self.shards.get_key_value(it)) {
            let writers = held.placement.writers().regions().get(&region);
            let writers = writers.map_or(&[][..], Vec::as_slice);
            // A force-removed node writes nothing more, so its successor need not wait for it.
            let active = || writers.iter().filter(|it| !self.is_outdated(**it));
            if active().count() > 1 {
                sharing.extend(active());
            }
            for writer in writers {
                let time = self
                    .resolved_in(*shard, held, &[*writer])
                    .min(resolved.moment);
                let earliest = match self.is_report_late(time) {
                    true => late.entry(*writer).or_insert(time),
                    false => &mut floor,
                };
                *earliest = time.min(*earliest);
            }
        }
        RegionWriters {
            floor,
            share_shards: late.keys().any(|it| sharing.contains(it)),
            late,
        }
    }
}
