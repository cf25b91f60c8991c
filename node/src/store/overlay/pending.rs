//! The writes that are not yet durable.
//!
//! A *group* is the unit of group commit: the writes of several *steps*, which are stored with one batch and one sync. In each step, the
//! replication state machine handles one event. Each group has one *layer*, which holds the group's last write to each key. The same list
//! of writes is the batch that the store applies, so a write is never copied, and a record that several steps of a group write is stored
//! once.
//!
//! Nearly all reads are for single keys, so a layer is indexed by hash. The first scan of a family adds an ordered index.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Family, Write};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::lock::lock;

/// The minimum length of a *run*: consecutive writes with ascending keys, such as a page of copied rows. A run is searched in place
/// instead of being indexed. Each lookup searches all runs, so short runs would make scans slow.
const RUN_WRITES_MIN: usize = 256;

/// A pending write and the number of its group.
pub(super) type PendingWrite<'a> = (u64, &'a Write);

/// The lower and the upper bound of a range of keys.
type KeyBounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The batches that are not yet durable, by group, oldest first.
///
/// Memory is in proportion to what is pending. Adding a write costs one hash table operation.
#[derive(Debug, Default)]
pub struct Pending {
    layers: VecDeque<Layer>,
    /// Randomly seeded, because clients choose the keys and could otherwise cause hash collisions.
    hasher: RandomState,
    /// The number of writes in the batch that `share` returned last. The next layer starts with this capacity.
    expected: usize,
}

#[derive(Debug)]
struct Layer {
    group: u64,
    /// One write for each key, in the order in which the keys were first written.
    writes: Arc<Vec<Write>>,
    /// The hash and position of each write.
    hashed: HashTable<(u64, usize)>,
    /// The ordered index of each family.
    ordered: Mutex<[OrderedIndex; Family::ALL.len()]>,
}

/// The positions of the writes to one family, by key.
#[derive(Debug, Default)]
struct OrderedIndex {
    /// The writes that are not part of a run.
    positions: BTreeMap<Bytes, usize>,
    runs: Vec<Range<usize>>,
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

    /// The write in a range of keys that a scan reaches first. The lock is not held between calls, so scans can be nested.
    fn first_in(&self, family: Family, range: KeyBounds<'_>, order: Order) -> Option<&Write> {
        let mut ordered = lock(&self.ordered);
        let index = &mut ordered[family as usize];
        let ascends = |a: &Write, b: &Write| a.family == b.family && a.key < b.key;
        for chunk in self.writes[index.covered..].chunk_by(ascends) {
            let positions = index.covered..index.covered + chunk.len();
            index.covered = positions.end;
            if chunk[0].family != family {
                continue;
            }
            if chunk.len() >= RUN_WRITES_MIN {
                index.runs.push(positions);
            } else {
                let keys = chunk.iter().map(|it| it.key.clone());
                index.positions.extend(keys.zip(positions));
            }
        }
        let indexed = order
            .arrange(index.positions.range::<[u8], _>(range))
            .next();
        let runs = index.runs.iter().map(|run| &self.writes[run.clone()]);
        runs.filter_map(|run| order.arrange(within(run, range).iter()).next())
            .chain(indexed.map(|(_, position)| &self.writes[*position]))
            .reduce(
                |first, other| match order.precedes(&other.key, &first.key) {
                    true => other,
                    false => first,
                },
            )
    }
}

/// The writes of a run whose keys are in a range.
fn within<'a>(run: &'a [Write], range: KeyBounds<'_>) -> &'a [Write] {
    let contains =
        |range: KeyBounds<'_>, write: &Write| RangeBounds::<[u8]>::contains(&range, &write.key[..]);
    let rest = &run[run.partition_point(|it| !contains((range.0, Bound::Unbounded), it))..];
    &rest[..rest.partition_point(|it| contains(range, it))]
}

