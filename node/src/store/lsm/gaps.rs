//! Remembers ranges of the family `Data` that hold only deletions, so that a scan need not step over them again.
//!
//! A tree keeps a deletion and the versions that it hides until a compaction drops them, and its iterator reads them all. A *gap* is a range
//! without a record. A scan opens iterators only between the gaps. The tree does not report the entries that an iterator has passed, so the
//! scan finds a gap by the time that it takes. Time decides only which ranges are remembered, and never a result.
//!
//! # Invariant
//!
//! A gap is empty in every snapshot from [`Gap::since`] on:
//!
//! - A batch removes its keys from the gaps before it becomes visible.
//! - A range becomes a gap only if it is empty in a snapshot, and no batch has written to it since that snapshot. The range is registered as
//!   the *candidate* while no batch is being inserted, so every batch is either in the snapshot or sees the candidate.

use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::Family;
use hansa_consistency::unstable::spans::{Span, Spans};
use lsm_tree::{KvPair, SeqNo, Slice};

use super::Db;
use super::read::Snapshot;
use crate::limits::{GAP_SPLITS_MAX, GAP_TIME_MIN, GAPS_BYTES_MAX};
use crate::lock::lock;
use crate::store::StoreError;
use crate::store::raw::{Visit, taken};

type Pairs<'a> = Box<dyn Iterator<Item = Result<KvPair, StoreError>> + 'a>;

/// A snapshot of a tree.
trait TreeView: Sized {
    fn seqno(&self) -> SeqNo;

    fn open(&self, keys: &Range<Bytes>, order: Order) -> Result<Pairs<'_>, StoreError>;

    /// Calls `register` while no batch is being inserted, and returns a snapshot with all earlier batches.
    fn newest(&self, register: impl FnOnce()) -> Self;

    fn now(&self) -> Instant;
}

struct DataView<'a> {
    db: &'a Db,
    snapshot: Arc<Snapshot>,
}

impl TreeView for DataView<'_> {
    fn seqno(&self) -> SeqNo {
        self.snapshot.seqno
    }

    fn open(&self, keys: &Range<Bytes>, order: Order) -> Result<Pairs<'_>, StoreError> {
        let (from, to) = (&keys.start[..], Some(&keys.end[..]));
        let pairs = self.db.range(&self.snapshot, Family::Data, from, to, order);
        Ok(Box::new(pairs))
    }

    fn newest(&self, register: impl FnOnce()) -> Self {
        let _buffers = lock(&self.db.buffers);
        register();
        DataView {
            db: self.db,
            snapshot: self.db.snapshots.newest(),
        }
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

impl Db {
    /// Visits the records of the family `Data` with `from <= key < to`.
    pub(super) fn scan_data(
        &self,
        snapshot: &Arc<Snapshot>,
        from: &[u8],
        to: &[u8],
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let view = DataView {
            db: self,
            snapshot: Arc::clone(snapshot),
        };
        let keys = Bytes::copy_from_slice(from)..Bytes::copy_from_slice(to);
        self.gaps.scan(&view, &keys, order, visit)
    }
}

#[derive(Clone, Debug)]
struct Gap {
    /// The sequence number of the oldest snapshot that may skip the gap.
    since: SeqNo,
    /// The writes that have split the gap since it was found.
    splits: u8,
}

/// The range that a scan is checking.
struct Candidate {
    keys: Range<Bytes>,
    is_written: bool,
}

#[derive(Default)]
struct State {
    gaps: Spans<Gap>,
    candidate: Option<Candidate>,
}

#[derive(Default)]
pub(super) struct Gaps(Mutex<State>);

impl Gaps {
    /// Removes the keys that a batch puts from the gaps. The caller holds the lock of the write buffers until the batch is visible.
    pub(super) fn note_puts<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let mut state = lock(&self.0);
        if state.gaps.is_empty() && state.candidate.is_none() {
            return;
        }
        for key in keys {
            if let Some(it) = &mut state.candidate {
                it.is_written |= it.keys.start[..] <= *key && *key < it.keys.end[..];
            }
            state.gaps.split(key, GAPS_BYTES_MAX, |gap| {
                gap.splits += 1;
                gap.splits <= GAP_SPLITS_MAX
            });
        }
    }

    fn scan(
        &self,
        view: &impl TreeView,
        keys: &Range<Bytes>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let mut cursor = Cursor::new(self, view, keys.clone(), order);
        let mut last: Option<Slice> = None;
        loop {
            let (pair, is_costly) = cursor.step()?;
            if is_costly {
                let (last, next) = (last.as_ref(), pair.as_ref().map(|it| &it.0));
                let (low, high) = match order.is_descending() {
                    true => (next, last),
                    false => (last, next),
                };
                let start = low.map(|it| Order::Descending.position_of(it));
                let end = high.map(|it| Order::Ascending.position_of(it));
                let start = start.unwrap_or_else(|| keys.start.clone());
                self.learn(view, start..end.unwrap_or_else(|| keys.end.clone()))?;
            }
            let Some((key, value)) = pair else {
                return Ok(());
            };
            if visit(&key, taken(value)).is_break() {
                return Ok(());
            }
            last = Some(key);
        }
    }

    /// Reads a range again, and remembers it if it is still empty and costly. A step that only waited for the disk is not costly twice.
    fn learn(&self, view: &impl TreeView, keys: Range<Bytes>) -> Result<(), StoreError> {
        let mut is_registered = false;
        let view = view.newest(|| {
            let mut state = lock(&self.0);
            is_registered = keys.start < keys.end && state.candidate.is_none();
            if is_registered {
                state.candidate = Some(Candidate {
                    keys: keys.clone(),
                    is_written: false,
                });
            }
        });
        if !is_registered {
            return Ok(());
        }
        let step = Cursor::new(self, &view, keys.clone(), Order::Ascending).step();
        let mut state = lock(&self.0);
        let is_unwritten = state.candidate.take().is_some_and(|it| !it.is_written);
        let (pair, is_costly) = step?;
        if is_unwritten && pair.is_none() && is_costly {
            let value = Gap {
                since: view.seqno(),
                splits: 0,
            };
            let merge = |gap: &mut Gap, other: &Gap| gap.since = gap.since.max(other.since);
            state
                .gaps
                .insert(Span { keys, value }, GAPS_BYTES_MAX, merge);
        }
        Ok(())
    }

    /// The first gap in a range that a snapshot may skip.
    fn first_in(&self, keys: &Range<Bytes>, order: Order, seqno: SeqNo) -> Option<Range<Bytes>> {
        let state = lock(&self.0);
        let mut gaps = order.arrange(state.gaps.overlapping(keys));
        let gap = gaps.find(|it| it.value.since <= seqno)?;
        Some(gap.keys.clone())
    }
}

