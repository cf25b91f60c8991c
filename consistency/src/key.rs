//! The IDs of nodes, regions, keyspaces and shards, and the storage keys of rows.
//!
//! A [`Row`] is the unit of storage, of strong operations and of the changes in a log entry. A register or a counter is
//! one row. A set has one row per element, and a map has one row per field (`key/field.rs`). The bytes of a [`Row`] are
//! its storage key:
//!
//! ```text
//! keyspace u16 BE | shard u16 BE | partition key | 00 01 | sort key | 00 01 [ element ]
//! ```
//!
//! A `00` byte inside the partition key or sort key is escaped as `00 ff`. Byte order therefore equals the order of
//! (partition key, sort key, element), and a row is never a prefix of a row with a different key.
//!
//! An [internal row](Row::internal) has an empty partition key, which no client can use. Internal rows sort first in their shard.
//!
//! The shard number `ffff` has no rows. It holds the keyspace's index entries (`index.rs`).
//!
//! `key/range.rs` turns the bounds of a query into a range of storage keys. `key/endpoint.rs` names the internal rows of endpoints.

use bytes::{BufMut, Bytes, BytesMut};

use crate::limits::{ELEMENT_BYTES_MAX, KEY_BYTES_MAX};

mod endpoint;
mod field;
mod map;
mod range;

pub(crate) use endpoint::KEY_PREFIX as ENDPOINT_KEY_PREFIX;
pub use field::{Field, FieldType};
pub(crate) use map::RowMap;
pub use range::{Bounds, KeyRange, Order};

/// The ID of a node, which is one process with one data directory. The topology assigns the ID, which is unique in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct NodeId(pub u16);

/// The ID of a region, which is a group of nodes in one location. The ID is the region's position in the topology.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct RegionId(pub u8);

/// A keyspace. Its number is its position in the topology.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct KeyspaceId(pub u16);

impl KeyspaceId {
    /// The keyspace in which a cluster stores its own settings. Topology files do not list it. See
    /// [`crate::topology::Topology::system`].
    pub const SYSTEM: KeyspaceId = KeyspaceId(u16::MAX - 1);
}

/// The first eight bytes of a hash of the cluster's ID. Every peer message and token contains it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// Hashes a cluster's textual ID.
    pub fn of(id: &str) -> ClusterId {
        ClusterId(xxhash_rust::xxh3::xxh3_64(id.as_bytes()))
    }
}

/// A shard: the rows of one keyspace whose partition keys hash to the same index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct ShardId {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The shard's index, below the keyspace's shard count.
    pub index: u16,
}

/// The ID that the core's caller assigns to a client request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct OpId(pub u64);

/// The reason why a key is invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    /// The partition key is empty.
    #[error("the key is empty")]
    Empty,
    /// The partition key and sort key together exceed the size limit.
    #[error("the key is {bytes} bytes long, at most {KEY_BYTES_MAX} are allowed")]
    KeyTooLong {
        /// The actual size.
        bytes: usize,
    },
    /// The set element exceeds the size limit.
    #[error(
        "the element, with its field, is {bytes} bytes long, at most {ELEMENT_BYTES_MAX} are allowed"
    )]
    ElementTooLong {
        /// The actual size.
        bytes: usize,
    },
}

/// The storage key of one row. Rows sort in the byte order of their keys.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Row(Bytes);

/// The decoded parts of a row's key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowParts {
    /// The partition key, which determines the shard.
    pub partition: Bytes,
    /// The sort key, which orders the rows within a partition key. Empty if the caller gave none.
    pub sort: Bytes,
    /// For a row of a set, the element. For a row of a map, the field as encoded by [`Field::encode`].
    pub element: Option<Bytes>,
}

const HEAD: usize = 4;
const END: [u8; 2] = [0, 1];

/// The stored parts of a row's key: the escaped partition key, the escaped sort key and the element.
type RowNameParts<'a> = (&'a [u8], &'a [u8], Option<&'a [u8]>);

impl Row {
    /// Sorts before all rows. It is not a valid row itself.
    pub(crate) const FIRST: Row = Row(Bytes::new());

