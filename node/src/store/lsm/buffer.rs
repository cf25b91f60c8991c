//! A write buffer: the writes to one family that are not in its tables yet.
//!
//! A B-tree holds the newest *version* of each key. A write moves the version that it replaces to a queue, where earlier snapshots find
//! it. Later writes free the front of that queue once no snapshot needs it. A snapshot therefore copies nothing, and makes no write copy.
//!
//! The lock is held for one write, one lookup, or one step of a scan.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bytes::Buf as _;
use hansa_consistency::key::Order;
use lsm_tree::{InternalValue, SeqNo, Slice, ValueType};

/// The memory of an entry of the B-tree, in bytes. Ascending insertions leave its nodes a little more than half full.
const ENTRY_BYTES: usize = size_of::<(Key, Version)>() * 7 / 4;

/// A `Slice` of up to this many bytes needs no allocation.
const INLINE_BYTES_MAX: usize = 20;

/// A write frees up to this many replaced versions. It adds at most one, so the queue shrinks, and no write has much to free.
const FREED_PER_WRITE: usize = 2;

/// The keys that the first step of a scan reads. Each step doubles that number, because most scans end early.
const STEP_KEYS_MIN: usize = 8;

/// The most keys that a scan reads while a write waits.
const STEP_KEYS_MAX: usize = 128;

/// A key that sorts like its bytes. `head` and `next` are its first 24 bytes, padded with zeros. They decide most comparisons without
/// following a pointer, and cover the whole key of a log entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    head: u128,
    next: u64,
    bytes: Slice,
}

impl Key {
    pub(super) fn new(bytes: Slice) -> Key {
        let mut padded = [0_u8; size_of::<u128>() + size_of::<u64>()];
        let len = bytes.len().min(padded.len());
        padded[..len].copy_from_slice(&bytes[..len]);
        let mut rest = &padded[..];
        let (head, next) = (rest.get_u128(), rest.get_u64());
        Key { head, next, bytes }
    }
}

/// The keys with `from <= key < to`.
#[derive(Clone)]
pub(super) struct Keys {
    pub(super) from: Slice,
    pub(super) to: Option<Slice>,
}

impl Keys {
    pub(super) fn new(from: &[u8], to: Option<&[u8]>) -> Keys {
        Keys {
            from: Slice::new(from),
            to: to.map(Slice::new),
        }
    }

    pub(super) fn ends_after(&self, key: &[u8]) -> bool {
        self.to.as_deref().is_none_or(|to| key < to)
    }
}

struct Version {
    seqno: SeqNo,
    /// A record or a pointer, or `None` for a deletion.
    value: Option<Slice>,
    /// The number of the version that this version has replaced, or 0 if it has replaced none.
    previous: u64,
}

impl Version {
    fn bytes(&self) -> usize {
        self.value.as_deref().map_or(0, allocated_bytes)
    }

    fn to_write(&self, key: &Key) -> InternalValue {
        let (value, kind) = match &self.value {
            Some(value) => (value.clone(), ValueType::Value),
            None => (Slice::default(), ValueType::Tombstone),
        };
        InternalValue::from_components(key.bytes.clone(), value, self.seqno, kind)
    }
}

