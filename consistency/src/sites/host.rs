//! What the rules of the link need from the process that runs them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::apply::HubVersion;
use super::download::Position;
use super::fault::Fault;
use super::kept::KeptPage;
use super::messages::{
    Description, DownloadReply, DownloadRequest, HubKeyspace, Page, SiteRow, UploadRequest,
};
use super::outbox::Outbox;
use super::record::UploadRecord;
use crate::clock::{Hlc, Now};
use crate::key::{KeyspaceId, Row};
use crate::mutants::Rules;
use crate::request::Level;
use crate::site_rows::Unsent;
use crate::topology::ValueType;
use crate::value::State;

/// A hub node's access to the record of one site, until one deadline.
pub trait RecordHost: Sync {
    type Error: From<Fault> + Send;
    /// Identifies a stored version of the record.
    type Version: Send;

    /// Reads the record at level `strong`.
    fn read_record(
        &self,
    ) -> impl Future<Output = Result<(UploadRecord, Self::Version), Self::Error>> + Send;

    /// Replaces the record with a compare-and-set. Returns `None` if the stored record has another version.
    fn replace_record(
        &self,
        expected: Self::Version,
        record: &UploadRecord,
    ) -> impl Future<Output = Result<Option<Self::Version>, Self::Error>> + Send;

    /// The protocol rules in force.
    fn rules(&self) -> Rules {
        Rules::default()
    }
}

/// The keyspace or part that stores a key at the hub.
#[derive(Clone, Copy, Debug)]
pub struct Placement {
    pub id: KeyspaceId,
    pub shards: u16,
    pub value_type: ValueType,
    pub ttl: Option<Duration>,
}

/// A hub node that serves one upload.
pub trait HubHost: RecordHost {
    /// Describes the page's keyspace. Fails if the caller is another site, or cannot use the link now.
    fn check_link(&self, request: &UploadRequest) -> Result<Option<HubKeyspace>, Self::Error>;

    /// The number of the keyspace with this name, if it holds counters.
    fn counter_keyspace(&self, name: &str) -> Option<KeyspaceId>;

    /// Fails unless the site may upload this key.
    fn placement(&self, keyspace: &str, key: &[u8]) -> Result<Placement, Self::Error>;

    /// Reads the versions of registers.
    fn read_versions(
        &self,
        rows: BTreeSet<Row>,
        level: Level,
    ) -> impl Future<Output = Result<BTreeMap<Row, HubVersion>, Self::Error>> + Send;

    /// Merges each group in one log entry, so that later strong reads see it. The merges start in order. No group is empty.
    fn merge(
        &self,
        groups: Vec<Vec<(Row, State)>>,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Marks an error as one after which some rows may have been written.
    fn partly_applied(error: Self::Error) -> Self::Error;

    /// The cluster time.
    fn hlc(&self) -> Hlc;

    /// The node's wall clock, in Unix milliseconds.
    fn wall_ms(&self) -> u64;
}

/// The encoding of a stored record.
pub trait Format<T> {
    fn encode(&self, value: &T) -> Bytes;

    /// No bytes must decode as the default value.
    fn decode(&self, bytes: Bytes) -> Result<T, String>;
}

/// The registers and clocks of a site.
pub trait SiteStore: Send + Sync {
    type Error: From<Fault> + Send;

    fn load(&self, row: Row) -> impl Future<Output = Result<Option<Bytes>, Self::Error>> + Send;

    /// Durably writes or deletes a register. Returns a timestamp that is below those of all later writes. A failed write may take effect.
    fn save(
        &self,
        row: Row,
        value: Option<Bytes>,
    ) -> impl Future<Output = Result<Hlc, Self::Error>> + Send;

    fn now(&self) -> Now;

