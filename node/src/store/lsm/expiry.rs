//! Deletes the retained segments of the journal whose log entries have expired.
//!
//! History expires roughly in the order in which it was written, so most segments become empty and are deleted without being read. A slow
//! peer or a quiet shard can keep a few entries in every segment. Such a segment is *drained*: its *live* entries are copied into the tree
//! of the family `Log`, where they replace their pointers. An entry is copied at most once.
//!
//! Estimates only choose the segments. Draining looks up every key range of the segment's summary that is not forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::TryLockError;
use std::sync::atomic::Ordering;

use hansa_consistency::key::Order;
use hansa_consistency::port::Family;
use lsm_tree::{AbstractTree as _, SeqNo, Slice};

use super::batch::{Pointer, Update};
use super::checkpoint::{Checkpoint, Sealed};
use super::segment::{self, SegmentId, Span, Summary};
use super::workers::HALT_RUNS;
use super::{Db, read_failure};
use crate::lock::lock;
use crate::store::{KEY_BYTES_MAX, StoreError};

/// The retained segments may waste their live bytes divided by this number, or the size of two segments if that is more.
const WASTE_DIVISOR: u64 = 4;

/// A segment with fewer live bytes is always drained, because it is not worth a file.
const LIVE_BYTES_MIN: u64 = 1 << 20;

/// After this many deletions of log entries, every segment is measured again.
const DELETIONS_MAX: u64 = 1024;

/// One round estimates this many of the oldest segments, and as many others in turn.
const ESTIMATES: usize = 8;

/// The bytes of entries that are moved while batches wait.
const MOVE_BYTES: usize = 128 << 10;

/// Draining pauses at this many runs in level 0, so that it never stops writes.
const RUNS_MAX: usize = HALT_RUNS - 6;

/// The bytes of a segment that show how well it would compress.
const SAMPLE_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Expiry {
    /// The version of the forgotten ranges with which each segment was last estimated.
    estimated: BTreeMap<u32, u64>,
    /// The damaged segments, which stay until the node heals.
    damaged: BTreeSet<u32>,
    /// The bytes of the entries that were moved into the write buffer since it was last flushed for them.
    moved_bytes: u64,
}

fn is_wasteful(len: u64, live_bytes: u64) -> bool {
    live_bytes < LIVE_BYTES_MIN || len > live_bytes + live_bytes / WASTE_DIVISOR
}

impl Db {
    fn retained(&self) -> BTreeMap<u32, Sealed> {
        lock(&self.checkpoint).retained.clone()
    }

    pub(super) fn note_deletions(&self, checkpoint: &mut Checkpoint) {
        if self.log_deletions.load(Ordering::Relaxed) >= DELETIONS_MAX {
            self.log_deletions.store(0, Ordering::Relaxed);
            checkpoint
                .retained
                .values_mut()
                .for_each(|it| it.may_have_deletions = true);
        }
    }

    /// The parts of a segment's summary that are not forgotten. Their sizes are estimates.
    fn live_spans(&self, number: u32, sealed: Sealed) -> Result<Vec<Span>, StoreError> {
        if sealed.is_replaced {
            return Ok(vec![Span {
                first: Vec::new(),
                last: vec![0xff; KEY_BYTES_MAX],
                bytes: sealed.live_bytes,
            }]);
        }
        let (at, len) = (sealed.seal_at as u32, (sealed.len - sealed.seal_at) as u32);
        let seal = self.read_bytes(Pointer {
            segment: number,
            at,
            len,
        })?;
        let id = SegmentId {
            number,
            ..lock(&self.checkpoint).unflushed
        };
        let spans = id
            .frame(at as usize, &seal)
            .and_then(|it| Summary::decode(it.body));
        let mut spans = spans
            .ok_or_else(|| segment::damaged(&segment::path(&self.path, number), at as usize))?;
        let seq = |key: &[u8]| u128::from(key.last_chunk().copied().map_or(0, u64::from_be_bytes));
        spans.retain_mut(|span| {
            if let Some(end) = self.droppable.forgotten[Family::Log as usize].end_at(&span.first) {
                let [all, left] =
                    [&span.first[..], &end].map(|it| seq(&span.last).saturating_sub(seq(it)) + 1);
                span.bytes = (u128::from(span.bytes) * left.min(all)).div_ceil(all) as u64;
                span.first = end.to_vec();
            }
            span.first <= span.last
        });
        Ok(spans)
    }

    /// Visits the pointers to the live entries of a segment.
    fn visit_live(
        &self,
        number: u32,
        sealed: Sealed,
        mut visit: impl FnMut(Slice, Pointer) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        for mut span in self.live_spans(number, sealed)? {
            span.last.push(0);
            let snapshot = self.snapshots.newest();
            for pair in self.range(
                &snapshot,
                Family::Log,
                &span.first,
                Some(&span.last),
                Order::Ascending,
            ) {
                let (key, value) = pair?;
                if let Some(pointer) =
                    Pointer::parse(Family::Log, &value).filter(|it| it.segment == number)
                {
                    visit(key, pointer)?;
                }
            }
        }
        Ok(())
    }

