//! Frozen views: the rows of some shards at one moment, for reads that take long.
//!
//! A snapshot keeps every later version of each tree, and with them all later write buffers and tables. A frozen view is unknown to the
//! trees. It holds the tables that overlap its shards, whose files never change, and a copy of the shards' records from the write buffers.
//! Later writes therefore do not add to its cost (`docs/internals/decisions/0061-long-reads-use-frozen-views.md`).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::{Bound, RangeInclusive};
use std::sync::{Arc, Condvar, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::port::Family;
use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{AbstractTree as _, BoxedIterator, InternalValue, Memtable, SeqNo, Slice, Table};

use super::workers::Work;
use super::{Db, read_failure};
use crate::lock::lock;
use crate::store::raw::{FROZEN_FAMILIES, RawView, ShardRange, Visit, taken};
use crate::store::{Engine, StoreError};

/// If the write buffers have more than this many bytes of a family in the shards, they are flushed instead of copied. A smaller amount is
/// copied, so that a backup of many shards does not cause many small flushes.
pub(super) const COPY_BYTES_MAX: usize = 4 << 20;

/// Notified when a frozen view of any store closes. A view closes while it holds the lock.
static CLOSED: (Mutex<()>, Condvar) = (Mutex::new(()), Condvar::new());

/// Keeps a view's entry in `Db::frozen_views` alive until it is dropped.
struct OpenView(Option<Arc<()>>);

impl Drop for OpenView {
    fn drop(&mut self) {
        let _closing = lock(&CLOSED.0);
        drop(self.0.take());
        CLOSED.1.notify_all();
    }
}

/// The records of one family.
struct Records {
    family: Family,
    /// The newest write to each key in the write buffers, including deletions. No table has a newer write.
    buffered: BTreeMap<Bytes, InternalValue>,
    /// The tables of each run in the order of their keys, with the newest run first.
    runs: Vec<Vec<Table>>,
}

impl Records {
    /// Copies the writes before `seqno` from a buffer that is older than those copied so far. Returns `None` if `room` is used up.
    fn copy(
        &mut self,
        buffer: &Memtable,
        shards: &ShardRange,
        seqno: SeqNo,
        room: &mut usize,
    ) -> Option<()> {
        // The writes to a key are ordered from the newest to the oldest.
        let first = InternalValue::new_tombstone(shards.start(), SeqNo::MAX).key;
        for item in buffer.items.range(first..) {
            let (key, value) = (item.key().clone(), item.value().clone());
            if !shards.contains(&key.user_key) {
                break;
            }
            if key.seqno < seqno
                && let Entry::Vacant(entry) =
                    self.buffered.entry(Bytes::copy_from_slice(&key.user_key))
            {
                let overhead = size_of::<(Bytes, InternalValue)>();
                *room = room.checked_sub(overhead + 2 * key.user_key.len() + value.len())?;
                entry.insert(InternalValue { key, value });
            }
        }
        Some(())
    }

    fn newest_write(&self, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
        if let Some(write) = self.buffered.get(key) {
            return Ok(Some(write.clone()));
        }
        let hash = Builder::get_hash(key);
        for run in &self.runs {
            let at = run.partition_point(|it| it.metadata.key_range.max()[..] < *key);
            if let Some(table) = run.get(at)
                && table.metadata.key_range.contains_key(key)
                && let Some(write) = table.get(key, SeqNo::MAX, hash)?
            {
                return Ok(Some(write));
            }
        }
        Ok(None)
    }

    /// All writes with `from <= key < to`, from each source in the order of their keys.
    fn sources<'a>(&'a self, from: &'a [u8], to: Option<&'a [u8]>) -> Vec<BoxedIterator<'a>> {
        let bounds = bounds(from, to);
        let buffered = self.buffered.range::<[u8], _>(bounds);
        let buffered: BoxedIterator<'a> = Box::new(buffered.map(|it| Ok(it.1.clone())));
        let mut sources = vec![buffered];
        for run in &self.runs {
            let overlaps = move |it: &&Table| it.metadata.key_range.overlaps_with_bounds(&bounds);
            let keys = (bounds.0.map(Slice::new), bounds.1.map(Slice::new));
            let tables = run.iter().filter(overlaps);
            sources.push(Box::new(tables.flat_map(move |it| it.range(keys.clone()))));
        }
        sources
    }
}

fn bounds<'a>(from: &'a [u8], to: Option<&'a [u8]>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    (
        Bound::Included(from),
        to.map_or(Bound::Unbounded, Bound::Excluded),
    )
}

pub(super) struct FrozenView {
    families: Vec<Records>,
    shards: ShardRange,
    db: Arc<Db>,
    /// Dropped after the tables, so that an erasure waits until their files are deleted.
    _open: OpenView,
}

