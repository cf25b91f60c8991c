//! Client requests, and the replies and errors that a replica returns.

pub mod clear;

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::{
    ClusterId, FieldType, KeyRange, KeyspaceId, NodeId, Order, RegionId, Row, ShardId,
};
use crate::record::RequestId;
use crate::register::{Alteration, Expect};
use crate::session::Context;
use crate::topology::ValueType;
use crate::value::{Seen, State};

/// The consistency level of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Level {
    /// Served by the local region alone. Replicas converge eventually.
    Eventual,
    /// Like `Eventual`, but the request also observes every write that the session has seen.
    Session,
    /// Linearizable: a majority of regions.
    Strong,
}

impl Level {
    /// The word used on the wire, in metrics, on the command line and in the docs.
    pub fn name(self) -> &'static str {
        match self {
            Level::Eventual => "eventual",
            Level::Session => "session",
            Level::Strong => "strong",
        }
    }
}

/// An operation on one row or on a range of rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Reads one row.
    Get(Row),
    /// Writes a register. In a `multi` row, it adds a sibling. To replace siblings, read them and use
    /// [`Command::Replace`].
    Put(Row, Bytes),
    /// Deletes a register, a whole bundle, the observed siblings, or the observed updates of a counter.
    Delete(Row),
    /// Replaces the observed siblings with a value, or deletes them if the value is `None`.
    Replace(Row, Seen, Option<Bytes>),
    /// Writes or deletes a register if the expectation holds. Level strong only.
    CompareAndSet(Row, Expect, Option<Bytes>),
    /// Compares and writes several registers of a bundle. Level strong only.
    Alter(Row, Alteration),
    /// Adds to a counter or a quota. A quota never goes below zero. If the local share is too small, the node first
    /// requests shares from other nodes.
    Increment(Row, i64),
    /// Adds the row's element to its set.
    AddElement(Row),
    /// Removes the row's element from its set.
    RemoveElement(Row),
    /// Adds an item to a distinct count. Adding the same item again has no effect.
    AddItem(Row, Bytes),
    /// Applies all of these changes or none. Each change is to a different row under the partition key of the given
    /// row. Level eventual or session only.
    Atomic(Row, Vec<Command>),
    /// Merges a row's state from a backup of the given cluster, keeping its original stamps and dots. Level eventual
    /// only, even in a keyspace that otherwise requires strong writes.
    Merge(Row, ClusterId, State),
    /// Reads rows in order. Level eventual or session only.
    Scan(Scan),
}

impl Scan {
    /// A scan that returns at most `limit` rows of a range, in the given order.
    pub fn new(keyspace: KeyspaceId, range: &KeyRange, order: Order, limit: usize) -> Scan {
        let (start, end) = (range.start().clone(), range.end().clone());
        let (from, to) = match order {
            Order::Ascending => (start, end),
            Order::Descending => (end, start),
        };
        Scan {
            keyspace,
            from,
            to,
            limit,
        }
    }

    /// The order of the rows.
    pub fn order(&self) -> Order {
        match self.from > self.to {
            true => Order::Descending,
            false => Order::Ascending,
        }
    }

    /// The storage keys that the scan covers.
    pub fn range(&self) -> KeyRange {
        let (from, to) = (&self.from, &self.to);
        KeyRange::new(from.min(to).clone(), from.max(to).clone())
    }

    /// Whether the range starts in a shard of the keyspace, and a descending scan also starts reading there.
    pub(crate) fn starts_in_its_shard(&self) -> bool {
        let (shard, range) = (self.shard(), self.range());
        let ends_inside = shard.end().is_none_or(|end| range.end()[..] <= end[..]);
        range.start().starts_with(&shard.prefix()) && (ends_inside || !self.order().is_descending())
    }

    /// The shard in which the range starts.
    fn shard(&self) -> ShardId {
        let start = std::cmp::min(&self.from, &self.to);
        let byte = |at: usize| start.get(at).copied().unwrap_or(0);
        ShardId {
            keyspace: self.keyspace,
            index: u16::from_be_bytes([byte(2), byte(3)]),
        }
    }
}

impl Command {
    /// The shard that the command addresses.
    pub fn shard(&self) -> ShardId {
        self.row_or_scan().map_or_else(Scan::shard, Row::shard)
    }

    /// The row the command is about; `None` for a scan.
    pub fn row(&self) -> Option<&Row> {
        self.row_or_scan().ok()
    }

