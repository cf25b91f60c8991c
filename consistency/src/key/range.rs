//! Ranges of storage keys, and the order in which they are read.
//!
//! The byte order of storage keys equals the order of rows, so bounds on a sort key, a field name or an element select
//! one contiguous range. A scan of that range reads no row outside the bounds.

use std::ops::{Bound, Range};

use bytes::{BufMut, Bytes, BytesMut};

use super::{Row, ShardId, escape, escape_open, partition_prefix, prefix_end};

/// The direction of a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Order {
    /// From the lowest key to the highest.
    #[default]
    Ascending,
    /// From the highest key to the lowest.
    Descending,
}

impl Order {
    /// Whether a scan starts at the highest key.
    pub fn is_descending(self) -> bool {
        self == Order::Descending
    }

    /// Whether a scan reaches `key` before `other`.
    pub fn precedes(self, key: &[u8], other: &[u8]) -> bool {
        match self {
            Order::Ascending => key < other,
            Order::Descending => key > other,
        }
    }

    /// Yields the items of an ascending iterator in this order.
    pub fn arrange<I: DoubleEndedIterator>(self, mut items: I) -> impl Iterator<Item = I::Item> {
        std::iter::from_fn(move || match self {
            Order::Ascending => items.next(),
            Order::Descending => items.next_back(),
        })
    }

    /// The position that a scan reaches first. `None` stands for the end of the scan.
    pub(crate) fn earliest(self, one: Option<Bytes>, other: Option<Bytes>) -> Option<Bytes> {
        match (one, other) {
            (Some(one), Some(other)) if self.precedes(&other, &one) => Some(other),
            (one, other) => one.or(other),
        }
    }

    /// The position to pass to [`KeyRange::remainder`] so that `key` is the next key that the scan reads.
    pub fn position_of(self, key: &[u8]) -> Bytes {
        match self {
            Order::Ascending => Bytes::copy_from_slice(key),
            Order::Descending => successor(key),
        }
    }
}

/// A lower and an upper bound on a sort key, a field name or an element.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The storage keys from a start (inclusive) to an end (exclusive). The start is never above the end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyRange {
    start: Bytes,
    end: Bytes,
}

impl KeyRange {
    /// The keys from `start` to `end`. The range is empty unless `start` is below `end`.
    pub fn new(start: Bytes, end: Bytes) -> KeyRange {
        let end = end.max(start.clone());
        KeyRange { start, end }
    }

    /// The rows under the partition key of `row` whose sort keys start with `prefix` and are within the bounds.
    pub fn sort_keys(row: &Row, prefix: &[u8], bounds: Bounds<'_>) -> KeyRange {
        let partition = partition_prefix(row.as_bytes()).unwrap_or_default();
        KeyRange::parts(partition, prefix, bounds)
    }

    /// The keys in which `base` is followed by an escaped part that starts with `prefix` and is within the bounds.
    pub(crate) fn parts(base: &[u8], prefix: &[u8], bounds: Bounds<'_>) -> KeyRange {
        let mut start = BytesMut::from(base);
        escape_open(&mut start, prefix);
        KeyRange::prefixed(start.freeze()).within(bounds, |part| escaped_part(base, part))
    }

    /// The row `map` and its fields whose names are within the bounds.
    pub fn fields(map: &Row, bounds: Bounds<'_>) -> KeyRange {
        let base = [&map.as_bytes()[..], b"e"].concat();
        KeyRange::new(map.as_bytes().clone(), map.elements_end())
            .within(bounds, |name| escaped_part(&base, name))
    }

    /// The row `set` and its elements that are within the bounds. If the set is a field of a map, `set` must be that field's row with an
    /// empty element.
    pub fn elements(set: &Row, bounds: Bounds<'_>) -> KeyRange {
        let row = set.as_bytes();
        let (all, marker) = match set.has_element() {
            true => (KeyRange::prefixed(row.clone()), &b""[..]),
            false => (KeyRange::new(row.clone(), set.elements_end()), &b"e"[..]),
        };
        all.within(bounds, |element| {
            let key = [&row[..], marker, element].concat();
            let end = successor(&key);
            KeyRange::new(key.into(), end)
        })
    }

    /// All rows of a shard.
    pub(crate) fn of_shard(shard: ShardId) -> KeyRange {
        KeyRange::prefixed(Bytes::copy_from_slice(&shard.prefix()))
    }

    /// The range of all keys that start with `prefix`. The prefix must have a byte below `ff`, so that the range has an upper bound.
    pub(crate) fn prefixed(prefix: Bytes) -> KeyRange {
        let end = prefix_end(&prefix).unwrap_or_default();
        KeyRange::new(prefix, end)
    }