    /// Builds the key of a row in `keyspace`, which has `shards` shards.
    ///
    /// # Errors
    /// [`KeyError`] if the partition key is empty, or if a part exceeds its size limit.
    pub fn new(
        keyspace: KeyspaceId,
        shards: u16,
        partition: &[u8],
        sort: &[u8],
        element: Option<&[u8]>,
    ) -> Result<Row, KeyError> {
        if partition.is_empty() {
            return Err(KeyError::Empty);
        }
        let bytes = partition.len() + sort.len();
        if bytes > KEY_BYTES_MAX {
            return Err(KeyError::KeyTooLong { bytes });
        }
        if let Some(element) = element.filter(|e| e.len() > ELEMENT_BYTES_MAX) {
            return Err(KeyError::ElementTooLong {
                bytes: element.len(),
            });
        }
        let mut out = BytesMut::with_capacity(HEAD + bytes + 8 + element.map_or(0, <[u8]>::len));
        out.put_slice(&shard_of(keyspace, shards, partition).prefix());
        escape(&mut out, partition);
        escape(&mut out, sort);
        if let Some(element) = element {
            out.put_u8(b'e');
            out.put_slice(element);
        }
        Ok(Row(out.freeze()))
    }

    /// Builds the key of an *internal row*: a register in which Hansa stores its own copy of a keyspace's data. An example is a change that
    /// a change stream consumer has failed to process and will retry. `name` must not be empty.
    ///
    /// An internal row is replicated, rebalanced and deleted with its shard, and is restricted to the same regions. It is a register
    /// regardless of the keyspace's type, and the keyspace's time to live does not apply to it. Scans, change streams and backups omit it.
    pub fn internal(shard: ShardId, name: &[u8]) -> Row {
        let mut out = BytesMut::from(&shard.prefix()[..]);
        escape(&mut out, b"");
        escape(&mut out, name);
        Row(out.freeze())
    }

    /// Whether this is an [internal row](Row::internal).
    pub fn is_internal(&self) -> bool {
        self.0.get(HEAD..).is_some_and(|it| it.starts_with(&END))
    }

    /// Whether this is an internal row whose name starts with these bytes.
    pub(crate) fn is_internal_with_prefix(&self, prefix: &[u8]) -> bool {
        let start = Row::internal(self.shard(), prefix).0;
        self.0.starts_with(&start[..start.len() - END.len()])
    }

    /// Wraps a storage key from a message or the store. Returns `None` if the bytes are not a valid row key.
    pub fn from_bytes(bytes: Bytes) -> Option<Row> {
        let row = Row(bytes);
        row.split().is_some().then_some(row)
    }

    /// The storage key.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// Copies the key into an allocation of its own. A clone can be a slice that keeps a whole message or storage block allocated.
    pub(crate) fn detached(&self) -> Row {
        Row(Bytes::copy_from_slice(&self.0))
    }

    /// The shard the row belongs to.
    pub fn shard(&self) -> ShardId {
        let at = |i: usize| u16::from_be_bytes([self.0[i], self.0[i + 1]]);
        ShardId {
            keyspace: KeyspaceId(at(0)),
            index: at(2),
        }
    }

    /// Decodes the key into its parts. Returns `None` for an internal row or an invalid key.
    pub fn parts(&self) -> Option<RowParts> {
        let (partition, sort, element) = self.split().filter(|_| !self.is_internal())?;
        Some(RowParts {
            partition: unescape(partition),
            sort: unescape(sort),
            element: element.map(Bytes::copy_from_slice),
        })
    }

    /// Whether the row is an element of a set or a field of a map.
    pub fn has_element(&self) -> bool {
        matches!(self.split(), Some((_, _, Some(_))))
    }

    /// The map field that the row stores, or `None` if the row is not a field.
    pub fn field(&self) -> Option<Field> {
        Field::decode(self.split()?.2?)
    }

    /// Splits the key into the escaped partition key, the escaped sort key and the element. It does not copy, because it runs for every
    /// key that comes from a peer or the store.
    fn split(&self) -> Option<RowNameParts<'_>> {
        if is_index_entry(&self.0) {
            return None;
        }
        let (partition, rest) = escaped(self.0.get(HEAD..)?)?;
        let (sort, rest) = escaped(rest)?;
        let element = match rest.split_first() {
            None => None,
            Some((b'e', element)) => Some(element),
            Some(_) => return None,
        };
        let is_valid = !partition.is_empty() || (!sort.is_empty() && element.is_none());
        is_valid.then_some((partition, sort, element))
    }

    /// The first storage key after this row's elements or fields, at which a scan of a set or a map ends.
    pub fn elements_end(&self) -> Bytes {
        let mut end = BytesMut::from(&self.0[..]);
        end.put_u8(b'e' + 1);
        end.freeze()
    }
}

