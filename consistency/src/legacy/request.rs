//! The released requests, replies and errors.

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::{ClusterId, KeyRange, KeyspaceId, NodeId, Order, Row, ShardId};
use crate::record::RequestId;
use crate::register::{Alteration, Expect};
use crate::request::{Applied, Found, Level, Receipt, ScannedRow};
use crate::session::Context;
use crate::topology::ValueType;
use crate::unstable as new;
use crate::value::{Seen, State};

released_enum! {
    Command {
        Get(a: Row),
        Put(a: Row, b: Bytes),
        Delete(a: Row),
        Replace(a: Row, b: Seen, c: Option<Bytes>),
        CompareAndSet(a: Row, b: Expect, c: Option<Bytes>),
        Alter(a: Row, b: Alteration),
        Increment(a: Row, b: i64),
        AddElement(a: Row),
        RemoveElement(a: Row),
        AddItem(a: Row, b: Bytes),
        Merge(a: Row, b: ClusterId, c: State),
    }
    other {
        Atomic(Row, Vec<Command>),
        Scan(Scan),
    }
    to_successor {
        Command::Atomic(row, parts) => new::Command::Atomic(row, parts.into_iter().map(Into::into).collect()),
        Command::Scan(it) => new::Command::Scan(new::Scan::new(it.keyspace, &it.range(), it.order(), it.limit)),
    }
    to_released {
        new::Command::Atomic(row, parts) => {
            Command::Atomic(row, parts.into_iter().map(TryInto::try_into).collect::<Result<_, ()>>()?)
        },
        new::Command::Scan(it) => Command::Scan(Scan::new(it.keyspace, &it.range, it.order, it.limit)),
    }
}

impl Command {
    fn successor(&self) -> new::Command {
        self.clone().into()
    }

    pub fn shard(&self) -> ShardId {
        self.successor().shard()
    }

    pub fn row(&self) -> Option<&Row> {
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
            | Command::Merge(row, ..) => Some(row),
            Command::Scan(_) => None,
        }
    }

    pub fn fits(&self, holds: Option<ValueType>) -> bool {
        self.successor().fits(holds)
    }

    pub fn is_read(&self) -> bool {
        self.successor().is_read()
    }

    pub fn name(&self) -> &'static str {
        self.successor().name()
    }
}

/// A scan from `from` towards `to`. It is descending if `from` is the higher key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scan {
    pub keyspace: KeyspaceId,
    pub from: Bytes,
    pub to: Bytes,
    pub limit: usize,
}

impl Scan {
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

    pub fn order(&self) -> Order {
        match self.from > self.to {
            true => Order::Descending,
            false => Order::Ascending,
        }
    }

    pub fn range(&self) -> KeyRange {
        let (from, to) = (&self.from, &self.to);
        KeyRange::new(from.min(to).clone(), from.max(to).clone())
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    pub command: Command,
    pub level: Level,
    pub context: Context,
    pub request_id: Option<RequestId>,
    pub retry_of: Option<(NodeId, Level)>,
    pub ack_regions: u8,
    pub ttl: Option<Duration>,
    pub max_staleness: Option<Duration>,
    pub deadline: Duration,
}

impl Request {
    pub fn new(command: Command, level: Level, deadline: Duration) -> Request {
        Request {
            command,
            level,
            context: Context::new(),
            request_id: None,
            retry_of: None,
            ack_regions: 0,
            ttl: None,
            max_staleness: None,
            deadline,
        }
    }
}

impl From<Request> for new::Request {
    fn from(it: Request) -> new::Request {
        new::Request {
            context: it.context,
            request_id: it.request_id,
            retry_of: it.retry_of,
            ack_regions: it.ack_regions,
            ttl: it.ttl,
            max_staleness: it.max_staleness,
            catalog: 0,
            ..new::Request::new(it.command.into(), it.level, it.deadline)
        }
    }
}

impl TryFrom<new::Request> for Request {
    type Error = ();

    fn try_from(it: new::Request) -> Result<Request, ()> {
        if it.keeps_ttl {
            return Err(());
        }
        Ok(Request {
            context: it.context,
            request_id: it.request_id,
            retry_of: it.retry_of,
            ack_regions: it.ack_regions,
            ttl: it.ttl,
            max_staleness: it.max_staleness,
            ..Request::new(it.command.try_into()?, it.level, it.deadline)
        })
    }
}

released_enum! {
    Answer {
        Read { found: Found, etag: Bytes, expires_at: Hlc },
        Written { etag: Bytes, total: i64 },
        Page { rows: Vec<ScannedRow>, next: Option<Bytes> },
    }
    other {}
    to_successor {}
    to_released {}
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    pub answer: Answer,
    pub level: Level,
    pub context: Context,
    pub hlc: Hlc,
    pub receipt: Receipt,
}

impl Reply {
    pub fn join(&mut self, part: &Reply) {
        let mut joined = new::Reply::from(self.clone());
        joined.join(&part.clone().into());
        (self.level, self.context) = (joined.level, joined.context);
        (self.hlc, self.receipt) = (joined.hlc, joined.receipt);
    }

