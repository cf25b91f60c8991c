//! The size limits, intervals and timeouts of the core, each with its unit and its reason.
//!
//! `limits/batches.rs` and `limits/caps.rs` have the sizes that tests can lower. `limits/fixed.rs` lists the others.
//!
//! # Terms
//!
//! - A *step* is the handling of one event by a replica. The *driver* runs the steps one at a time, so a long step delays requests.
//! - A *batch* is the strong operations on one row that a node proposes together. That node is the batch's *coordinator*.
//! - The *owner* of a contended row is the coordinator that proposes the batches of all nodes, which avoids competing ballots.
//! - A *slot* is an acceptor's Paxos state for one row. A *vote* is a promise or an acceptance in a slot.
//! - A writer *pushes* its new log entries to the other replicas. A replica *pulls* the entries that it has missed. It finds them in an
//!   *exchange*, in which two replicas compare their log positions (version vectors).
//! - A *seal* is a region's decision about where one writer's logs end. In stored format 1, a *roster* records those decisions.
//! - A *sketch* is a summary of a replica's rows, made of *symbols*. Repair compares sketches to find the rows that differ.
//!
//! The limits also refer to these features:
//!
//! - The *change history* is the log entries that a node retains for change streams.
//! - The *conflict log* keeps the values that lost to concurrent writes.
//! - A *quota* is a counter that never goes below zero. A node's *share* is the part that it can spend without contacting other nodes.
//! - The *configuration* is the versioned cluster metadata. A few nodes of each region, the *configuration voters*, decide each version.
//! - In a *shard transfer*, a replica that is new or has lost data copies a shard's rows and votes from other replicas, in pages.
//! - In a *collection*, the replicas of a shard garbage-collect some tombstones together.
//! - In a *comparison*, two replicas use sketches to find the rows to repair. The replica that starts the comparison *leads* it.

pub(crate) mod batches;
pub(crate) mod caps;
mod fixed;
pub mod flow;
pub(crate) mod indexes;
pub(crate) mod transactions;

/// Longest partition key plus sort key, bytes. The limit bounds memory, because every operation in progress holds its key.
pub const KEY_BYTES_MAX: usize = 4096;

/// The average length of the storage keys, in bytes, up to which an in-memory table holds its maximum number of rows (`key/map.rs`). With
/// longer keys it holds fewer rows. The keys of reserved ballots, owners, damaged rows and queued quotas thus take about 6.5 MiB at most.
pub(crate) const TABLE_KEY_BYTES: usize = 256;

/// Longest register value or set element, bytes. One value must fit in one peer message.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// Longest set element, bytes: an element is part of its row's key.
pub const ELEMENT_BYTES_MAX: usize = 4096;

/// The maximum number of changes in one atomic write. Their rows are read in one step, which blocks other requests.
pub const ATOMIC_CHANGES_MAX: usize = 100;

/// The maximum total size of an atomic write's keys and values, in bytes. The write is one log entry, and must be no larger than an
/// entry that holds the largest allowed value.
pub(crate) const ATOMIC_BYTES_MAX: usize = VALUE_BYTES_MAX;

/// The maximum total size of a bundle's sort keys and values, in bytes. A *bundle* stores all registers of a partition key as one object,
/// and every strong write carries the whole bundle.
pub const BUNDLE_BYTES_MAX: usize = 64 << 10;

/// The maximum number of *siblings* (concurrent values) in a row of a multi-value (`multi`) keyspace, as seen by the writing node.
/// Concurrent writes in several regions can exceed the limit. The row then keeps all siblings, but accepts no additional ones.
pub const SIBLINGS_MAX: usize = 32;

/// The maximum total size of a row's siblings in bytes, and therefore of one `multi` value. Even if all regions write
/// concurrently, the merged row is no larger than a register.
pub const SIBLINGS_BYTES_MAX: usize = VALUE_BYTES_MAX / REGIONS_MAX;

/// The maximum skew between two nodes' clocks, in milliseconds: each is within [`CLOCK_AHEAD_MAX_MS`] of a third clock.
/// A value that expires within this time may already appear expired on another node.
pub const CLOCKS_APART_MAX_MS: u64 = 2 * CLOCK_AHEAD_MAX_MS;

/// The shortest time to live, in milliseconds. A shorter-lived value could expire on another node before it was
/// written.
pub const TTL_MS_MIN: u64 = CLOCKS_APART_MAX_MS;

/// The longest time to live, in milliseconds: ten years. Anything longer is effectively permanent, and this limit fits
/// in a timestamp.
pub const TTL_MS_MAX: u64 = 10 * 365 * 24 * 60 * 60 * 1000;

/// How far a remote timestamp may be ahead of this node's time, in milliseconds.
///
/// A message or token beyond the limit is rejected, so that one wrong clock cannot pull all nodes into the future. If a
/// node's time differs from the time of a majority by more than this limit, the node uses their time instead.
pub const CLOCK_AHEAD_MAX_MS: u64 = 500;

/// Between observations, the *agreed time*, a lower bound of cluster time, advances more slowly than a clock. This divisor sets the
/// slowdown: 10 means one tenth. It covers a time daemon that speeds up one machine's monotonic clock, which chrony does by up to 8.3%.
pub(crate) const CLOCK_SLOWED: i64 = 10;

