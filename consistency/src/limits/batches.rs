//! The limits that divide long work into steps and messages. A *step* is the handling of one event, and other events wait while it runs.
//!
//! A *vote* is a Paxos promise or acceptance. The *change history* is the log entries that a node retains for change streams. A *quota* is
//! a counter that never goes below zero, of which each node may spend a *share*.

use crate::limits;

use super::caps::Caps;

/// How much work a replica does in one step, or puts into one message.
///
/// Nodes use the defaults. Tests use smaller sizes, so that a few rows take the same paths as millions of rows do in production. Every
/// size must be at least 1. A size in bytes is approximate, and always allows one record.
///
/// `Retention` has the sizes of heartbeats, and of pages of rows and votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchSizes {
    /// Records that one step deletes from shards that have moved to other nodes.
    pub shard_deletion_records: usize,
    /// Slots (the acceptor state of a row) that one step drops after a data loss.
    pub lost_slots: usize,
    /// Slots that one step checks after a restart to find unsettled rows. A row is *unsettled* if it has an accepted value
    /// that is not known to be chosen.
    pub scanned_slots: usize,
    /// Unsettled rows (see `scanned_slots`) whose recovery starts in one step.
    pub recovered_rows: usize,
    /// Shards whose logs one step truncates.
    pub truncated_shards: usize,
    /// Shards in one reply of anti-entropy.
    pub exchange_shards: usize,
    /// Log positions in one reply of anti-entropy.
    pub exchange_prefixes: usize,
    /// Bytes of log entries in one reply to a pull (a request for missing entries), or in one message of a seal (see `sealed_shards`).
    pub pull_bytes: usize,
    /// Bytes of log entries in one push, which is a message in which a writer sends its new entries to another replica.
    pub push_bytes: usize,
    /// Shards in one attempt to seal a writer's logs. A *seal* is a region's decision about where those logs end.
    pub sealed_shards: usize,
    /// Shards whose votes a node requests from other replicas concurrently. It requests the change history of fewer shards, in larger pages.
    pub transferred_shards: usize,
    /// Rows that a new voter proposes concurrently. It proposes a row if it could not adopt the votes that other replicas
    /// sent for that row.
    pub proposed_rows: usize,
    /// Bytes in one page of the change history that a new replica copies.
    pub history_bytes: usize,
    /// Shards that one step considers for tombstone collection.
    pub tombstone_search_shards: usize,
    /// Bytes of rows that one step searches for tombstones.
    pub tombstone_search_bytes: usize,
    /// Tombstones that the replicas garbage-collect together in one round of the protocol.
    pub collected_rows: usize,
    /// Deletions that one step of tombstone collection proposes through Paxos, so that the accepted values of those rows include them.
    pub absorbed_rows: usize,
    /// Rows that one step of repair reads.
    pub repair_rows: usize,
    /// Records of the conflict log (the values that lost to concurrent writes) that one step checks, to drop those whose keyspace has left
    /// the region.
    pub swept_conflicts: usize,
    /// Quota rows for which one step checks the shares and, if necessary, spreads them evenly across the regions.
    pub spread_rows: usize,
    /// Bytes of quota rows that one step scans.
    pub spread_scan_bytes: usize,
    /// Shards that one step scans for quota rows.
    pub spread_scan_shards: usize,
    /// Request IDs in one page, on average. A row's accepted value records request IDs to detect retries, and a large table of IDs is
    /// stored in pages.
    pub request_ids_per_page: usize,
    /// Rows that one step of an index's backfill reads, or entries that one step of its sweep checks.
    pub index_rows: usize,
    /// Bytes of the removal markers of all indexes.
    pub index_marker_bytes: usize,
    /// Rows or index entries that an index query or a scan visits in one step.
    pub listed_rows: usize,
    /// Consecutive deleted or expired rows from which a replica remembers their range, so that scans skip it.
    pub dead_run_rows: usize,
    /// Bytes of those ranges. Strong scans have separate ranges, with the same limit.
    pub dead_run_bytes: usize,
    /// Strong reads that one strong scan runs concurrently.
    pub range_reads: usize,
    /// Bytes of rows after which a page of a scan or of an index query ends.
    pub listed_bytes: usize,
    /// Bytes of rows after which a step of an index's backfill or sweep ends.
    pub index_bytes: usize,
    /// Entries without a row after which a read of an index ends.
    pub absent_rows: usize,
    /// Rows with unfinished writes that a voter reports for one strong scan. A voter with more such rows abstains.
    pub reported_rows: usize,
    /// Bytes of the keys of the reported rows.
    pub reported_bytes: usize,
    /// Slot records that a restarted voter reads for one strong scan. A voter with more records in the range abstains.
    pub range_slots: usize,
    /// Bytes of the slot records that a restarted voter reads for one strong scan.
    pub range_slot_bytes: usize,
    /// Tombstone collections that a replica leads at once.
    pub collection_rounds: usize,
    /// Bytes of accepted deletions that the leader of a collection sends at once to a voter that has missed them.
    pub resent_vote_bytes: usize,
    /// Rows for which a node remembers when it last forwarded a batch, and when it last agreed to a collection.
    pub row_times: usize,
    /// Conflicts that one step drops when the conflict log exceeds its size or age limit.
    pub dropped_conflicts: usize,
    /// Bytes of the conflicts that one step checks (see `swept_conflicts`).
    pub swept_conflict_bytes: usize,
    /// Bytes that a change stream loads from one log at a time.
    pub stream_read_bytes: usize,
    /// The caps on queues and tables, for tests.
    pub caps: Caps,
}

