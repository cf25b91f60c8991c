//! Reply types for change streams and consumers.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use bytes::Bytes;
use tokio::time::Instant;

use super::{Receipt, Value};
use crate::etag::Etag;
use crate::key::{Field, Key};

/// A position in a change stream.
///
/// A cursor is valid at every node in every region. To store it, convert it to a string with
/// `to_string`; restore it with [`Cursor::new`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor(pub(crate) String);

impl Cursor {
    /// Restores a cursor from its string form. The server rejects a malformed cursor with
    /// `CURSOR_INVALID`.
    pub fn new(text: impl Into<String>) -> Cursor {
        Cursor(text.into())
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The kind of a [`Change`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ChangeKind {
    /// A value was written, or an element was added.
    Put,
    /// The row was deleted.
    Delete,
    /// The value's time to live expired.
    End,
    /// An existing row, sent during the initial scan of a stream that starts with
    /// [`Start::Rows`](crate::Start::Rows).
    Row,
}

impl ChangeKind {
    /// Returns the name used in JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Put => "put",
            ChangeKind::Delete => "delete",
            ChangeKind::End => "end",
            ChangeKind::Row => "row",
        }
    }
}

/// One version of a row in a change stream.
///
/// For a register or bundle, the change contains the value that was written. For types that merge,
/// such as counters and sets, it contains the row's state after one or more writes.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Change {
    /// The kind of change.
    pub kind: ChangeKind,
    /// The row's key.
    pub key: Key,
    /// The element, if the row belongs to a set.
    pub element: Option<Bytes>,
    /// The field, if the row belongs to a map.
    pub field: Option<Field>,
    /// The contents of a register, counter or multi row.
    pub value: Option<Value>,
    /// Whether the node has withheld the value, because the stream is limited to some fields and
    /// the value is not a JSON object. The row exists, although `value` is `None`.
    pub withheld: bool,
    /// For a bundle, the sort key and value of each register.
    pub registers: Vec<(Bytes, Bytes)>,
    /// The row's version after this change.
    pub etag: Etag,
    /// Whether this was the row's current version when the stream read it. False if the write lost
    /// to a concurrent write or has since been overwritten.
    pub current: bool,
    /// The time at which the value expires. `None` if it never expires.
    pub expires_at: Option<SystemTime>,
    /// The time of the write, according to the servers' clocks.
    pub written_at: SystemTime,
    /// The region in which the write was made.
    pub region: String,
    /// The [ID](crate::Committed::transaction_id) of the transaction that made the write, or `None`
    /// for other writes. The changes of one transaction are not adjacent in a stream.
    pub transaction_id: Option<String>,
}

/// A period during which a region acknowledged writes that have since been lost.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    /// The name of the region.
    pub region: String,
    /// The start of the period, or `None` if it is unknown.
    pub from: Option<SystemTime>,
    /// The end of the period.
    pub to: SystemTime,
}

/// One page of [`Changes`](crate::Changes).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangePage {
    /// The changes, in order. The list can be empty.
    pub changes: Vec<Change>,
    /// The position after this page. Store it once you have processed the changes.
    pub cursor: Cursor,
    /// Whether more data is available immediately. The initial scan is complete at the first page
    /// where this is false.
    pub more: bool,
    /// Whether changes may be delivered again from this page on. This happens when the node is
    /// missing writes that the cursor had already passed.
    pub again: bool,
    /// Whether a [`watch`](crate::Client::watch) has restarted its initial scan. If so, discard
    /// your copy before you apply this page.
    pub reset: bool,
    /// Whether the page was read at level stable. The receipt then reports level eventual, whose
    /// guarantees stable includes.
    pub stable: bool,
    /// At level stable, the nodes that the stream is waiting for.
    pub waits_for: Vec<String>,
    /// Periods in which writes were lost. The stream may already have delivered some of those
    /// writes.
    pub lost: Vec<Lost>,
    /// The fields to which [`fields`](crate::Changes::fields) or the caller's grants limited the
    /// changes. `None` if the values are whole.
    pub projection: Option<Vec<String>>,
    /// How the request was served. Its staleness is the staleness of the cursor.
    pub receipt: Receipt,
    /// The clock of the node that served the page.
    pub(crate) server_hlc: u64,
}

/// Identifies one delivery attempt of one change. Pass it to
/// [`Consumer::ack`](crate::Consumer::ack).
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) text: String,
    /// The node that issued the handle. No other node recognizes it.
    pub(crate) node: String,
    /// The approximate time at which the delivery times out. Clones share it, so that all of them see an extension.
    deadline: Arc<Mutex<Instant>>,
}

impl Handle {
    pub(crate) fn new(text: String, node: String, deadline: Instant) -> Handle {
        Handle {
            text,
            node,
            deadline: Arc::new(Mutex::new(deadline)),
        }
    }

    pub(crate) fn deadline(&self) -> Instant {
        *self.deadline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the previous deadline.
    pub(crate) fn replace_deadline(&self, new: Instant) -> Instant {
        let mut deadline = self.deadline.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *deadline, new)
    }
}

impl PartialEq for Handle {
    fn eq(&self, other: &Handle) -> bool {
        self.text == other.text && self.node == other.node
    }
}

impl Eq for Handle {}

/// A change delivered to a consumer's worker.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// The handle for acknowledging this delivery.
    pub handle: Handle,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// Whether the change has timed out at least twice. Process such a change while the worker
    /// processes no other, so that a crash counts only against the change that caused it.
    /// [`Consumer::run`](crate::Consumer::run) does this.
    pub alone: bool,
    /// The delivered change.
    pub change: Change,
    /// The fields to which [`fields`](crate::Consumer::fields) or the caller's grants limited the
    /// change. `None` if the value is whole.
    pub projection: Option<Vec<String>>,
}
