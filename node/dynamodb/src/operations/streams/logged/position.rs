//! The sequence numbers and iterators of logged shards. Both are valid on every node, because a stable change stream is the same everywhere.

use hansa_consistency::clock::Hlc;
use hansa_node::endpoint::LoggedValue;
use serde::{Deserialize, Serialize};

use crate::limits::STREAM_ROW_RECORDS_MAX;

/// The range of a sequence number's lower part. That part has a hash of the item's key, and the record's position in its stream row.
const PER_TIMESTAMP: u128 = 10u128.pow(18);

/// The timestamp of a record's log entry, followed by 18 digits that distinguish the records of that timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct Sequence(pub(super) u128);

impl Sequence {
    /// The lowest number at a Unix time in milliseconds.
    pub(super) fn at(ms: u64) -> Sequence {
        Sequence(u128::from(Hlc::from_ms(ms).0) * PER_TIMESTAMP)
    }

    pub(super) fn of(value: &LoggedValue, position: usize) -> Sequence {
        let of_row = u128::from(value.row_hash) * STREAM_ROW_RECORDS_MAX as u128 % PER_TIMESTAMP;
        Sequence(u128::from(value.logged) * PER_TIMESTAMP + of_row + position as u128)
    }

    pub(super) fn ms(self) -> u64 {
        Hlc(u64::try_from(self.0 / PER_TIMESTAMP).unwrap_or(u64::MAX)).ms()
    }

    pub(super) fn next(self) -> Sequence {
        Sequence(self.0.saturating_add(1))
    }
}

#[derive(Serialize, Deserialize)]
pub(in crate::operations::streams) struct Position {
    pub(in crate::operations::streams) table: String,
    /// The creation time of the stream.
    pub(in crate::operations::streams) stream: u64,
    pub(super) slice: u32,
    /// The lowest sequence number to return.
    pub(super) from: Sequence,
    /// A native cursor before which no record is left. Without one, reading starts at the time of `from`.
    pub(super) cursor: Option<String>,
    /// The time up to which the stream has been read.
    pub(super) read_ms: u64,
    /// Whether the reader starts with the oldest record that still exists.
    pub(super) is_at_horizon: bool,
    pub(super) issued_ms: u64,
}
