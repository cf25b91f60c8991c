//! The writes that are not yet durable.
//!
//! Each group has one *layer*, which holds the group's last write to each key. The same list of writes is the batch that
//! the store applies, so a write is never copied, and a record that several steps of a group write is stored once.
//!
//! Nearly all reads are for single keys, so a layer is indexed by hash. The first scan of a family adds an ordered index.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hansa_consistency::port::{Family, Write};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::lock::lock;

/// A pending write and the number of its group.
pub(super) type PendingWrite<'a> = (u64, &'a Write);

/// The batches that are not yet durable, by group, oldest first.
///
/// Memory is in proportion to what is pending. Adding a write costs one hash table operation.
#[derive(Debug, Default)]
pub struct Pending {
    layers: VecDeque<Layer>,
    /// Randomly keyed, because clients choose the keys.
    hasher: RandomState,
    /// The number of writes in the last shared batch. The next layer starts with this capacity.
    expected: usize,
}

#[derive(Debug)]
struct Layer {
    group: u64,
    /// One write for each key, in the order in which the keys were first written.
    writes: Arc<Vec<Write>>,
    /// The hash and position of each write.
    hashed: HashTable<(u64, usize)>,
    /// By family.
    ordered: Mutex<[OrderedIndex; Family::ALL.len()]>,
}

/// The positions of the writes to one family, by key.
#[derive(Debug, Default)]
struct OrderedIndex {
    positions: BTreeMap<Bytes, usize>,
    /// The number of the layer's writes that the index covers.
    covered: usize,
}

fn is_for(write: &Write, family: Family, key: &[u8]) -> bool {
    write.family == family && write.key[..] == *key
}

impl Layer {
    fn find(&self, hash: u64, family: Family, key: &[u8]) -> Option<PendingWrite<'_>> {
        let matches = |it: &(u64, usize)| it.0 == hash && is_for(&self.writes[it.1], family, key);
        let (_, position) = self.hashed.find(hash, matches)?;
        Some((self.group, &self.writes[*position]))
    }

    /// Appends the writes in a range of keys to `found`.
    fn find_range<'a>(
        &'a self,
        family: Family,
        range: (Bound<&[u8]>, Bound<&[u8]>),
        found: &mut Vec<PendingWrite<'a>>,
    ) {
        let mut ordered = lock(&self.ordered);
        let index = &mut ordered[family as usize];
        for (position, write) in self.writes.iter().enumerate().skip(index.covered) {
            if write.family == family {
                index.positions.insert(write.key.clone(), position);
            }
        }
        index.covered = self.writes.len();
        let positions = index.positions.range::<[u8], _>(range);
        found.extend(positions.map(|(_, position)| (self.group, &self.writes[*position])));
    }
}

impl Pending {
    /// Lays `batch` over everything before it. A group may be pushed in parts. Group numbers must not go down; a number
    /// that is lower than the last counts as the last.
    pub fn push(&mut self, group: u64, batch: &[Write]) {
        self.add(group, batch.to_vec());
    }

    /// Like [`Pending::push`], without copying the writes.
    pub(crate) fn add(&mut self, group: u64, batch: Vec<Write>) {
        if batch.is_empty() {
            return;
        }
        if self.layers.back().is_none_or(|last| last.group < group) {
            let capacity = self.expected.max(batch.len());
            self.layers.push_back(Layer {
                group,
                writes: Arc::new(Vec::with_capacity(capacity)),
                hashed: HashTable::with_capacity(capacity),
                ordered: Mutex::default(),
            });
        }
        let Some(layer) = self.layers.back_mut() else {
            return;
        };
        let writes = Arc::make_mut(&mut layer.writes);
        for write in batch {
            let hash = self.hasher.hash_one(&write.key[..]);
            let matches =
                |it: &(u64, usize)| it.0 == hash && is_for(&writes[it.1], write.family, &write.key);
            match layer.hashed.entry(hash, matches, |it| it.0) {
                Entry::Occupied(earlier) => writes[earlier.get().1].value = write.value,
                Entry::Vacant(vacant) => {
                    vacant.insert((hash, writes.len()));
                    writes.push(write);
                }
            }
        }
    }

    /// The batch of the newest group, or `None` if that group has no writes. The writes stay pending.
    pub(crate) fn share(&mut self, group: u64) -> Option<Arc<Vec<Write>>> {
        let layer = self.layers.back().filter(|it| it.group == group)?;
        self.expected = layer.writes.len();
        Some(Arc::clone(&layer.writes))
    }

    /// Removes all groups up to and including `group`, oldest first, and passes each group's last write to each key to
    /// `stored`. Call it only after the store has applied and synced those groups, because reads then go to the store.
    pub fn retire(&mut self, group: u64, mut stored: impl FnMut(Family, &[u8], Option<Bytes>)) {
        while self
            .layers
            .front()
            .is_some_and(|first| first.group <= group)
            && let Some(layer) = self.layers.pop_front()
        {
            for write in Arc::unwrap_or_clone(layer.writes) {
                stored(write.family, &write.key, write.value);
            }
        }
    }

    /// Whether a write to this key is not yet durable.
    pub fn holds(&self, family: Family, key: &[u8]) -> bool {
        self.find(family, key).is_some()
    }

    /// The newest pending write to a key, if there is one. `Some(None)` is a delete.
    pub(crate) fn value(&self, family: Family, key: &[u8]) -> Option<Option<Bytes>> {
        self.find(family, key).map(|(_, write)| write.value.clone())
    }

    /// The newest pending write to a key.
    pub(super) fn find(&self, family: Family, key: &[u8]) -> Option<PendingWrite<'_>> {
        if self.layers.is_empty() {
            return None;
        }
        let hash = self.hasher.hash_one(key);
        let mut newest_first = self.layers.iter().rev();
        newest_first.find_map(|layer| layer.find(hash, family, key))
    }

    /// The newest pending write to each key with `from <= key < to`, in ascending order. `from` must be less than `to`.
    pub(super) fn find_range(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Vec<PendingWrite<'_>> {
        let range = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let mut found = Vec::new();
        for layer in self.layers.iter().rev() {
            layer.find_range(family, range, &mut found);
        }
        // The sort is stable, so the newest write to each key comes first and is kept.
        found.sort_by_key(|&(_, write)| &write.key);
        found.dedup_by(|a, b| a.1.key == b.1.key);
        found
    }
}
