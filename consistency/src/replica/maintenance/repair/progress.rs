//! The progress and results of comparisons, as reported to operators.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::key::{NodeId, Row};
use crate::limits::REPAIR_ROWS_NAMED;
use crate::replica::Replica;

/// How far the rows shared with one peer are compared.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PairProgress {
    /// Shards that this node was to compare with the peer when everything was compared last, or is now.
    pub shards: usize,
    /// Shards of those that were compared.
    pub compared: usize,
    /// Rows of those that differed; where too many did to be told apart, all of them.
    pub differing: u64,
    /// Some of these rows.
    pub rows: BTreeSet<Row>,
    /// Rows that lacked something here and were made whole by the peer's, since the start.
    pub mended: u64,
    /// Bytes said to the peer and by it for all that, since the start.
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

/// How far the rows of a replica are compared with those of its peers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RepairProgress {
    /// How often all rows were begun to be compared in this start.
    pub begun: u64,
    /// Whether they are being compared now.
    pub running: bool,
    /// How long ago everything was compared last; `None` when never in this start.
    pub ended: Option<Duration>,
    /// Damaged rows that are to be fetched from a peer.
    pub damaged: usize,
    /// By peer.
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
