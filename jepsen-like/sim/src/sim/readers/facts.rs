//! The settings and events of a run that limit the guarantees of level `stable` and of backups.

use std::collections::BTreeMap;
use std::sync::Arc;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::topology::Topology;
use hansa_consistency::version::Stamp;

use crate::sim::node::Node;
use crate::sim::profile::Profile;

/// The simulator's own knowledge of a run.
#[derive(Debug, Default)]
pub(in crate::sim) struct Facts {
    /// The topology, unless it changes during the run.
    topology: Option<Arc<Topology>>,
    /// Whether regions may become read-only, or stop being read-only.
    pub(super) changes_roles: bool,
    /// Whether an acknowledged write may be stored on only one disk.
    has_sole_replicas: bool,
    /// Whether a node that logs a value in place of its proposer may omit the time at which the value took effect. It does so if
    /// repair has already brought it the row.
    may_omit_dates: bool,
    /// Whether a node has lost data, or an operator has tried to force-remove a node.
    pub(in crate::sim) has_lost_data: bool,
    /// The collected tombstones of each register, each with the clock of the first node that removed it.
    collected: BTreeMap<Row, BTreeMap<Stamp, Hlc>>,
}

/// Whether a run keeps its first topology.
pub(super) fn has_fixed_topology(profile: &Profile) -> bool {
    profile.move_us == 0 && profile.configure_us == 0
}

impl Facts {
    pub(in crate::sim) fn new(profile: &Profile, topology: &Arc<Topology>) -> Facts {
        Facts {
            topology: has_fixed_topology(profile).then(|| Arc::clone(topology)),
            changes_roles: profile.read_only,
            has_sole_replicas: profile.replicas == 1 || profile.seals,
            may_omit_dates: profile.compare_us > 0,
            ..Facts::default()
        }
    }

    /// Records the tombstones that a node's last step has collected.
    pub(in crate::sim) fn note_collections(&mut self, node: &Node, now_us: u64) {
        let Some(replica) = node.replica.as_ref().filter(|_| !node.collected.is_empty()) else {
            return;
        };
        let clock = replica.status(node.now(now_us)).hlc;
        for (row, stamp) in &node.collected {
            let tombstones = self.collected.entry(row.clone()).or_default();
            tombstones.entry(*stamp).or_insert(clock);
        }
    }

    /// Whether any node has collected a tombstone of this register.
    pub(super) fn was_collected(&self, row: &Row) -> bool {
        self.collected.contains_key(row)
    }

    /// Whether the tombstone of `delete`, or a tombstone that replaced it, was collected before `write` was made.
    ///
    /// The node that collects first has heard from all replicas, and the other nodes collect on its request. Its clock therefore
    /// separates the writes before the collection from the later writes.
    pub(super) fn was_collected_between(&self, row: &Row, delete: &Stamp, write: &Stamp) -> bool {
        let mut tombstones = self.collected.get(row).into_iter().flatten();
        tombstones.any(|(stamp, at)| delete <= stamp && delete.hlc <= *at && *at < write.hlc)
    }

    /// The topology, if every node that it names has always been a complete replica of its shards.
    pub(super) fn intact_topology(&self) -> Option<&Topology> {
        self.topology.as_deref().filter(|_| !self.has_lost_data)
    }

    /// Whether acknowledged writes may be lost. A real backup then starts again with a full backup.
    pub(super) fn may_have_lost_writes(&self) -> bool {
        self.has_lost_data && self.has_sole_replicas
    }

    /// Whether every acknowledged strong write must have a log entry with the time of the write.
    pub(super) fn keeps_dates(&self) -> bool {
        !(self.may_have_lost_writes() && self.may_omit_dates)
    }
}
