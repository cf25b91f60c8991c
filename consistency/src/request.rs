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

/// What a request asks for, chosen per request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Level {
    /// The local region alone; converges.
    Eventual,
    /// As eventual, plus everything the session has seen.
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

/// What to do with one row, or with a range of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Reads one row.
    Get(Row),
    /// Writes a register. On siblings it replaces nothing: whoever means to has read them, and says [`Command::Replace`].
    Put(Row, Bytes),
    /// Deletes a register, a whole bundle, the observed siblings, or the observed updates of a counter.
    Delete(Row),
    /// Writes a value in the place of the siblings that were seen, or with `None` deletes those.
    Replace(Row, Seen, Option<Bytes>),
    /// Writes or deletes a register if the expectation holds. Level strong only.
    CompareAndSet(Row, Expect, Option<Bytes>),
    /// Compares and writes several registers of a bundle. Level strong only.
    Alter(Row, Alteration),
    /// Adds to a counter or a quota. Of a quota no more is taken than there is: where others hold it, they are asked first.
    Increment(Row, i64),
    /// Adds the row's element to its set.
    AddElement(Row),
    /// Removes the row's element from its set.
    RemoveElement(Row),
    /// Counts an item, once however often it is added.
    AddItem(Row, Bytes),
    /// Makes all of these changes or none, each to a row of its own under the partition key that the row names. Level
    /// eventual or session only.
    Atomic(Row, Vec<Command>),
    /// Merges in what a backup of a cluster holds of the row, under its own stamps and dots. Level eventual only,
    /// also where other writes must be strong.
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

    /// The shard that its range begins in.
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
    /// The shard that it is about.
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

    /// Whether it can be done to a row that holds this; `None` when its keyspace has no such row.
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

/// What a row of this type is, and by which commands and calls it is read and written: for whoever used another one.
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

/// The same for a field of a map.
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
    /// Rows at most; 1 to [`crate::limits::SCAN_ROWS_MAX`].
    pub limit: usize,
}

/// A request as it reaches the core.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// What to do.
    pub command: Command,
    /// At which level.
    pub level: Level,
    /// What the session has seen; empty without a session.
    pub context: Context,
    /// The client's name for the request, to answer a retry.
    pub request_id: Option<RequestId>,
    /// `Some` when this repeats a request: the node that took the first attempt, and its level.
    pub retry_of: Option<(NodeId, Level)>,
    /// Further regions in which an eventual or session write must be durable before the reply.
    pub ack_regions: u8,
    /// How long a register's new value lives; `None` as long as its keyspace says.
    pub ttl: Option<Duration>,
    /// Reads at level eventual only: how stale the answer may be at most. The read waits for what it lacks, and is refused where that
    /// can not come. `None` for an answer at once.
    pub max_staleness: Option<Duration>,
    /// When the reply must have left, on the replica's monotonic clock.
    pub deadline: Duration,
}

impl Request {
    /// One without a session, a name, a time to live or further regions to wait for.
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

/// What a request found or did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// Nothing is there (or it is deleted).
    Nothing,
    /// A register's bytes.
    Value(Bytes),
    /// A counter's value, what is left of a quota, or an estimate of how many different items there are.
    Total(i64),
    /// The element is in its set.
    Member,
    /// The values of a `multi` row, each once; one or more.
    Siblings(Vec<Bytes>),
}

impl Found {
    /// Bytes of the values in it.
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
    /// Its name.
    pub row: Row,
    /// What it holds; rows with nothing in them are left out.
    pub found: Found,
    /// Its version.
    pub etag: Bytes,
    /// When its value ends; [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
}

/// The body of a reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// To a read of one row.
    Read {
        /// What was found.
        found: Found,
        /// The row's version; empty when it was never written.
        etag: Bytes,
        /// When what was found ends; [`Hlc::ZERO`] for never.
        expires_at: Hlc,
    },
    /// To a write.
    Written {
        /// The row's version right after the write; empty when there are several.
        etag: Bytes,
        /// A counter's or quota's value right after the write as this replica sees it; 0 for anything else, and for several.
        total: i64,
    },
    /// To a scan.
    Page {
        /// The rows, in order.
        rows: Vec<ScannedRow>,
        /// Where to go on; `None` at the end of the range.
        next: Option<Bytes>,
    },
}

/// How a strong operation was decided; of several at once, the last in this order.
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
    /// The key is contended: another coordinator proposed it together with operations of its own.
    Combined,
    /// The node had written the key last: the ballot was promised with that write, and accepted now: one round trip.
    Repeated,
}