/// Cluster time approaches calendar time by running faster or slower. This divisor sets the difference: 100 means one hundredth.
pub const CLOCK_SLEW: i64 = 100;

/// If calendar time is more than this many milliseconds ahead of cluster time, the wall clocks have *jumped*, and cluster time keeps its
/// exact rate. A node that has not run for this long no longer trusts its monotonic clock.
pub const CLOCK_JUMP_MS: u64 = 60_000;

/// Cluster time adopts a jump that has lasted for this many milliseconds.
pub(crate) const CLOCK_JUMP_ADOPTED_MS: u64 = 3_600_000;

/// How long writes wait after startup for a majority of regions to report their clocks, in milliseconds. The wait is long enough for a
/// second heartbeat, in case the first is lost.
pub const CLOCKS_HEARD_MS: u64 = HEARTBEAT_IDLE_MS + 500;

/// Writes skip the wait of `CLOCKS_HEARD_MS` if the wall clock is within this many milliseconds of the clock value that was stored
/// before the restart. If the clock is wrong, peers then reject this node's writes for at most this long.
pub(crate) const CLOCK_TRUSTED_MS: u64 = 10_000;

/// If this node's clock is so far ahead that peers would reject its timestamps, writes wait for up to this many milliseconds. They are
/// rejected if the wait would be longer. Each quick restart advances the clock by [`CLOCK_RESERVE_MS`].
pub(crate) const CLOCK_WAITED_MS: u64 = 2000;

/// A node stores an upper bound on the timestamps that it issues. This is how far the bound is ahead of the newest issued timestamp, in
/// milliseconds.
///
/// After a restart, the clock resumes at that bound, so a timestamp is never issued twice. The value is well below [`CLOCK_AHEAD_MAX_MS`],
/// so that peers accept the clock of a node that restarts quickly.
pub const CLOCK_RESERVE_MS: u64 = 250;

/// The maximum number of strong operations in one batch.
pub const GROUP_OPERATIONS_MAX: usize = 32;

/// The maximum number of strong operations that wait for one row at one coordinator. Further operations are rejected as
/// overloaded.
pub const ROW_QUEUE_MAX: usize = 1024;

/// The maximum number of requests in progress at one replica. Further requests are rejected as overloaded.
pub const OPEN_REQUESTS_MAX: usize = 65_536;

/// The number of requests that are remembered for each peer that forwards requests, so that a duplicate message is not served twice.
pub(crate) const SERVED_FORWARDS_MAX: usize = 4096;

/// The maximum number of remembered answers to eventual and session writes. Only the latest answer for each session and row is kept.
pub(crate) const RECENT_ANSWERS_MAX: usize = 65_536;

/// The maximum number of sessions whose highest request number is still remembered after the answer was evicted from the table of
/// `RECENT_ANSWERS_MAX` answers. A client uses one session per concurrent call, so sessions that write frequently are not evicted.
pub(crate) const RECENT_SESSIONS_MAX: usize = 65_536;

/// The maximum number of request IDs that a node remembers from the log entries of other nodes. They reveal that a request which arrives
/// here has already been applied elsewhere.
pub(crate) const FOREIGN_REQUEST_IDS_MAX: usize = 65_536;

/// To detect retries of strong writes, a row records the latest request ID of each client session. This is the maximum number of sessions
/// per row.
pub const DEDUP_SESSIONS_MAX: usize = 1024;

/// Tombstone collection does not remove a row whose *strong version*, its count of strong writes, is above this limit. New rows of a
/// shard start above the versions of its removed rows, so the limit leaves each new row more than a billion strong writes.
pub(crate) const COLLECTED_VERSION_MAX: u32 = 3 << 30;

/// A strong row has a *table* of request IDs to detect retries, and a large table is stored in pages. This is the average number of IDs
/// in a full page. A table up to this size is stored and sent with the row's value, because storing it separately or sending only its
/// changes would save little.
pub(crate) const REQUEST_IDS_PER_PAGE: usize = 8;

/// Nodes cache the request ID tables of recently used rows (see `REQUEST_IDS_PER_PAGE`). A cache has a newer and an older *generation*.
/// This is the size of one generation in encoded bytes, which is enough for 64 full tables. The acceptor has one cache, and all links to
/// peers share the memory of a second cache.
pub(crate) const REQUEST_ID_CACHE_BYTES: usize = 4 << 20;

/// The smallest share of [`REQUEST_ID_CACHE_BYTES`] that the link to one peer gets. It is enough for two full tables of request IDs.
pub(crate) const REQUEST_ID_LINK_BYTES_MIN: usize = 128 << 10;

/// The maximum size of the entries in one response to a pull, in bytes. It is well below the 4 MiB message limit.
pub(crate) const PULL_BYTES_MAX: usize = 1 << 20;

/// The size in bytes at which a push takes no further entries. Even if the last entry has a value of
/// [`VALUE_BYTES_MAX`], the push is well below the 4 MiB message limit.
pub const PUSH_BYTES_MAX: usize = 1 << 20;

/// The time after which a node pushes unacknowledged entries again to a replica in its region, in milliseconds. It is
/// longer than a sync on a slow disk.
pub const PUSH_AGAIN_MS: u64 = 100;

