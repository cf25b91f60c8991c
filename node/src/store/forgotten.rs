//! What nobody reads any more: ranges of keys, whose records `fjall` gets rid of (`fjall/filter.rs`).
//!
//! Deleting a record costs an engine of this kind as much as writing it did. Compaction reads and writes every record now and
//! then anyway, and leaves out what it is told to: so forgotten records cost nothing but the space they take until
//! then. Each file that is written holds the ends of all logs, so the files of logs are merged again and again, and what was
//! dropped takes no more than some write buffers. Nothing is written down here: whoever forgets says so again when the store
//! was opened.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock};

use bytes::Bytes;

/// Ranges by where they begin, with where they end. They do not overlap.
#[derive(Debug, Default)]
pub(super) struct Forgotten(RwLock<BTreeMap<Bytes, Bytes>>);

impl Forgotten {
    /// Keys from `from` to before `to`; takes the place of an earlier range that began there.
    pub(super) fn add(&self, from: Bytes, to: Bytes) {
        // Nothing panics while the lock is held.
        let mut ranges = self.0.write().unwrap_or_else(PoisonError::into_inner);
        ranges.insert(from, to);
    }

    /// The end of the range in which a key lies.
    pub(super) fn end_at(&self, key: &[u8]) -> Option<Bytes> {
        let ranges = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let upto = (Bound::Unbounded, Bound::Included(key));
        let (_, end) = ranges.range::<[u8], _>(upto).next_back()?;
        (key < &end[..]).then(|| end.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_lies_in_the_range_that_begins_at_or_before_it() {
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
