//! Index queries, and the pages that answer them.

use std::borrow::Cow;
use std::ops::Bound;

use bytes::{BufMut, Bytes, BytesMut};

use super::{FieldKind, Index, IndexField, IndexId, MATCH_BYTES_MAX, ORDER_BYTES_MAX, POSITION};
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::found::{Found, ScannedRow};
use crate::key::{Bounds, KeyRange, KeyspaceId, Order, Row, ShardId, escape};
use crate::limits::SCAN_BYTES_MAX;

/// A client's conditions. Each value is written as in a row, without JSON's quotes and escapes.
#[derive(Clone, Copy, Debug)]
pub struct Criteria<'a> {
    /// One value for each `match` field.
    pub matched: &'a [Bytes],
    /// Values for the leading `order` fields.
    pub fixed: &'a [Bytes],
    /// A prefix of the next `order` field, or empty.
    pub prefix: &'a [u8],
    /// Bounds on the next `order` field.
    pub bounds: Bounds<'a>,
}

/// The reason why criteria do not suit an index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InvalidCriteria {
    /// The invalid part: `match`, `order`, `prefix` or `range`.
    pub part: &'static str,
    /// The problem and its fix. It contains no values.
    pub message: String,
}

/// The entries that satisfy some [`Criteria`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Selection {
    /// The encoded `match` fields.
    pub matched: Bytes,
    /// The partition key of all selected rows, if a `match` field determines it.
    pub partition: Option<Bytes>,
    /// The positions. The next page covers the [remainder](KeyRange::remainder) at the reply's `next`.
    pub range: KeyRange,
}

/// A request for one page of an index.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexQuery {
    /// The index.
    pub index: IndexId,
    /// The entries to read.
    pub selection: Selection,
    /// The order of the rows.
    pub order: Order,
    /// The maximum number of rows, from 1 to [`crate::limits::SCAN_ROWS_MAX`].
    pub limit: usize,
    /// Empty in a client's query. The coordinator divides that query into *parts*, each with the shards that one node must read.
    pub shards: Vec<ShardId>,
}

/// A row of a page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexedRow {
    /// The row's position in the index.
    pub position: Bytes,
    /// The row, which is a register.
    pub row: ScannedRow,
}

/// The result of a query. A page can have fewer rows than the limit, or none, although more pages follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IndexPage {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The rows, in order.
    pub rows: Vec<IndexedRow>,
    /// The position at which the query continues, or `None` at the end of the selection.
    pub next: Option<Bytes>,
}

impl Index {
    /// Translates a client's conditions.
    ///
    /// # Errors
    /// [`InvalidCriteria`] if the number of values or the type of a value does not suit the fields.
    pub fn select(&self, criteria: Criteria<'_>) -> Result<Selection, InvalidCriteria> {
        if criteria.matched.len() != self.matched.len() {
            let (given, needed) = (criteria.matched.len(), self.matched.len());
            let message = format!(
                "the query has {given} `match` values, but the index has {needed} `match` fields; give one value for each field"
            );
            return Err(invalid("match", message));
        }
        let values = || self.matched.iter().zip(criteria.matched);
        let mut matched = BytesMut::new();
        for (field, text) in values() {
            escape(
                &mut matched,
                &sortable(field, text, "match", MATCH_BYTES_MAX)?,
            );
        }
        let partition = values().find(|(field, _)| field.is_partition_key());
        Ok(Selection {
            matched: matched.freeze(),
            partition: partition.map(|(_, key)| key.clone()),
            range: self.positions(criteria)?,
        })
    }

    /// The position of a row whose `order` fields have these values.
    ///
    /// # Errors
    /// [`InvalidCriteria`] unless there is one valid value for each field.
    pub fn position_of(&self, ordered: &[Bytes], row: &Row) -> Result<Bytes, InvalidCriteria> {
        if ordered.len() < self.ordered.len() {
            let message = format!(
                "a position needs values for all {} `order` fields of the index",
                self.ordered.len()
            );
            return Err(invalid("order", message));
        }
        let mut position = self.position_prefix(ordered)?;
        position.put_slice(row.as_bytes());
        Ok(position.freeze())
    }

    fn position_prefix(&self, fixed: &[Bytes]) -> Result<BytesMut, InvalidCriteria> {
        if fixed.len() > self.ordered.len() {
            let (given, most) = (fixed.len(), self.ordered.len());
            let message = format!(
                "the query has {given} `order` values, but the index has only {most} `order` fields"
            );
            return Err(invalid("order", message));
        }
        let mut prefix = BytesMut::from(&[POSITION][..]);
        for (field, text) in self.ordered.iter().zip(fixed) {
            escape(
                &mut prefix,
                &sortable(field, text, "order", ORDER_BYTES_MAX)?,
            );
        }
        Ok(prefix)
    }