/// The maximum number of a node's entries that wait in memory for a majority of the region's replicas. Further writes
/// are rejected as overloaded.
pub(crate) const UNCOMMITTED_ENTRIES_MAX: usize = 65_536;

/// The approximate maximum size of the uncommitted entries, in bytes.
pub(crate) const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// The maximum number of concurrent pulls per peer for catching up.
pub const PULLS_PER_PEER_MAX: usize = 8;

/// The maximum number of concurrent pulls per peer for waiting sessions. The limit is separate, so that sessions do not
/// queue behind catch-up pulls.
pub(crate) const SESSION_PULLS_PER_PEER_MAX: usize = 64;

/// The maximum number of lagging shards per peer that wait for a pull. A later exchange finds any further shards again.
pub(crate) const LAGS_PER_PEER_MAX: usize = 4096;

/// The maximum number of out-of-order pushes that are tracked per peer. Even under load, fewer pushes than this arrive out of order between
/// two heartbeats. If more do, the peer's next heartbeat reports the log positions that they covered.
pub(crate) const EARLY_PUSHES_MAX: usize = 1024;

/// The default limit on the log entries that a node retains for lagging replicas, in bytes. At the limit, a node whose
/// entries reach no other replica rejects eventual writes.
pub const LOG_BYTES: u64 = 1 << 30;

/// The default time for which a log retains entries for lagging replicas, in seconds. Three days cover a weekend.
pub(crate) const LOG_AGE_S: u64 = 72 * 3600;

/// The default size limit of the change history across all keyspaces, in bytes.
pub const HISTORY_BYTES: u64 = 64 << 20;

/// The approximate number of segments in the change history. It is truncated by segment, so it can exceed its age limit
/// by one segment.
pub(crate) const HISTORY_SEGMENTS: u32 = 16;

/// The minimum time for which an entry stays in the change history regardless of the size limit, in milliseconds.
pub const HISTORY_LEAST_MS: u64 = 5000;

/// The least size assumed for a history entry whose actual size is unknown after a restart, in bytes.
pub(crate) const HISTORY_ENTRY_BYTES: u64 = 256;

/// The lag of the *stable timestamp* beyond which a change stream names the nodes that hold it back, in milliseconds. The stable
/// timestamp is the time up to which every replica has all writes. The normal lag is two heartbeats plus their network delays.
pub const STABLE_LATE_MS: u64 = 3 * HEARTBEAT_IDLE_MS;

/// The most late writers that a change stream continues without. Its cursor lists them, and must fit into a session token.
pub(crate) const CURSOR_NODES_MAX: usize = 8;

/// The most nodes that the dependencies of a row name. Beyond that, the oldest are replaced by a time for their whole region.
pub(crate) const CAUSE_NODES_MAX: usize = 32;

/// For how long a session token names the node of a write, in milliseconds. Within this time, all peers receive a later heartbeat of that
/// node, or the node notices that it is cut off from them.
pub(crate) const TOKEN_NODE_KEPT_MS: u64 = PEER_SILENT_MS + 2 * HEARTBEAT_IDLE_MS;

/// The stable timestamp continues without a replica that is this far behind the majority of its region, in milliseconds, even if the
/// replica's logs are not sealed.
pub(crate) const STABLE_WITHOUT_MS: u64 = 10_000;

/// A change stream that has waited for the stable timestamp starts this long before its request, in milliseconds, because a writer's clock
/// can be behind.
pub(crate) const STREAM_START_MARGIN_MS: u64 = 1000;

/// The least interval between two stored samples of a peer's clock, in milliseconds. It adds to the staleness of an unreachable writer.
pub(crate) const CLOCK_SAMPLE_MS: u64 = 100;

/// The number of stored samples of a peer's clock. They must reach back further than a relayed closed timestamp lags, which is a
/// heartbeat interval and a few round trips.
pub(crate) const CLOCK_SAMPLES_MAX: usize = 64;

/// The number of bytes that a change stream loads from one log at a time. The value is small, because the read has all logs of a keyspace
/// open.
pub const CHANGES_READ_AHEAD_BYTES: usize = 4096;

/// The number of shards that one step checks for log truncation.
pub(crate) const LOGS_LOOKED_AT: usize = 256;

/// The minimum time for which a tombstone is kept, in milliseconds. It must outlast anything in flight that could bring the row back: a
/// restore into the same cluster, a retried request or a page of copied rows.
pub const DELETED_MS: u64 = 600_000;

/// The interval between searches for collectable tombstones, in milliseconds.
pub const COLLECT_LOOK_MS: u64 = 500;

/// The pause before a search for tombstones continues within a shard, in milliseconds. It allows 5,000 rows a second, or 1% of the driver's
/// time.
pub(crate) const COLLECT_STEP_MS: u64 = 50;

/// The maximum number of shards that one search for tombstones visits. The search skips many of them, because another replica leads their
/// collection, or because one of their replicas is unreachable.
pub(crate) const COLLECT_SHARDS_LOOKED: usize = 64;

/// The maximum number of bytes that one search for tombstones reads. Each row counts as its size plus [`COLLECT_ROW_BYTES`].
pub const COLLECT_BYTES_SEEN: usize = 1 << 16;

