//! The model's history: strong calls with their results, and eventual writes.

use bytes::Bytes;
use hansa_consistency::register::Operation;
use hansa_consistency::session::Context;
use hansa_consistency::topology::ValueType;
use hansa_consistency::version::Dot;

/// Identifies the write that produced a register's value. Call `i` writes version `i + 1`, and eventual write `k`
/// writes [`EVENTUAL`]` + k`.
pub(super) type Version = u32;

/// The version of a row that was never written.
pub(super) const NEVER: Version = 0;

/// The version of the first eventual write.
pub(super) const EVENTUAL: Version = 100;

/// The maximum number of eventual writes per schedule. On a counter, write k adds 2^k, so a total shows which writes it
/// includes.
pub(super) const EVENTUAL_MAX: usize = 5;

/// The condition of a compare-and-set, in terms of versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Condition {
    /// No value.
    Absent,
    /// The etag of this version.
    IsVersion(Version),
    /// The bytes that this version wrote.
    IsValue(Version),
}

/// The operation of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Read,
    /// Writes a value that is unique to the call.
    Put,
    /// Deletes a register, or resets a counter to zero.
    Delete,
    /// Writes or deletes if the condition holds.
    CompareAndSet {
        /// The condition.
        expects: Condition,
        /// Whether it deletes.
        deletes: bool,
    },
    /// Adds to a counter. The amount is a power of two that is unique to the call, and at least 2^[`EVENTUAL_MAX`].
    Add(i64),
}

/// The row's state according to a reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ObservedRow {
    /// A counter's total at that moment.
    Total(i64),
    /// A register's version: the one read, or the one written.
    Version(Version),
    /// The condition failed on this version.
    Refused(Version),
}

/// A reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Reply {
    /// The time of the reply.
    pub(super) at: u64,
    pub(super) seen: ObservedRow,
    pub(super) etag: Bytes,
    /// The causal context that the reply adds to the session.
    pub(super) context: Context,
}

/// One strong call, with all its attempts.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) action: Action,
    /// The same action as the product's type.
    pub(super) operation: Operation,
    /// When the first attempt began.
    pub(super) invoked: u64,
    /// The first reply. A call without a reply may take effect at any time, or never.
    pub(super) reply: Option<Reply>,
    /// A bit set of the client's own eventual writes that every contacted node had applied when it received the call.
    pub(super) covered: u32,
}

/// One eventual write.
#[derive(Clone, Debug)]
pub(super) struct EventualWrite {
    pub(super) client: usize,
    /// Its log entry.
    pub(super) dot: Dot,
    pub(super) invoked: u64,
    /// The session's context after the write, which covers the write and its causes.
    pub(super) context: Context,
    /// The resulting version, for a register.
    pub(super) etag: Bytes,
}

/// Everything clients did in a schedule.
#[derive(Clone, Debug)]
pub(super) struct History {
    pub(super) value_type: ValueType,
    /// Strong calls in order of invocation.
    pub(super) calls: Vec<Call>,
    /// Eventual writes in order.
    pub(super) eventual: Vec<EventualWrite>,
}

impl History {
    /// Whether a version leaves no value behind.
    pub(super) fn is_absent(&self, version: Version) -> bool {
        version == NEVER
            || self
                .calls
                .get(version as usize - 1)
                .is_some_and(|call| match call.action {
                    Action::Delete => true,
                    Action::CompareAndSet { deletes, .. } => deletes,
                    Action::Read | Action::Put | Action::Add(_) => false,
                })
    }

    /// Whether a condition holds at a version.
    pub(super) fn meets(&self, condition: Condition, version: Version) -> bool {
        match condition {
            Condition::Absent => self.is_absent(version),
            Condition::IsVersion(expected) => version == expected,
            Condition::IsValue(expected) => version == expected && !self.is_absent(version),
        }
    }

    /// The eventual writes that a reply shows.
    pub(super) fn shown(&self, seen: ObservedRow) -> impl Iterator<Item = &EventualWrite> {
        let shows = move |k: usize| match seen {
            ObservedRow::Total(total) => total >> k & 1 == 1,
            ObservedRow::Version(version) | ObservedRow::Refused(version) => {
                version == EVENTUAL + k as Version
            }
        };
        let writes = self.eventual.iter().enumerate();
        writes.filter(move |(k, _)| shows(*k)).map(|(_, w)| w)
    }

    /// Returns one line for each call and eventual write.
    pub(super) fn describe(&self) -> Vec<String> {
        let calls = self.calls.iter().enumerate().map(|(i, call)| {
            let reply = call.reply.as_ref().map_or_else(
                || "no reply".to_owned(),
                |r| format!("{:?} at {}", r.seen, r.at),
            );
            format!(
                "call {i} (version {}) by client {}: {:?} from {}: {reply}",
                i + 1,
                call.client,
                call.action,
                call.invoked
            )
        });
        let writes = self.eventual.iter().enumerate();
        let writes = writes.map(|(k, w)| format!("eventual write {k} at {}", w.invoked));
        calls.chain(writes).collect()
    }
}
