//! The progress and results of repair, as reported to operators. In a *full sweep*, a node compares the rows of all its
//! shards with its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::key::{NodeId, Row};
use crate::limits::REPAIR_ROWS_NAMED;
use crate::replica::Replica;

/// The progress of comparing rows with one peer.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PairProgress {
    /// The number of shards to compare with the peer in the current or most recent full sweep.
    pub shards: usize,
    /// How many of those shards have been compared.
    pub compared: usize,
    /// The number of differing rows in those shards. If too many rows differ to identify them, all rows are counted.
    pub differing: u64,
    /// A sample of the differing rows.
    pub rows: BTreeSet<Row>,
    /// The number of local rows repaired from this peer since startup.
    pub mended: u64,
    /// The bytes of repair messages sent to and received from this peer since startup.
    pub bytes: u64,
}

impl PairProgress {
    pub(super) fn begin_sweep(&mut self, shards: usize) {
        *self = PairProgress {
            shards,
            mended: self.mended,
            bytes: self.bytes,
            ..PairProgress::default()
        };
    }

    pub(super) fn compared(&mut self, shards: usize, differing: u64) {
        self.compared += shards;
        self.differing += differing;
    }

    pub(super) fn name(&mut self, row: &Row) {
        if self.rows.len() < REPAIR_ROWS_NAMED {
            self.rows.insert(row.clone());
        }
    }
}

/// The progress of comparing a replica's rows with those of its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RepairProgress {
    /// The number of full sweeps started since startup.
    pub begun: u64,
    /// Whether a sweep is running now.
    pub running: bool,
    /// The time since the last full sweep ended. `None` if no sweep has ended since startup.
    pub ended: Option<Duration>,
    /// The number of damaged rows that remain to be fetched from a peer.
    pub damaged: usize,
    /// The progress for each peer.
    pub pairs: BTreeMap<NodeId, PairProgress>,
}

impl Replica {
    pub(crate) fn repair_progress(&self, now: Duration) -> RepairProgress {
        let repairs = &self.maintenance.repairs;
        RepairProgress {
            begun: repairs.begun,
            running: repairs.sweep.is_some(),
            ended: repairs.ended_at.map(|at| now.saturating_sub(at)),
            damaged: repairs.damaged.len(),
            pairs: repairs.pairs.clone(),
        }
    }
}
