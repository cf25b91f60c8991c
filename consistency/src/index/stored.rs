//! A node's record of one index, and the storage keys of its entries.
//!
//! Two background passes work on an index. The *backfill* adds the entries of the rows that existed before the index. The *sweep* deletes
//! entries that no row has: all entries of a dropped index, and those whose row was lost to damage.

use std::ops::ControlFlow;

use bytes::{BufMut, Bytes, BytesMut};
use siphasher::sip::SipHasher24;

use super::{Index, IndexKey};
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyRange, Row, ShardId, prefix_end};
use crate::layout;
use crate::port::{Damaged, Family, Reader};

/// The bytes of an entry's key before its position: the keyspace, `ff ff`, the index number and the hash.
const ENTRY_HEAD: usize = 16;

/// An index in one node's store.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredIndex {
    /// The definition.
    pub index: Index,
    /// The storage key at which the backfill continues. All rows before it have their entries. `None` after the backfill.
    pub backfill: Option<Bytes>,
    /// The storage key at which the sweep continues, or `None` if no sweep is needed.
    pub sweep: Option<Bytes>,
    /// Whether the index is dropped. Its record is deleted when the sweep ends.
    pub is_dropped: bool,
    /// The key of the hash.
    secret: (u64, u64),
}

impl StoredIndex {
    /// An index that has no entries yet.
    pub(crate) fn new(index: Index, secret: (u64, u64)) -> StoredIndex {
        let mut stored = StoredIndex {
            index,
            backfill: None,
            sweep: None,
            is_dropped: false,
            secret,
        };
        stored.restart_backfill();
        stored
    }

    /// Reads all indexes of a store.
    ///
    /// # Errors
    /// [`Damaged`] if a record is damaged.
    pub fn load_all(reader: &dyn Reader) -> Result<Vec<StoredIndex>, Damaged> {
        let (mut records, end) = (Vec::new(), prefix_end(layout::INDEX));
        reader.scan(
            Family::Meta,
            layout::INDEX,
            end.as_deref(),
            &mut |key, record| {
                records.push((Bytes::copy_from_slice(key), record));
                ControlFlow::Continue(())
            },
        )?;
        let decode = |(key, record): (Bytes, Bytes)| {
            StoredIndex::from_record(&record).map_err(|error| Damaged {
                family: Family::Meta,
                key,
                what: error.to_string(),
            })
        };
        records.into_iter().map(decode).collect()
    }

    /// The storage key of this record.
    pub(crate) fn record_key(&self) -> Bytes {
        layout::index(self.index.id.keyspace, self.index.id.number)
    }

    pub(crate) fn restart_backfill(&mut self) {
        self.backfill = (!self.is_dropped).then(|| self.rows().start().clone());
    }

    pub(crate) fn restart_sweep(&mut self) {
        self.sweep = Some(self.entries().start().clone());
    }

    /// The definition, unless the index is dropped.
    pub(crate) fn live(&self) -> Option<&Index> {
        (!self.is_dropped).then_some(&self.index)
    }

    /// Whether all rows of a shard have their entries. Rows that arrive later get their entries when they are written.
    pub fn is_complete(&self, shard: ShardId) -> bool {
        !self.is_dropped && self.backfill.as_ref().is_none_or(|it| shard.is_before(it))
    }

    /// The storage keys of all rows of the keyspace.
    pub fn rows(&self) -> KeyRange {
        let keyspace = self.index.id.keyspace;
        let start = |shard: ShardId| Bytes::copy_from_slice(&shard.prefix());
        KeyRange::new(
            start(ShardId { keyspace, index: 0 }),
            start(ShardId::index_entries(keyspace)),
        )
    }

    /// The storage keys of all entries.
    pub fn entries(&self) -> KeyRange {
        KeyRange::prefixed(self.entries_prefix(0).freeze())
    }

    /// The storage key of the entry of a row with this value, if the row has an entry.
    pub fn entry_of(&self, row: &Row, value: &[u8]) -> Option<Bytes> {
        Some(self.entry(&self.live()?.key_of(row, value)?))
    }

    /// The row to which an entry refers, or `None` if the key is invalid.
    pub fn row_of(&self, entry: &[u8]) -> Option<Row> {
        self.index.row_at(StoredIndex::position_of(entry))
    }

    pub(crate) fn entry(&self, key: &IndexKey) -> Bytes {
        self.entry_at(&key.matched, &key.position)
    }

    /// The storage keys of the entries with these `match` fields and positions.
    pub(crate) fn entries_at(&self, matched: &[u8], positions: &KeyRange) -> KeyRange {
        KeyRange::new(
            self.entry_at(matched, positions.start()),
            self.entry_at(matched, positions.end()),
        )
    }

    pub(crate) fn position_of(entry: &[u8]) -> &[u8] {
        entry.get(ENTRY_HEAD..).unwrap_or_default()
    }

    fn entry_at(&self, matched: &[u8], position: &[u8]) -> Bytes {
        let hasher = SipHasher24::new_with_keys(self.secret.0, self.secret.1);
        let mut key = self.entries_prefix(position.len());
        key.put_u64(hasher.hash(matched));
        key.put_slice(position);
        key.freeze()
    }

    fn entries_prefix(&self, position_bytes: usize) -> BytesMut {
        let mut key = BytesMut::with_capacity(ENTRY_HEAD + position_bytes);
        key.put_slice(&ShardId::index_entries(self.index.id.keyspace).prefix());
        key.put_u32(self.index.id.number);
        key
    }
}

impl std::fmt::Debug for StoredIndex {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The positions contain keys, which may be personal data.
        f.debug_struct("StoredIndex")
            .field("index", &self.index)
            .field("is_building", &self.backfill.is_some())
            .field("is_sweeping", &self.sweep.is_some())
            .field("is_dropped", &self.is_dropped)
            .finish_non_exhaustive()
    }
}

impl Encode for StoredIndex {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.index);
        out.put(&self.secret);
        out.option(self.backfill.as_ref());
        out.option(self.sweep.as_ref());
        out.bool(self.is_dropped);
    }
    fn decode(input: &mut Decoder) -> Decoded<StoredIndex> {
        Ok(StoredIndex {
            index: input.get()?,
            secret: input.get()?,
            backfill: input.option()?,
            sweep: input.option()?,
            is_dropped: input.bool("dropped")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(StoredIndex);