impl Path {
    /// All of them.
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

/// What a reply is worth: carried by every one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Receipt {
    /// Upper bound of the staleness of what was read: everything acknowledged in any region longer
    /// ago than this was seen. `None` when some region was never heard of. Strong reads: zero.
    pub staleness: Option<Duration>,
    /// The nodes that took part.
    pub replicas: Vec<NodeId>,
    /// Their regions.
    pub regions: Vec<RegionId>,
    /// For a write: the regions in which it was durable when the reply left.
    pub durable_regions: Vec<RegionId>,
    /// Round trips between regions that were paid, one after the other.
    pub wan_round_trips: u8,
    /// How a strong operation was decided in the end; `None` below strong.
    pub path: Option<Path>,
    /// Whether eventual state was absorbed into the strong value for this request.
    pub absorbed: bool,
    /// Whether a concurrent write was merged or overwritten by this request.
    pub merged: bool,
    /// The node that served it, when that was not the one asked.
    pub forwarded_to: Option<NodeId>,
}

impl Receipt {
    /// Adds what a further part of one request was worth: the worst of both, in everything but the round trips,
    /// which depend on whether the parts were asked side by side.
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
    /// What was found or done.
    pub answer: Answer,
    /// The level that was reached; never below the one asked for.
    pub level: Level,
    /// The session's context after this reply.
    pub context: Context,
    /// A server clock value: what a later request may name as `issued`.
    pub hlc: Hlc,
    /// What the reply is worth.
    pub receipt: Receipt,
}

impl Reply {
    /// Adds a further part's level, context, clock and receipt; the answer and the round trips are the caller's.
    pub fn join(&mut self, part: &Reply) {
        self.level = self.level.min(part.level);
        self.context.join(&part.context);
        self.hlc = self.hlc.max(part.hlc);
        self.receipt.join(&part.receipt);
    }
}

/// Whether a refused request left anything behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applied {
    /// Surely not.
    No,
    /// It may have been, or may still be.
    Maybe,
}

/// Why a request was refused. The names are stable: clients branch on them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Reason {
    /// The topology names no such keyspace.
    UnknownKeyspace,
    /// The keyspace's type does not know the command.
    WrongType,
    /// The command is not offered at this level.
    LevelNotSupported,
    /// The keyspace takes strong writes only.
    StrongOnly,
    /// A field is out of its bounds.
    Invalid,
    /// The counter would overflow.
    Overflow,
    /// More was to be taken from a quota than is left.
    BelowZero,
    /// Enough is left of a quota, but nodes that do not answer hold it.
    SharesUnreachable,
    /// The row holds as many concurrent values as it may.
    TooManySiblings,
    /// The registers of a bundle would be too large together.
    BundleFull,
    /// The compare-and-set's condition did not hold.
    ConditionFailed,
    /// No quorum is reachable from here.
    QuorumUnreachable,
    /// The session's causes could not be covered in time.
    SessionUnavailable,
    /// The answer would be staler than the read permits.
    TooStale,
    /// What the session has seen may be lost with a disk. Told once: the refusal's context goes on without it.
    SessionLost,
    /// The deadline passed.
    DeadlineExceeded,
    /// The request id is older than what is remembered, or was taken elsewhere.
    UnknownOutcome,
    /// Too much is waiting already.
    Overloaded,
    /// This node keeps as many writes for others as it may, and nobody takes them.
    BacklogFull,
    /// This node lost data and refills; it takes no writes.
    AwaitingReadmission,
    /// This node's clock is out of bounds.
    ClockOutOfBounds,
    /// The row's stored record is damaged here.
    Damaged,
    /// This node holds no replica of the key and knows none that answers.
    NotHere,
    /// This node's disk is full or failed.
    StoreFailed,
    /// This node is stopping.
    ShuttingDown,
}

impl Reason {
    /// All of them: the documented catalogue.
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

    /// Whether a [`Command::Merge`] that is refused for this may be taken later, so that who merges late writes hands it in again.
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

/// A refused request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// Why.
    pub reason: Reason,
    /// Whether anything was applied.
    pub applied: Applied,
    /// What was wrong and what to do, for people; without keys and values.
    pub message: String,
    /// For a failed condition: the row's version at that moment.
    pub etag: Bytes,
    /// For a failed condition: what the session has seen by learning that. For a lost session: how it goes on.
    pub context: Context,
}

impl Refusal {
    /// A refusal that left nothing behind.
    pub fn not_applied(reason: Reason, message: impl Into<String>) -> Refusal {
        Refusal {
            reason,
            applied: Applied::No,
            message: message.into(),
            etag: Bytes::new(),
            context: Context::new(),
        }
    }

    /// A refusal that may have left something behind.
    pub fn maybe_applied(reason: Reason, message: impl Into<String>) -> Refusal {
        Refusal {
            applied: Applied::Maybe,
            ..Refusal::not_applied(reason, message)
        }
    }
}
