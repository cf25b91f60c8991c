//! Ranges of rows. The model selects the rows of a range by comparing their names, and the core by comparing their storage keys.

use std::ops::Bound;

use bytes::Bytes;
use hansa_consistency::key::{KeyRange, Row, ShardId, key_prefix, prefix_end, sort_prefix};
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;

use super::names::{Kind, Name, Names, extended, keyspace_of};

/// The part of a name to which a query's prefix and bounds apply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    /// The partition keys of one shard. They have no bounds.
    Partition,
    /// The sort keys of one partition key.
    Sort,
    /// The field names of one map. They have no prefix.
    Field,
    /// The elements of one set or set field. They have no prefix.
    Element,
}

impl Part {
    fn of(self, name: &Name) -> &Bytes {
        match self {
            Part::Partition => &name.partition,
            Part::Sort => &name.sort,
            Part::Field => &name.field,
            Part::Element => &name.element,
        }
    }

    /// The parts by which a row can be listed, starting with [`Part::Partition`].
    pub(super) fn all_of(name: &Name) -> &'static [Part] {
        match (name.value_type, name.kind) {
            (ValueType::Map, Kind::Element) => {
                &[Part::Partition, Part::Sort, Part::Field, Part::Element]
            }
            (ValueType::Map, _) => &[Part::Partition, Part::Sort, Part::Field],
            (ValueType::Set, _) => &[Part::Partition, Part::Sort, Part::Element],
            _ => &[Part::Partition, Part::Sort],
        }
    }
}

/// The rows that equal `base` in everything before `part`, and whose `part` has the prefix and is within the bounds.
#[derive(Clone, Debug)]
pub(super) struct Query {
    pub(super) base: Name,
    pub(super) part: Part,
    pub(super) prefix: Bytes,
    pub(super) lower: Bound<Bytes>,
    pub(super) upper: Bound<Bytes>,
}

impl Query {
    /// A query without a prefix or bounds.
    pub(super) fn whole(base: &Name, part: Part) -> Query {
        Query {
            base: base.clone(),
            part,
            prefix: Bytes::new(),
            lower: Bound::Unbounded,
            upper: Bound::Unbounded,
        }
    }

    /// Draws a prefix and bounds at or next to the names of the run. Some of these queries have reversed bounds.
    pub(super) fn draw(base: &Name, part: Part, names: &Names, random: &mut Random) -> Query {
        let mut query = Query::whole(base, part);
        if part == Part::Partition || (part == Part::Sort && random.chance(400)) {
            query.prefix = near(part.of(base), random);
        }
        if part != Part::Partition {
            let other = random.pick(&names.words).cloned().unwrap_or_default();
            let mut ends = [near(part.of(base), random), near(&other, random)];
            if random.chance(900) {
                ends.sort();
            }
            [query.lower, query.upper] = ends.map(|end| match random.below(3) {
                0 => Bound::Unbounded,
                1 => Bound::Included(end),
                _ => Bound::Excluded(end),
            });
        }
        query
    }

    pub(super) fn contains(&self, name: &Name) -> bool {
        let (base, word) = (&self.base, self.part.of(name));
        let in_partition = base.partition == name.partition;
        let in_collection = in_partition && base.sort == name.sort;
        let is_neighbor = match self.part {
            Part::Partition => base.shard == name.shard,
            Part::Sort => in_partition,
            Part::Field => in_collection,
            Part::Element => in_collection && base.field == name.field && base.kind == name.kind,
        };
        let is_above = match &self.lower {
            Bound::Unbounded => true,
            Bound::Included(lower) => word >= lower,
            Bound::Excluded(lower) => word > lower,
        };
        let is_below = match &self.upper {
            Bound::Unbounded => true,
            Bound::Included(upper) => word <= upper,
            Bound::Excluded(upper) => word < upper,
        };
        base.value_type == name.value_type
            && is_neighbor
            && word.starts_with(&self.prefix)
            && is_above
            && is_below
    }

    /// The row that identifies the query's partition key, set, map or set field in a request.
    pub(super) fn container(&self, shards: u16) -> Option<Row> {
        if (self.base.value_type, self.part) != (ValueType::Map, Part::Element) {
            return self.base.row_with(shards, None);
        }
        let empty_element = Name {
            element: Bytes::new(),
            ..self.base.clone()
        };
        empty_element.row(shards)
    }

    /// The storage keys that a node scans for this query.
    pub(super) fn range(&self, shards: u16) -> Option<KeyRange> {
        let container = self.container(shards)?;
        let bounds = (
            self.lower.as_ref().map(|it| &it[..]),
            self.upper.as_ref().map(|it| &it[..]),
        );
        Some(match self.part {
            Part::Partition => {
                let shard = ShardId {
                    keyspace: keyspace_of(self.base.value_type),
                    index: self.base.shard,
                };
                let start = key_prefix(shard, &self.prefix);
                let end = prefix_end(&start)?;
                KeyRange::new(start, end)
            }
            Part::Sort => KeyRange::sort_keys(&container, &self.prefix, bounds),
            Part::Field => KeyRange::fields(&container, bounds),
            Part::Element => KeyRange::elements(&container, bounds),
        })
    }

    /// The prefix of the storage keys that a node clears for this query, whose rows must have one partition key.
    pub(super) fn storage_prefix(&self, shards: u16) -> Option<Bytes> {
        let (keyspace, partition) = (keyspace_of(self.base.value_type), &self.base.partition);
        match self.part {
            Part::Partition => None,
            Part::Sort => Some(sort_prefix(keyspace, shards, partition, &self.prefix)),
            Part::Field | Part::Element => Some(self.container(shards)?.as_bytes().clone()),
        }
    }
}

/// Returns the word, one of its prefixes, or an extension.
fn near(word: &Bytes, random: &mut Random) -> Bytes {
    match random.below(4) {
        0 => word.slice(..random.below(word.len() as u64) as usize),
        1 => extended(word, random),
        _ => word.clone(),
    }
}
