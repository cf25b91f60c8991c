//! A cache of the recently used rows and of their Paxos acceptor records, in their stored form. It also remembers that a record is absent.
//!
//! The thread that runs the replication state machine (`driver.rs`) reads these records without calling the engine, so a request for them
//! never waits for the disk. The cache also saves CPU time. Every write first reads its row, on every node. Without the cache, that read
//! goes to the engine and follows about twenty pointers, most of which miss the CPU cache.
//!
//! The cache has two generations. A record that is used goes into the young generation. When the young generation is
//! full, it replaces the old generation, which evicts the records that were not used since the previous replacement.

use std::hash::{BuildHasher as _, RandomState};

use bytes::Bytes;
use hansa_consistency::key::is_index_entry;
use hansa_consistency::layout::is_request_id_page;
use hansa_consistency::port::Family;
use hashbrown::HashTable;

use crate::limits::WARM_ROWS_BYTES_MAX;

/// The approximate size of a cached record without its key and value, in bytes.
const RECORD_BYTES: usize = 160;

#[derive(Debug)]
struct Cached {
    /// The key's hash. It is stored so that a table can grow, and a record can change its generation, without reading the key again.
    hash: u64,
    /// A copy, because a caller's key may be part of a large network buffer.
    key: Box<[u8]>,
    value: Option<Bytes>,
}

/// The records of each cached family.
type Generation = [HashTable<Cached>; 2];

/// The cache. Its owner must report every write to the store, and must discard the cache when a write's outcome is unknown.
#[derive(Debug, Default)]
pub(crate) struct Warm {
    young: Generation,
    old: Generation,
    /// The size of the young generation.
    bytes: usize,
    /// Randomly seeded, because clients choose the keys and could otherwise cause hash collisions.
    hasher: RandomState,
}

/// The position of a cached family in a generation. The log is not cached, because `Store::forget` drops its entries without a write, so
/// the cache would not learn that they are gone. Index entries are not cached, because they are only scanned. Pages of request IDs are not
/// cached, because the core has its own cache of their decoded tables.
fn position(family: Family, key: &[u8]) -> Option<usize> {
    match family {
        Family::Data if is_index_entry(key) => None,
        Family::Data => Some(0),
        Family::Slot if is_request_id_page(key) => None,
        Family::Slot => Some(1),
        Family::Meta | Family::Log | Family::Ledger => None,
    }
}

fn length(value: Option<&Bytes>) -> usize {
    value.map_or(0, Bytes::len)
}

impl Warm {
    /// Returns `None` if the record is not cached, and `Some(None)` if it is known to be absent.
    pub(crate) fn get(&mut self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        let family = position(family, key)?;
        let hash = self.hasher.hash_one(key);
        let matches = |it: &Cached| it.hash == hash && *it.key == *key;
        if let Some(cached) = self.young[family].find(hash, matches) {
            return Some(cached.value.clone());
        }
        let (cached, _) = self.old[family].find_entry(hash, matches).ok()?.remove();
        let value = cached.value.clone();
        self.insert(family, cached);
        Some(value)
    }

    /// Records the value that the store now holds under a key.
    pub(crate) fn put(&mut self, family: Family, key: &[u8], value: Option<Bytes>) {
        self.set(family, key, value, true);
    }

    /// Like [`Warm::put`], but ignores a row that is not cached. A client's write reads its row first, which caches it. The copy or
    /// deletion of a shard does not, and would otherwise evict all rows that clients use.
    pub(crate) fn written(&mut self, family: Family, key: &[u8], value: Option<Bytes>) {
        self.set(family, key, value, family != Family::Data);
    }

    fn set(&mut self, family: Family, key: &[u8], value: Option<Bytes>, may_add: bool) {
        let Some(family) = position(family, key) else {
            return;
        };
        let hash = self.hasher.hash_one(key);
        let matches = |it: &Cached| it.hash == hash && *it.key == *key;
        if let Some(cached) = self.young[family].find_mut(hash, matches) {
            self.bytes = self.bytes + length(value.as_ref()) - length(cached.value.as_ref());
            cached.value = value;
            self.rotate_if_full();
            return;
        }
        let key: Box<[u8]> = match self.old[family].find_entry(hash, matches) {
            Ok(old) => old.remove().0.key,
            Err(_) if may_add => key.into(),
            Err(_) => return,
        };
        self.insert(family, Cached { hash, key, value });
    }

