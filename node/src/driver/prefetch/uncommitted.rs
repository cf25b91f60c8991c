//! A cache of the log entries that this node has stored but cannot apply yet.
//!
//! A replica in the writer's region stores an entry, acknowledges it, and applies it when the writer reports the commit. The entry has
//! left the pending writes by then, so without this cache every replicated write would read its entry back from the store.

use std::collections::HashMap;

use bytes::Bytes;

use super::RECORD_BYTES;

/// The approximate size limit of the cache, in bytes. It equals the size of one full group commit.
const BYTES_MAX: usize = crate::limits::GROUP_BYTES_MAX;

/// The entries by their storage keys. The owner must report every write to the log.
#[derive(Default)]
pub(super) struct Uncommitted {
    entries: HashMap<Bytes, Bytes>,
    bytes: usize,
}

impl Uncommitted {
    /// Adds an entry whose write is still pending.
    pub(super) fn insert(&mut self, key: Bytes, entry: Bytes) {
        // An entry stays here if it is never committed, or is applied while its write is pending. A full cache therefore starts again.
        if self.bytes >= BYTES_MAX {
            self.entries.clear();
            self.bytes = 0;
        }
        self.bytes += entry.len() + RECORD_BYTES;
        if let Some(replaced) = self.entries.insert(key, entry) {
            self.bytes -= replaced.len() + RECORD_BYTES;
        }
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Bytes> {
        self.entries.get(key)
    }

    /// Removes and returns an entry, which is applied only once.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Bytes> {
        let entry = self.entries.remove(key)?;
        self.bytes -= entry.len() + RECORD_BYTES;
        Some(entry)
    }

    /// Removes an entry if the store now holds something else under its key.
    pub(super) fn written(&mut self, key: &[u8], value: Option<&Bytes>) {
        if self.get(key).is_some_and(|entry| Some(entry) != value) {
            self.take(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_outlasts_its_own_write_and_unused_entries_stay_within_the_limit() {
        let (mut cache, entry) = (Uncommitted::default(), Bytes::from(vec![7; BYTES_MAX / 4]));
        for number in 0..10 {
            cache.insert(vec![number].into(), entry.clone());
            cache.written(&[number], Some(&entry));
            assert!(cache.entries.len() <= 4);
        }
        assert_eq!(cache.take(&[9]), Some(entry));
        cache.written(&[8], None);
        assert_eq!((cache.entries.len(), cache.bytes), (0, 0));
    }
}
