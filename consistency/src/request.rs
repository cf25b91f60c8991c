//! Client requests and their replies.
//!
//! A `multi` row keeps concurrent values as *siblings*. A *bundle* is the registers under one partition key, stored as one row. A *quota*
//! is a counter that never goes below zero, of which each node holds a *share* that it can spend alone. A session's *context* records the
//! writes that the session has made or seen.

mod change_level;
pub mod clear;
mod parts;
mod refusal;

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::index::{IndexPage, IndexQuery, UniqueIndex, owner_ttl, time_to_live};
use crate::key::{ClusterId, KeyRange, KeyspaceId, NodeId, Order, Row, ShardId};
use crate::record::RequestId;
use crate::register::intent::{IntentAnswer, IntentStep};
use crate::register::{Alteration, Expect};
use crate::session::Context;
use crate::site_rows::RowCopy;
use crate::topology::ValueType;
use crate::value::{Seen, State};

pub use crate::found::{Found, ScannedRow};
pub use change_level::ChangeLevel;
pub use parts::{Applied, Level, Path, Receipt, usage, usage_of_field};
pub use refusal::{Reason, Refusal};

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
    /// Extends the expiry of a register to the request's time to live. See [`Answer::touched`].
    Touch(Row),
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
    /// row. Level eventual or session only. A change can be a merge of another cluster's row.
    Atomic(Row, Vec<Command>),
    /// Merges a row's state from a backup of the given cluster, keeping the original versions and IDs of its writes. Level eventual only,
    /// even in a keyspace that otherwise requires strong writes.
    Merge(Row, ClusterId, State),
    /// Reads a row's encoded [`State`] as a value. Level eventual or session only.
    GetState(Row),
    /// Replaces a row at an edge site with the hub's row. Level eventual only.
    Copy(Row, RowCopy),
    /// A step of a transaction on a register. Level strong only.
    Intent(Row, IntentStep),
    /// Reads rows in order.
    Scan(Scan),
    /// Reads rows in the order of an index.
    QueryIndex(Box<IndexQuery>),
}

impl Command {
    /// The shard that the command addresses.
    pub fn shard(&self) -> ShardId {
        self.row_or_shard().map_or_else(|shard| shard, Row::shard)
    }

    /// The row the command is about; `None` for a scan or an index query.
    pub fn row(&self) -> Option<&Row> {
        self.row_or_shard().ok()
    }

    fn row_or_shard(&self) -> Result<&Row, ShardId> {
        match self {
            Command::Get(row)
            | Command::Put(row, _)
            | Command::Delete(row)
            | Command::Touch(row)
            | Command::Replace(row, ..)
            | Command::CompareAndSet(row, ..)
            | Command::Alter(row, _)
            | Command::Increment(row, _)
            | Command::AddElement(row)
            | Command::RemoveElement(row)
            | Command::AddItem(row, _)
            | Command::Atomic(row, _)
            | Command::GetState(row)
            | Command::Copy(row, _)
            | Command::Intent(row, _)
            | Command::Merge(row, ..) => Ok(row),
            Command::Scan(scan) => Err(scan.shard()),
            Command::QueryIndex(query) => Err(query.first_shard()),
        }
    }

    /// Whether the command is valid for a row of type `holds`. `None` means that the keyspace cannot contain the row.
    pub fn fits(&self, holds: Option<ValueType>) -> bool {
        let one_of = |types: &[ValueType]| holds.is_some_and(|holds| types.contains(&holds));
        match self {
            Command::Intent(_, IntentStep::Read | IntentStep::Prepare(_)) | Command::Touch(_) => {
                one_of(&[ValueType::Register])
            }
            // Recovery must get an answer even if another keyspace has taken the number of a purged one.
            Command::Scan(_) | Command::QueryIndex(_) | Command::Intent(..) => true,
            Command::Get(_) | Command::GetState(_) => holds.is_some(),
            Command::Copy(_, copy) => holds.is_some_and(|holds| copy.fits(holds)),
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

    /// Whether the command is a step that finishes or recovers a transaction. Rows stay locked while such a step waits.
    pub fn ends_transaction(&self) -> bool {
        matches!(self, Command::Intent(_, step)
            if !matches!(step, IntentStep::Read | IntentStep::Prepare(_) | IntentStep::Claim(_)))
    }

    /// Whether the command changes nothing.
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Command::Get(_)
                | Command::GetState(_)
                | Command::Scan(_)
                | Command::QueryIndex(_)
                | Command::Intent(_, IntentStep::Read)
        )
    }

    /// The word used in metrics and logs.
    pub fn name(&self) -> &'static str {
        match self {
            Command::Get(_) => "get",
            Command::Put(..) => "put",
            Command::Delete(_) => "delete",
            Command::Touch(_) => "touch",
            Command::Replace(..) => "replace",
            Command::CompareAndSet(..) => "compare_and_set",
            Command::Alter(..) => "alter",
            Command::Increment(..) => "increment",
            Command::AddElement(_) => "add_element",
            Command::RemoveElement(_) => "remove_element",
            Command::AddItem(..) => "add_item",
            Command::Atomic(..) => "atomic",
            Command::Merge(..) => "merge",
            Command::GetState(_) => "get_state",
            Command::Copy(..) => "copy",
            Command::Intent(_, step) => step.name(),
            Command::Scan(_) => "scan",
            Command::QueryIndex(_) => "query_index",
        }
    }

    /// The changes of an atomic write, or else the command itself.
    pub fn parts(&self) -> &[Command] {
        match self {
            Command::Atomic(_, parts) => parts,
            single => std::slice::from_ref(single),
        }
    }
}

