//! The caps on a replica's queues and tables, and on the work of repair.
//!
//! Production reaches these caps only under heavy load, so the simulator lowers them. Each cap is local: nodes may use different
//! values, and a lower value costs time or availability, but breaks no guarantee.
//!
//! A *batch* is the strong operations on one row that a node, their *coordinator*, proposes together. In a repair *comparison*, one replica
//! leads and another follows. They find their differing rows by exchanging a *sketch*, a summary that consists of *symbols*.

use crate::limits;

/// The adjustable caps. Only tests change them.
///
/// Every cap must be at least 1, and at most its default unless its description says otherwise. A cap in bytes always allows one item.
///
/// `owners`, `reserved_ballots`, `spread_queue` and `damaged_rows` also limit the bytes of keys (`key/map.rs`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caps {
    /// Requests in progress. Further requests are rejected as overloaded.
    pub open_requests: usize,
    /// Strong operations that wait for one row. Further operations are rejected as overloaded.
    pub row_queue: usize,
    /// Log entries that wait for a majority of the region's replicas to store them. Further writes are rejected as overloaded.
    pub uncommitted_entries: usize,
    /// Bytes of the entries that wait for a majority of the region.
    pub uncommitted_bytes: usize,
    /// Forwarded requests that are remembered for each peer. A request that is older than all of them is dropped as a duplicate.
    pub served_forwards: usize,
    /// Remembered answers to eventual and session writes. A retry of an evicted request has an unknown outcome.
    pub recent_answers: usize,
    /// Sessions whose highest request number this node still remembers after their answers were evicted (see `recent_answers`). If such a
    /// session is evicted too, retries of all requests that were issued earlier have an unknown outcome.
    pub recent_sessions: usize,
    /// Remembered request IDs from other nodes' entries. They reveal a repeated request that is not marked as a retry.
    pub foreign_request_ids: usize,
    /// Sessions whose latest request ID is stored with a row's strong value. If a session is evicted, retries of all
    /// requests that were issued earlier have an unknown outcome.
    pub strong_sessions: usize,
    /// Operations that a coordinator puts into one batch.
    pub group_operations: usize,
    /// Bytes of values in one batch.
    pub group_bytes: usize,
    /// Batches of other coordinators that a contended row's owner (see `owners`) proposes under one ballot. The same number may wait for
    /// the next ballot. Further batches are proposed by the coordinators that sent them.
    pub forwarded_groups: usize,
    /// Contended rows for which this node remembers the owner, which is the node that proposes the batches of all coordinators.
    pub owners: usize,
    /// Rows for which this node keeps a reserved ballot: a ballot that is promised in advance, so that the next write skips
    /// the prepare phase.
    pub reserved_ballots: usize,
    /// Bytes of a delegated batch, which a replica in another region executes. A larger batch uses the ordinary prepare phase instead.
    pub delegated_bytes: usize,
    /// The size from which a value is omitted from a message if the receiver has it.
    pub least_omitted_bytes: usize,
    /// The size from which a vote refers to its row for a chosen value.
    pub least_referenced_bytes: usize,
    /// Bytes of the values that this node keeps, so that peers can omit them.
    pub kept_value_bytes: usize,
    /// Concurrent pulls (requests for missing log entries) that this node sends to one peer in order to catch up.
    pub pulls: usize,
    /// Concurrent pulls that this node sends to one peer because a session request is waiting for the entries.
    pub session_pulls: usize,
    /// Shards that wait for a pull from one peer. Anti-entropy finds further shards later.
    pub lagging_shards: usize,
    /// Pushes (messages with a writer's new log entries) from one peer that are tracked because they arrived out of order.
    pub early_pushes: usize,
    /// Messages that wait until this node learns the configuration under which they were sent. Further messages are dropped.
    pub early_messages: usize,
    /// Changed quota rows (bounded counters) that wait for a check of whether their amounts must be redistributed among the nodes. If more
    /// rows change, a scan of all quota rows finds them.
    pub spread_queue: usize,
    /// Bytes in the conflict log, which keeps the values that lost to concurrent writes.
    pub conflict_log_bytes: usize,
    /// Shards that one step of repair visits.
    pub repair_step_shards: usize,
    /// Bytes of rows that one step of repair reads, and that one of its messages carries.
    pub repair_step_bytes: usize,
    /// Log entries that one repair comparison covers. Adjacent shards are compared together as long as their applied entries total at most
    /// this number.
    pub compared_entries: usize,
    /// Repair comparisons that a replica leads at once.
    pub led_comparisons: usize,
    /// Repair comparisons that a replica follows at once. Further comparisons are postponed. This cap may be set above its default.
    pub followed_comparisons: usize,
    /// Sketch symbols after which the leader of a comparison stops decoding, and exchanges all rows instead.
    pub comparison_symbols: usize,
    /// Damaged rows that wait for a peer's copy. Further rows are queued when they are read again.
    pub damaged_rows: usize,
    /// Damaged rows that are requested at once.
    pub requested_rows: usize,
    /// Bytes of rows in one response to a request for damaged rows.
    pub fetched_bytes: usize,
}

impl Default for Caps {
    fn default() -> Caps {
        Caps {
            open_requests: limits::OPEN_REQUESTS_MAX,
            row_queue: limits::ROW_QUEUE_MAX,
            uncommitted_entries: limits::UNCOMMITTED_ENTRIES_MAX,
            uncommitted_bytes: limits::UNCOMMITTED_BYTES_MAX,
            served_forwards: limits::SERVED_FORWARDS_MAX,
            recent_answers: limits::RECENT_ANSWERS_MAX,
            recent_sessions: limits::RECENT_SESSIONS_MAX,
            foreign_request_ids: limits::FOREIGN_REQUEST_IDS_MAX,
            strong_sessions: limits::DEDUP_SESSIONS_MAX,
            group_operations: limits::GROUP_OPERATIONS_MAX,
            group_bytes: limits::GROUP_BYTES_MAX,
            forwarded_groups: limits::HANDED_MAX,
            owners: limits::OWNERS_MAX,
            reserved_ballots: limits::KEPT_ROWS_MAX,
            delegated_bytes: limits::DELEGATE_BYTES_MAX,
            least_omitted_bytes: limits::LEAST_OMITTED_BYTES,
            least_referenced_bytes: limits::LEAST_REFERENCED_BYTES,
            kept_value_bytes: limits::KEPT_VALUE_BYTES,
            pulls: limits::PULLS_PER_PEER_MAX,
            session_pulls: limits::SESSION_PULLS_PER_PEER_MAX,
            lagging_shards: limits::LAGS_PER_PEER_MAX,
            early_pushes: limits::EARLY_PUSHES_MAX,
            early_messages: limits::EARLY_MESSAGES_MAX,
            spread_queue: limits::SPREAD_QUEUE_MAX,
            conflict_log_bytes: limits::CONFLICT_LOG_BYTES_MAX as usize,
            repair_step_shards: limits::REPAIR_STEP_SHARDS,
            repair_step_bytes: limits::REPAIR_STEP_BYTES,
            compared_entries: limits::REPAIR_ENTRIES_TOGETHER as usize,
            led_comparisons: limits::REPAIRS_AT_ONCE,
            followed_comparisons: limits::REPAIRS_ANSWERED_MAX,
            comparison_symbols: limits::REPAIR_SYMBOLS_MAX as usize,
            damaged_rows: limits::DAMAGED_ROWS_MAX,
            requested_rows: limits::DAMAGED_ROWS_ASKED,
            fetched_bytes: limits::PULL_BYTES_MAX,
        }
    }
}
