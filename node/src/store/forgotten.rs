//! *Forgotten* key ranges: records that will never be read again, and that compaction may drop
//! (`store/lsm/filter.rs`).
//!
//! In a log-structured merge tree, deleting a record costs as much as writing it. Compaction rewrites records anyway and can omit them, so
//! a forgotten record costs only its space until then. The node forgets the entries that it truncates from its replication logs. Every
//! flush of the column family `Log` writes a table with the newest entries of many logs, so those tables overlap and are compacted often. A
//! table that holds only forgotten entries is dropped without a compaction (`store/lsm/reclaim.rs`), and so is such a segment of the
//! journal (`store/lsm/expiry.rs`).
//!
//! The ranges are not persisted. The caller must declare them again after it opens the store.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;

/// Maps the start of each range to its end. The ranges do not overlap.
#[derive(Debug, Default)]
pub(super) struct Forgotten {
    ranges: RwLock<BTreeMap<Bytes, Bytes>>,
    version: AtomicU64,
}

impl Forgotten {
    /// Adds the range `from <= key < to`, which replaces any range with the same start.
    pub(super) fn add(&self, from: Bytes, to: Bytes) {
        // Lock poisoning is ignored, because nothing panics while the lock is held.
        let mut ranges = self.ranges.write().unwrap_or_else(PoisonError::into_inner);
        ranges.insert(from, to);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// A number that increases whenever the ranges change. It is 0 while there are none.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The end of the range that contains `key`, if any.
    pub(super) fn end_at(&self, key: &[u8]) -> Option<Bytes> {
        let ranges = self.ranges.read().unwrap_or_else(PoisonError::into_inner);
        let upto = (Bound::Unbounded, Bound::Included(key));
        let (_, end) = ranges.range::<[u8], _>(upto).next_back()?;
        (key < &end[..]).then(|| end.clone())
    }

    /// The start and the end of each range.
    pub(super) fn ranges(&self) -> BTreeMap<Bytes, Bytes> {
        self.ranges
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_belongs_to_the_range_that_starts_at_or_before_it() {
        let forgotten = Forgotten::default();
        let bytes = Bytes::from_static;
        forgotten.add(bytes(b"b0"), bytes(b"b5"));
        forgotten.add(bytes(b"d0"), bytes(b"d1"));
        let lies = |key: &str| forgotten.end_at(key.as_bytes()).is_some();
        let inside = ["a", "b0", "b4", "b5", "c", "d0", "d1"].map(lies);
        assert_eq!(inside, [false, true, true, false, false, true, false]);
        forgotten.add(bytes(b"b0"), bytes(b"b7"));
        assert!(forgotten.end_at(b"b6").is_some());
    }
}
