//! The rows of edge sites: the states that cross the link, and the record that keeps unsent writes in the change history.
//!
//! Requests and replicas use these types. `sites.rs` has the protocol, which sends such requests.

mod states;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

pub(crate) use self::states::is_hub;
pub use self::states::{Copied, CounterCopy, RowCopy, SiteWriter};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, Row, ShardId};

/// The content of a site's write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Written {
    /// A register's value, or `None` for a delete.
    Register(Option<Bytes>),
    /// The site's totals of increments and decrements after the write.
    Counter((u64, u64)),
}

/// A site's write to one row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteWrite {
    /// The row.
    pub row: Row,
    /// The content.
    pub written: Written,
    /// The timestamp of the log entry, which the rows of an atomic write or a batch write can share.
    pub logged: Hlc,
}

/// A page of a site's writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Unsent {
    /// The writes, oldest first.
    pub writes: Vec<SiteWrite>,
    /// The time up to which the logs were read.
    pub until: Hlc,
    /// Whether more entries are available immediately.
    pub more: bool,
    /// Whether the logs had any entry in this time, even one without a write to upload.
    pub has_entries: bool,
}

/// The key of a register in which a site stores the state of its link.
pub fn link_row(name: &str) -> Row {
    let shard = ShardId {
        keyspace: KeyspaceId::SYSTEM,
        index: 0,
    };
    Row::internal(shard, format!("link/{name}").as_bytes())
}

/// For each keyspace that a site uploads, the time after which the change history must keep all entries, whatever its limits are.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HeldHistory(pub BTreeMap<KeyspaceId, Hlc>);

impl HeldHistory {
    /// The register whose value is the encoded record.
    pub fn row() -> Row {
        link_row("history")
    }
}

impl Encode for HeldHistory {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.0.iter().map(|(id, time)| (u64::from(id.0), *time)));
    }
    fn decode(input: &mut Decoder) -> Decoded<HeldHistory> {
        let keyspace = |number| u16::try_from(number).ok().map(KeyspaceId);
        let held = input.map("held keyspaces", keyspace)?;
        Ok(HeldHistory(BTreeMap::from_iter(held)))
    }
}

/// The keyspaces whose change history a site discards early, as far as it is not held.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DiscardedHistory(pub BTreeSet<KeyspaceId>);

impl DiscardedHistory {
    /// The register whose value is the encoded record.
    pub fn row() -> Row {
        link_row("discarded")
    }
}

impl Encode for DiscardedHistory {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.0.iter().map(|id| u64::from(id.0)));
    }
    fn decode(input: &mut Decoder) -> Decoded<DiscardedHistory> {
        let what = "discarded keyspaces";
        let numbers = input.list::<u64>(what)?;
        let keyspace = |number: &u64| u16::try_from(*number).ok().map(KeyspaceId);
        let keyspaces: Option<BTreeSet<KeyspaceId>> = numbers.iter().map(keyspace).collect();
        keyspaces
            .filter(|_| numbers.is_sorted_by(|a, b| a < b))
            .map(DiscardedHistory)
            .ok_or(DecodeError::Malformed { what })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(HeldHistory, DiscardedHistory);