/// Reads the records of a range, and skips its gaps.
struct Cursor<'a, V> {
    gaps: &'a Gaps,
    view: &'a V,
    order: Order,
    /// The records before the next gap.
    pairs: Option<Pairs<'a>>,
    /// Whether a gap follows `pairs`.
    is_before_gap: bool,
    /// The keys after that gap.
    rest: Range<Bytes>,
}

impl<'a, V: TreeView> Cursor<'a, V> {
    fn new(gaps: &'a Gaps, view: &'a V, keys: Range<Bytes>, order: Order) -> Cursor<'a, V> {
        Cursor {
            gaps,
            view,
            order,
            pairs: None,
            is_before_gap: false,
            rest: keys,
        }
    }

    /// Returns the next record. Also returns whether reaching it took long, or passed several gaps that could be one.
    fn step(&mut self) -> Result<(Option<KvPair>, bool), StoreError> {
        let (began, mut skipped) = (self.view.now(), 0_usize);
        let pair = loop {
            if let Some(pair) = self.pairs.as_mut().and_then(Iterator::next) {
                break Some(pair?);
            }
            self.pairs = None;
            skipped += usize::from(std::mem::take(&mut self.is_before_gap));
            if self.rest.start >= self.rest.end {
                break None;
            }
            self.open_next()?;
        };
        let is_slow = self.view.now().duration_since(began) >= GAP_TIME_MIN;
        Ok((pair, is_slow || skipped > 1))
    }

    fn open_next(&mut self) -> Result<(), StoreError> {
        let (view, rest) = (self.view, std::mem::take(&mut self.rest));
        let gap = self.gaps.first_in(&rest, self.order, view.seqno());
        self.is_before_gap = gap.is_some();
        let keys = match gap {
            None => rest,
            Some(gap) if self.order.is_descending() => {
                self.rest = rest.start..gap.start;
                gap.end..rest.end
            }
            Some(gap) => {
                self.rest = gap.end..rest.end;
                rest.start..gap.start
            }
        };
        if keys.start < keys.end {
            self.pairs = Some(view.open(&keys, self.order)?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