/// The fixed cost that a search for tombstones counts for each row or shard that it visits, in bytes.
pub const COLLECT_ROW_BYTES: usize = 256;

/// The maximum number of tombstones that one collection removes.
pub(crate) const COLLECT_ROWS_MAX: usize = 256;

/// Before the tombstone of a row with strong writes is collected, its deletion may have to be proposed through Paxos. This is the maximum
/// number of deletions that one step proposes.
pub(crate) const COLLECT_ABSORBED_MAX: usize = 16;

/// The number of collections that a replica leads at once. The search starts one every `COLLECT_STEP_MS`, and should not have to wait
/// while a request is repeated.
pub(crate) const COLLECTIONS_AT_ONCE: usize = 64;

/// How many times in succession a search for tombstones may return to the same rows. Tombstones cannot be collected while the replicas'
/// votes on them differ. In that case, the node resends or proposes the deletions, and the search checks those rows again.
pub(crate) const COLLECT_TRIES_MAX: u8 = 32;

/// How long one replica leads a shard's tombstone collection before the next replica takes over, in milliseconds.
pub(crate) const COLLECT_TURN_MS: u64 = 2000;

/// How long a replica may take for one step of a collection before the request is repeated, in milliseconds.
pub(crate) const COLLECT_AGAIN_MS: u64 = 2000;

/// The time after which a collection is abandoned, in milliseconds.
pub(crate) const COLLECT_ROUND_MS: u64 = 30_000;

/// The time after which an unanswered request for a quota share is repeated, in milliseconds.
pub(crate) const SHARES_AGAIN_MS: u64 = 1000;

/// The delay between a change to a quota and the check whether its shares must be redistributed among the nodes, in milliseconds. One
/// check covers all changes in that time, and earlier transfers have arrived by then.
pub(crate) const SPREAD_DELAY_MS: u64 = 3000;

/// The maximum number of changed quota rows that are queued for a check of their shares. The limit bounds memory. A scan finds the rows
/// that did not fit.
pub(crate) const SPREAD_QUEUE_MAX: usize = 2048;

/// The maximum number of quota rows that one maintenance step checks, so that requests do not wait long behind the step.
pub(crate) const SPREAD_ROWS_AT_ONCE: usize = 1024;

/// The bytes of quota rows that one maintenance step scans. A page of this size has fewer than [`SPREAD_ROWS_AT_ONCE`] rows.
pub(crate) const SPREAD_SCAN_BYTES: usize = 16 * 1024;

/// The maximum number of shards that one maintenance step scans for quota rows. Even an empty shard costs a read.
pub(crate) const SPREAD_SCAN_SHARDS: usize = 64;

/// How long a peer may take to send a page of rows before the next page is requested from other peers, in milliseconds.
pub(crate) const TRANSFER_ROWS_MS: u64 = 10_000;

/// The maximum number of slots that one step deletes. A node that has lost data deletes its slots before it copies the votes of its
/// peers.
pub(crate) const SLOTS_DROPPED_AT_ONCE: usize = 8192;

/// The maximum number of separate time ranges of lost writes (*gaps*) that are recorded for a node. Beyond it, the oldest ranges are
/// merged.
pub const GAPS_MAX: usize = 8;

/// How long a node bypasses relays after a relayed value was not accepted in time, in milliseconds. A *relay* is a replica that
/// receives a message from another region and forwards it within its own region.
pub(crate) const RELAYS_SHUNNED_MS: u64 = 10_000;

/// The number of shard groups in a version-vector exchange. Vectors are sent only for the groups whose digests differ.
pub const EXCHANGE_GROUPS: usize = 16;

/// The maximum number of shards in one exchange response.
pub const EXCHANGE_SHARDS_MAX: usize = 512;

/// A response in a version-vector exchange takes no further shards once it has this many log positions. A shard has one position for
/// each of its logs, including the logs of former writers.
pub(crate) const EXCHANGE_PREFIXES_MAX: usize = 16_384;

/// The maximum number of rows in one page of a scan.
pub const SCAN_ROWS_MAX: usize = 1000;

/// The size in bytes at which a page of a scan takes no further rows.
pub const SCAN_BYTES_MAX: usize = 1 << 20;

/// The maximum number of rows that one page of a scan reads, including tombstones, which it does not return.
pub const SCAN_VISITED_MAX: usize = 2 * SCAN_ROWS_MAX;

/// The fewest consecutive deleted or expired rows whose range a replica remembers. Reading fewer rows costs about as much as a seek.
pub(crate) const DEAD_RUN_ROWS_MIN: usize = 64;

/// The memory for those ranges, in bytes. It holds about ten thousand ranges with short keys.
pub(crate) const DEAD_RUN_BYTES_MAX: usize = 4 << 20;

/// The number of configuration voters in each region.
pub(crate) const DECIDERS_PER_REGION: usize = 3;

/// The approximate timeout of one attempt to decide the next configuration, in milliseconds.
pub(crate) const CHAIN_ATTEMPT_MS: u64 = 2000;

/// How long a node tries to record a region's eviction or a time range of lost writes in the configuration, in milliseconds.
pub(crate) const PROPOSED_FOR_MS: u64 = 5000;