    fn insert(&mut self, family: usize, cached: Cached) {
        self.bytes += cached.key.len() + length(cached.value.as_ref()) + RECORD_BYTES;
        self.young[family].insert_unique(cached.hash, cached, |it| it.hash);
        self.rotate_if_full();
    }

    fn rotate_if_full(&mut self) {
        if self.bytes > WARM_ROWS_BYTES_MAX / 2 {
            // Give the new generation the capacity of the current one. It will probably get as many records, so its tables will not have to
            // grow.
            let next = self
                .young
                .each_ref()
                .map(|it| HashTable::with_capacity(it.len()));
            self.old = std::mem::replace(&mut self.young, next);
            self.bytes = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: usize) -> Option<Bytes> {
        Some(vec![7; bytes].into())
    }

    #[test]
    fn the_cache_returns_the_newest_value_or_the_absence_of_a_record() {
        let mut warm = Warm::default();
        for written in [value(3), value(9), None, value(1)] {
            warm.put(Family::Data, b"a", written.clone());
            assert_eq!(warm.get(Family::Data, b"a"), Some(written));
        }
        assert_eq!(warm.get(Family::Slot, b"a"), None);
        warm.put(Family::Log, b"a", value(1));
        assert_eq!(warm.get(Family::Log, b"a"), None);
        assert_eq!(warm.bytes, 2 + RECORD_BYTES);
    }

    #[test]
    fn the_cache_keeps_used_records_and_stays_within_its_limit() {
        let mut warm = Warm::default();
        let rows = 3 * WARM_ROWS_BYTES_MAX / 1000;
        for number in 0..rows {
            warm.put(Family::Data, &number.to_be_bytes(), value(1000));
            let first = warm.get(Family::Data, &0_usize.to_be_bytes());
            assert_eq!(first, Some(value(1000)));
            assert!((warm.young[0].len() + warm.old[0].len()) * 1000 <= WARM_ROWS_BYTES_MAX);
        }
        assert_eq!(warm.get(Family::Data, &1_usize.to_be_bytes()), None);
    }

    #[test]
    fn a_write_updates_a_cached_row_in_either_generation_but_does_not_add_a_row() {
        let mut warm = Warm::default();
        warm.put(Family::Data, b"old", value(WARM_ROWS_BYTES_MAX));
        warm.put(Family::Data, b"young", None);
        for key in ["old", "young", "copied"] {
            warm.written(Family::Data, key.as_bytes(), value(2));
        }
        assert_eq!(warm.get(Family::Data, b"old"), Some(value(2)));
        assert_eq!(warm.get(Family::Data, b"young"), Some(value(2)));
        assert_eq!(warm.get(Family::Data, b"copied"), None);
    }

    #[test]
    fn an_accepted_value_is_cached_without_its_pages_of_request_ids() {
        let mut warm = Warm::default();
        warm.written(Family::Slot, b"row-a", value(1));
        warm.written(Family::Slot, b"row-\x80", value(2));
        assert_eq!(warm.get(Family::Slot, b"row-a"), Some(value(1)));
        assert_eq!(warm.get(Family::Slot, b"row-\x80"), None);
    }

    #[test]
    fn an_overwritten_value_does_not_return_from_the_old_generation() {
        let mut warm = Warm::default();
        warm.put(Family::Data, b"a", value(1));
        warm.put(Family::Data, b"b", value(WARM_ROWS_BYTES_MAX));
        assert_eq!(warm.old[0].len(), 2);
        warm.put(Family::Data, b"a", value(2));
        assert_eq!(warm.get(Family::Data, b"a"), Some(value(2)));
        warm.put(Family::Data, b"b", None);
        assert_eq!(warm.get(Family::Data, b"b"), Some(None));
        assert!(warm.old[0].is_empty());
    }
}