    fn positions(&self, criteria: Criteria<'_>) -> Result<KeyRange, InvalidCriteria> {
        let base = self.position_prefix(criteria.fixed)?;
        let has_prefix = !criteria.prefix.is_empty();
        if !has_prefix && criteria.bounds == (Bound::Unbounded, Bound::Unbounded) {
            return Ok(KeyRange::prefixed(base.freeze()));
        }
        let Some(field) = self.ordered.get(criteria.fixed.len()) else {
            let message = "bounds and a prefix apply to the first `order` field without a value, but the index has no such field";
            return Err(invalid(
                if has_prefix { "prefix" } else { "range" },
                message,
            ));
        };
        let prefix = match (has_prefix, field.kind) {
            (false, _) => Cow::default(),
            (true, FieldKind::Number) => {
                return Err(invalid(
                    "prefix",
                    "a prefix does not apply to a number; use bounds instead",
                ));
            }
            (true, _) => sortable(field, criteria.prefix, "prefix", ORDER_BYTES_MAX)?,
        };
        let convert = |bound: Bound<&[u8]>| -> Result<Bound<Vec<u8>>, InvalidCriteria> {
            let bytes = |text| sortable(field, text, "range", ORDER_BYTES_MAX).map(Cow::into_owned);
            Ok(match bound {
                Bound::Unbounded => Bound::Unbounded,
                Bound::Included(text) => Bound::Included(bytes(text)?),
                Bound::Excluded(text) => Bound::Excluded(bytes(text)?),
            })
        };
        let (lower, upper) = (convert(criteria.bounds.0)?, convert(criteria.bounds.1)?);
        let bounds = (
            lower.as_ref().map(Vec::as_slice),
            upper.as_ref().map(Vec::as_slice),
        );
        Ok(KeyRange::parts(&base, &prefix, bounds))
    }
}

fn invalid(part: &'static str, message: impl Into<String>) -> InvalidCriteria {
    let message = message.into();
    InvalidCriteria { part, message }
}

fn sortable<'a>(
    field: &IndexField,
    text: &'a [u8],
    part: &'static str,
    most: usize,
) -> Result<Cow<'a, [u8]>, InvalidCriteria> {
    field.kind.sortable(Cow::Borrowed(text), most).ok_or_else(|| {
        let expected = match field.kind {
            FieldKind::String => format!("UTF-8 text of at most {most} bytes"),
            FieldKind::Bytes => format!("at most {most} bytes"),
            FieldKind::Base64 => format!("padded base64 of at most {most} bytes"),
            FieldKind::Number => "a decimal number with at most 38 significant digits, and a magnitude from 1e-130 to below 1e126".to_owned(),
        };
        let kind = field.kind.name();
        invalid(part, format!("a value in `{part}` does not suit the index field of type {kind}; expected {expected}"))
    })
}

impl IndexQuery {
    /// A client's query.
    pub fn new(index: IndexId, selection: Selection, order: Order, limit: usize) -> IndexQuery {
        IndexQuery {
            index,
            selection,
            order,
            limit,
            shards: Vec::new(),
        }
    }

    /// The shard for which the query waits, if it must wait.
    pub(crate) fn first_shard(&self) -> ShardId {
        let keyspace = self.index.keyspace;
        self.shards
            .first()
            .copied()
            .unwrap_or(ShardId { keyspace, index: 0 })
    }
}

impl IndexPage {
    /// Builds a page from all rows of `range` before the position `next`. It omits any other rows, and those that exceed a page's limits.
    pub(crate) fn assemble(
        keyspace: KeyspaceId,
        mut rows: Vec<IndexedRow>,
        mut next: Option<Bytes>,
        range: &KeyRange,
        order: Order,
        limit: usize,
    ) -> IndexPage {
        let passed = range.passed(order, next.as_ref());
        rows.retain(|it| passed.contains(&it.position));
        rows.sort_unstable_by(|a, b| a.position.cmp(&b.position));
        if order.is_descending() {
            rows.reverse();
        }
        let mut bytes = 0;
        let fits = |it: &&IndexedRow| {
            let has_room = bytes < SCAN_BYTES_MAX;
            bytes += it.position.len() + it.row.found.size();
            has_room
        };
        let kept = rows.iter().take(limit).take_while(fits).count();
        if let Some(surplus) = rows.get(kept) {
            next = Some(order.position_of(&surplus.position));
        }
        rows.truncate(kept);
        IndexPage {
            keyspace,
            rows,
            next,
        }
    }
}

impl Encode for IndexQuery {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.index);
        out.bytes(&self.selection.matched);
        out.option(self.selection.partition.as_ref());
        out.put(&self.selection.range);
        out.put(&self.order);
        out.number(self.limit as u64);
        out.list(self.shards.iter().copied());
    }
    fn decode(input: &mut Decoder) -> Decoded<IndexQuery> {
        Ok(IndexQuery {
            index: input.get()?,
            selection: Selection {
                matched: input.bytes("match values")?,
                partition: input.option()?,
                range: input.get()?,
            },
            order: input.get()?,
            limit: input.small("limit")?,
            shards: input.list("shards")?,
        })
    }
}

impl Encode for IndexedRow {
    fn encode(&self, out: &mut Encoder) {
        out.bytes(&self.position);
        out.put(&self.row.row);
        out.option(match &self.row.found {
            Found::Value(value) => Some(value),
            _ => None,
        });
        out.bytes(&self.row.etag);
        out.put(&self.row.expires_at);
    }
    fn decode(input: &mut Decoder) -> Decoded<IndexedRow> {
        Ok(IndexedRow {
            position: input.bytes("position")?,
            row: ScannedRow {
                row: input.get()?,
                found: input.option()?.map_or(Found::Nothing, Found::Value),
                etag: input.bytes("etag")?,
                expires_at: input.get()?,
            },
        })
    }
}

impl Encode for IndexPage {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.keyspace.0.into());
        out.list(self.rows.iter().cloned());
        out.option(self.next.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<IndexPage> {
        Ok(IndexPage {
            keyspace: KeyspaceId(input.small("keyspace")?),
            rows: input.list("rows")?,
            next: input.option()?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(IndexQuery, IndexedRow, IndexPage);
