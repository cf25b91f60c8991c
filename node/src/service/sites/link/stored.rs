//! The protobuf encodings of the records that a site stores. The core's types document their fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::sites::{self, Format};
use hansa_proto::v1;
use prost::Message as _;

use super::download::PrefixHost;
use super::host::SiteHost;
use crate::service::sites::messages::{Convert, mirror};

#[derive(Clone, PartialEq, prost::Message)]
struct Outbox {
    #[prost(fixed64, tag = "1")]
    site_id: u64,
    #[prost(string, tag = "2")]
    name: String,
    #[prost(bool, tag = "3")]
    is_accepted: bool,
    #[prost(string, optional, tag = "4")]
    diverged: Option<String>,
    #[prost(uint64, tag = "5")]
    next_hlc: u64,
    #[prost(btree_map = "string, message", tag = "6")]
    lanes: BTreeMap<String, Lane>,
    #[prost(bool, tag = "7")]
    has_time_gone_back: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Lane {
    #[prost(uint32, tag = "1")]
    instance: u32,
    #[prost(uint64, tag = "2")]
    until: u64,
    #[prost(fixed64, repeated, tag = "3")]
    pages: Vec<u64>,
    #[prost(uint32, tag = "4")]
    chunks: u32,
    #[prost(uint64, tag = "5")]
    pending_bytes: u64,
    #[prost(message, repeated, tag = "6")]
    held: Vec<HeldPage>,
    #[prost(message, required, tag = "7")]
    lineage: Lineage,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct HeldPage {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(uint32, tag = "2")]
    chunks: u32,
    #[prost(uint64, tag = "3")]
    bytes: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Epoch {
    #[prost(uint32, tag = "1")]
    number: u32,
    #[prost(string, tag = "2")]
    cluster: String,
    #[prost(fixed64, tag = "3")]
    id: u64,
    #[prost(uint64, tag = "4")]
    since_ms: u64,
    #[prost(uint64, tag = "6")]
    base: u64,
    #[prost(bool, tag = "7")]
    is_resumed: bool,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Ack {
    #[prost(uint32, tag = "1")]
    epoch: u32,
    #[prost(uint64, tag = "2")]
    ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Lineage {
    #[prost(message, repeated, tag = "1")]
    epochs: Vec<Epoch>,
    #[prost(uint64, tag = "2")]
    first: u64,
    #[prost(uint64, tag = "3")]
    next: u64,
    #[prost(uint64, tag = "4")]
    lacking: u64,
    #[prost(uint64, tag = "5")]
    deleted: u64,
    #[prost(uint64, tag = "6")]
    bytes: u64,
    #[prost(uint64, tag = "7")]
    oldest_ms: u64,
    #[prost(message, repeated, tag = "8")]
    discarded: Vec<Ack>,
    #[prost(string, tag = "9")]
    warning: String,
    #[prost(uint64, tag = "10")]
    warned_ms: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct KeptPage {
    #[prost(message, repeated, tag = "1")]
    acks: Vec<Ack>,
    #[prost(uint64, tag = "2")]
    bytes: u64,
    #[prost(message, optional, tag = "3")]
    page: Option<v1::UploadPage>,
    #[prost(uint32, tag = "4")]
    chunks: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct StoredPosition {
    #[prost(string, tag = "1")]
    cursor: String,
    #[prost(uint64, tag = "2")]
    reload_began: u64,
    #[prost(bool, tag = "3")]
    is_listing: bool,
    #[prost(sint64, tag = "4")]
    clock_offset_ms: i64,
    #[prost(bool, tag = "5")]
    has_expiry: bool,
    #[prost(bool, tag = "6")]
    has_loaded: bool,
    #[prost(uint64, tag = "7")]
    complete_ms: u64,
    #[prost(fixed64, tag = "8")]
    hub_keyspace_id: u64,
}

mirror!(
    StoredPosition,
    sites::Position,
    [
        cursor,
        reload_began,
        is_listing,
        clock_offset_ms,
        has_expiry,
        has_loaded,
        complete_ms,
        hub_keyspace_id
    ],
    []
);
mirror!(
    Outbox,
    sites::Outbox,
    [
        site_id,
        name,
        is_accepted,
        diverged,
        next_hlc,
        has_time_gone_back
    ],
    [lanes]
);
mirror!(
    Lane,
    sites::Lane,
    [instance, until, pages, chunks, pending_bytes],
    [held, lineage]
);
mirror!(HeldPage, sites::HeldPage, [number, chunks, bytes], []);
mirror!(
    Epoch,
    sites::Epoch,
    [number, cluster, id, since_ms, base, is_resumed],
    []
);
mirror!(Ack, sites::Ack, [epoch, ms], []);
mirror!(
    Lineage,
    sites::Lineage,
    [
        first, next, lacking, deleted, bytes, oldest_ms, warning, warned_ms
    ],
    [epochs, discarded]
);
mirror!(KeptPage, sites::KeptPage, [bytes, chunks], [acks, page]);

/// Stores a type of the core as a protobuf message.
macro_rules! stored_as {
    ($host:ty, $core:ty, $message:ty) => {
        impl Format<$core> for $host {
            fn encode(&self, value: &$core) -> Bytes {
                let message: $message = value.clone().convert();
                message.encode_to_vec().into()
            }

            fn decode(&self, bytes: Bytes) -> Result<$core, String> {
                let message = <$message>::decode(bytes).map_err(|it| it.to_string())?;
                Ok(message.convert())
            }
        }
    };
}

stored_as!(SiteHost, sites::Outbox, Outbox);
stored_as!(SiteHost, sites::Page, v1::UploadPage);
stored_as!(SiteHost, sites::KeptPage, KeptPage);
stored_as!(PrefixHost, sites::Position, StoredPosition);
