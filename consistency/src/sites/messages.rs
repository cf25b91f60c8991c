//! The calls between a site and its hub. `proto/proto/hansa/v1/sites.proto` documents their fields.

use bytes::Bytes;

use super::fault::Fault;
use crate::key::Row;

/// A row, or a change to a row.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SiteRow {
    pub key: Bytes,
    pub sort: Bytes,
    pub element: Option<Bytes>,
    /// `None` if the row was deleted.
    pub content: Option<Content>,
    pub expires_at_ms: u64,
    pub joins_previous: bool,
}

/// The content of a row that exists.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    Value(Bytes),
    Member(bool),
    Counter(SiteCounter),
}

/// A counter as one site sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SiteCounter {
    pub increments: u64,
    pub decrements: u64,
    pub others: i64,
    pub deleted: bool,
}

/// A page of a site's writes to one keyspace. A page without a keyspace and rows only reports a contact.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Page {
    pub id: u64,
    pub keyspace: String,
    pub instance: u32,
    pub hlc: u64,
    pub rows: Vec<SiteRow>,
    pub is_resent: bool,
}

/// The pages of one keyspace that the hub may have recorded last, according to a site.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UploadPosition {
    pub keyspace: String,
    pub pages: Vec<u64>,
}

/// A page to apply.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UploadRequest {
    pub site_id: u64,
    pub name: String,
    pub page: Page,
    pub positions: Vec<UploadPosition>,
    pub hub_keyspace_id: u64,
}

/// What a site states about itself with a page. The hub stores it for operators.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SiteStatus {
    pub unsent_bytes: u64,
    pub lag_ms: u64,
    /// `None` keeps the stored report, and `Some(None)` removes it.
    pub report: Option<Option<Report>>,
}

/// What the hub's checks need to know about a site. A prefix is a keyspace's name and the prefix of a grant.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    pub copies: Vec<(String, String)>,
    pub restricted: Vec<(String, String)>,
    /// Each keyspace's name, and its ID as the site knows it.
    pub keyspaces: Vec<(String, u64)>,
    pub held: Vec<String>,
}

/// How a hub's keyspace came to have its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum KeyspaceOrigin {
    /// The hub has sent a value that this version does not know.
    #[default]
    Unspecified,
    Created,
    Restored,
    Resumed,
}

/// Identifies a hub's keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HubKeyspace {
    pub id: u64,
    pub origin: KeyspaceOrigin,
    pub predecessor: String,
    pub restored_to_ms: u64,
    pub finished_ms: u64,
    pub earlier: Vec<EarlierRestore>,
    pub replaces: Vec<u64>,
    pub former_id: u64,
}

/// A restore that the predecessor of a restored keyspace, or one of its own predecessors, had gone through.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EarlierRestore {
    pub cluster: String,
    pub keyspace: String,
    pub to_ms: u64,
    pub finished_ms: u64,
}

/// What a hub node reports about itself and one keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Description {
    pub cluster_id: String,
    /// The name of the calling user.
    pub name: String,
    /// 0 if the node cannot confirm its clock with a majority of regions.
    pub server_hlc: u64,
    /// `None` if the keyspace is not linked, or its link has a problem.
    pub link: Option<KeyspaceLink>,
}

/// The usable link of one keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyspaceLink {
    pub uploads: Vec<Bytes>,
    pub hub_keyspace: Option<HubKeyspace>,
}

/// A request for the rows and changes of one prefix. The host adds the site's identity and the prefix.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DownloadRequest {
    pub cursor: String,
    pub hub_keyspace_id: u64,
    pub counters: Vec<SiteRow>,
}

/// A page of rows and changes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DownloadReply {
    pub rows: Vec<SiteRow>,
    pub cursor: String,
    pub more: bool,
    pub listing: bool,
    pub lost: bool,
    pub complete_after_ms: Option<i64>,
    pub server_ms: u64,
    pub rewound_cursor: String,
    pub hub_keyspace_id: u64,
}

/// A message with only the key of a row.
pub fn keyed(row: &Row) -> Result<SiteRow, Fault> {
    let parts = row
        .parts()
        .ok_or_else(|| Fault::internal("internal error: a linked row has an invalid key"))?;
    Ok(SiteRow {
        key: parts.partition,
        sort: parts.sort,
        element: parts.element,
        ..SiteRow::default()
    })
}

/// Splits rows into the groups that were written atomically.
pub fn atomic_groups(rows: &[SiteRow]) -> impl Iterator<Item = &[SiteRow]> {
    rows.chunk_by(|_, next| next.joins_previous)
}
