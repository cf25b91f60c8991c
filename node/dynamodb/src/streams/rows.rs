//! The names and the values of a stream's rows. All of them are internal rows of the table's keyspace, so scans, change streams and
//! backups omit them.
//!
//! | Row | One for each | Native shard | Value |
//! | --- | --- | --- | --- |
//! | Record | Write | The item's | A [`Header`], a line break, and the records in the form of `records.rs` |
//! | Head | Item | The item's | A [`Link`] to the item's newest record row |
//! | Position | Item and region | The item's | A [`Position`] |
//! | Page | Append | The slice's first | A [`Page`] |
//! | Tail | Stream shard | The slice's first | A [`Tail`] |
//! | Lease | Slice of a keyspace, and region | The slice's first | A [`Lease`] |

use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_node::endpoint::{Address, MERGED_ROW_PREFIX};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::digest::digest;
use crate::error::{Error, Result};
use crate::limits::STREAM_RETENTION;
use crate::table::{Stream, Table};

/// The time to live of all rows but tails and leases. A reader that starts at the oldest record has the margin to get ahead of the expiry.
pub(crate) const ROWS_LAST: Duration = STREAM_RETENTION.saturating_add(Duration::from_secs(600));

/// The time to live of a tail, which must outlast any pause between two writes. It only removes the tails of deleted streams.
pub(super) const TAIL_LASTS: Duration = Duration::from_secs(5 * 365 * 24 * 3600);

/// The entries of a page. Sequence numbers depend on this number.
pub(crate) const PAGE_ENTRIES_MAX: usize = 1000;

/// More pages than a shard can get in a millisecond.
const PAGES_PER_MS: u64 = 16;

/// The shards of a stream. Each has a *slice* of the keyspace's shards.
const SLICES_MAX: u32 = 4;

/// The start of the names of all record rows.
pub(super) const RECORD_PREFIX: &[u8] = MERGED_ROW_PREFIX;

/// The number of slices of a keyspace with this many shards.
pub(crate) fn slices(shards: u32) -> u32 {
    shards.min(SLICES_MAX)
}

/// The generation of a table, followed by the creation time of its stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct StreamId(pub(super) u128);

/// A digest of an item's key and its stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct ItemId(pub(super) u128);

/// The time at which a write began, followed by a random number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RecordId(pub(super) u128);

/// A shard within its stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Shard {
    /// The number of the region, if the table is regional.
    pub(crate) region: Option<u8>,
    pub(crate) slice: u8,
}

/// An internal row within its keyspace.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Name {
    shard: u16,
    bytes: Bytes,
}

impl Name {
    fn new(shard: u16, parts: &[&[u8]]) -> Name {
        Name {
            shard,
            bytes: parts.concat().into(),
        }
    }

    pub(super) fn in_keyspace(self, keyspace: &str) -> Address {
        Address::internal(keyspace, self.shard, self.bytes)
    }
}

impl StreamId {
    pub(crate) fn of(table: &Table, stream: &Stream) -> StreamId {
        let generation = digest(&[table.generation.as_bytes()]);
        StreamId(generation << 64 | u128::from(stream.created_ms))
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    pub(crate) fn page(self, shard: Shard, number: u64) -> Name {
        let (stream, number) = (self.0.to_be_bytes(), number.to_be_bytes());
        shard.row(&[b"g", &stream, &shard.region_bytes(), &number])
    }

    pub(crate) fn tail(self, shard: Shard) -> Name {
        shard.row(&[b"t", &self.0.to_be_bytes(), &shard.region_bytes()])
    }
}

impl ItemId {
    pub(super) fn of(stream: StreamId, item: &Address) -> ItemId {
        ItemId(digest(&[&stream.0.to_be_bytes(), &item.key, &item.sort]))
    }

    pub(super) fn head(self, native_shard: u16) -> Name {
        Name::new(native_shard, &[b"h", &self.0.to_be_bytes()])
    }

    pub(super) fn position(self, native_shard: u16, shard: Shard) -> Name {
        let item = self.0.to_be_bytes();
        Name::new(native_shard, &[b"p", &item, &shard.region_bytes()])
    }
}

impl RecordId {
    pub(super) fn new(now_ms: u64) -> RecordId {
        RecordId(u128::from(now_ms) << 64 | u128::from(rand::random::<u64>()))
    }

    pub(super) fn of_name(name: &[u8]) -> Option<RecordId> {
        let bytes = name.strip_prefix(RECORD_PREFIX)?.try_into().ok()?;
        Some(RecordId(u128::from_be_bytes(bytes)))
    }

    /// Whether the row's time to live can have ended.
    pub(crate) fn may_have_expired(self, now_ms: u64) -> bool {
        (self.0 >> 64) as u64 + STREAM_RETENTION.as_millis() as u64 <= now_ms
    }

    pub(crate) fn row(self, native_shard: u16) -> Name {
        Name::new(native_shard, &[RECORD_PREFIX, &self.0.to_be_bytes()])
    }
}

impl Shard {
    fn region_bytes(self) -> [u8; 2] {
        self.region.map_or([0, 0], |it| [1, it])
    }

    fn row(self, parts: &[&[u8]]) -> Name {
        Name::new(self.slice.into(), parts)
    }