/// A page of the rows in a range of storage keys of one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The storage keys that the scan covers. The next page covers the [remainder](KeyRange::remainder) at the reply's `next`.
    pub range: KeyRange,
    /// The order of the rows.
    pub order: Order,
    /// The maximum number of rows, from 1 to [`crate::limits::SCAN_ROWS_MAX`].
    pub limit: usize,
}

impl Scan {
    /// A scan that returns at most `limit` rows of a range, in the given order.
    pub fn new(keyspace: KeyspaceId, range: &KeyRange, order: Order, limit: usize) -> Scan {
        Scan {
            keyspace,
            range: range.clone(),
            order,
            limit,
        }
    }

    /// An ascending scan of the storage keys from `from` to before `to`.
    pub fn ascending(keyspace: KeyspaceId, from: Bytes, to: Bytes, limit: usize) -> Scan {
        Scan::new(keyspace, &KeyRange::new(from, to), Order::Ascending, limit)
    }

    /// Whether the range starts in a shard of the keyspace. For a descending or strong scan, the range must also end in that shard.
    pub(crate) fn starts_in_its_shard(&self, level: Level) -> bool {
        let (shard, range) = (self.shard(), &self.range);
        let ends_inside = shard.end().is_none_or(|end| range.end()[..] <= end[..]);
        let may_exceed = !self.order.is_descending() && level != Level::Strong;
        range.start().starts_with(&shard.prefix()) && (ends_inside || may_exceed)
    }

    /// The shard in which the range starts.
    pub(crate) fn shard(&self) -> ShardId {
        let byte = |at: usize| self.range.start().get(at).copied().unwrap_or(0);
        ShardId {
            keyspace: self.keyspace,
            index: u16::from_be_bytes([byte(2), byte(3)]),
        }
    }
}

/// A client request, in the form in which a replica handles it.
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
    /// If not empty, the command is a [`Command::Atomic`] whose changes are independent puts of a batch write, to ascending rows of one
    /// shard. This is the session in each put's request ID, whose other fields are those of `request_id`. The field is not sent to peers.
    ///
    /// The answer is an [`Answer::Page`] with each row's etag. After the error `NotHere`, the caller must send the puts separately.
    pub item_sessions: Vec<u64>,
    /// For a retry, the node that received the first attempt and the level of that attempt.
    pub retry_of: Option<(NodeId, Level)>,
    /// The number of other regions in which an eventual or session write must be durable before the reply.
    pub ack_regions: u8,
    /// The time to live of a register's new value, or `None` for the keyspace's default.
    pub ttl: Option<Duration>,
    /// Whether a register's new value takes the expiry of the value that it replaces. `ttl` then applies only if the row has no value.
    pub keeps_ttl: bool,
    /// The staleness bound of an eventual read. The read waits for missing writes, and is rejected if they cannot
    /// arrive. With `None`, the read returns immediately.
    pub max_staleness: Option<Duration>,
    /// For a strong write, the configuration version whose unique indexes the caller has applied to it. The replica rejects the write if they
    /// have changed since. The field is not sent to peers.
    pub catalog: u64,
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
            item_sessions: Vec::new(),
            retry_of: None,
            ttl: None,
            keeps_ttl: false,
            max_staleness: None,
            ack_regions: 0,
            catalog: 0,
            deadline,
        }
    }

    /// Whether the request consists of independent puts that share a log entry. See `item_sessions`.
    pub(crate) fn shares_entry(&self) -> bool {
        !self.item_sessions.is_empty() && matches!(self.command, Command::Atomic(..))
    }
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
        /// write changed several rows. For a touch, see [`Answer::touched`].
        total: i64,
    },
    /// The result of a step of a transaction.
    Intent(IntentAnswer),
    /// The result of a scan.
    Page {
        /// The rows, in order.
        rows: Vec<ScannedRow>,
        /// The storage key at which the scan continues, or `None` at the end of the range.
        next: Option<Bytes>,
    },
    /// The result of an index query.
    IndexPage(IndexPage),
}

impl Answer {
    /// Interprets the answer to a [`Command::Touch`]. Returns when the value expires, which is [`Hlc::ZERO`] for never, or `None` if the
    /// row was absent.
    ///
    /// A touch has the answer of a write, so that it waits for the disk and is remembered for retries like any other write.
    pub fn touched(&self) -> Option<Hlc> {
        match self {
            Answer::Written { etag, total } if !etag.is_empty() => Some(Hlc(total.cast_unsigned())),
            _ => None,
        }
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
    /// Creates a reply with an empty context, timestamp and receipt.
    pub fn new(answer: Answer, level: Level) -> Reply {
        Reply {
            answer,
            level,
            context: Context::new(),
            hlc: Hlc::ZERO,
            receipt: Receipt::default(),
        }
    }

    /// Adds the level, context, timestamp and receipt of another part of the same request. The caller combines the
    /// answers and the round trips.
    pub fn join(&mut self, part: &Reply) {
        self.level = self.level.min(part.level);
        self.context.join(&part.context);
        self.hlc = self.hlc.max(part.hlc);
        self.receipt.join(&part.receipt);
    }
}

impl UniqueIndex {
    /// A request that makes a scanned row the owner of its value, or `None` if the index does not include the value. It is cheaper than a
    /// transaction, but fails its condition if the owner row exists. The row may have changed since, which does no harm.
    pub fn first_registration(
        &self,
        row: &Row,
        value: &Bytes,
        (now, expires_at): (Hlc, Hlc),
        deadline: Duration,
    ) -> Option<Request> {
        let owner = self.owner_of(row, Some(value))?;
        let command = Command::CompareAndSet(owner, Expect::Absent, Some(row.as_bytes().clone()));
        Some(Request {
            ttl: owner_ttl(time_to_live(expires_at, now)),
            ..Request::new(command, Level::Strong, deadline)
        })
    }
}