/// The memory that a `Slice` allocates. It adds a reference count, and jemalloc has four sizes for each power of two.
fn allocated_bytes(slice: &[u8]) -> usize {
    if slice.len() <= INLINE_BYTES_MAX {
        return 0;
    }
    let bytes = slice.len() + size_of::<u64>();
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

#[derive(Default)]
struct State {
    newest: BTreeMap<Key, Version>,
    /// The replaced versions in the order of their numbers, each with the sequence number of the write that replaced it.
    replaced: VecDeque<(SeqNo, Version)>,
    /// How many versions have left `replaced`. Its first version has the next number.
    freed: u64,
    /// The memory of `newest`, and of the values in `replaced`.
    bytes: usize,
}

impl State {
    /// The last version before `seqno`, given the newest version of its key.
    fn visible<'a>(&'a self, mut version: &'a Version, seqno: SeqNo) -> Option<&'a Version> {
        while version.seqno >= seqno {
            if version.previous == 0 {
                return None;
            }
            version = &self.replaced[(version.previous - self.freed - 1) as usize].1;
        }
        Some(version)
    }
}

#[derive(Default)]
pub(super) struct Buffer(RwLock<State>);

impl Buffer {
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.read().newest.is_empty()
    }

    /// The memory that the buffer takes.
    pub(super) fn bytes(&self) -> u64 {
        let state = self.read();
        (state.bytes + state.replaced.capacity() * size_of::<(SeqNo, Version)>()) as u64
    }

    /// Adds a write that is newer than all earlier writes to its key. From now on, no read may use a sequence number below `oldest`.
    pub(super) fn insert(&self, key: Slice, value: Option<Slice>, seqno: SeqNo, oldest: SeqNo) {
        let key = Key::new(key);
        let mut version = Version {
            seqno,
            value,
            previous: 0,
        };
        let mut guard = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let state = &mut *guard;
        state.bytes += version.bytes();
        match state.newest.entry(key) {
            Entry::Vacant(entry) => {
                state.bytes += ENTRY_BYTES + allocated_bytes(&entry.key().bytes);
                entry.insert(version);
            }
            Entry::Occupied(mut entry) => {
                version.previous = state.freed + state.replaced.len() as u64 + 1;
                state.replaced.push_back((seqno, entry.insert(version)));
            }
        }
        for _ in 0..FREED_PER_WRITE {
            if state.replaced.front().is_some_and(|it| it.0 < oldest)
                && let Some((_, unneeded)) = state.replaced.pop_front()
            {
                state.freed += 1;
                state.bytes -= unneeded.bytes();
            }
        }
    }

    /// The value that the last write before `seqno` gave a key, which is `Some(None)` for a deletion.
    pub(super) fn get(&self, key: &Key, seqno: SeqNo) -> Option<Option<Slice>> {
        let state = self.read();
        let version = state.visible(state.newest.get(key)?, seqno)?;
        Some(version.value.clone())
    }

    /// The last write before `seqno` to each of the keys, including deletions.
    pub(super) fn scan(&self, keys: &Keys, order: Order, seqno: SeqNo) -> Scan<'_> {
        let to = keys.to.clone().map(Key::new);
        Scan {
            buffer: self,
            order,
            seqno,
            from: Bound::Included(Key::new(keys.from.clone())),
            to: to.map_or(Bound::Unbounded, Bound::Excluded),
            is_finished: !keys.ends_after(&keys.from),
            step_keys: STEP_KEYS_MIN,
            writes: VecDeque::new(),
        }
    }
}

pub(super) struct Scan<'a> {
    buffer: &'a Buffer,
    order: Order,
    seqno: SeqNo,
    /// The bounds of the keys that no step has read yet.
    from: Bound<Key>,
    to: Bound<Key>,
    is_finished: bool,
    step_keys: usize,
    writes: VecDeque<InternalValue>,
}

impl Scan<'_> {
    fn step(&mut self) {
        let state = self.buffer.read();
        let rest = (self.from.as_ref(), self.to.as_ref());
        let entries = self.order.arrange(state.newest.range::<Key, _>(rest));
        let mut last = None;
        for (index, (key, newest)) in entries.take(self.step_keys).enumerate() {
            let version = state.visible(newest, self.seqno);
            self.writes.extend(version.map(|it| it.to_write(key)));
            last = (index + 1 == self.step_keys).then(|| key.clone());
        }
        match last {
            None => self.is_finished = true,
            Some(key) if self.order.is_descending() => self.to = Bound::Excluded(key),
            Some(key) => self.from = Bound::Excluded(key),
        }
        self.step_keys = (2 * self.step_keys).min(STEP_KEYS_MAX);
    }
}

impl Iterator for Scan<'_> {
    type Item = InternalValue;

    fn next(&mut self) -> Option<InternalValue> {
        while self.writes.is_empty() && !self.is_finished {
            self.step();
        }
        self.writes.pop_front()
    }
}