    fn row_or_scan(&self) -> Result<&Row, &Scan> {
        match self {
            Command::Get(row)
            | Command::Put(row, _)
            | Command::Delete(row)
            | Command::Replace(row, ..)
            | Command::CompareAndSet(row, ..)
            | Command::Alter(row, _)
            | Command::Increment(row, _)
            | Command::AddElement(row)
            | Command::RemoveElement(row)
            | Command::AddItem(row, _)
            | Command::Atomic(row, _)
            | Command::Merge(row, ..) => Ok(row),
            Command::Scan(scan) => Err(scan),
        }
    }

    /// Whether the command is valid for a row of type `holds`. `None` means that the keyspace cannot contain the row.
    pub fn fits(&self, holds: Option<ValueType>) -> bool {
        let one_of = |types: &[ValueType]| holds.is_some_and(|holds| types.contains(&holds));
        match self {
            Command::Scan(_) => true,
            Command::Get(_) => holds.is_some(),
            Command::Put(..) | Command::CompareAndSet(..) => {
                one_of(&[ValueType::Register, ValueType::Multi])
            }
            Command::Replace(..) => one_of(&[ValueType::Multi]),
            Command::Alter(..) => one_of(&[ValueType::Bundle]),
            Command::Delete(_) => one_of(&[
                ValueType::Register,
                ValueType::Multi,
                ValueType::Counter,
                ValueType::Bundle,
            ]),
            Command::Increment(..) => one_of(&[ValueType::Counter, ValueType::Quota]),
            Command::AddElement(_) | Command::RemoveElement(_) => one_of(&[ValueType::Set]),
            Command::AddItem(..) => one_of(&[ValueType::Distinct]),
            Command::Atomic(..) => false,
            Command::Merge(_, _, state) => holds.is_some_and(|holds| state.fits(holds)),
        }
    }

    /// Whether the command changes nothing.
    pub fn is_read(&self) -> bool {
        matches!(self, Command::Get(_) | Command::Scan(_))
    }

    /// The word used in metrics and logs.
    pub fn name(&self) -> &'static str {
        match self {
            Command::Get(_) => "get",
            Command::Put(..) => "put",
            Command::Delete(_) => "delete",
            Command::Replace(..) => "replace",
            Command::CompareAndSet(..) => "compare_and_set",
            Command::Alter(..) => "alter",
            Command::Increment(..) => "increment",
            Command::AddElement(_) => "add_element",
            Command::RemoveElement(_) => "remove_element",
            Command::AddItem(..) => "add_item",
            Command::Atomic(..) => "atomic",
            Command::Merge(..) => "merge",
            Command::Scan(_) => "scan",
        }
    }
}

/// Describes a value type and the commands that read and write it, for the error message about a command of the wrong
/// type.
pub fn usage(holds: ValueType) -> &'static str {
    match holds {
        ValueType::Register => {
            "this is a register: write it with put, delete or cas (API: Put, Delete, CompareAndSet), and read it with get"
        }
        ValueType::Counter => {
            "this is a counter: add to it with incr (API: Update with `increment`), read it with get, and subtract its \
             current value with delete"
        }
        ValueType::Quota => {
            "this is a quota: add to it or take from it with incr (API: Update with `increment`), and read the remaining \
             amount with get"
        }
        ValueType::Set => {
            "this is a set: write an element with add or remove (API: Update), test for an element with contains (API: \
             Get with `element`), and list the elements with members (API: Members)"
        }
        ValueType::Distinct => {
            "this is a distinct counter: add an item with add (API: Update), and read the estimated number of distinct \
             items with get"
        }
        ValueType::Multi => {
            "this is a register with siblings (type multi): write it with put, delete or cas (API: Put, Delete, \
             CompareAndSet), and read it with get"
        }
        ValueType::Map => {
            "this is a map: specify a field whose type matches the operation with --field (API: `field`), or list the \
             fields with scan"
        }
        ValueType::Bundle => {
            "this is a bundle of registers: write it with put, delete, cas or atomic (API: Put, Delete, CompareAndSet, \
             Atomic), and read it with get or scan"
        }
    }
}

/// Like [`usage`], for a field of a map.
pub fn usage_of_field(holds: FieldType) -> &'static str {
    match holds {
        FieldType::Register => usage(ValueType::Register),
        FieldType::Counter => usage(ValueType::Counter),
        FieldType::Set => usage(ValueType::Set),
        FieldType::Flag => {
            "this is a flag: write it with turn (API: Update with `turn`), and read it with get"
        }
    }
}