    pub(crate) fn lease(self) -> Name {
        self.row(&[b"l", &self.region_bytes()])
    }
}

/// A reference to a record row of the same item.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Link {
    pub(super) id: RecordId,
    pub(super) time: u64,
}

/// The part of a record row that the appender needs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) stream: StreamId,
    pub(super) item: ItemId,
    /// A hybrid clock value from before the write, which is above that of `previous`.
    pub(super) time: u64,
    pub(super) previous: Option<Link>,
    pub(super) regional: Option<RegionalWrite>,
}

/// The facts that resolve conflicts between regions.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct RegionalWrite {
    /// The partition key and the sort key of the item's row, in Base64.
    pub(super) keys: [String; 2],
    /// The digests of the item before and after the write, which are 0 for an absent item.
    pub(super) old: u64,
    pub(super) new: u64,
    /// Whether the write changed nothing in its own region. It can still replace the write of another region.
    pub(super) is_silent: bool,
}

impl RegionalWrite {
    pub(super) fn address(&self, keyspace: &str) -> Result<Address> {
        let [key, sort] = self.keys.each_ref().map(|it| BASE64_STANDARD.decode(it));
        let (key, sort) = (
            key.map_err(Error::internal)?,
            sort.map_err(Error::internal)?,
        );
        Ok(Address::new(keyspace, key.into(), sort.into()))
    }
}

impl Header {
    pub(super) fn time_ms(&self) -> u64 {
        Hlc(self.time).ms()
    }

    /// Builds the value of a record row.
    pub(super) fn followed_by(&self, records: &[u8]) -> Result<Bytes> {
        Ok([&encode(self)?[..], b"\n", records].concat().into())
    }

    pub(super) fn of(value: &[u8]) -> Result<Header> {
        decode(split(value).0)
    }
}

/// The time of the write in Unix milliseconds, from the value of a record row.
pub(crate) fn written_ms_of(value: &[u8]) -> Result<u64> {
    Ok(Header::of(value)?.time_ms())
}

/// The packed records in the value of a record row.
pub(crate) fn records_of(value: &[u8]) -> &[u8] {
    split(value).1
}

fn split(value: &[u8]) -> (&[u8], &[u8]) {
    memchr::memchr(b'\n', value).map_or((value, &[]), |at| (&value[..at], &value[at + 1..]))
}

/// How far the records of an item have been appended.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// The highest time of an appended record.
    pub(super) time: u64,
    /// In a regional table, the last appended record and the digest of its new item.
    pub(super) last: Option<(RecordId, u64)>,
    /// In a regional table, the newest version of the item that an append has seen.
    pub(super) seen: Stamp,
    /// Whether the record of that version has been appended.
    pub(super) is_settled: bool,
}

/// The start of an item's etag, which orders the versions of a regional item: the hybrid clock value, and then the transaction's number.
/// The default is a row that was never written, or whose tombstone was collected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(super) struct Stamp {
    pub(super) time: u64,
    pub(super) transaction: Option<u64>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Page {
    pub(crate) appended_ms: u64,
    pub(crate) entries: Vec<Entry>,
}

/// A record row in a page.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) native_shard: u16,
    pub(crate) id: RecordId,
    pub(crate) bytes: usize,
    /// The time from which readers of the table can have seen the write.
    pub(crate) visible_ms: u64,
    /// The item's previous entry, if the writer had not seen that write. Its new item is then this entry's old item.
    pub(crate) replaces: Option<RecordId>,
}

/// The numbers of a shard's pages. The first pages expire.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Tail {
    pub(crate) first: u64,
    pub(crate) next: u64,
    pub(crate) appended_ms: u64,
}

impl Tail {
    /// The numbers begin at the present time. A position from before a restore is then below all pages, and reports the loss.
    pub(crate) fn starting_at(now_ms: u64) -> Tail {
        Tail {
            first: now_ms * PAGES_PER_MS,
            next: now_ms * PAGES_PER_MS,
            appended_ms: now_ms,
        }
    }
}

/// The right to append the records of one slice, and the progress of that work.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(super) renewed_ms: u64,
    pub(crate) progress: Progress,
}

/// A point in the native change stream before which all records have been appended.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// `None` before the first read.
    pub(super) cursor: Option<String>,
    /// A second read, for the records before `cursor` that may have been missed.
    pub(super) search: Option<Search>,
    /// The times up to which the writes of all regions, and of some region, are complete.
    pub(crate) oldest_ms: u64,
    pub(crate) newest_ms: u64,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) enum Search {
    /// List all record rows.
    Start,
    From(String),
}

pub(super) fn encode(value: &impl Serialize) -> Result<Bytes> {
    let json = serde_json::to_vec(value).map_err(Error::internal)?;
    Ok(json.into())
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Result<T> {
    serde_json::from_slice(value).map_err(|error| {
        Error::internal(format!(
            "cannot decode a row of a table's stream: {error}; if a later version wrote it, upgrade this node"
        ))
    })
}

/// Decodes the value of a row that may be absent.
pub(crate) fn decode_row<T: DeserializeOwned>(value: Option<&Bytes>) -> Result<Option<T>> {
    value.map(|it| decode(it)).transpose()
}
