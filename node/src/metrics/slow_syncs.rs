//! Detects a disk whose syncs have become slow.

use std::time::Duration;

use super::Metrics;
use crate::limits::{SLOW_SYNC, SLOW_SYNCS_TO_WARN};
use crate::lock::lock;

/// The latest syncs, if all of them were slow.
#[derive(Clone, Copy, Default)]
pub(super) struct SlowSyncs {
    count: u32,
    total: Duration,
}

impl SlowSyncs {
    pub(super) fn record(&mut self, took: Duration) {
        match took >= SLOW_SYNC {
            true => (self.count, self.total) = (self.count + 1, self.total + took),
            false => *self = SlowSyncs::default(),
        }
    }
}

impl Metrics {
    /// Whether the latest sync was slow.
    pub(crate) fn syncs_are_slow(&self) -> bool {
        lock(&self.slow_syncs).count > 0
    }

    /// The mean time of a sync, if the disk has been slow for long enough to report it.
    pub(crate) fn slow_sync_time(&self) -> Option<Duration> {
        let SlowSyncs { count, total } = *lock(&self.slow_syncs);
        (count >= SLOW_SYNCS_TO_WARN).then(|| total / count)
    }
}
