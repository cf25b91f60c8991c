//! The disk faults that random faults lack: damaged rows and entries on a running node, and the return of an old disk.

use std::ops::Range;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row, is_index_entry};
use hansa_jepsen_check::nemesis::{Action, Data};
use hansa_jepsen_check::random::Random;

use super::Indexes;
use super::report::Count;
use crate::sim::random_faults::FIRST_FAULT_US;
use crate::sim::world::{Scheduled, World};

/// The time for which a node is down while its disk is copied or replaced, in microseconds.
const DOWN_US: u64 = 200_000;

/// The times just after the copy of a disk, in microseconds.
const AFTER_COPY_US: Range<u64> = 2_500_000..3_300_000;

/// The way in which a run may lose data. The guarantees cover one loss.
#[derive(Clone, Copy, Debug)]
pub(super) enum DiskFault {
    /// The profile's random faults decide.
    Random,
    /// This node's rows and entries are damaged. If it restarts before their repair, its disk is replaced.
    Damage(NodeId),
    /// This node restarts with a copy of its disk that is a few seconds old.
    OldCopy(NodeId),
}

impl World {
    pub(super) fn plan_disk_fault(&mut self, fault: DiskFault, random: &mut Random) {
        self.drawn.lost_data = !matches!(fault, DiskFault::Random);
        let DiskFault::OldCopy(node) = fault else {
            return;
        };
        let (node, copied_us) = (
            node.0.into(),
            random.between(1_500_000, AFTER_COPY_US.start),
        );
        let restored_us = copied_us + random.between(3_000_000, 4_000_000);
        for (at_us, data) in [(copied_us, Data::Keep), (restored_us, Data::Restore)] {
            self.note_drawn(format!("after {at_us} us: {data:?} at n{node}"));
            self.schedule(at_us, Scheduled::Drawn(Action::Data(node, data)));
            self.schedule(at_us + DOWN_US, Scheduled::Drawn(Action::Start(node)));
        }
    }

    /// Replaces the disk of a stopped node that has a damaged record, if the run has indexes.
    pub(in crate::sim) fn replace_damaged_disk(&mut self, id: NodeId) {
        let node = self.nodes.get(&id).filter(|_| self.indexes.is_some());
        if node.is_some_and(|it| it.replica.is_none() && it.disk.is_damaged()) {
            self.note_drawn(format!("the damaged disk of n{} is replaced", id.0));
            self.do_drawn(Action::Data(id.0.into(), Data::Wipe));
        }
    }
}

impl Indexes {
    /// Whether a row was deleted just after the copy of a disk. It gets no further write, so that its tombstone can be collected before
    /// the copy returns.
    pub(super) fn stays_deleted(&self, row: &Row) -> bool {
        let mut deletes = self
            .history
            .writes
            .iter()
            .filter(|it| it.row == *row && it.value.is_none());
        matches!(self.settings.disk_fault, DiskFault::OldCopy(_))
            && deletes.any(|it| AFTER_COPY_US.contains(&it.call.start_us))
    }

    /// May damage a record, and returns the damage that the scrub finds in this turn.
    pub(super) fn damage_and_scrub(&mut self, world: &mut World) -> Vec<(NodeId, Event)> {
        let DiskFault::Damage(id) = self.settings.disk_fault else {
            return Vec::new();
        };
        let may_damage = (FIRST_FAULT_US..world.profile.load_us).contains(&world.now_us)
            && self.history.losses_us.is_empty();
        let node = world.nodes.get_mut(&id);
        let Some(node) = node.filter(|it| it.replica.is_some() && !it.paused) else {
            return Vec::new();
        };
        if self.random.chance(300) {
            let found = node.disk.damaged_data().map(|key| {
                let row = Row::from_bytes(key.clone());
                row.map_or_else(|| Event::DamagedIndexEntry(key.clone()), Event::DamagedRow)
            });
            return found.map(|it| (id, it)).collect();
        }
        if may_damage && self.random.chance(300) {
            let is_entry = self.random.chance(400);
            let is_target = |key: &&Bytes| match is_entry {
                true => is_index_entry(key),
                false => self.oracle.rows.iter().any(|it| it.as_bytes() == *key),
            };
            let keys = node.disk.raw_data().map(|it| it.0);
            let keys: Vec<Bytes> = keys.filter(is_target).cloned().collect();
            if let Some(key) = self.random.pick(&keys) {
                node.disk.damage_until_synced(key);
                self.counts.add(Count::Damaged);
                world.note_drawn(format!("n{} has damage at {key:?}", id.0));
            }
        }
        Vec::new()
    }
}