/// A page of the rows between two storage keys of one shard. The lower key is inclusive, and the higher key is exclusive.
///
/// The scan runs from `from` towards `to`, so it is descending if `from` is the higher key. In both orders, the next page
/// has the reply's `next` as its `from`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    /// The keyspace scanned.
    pub keyspace: KeyspaceId,
    /// The storage key at which the scan starts.
    pub from: Bytes,
    /// The storage key at which the scan ends.
    pub to: Bytes,
    /// The maximum number of rows, from 1 to [`crate::limits::SCAN_ROWS_MAX`].
    pub limit: usize,
}

/// A request as it reaches the core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// The operation.
    pub command: Command,
    /// The consistency level.
    pub level: Level,
    /// The writes that the session has seen. Empty if there is no session.
    pub context: Context,
    /// The client's ID for the request, which makes a retry safe.
    pub request_id: Option<RequestId>,
    /// For a retry, the node that received the first attempt and the level of that attempt.
    pub retry_of: Option<(NodeId, Level)>,
    /// Further regions in which an eventual or session write must be durable before the reply.
    pub ack_regions: u8,
    /// The time to live of a register's new value, or `None` for the keyspace's default.
    pub ttl: Option<Duration>,
    /// The staleness bound of an eventual read. The read waits for missing writes, and is rejected if they cannot
    /// arrive. With `None`, the read returns immediately.
    pub max_staleness: Option<Duration>,
    /// The time by which the reply must be sent, on the replica's monotonic clock.
    pub deadline: Duration,
}

impl Request {
    /// Creates a request without a session, a request ID, a time to live or additional regions to wait for.
    pub fn new(command: Command, level: Level, deadline: Duration) -> Request {
        Request {
            command,
            level,
            context: Context::new(),
            request_id: None,
            retry_of: None,
            ttl: None,
            max_staleness: None,
            ack_regions: 0,
            deadline,
        }
    }
}

/// The value that a read found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// The row does not exist or is deleted.
    Nothing,
    /// A register's bytes.
    Value(Bytes),
    /// A counter's value, the remaining amount of a quota, or the estimate of a distinct count.
    Total(i64),
    /// The element is in its set.
    Member,
    /// The distinct values of a `multi` row. There is at least one.
    Siblings(Vec<Bytes>),
}

impl Found {
    /// The total size of the values, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Found::Value(value) => value.len(),
            Found::Siblings(values) => values.iter().map(Bytes::len).sum(),
            Found::Nothing | Found::Total(_) | Found::Member => 0,
        }
    }
}

/// One row of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScannedRow {
    /// The row's key.
    pub row: Row,
    /// The row's value. A scan omits rows without a value.
    pub found: Found,
    /// Its version.
    pub etag: Bytes,
    /// When the value expires, or [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
}

/// The body of a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The result of reading one row.
    Read {
        /// The row's value.
        found: Found,
        /// The row's version; empty when it was never written.
        etag: Bytes,
        /// When the value expires, or [`Hlc::ZERO`] for never.
        expires_at: Hlc,
    },
    /// The result of a write.
    Written {
        /// The row's version right after the write. Empty if the write changed several rows.
        etag: Bytes,
        /// The value of a counter or quota on this replica right after the write. It is 0 for other types, and if the
        /// write changed several rows.
        total: i64,
    },
    /// The result of a scan.
    Page {
        /// The rows, in order.
        rows: Vec<ScannedRow>,
        /// The storage key at which the scan continues, or `None` at the end of the range.
        next: Option<Bytes>,
    },
}

/// How a strong operation was decided. A combined receipt reports the path that is listed last here.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Path {
    /// A read whose newest ballot was proven chosen: one round trip.
    Proven,
    /// A read that sent an unproven value again.
    Helped,
    /// Executed in the nearest other region: one round trip.
    Delegated,
    /// A quorum promised, then a quorum accepted: two round trips.
    Prepared,
    /// The key was contended, and another coordinator proposed the operation together with its own.
    Combined,
    /// Accepted under a ballot that this node reserved during its previous write to the key: one round trip.
    Repeated,
}

impl Path {
    /// All variants.
    pub const ALL: [Path; 6] = [
        Path::Proven,
        Path::Helped,
        Path::Delegated,
        Path::Prepared,
        Path::Combined,
        Path::Repeated,
    ];

