//! Estimates the size of a keyspace's recent log entries at startup, because the size of the open segment is not stored.

use crate::key::ShardId;
use crate::layout;
use crate::limits::HISTORY_ENTRY_BYTES;
use crate::port::{Family, Reader};
use crate::version::{Origin, Seq};

/// The entries that startup reads for each keyspace.
const SAMPLES: u64 = 8;

/// The entries that one log has in the open segment.
pub(super) struct OpenEntries {
    pub(super) log: (ShardId, Origin),
    pub(super) newest: Seq,
    pub(super) count: u64,
}

/// The median size of a sample that is spread evenly over all of these entries, so one large entry does not inflate it.
pub(super) fn median_size(reader: &dyn Reader, logs: &[OpenEntries]) -> u64 {
    let total: u64 = logs.iter().map(|it| it.count).sum();
    let (step, mut offset, mut sizes) = (total.div_ceil(SAMPLES), 0, Vec::new());
    for open in logs {
        while offset < open.count {
            let key = layout::entry(open.log.0, open.log.1, open.newest - offset);
            // A damaged entry must not prevent the startup. The scrub reports it.
            let entry = reader.get(Family::Log, &key).ok().flatten();
            sizes.push(entry.map_or(0, |it| it.len() as u64));
            offset += step;
        }
        offset -= open.count;
    }
    sizes.sort_unstable();
    let median = sizes.get(sizes.len().saturating_sub(1) / 2);
    median.copied().unwrap_or(0).max(HISTORY_ENTRY_BYTES)
}