/// The approximate pause before a node retries after its ballot for a configuration was rejected, in milliseconds.
pub(crate) const CHAIN_REFUSED_MS: u64 = 600;

/// The maximum number of messages that a node buffers because they were sent under a configuration version that it does not know yet.
/// Further messages are dropped.
pub(crate) const EARLY_MESSAGES_MAX: usize = 128;

/// The interval at which a node checks its progress in a rebalancing, in milliseconds.
pub(crate) const MOVE_STEP_MS: u64 = 50;

/// How long a node must be unreachable before a rebalancing may continue without it, in milliseconds. Continuing without a node
/// restarts the current stage, so the time must be longer than a quick restart of the node.
pub(crate) const ABSENT_AFTER_MS: u64 = 3000;

/// Configuration voters take turns to propose the next rebalancing stage once all nodes have completed the current stage. Each voter
/// waits this long for the preceding voter, in milliseconds.
pub(crate) const STAGE_TURN_MS: u64 = 1500;

/// The default rate at which a node copies data during rebalancing, and its change history after a data loss. It is limited because the
/// same disks and links serve clients.
pub const COPY_BYTES_PER_SECOND: std::num::NonZeroU64 =
    std::num::NonZeroU64::new(32_000_000).expect("not 0");

/// A rate-limited copy that has been idle may exceed its rate to make up for at most this much idle time, in milliseconds. Without this
/// allowance, the round trip after each pause would keep the copy below its rate.
pub(crate) const COPY_MADE_UP_MS: u64 = 500;

/// The maximum number of shards whose state a node requests from other replicas at once.
pub(crate) const TRANSFER_SHARDS_MAX: usize = 64;

/// The size in bytes at which a page of votes takes no further records.
pub(crate) const TRANSFER_PAGE_BYTES: usize = 64 << 10;

/// A page of change history is this many times as large as a page of votes, and proportionally fewer pages are in flight. The store seeks
/// in all of its tables for each page and reads up to 64 KiB beyond the page's end, so small pages multiply the sender's reads.
pub(crate) const HISTORY_PAGE_FACTOR: usize = 4;

/// The time after which a request for a page of votes is repeated, in milliseconds.
pub const TRANSFER_AGAIN_MS: u64 = 2000;

/// The retry interval for a page of votes after a data loss, in milliseconds. All votes are copied then, so the
/// interval must cover the pages in flight on a slow link. [`TRANSFER_AGAIN_MS`] applies instead once a later heartbeat has been echoed.
pub(crate) const LOST_VOTES_AGAIN_MS: u64 = 10_000;

/// The retry interval for a page of votes while a node that lost data is still fetching the log entries that it wrote before the loss,
/// in milliseconds.
pub(crate) const OWN_LOGS_AGAIN_MS: u64 = 500;

/// If a shard transfer cannot copy the votes on a row, the node runs a Paxos round for that row instead. This is the maximum number of such
/// rounds in progress.
pub(crate) const TRANSFER_PROPOSED_MAX: usize = 64;

/// The minimum wait before a node proposes a row whose votes it could not copy, in milliseconds. Usually the node has promised a higher
/// ballot to an operation in progress, and is about to accept that operation's value. A proposal from each new replica would preempt
/// the operation.
pub(crate) const TRANSFER_PROPOSE_AFTER_MS: u64 = 500;

/// The number of records that one step deletes from shards that have left the node.
pub(crate) const DELETED_AT_ONCE: usize = 1024;

/// Limits how many local rows a replica reads to apply one page of a shard transfer. The limit is the number of rows in the page, plus
/// the page size limit divided by this number of bytes.
pub const TRANSFER_ROW_BYTES: usize = 128;

/// The heartbeat interval while no request is waiting, in milliseconds.
pub(crate) const HEARTBEAT_IDLE_MS: u64 = 1000;

/// How long writes wait at startup for peers to confirm that the node's store has lost no data, in milliseconds. After that, the node
/// starts new logs, which all replicas must then track.
pub(crate) const START_ANSWERED_MS: u64 = 2000;

/// The interval of background maintenance, in milliseconds.
pub(crate) const UPKEEP_MS: u64 = 1000;

/// The maintenance interval while a node recovers lost data, in milliseconds. It is shorter because the node serves few
/// requests until it has recovered.
pub(crate) const UPKEEP_LOST_MS: u64 = 100;

/// The interval of the heartbeats to a peer while a request at that peer is waiting for them, in milliseconds.
pub(crate) const HEARTBEAT_BUSY_MS: u64 = 20;

/// A heartbeat takes no further shards once it lists this many logs. The remaining shards go into the next heartbeat. At about 25 bytes
/// per log, a heartbeat is well below the 4 MiB message limit.
pub(crate) const HEARTBEAT_LOGS_MAX: usize = 1 << 15;

/// How long a node keeps sending frequent heartbeats to a peer that requested them, in milliseconds.
pub(crate) const HEARTBEAT_BUSY_FOR_MS: u64 = 200;

/// The minimum interval between two writes of the *closed timestamps*, in milliseconds. These are the times up to which each peer's
/// writes are applied. They are stored together with other disk writes.
pub(crate) const CLOSED_TIMESTAMPS_STORE_MS: u64 = 1000;

