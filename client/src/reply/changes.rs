//! What a stream of changes gives.

use std::fmt;
use std::time::SystemTime;

use bytes::Bytes;

use super::{Receipt, Value};
use crate::etag::Etag;
use crate::key::{Field, Key};

/// Where a reader of changes is. It holds at every node of every region; keep it as the text that it shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor(pub(crate) String);

impl Cursor {
    /// One that was kept. A node refuses a damaged one with `CURSOR_INVALID`.
    pub fn new(text: impl Into<String>) -> Cursor {
        Cursor(text.into())
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a change says of its row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum ChangeKind {
    /// It got a value; an element was added.
    Put,
    /// It holds nothing any more.
    Delete,
    /// Its value's time to live is over.
    End,
    /// It holds this: one of the rows that a reader begins with.
    Row,
}

impl ChangeKind {
    /// The word used in JSON and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Put => "put",
            ChangeKind::Delete => "delete",
            ChangeKind::End => "end",
            ChangeKind::Row => "row",
        }
    }
}

/// One version of a row. Of a register or bundle: what was written. Of the types that merge: what the row shows after one write or more.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Change {
    /// What it says.
    pub kind: ChangeKind,
    /// The row's key.
    pub key: Key,
    /// In a set: its element.
    pub element: Option<Bytes>,
    /// In a map: its field.
    pub field: Option<Field>,
    /// What a register, a counter or siblings hold.
    pub value: Option<Value>,
    /// In a bundle: the sort key and value of each of its registers.
    pub registers: Vec<(Bytes, Bytes)>,
    /// The version.
    pub etag: Etag,
    /// Whether the row showed it when it was read: not if it lost to a concurrent write, or was replaced since.
    pub current: bool,
    /// When its value ends; `None` for never.
    pub expires_at: Option<SystemTime>,
    /// When it was written, by the servers' clocks.
    pub written_at: SystemTime,
    /// In which region.
    pub region: String,
}

/// A time in which a region acknowledged writes that are nowhere any more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lost {
    /// Its name.
    pub region: String,
    /// Since when; `None` where nobody knows.
    pub from: Option<SystemTime>,
    /// Until when.
    pub to: SystemTime,
}

/// One page of [`Changes`](crate::Changes).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ChangePage {
    /// In order; may be none.
    pub changes: Vec<Change>,
    /// Where to go on once these are dealt with.
    pub cursor: Cursor,
    /// The next page has something at once. The first one without it ends the rows.
    pub more: bool,
    /// The node lacked something that the cursor named: changes may come a second time from here on.
    pub again: bool,
    /// A [`watch`](crate::Client::watch) begins with the rows anew: forget all that it told before.
    pub reset: bool,
    /// Whether the level was stable; the receipt then says eventual, which that includes.
    pub stable: bool,
    /// Level stable: the nodes that hold it up.
    pub waits_for: Vec<String>,
    /// Writes are gone that may have been told.
    pub lost: Vec<Lost>,
    /// Who answered, and how stale the cursor is.
    pub receipt: Receipt,
}

/// Names one attempt at one change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Handle {
    pub(crate) text: String,
    /// Only the node that handed it out knows it.
    pub(crate) node: String,
}

/// A change that is handed out.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Delivery {
    /// What it is answered by.
    pub handle: Handle,
    /// From 1; it begins anew when another node takes over.
    pub attempt: u32,
    /// The change.
    pub change: Change,
}
