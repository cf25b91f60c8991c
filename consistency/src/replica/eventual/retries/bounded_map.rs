//! A hash table of bounded size that evicts the key that was inserted longest ago.
//!
//! Clients choose the keys, and this deterministic crate has no secret with which to seed a hash function. The table therefore does not
//! rely on the quality of the hashes. A key has one bucket of fixed size, and goes to an ordered map if that bucket is full. An operation
//! usually reads one bucket, and takes logarithmic time even if all keys collide.
//!
//! Hashes never affect a result or an order, so the table is deterministic.

use std::collections::BTreeMap;

/// The number of keys in one bucket, chosen so that a bucket fills one cache line.
const BUCKET_KEYS: usize = 10;

/// The table doubles its buckets when they hold more than this many keys on average.
const AVERAGE_KEYS_MAX: usize = 4;

/// The tag of an unused place in a bucket.
const UNUSED: u16 = 0;

/// A key of a [`BoundedMap`].
pub(super) trait HashedKey: Ord + Clone {
    fn hashed(&self) -> u64;
}

#[derive(Clone, Copy, Debug, Default)]
#[repr(align(64))]
struct Bucket {
    /// A part of each key's hash, so that a lookup rarely reads the slot of another key.
    tags: [u16; BUCKET_KEYS],
    slots: [u32; BUCKET_KEYS],
    /// How many keys of this bucket are in the overflow map.
    overflowed: u32,
}

/// A key and its value. The slots form a circular list in the order of insertion.
#[derive(Clone, Debug)]
struct Slot<K, V> {
    key: K,
    value: V,
    hash: u64,
    older: usize,
    newer: usize,
}

/// A map that evicts its oldest key when it is full.
#[derive(Clone, Debug)]
pub(super) struct BoundedMap<K, V> {
    slots: Vec<Slot<K, V>>,
    /// The slot that is evicted next, or 0 if there are no slots.
    oldest: usize,
    /// The number of buckets is a power of two.
    buckets: Vec<Bucket>,
    /// The slots of the keys whose bucket was full.
    overflow: BTreeMap<K, usize>,
    max: usize,
}

fn tag_of(hash: u64) -> u16 {
    ((hash >> 48) as u16).max(UNUSED + 1)
}

impl<K: HashedKey, V> BoundedMap<K, V> {
    /// A map of at most `max` keys. `max` must be at least 1.
    pub(super) fn new(max: usize) -> BoundedMap<K, V> {
        BoundedMap {
            slots: Vec::new(),
            oldest: 0,
            buckets: vec![Bucket::default()],
            overflow: BTreeMap::new(),
            max,
        }
    }

    /// Changes the maximum number of keys. A map that already has more keys keeps its size.
    pub(super) fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    pub(super) fn get(&self, key: &K) -> Option<&V> {
        let at = self.find(key, key.hashed())?;
        Some(&self.slots[at].value)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.slots.iter_mut().map(|it| (&it.key, &mut it.value))
    }

