//! Secondary indexes, which find rows by fields of their values.
//!
//! Each replica derives the *entries* of an index from the rows that it stores, in the same atomic batch. Entries are never logged or
//! replicated. Rows converge, so indexes converge without a protocol of their own. `replica/indexes.rs` maintains the entries, and
//! `replica/dispatch/index_queries.rs` merges those of several nodes.
//!
//! An index has `match` fields, which a query compares for equality, and `order` fields, by which its results are sorted. A row has one
//! entry if it has all fields, and otherwise none:
//!
//! ```text
//! keyspace u16 | ff ff | index number u32 | hash of the match fields u64 | position
//! position = 01 | order fields, each escaped like the parts of a row's key | the row's storage key
//! ```
//!
//! The hash is keyed with a secret of the local store, so the keys on disk do not reveal the `match` values. A query compares the actual
//! values, so collisions are harmless. A *position* is the same on all nodes, and serves as a page token.
//!
//! The extraction of fields is part of the stored format, and must not change.
//!
//! | File | Contents |
//! | --- | --- |
//! | `barrier.rs` | Waiting for the writes from before a unique index, and the rows that arrive later |
//! | `field.rs` | The sources and types of fields, and the encoding of numbers |
//! | `json.rs` | Finding the fields in a JSON value |
//! | `query.rs` | Queries and their pages |
//! | `stored.rs` | A node's record of an index, and the storage keys of its entries |
//! | `unique.rs` | The owner rows of unique indexes |
//! | `verify.rs` | Comparing a store's entries with its rows |

mod barrier;
mod field;
mod json;
mod query;
mod stored;
#[cfg(test)]
mod tests;
mod unique;
mod verify;

use bytes::{BufMut, Bytes, BytesMut};

use self::field::RowFields;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{FieldType, KeyspaceId, Row, escape, escaped};
use crate::limits::KEY_BYTES_MAX;

pub use crate::limits::indexes::{
    CLUSTER_INDEXES_MAX, INDEX_FIELDS_MAX, MATCH_BYTES_MAX, ORDER_BYTES_MAX, POINTER_BYTES_MAX,
    ROW_INDEXES_MAX, UNIQUE_INDEXES_MAX,
};
pub use barrier::{
    BarrierGoal, BarrierReport, CatalogReader, ListedUnique, UncheckedRow, awaited_nodes,
    unchecked_rows,
};
pub use field::{FieldKind, IndexField, Source};
pub use query::{Criteria, IndexPage, IndexQuery, IndexedRow, InvalidCriteria, Selection};
pub use stored::StoredIndex;
pub use unique::{UniqueIndex, owner_range};
pub(crate) use unique::{owner_ttl, time_to_live};
pub use verify::{Verification, verify};

/// The first byte of every position. It gives the range of all positions an upper bound.
const POSITION: u8 = 1;

/// The space that a key reserves for each field, so that it rarely has to grow.
const USUAL_FIELD_BYTES: usize = 32;

/// The ID of an index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IndexId {
    /// The indexed keyspace.
    pub keyspace: KeyspaceId,
    /// A number that is never used for another definition in this keyspace.
    pub number: u32,
}

/// The definition of an index. It never changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Index {
    /// The ID.
    pub id: IndexId,
    /// The index covers only the partition keys with this prefix.
    pub key_prefix: Bytes,
    /// In a map keyspace, the name of the indexed register field. `None` in a register keyspace.
    pub map_field: Option<Bytes>,
    /// The fields that a query compares for equality.
    pub matched: Vec<IndexField>,
    /// The fields by which the rows with equal `matched` fields are sorted.
    pub ordered: Vec<IndexField>,
}

/// The indexes of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexList {
    /// The configuration version that has this list. A replica ignores a list that is older than its own.
    pub version: u64,
    /// The definitions. A replica drops the indexes that are missing here.
    pub indexes: Vec<Index>,
    /// Secret random numbers, which become the hash key of the indexes that are new to this store.
    pub secret: (u64, u64),
}

/// The place of a row in an index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexKey {
    /// The encoded `match` fields.
    pub matched: Bytes,
    /// The encoded `order` fields, followed by the row's storage key.
    pub position: Bytes,
}

/// The state of an index on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IndexProgress {
    /// The index.
    pub id: IndexId,
    /// The number of the keyspace's shards on this node.
    pub shards: usize,
    /// Those of the shards that the backfill has completed.
    pub complete_shards: usize,
    /// The rows that the backfill has read since the node started.
    pub backfilled_rows: u64,
    /// Whether the index is dropped, and its entries are being deleted.
    pub is_dropped: bool,
}