    /// Updates and returns the live bytes of a segment. Only an exact count notices deleted entries, but it must read their pointers.
    fn measure(&self, number: u32, sealed: Sealed, is_exact: bool) -> Result<u64, StoreError> {
        let update = |change: &dyn Fn(&mut Sealed)| {
            lock(&self.checkpoint).retained.get_mut(&number).map(change)
        };
        let mut bytes = 0;
        if is_exact {
            update(&|it| it.may_have_deletions = false);
            self.visit_live(number, sealed, |_, pointer| {
                bytes += u64::from(pointer.len);
                Ok(())
            })?;
        } else {
            bytes = self
                .live_spans(number, sealed)?
                .iter()
                .map(|it| it.bytes)
                .sum();
        }
        update(&|it| it.live_bytes = it.live_bytes.min(bytes));
        Ok(bytes)
    }

    /// Copies the live entries of a segment into the write buffer.
    fn move_entries(
        &self,
        expiry: &mut Expiry,
        number: u32,
        sealed: Sealed,
    ) -> Result<(), StoreError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        self.visit_live(number, sealed, |key, pointer| {
            match self.read_entry(&key, pointer) {
                Err(error) if sealed.is_replaced && error.condemns() => {}
                read => entries.push((Slice::new(&key), pointer, read?)),
            }
            bytes += pointer.len as usize;
            expiry.moved_bytes += u64::from(pointer.len);
            if bytes < MOVE_BYTES {
                return Ok(());
            }
            bytes = 0;
            self.replace_pointers(std::mem::take(&mut entries))
        })?;
        self.replace_pointers(entries)
    }

    fn replace_pointers(&self, entries: Vec<(Slice, Pointer, Vec<u8>)>) -> Result<(), StoreError> {
        let (family, buffers) = (Family::Log, lock(&self.buffers));
        let (seqno, oldest) = (self.seqno.next(), self.snapshots.oldest_seqno());
        for (key, pointer, record) in entries {
            // A batch may have replaced or deleted the entry since it was read.
            let value = buffers.current[family as usize]
                .get(&key, SeqNo::MAX)
                .map_err(|it| read_failure(Family::Log, it))?;
            if value.is_some_and(|it| Pointer::parse(Family::Log, &it) == Some(pointer)) {
                let value = Some(record.into());
                buffers.insert(Update { family, key, value }, seqno, oldest);
            }
        }
        self.publish(&buffers);
        Ok(())
    }

    /// Deletes segments whose live entries have been moved.
    fn delete_segments(&self, expiry: &mut Expiry, numbers: &[u32]) -> Result<(), StoreError> {
        // The batches that have replaced or deleted entries must be durable first. The moved entries are not in the journal, so they
        // must be flushed.
        let journal = lock(&self.journal);
        self.critical(journal.prepare_sync())?;
        let has_moved = std::mem::take(&mut expiry.moved_bytes) > 0;
        if has_moved {
            let mut buffers = lock(&self.buffers);
            buffers.seal(&[Family::Log]);
            self.publish(&buffers);
        }
        drop(journal);
        if has_moved {
            self.critical(|| self.flush_tree(Family::Log))?;
        }
        self.update_checkpoint(numbers, |it| {
            it.retained.retain(|number, _| !numbers.contains(number))
        })?;
        expiry
            .estimated
            .retain(|number, _| !numbers.contains(number));
        Ok(())
    }

    /// Drains the segments that `is_wanted` selects, on the calling thread. Returns `false` if `proceed` ended the work early.
    fn drain_segments(
        &self,
        proceed: &mut dyn FnMut() -> bool,
        is_wanted: impl Fn(u32, Sealed) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        for number in self.retained().into_keys() {
            if !proceed() {
                return Ok(false);
            }
            let mut expiry = lock(&self.expiry);
            let sealed = lock(&self.checkpoint).retained.get(&number).copied();
            if let Some(sealed) = sealed
                && is_wanted(number, sealed)?
            {
                self.wait_for_workers(RUNS_MAX)?;
                if self.tree(Family::Log).l0_run_count() >= RUNS_MAX {
                    // The compaction was postponed. Its error must end the draining, which adds a run for each segment.
                    self.compact(Family::Log, self.tuning.strategy(Family::Log))?;
                }
                self.move_entries(&mut expiry, number, sealed)?;
                self.delete_segments(&mut expiry, &[number])?;
            }
        }
        Ok(true)
    }

    /// Drains every retained segment.
    pub(super) fn drain_all(&self) -> Result<(), StoreError> {
        self.drain_segments(&mut || true, |_, _| Ok(true)).map(drop)
    }

    /// Drains the damaged segments that the node has given up, and leaves out their unreadable entries.
    pub(super) fn drain_replaced(&self) -> Result<(), StoreError> {
        self.drain_segments(&mut || true, |_, sealed| Ok(sealed.is_replaced))
            .map(drop)
    }

    /// Drains the segments whose entries would take much less space in compressed tables.
    pub(super) fn drain_wasteful(
        &self,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        self.drain_segments(proceed, |segment, sealed| {
            let live_bytes = self.measure(segment, sealed, true)?;
            let len = SAMPLE_BYTES.min(sealed.len / 2);
            let sample = self.read_bytes(Pointer {
                segment,
                at: (sealed.len / 2) as u32,
                len: len as u32,
            })?;
            let compressed = live_bytes * len.min(lz4_flex::compress(&sample).len() as u64) / len;
            Ok(is_wasteful(sealed.len, compressed)
                && (live_bytes == 0
                    || self.space.check(self.space.for_freeing(live_bytes)).is_ok()))
        })
    }

    /// Does one bounded round of the background work. Returns whether it deleted a segment.
    pub(super) fn expire_segments(&self) -> bool {
        // A thread that holds the lock may be waiting for this thread's compactions.
        let mut expiry = match self.expiry.try_lock() {
            Ok(expiry) => expiry,
            Err(TryLockError::Poisoned(it)) => it.into_inner(),
            Err(TryLockError::WouldBlock) => return false,
        };
        self.estimate_some(&mut expiry);
        let mut drained = Vec::new();
        for (number, sealed) in self.segments_to_drain(&expiry) {
            if self.try_on(&mut expiry, number, |it| {
                self.move_entries(it, number, sealed)
            }) {
                drained.push(number);
            }
        }
        // If a sync or a flush fails, the next batch reports that. After any other failure, the next round tries again.
        !drained.is_empty() && self.delete_segments(&mut expiry, &drained).is_ok()
    }

    /// Runs a step that reads a segment, and returns whether it succeeded.
    fn try_on(
        &self,
        expiry: &mut Expiry,
        number: u32,
        step: impl FnOnce(&mut Expiry) -> Result<(), StoreError>,
    ) -> bool {
        let Err(error) = self.watched(|| step(expiry)) else {
            return true;
        };
        tracing::warn!(%error, segment = number, "cannot free the space of a segment of the journal");
        expiry.damaged.extend(error.condemns().then_some(number));
        false
    }

    fn estimate_some(&self, expiry: &mut Expiry) {
        self.note_deletions(&mut lock(&self.checkpoint));
        let version = self.droppable.forgotten[Family::Log as usize].version();
        let mut segments: Vec<_> = self
            .retained()
            .into_iter()
            .filter(|it| !expiry.damaged.contains(&it.0))
            .collect();
        if let Some(&(number, sealed)) = segments.iter().find(|it| it.1.may_have_deletions) {
            self.try_on(expiry, number, |_| {
                self.measure(number, sealed, true).map(drop)
            });
        }
        let estimated = |it: &(u32, Sealed)| expiry.estimated.get(&it.0).copied().unwrap_or(0);
        segments.retain(|it| estimated(it) != version);
        if let Some(others) = segments.get_mut(ESTIMATES..) {
            others.sort_by_key(estimated);
        }
        for (number, sealed) in segments.into_iter().take(2 * ESTIMATES) {
            if self.try_on(expiry, number, |_| {
                self.measure(number, sealed, false).map(drop)
            }) {
                expiry.estimated.insert(number, version);
            }
        }
    }

    /// The emptiest segments, as far as they must go and their entries fit into one write buffer.
    fn segments_to_drain(&self, expiry: &Expiry) -> Vec<(u32, Sealed)> {
        let mut segments: Vec<_> = self
            .retained()
            .into_iter()
            .filter(|it| !expiry.damaged.contains(&it.0))
            .collect();
        let live: u64 = segments.iter().map(|it| it.1.live_bytes).sum();
        let mut waste = segments.iter().map(|it| it.1.len).sum::<u64>() - live;
        let allowed = (live / WASTE_DIVISOR).max(2 * self.tuning.buffer_bytes);
        let has_room = |bytes: u64| {
            let claim = self.space.for_freeing(bytes + self.tuning.buffer_bytes);
            self.tree(Family::Log).l0_run_count() < RUNS_MAX && self.space.check(claim).is_ok()
        };
        let mut moved = 0;
        segments.sort_by_key(|(_, it)| it.live_bytes * 1000 / it.len);
        segments.retain(|(_, it)| {
            let is_due = it.live_bytes < LIVE_BYTES_MIN
                || (waste > allowed && is_wasteful(it.len, it.live_bytes));
            let fits = moved == 0 || moved + it.live_bytes <= self.tuning.buffer_bytes / 2;
            let is_taken =
                is_due && (it.live_bytes == 0 || (fits && has_room(moved + it.live_bytes)));
            if is_taken {
                moved += it.live_bytes;
                waste -= it.len - it.live_bytes;
            }
            is_taken
        });
        segments
    }
}