    /// Inserts or replaces a value, and makes its key the newest. Returns the value that was evicted to make room.
    pub(super) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = key.hashed();
        if let Some(at) = self.find(&key, hash) {
            self.slots[at].value = value;
            self.unlink(at);
            self.link_as_newest(at);
            return None;
        }
        if self.slots.len() >= self.max {
            // The list is circular, so the oldest slot becomes the newest without being moved.
            let at = self.oldest;
            self.remove_from_index(at);
            let slot = &mut self.slots[at];
            (slot.key, slot.hash) = (key, hash);
            let evicted = std::mem::replace(&mut slot.value, value);
            self.oldest = slot.newer;
            self.add_to_index(at);
            return Some(evicted);
        }
        let at = self.slots.len();
        self.slots.push(Slot {
            key,
            value,
            hash,
            older: at,
            newer: at,
        });
        self.link_as_newest(at);
        match self.slots.len() > self.buckets.len() * AVERAGE_KEYS_MAX {
            true => self.double_buckets(),
            false => self.add_to_index(at),
        }
        None
    }

    pub(super) fn remove(&mut self, key: &K) {
        let Some(at) = self.find(key, key.hashed()) else {
            return;
        };
        self.unlink(at);
        self.remove_from_index(at);
        let last = self.slots.len() - 1;
        if at == last {
            self.slots.pop();
            return;
        }
        // The last slot fills the gap.
        self.remove_from_index(last);
        self.slots.swap_remove(at);
        let moved = |slot: usize| if slot == last { at } else { slot };
        let (older, newer) = (moved(self.slots[at].older), moved(self.slots[at].newer));
        self.slots[older].newer = at;
        self.slots[newer].older = at;
        self.oldest = moved(self.oldest);
        self.add_to_index(at);
    }

    fn bucket_of(&self, hash: u64) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    /// The slot of a key.
    fn find(&self, key: &K, hash: u64) -> Option<usize> {
        let (bucket, tag) = (&self.buckets[self.bucket_of(hash)], tag_of(hash));
        for (other, at) in bucket.tags.iter().zip(&bucket.slots) {
            if *other == tag && self.slots[*at as usize].key == *key {
                return Some(*at as usize);
            }
        }
        match bucket.overflowed {
            0 => None,
            _ => self.overflow.get(key).copied(),
        }
    }

    fn add_to_index(&mut self, at: usize) {
        let slot = &self.slots[at];
        let bucket = self.bucket_of(slot.hash);
        let bucket = &mut self.buckets[bucket];
        match bucket.tags.iter().position(|tag| *tag == UNUSED) {
            Some(place) => {
                bucket.tags[place] = tag_of(slot.hash);
                bucket.slots[place] = at as u32;
            }
            None => {
                bucket.overflowed += 1;
                self.overflow.insert(slot.key.clone(), at);
            }
        }
    }

    fn remove_from_index(&mut self, at: usize) {
        let slot = &self.slots[at];
        let bucket = self.bucket_of(slot.hash);
        let bucket = &mut self.buckets[bucket];
        let mut places = bucket.tags.iter().zip(&bucket.slots);
        match places.position(|(tag, other)| *tag != UNUSED && *other as usize == at) {
            Some(place) => bucket.tags[place] = UNUSED,
            None => {
                bucket.overflowed -= 1;
                self.overflow.remove(&slot.key);
            }
        }
    }

    /// Indexes all slots again, in twice as many buckets.
    fn double_buckets(&mut self) {
        self.buckets = vec![Bucket::default(); self.buckets.len() * 2];
        self.overflow.clear();
        for at in 0..self.slots.len() {
            self.add_to_index(at);
        }
    }

    fn unlink(&mut self, at: usize) {
        let (older, newer) = (self.slots[at].older, self.slots[at].newer);
        self.slots[older].newer = newer;
        self.slots[newer].older = older;
        if self.oldest == at {
            self.oldest = newer;
        }
    }

    fn link_as_newest(&mut self, at: usize) {
        let oldest = self.oldest;
        let newest = self.slots[oldest].older;
        self.slots[at].older = newest;
        self.slots[at].newer = oldest;
        self.slots[newest].newer = at;
        self.slots[oldest].older = at;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A key with a chosen hash.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
    struct Key {
        name: u64,
        hash: u64,
    }

    impl HashedKey for Key {
        fn hashed(&self) -> u64 {
            self.hash
        }
    }

    proptest! {
        #[test]
        fn bounded_map_behaves_like_a_list_with_any_hashes(
            max in 1_usize..40,
            hash_mask in prop_oneof![Just(0), Just(3), Just(u64::MAX)],
            operations in proptest::collection::vec((0_u64..60, 0_u8..5), 0..300),
        ) {
            let key_of = |name: u64| Key {
                name,
                hash: xxhash_rust::xxh3::xxh3_64(&name.to_le_bytes()) & hash_mask,
            };
            let mut map = BoundedMap::new(max);
            let mut list: Vec<(Key, usize)> = Vec::new();
            for (value, (name, kind)) in operations.into_iter().enumerate() {
                let key = key_of(name);
                let listed = list.iter().position(|it| it.0 == key).map(|at| list.remove(at).1);
                prop_assert_eq!(map.get(&key).copied(), listed);
                if kind == 0 {
                    map.remove(&key);
                } else {
                    list.push((key, value));
                    let evicted = (list.len() > max).then(|| list.remove(0).1);
                    prop_assert_eq!(map.insert(key, value), evicted);
                }
                prop_assert_eq!(map.slots.len(), list.len());
            }
            let overflowed: usize = map.buckets.iter().map(|it| it.overflowed as usize).sum();
            prop_assert_eq!(overflowed, map.overflow.len());
        }
    }

    #[test]
    fn bounded_map_rarely_overflows_with_consecutive_request_ids() {
        let mut map = BoundedMap::new(4096);
        for seq in 0..10_000_u32 {
            map.insert((7_u64, seq), ());
        }
        assert!(map.overflow.len() < 100, "{}", map.overflow.len());
    }
}