impl Index {
    /// Checks the limits of the definition.
    ///
    /// # Errors
    /// A description of the problem and its fix.
    pub fn validate(&self) -> Result<(), String> {
        if self.matched.is_empty() && self.ordered.is_empty() {
            return Err("an index needs at least one `match` or `order` field".to_owned());
        }
        for (role, fields) in [("match", &self.matched), ("order", &self.ordered)] {
            if fields.len() > INDEX_FIELDS_MAX {
                return Err(format!(
                    "the index has {} `{role}` fields, but at most {INDEX_FIELDS_MAX} are allowed",
                    fields.len()
                ));
            }
            fields.iter().try_for_each(IndexField::validate)?;
        }
        let longest = self
            .map_field
            .iter()
            .chain([&self.key_prefix])
            .map(Bytes::len)
            .max();
        match longest > Some(KEY_BYTES_MAX) {
            true => Err(format!(
                "the key prefix and the field name can each have at most {KEY_BYTES_MAX} bytes"
            )),
            false => Ok(()),
        }
    }

    /// The place of a row with this value, or `None` if the index does not include the row.
    pub fn key_of(&self, row: &Row, value: &[u8]) -> Option<IndexKey> {
        self.key_from(&RowFields::new(row, value)?)
    }

    /// Like [`Index::key_of`] for several indexes, but parses the value only once.
    pub(crate) fn keys_of<'a>(
        indexes: impl Iterator<Item = Option<&'a Index>>,
        row: &Row,
        value: Option<&Bytes>,
    ) -> Vec<Option<IndexKey>> {
        let fields = value.and_then(|it| RowFields::new(row, it));
        indexes.map(|it| it?.key_from(fields.as_ref()?)).collect()
    }

    /// Whether the index would have to parse a row's value, but the value is not valid JSON or is nested too deeply.
    pub fn is_invalid_json(&self, row: &Row, value: &[u8]) -> bool {
        let mut all = self.matched.iter().chain(&self.ordered);
        let fields = RowFields::new(row, value).filter(|it| self.covers(it));
        fields.is_some_and(|fields| all.any(|it| fields.is_invalid_json(it)))
    }

    /// The first field that a row has with another type or beyond its size limit, so that the index omits the row. A field that is
    /// absent or `null` does not count.
    pub fn wrongly_typed_field(&self, row: &Row, value: &[u8]) -> Option<&IndexField> {
        let fields = RowFields::new(row, value).filter(|it| self.covers(it))?;
        let matched = self.matched.iter().map(|it| (it, MATCH_BYTES_MAX));
        let mut all = matched.chain(self.ordered.iter().map(|it| (it, ORDER_BYTES_MAX)));
        all.find(|it| fields.has_wrong_type(it.0, it.1))
            .map(|it| it.0)
    }

    fn covers(&self, fields: &RowFields<'_>) -> bool {
        let is_covered = match (&self.map_field, fields.row.field()) {
            (None, _) => !fields.row.has_element(),
            (Some(name), Some(it)) => it.name == name && it.field_type == FieldType::Register,
            (Some(_), None) => false,
        };
        is_covered && fields.parts.partition.starts_with(&self.key_prefix)
    }

    fn key_from(&self, fields: &RowFields<'_>) -> Option<IndexKey> {
        if !self.covers(fields) {
            return None;
        }
        let mut matched = BytesMut::with_capacity(USUAL_FIELD_BYTES * self.matched.len());
        for field in &self.matched {
            escape(&mut matched, &fields.extract(field, MATCH_BYTES_MAX)?);
        }
        let bytes = 1 + USUAL_FIELD_BYTES * self.ordered.len() + fields.row.as_bytes().len();
        let mut position = BytesMut::with_capacity(bytes);
        position.put_u8(POSITION);
        for field in &self.ordered {
            escape(&mut position, &fields.extract(field, ORDER_BYTES_MAX)?);
        }
        position.put_slice(fields.row.as_bytes());
        Some(IndexKey {
            matched: matched.freeze(),
            position: position.freeze(),
        })
    }

    /// The row at a position, or `None` if the position is invalid.
    pub fn row_at(&self, position: &[u8]) -> Option<Row> {
        let mut rest = position.strip_prefix(&[POSITION])?;
        for _ in &self.ordered {
            rest = escaped(rest)?.1;
        }
        let row = Row::from_bytes(Bytes::copy_from_slice(rest))?;
        (row.shard().keyspace == self.id.keyspace).then_some(row)
    }
}

impl Encode for IndexId {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.keyspace.0.into());
        out.number(self.number.into());
    }
    fn decode(input: &mut Decoder) -> Decoded<IndexId> {
        Ok(IndexId {
            keyspace: KeyspaceId(input.small("keyspace")?),
            number: input.small("index")?,
        })
    }
}

impl Encode for Index {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.id);
        out.bytes(&self.key_prefix);
        out.option(self.map_field.as_ref());
        out.list(self.matched.iter().cloned());
        out.list(self.ordered.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<Index> {
        Ok(Index {
            id: input.get()?,
            key_prefix: input.bytes("key prefix")?,
            map_field: input.option()?,
            matched: input.list("match fields")?,
            ordered: input.list("order fields")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(IndexId, Index);
