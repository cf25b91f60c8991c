//! The outcomes of transactions.

use std::fmt;

use bytes::Bytes;

use super::{Found, Receipt};
use crate::key::Key;

/// A row that a transaction has read or written.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ItemRow {
    /// The row's contents, version and expiration time.
    pub found: Found,
    /// The [fencing number](crate::Fenced) of this version, if it has one.
    pub fence: Option<u64>,
}

impl ItemRow {
    /// Returns the value, or `None` if the row is absent.
    pub fn bytes(&self) -> Option<&Bytes> {
        self.found.bytes()
    }
}

/// The reply to [`transact`](crate::Client::transact).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Committed {
    /// Whether an earlier attempt with the same request ID committed the transaction. Such a reply
    /// has no rows. Any transaction with changes can get one, because the client retries
    /// automatically.
    pub replayed: bool,
    /// The ID that [change streams](crate::Change::transaction_id) report for the writes. `None` if
    /// the transaction has no changes.
    pub transaction_id: Option<String>,
    /// How the request was served.
    pub receipt: Receipt,
    pub(crate) rows: Vec<Option<ItemRow>>,
    pub(crate) written: Vec<Option<ItemRow>>,
}

/// An item that made a transaction fail. See [`failed_items`](crate::Error::failed_items).
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailedItem {
    /// The item's position in the request, starting at 0.
    pub index: usize,
    /// The item's keyspace.
    pub keyspace: String,
    /// The item's key.
    pub key: Key,
    /// The name of the item's map field.
    pub field: Option<Bytes>,
    /// `CONDITION_FAILED`, `CONTENDED`, `NOT_UNIQUE`, `OVERFLOW`, or `WRONG_TYPE` for a value that
    /// is not a decimal integer.
    pub reason: String,
    /// The row as the transaction found it. `None` means unknown, not absent: the row was locked,
    /// the reason is `NOT_UNIQUE`, a retry got a recorded outcome, or the values were too large for
    /// the error.
    pub current: Option<ItemRow>,
}

impl fmt::Debug for FailedItem {
    /// Omits the key and the value, because errors end up in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FailedItem")
            .field("index", &self.index)
            .field("keyspace", &self.keyspace)
            .field("reason", &self.reason)
            .finish_non_exhaustive()
    }
}