    /// The word used in receipts and docs.
    pub fn name(self) -> &'static str {
        match self {
            Path::Proven => "proven",
            Path::Helped => "helped",
            Path::Delegated => "delegated",
            Path::Prepared => "prepared",
            Path::Combined => "combined",
            Path::Repeated => "repeated",
        }
    }
}

/// The guarantee that a request achieved, and its cost. Every reply has a receipt.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Receipt {
    /// An upper bound on the staleness of a read. The read observed every write that any region acknowledged longer ago
    /// than this. It is zero for strong reads, and `None` if the node has never heard from some region.
    pub staleness: Option<Duration>,
    /// The nodes that took part.
    pub replicas: Vec<NodeId>,
    /// Their regions.
    pub regions: Vec<RegionId>,
    /// For a write: the regions in which it was durable when the reply left.
    pub durable_regions: Vec<RegionId>,
    /// The number of sequential round trips between regions.
    pub wan_round_trips: u8,
    /// How a strong operation was finally decided, or `None` at other levels.
    pub path: Option<Path>,
    /// Whether eventual state was absorbed into the strong value for this request.
    pub absorbed: bool,
    /// Whether a concurrent write was merged or overwritten by this request.
    pub merged: bool,
    /// The node that served the request, if it was forwarded.
    pub forwarded_to: Option<NodeId>,
}

impl Receipt {
    /// Adds the receipt of another part of the same request, keeping the weaker guarantee. The round trips are left to
    /// the caller, because they depend on whether the parts ran concurrently.
    pub fn join(&mut self, part: &Receipt) {
        fn add<T: Copy + Ord>(all: &mut Vec<T>, more: &[T]) {
            all.extend_from_slice(more);
            all.sort_unstable();
            all.dedup();
        }
        self.staleness = self.staleness.zip(part.staleness).map(|(a, b)| a.max(b));
        add(&mut self.replicas, &part.replicas);
        add(&mut self.regions, &part.regions);
        self.absorbed |= part.absorbed;
        self.merged |= part.merged;
        self.path = self.path.max(part.path);
        self.forwarded_to = self.forwarded_to.or(part.forwarded_to);
    }
}

/// A reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The result of the request.
    pub answer: Answer,
    /// The level that was achieved. It is never below the requested level.
    pub level: Level,
    /// The session's context after this reply.
    pub context: Context,
    /// A server timestamp, which a later request can use as `issued` in its request ID.
    pub hlc: Hlc,
    /// The guarantee that the request achieved, and its cost.
    pub receipt: Receipt,
}

impl Reply {
    /// Adds the level, context, timestamp and receipt of another part of the same request. The caller combines the
    /// answers and the round trips.
    pub fn join(&mut self, part: &Reply) {
        self.level = self.level.min(part.level);
        self.context.join(&part.context);
        self.hlc = self.hlc.max(part.hlc);
        self.receipt.join(&part.receipt);
    }
}

/// Whether a failed request took effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// The request definitely did not take effect.
    No,
    /// The request may have taken effect, or may still take effect.
    Maybe,
}

/// The reason for an error. The names are stable, because clients branch on them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Reason {
    /// The keyspace is not in the topology.
    UnknownKeyspace,
    /// The keyspace's value type does not support the command.
    WrongType,
    /// The command is not supported at this level.
    LevelNotSupported,
    /// The keyspace accepts only strong writes.
    StrongOnly,
    /// A field is out of its bounds.
    Invalid,
    /// The counter would overflow.
    Overflow,
    /// The decrement exceeds the remaining amount of a quota.
    BelowZero,
    /// The quota is large enough, but unreachable nodes hold the shares that are needed.
    SharesUnreachable,
    /// The row has the maximum number of concurrent values.
    TooManySiblings,
    /// The registers of a bundle would exceed their total size limit.
    BundleFull,
    /// The compare-and-set's condition did not hold.
    ConditionFailed,
    /// No quorum is reachable from here.
    QuorumUnreachable,
    /// The replica could not obtain the writes that the session has seen in time.
    SessionUnavailable,
    /// The answer would be staler than the read permits.
    TooStale,
    /// Writes that the session has seen may have been lost with a disk. Reported once: the error contains a context
    /// with which the session can continue.
    SessionLost,
    /// The deadline passed.
    DeadlineExceeded,
    /// The outcome is unknown, because the request ID is too old or another node handled the first attempt.
    UnknownOutcome,
    /// Too many requests are already waiting.
    Overloaded,
    /// This node has reached its limit of writes that other replicas have not received.
    BacklogFull,
    /// This node is recovering lost data, and does not accept writes.
    AwaitingReadmission,
    /// This node's clock is out of bounds.
    ClockOutOfBounds,
    /// The row's stored record is damaged here.
    Damaged,
    /// This node has no replica of the key, and cannot reach one.
    NotHere,
    /// This node's disk is full or failed.
    StoreFailed,
    /// This node is stopping.
    ShuttingDown,
}

