//! The gaps in memory.
//!
//! A put splits its gap in two, and cannot read the tree to see which part has the deletions. Scans therefore leave *marks*, which are a
//! sample of the deleted keys. A part without a mark has few deletions, and is not kept. Any number of puts thus leaves at most one part for
//! each mark, and keeps the parts with many deletions.
//!
//! When the memory is full, every second mark is dropped, and then the gaps without a mark. Small and old gaps go first.
//!
//! Marks decide only which gaps are kept, and never a result. The methods that take a range require that it is not empty.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

use bytes::Bytes;
use hansa_consistency::key::Order;
use lsm_tree::table::filter::standard_bloom::Builder;
use lsm_tree::{SeqNo, Slice};

use crate::limits::{GAP_MARK_SPACING, GAP_MARKS_MAX, GAPS_BYTES_MAX};

/// The approximate memory of a gap without its keys, in bytes.
const GAP_BYTES: usize = 256;

/// The approximate memory of a mark without its key, in bytes.
const MARK_BYTES: usize = 64;

/// The value of [`Gap::since`] until the gap is confirmed.
const PROPOSED: SeqNo = SeqNo::MAX;

/// An even sample of the deletions that a scan has passed between two records.
#[derive(Default)]
pub(super) struct Marks {
    keys: Vec<Slice>,
    /// How often the sample was too large, and has doubled its spacing.
    doublings: u32,
}

impl Marks {
    pub(super) fn offer(&mut self, key: Slice) {
        if !is_mark(&key, self.doublings) {
            return;
        }
        self.keys.push(key);
        if self.keys.len() > GAP_MARKS_MAX {
            self.doublings += 1;
            self.keys.retain(|it| is_mark(it, self.doublings));
        }
    }
}

/// The hash selects the same keys in every scan, however few deletions each scan passes.
fn is_mark(key: &[u8], doublings: u32) -> bool {
    Builder::get_hash(key).trailing_zeros() >= GAP_MARK_SPACING.ilog2() + doublings
}

#[derive(Clone)]
struct Gap {
    keys: Range<Bytes>,
    /// The sequence number of the oldest snapshot that may skip the gap.
    since: SeqNo,
}

impl Gap {
    fn bytes(&self) -> usize {
        GAP_BYTES + self.keys.start.len() + self.keys.end.len()
    }

    fn has_any(&self, marks: &BTreeSet<Bytes>) -> bool {
        marks.range(self.keys.clone()).next().is_some()
    }
}

#[derive(Default)]
pub(super) struct GapSet {
    /// Each gap by its start. Gaps are not empty, and do not overlap.
    gaps: BTreeMap<Bytes, Gap>,
    marks: BTreeSet<Bytes>,
    bytes: usize,
}

impl GapSet {
    /// The first gap in a range that a snapshot may skip.
    pub(super) fn first_in(
        &self,
        keys: &Range<Bytes>,
        order: Order,
        seqno: SeqNo,
    ) -> Option<Range<Bytes>> {
        let mut gaps = order.arrange(self.overlapping(keys));
        let gap = gaps.find(|it| it.since <= seqno)?;
        Some(gap.keys.clone())
    }

    /// Splits the gap that contains a key.
    pub(super) fn remove_key(&mut self, key: &[u8]) {
        let Some(gap) = self.containing(key).cloned() else {
            return;
        };
        self.remove(&gap);
        let below = gap.keys.start..Order::Ascending.position_of(key);
        let above = Order::Descending.position_of(key)..gap.keys.end;
        for keys in [below, above] {
            let since = gap.since;
            let part = Gap { keys, since };
            if !part.keys.is_empty() && part.has_any(&self.marks) {
                self.add(part);
            }
        }
        self.trim();
    }

    /// Unites the adjacent gaps in a range that the same open `snapshots` may skip. Uniting a new gap with a large old one would make an
    /// earlier snapshot step over all deletions of the large gap.
    pub(super) fn unite(&mut self, keys: &Range<Bytes>, snapshots: &[SeqNo]) {
        let confirmed = self.overlapping(keys).filter(|it| it.since != PROPOSED);
        let confirmed: Vec<Gap> = confirmed.cloned().collect();
        let too_old = |gap: &Gap| snapshots.partition_point(|it| *it < gap.since);
        let can_unite = |low: &Gap, high: &Gap| {
            low.keys.end == high.keys.start && too_old(low) == too_old(high)
        };
        for adjacent in confirmed.chunk_by(can_unite) {
            if let [first, .., last] = adjacent {
                for gap in adjacent {
                    self.remove(gap);
                }
                self.add(Gap {
                    keys: first.keys.start.clone()..last.keys.end.clone(),
                    since: adjacent.iter().map(|it| it.since).fold(0, SeqNo::max),
                });
            }
        }
    }

    /// Proposes the parts of a range that no gap covers, and returns them. No other scan may be checking a proposal.
    pub(super) fn propose(&mut self, keys: &Range<Bytes>, marks: &Marks) -> Vec<Range<Bytes>> {
        for key in &marks.keys {
            if self.marks.insert(Bytes::copy_from_slice(key)) {
                self.bytes += MARK_BYTES + key.len();
            }
        }
        let known: Vec<Gap> = self.overlapping(keys).cloned().collect();
        let (mut parts, mut from) = (Vec::new(), keys.start.clone());
        for gap in known {
            if gap.since == PROPOSED {
                // The read that was to confirm it has failed.
                self.remove(&gap);
            } else {
                parts.push(from..gap.keys.start);
                from = gap.keys.end;
            }
        }
        parts.push(from..keys.end.clone());
        parts.retain(|it| !it.is_empty());
        for part in &parts {
            self.add(Gap {
                keys: part.clone(),
                since: PROPOSED,
            });
        }
        self.trim();
        parts
    }

    /// Lets the snapshots from `since` on skip what remains of a proposed part.
    pub(super) fn confirm(&mut self, part: &Range<Bytes>, since: SeqNo) {
        for (_, gap) in self.gaps.range_mut(part.clone()) {
            gap.since = since;
        }
    }

    fn containing(&self, key: &[u8]) -> Option<&Gap> {
        let mut before = self.gaps.range::<[u8], _>((Unbounded, Included(key)));
        let (_, gap) = before.next_back()?;
        (*key < gap.keys.end[..]).then_some(gap)
    }

    fn overlapping<'a>(
        &'a self,
        keys: &Range<Bytes>,
    ) -> impl DoubleEndedIterator<Item = &'a Gap> + use<'a> {
        let first = self.containing(&keys.start);
        let start = first.map_or(&keys.start, |it| &it.keys.start).clone();
        self.gaps.range(start..keys.end.clone()).map(|(_, it)| it)
    }

    fn add(&mut self, gap: Gap) {
        self.bytes += gap.bytes();
        self.gaps.insert(gap.keys.start.clone(), gap);
    }

    fn remove(&mut self, gap: &Gap) {
        self.bytes -= gap.bytes();
        self.gaps.remove(&gap.keys.start);
    }

    fn trim(&mut self) {
        while self.bytes > GAPS_BYTES_MAX {
            let marks = std::mem::take(&mut self.marks);
            self.marks = marks.into_iter().skip(1).step_by(2).collect();
            self.gaps.retain(|_, it| it.has_any(&self.marks));
            self.bytes = self.count_bytes();
        }
    }

    pub(super) fn count_bytes(&self) -> usize {
        let marks = self.marks.iter().map(|it| MARK_BYTES + it.len());
        marks.chain(self.gaps.values().map(Gap::bytes)).sum()
    }
}