impl std::fmt::Debug for Row {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Keys may contain personal data, so logs identify a row only by its shard and a hash.
        let shard = self.shard();
        let hash = xxhash_rust::xxh3::xxh3_64(&self.0) as u32;
        write!(f, "{}/{}#{hash:08x}", shard.keyspace.0, shard.index)
    }
}

impl ShardId {
    /// The prefix of the storage keys of a keyspace's index entries. It follows all shards, because a keyspace has fewer shards.
    pub fn index_entries(keyspace: KeyspaceId) -> ShardId {
        ShardId {
            keyspace,
            index: u16::MAX,
        }
    }

    /// The range of all possible shard IDs of a keyspace.
    pub fn all_of(keyspace: KeyspaceId) -> std::ops::RangeInclusive<ShardId> {
        let at = |index| ShardId { keyspace, index };
        at(0)..=at(u16::MAX)
    }

    /// The first four bytes of every storage key in this shard.
    pub fn prefix(self) -> [u8; HEAD] {
        let ([a, b], [c, d]) = (self.keyspace.0.to_be_bytes(), self.index.to_be_bytes());
        [a, b, c, d]
    }

    /// The first storage key after this shard, or `None` for the last possible shard.
    pub fn end(self) -> Option<[u8; HEAD]> {
        u32::from_be_bytes(self.prefix())
            .checked_add(1)
            .map(u32::to_be_bytes)
    }

    /// Whether an ascending scan that continues at the storage key `next` has passed this shard.
    pub(crate) fn is_before(self, next: &[u8]) -> bool {
        self.end().is_some_and(|end| end[..] <= *next)
    }

    /// A storage key that is above this shard's [internal rows](Row::internal), and below all of its other rows.
    pub fn internal_rows_end(self) -> Bytes {
        [&self.prefix()[..], &[END[0], END[1] + 1]].concat().into()
    }
}

/// Whether a storage key in the column family of rows belongs to an index entry instead of a row.
pub fn is_index_entry(key: &[u8]) -> bool {
    key.get(2..HEAD) == Some(&[0xff, 0xff])
}

/// If a storage key belongs to an internal row, returns the key at which the internal rows of its shard end.
pub(crate) fn skip_internal_rows(key: &[u8]) -> Option<Bytes> {
    let is_internal = key.get(HEAD..)?.starts_with(&END);
    let row = is_internal.then(|| Row(Bytes::copy_from_slice(key)))?;
    Some(row.shard().internal_rows_end())
}

/// The shard that holds a partition key. The hash function is part of the stored format, and must not change.
pub fn shard_of(keyspace: KeyspaceId, shards: u16, partition: &[u8]) -> ShardId {
    let hash = xxhash_rust::xxh3::xxh3_64(partition);
    ShardId {
        keyspace,
        index: (hash % u64::from(shards.max(1))) as u16,
    }
}

/// The storage key prefix of the rows that have this partition key and a sort key that starts with `sort`.
pub fn sort_prefix(keyspace: KeyspaceId, shards: u16, partition: &[u8], sort: &[u8]) -> Bytes {
    let mut out = BytesMut::new();
    out.put_slice(&shard_of(keyspace, shards, partition).prefix());
    escape(&mut out, partition);
    escape_open(&mut out, sort);
    out.freeze()
}

/// The storage key prefix of all rows of a shard whose partition keys start with `partition`.
pub fn key_prefix(shard: ShardId, partition: &[u8]) -> Bytes {
    let mut out = BytesMut::from(&shard.prefix()[..]);
    escape_open(&mut out, partition);
    out.freeze()
}

/// The prefix that a storage key shares with all rows of its partition key. Returns `None` if the key is invalid.
pub fn partition_prefix(key: &[u8]) -> Option<&[u8]> {
    let (partition, _) = escaped(key.get(HEAD..)?)?;
    key.get(..HEAD + partition.len() + END.len())
}

/// The smallest byte string above everything that starts with `prefix`, or `None` when there is none.
pub fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|&b| b != 0xff)?;
    let mut end = BytesMut::from(&prefix[..=last]);
    end[last] += 1;
    Some(end.freeze())
}