    /// Converts the outcome of a request to its successor.
    #[doc(hidden)]
    pub fn outcome_to_successor(
        outcome: Result<Reply, Refusal>,
    ) -> Result<new::Reply, new::Refusal> {
        outcome.map(Into::into).map_err(Into::into)
    }

    /// Converts the outcome of a request. A released request always has a released answer.
    #[doc(hidden)]
    pub fn outcome_from_successor(
        outcome: Result<new::Reply, new::Refusal>,
    ) -> Result<Reply, Refusal> {
        let unknown = |()| {
            Refusal::maybe_applied(
                Reason::UnknownOutcome,
                "this API cannot represent the answer; use the client SDK",
            )
        };
        outcome?.try_into().map_err(unknown)
    }
}

impl From<Reply> for new::Reply {
    fn from(it: Reply) -> new::Reply {
        new::Reply {
            context: it.context,
            hlc: it.hlc,
            receipt: it.receipt,
            ..new::Reply::new(it.answer.into(), it.level)
        }
    }
}

impl TryFrom<new::Reply> for Reply {
    type Error = ();

    fn try_from(it: new::Reply) -> Result<Reply, ()> {
        Ok(Reply {
            answer: it.answer.try_into()?,
            level: it.level,
            context: it.context,
            hlc: it.hlc,
            receipt: it.receipt,
        })
    }
}

/// Declares the released reasons.
macro_rules! reasons {
    ($($name:ident),+) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
        pub enum Reason {
            $($name),+
        }

        impl Reason {
            pub const ALL: [Reason; 25] = [$(Reason::$name),+];
        }

        impl From<Reason> for new::Reason {
            fn from(reason: Reason) -> new::Reason {
                match reason {
                    $(Reason::$name => new::Reason::$name),+
                }
            }
        }
    };
}

reasons! {
    UnknownKeyspace, WrongType, LevelNotSupported, StrongOnly, Invalid, Overflow, BelowZero, SharesUnreachable, TooManySiblings,
    BundleFull, ConditionFailed, QuorumUnreachable, SessionUnavailable, TooStale, SessionLost, DeadlineExceeded, UnknownOutcome,
    Overloaded, BacklogFull, AwaitingReadmission, ClockOutOfBounds, Damaged, NotHere, StoreFailed, ShuttingDown
}

impl Reason {
    pub fn may_pass_for_merge(self) -> bool {
        new::Reason::from(self).may_pass_for_merge()
    }

    pub fn name(self) -> &'static str {
        new::Reason::from(self).name()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    pub reason: Reason,
    pub applied: Applied,
    pub message: String,
    pub etag: Bytes,
    pub context: Context,
}

impl Refusal {
    pub fn not_applied(reason: Reason, message: impl Into<String>) -> Refusal {
        new::Refusal::not_applied(reason.into(), message).into()
    }

    pub fn maybe_applied(reason: Reason, message: impl Into<String>) -> Refusal {
        new::Refusal::maybe_applied(reason.into(), message).into()
    }
}

impl From<Refusal> for new::Refusal {
    fn from(it: Refusal) -> new::Refusal {
        let reason = new::Reason::decode(it.reason.name(), &it.message).unwrap_or(it.reason.into());
        new::Refusal {
            applied: it.applied,
            etag: it.etag,
            context: it.context,
            ..new::Refusal::not_applied(reason, it.message)
        }
    }
}

impl From<new::Refusal> for Refusal {
    /// A reason with a newer name becomes the general reason that states the same about the request's effect.
    fn from(it: new::Refusal) -> Refusal {
        let named = Reason::ALL
            .into_iter()
            .find(|reason| reason.name() == it.reason.name());
        Refusal {
            reason: named.unwrap_or(match it.applied {
                Applied::No => Reason::Invalid,
                Applied::Maybe => Reason::UnknownOutcome,
            }),
            applied: it.applied,
            message: it.message,
            etag: it.etag,
            context: it.context,
        }
    }
}