/// The time without a message after which a peer counts as unreachable, in milliseconds.
pub const PEER_SILENT_MS: u64 = 3500;

/// Milliseconds for which a change stream waits for the earlier writes of a silent region. If only one link has failed, the writes arrive
/// through a third region after [`PEER_SILENT_MS`].
pub(crate) const REGION_AWAY_MS: u64 = 2 * PEER_SILENT_MS;

/// The minimum time for which a session request waits locally before it is forwarded, in milliseconds. It applies if
/// waiting is predicted to be faster than forwarding. The request waits for twice the predicted time if that is longer.
pub(crate) const SESSION_WAIT_MIN_MS: u64 = 100;

/// The timeout of one attempt of a strong operation, in round trips to its quorum. The next attempt uses a new ballot.
pub(crate) const ATTEMPT_ROUND_TRIPS: u32 = 3;

/// The minimum timeout of one attempt of a strong operation, in milliseconds.
pub(crate) const ATTEMPT_MS_MIN: u64 = 400;

/// The margin for syncs and CPU load in the timeout of a batch that another node executes for its coordinator, in milliseconds. The
/// batch is proposed again after 1.25 times its expected duration plus this margin.
pub(crate) const DELEGATE_HEDGE_MS: u64 = 50;

/// The size limit for *delegation*, in bytes. In delegation, a replica in another region (the *delegate*) executes a batch, which saves
/// a round trip. A larger batch uses the prepare phase, which sends it to all regions at once. The batch, the row and its accepted value
/// fit into one message.
pub(crate) const DELEGATE_BYTES_MAX: usize = 256 << 10;

/// The size from which a value is omitted from a message if the receiver has it (`replica/shared_values.rs`), in bytes. For a smaller value,
/// the saving is less than the message's other fields.
pub(crate) const LEAST_OMITTED_BYTES: usize = 512;

/// The size from which a vote refers to its row instead of storing a chosen value again (`replica/votes_in_rows.rs`), in bytes. For a smaller
/// value, the saving is not worth another write. Never raise it: a change of a smaller row does not look for a reference.
pub(crate) const LEAST_REFERENCED_BYTES: usize = 256;

/// The memory for the values that peers may omit, in bytes. Half of it has to cover a write's round trips.
pub(crate) const KEPT_VALUE_BYTES: usize = 16 << 20;

/// The time for which an unused value is kept if there is room. It is dropped within twice that time.
pub(crate) const VALUE_GENERATION: std::time::Duration = std::time::Duration::from_secs(10);

/// The number of omitted values that make up for one returned message, which has cost a round trip.
pub(crate) const RETURN_COST: u32 = 200;

/// The debt from returned messages up to which a node still omits values.
pub(crate) const OMISSION_CREDIT: u32 = 2 * RETURN_COST;

/// The number of consecutive delegated batches (see `DELEGATE_BYTES_MAX`) that a replica may leave unanswered before proposers avoid it.
pub(crate) const DELEGATE_MISSES_MAX: u8 = 2;

/// How long a proposer avoids a replica that left its last delegated batches unanswered (see `DELEGATE_BYTES_MAX`), in milliseconds.
pub(crate) const DELEGATE_SHUNNED_MS: u64 = 5000;

/// A delegated batch (see `DELEGATE_BYTES_MAX`) can pass through several replicas and return along the same route. This is the time allowed
/// for each additional replica, in milliseconds. Each replica syncs its disk once in each direction.
pub(crate) const DELEGATE_STEP_MS: u64 = 20;

/// How long nodes keep sending a contended row's operations to the row's *owner*, in milliseconds. The owner is the coordinator whose
/// ballot last won the row. After this time, each node proposes its own operations again, which takes fewer round trips without
/// contention.
pub(crate) const OWNER_KEPT_MS: u64 = 2000;

/// If two nodes compete to be a row's owner, the node with the shorter round trip to a quorum has priority. The times are compared in
/// units of this many milliseconds, and the lower node ID breaks a tie.
pub(crate) const OWNER_RANK_MS: u128 = 10;

/// How many times a row's owner retries immediately after a rejection while other nodes are waiting for it. After that, the owner backs
/// off like any other proposer.
pub(crate) const OWNER_ATTEMPTS_MAX: u32 = 16;

/// How many times a node sends the same batch to an owner that has gone silent before it proposes the batch itself. The node retries
/// first because its own proposal would compete with the owner's ballots.
pub(crate) const OWNER_ASKED_MAX: usize = 2;

/// How long a node at first keeps sending the same batch to an owner that is not silent, in milliseconds. It covers the retries of an
/// overloaded owner, and leaves a request with the default deadline enough time for a proposal of its own node.
pub(crate) const OWNER_WAIT_MS: u64 = 3000;

/// The maximum number of rows whose owner a node tracks.
pub(crate) const OWNERS_MAX: usize = 4096;

/// The number of rows for which a node remembers when it last forwarded a batch, and when it last agreed to a collection. All other rows
/// share one upper bound, which can needlessly delay a batch or a collection. The limit covers several round trips at the highest rate of
/// collection.
pub(crate) const ROW_TIMES_MAX: usize = 4096;

/// The maximum number of batches per row that a coordinator has in flight to the row's owner. Operations that arrive in
/// the meantime join the next batch.
pub const GROUPS_AWAY_MAX: usize = 4;

