//! The limits of secondary indexes (`index.rs`) and of strong scans (`replica/strong/ranges.rs`).

/// `match` fields of one index, and also its `order` fields.
pub const INDEX_FIELDS_MAX: usize = 4;

/// Bytes of a `match` field. A row with a longer field is not indexed. DynamoDB has the same limit for partition keys.
pub const MATCH_BYTES_MAX: usize = 2048;

/// Bytes of an `order` field. A row with a longer field is not indexed. DynamoDB has the same limit for sort keys.
pub const ORDER_BYTES_MAX: usize = 1024;

/// Bytes of a field's JSON pointer. Every node keeps all definitions in memory.
pub const POINTER_BYTES_MAX: usize = 256;

/// Indexes that cover one row. Each of them can add two writes to a change of the row.
pub const ROW_INDEXES_MAX: usize = 32;

/// Unique indexes of one keyspace. Each of them can add three rows to the transaction of a write.
pub const UNIQUE_INDEXES_MAX: usize = 8;

/// Unique values that one transaction takes or gives up. Each costs as much as an item.
pub(crate) const OWNER_CHANGES_MAX: usize = 400;

/// Milliseconds that each row from a unique index adds to the timeout of a transaction's intents.
pub(crate) const INTENT_MS_PER_OWNER: u64 = 5;

/// Milliseconds by which an owner row outlives its row. The expiry times of both come from the clocks of different steps in one call.
pub(crate) const OWNER_MARGIN_MS: u64 = 600_000;

/// Indexes of a cluster. All definitions are part of one message.
pub const CLUSTER_INDEXES_MAX: usize = 4096;

/// Significant digits of an indexed number, as in DynamoDB. This limit is part of the stored format.
pub(crate) const NUMBER_DIGITS_MAX: usize = 38;

/// Levels of nesting in an indexed JSON value. A deeper value is not indexed. This limit is part of the stored format.
pub(crate) const JSON_DEPTH_MAX: usize = 128;

/// Rows that one step of a backfill reads, or entries that one step of a sweep checks. Requests wait for such a step.
pub(crate) const INDEX_STEP_ROWS: usize = 128;

/// Bytes of rows after which a step of a backfill or a sweep ends.
pub(crate) const INDEX_STEP_BYTES: usize = 256 << 10;

/// Milliseconds between two such steps, in which the node serves requests.
pub(crate) const INDEX_PAUSE_MS: u64 = 1;

/// Absent rows after which a read of an index ends. Rows that are still being prefetched also appear absent, so this limits the rows
/// that are loaded at once.
pub(crate) const ABSENT_ROWS_MAX: usize = 64;

/// Bytes of removal markers on one node. They last until the closed timestamps cover them, which takes about two seconds.
pub(crate) const MARKER_BYTES_MAX: usize = 16 << 20;

/// Strong reads that one strong scan runs concurrently.
pub(crate) const RANGE_READS_AT_ONCE: usize = 128;

/// Rows with unfinished writes that a voter reports for one strong scan. The scan must read each of them.
pub(crate) const UNSETTLED_REPORTED_MAX: usize = 4096;

/// Bytes of the keys of those rows.
pub(crate) const UNSETTLED_REPORTED_BYTES_MAX: usize = 1 << 20;

/// Slot records that a restarted voter reads for one strong scan, while its background scan has not passed the range.
pub(crate) const RANGE_SLOTS_MAX: usize = 4 * super::SCAN_VISITED_MAX;

/// Bytes of those records.
pub(crate) const RANGE_SLOT_BYTES_MAX: usize = 8 * super::SCAN_BYTES_MAX;
