//! Estimates the size of a keyspace's recent log entries at startup, because the size of the open segment is not stored.

use crate::limits::HISTORY_ENTRY_BYTES;
use crate::port::{Family, Reader};

/// The entries that startup reads for each keyspace.
const SAMPLES_MAX: usize = 8;

/// The sizes of the sampled entries, in ascending order.
#[derive(Default)]
pub(super) struct EntrySizes(Vec<u64>);

impl EntrySizes {
    /// Samples the entry with this key unless there are enough samples, and returns the median size so far.
    pub(super) fn estimate(&mut self, reader: &dyn Reader, key: &[u8]) -> u64 {
        if self.0.len() < SAMPLES_MAX {
            // A damaged entry must not prevent the startup. The scrub reports it.
            let entry = reader.get(Family::Log, key).ok().flatten();
            self.0.push(entry.map_or(0, |it| it.len() as u64));
            self.0.sort_unstable();
        }
        self.0[(self.0.len() - 1) / 2].max(HISTORY_ENTRY_BYTES)
    }
}