/// The number of batches per row that a coordinator sends to the row's owner without delay. Further batches wait for part of a round
/// trip, so that operations that arrive together share a batch.
pub(crate) const GROUPS_AWAY_AT_ONCE: usize = 2;

/// A row's strong value records the recent batches that it contains, so that no batch is applied twice. This is the number of recorded
/// batches per proposer. A coordinator delays a new batch that would be this many batches ahead of its oldest batch in flight for the row.
pub(crate) const GROUPS_KEPT_MAX: usize = 16;

/// The maximum number of batches from other coordinators that a row's owner proposes under one ballot. The same limit applies to the
/// batches that wait for the next ballot. Further batches get no response, so their own coordinators propose them. Each node
/// contributes up to [`GROUPS_AWAY_MAX`] batches.
pub(crate) const HANDED_MAX: usize = 256;

/// How long an owner retries another coordinator's batch with new ballots, in milliseconds. It is longer than that
/// coordinator waits for a response.
pub(crate) const HANDED_FOR_MS: u64 = 3000;

/// The size of written values at which a batch takes no further operations, in bytes. The batch and the value to which it is applied must
/// stay well below the 4 MiB message limit.
pub const GROUP_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a batch that is sent to another coordinator, including the sender's local state of the row, in bytes. The largest
/// possible batch fits.
pub(crate) const COMBINE_BYTES_MAX: usize = 13 << 18;

/// The maximum number of rows with a *reserved ballot*, which acceptors promised during this node's previous write so that its next
/// write can skip the prepare phase. The most recently written rows keep their reservations. A write to any other row takes one more
/// round trip.
pub(crate) const KEPT_ROWS_MAX: usize = 16_384;

/// The lifetime of a reserved ballot, in milliseconds. A reserved ballot (see `KEPT_ROWS_MAX`) is rejected if another node has written the
/// row since. That becomes more likely over time, and a rejected ballot costs more than a prepare phase.
pub(crate) const KEPT_FOR_MS: u64 = 60_000;

/// Longest pause between two attempts of a strong operation, milliseconds.
pub(crate) const BACKOFF_MS_MAX: u64 = 2000;

/// The round-trip time that is assumed for a peer until it has been measured, in milliseconds.
pub(crate) const ROUND_TRIP_UNKNOWN_MS: u64 = 200;

/// The time after which an acceptor recovers an accepted value that is not known to be chosen, in milliseconds.
pub const RECOVERY_AFTER_MS: u64 = 2000;

/// If a proposer logs its own value this long after the value took effect, the entry states the earlier time. In milliseconds.
pub(crate) const LOGGED_LATE_MS: u64 = 1000;

/// The maximum number of unsettled rows that one tick checks and, if necessary, starts to recover. A row is *unsettled* if it has an
/// accepted value that is not known to be chosen.
pub const RECOVERY_ROWS_PER_TICK: usize = 64;

/// The number of unsettled rows that one tick searches for due ones, as a multiple of the slots that one step scans.
pub(crate) const RECOVERY_WINDOW_FACTOR: usize = 16;

/// How many times an acceptor halves the number of its recovery reads while they are slow.
pub(crate) const RECOVERY_HALVINGS_MAX: u32 = 5;

/// The number of slots that one step scans for unsettled values from before a restart. The step takes less than a
/// millisecond.
pub const RECOVERY_SLOTS_LOOKED: usize = 256;

/// The pause between two steps of the scan for unsettled values, in milliseconds. The scan covers about ten thousand slots a second.
pub const RECOVERY_SLOTS_MS: u64 = 20;

/// The deadline of a request that does not specify one, in milliseconds.
pub const DEADLINE_DEFAULT_MS: u64 = 5000;

/// The longest deadline that a request may specify, in milliseconds.
pub const DEADLINE_MAX_MS: u64 = 60_000;

/// The maximum number of regions in a cluster. A session token has one timestamp per region.
pub const REGIONS_MAX: usize = 16;

/// The interval at which a node checks the seals of its region, in milliseconds. It is a fraction of `REPLICA_GONE_MS` and
/// `SEAL_ATTEMPT_MS`.
pub(crate) const SEAL_LOOK_MS: u64 = 100;

/// How long the link to a replica in the same region must be down before the replica is presumed dead, in milliseconds.
/// It is longer than a reconnect takes.
pub const REPLICA_GONE_MS: u64 = 500;

/// How long a replica in the same region must be silent before it is presumed dead, in milliseconds: two heartbeats.
pub(crate) const REPLICA_SILENT_MS: u64 = 2 * HEARTBEAT_IDLE_MS;

/// A node that heard from a writer within this many milliseconds (one heartbeat) does not let other nodes seal the writer's logs.
pub(crate) const REPLICA_HEARD_MS: u64 = HEARTBEAT_IDLE_MS;

/// The replicas of a region take turns to propose a seal or roster, so that usually only one of them proposes. Each replica waits this
/// much longer than the preceding replica, in milliseconds.
pub(crate) const SEAL_TURN_MS: u64 = 200;

/// The time after which an undecided seal is proposed again, in milliseconds. Entries that arrived in the meantime are
/// kept.
pub(crate) const SEAL_ATTEMPT_MS: u64 = 500;

