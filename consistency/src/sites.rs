//! The protocol between an edge site and its hub, as async functions against *hosts*. The node and the simulator implement the hosts.
//!
//! A host does the I/O, and encodes the messages and the stored records. Decision 0045 gives the reasons for the rules.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `messages.rs`, `fault.rs` | The calls between the two sides, and their errors |
//! | `host.rs` | The host traits |
//! | `apply.rs` | How the hub applies a page |
//! | `record.rs` | The hub's record, which decides whether a page is new, repeated or from a diverged site |
//! | `keyspace.rs` | The identity of a hub's keyspace, which changes when it is restored |
//! | `upload.rs` | How a site builds and sends pages |
//! | `outbox.rs`, `chunks.rs`, `held.rs` | The pages that the hub has not acknowledged |
//! | `lineage.rs`, `kept.rs` | The acknowledged pages, which are sent again after the hub was restored |
//! | `download.rs` | How a site copies and reloads a prefix |
//!
//! `site_rows.rs` has the states of the rows that cross the link.

#![allow(
    missing_docs,
    reason = "the messages and stored records have the field names of their encodings"
)]

mod apply;
mod chunks;
mod download;
mod fault;
mod held;
mod host;
mod kept;
mod keyspace;
mod lineage;
mod messages;
mod outbox;
mod record;
mod upload;

pub use self::apply::{HubVersion, apply_page};
pub use self::download::{
    Downloader, Position, copy_of, counter_content, counter_read_level, may_differ,
};
pub use self::fault::Fault;
pub use self::host::{
    DownloadHost, Format, HubHost, Placement, RecordHost, SiteStore, UploadHost, UploadProgress,
};
pub use self::kept::KeptPage;
pub use self::keyspace::{
    RestoreRecord, awaiting_restore, combined, id_after_restore, is_unrestored_for, recorded_chain,
};
pub use self::lineage::{Ack, Epoch, Lineage};
pub use self::messages::{
    Content, Description, DownloadReply, DownloadRequest, EarlierRestore, HubKeyspace,
    KeyspaceLink, KeyspaceOrigin, Page, Report, SiteCounter, SiteRow, SiteStatus, UploadPosition,
    UploadRequest, atomic_groups, keyed,
};
pub use self::outbox::{HeldPage, Lane, Outbox};
pub use self::record::{LastPage, PINS_MAX, UploadRecord, change_record};
pub use self::upload::Uploader;