fn escape_open(out: &mut BytesMut, part: &[u8]) {
    for piece in part.split_inclusive(|byte| *byte == 0) {
        out.put_slice(piece);
        if piece.ends_with(&[0]) {
            out.put_u8(0xff);
        }
    }
}

pub(crate) fn escape(out: &mut BytesMut, part: &[u8]) {
    escape_open(out, part);
    out.put_slice(&END);
}

/// Splits off the first escaped part. Returns the part without its terminator, and the bytes after the terminator.
pub(crate) fn escaped(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut from = 0;
    loop {
        let zero = from + bytes.get(from..)?.iter().position(|byte| *byte == 0)?;
        match bytes.get(zero + 1)? {
            0xff => from = zero + 2,
            1 => return Some((&bytes[..zero], &bytes[zero + 2..])),
            _ => return None,
        }
    }
}

/// Unescapes a part that has no terminator.
fn unescape(part: &[u8]) -> Bytes {
    let mut out = Vec::with_capacity(part.len());
    let mut after_zero = false;
    for byte in part {
        if !after_zero {
            out.push(*byte);
        }
        after_zero = *byte == 0 && !after_zero;
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn row(partition: &[u8], sort: &[u8], element: Option<&[u8]>) -> Row {
        Row::new(KeyspaceId(3), 64, partition, sort, element).unwrap()
    }

    #[test]
    fn empty_and_oversized_keys_are_rejected() {
        let long = vec![7; KEY_BYTES_MAX + 1];
        assert_eq!(
            Row::new(KeyspaceId(0), 1, b"", b"", None),
            Err(KeyError::Empty)
        );
        assert_eq!(
            Row::new(KeyspaceId(0), 1, &long, b"", None),
            Err(KeyError::KeyTooLong {
                bytes: KEY_BYTES_MAX + 1
            })
        );
        assert!(Row::new(KeyspaceId(0), 1, &long[1..], b"", None).is_ok());
    }

    #[test]
    fn internal_rows_decode_but_have_no_client_key() {
        let shard = row(b"a", b"", None).shard();
        let internal = Row::internal(shard, b"name");
        assert_eq!(
            Row::from_bytes(internal.as_bytes().clone()),
            Some(internal.clone())
        );
        assert!(internal.is_internal());
        assert_eq!((internal.shard(), internal.parts()), (shard, None));
        assert!(!row(&END, b"name", None).is_internal());
        assert!(*Row::internal(shard, &[0xff; 9]).as_bytes() < shard.internal_rows_end());
        assert!(shard.internal_rows_end() < key_prefix(shard, &[0]));
    }

    proptest! {
        #[test]
        fn row_key_parts_round_trip(p in proptest::collection::vec(0u8..4, 1..8), s in proptest::collection::vec(0u8..4, 0..8), e in proptest::option::of(proptest::collection::vec(0u8..4, 0..6))) {
            let row = row(&p, &s, e.as_deref());
            let parts = row.parts().unwrap();
            prop_assert_eq!(&parts.partition[..], &p[..]);
            prop_assert_eq!(&parts.sort[..], &s[..]);
            prop_assert_eq!(parts.element.as_deref(), e.as_deref());
            prop_assert_eq!(Row::from_bytes(row.as_bytes().clone()), Some(row));
        }

        #[test]
        fn byte_order_is_key_order(p in proptest::collection::vec(0u8..3, 1..4), a in proptest::collection::vec(0u8..3, 0..5), b in proptest::collection::vec(0u8..3, 0..5)) {
            prop_assert_eq!(row(&p, &a, None).cmp(&row(&p, &b, None)), a.cmp(&b));
            prop_assert_eq!(row(&p, b"", Some(&a)).cmp(&row(&p, b"", Some(&b))), a.cmp(&b));
        }

        #[test]
        fn rows_share_a_partition_prefix_only_within_one_partition_key(p in proptest::collection::vec(0u8..3, 1..4), q in proptest::collection::vec(0u8..3, 1..4), s in proptest::collection::vec(0u8..3, 0..4)) {
            let (one, other) = (row(&p, b"", None), row(&q, &s, Some(b"e")));
            let alike = partition_prefix(one.as_bytes()) == partition_prefix(other.as_bytes());
            prop_assert_eq!(alike, p == q);
        }

        #[test]
        fn parsing_a_damaged_row_key_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..24)) {
            let _ = partition_prefix(&bytes);
            let _ = Row::from_bytes(Bytes::from(bytes));
        }
    }
}