    /// The protocol rules in force.
    fn rules(&self) -> Rules {
        Rules::default()
    }
}

/// An event that a site shows to operators, or counts toward its backlog.
#[derive(Clone, Copy, Debug)]
pub enum UploadProgress<'a> {
    /// This outbox is stored.
    Stored(&'a Outbox),
    /// Writes of this size have left the keyspace's backlog.
    Sent { id: KeyspaceId, bytes: u64 },
    /// Up to the time `until`, only held writes are unsent.
    Skipped {
        id: KeyspaceId,
        until: Hlc,
        held_bytes: u64,
    },
    /// The hub's keyspace was restored, and lacks this number of pages.
    Restored { keyspace: &'a str, pages: u64 },
    /// The hub has begun to reject the site, with this message.
    Diverged(&'a str),
}

/// A site that sends its writes.
pub trait UploadHost: SiteStore + Format<Outbox> + Format<Page> + Format<KeptPage> {
    /// Requests the hub's description.
    fn describe(
        &self,
        keyspace: &str,
    ) -> impl Future<Output = Result<Description, Self::Error>> + Send;

    /// The description that the site's grants follow.
    fn last_description(&self, keyspace: &str) -> Option<Description>;

    /// Sends a page, which counts toward the backlog with `bytes`. Returns when the hub applied it, or 0.
    fn upload(
        &mut self,
        request: UploadRequest,
        bytes: u64,
    ) -> impl Future<Output = Result<u64, Self::Error>> + Send;

    /// Reads a page of the site's writes after a time. Also returns the size with which they count toward the backlog.
    fn read_unsent(
        &self,
        id: KeyspaceId,
        after: Hlc,
    ) -> impl Future<Output = Result<(Unsent, u64), Self::Error>> + Send;

    /// Whether the hub has answered with `ACCESS_DENIED`.
    fn is_denial(error: &Self::Error) -> bool;

    /// The hub's message, if it has answered with `SITE_DIVERGED`.
    fn divergence(error: &Self::Error) -> Option<String>;

    /// Leaves a hub node that cannot reach a majority of regions. Returns the error that reports this.
    fn leave_isolated_node(&self) -> Self::Error;

    /// How long a lane keeps its acknowledged pages.
    fn keep_for(&self) -> Duration;

    /// The size up to which a lane keeps its acknowledged pages.
    fn keep_bytes(&self) -> u64;

    fn is_disk_full(&self) -> bool;

    fn random(&self) -> u64;

    /// Formats Unix milliseconds for a message.
    fn format_time(&self, ms: u64) -> String;

    fn report(&self, progress: UploadProgress<'_>);
}

/// A site that copies one prefix.
pub trait DownloadHost: SiteStore + Format<Position> {
    /// The position of a sweep.
    type Sweep: Send;

    /// Requests rows. If `may_wait` is set, the hub waits for a change, and the host can end that wait by returning `None`.
    fn download(
        &self,
        request: DownloadRequest,
        may_wait: bool,
    ) -> impl Future<Output = Result<Option<DownloadReply>, Self::Error>> + Send;

    /// The error's text, if the hub has answered with `CURSOR_TOO_OLD` or `CURSOR_INVALID`.
    fn cursor_problem(error: &Self::Error) -> Option<String>;

    /// Whether the hub has answered with `CURSOR_INVALID`.
    fn is_invalid_cursor(error: &Self::Error) -> bool;

    /// Writes [`copy_of`](super::copy_of) each row. A failure can leave any of them written.
    fn write_copies(
        &self,
        rows: &[SiteRow],
        offset_ms: i64,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;

    /// Begins a search for the rows under the prefix that [`may_differ`](super::may_differ). Also returns their type.
    fn begin_sweep(&self, began: Hlc) -> Result<(Self::Sweep, ValueType), Self::Error>;

    /// Returns the next batch of rows, which may be empty, or `None` at the end.
    fn continue_sweep(
        &self,
        sweep: &mut Self::Sweep,
    ) -> impl Future<Output = Result<Option<Vec<Row>>, Self::Error>> + Send;

    /// Reports why the site reads the existing rows again.
    fn report_reload(&self, why: &str);

    /// Reports that the copy has every write that the hub had acknowledged at this time on the monotonic clock, if that time is known.
    fn report_complete(&self, at: Option<Duration>);
}