impl Pending {
    /// Adds the writes in `batch` to `group`, where they override all earlier writes to the same keys. A group may be pushed in several
    /// calls. Group numbers must not decrease; writes with a lower number are added to the newest group.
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

    /// Returns the batch of `group`, which must be the newest group, or `None` if it has no writes. The writes stay pending.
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

    /// The newest pending write to each key with `from <= key < to`, in the given order. `from` must be less than `to`.
    ///
    /// The layers are merged as the iterator advances, so a scan that stops early does not pay for the rest of the range.
    pub(super) fn find_range<'a>(
        &'a self,
        family: Family,
        from: &'a [u8],
        to: Option<&'a [u8]>,
        order: Order,
    ) -> impl Iterator<Item = PendingWrite<'a>> {
        let lower = Bound::Included(from);
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        // The next write of each layer that has one, newest layer first.
        let mut heads: Vec<(&'a Layer, &'a Write)> = Vec::new();
        for layer in self.layers.iter().rev() {
            if let Some(write) = layer.first_in(family, (lower, upper), order) {
                heads.push((layer, write));
            }
        }
        std::iter::from_fn(move || {
            // Pick the key that comes next in scan order. If several layers have that key, the first in `heads` wins, which is the newest.
            let (newest, write) = heads.iter().copied().reduce(|first, other| {
                match order.precedes(&other.1.key, &first.1.key) {
                    true => other,
                    false => first,
                }
            })?;
            let passed = Bound::Excluded(&write.key[..]);
            let rest = match order.is_descending() {
                true => (lower, passed),
                false => (passed, upper),
            };
            heads.retain_mut(|head| {
                if head.1.key == write.key {
                    let layer: &'a Layer = head.0;
                    let Some(next) = layer.first_in(family, rest, order) else {
                        return false;
                    };
                    head.1 = next;
                }
                true
            });
            Some((newest.group, write))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_merges_sorted_runs_with_the_other_writes_of_a_group() {
        let key = |number: usize| Bytes::copy_from_slice(&number.to_be_bytes());
        let write = |number: usize| Write {
            family: Family::Data,
            key: key(number),
            value: None,
        };
        let every_third = |first: usize| (first..6 * RUN_WRITES_MIN).step_by(3).map(write);
        let mut pending = Pending::default();
        pending.add(1, every_third(0).collect());
        pending.add(1, every_third(1).rev().collect());
        pending.add(1, every_third(2).collect());
        for order in [Order::Ascending, Order::Descending] {
            for numbers in [0..6 * RUN_WRITES_MIN, 3..9, 4..5, 5..701] {
                let (from, to) = (key(numbers.start), key(numbers.end));
                let found = pending.find_range(Family::Data, &from, Some(&to[..]), order);
                assert!(
                    found
                        .map(|(_, it)| it.key.clone())
                        .eq(order.arrange(numbers).map(key))
                );
            }
        }
        let ordered = lock(&pending.layers[0].ordered);
        assert_eq!(ordered[Family::Data as usize].runs.len(), 2);
    }

    #[test]
    fn range_yields_the_newest_write_to_each_key_in_both_orders() {
        let write = |key: u8| Write {
            family: Family::Data,
            key: Bytes::from(vec![key]),
            value: None,
        };
        let mut pending = Pending::default();
        pending.push(1, &[5, 1, 3, 0].map(write));
        pending.push(2, &[3, 2, 6].map(write));
        pending.push(3, &[4, 1].map(write));
        let found = |order: Order| -> Vec<(u8, u64)> {
            let writes = pending.find_range(Family::Data, &[1], Some(&[6][..]), order);
            writes.map(|(group, it)| (it.key[0], group)).collect()
        };
        let mut expected = [(1, 3), (2, 2), (3, 2), (4, 3), (5, 1)];
        assert_eq!(found(Order::Ascending), expected);
        expected.reverse();
        assert_eq!(found(Order::Descending), expected);
    }
}