/// The maximum number of shards in one attempt to seal a writer's logs. The attempt's messages list all of them.
pub(crate) const SEAL_SHARDS_MAX: usize = 2048;

/// The approximate maximum size of the conflict log, including metadata, in bytes.
pub(crate) const CONFLICT_LOG_BYTES_MAX: u64 = 64 << 20;

/// How long the conflict log keeps a value, in milliseconds. The time is one week, so that operators do not have to check the log on
/// weekends.
pub(crate) const CONFLICT_LOG_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The maximum number of conflicts that one step drops when the conflict log exceeds its size or age limit.
pub const CONFLICT_LOG_DROPPED_AT_ONCE: usize = 64;

/// The number of conflicts that one step checks when it removes the conflicts of keyspaces that have left the region. The limit keeps
/// the step short.
pub(crate) const CONFLICTS_SWEPT_AT_ONCE: usize = 1024;

/// The bytes of conflicts after which such a step ends.
pub(crate) const CONFLICT_BYTES_SWEPT_AT_ONCE: usize = 1 << 20;

/// The number of symbols in a sketch that is updated incrementally. They can find about 700 differing items. Only tests and benchmarks
/// keep such a sketch.
pub const SKETCH_KEPT_SYMBOLS: u32 = 1024;

/// The maximum number of sketch symbols in one message. At 17 bytes per symbol, the message is well below the 4 MiB limit.
pub const SKETCH_MESSAGE_SYMBOLS_MAX: u32 = 1 << 15;

/// The maximum number of rows that one step reads for a comparison with a peer. The step takes about a millisecond.
pub(crate) const REPAIR_STEP_ROWS: usize = 256;

/// The maximum number of shards that one repair step visits. The row limit alone is not enough, because many shards are empty.
pub(crate) const REPAIR_STEP_SHARDS: usize = 16;

/// The size in bytes at which a repair step reads no further rows.
pub(crate) const REPAIR_STEP_BYTES: usize = 64 << 10;

/// The longest pause between two repair steps, in milliseconds. It allows 2,560 rows a second. A node with more data uses a shorter
/// pause.
pub(crate) const REPAIR_STEP_MS: u64 = 100;

/// The shortest pause between two repair steps, in milliseconds. It also applies while an operator waits for the outcome. Repair then
/// takes a tenth of the driver's time.
pub(crate) const REPAIR_STEP_URGENT_MS: u64 = 10;

/// The pause between startup or the end of a full comparison and the next full comparison, in milliseconds.
pub const REPAIR_PAUSE_MS: u64 = 3_600_000;

/// Repair compares adjacent shards together as long as their logs total at most this many entries. Combining shards saves traffic, because
/// each comparison costs a few hundred bytes even if nothing differs. The limit exists because a larger comparison takes longer, so more
/// rows change while it runs.
pub(crate) const REPAIR_ENTRIES_TOGETHER: u64 = 1 << 14;

/// For each peer, repair records the keys of at most this many differing rows.
pub const REPAIR_ROWS_NAMED: usize = 20;

/// The maximum number of comparisons that a replica leads at once.
pub(crate) const REPAIRS_AT_ONCE: usize = 4;

/// The maximum number of comparisons that a replica serves for other replicas at once. Each keeps 260 kB of symbols in
/// memory.
pub(crate) const REPAIRS_ANSWERED_MAX: usize = 16;

/// Shards are not compared while one replica is more than this many entries ahead of the other. Replication will
/// deliver those entries, and each of their rows would appear as a difference.
pub const REPAIR_LAG_MAX: u64 = 1000;

/// The pause before a comparison is retried, in milliseconds, for example because the peer has just connected or is
/// catching up.
pub(crate) const REPAIR_AGAIN_MS: u64 = 1000;

/// How many times a comparison is retried before it is postponed to the next pass.
pub(crate) const REPAIR_TRIES_MAX: u8 = 10;

/// How long a comparison waits for a response before it is abandoned, in milliseconds. The peer must read its rows first, so the wait
/// is extended by four times the duration of the local read.
pub(crate) const REPAIR_SILENT_MS: u64 = 10_000;

/// The number of symbols in the first response to a comparison. They can find about ten differing rows, and cost little
/// if no row differs.
pub const REPAIR_SYMBOLS_FIRST: u32 = 23;

/// The maximum number of symbols in one comparison, which can find about 5,000 differing rows. If more rows differ, all
/// rows are sent.
pub const REPAIR_SYMBOLS_MAX: u32 = 1 << 13;

/// The maximum number of damaged rows that are queued to be fetched from a peer. Further rows are queued when they are
/// read again.
pub(crate) const DAMAGED_ROWS_MAX: usize = 4096;

/// The number of damaged rows that are requested at once.
pub(crate) const DAMAGED_ROWS_ASKED: usize = 64;

/// The interval between requests for damaged rows, in milliseconds.
pub(crate) const DAMAGED_ROWS_MS: u64 = 1000;

/// The maximum number of symbols in one sketch, which can find about 190,000 differing items. Decoding them takes at
/// most 40 MB, even if they are damaged. With more differences, it is cheaper to send whole shards.
pub const SKETCH_SYMBOLS_MAX: u32 = 1 << 18;
