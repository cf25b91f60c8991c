//! The values that reads return.

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::Row;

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
    /// The row's version.
    pub etag: Bytes,
    /// When the value expires, or [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
}
