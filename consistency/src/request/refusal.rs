//! The errors with which a replica rejects a request.

use bytes::Bytes;

use crate::request::Applied;
use crate::session::Context;

/// The reason for an error. The names are stable, because clients branch on them.
///
/// Some variants are *causes*: special cases of another reason that a node handles differently, but that clients see as that reason.
/// [`Reason::for_clients`] maps them. Code that must recognize an error needs a cause, because a message can change in any release.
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
    /// The quota is large enough, but it is divided into shares among the nodes, and unreachable nodes hold the shares that are needed.
    SharesUnreachable,
    /// The row has the maximum number of concurrent values.
    TooManySiblings,
    /// The registers of a *bundle*, which are stored together as one row, would exceed their total size limit.
    BundleFull,
    /// The compare-and-set's condition did not hold.
    ConditionFailed,
    /// Transactions kept a row locked, or kept changing it, until the deadline.
    Contended,
    /// Another row has the same value in a unique index.
    NotUnique,
    /// No reachable replica of some shard has completed the index.
    IndexBuilding,
    /// No quorum is reachable from here.
    QuorumUnreachable,
    /// The writes that the session has seen did not reach the replica in time.
    SessionUnavailable,
    /// The answer would be staler than the read permits.
    TooStale,
    /// Writes that the session has seen may have been lost with a disk. The session gets this error only once, because the error contains
    /// a context with which the session can continue.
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
    /// A cause of `Damaged`: the only voting replica of the shard lost its data.
    KeyspaceLost,
    /// A cause of `Invalid`: the clock value in the request ID is too far ahead of the replica's clock.
    IssuedAhead,
    /// A cause of `NotHere`: the write was planned under an older catalog of unique indexes.
    OutdatedPlan,
    /// A cause of `TooStale`: the replica is still copying the requested part of the change history.
    HistoryArriving,
}

impl Reason {
    /// One variant for each name that clients see. The error reference documents them.
    pub const ALL: [Reason; 28] = [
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
        Reason::Contended,
        Reason::NotUnique,
        Reason::IndexBuilding,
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

    /// Whether a [`Command::Merge`](crate::request::Command::Merge) that failed for this reason may succeed later. A node that returns from an
    /// eviction uses this to decide whether to retry the merge of a write that only its old store had.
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

    /// The reason that clients see. Only a cause differs from it.
    pub fn for_clients(self) -> Reason {
        match self {
            Reason::KeyspaceLost => Reason::Damaged,
            Reason::IssuedAhead => Reason::Invalid,
            Reason::OutdatedPlan => Reason::NotHere,
            Reason::HistoryArriving => Reason::TooStale,
            other => other,
        }
    }

    /// Returns the reason that clients see under this name.
    pub fn from_name(name: &str) -> Option<Reason> {
        Reason::ALL.into_iter().find(|it| it.name() == name)
    }

    /// The stable name clients see.
    pub fn name(self) -> &'static str {
        match self {
            Reason::UnknownKeyspace => "UNKNOWN_KEYSPACE",
            Reason::WrongType => "WRONG_TYPE",
            Reason::LevelNotSupported => "LEVEL_NOT_SUPPORTED",
            Reason::StrongOnly => "STRONG_ONLY",
            Reason::Invalid | Reason::IssuedAhead => "INVALID",
            Reason::Overflow => "OVERFLOW",
            Reason::BelowZero => "BELOW_ZERO",
            Reason::SharesUnreachable => "SHARES_UNREACHABLE",
            Reason::TooManySiblings => "TOO_MANY_SIBLINGS",
            Reason::BundleFull => "BUNDLE_FULL",
            Reason::ConditionFailed => "CONDITION_FAILED",
            Reason::Contended => "CONTENDED",
            Reason::NotUnique => "NOT_UNIQUE",
            Reason::IndexBuilding => "INDEX_BUILDING",
            Reason::QuorumUnreachable => "QUORUM_UNREACHABLE",
            Reason::SessionUnavailable => "SESSION_UNAVAILABLE",
            Reason::TooStale | Reason::HistoryArriving => "TOO_STALE",
            Reason::SessionLost => "SESSION_LOST",
            Reason::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Reason::UnknownOutcome => "UNKNOWN_OUTCOME",
            Reason::Overloaded => "OVERLOADED",
            Reason::BacklogFull => "BACKLOG_FULL",
            Reason::AwaitingReadmission => "AWAITING_READMISSION",
            Reason::ClockOutOfBounds => "CLOCK_OUT_OF_BOUNDS",
            Reason::Damaged | Reason::KeyspaceLost => "DAMAGED",
            Reason::NotHere | Reason::OutdatedPlan => "NOT_HERE",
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
    /// The writes that the session has seen. For `ConditionFailed`, this includes the version that failed the condition. For `SessionLost`,
    /// it is the context with which the session continues.
    pub context: Context,
}

impl Refusal {
    pub(crate) fn outdated_plan() -> Refusal {
        let message = "a unique index of the keyspace was created or dropped while this write was in progress, so nothing was \
            applied; retry";
        Refusal::not_applied(Reason::OutdatedPlan, message)
    }

    /// Whether a write was not applied only because of its [`Request::catalog`](crate::request::Request::catalog). The caller should plan it
    /// again under the newest catalog.
    pub fn is_outdated_plan(&self) -> bool {
        self.reason == Reason::OutdatedPlan && self.applied == Applied::No
    }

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