impl Reason {
    /// All variants, which the error reference documents.
    pub const ALL: [Reason; 25] = [
        Reason::UnknownKeyspace,
        Reason::WrongType,
        Reason::LevelNotSupported,
        Reason::StrongOnly,
        Reason::Invalid,
        Reason::Overflow,
        Reason::BelowZero,
        Reason::SharesUnreachable,
        Reason::TooManySiblings,
        Reason::BundleFull,
        Reason::ConditionFailed,
        Reason::QuorumUnreachable,
        Reason::SessionUnavailable,
        Reason::TooStale,
        Reason::SessionLost,
        Reason::DeadlineExceeded,
        Reason::UnknownOutcome,
        Reason::Overloaded,
        Reason::BacklogFull,
        Reason::AwaitingReadmission,
        Reason::ClockOutOfBounds,
        Reason::Damaged,
        Reason::NotHere,
        Reason::StoreFailed,
        Reason::ShuttingDown,
    ];

    /// Whether a [`Command::Merge`] that failed for this reason may succeed later. The task that merges late writes
    /// retries such a merge.
    pub fn may_pass_for_merge(self) -> bool {
        matches!(
            self,
            Reason::Overloaded
                | Reason::BacklogFull
                | Reason::DeadlineExceeded
                | Reason::AwaitingReadmission
                | Reason::ClockOutOfBounds
                | Reason::StoreFailed
                | Reason::ShuttingDown
        )
    }

    /// The stable name clients see.
    pub fn name(self) -> &'static str {
        match self {
            Reason::UnknownKeyspace => "UNKNOWN_KEYSPACE",
            Reason::WrongType => "WRONG_TYPE",
            Reason::LevelNotSupported => "LEVEL_NOT_SUPPORTED",
            Reason::StrongOnly => "STRONG_ONLY",
            Reason::Invalid => "INVALID",
            Reason::Overflow => "OVERFLOW",
            Reason::BelowZero => "BELOW_ZERO",
            Reason::SharesUnreachable => "SHARES_UNREACHABLE",
            Reason::TooManySiblings => "TOO_MANY_SIBLINGS",
            Reason::BundleFull => "BUNDLE_FULL",
            Reason::ConditionFailed => "CONDITION_FAILED",
            Reason::QuorumUnreachable => "QUORUM_UNREACHABLE",
            Reason::SessionUnavailable => "SESSION_UNAVAILABLE",
            Reason::TooStale => "TOO_STALE",
            Reason::SessionLost => "SESSION_LOST",
            Reason::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Reason::UnknownOutcome => "UNKNOWN_OUTCOME",
            Reason::Overloaded => "OVERLOADED",
            Reason::BacklogFull => "BACKLOG_FULL",
            Reason::AwaitingReadmission => "AWAITING_READMISSION",
            Reason::ClockOutOfBounds => "CLOCK_OUT_OF_BOUNDS",
            Reason::Damaged => "DAMAGED",
            Reason::NotHere => "NOT_HERE",
            Reason::StoreFailed => "STORE_FAILED",
            Reason::ShuttingDown => "SHUTTING_DOWN",
        }
    }
}

/// The error with which a request failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The reason for the error.
    pub reason: Reason,
    /// Whether anything was applied.
    pub applied: Applied,
    /// A human-readable description of the problem and its fix. It contains no keys or values.
    pub message: String,
    /// For a failed condition: the row's version at that moment.
    pub etag: Bytes,
    /// For a failed condition, the session's context after it has observed the failure. For a lost session, the context
    /// with which the session continues.
    pub context: Context,
}

impl Refusal {
    /// Creates an error for a request that did not take effect.
    pub fn not_applied(reason: Reason, message: impl Into<String>) -> Refusal {
        Refusal {
            reason,
            applied: Applied::No,
            message: message.into(),
            etag: Bytes::new(),
            context: Context::new(),
        }
    }

    /// Creates an error for a request that may have taken effect.
    pub fn maybe_applied(reason: Reason, message: impl Into<String>) -> Refusal {
        Refusal {
            applied: Applied::Maybe,
            ..Refusal::not_applied(reason, message)
        }
    }
}
