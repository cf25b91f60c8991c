//! A cache of facts about ranges of storage keys.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::key::Order;

/// The approximate memory of one span without its keys, in bytes.
const SPAN_BYTES: usize = 256;

/// A fact about all keys in a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Span<T> {
    /// The range.
    pub(crate) keys: Range<Bytes>,
    /// The fact.
    pub(crate) value: T,
}

impl<T> Span<T> {
    /// Extends the range so that it also covers `other`, and all keys between the two.
    pub(crate) fn widen(&mut self, other: &Range<Bytes>) {
        if other.start < self.keys.start {
            self.keys.start = other.start.clone();
        }
        if other.end > self.keys.end {
            self.keys.end = other.end.clone();
        }
    }

    fn bytes(&self) -> usize {
        SPAN_BYTES + self.keys.start.len() + self.keys.end.len()
    }
}

/// Spans that do not overlap. When they exceed their limit, the older half is discarded.
#[derive(Debug)]
pub(crate) struct Spans<T> {
    /// Each span by its start, with the number of its insertion.
    spans: BTreeMap<Bytes, (Span<T>, u64)>,
    insertions: u64,
    bytes: usize,
}

impl<T> Default for Spans<T> {
    fn default() -> Spans<T> {
        Spans {
            spans: BTreeMap::new(),
            insertions: 0,
            bytes: 0,
        }
    }
}

impl<T: Clone> Spans<T> {
    /// Whether there is no span.
    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// All spans in ascending order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Span<T>> {
        self.spans.values().map(|it| &it.0)
    }

    /// The span that contains a key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Span<T>> {
        use std::ops::Bound::{Included, Unbounded};
        let mut before = self.spans.range::<[u8], _>((Unbounded, Included(key)));
        let (_, (span, _)) = before.next_back()?;
        (*key < span.keys.end[..]).then_some(span)
    }

    /// The spans that overlap a range, in ascending order. The range must not be empty.
    pub(crate) fn overlapping<'a>(
        &'a self,
        keys: &Range<Bytes>,
    ) -> impl DoubleEndedIterator<Item = &'a Span<T>> + use<'a, T> {
        let first = self.get(&keys.start).map(|it| it.keys.start.clone());
        let start = first.unwrap_or_else(|| keys.start.clone());
        let spans = self.spans.range(start..keys.end.clone());
        spans.map(|(_, it)| &it.0)
    }

    /// Adds a span that is not empty, and unites it with the spans that it overlaps. `merge` adds the fact of such a span to the new one.
    pub(crate) fn insert(
        &mut self,
        mut span: Span<T>,
        bytes_max: usize,
        merge: impl Fn(&mut T, &T),
    ) {
        let overlapped = self.overlapping(&span.keys);
        let starts: Vec<Bytes> = overlapped.map(|it| it.keys.start.clone()).collect();
        for start in starts {
            if let Some((other, _)) = self.remove(&start) {
                span.widen(&other.keys);
                merge(&mut span.value, &other.value);
            }
        }
        self.insertions += 1;
        self.add(span, self.insertions);
        self.trim(bytes_max);
    }

    /// Removes one key from its span.
    pub(crate) fn split(&mut self, key: &[u8], bytes_max: usize) {
        let start = self.get(key).map(|it| it.keys.start.clone());
        let Some((Span { keys, value }, number)) = start.and_then(|it| self.remove(&it)) else {
            return;
        };
        let below = keys.start..Order::Ascending.position_of(key);
        let above = Order::Descending.position_of(key)..keys.end;
        for keys in [below, above] {
            if keys.start < keys.end {
                let value = value.clone();
                self.add(Span { keys, value }, number);
            }
        }
        self.trim(bytes_max);
    }

    fn add(&mut self, span: Span<T>, number: u64) {
        self.bytes += span.bytes();
        self.spans.insert(span.keys.start.clone(), (span, number));
    }

    fn remove(&mut self, start: &Bytes) -> Option<(Span<T>, u64)> {
        let removed = self.spans.remove(start)?;
        self.bytes -= removed.0.bytes();
        Some(removed)
    }

    fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.spans.len() > 1 {
            let mut numbers: Vec<u64> = self.spans.values().map(|it| it.1).collect();
            numbers.sort_unstable();
            let median = numbers[(numbers.len() - 1) / 2];
            self.spans.retain(|_, it| it.1 > median);
            self.bytes = self.iter().map(Span::bytes).sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(start: &'static [u8], end: &'static [u8], value: u32) -> Span<u32> {
        let keys = Bytes::from_static(start)..Bytes::from_static(end);
        Span { keys, value }
    }

    #[test]
    fn spans_unite_where_they_overlap_and_split_around_a_key() {
        let mut spans: Spans<u32> = Spans::default();
        for it in [
            span(b"a", b"c", 1),
            span(b"f", b"g", 2),
            span(b"b", b"f", 4),
        ] {
            spans.insert(it, usize::MAX, |sum, other| *sum += other);
        }
        assert!(spans.iter().eq(&[span(b"a", b"f", 5), span(b"f", b"g", 2)]));
        spans.split(b"c", usize::MAX);
        spans.split(b"f", usize::MAX);
        assert!(spans.iter().eq(&[
            span(b"a", b"c", 5),
            span(b"c\0", b"f", 5),
            span(b"f\0", b"g", 2)
        ]));
        assert_eq!((spans.get(b"c"), spans.get(b"f")), (None, None));
    }

    #[test]
    fn spans_stay_within_their_limit_and_keep_the_newest() {
        let mut spans: Spans<()> = Spans::default();
        for number in 0..100_u8 {
            let keys = Bytes::from(vec![number])..Bytes::from(vec![number, 1]);
            spans.insert(Span { keys, value: () }, 10 * SPAN_BYTES, |_, _| {});
            assert!(spans.iter().count() < 10 && spans.get(&[number]).is_some());
        }
    }
}