impl Default for BatchSizes {
    fn default() -> BatchSizes {
        BatchSizes {
            shard_deletion_records: limits::DELETED_AT_ONCE,
            lost_slots: limits::SLOTS_DROPPED_AT_ONCE,
            scanned_slots: limits::RECOVERY_SLOTS_LOOKED,
            recovered_rows: limits::RECOVERY_ROWS_PER_TICK,
            truncated_shards: limits::LOGS_LOOKED_AT,
            exchange_shards: limits::EXCHANGE_SHARDS_MAX,
            exchange_prefixes: limits::EXCHANGE_PREFIXES_MAX,
            pull_bytes: limits::PULL_BYTES_MAX,
            push_bytes: limits::PUSH_BYTES_MAX,
            sealed_shards: limits::SEAL_SHARDS_MAX,
            transferred_shards: limits::TRANSFER_SHARDS_MAX,
            proposed_rows: limits::TRANSFER_PROPOSED_MAX,
            history_bytes: limits::HISTORY_PAGE_FACTOR * limits::TRANSFER_PAGE_BYTES,
            tombstone_search_shards: limits::COLLECT_SHARDS_LOOKED,
            tombstone_search_bytes: limits::COLLECT_BYTES_SEEN,
            collected_rows: limits::COLLECT_ROWS_MAX,
            absorbed_rows: limits::COLLECT_ABSORBED_MAX,
            repair_rows: limits::REPAIR_STEP_ROWS,
            swept_conflicts: limits::CONFLICTS_SWEPT_AT_ONCE,
            spread_rows: limits::SPREAD_ROWS_AT_ONCE,
            spread_scan_bytes: limits::SPREAD_SCAN_BYTES,
            spread_scan_shards: limits::SPREAD_SCAN_SHARDS,
            request_ids_per_page: limits::REQUEST_IDS_PER_PAGE,
            index_rows: limits::indexes::INDEX_STEP_ROWS,
            index_marker_bytes: limits::indexes::MARKER_BYTES_MAX,
            listed_rows: limits::SCAN_VISITED_MAX,
            dead_run_rows: limits::DEAD_RUN_ROWS_MIN,
            dead_run_bytes: limits::DEAD_RUN_BYTES_MAX,
            range_reads: limits::indexes::RANGE_READS_AT_ONCE,
            listed_bytes: limits::SCAN_BYTES_MAX,
            index_bytes: limits::indexes::INDEX_STEP_BYTES,
            absent_rows: limits::indexes::ABSENT_ROWS_MAX,
            reported_rows: limits::indexes::UNSETTLED_REPORTED_MAX,
            reported_bytes: limits::indexes::UNSETTLED_REPORTED_BYTES_MAX,
            range_slots: limits::indexes::RANGE_SLOTS_MAX,
            range_slot_bytes: limits::indexes::RANGE_SLOT_BYTES_MAX,
            collection_rounds: limits::COLLECTIONS_AT_ONCE,
            resent_vote_bytes: limits::PULL_BYTES_MAX,
            row_times: limits::ROW_TIMES_MAX,
            dropped_conflicts: limits::CONFLICT_LOG_DROPPED_AT_ONCE,
            swept_conflict_bytes: limits::CONFLICT_BYTES_SWEPT_AT_ONCE,
            stream_read_bytes: limits::CHANGES_READ_AHEAD_BYTES,
            caps: Caps::default(),
        }
    }
}