impl FrozenView {
    /// Freezes the shards at a moment during the call. Never writes to the disk unless `may_flush` is set.
    pub(super) fn of(
        db: &Arc<Db>,
        shards: &RangeInclusive<ShardId>,
        may_flush: bool,
    ) -> FrozenView {
        let (shards, open) = (ShardRange::of(shards), Arc::new(()));
        let mut views = lock(&db.frozen_views);
        views.retain(|it| it.strong_count() > 0);
        views.push(Arc::downgrade(&open));
        drop(views);
        let (mut room, mut has_flushed) = (COPY_BYTES_MAX, false);
        let families = loop {
            if let Some(families) = db.capture(&shards, has_flushed, room) {
                break families;
            }
            // A flush fails only if the store has failed, which has been reported. Reads must continue then.
            has_flushed = may_flush && db.flush().is_ok();
            room = usize::MAX;
        };
        FrozenView {
            families,
            shards,
            db: Arc::clone(db),
            _open: OpenView(Some(open)),
        }
    }

    fn records(&self, family: Family, is_within: bool) -> Result<&Records, StoreError> {
        let records = self.families.iter().find(|it| it.family == family);
        records
            .filter(|_| is_within)
            .ok_or(StoreError::Unsupported {
                engine: Engine::Fjall,
                what: "read other records than the rows of a frozen view",
            })
    }
}

impl Db {
    /// Collects the current records of the shards. Returns `None` if a family has more than `room` bytes in the write buffers.
    ///
    /// If the caller has just flushed, the result may instead be the records as of the last flush, which needs no copy.
    fn capture(&self, shards: &ShardRange, has_flushed: bool, room: usize) -> Option<Vec<Records>> {
        // These locks keep batches out, and keep the lists of write buffers from changing. A flush may still end, so the tables are
        // listed after the buffers. A write is then in a listed buffer or a listed table, or in both.
        let no_batches = lock(&self.buffers);
        let work = lock(&self.work);
        let seqno = self.snapshots.newest().seqno;
        let sources = FROZEN_FAMILIES.map(|family| {
            let buffers = match has_flushed && work.is_flushed() {
                true => Vec::new(),
                false => self.unflushed_buffers(&work, family),
            };
            (family, buffers, self.tree(family).current_version())
        });
        drop((work, no_batches));

        let (mut families, bounds) = (Vec::new(), bounds(shards.start(), shards.end()));
        let overlaps = |it: &&Table| it.metadata.key_range.overlaps_with_bounds(&bounds);
        for (family, buffers, version) in sources {
            let runs = version.iter_levels().flat_map(|level| level.iter());
            let runs = runs.map(|run| run.iter().filter(overlaps).cloned().collect());
            let mut records = Records {
                family,
                buffered: BTreeMap::new(),
                runs: runs.collect(),
            };
            let mut room = room;
            for buffer in buffers {
                records.copy(&buffer, shards, seqno, &mut room)?;
            }
            families.push(records);
        }
        Some(families)
    }

    /// The write buffers of a family that are not in its tables yet, newest first.
    fn unflushed_buffers(&self, work: &Work, family: Family) -> Vec<Arc<Memtable>> {
        let tree = self.tree(family);
        let sealed = work.replaced(family).take(tree.sealed_memtable_count());
        std::iter::once(tree.active_memtable())
            .chain(sealed.cloned())
            .collect()
    }

    /// Waits for the existing frozen views to close. Returns whether all of them were closed in time.
    pub(super) fn await_frozen_views(&self, patience: Duration) -> bool {
        let views = lock(&self.frozen_views).clone();
        let is_open = |view: &Weak<()>| view.strong_count() > 0;
        let waited = CLOSED
            .1
            .wait_timeout_while(lock(&CLOSED.0), patience, |_| views.iter().any(is_open));
        let (_closing, wait) = waited.unwrap_or_else(PoisonError::into_inner);
        !wait.timed_out()
    }
}

impl RawView for FrozenView {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let records = self.records(family, self.shards.contains(key))?;
        let write = self.db.watched(|| {
            let write = records.newest_write(key);
            write.map_err(|it| read_failure(family, it))
        })?;
        let write = write.filter(|it| !it.is_tombstone());
        Ok(write.map(|it| taken(it.value)))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let records = self.records(family, self.shards.covers(from, to))?;
        let mut writes = order.arrange(MvccStream::new(Merger::new(records.sources(from, to))));
        let mut next = || {
            let write = writes.next().transpose();
            write.map_err(|it| read_failure(family, it))
        };
        while let Some(write) = self.db.watched(&mut next)? {
            if !write.is_tombstone() && visit(&write.key.user_key, taken(write.value)).is_break() {
                break;
            }
        }
        Ok(())
    }
}
