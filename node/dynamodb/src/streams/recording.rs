//! The rows that a write adds to its transaction if its table has a stream.
//!
//! A stream from stored format 4 is *logged*: each write replaces one ordinary row of the item, and readers follow those rows in the native
//! change stream. Such a stream switches to pages at the time in its definition.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use hansa_consistency::transaction::{Observed, Write};
use hansa_node::endpoint::{Access, Address, LocalNode};

use super::rows::{
    Header, ItemId, Link, ROWS_LAST, RecordId, RegionalWrite, StreamId, decode_row, encode,
};
use crate::digest::digest;
use crate::error::Result;
use crate::future_times::CLOCK_MARGIN_MS;
use crate::limits::{REQUEST_WITHIN, STREAM_RETENTION};
use crate::records;
use crate::table::Table;

/// The change of an item that a transaction records.
pub(crate) struct Recorded<'a> {
    /// The stored values of the item.
    pub(crate) old: Option<&'a Bytes>,
    pub(crate) new: Option<&'a Bytes>,
    /// The JSON of one or more records.
    pub(crate) json: Vec<u8>,
    /// Whether the write only overrides other regions.
    pub(crate) is_silent: bool,
}

/// The stream's rows for one item in one transaction.
#[derive(Default)]
pub(crate) struct Recording {
    logged: Option<Address>,
    paged: Option<Paged>,
}

struct Paged {
    node: LocalNode,
    from_ms: u64,
    address: Address,
    is_regional: bool,
    stream: StreamId,
    item: ItemId,
    native_shard: u16,
    id: RecordId,
}

impl Recording {
    /// Has no rows if the table has no stream.
    pub(crate) fn new(node: &LocalNode, table: &Table, address: &Address) -> Result<Recording> {
        let (Some(stream), now_ms) = (table.enabled_stream(), node.now_ms()) else {
            return Ok(Recording::default());
        };
        let (mut recording, from_ms) = (Recording::default(), stream.paged_from_ms);
        if from_ms.is_none_or(|it| now_ms < it + CLOCK_MARGIN_MS) {
            recording.logged = table.stream_address(address, &node.cluster());
        }
        let ends_by_ms = now_ms + REQUEST_WITHIN.as_millis() as u64 + CLOCK_MARGIN_MS;
        if let Some(from_ms) = from_ms.filter(|it| *it <= ends_by_ms) {
            let stream = StreamId::of(table, stream);
            recording.paged = Some(Paged {
                node: node.clone(),
                from_ms,
                address: address.clone(),
                is_regional: table.is_regional,
                stream,
                item: ItemId::of(stream, address),
                native_shard: node.shard_of(&address.keyspace, &address.key)?,
                id: RecordId::new(now_ms),
            });
        }
        Ok(recording)
    }

    pub(crate) fn len(&self) -> usize {
        2 * usize::from(self.paged.is_some()) + usize::from(self.logged.is_some())
    }

    /// The head and the record row, and then the row of a logged stream.
    pub(crate) fn rows(&self) -> Vec<(Address, Access)> {
        let mut rows = Vec::new();
        if let Some(it) = &self.paged {
            let names = [
                (it.item.head(it.native_shard), Access::Update),
                (it.id.row(it.native_shard), Access::Replace),
            ];
            let keyspace = &it.address.keyspace;
            rows.extend(names.map(|(name, access)| (name.in_keyspace(keyspace), access)));
        }
        rows.extend(self.logged.clone().map(|it| (it, Access::Replace)));
        rows
    }

    /// The writes to [`Recording::rows`], which have these values.
    pub(crate) fn writes(
        &self,
        values: &[Observed],
        change: Option<Recorded<'_>>,
    ) -> Result<Vec<Option<Write>>> {
        let mut writes = vec![None; self.len()];
        let Some(change) = change else {
            return Ok(writes);
        };
        // An item that has a head never returns to the logged stream, whatever the clocks are, because readers finish that stream first.
        let paged = self.paged.as_ref().filter(|it| {
            self.logged.is_none() || values[0].value.is_some() || it.node.now_ms() >= it.from_ms
        });
        if let Some(paged) = paged {
            let [head, record] = paged.values(&values[0], change)?;
            writes[0] = Some(Write::new(Some(head), Some(ROWS_LAST)));
            writes[1] = Some(Write::new(Some(record), Some(ROWS_LAST)));
        } else if let Some(last) = writes.last_mut().filter(|_| !change.is_silent) {
            let packed = records::pack(change.json)?;
            *last = Some(Write::new(Some(packed), Some(STREAM_RETENTION)));
        }
        Ok(writes)
    }
}

impl Paged {
    /// The new values of the head and of the record row.
    fn values(&self, head: &Observed, change: Recorded<'_>) -> Result<[Bytes; 2]> {
        let previous: Option<Link> = decode_row(head.value.as_ref())?;
        let time = self
            .node
            .next_hlc()
            .max(previous.map_or(0, |it| it.time + 1));
        let of_item = |value: Option<&Bytes>| value.map_or(0, |it| digest(&[it]) as u64);
        let header = Header {
            stream: self.stream,
            item: self.item,
            time,
            previous,
            regional: self.is_regional.then(|| RegionalWrite {
                keys: [&self.address.key, &self.address.sort].map(|it| BASE64_STANDARD.encode(it)),
                old: of_item(change.old),
                new: of_item(change.new),
                is_silent: change.is_silent,
            }),
        };
        let record = header.followed_by(&records::pack(change.json)?)?;
        Ok([encode(&Link { id: self.id, time })?, record])
    }
}
