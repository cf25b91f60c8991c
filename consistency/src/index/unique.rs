//! The *owner rows* of unique indexes.
//!
//! An owner row is an internal register. It is named after a hash of some `match` fields, and contains the storage key of the row that
//! has those fields. If a row has a unique value, the owner row of that value names the row. The reverse need not hold, because the row
//! may have expired or been restored. `transaction/coordinator/uniqueness.rs` maintains the owner rows.
//!
//! ```text
//! name = 00 "unique" | index number u32 | hash of the match fields u128
//! ```

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use siphasher::sip128::SipHasher24;

use super::{Index, IndexQuery, POSITION, Selection, Source};
use crate::clock::Hlc;
use crate::key::{KeyRange, Order, Row, ShardId};
use crate::limits::TTL_MS_MAX;
use crate::limits::indexes::{JSON_DEPTH_MAX, OWNER_MARGIN_MS};

/// An index in which no two rows may have equal `match` fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UniqueIndex {
    /// The name, for error messages.
    pub name: String,
    /// The definition. Its keyspace must be a register keyspace that accepts only strong writes.
    pub index: Index,
    /// The key of the hash, which is the same on all nodes. It is random, so that clients cannot choose values that collide.
    pub salt: (u64, u64),
    /// The number of the keyspace's shards.
    pub shards: u16,
    /// The keyspace's default time to live.
    pub default_ttl: Option<Duration>,
    /// Whether a write is rejected if its value is not valid JSON. Otherwise, the index does not include such a value.
    pub requires_json: bool,
    /// Whether a write is rejected if a field has a wrong type. Otherwise, the index does not include such a value.
    pub requires_types: bool,
    /// Whether duplicates have been found, and no later check has ended without any. An owner row then names only one of a value's rows.
    pub has_duplicates: bool,
}

impl UniqueIndex {
    /// Whether the row can be in the index.
    pub fn covers(&self, row: &Row) -> bool {
        let has_prefix = |it: &Bytes| it.starts_with(&self.index.key_prefix);
        row.shard().keyspace == self.index.id.keyspace
            && row.parts().is_some_and(|it| has_prefix(&it.partition))
    }

    /// Why the index rejects a value, as the rest of a sentence that starts with "the value".
    pub(crate) fn violation(&self, row: &Row, value: &[u8]) -> Option<String> {
        let name = &self.name;
        if !(self.requires_json || self.requires_types) || !self.covers(row) {
            return None;
        }
        if self.requires_json && self.index.is_invalid_json(row, value) {
            return Some(format!(
                "is not valid JSON, which the unique index `{name}` requires, so nothing was written; JSON has no NaN or Infinity, must \
                 be valid Unicode, and can be nested {JSON_DEPTH_MAX} levels deep"
            ));
        }
        let field = self
            .requires_types
            .then(|| self.index.wrongly_typed_field(row, value))??;
        let source = match &field.source {
            Source::Json(pointer) => pointer,
            Source::Value => "value",
            Source::Key => "key",
            Source::Sort => "sort",
        };
        Some(format!(
            "does not fit the unique index `{name}`, so nothing was written: the field `{source}` must have the type {}, and be \
             within the size limit of indexed fields",
            field.kind.name()
        ))
    }

    /// The owner row for a value of `row`, or `None` if the index does not include that value.
    pub fn owner_of(&self, row: &Row, value: Option<&Bytes>) -> Option<Row> {
        let id = self.index.id;
        let value = value.filter(|_| row.shard().keyspace == id.keyspace)?;
        let matched = self.index.key_of(row, value)?.matched;
        let hasher = SipHasher24::new_with_keys(self.salt.0, self.salt.1);
        let hash = hasher.hash(&matched).as_u128();
        let shard = ShardId {
            keyspace: id.keyspace,
            index: (hash % u128::from(self.shards)) as u16,
        };
        Some(owner_row(shard, id.number, hash))
    }

    /// A query for the first row that has the same unique value as this row, or `None` if the index does not include the value.
    pub fn first_with_value_of(&self, row: &Row, value: &Bytes) -> Option<IndexQuery> {
        let selection = Selection {
            matched: self.index.key_of(row, value)?.matched,
            partition: None,
            range: KeyRange::new(
                Bytes::from_static(&[POSITION]),
                Bytes::from_static(&[POSITION + 1]),
            ),
        };
        Some(IndexQuery::new(
            self.index.id,
            selection,
            Order::Ascending,
            1,
        ))
    }
}

fn owner_row(shard: ShardId, number: u32, hash: u128) -> Row {
    let name = [&b"\0unique"[..], &number.to_be_bytes(), &hash.to_be_bytes()];
    Row::internal(shard, &name.concat())
}

/// The storage keys of a shard's owner rows in the indexes with these numbers.
pub fn owner_range(shard: ShardId, numbers: Range<u32>) -> Range<Bytes> {
    let first = |number| owner_row(shard, number, 0).as_bytes().clone();
    first(numbers.start)..first(numbers.end)
}

/// The time to live of an owner row, given that of its row. `None` means that a row never expires.
pub(crate) fn owner_ttl(row: Option<Duration>) -> Option<Duration> {
    let ttl = row? + Duration::from_millis(OWNER_MARGIN_MS);
    (ttl <= Duration::from_millis(TTL_MS_MAX)).then_some(ttl)
}

/// The remaining life of a value at the time `now`, or `None` if the value never expires.
pub(crate) fn time_to_live(expires_at: Hlc, now: Hlc) -> Option<Duration> {
    let left = Duration::from_millis(expires_at.ms().saturating_sub(now.ms()));
    (expires_at != Hlc::ZERO).then_some(left)
}