    /// Narrows the range to the bounds. `equal_to` returns the keys of the rows that compare equal to a bound.
    fn within(self, bounds: Bounds<'_>, equal_to: impl Fn(&[u8]) -> KeyRange) -> KeyRange {
        let start = match bounds.0 {
            Bound::Unbounded => self.start,
            Bound::Included(bound) => equal_to(bound).start.max(self.start),
            Bound::Excluded(bound) => equal_to(bound).end.max(self.start),
        };
        let end = match bounds.1 {
            Bound::Unbounded => self.end,
            Bound::Included(bound) => equal_to(bound).end.min(self.end),
            Bound::Excluded(bound) => equal_to(bound).start.min(self.end),
        };
        KeyRange::new(start, end)
    }

    /// The lowest key of the range.
    pub fn start(&self) -> &Bytes {
        &self.start
    }

    /// The lowest key above the range.
    pub fn end(&self) -> &Bytes {
        &self.end
    }

    /// Whether the range contains no key.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Whether the range contains a key.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.start[..] <= *key && *key < self.end[..]
    }

    /// The range as bounds for a map of rows. The bounds need not be valid rows.
    pub(crate) fn rows(&self) -> Range<Row> {
        Row(self.start.clone())..Row(self.end.clone())
    }

    /// The part of the range that a scan has read, which complements [`KeyRange::remainder`]. `None` stands for the end of the scan.
    pub(crate) fn passed(&self, order: Order, position: Option<&Bytes>) -> KeyRange {
        let reverse = match order {
            Order::Ascending => Order::Descending,
            Order::Descending => Order::Ascending,
        };
        position.map_or_else(|| self.clone(), |it| self.remainder(reverse, it.clone()))
    }

    /// The part of the range that a scan has yet to read. `position` is the new start of an ascending scan, or the new end of a
    /// descending scan.
    #[must_use]
    pub fn remainder(&self, order: Order, position: Bytes) -> KeyRange {
        let position = position.clamp(self.start.clone(), self.end.clone());
        match order {
            Order::Ascending => KeyRange::new(position, self.end.clone()),
            Order::Descending => KeyRange::new(self.start.clone(), position),
        }
    }
}

/// The range of keys that start with `base` followed by the escaped `part`.
fn escaped_part(base: &[u8], part: &[u8]) -> KeyRange {
    let mut prefix = BytesMut::from(base);
    escape(&mut prefix, part);
    KeyRange::prefixed(prefix.freeze())
}

/// The lowest key above `key`.
fn successor(key: &[u8]) -> Bytes {
    let mut next = BytesMut::from(key);
    next.put_u8(0);
    next.freeze()
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use proptest::prelude::*;

    use super::*;
    use crate::key::{Field, FieldType, KeyspaceId};

    /// Short strings of the bytes that the escaping uses.
    fn part() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(proptest::sample::select(vec![0_u8, 1, 2, 0xff]), 0..3)
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        (0..3_u8, part()).prop_map(|(kind, part)| match kind {
            0 => Bound::Unbounded,
            1 => Bound::Included(part),
            _ => Bound::Excluded(part),
        })
    }

    fn row(partition: &[u8], sort: &[u8], element: Option<&[u8]>) -> Row {
        Row::new(KeyspaceId(3), 1, partition, sort, element).unwrap()
    }

    fn set_field(name: &[u8], element: &[u8]) -> Row {
        let field = Field {
            name: name.to_vec().into(),
            field_type: FieldType::Set,
            element: element.to_vec().into(),
        };
        row(b"k", b"s", Some(&field.encode()))
    }

    fn covers(range: &KeyRange, row: &Row) -> bool {
        (range.start()..range.end()).contains(&row.as_bytes())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn a_range_covers_exactly_the_rows_within_its_bounds(lower in bound(), upper in bound(), value in part(), other in part()) {
            let bounds = (lower.as_ref().map(Vec::as_slice), upper.as_ref().map(Vec::as_slice));
            let inside = (lower.clone(), upper.clone()).contains(&value);
            let collection = row(b"k", b"s", None);

            let sorts = KeyRange::sort_keys(&collection, &other, bounds);
            for element in [None, Some(&other[..])] {
                prop_assert_eq!(covers(&sorts, &row(b"k", &value, element)), inside && value.starts_with(&other));
                prop_assert!(!covers(&sorts, &row(b"k\0", &value, element)));
            }

            let elements = KeyRange::elements(&collection, bounds);
            prop_assert_eq!(covers(&elements, &row(b"k", b"s", Some(&value))), inside);
            prop_assert!(!covers(&elements, &row(b"k", b"s\0", Some(&value))));

            let fields = KeyRange::fields(&collection, bounds);
            prop_assert_eq!(covers(&fields, &set_field(&value, &other)), inside);

            let field_elements = KeyRange::elements(&set_field(b"f", b""), bounds);
            prop_assert_eq!(covers(&field_elements, &set_field(b"f", &value)), inside);
            prop_assert!(!covers(&field_elements, &set_field(b"f\0", &value)));
        }
    }
}
