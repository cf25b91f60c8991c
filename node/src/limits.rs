//! The node's limits and timeouts outside the core, each with its unit and its reason.
//!
//! The limits on keys, values, deadlines and the protocol are in [`hansa_consistency::limits`].
//!
//! A `Pipe` is a gRPC stream that carries many client requests (`grpc/pipe.rs`). The *driver* is the thread that runs
//! the core, and a *group* is one of its group commits (`driver.rs`). A *feed* is a shared, cached reader of one
//! keyspace's changes (`feed.rs`).
//!
//! A *step* is the core's handling of one event. A *consumer* is a change stream whose position the cluster stores. Its *slices* are
//! subsets of the keyspace's shards, and *workers* are the clients that pull its changes (`service/streams/consumers.rs`).

use std::time::Duration;

pub use hansa_consistency::limits::{
    COPY_BYTES_PER_SECOND, ELEMENT_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX,
};

// --- clients

/// The largest encoded client request, in bytes. No valid request exceeds about 5 MiB. The headroom lets the node reject an oversized
/// request with an error that names the field, without affecting other requests on its `Pipe`. A request above this limit is rejected
/// unread, and ends its `Pipe`.
pub(crate) const REQUEST_BYTES_MAX: usize = 16 << 20;

/// The largest encoded client reply or peer message, in bytes. It fits a value and its key, with headroom.
pub const MESSAGE_BYTES_MAX: usize = hansa_proto::MESSAGE_BYTES_MAX;

/// The longest etag that is accepted, in bytes. This version produces shorter etags. The etag of a row with concurrent values (siblings)
/// lists every writer of the row, with about 10 bytes for each.
pub(crate) const ETAG_BYTES_MAX: usize = 4096;

/// The longest page token, in bytes. It fits a storage key in which every byte is escaped, with headroom.
pub(crate) const PAGE_TOKEN_BYTES_MAX: usize = 16 << 10;

/// The longest page token of an index query, in bytes. It also contains the `order` fields of a row.
pub(crate) const INDEX_TOKEN_BYTES_MAX: usize = 32 << 10;

/// Concurrent requests on one `Pipe`. Further requests stay unread, so that flow control slows the client down.
pub(crate) const PIPE_IN_FLIGHT_MAX: usize = 1024;

/// The running requests of one `Pipe` that may wait for other nodes. The other requests finish quickly, so a few places are enough for them.
pub(crate) const PIPE_REMOTE_MAX: usize = PIPE_IN_FLIGHT_MAX - 32;

/// The most change stream requests and consumer pulls that are open on one `Pipe`. Further requests are rejected. They do not
/// count against [`PIPE_IN_FLIGHT_MAX`], because they can wait for many seconds. One `Pipe` can take a quarter of
/// [`CHANGES_CALLS_MAX`].
pub(crate) const PIPE_WAITING_MAX: usize = 4096;

/// The requests that a `Pipe` starts before it yields the thread to other connections and to peers.
pub(crate) const PIPE_TURN_MAX: usize = 64;

/// Keys in one `BatchGet`. Inside the node, each key is a separate request.
pub(crate) const BATCH_KEYS_MAX: usize = 100;

/// The total size of the values in one `BatchGet` reply, in bytes. With keys and header, the reply stays below [`MESSAGE_BYTES_MAX`].
pub(crate) const BATCH_REPLY_BYTES_MAX: usize = 3 << 20;

/// The most keys that the `BatchGet` requests of one `Pipe` read concurrently. All unary `BatchGet` calls of a node share
/// another limit of this size. A batch waits, up to its deadline, until all its keys fit. The limit keeps the keys of many
/// batches from overflowing the driver's queues.
pub(crate) const BATCH_READS_MAX: usize = 512;

/// The total size of the keys, values and conditions in one `BatchWrite`, in bytes. It is about one group commit.
pub(crate) const BATCH_WRITE_BYTES_MAX: usize = 4 << 20;

/// The total size of the keys and values of the puts of a batch write that share one log entry, in bytes. A larger entry would save little,
/// and a page of a change stream cannot end within an entry.
pub(crate) const SHARED_ENTRY_BYTES_MAX: usize = 64 << 10;

/// The size of a batch write is measured in *units*: one for each item, or one for this many bytes if that gives more units.
pub(crate) const BATCH_WRITE_UNIT_BYTES: usize = 4096;

/// The most units of the running batch writes that are eventual, or at level session without a token. Further batches wait. The items
/// fit into one caller's share of the mailbox, and into the outbox of one peer if all of them are forwarded.
pub(crate) const BATCH_WRITE_UNITS_EVENTUAL_MAX: usize = 3072;

/// The same limit for session batch writes with a token, and again for those that wait for other regions. It fits the largest batch.
/// Strong items stay within the core's limit for one row, even if they all change that row.
pub(crate) const BATCH_WRITE_UNITS_OTHERS_MAX: usize =
    BATCH_WRITE_BYTES_MAX / BATCH_WRITE_UNIT_BYTES;

/// Ranked consistency preferences in one read.
pub(crate) const WISHES_MAX: usize = 8;

/// The largest staleness bound that a read may specify, in milliseconds: one day.
pub(crate) const STALENESS_MAX_MS: u32 = 86_400_000;

/// Rows in a scan's page if the request specifies no limit.
pub(crate) const PAGE_ROWS_DEFAULT: usize = 100;

/// The approximate size limit of a scan's page, in bytes. The row that crosses the limit is still included.
pub const PAGE_BYTES_MAX: usize = hansa_consistency::limits::SCAN_BYTES_MAX;

/// The most shards that one page of a keyspace scan reads. The page then ends, even if it is not full.
pub(crate) const PAGE_SHARDS_MAX: usize = 256;

/// The rows after which a strong page plans or keeps no further read, even if it only counts or omits them. The limit is needed because
/// each row may need its own strong read before the deadline.
pub(crate) const STRONG_PAGE_READ_ROWS_MAX: usize = 4 * hansa_consistency::limits::SCAN_ROWS_MAX;

/// The bytes of those rows. The node holds the results of all reads at once.
pub(crate) const STRONG_PAGE_READ_BYTES_MAX: usize = 4 * PAGE_BYTES_MAX;

/// The longest keyspace, region, node or cluster name, in bytes.
pub const NAME_BYTES_MAX: usize = hansa_backup::selection::NAME_BYTES_MAX;

/// How long after its deadline a request may wait for the core before the node returns `DEADLINE_EXCEEDED` itself. This matters only if
/// the driver is stuck.
pub(crate) const DEADLINE_GRACE: Duration = Duration::from_millis(250);

/// The longest time for a request for digests (hashes of the rows of each shard), including its wait in the queue. Such a request reads
/// all rows, and only one runs at a time. A caller may set a shorter deadline.
pub(crate) const DIGEST_WITHIN: Duration = Duration::from_secs(300);

/// Concurrent backup and restore calls, each of which reads a shard or merges a page of rows into the cluster. Further calls wait. A read
/// occupies a thread, and a merge has up to a thousand requests open. Each call also holds a few pages of up to about 2 MiB.
pub(crate) const BACKUP_CALLS_MAX: usize = 4;

/// How long a backup's read of a shard waits for the client to take the next page before it is aborted. The limit is needed because,
/// until the last page is sent, the store must keep the files that held the shard when the read began.
pub(crate) const BACKUP_PAGE_WITHIN: Duration = Duration::from_secs(60);

/// The bytes of keys and records that a sweep examines in one snapshot, even if it finds nothing. The engine keeps later writes in memory
/// until the snapshot is closed.
pub(crate) const SWEEP_BYTES_MAX: usize = 8 << 20;

/// Streams open on one client connection at once, unary calls included.
pub(crate) const STREAMS_PER_CONNECTION_MAX: u32 = 1024;

// --- the memory budget for requests and replies in flight (`driver/budget.rs`)

/// The bytes that connections share in each of the budget's three parts. The whole budget must fit into the node's target of the cache plus
/// 256 MiB, together with up to 48 MiB of write buffers and the other items in `docs/operate/sizing.md`.
pub(crate) const BUDGET_PART_BYTES: usize = 32 << 20;

/// The further bytes in each part that only small charges can use, so that large requests cannot keep small ones out.
pub(crate) const BUDGET_RESERVE_BYTES: usize = 4 << 20;

/// The bytes of the part for requests that are shared by the requests that wait for other nodes. The largest charge must fit.
pub(crate) const BUDGET_REMOTE_BYTES: usize = CHARGE_BYTES_MAX;

/// The charges of a user's other connections, divided by this, count against a connection's share. A user then leaves a fifth of a part.
pub(crate) const SIBLING_CLAIM_DIVISOR: usize = 4;

/// The most bytes in the bodies of all requests that wait for a charge. With it, 32 clients can write the largest value at once.
pub(crate) const BUDGET_UNREAD_BYTES: usize = 32 << 20;

/// The bytes that all connections together may read ahead of their Pipes. Four Pipes can then fill their HTTP/2 windows.
pub(crate) const READ_AHEAD_BYTES_MAX: usize = 4 * STREAM_WINDOW_BYTES as usize;

/// How often a connection that has paused reading checks whether it must continue. A reply can wait for twice this time.
pub(crate) const READ_PAUSE_CHECK_EVERY: Duration = Duration::from_millis(25);

/// The longest pause of a connection, during which its pings and other calls stay unread. It covers the longest wait of one request.
pub(crate) const READ_PAUSE_MAX: Duration = MEMORY_WAIT_MAX;

/// The largest charge that can use the reserve, in bytes. It covers a put or get of about 14 KiB.
pub(crate) const SMALL_CHARGE_BYTES_MAX: usize = 32 << 10;

/// The largest charge, in bytes. It is less than a part, so that the largest request does not need an idle node.
pub(crate) const CHARGE_BYTES_MAX: usize = 24 << 20;

/// The most bytes that are charged for the results of a get or a page. This covers the reads of a strong page and their encoded copy.
/// A handler that reads more has dropped its earlier results.
pub(crate) const READ_CHARGE_BYTES_MAX: usize = 3 * STRONG_PAGE_READ_BYTES_MAX;

/// The bytes that every request is charged for the state of its handler.
pub(crate) const REQUEST_BASE_BYTES: usize = 4 << 10;

/// The largest charge that a request releases while it waits for changes, in bytes. Larger requests would add up to too much memory.
pub(crate) const IDLE_REQUEST_BYTES_MAX: usize = 8 << 10;

/// How long a request that already holds memory waits for another charge, unless its queue advances.
pub(crate) const MEMORY_WAIT: Duration = Duration::from_secs(1);

/// How long a new request waits for its charge if no other waiting request is admitted. The pings of a Pipe wait behind it. It exceeds
/// [`MEMORY_WAIT`], so that the request outlasts those that are queued behind an unreachable region.
pub(crate) const ADMISSION_STALL_MAX: Duration = Duration::from_secs(2);

/// How long a new request waits for its charge while the queue advances, so that a busy node slows its clients down before it rejects them.
pub(crate) const MEMORY_WAIT_MAX: Duration = Duration::from_secs(5);

/// The rows in a page whose full size did not fit into the budget in time. A page of this many ordinary rows fits into the reserve.
pub(crate) const SHORT_PAGE_ROWS: u32 = 8;

/// A connection is stalled if one body or reply has been in transfer for this whole period without progress. The period covers several
/// retransmissions of TCP. Detecting a stall takes up to two periods, during which other clients may wait for memory.
pub(crate) const TRANSFER_PERIOD: Duration = Duration::from_secs(2);

/// The fewest bytes in a period that count as progress. This is 26 kbit/s, and far more than pings.
pub(crate) const TRANSFER_PROGRESS_BYTES_MIN: usize = 6500;

/// How often a stalled connection checks whether another connection waits for its memory.
pub(crate) const STALLED_CHECK_EVERY: Duration = Duration::from_millis(100);

/// The largest body that is read before it is charged, in bytes. It is one HTTP/2 frame, which the node has to buffer anyway.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 16 << 10;

/// The largest request that is scanned or parsed on a thread of the runtime, in bytes. Ordinary requests avoid the switch of threads.
pub(crate) const INLINE_PARSE_BYTES_MAX: usize = 64 << 10;

/// The most threads that scan or parse larger requests at once. More would take the CPU from the runtime and the driver.
pub(crate) const PARSER_THREADS_MAX: usize = 2;

/// The bytes that are read of a larger message before it is charged. They hold the ID, the command and the longest keyspace name.
pub(crate) const MESSAGE_START_BYTES: usize = 256;

/// The most memory that the lists of one request may take when decoded, in bytes. The lists of a valid request take less than half.
pub(crate) const LIST_BYTES_MAX: usize = 16 << 20;

/// The most memory that the lists of a small request without valid credentials may take, in bytes. Such a request is decoded, so that the
/// audit log names its keyspaces. The limit covers a transaction of 100 items.
pub(crate) const DENIED_LIST_BYTES_MAX: usize = 256 << 10;

/// The memory for its lists with which a large request is admitted before they are counted, in bytes. It covers the largest batch.
pub(crate) const LIST_ALLOWANCE_BYTES: usize = 1 << 20;

/// The estimated memory of a decoded message in a list, in bytes, including the list's spare capacity.
pub(crate) const LIST_MESSAGE_BYTES: usize = 512;

/// The same estimate for a string, or for a value in JSON.
pub(crate) const LIST_SCALAR_BYTES: usize = 64;

/// The estimated memory of a parsed JSON object, in bytes. Even its first member allocates a node of a B-tree.
pub(crate) const JSON_OBJECT_BYTES: usize = 1024;

/// The most characters of a name, a path or other input that an error quotes. An escaped character can take six times its size.
pub(crate) const QUOTED_CHARS_MAX: usize = 256;

/// The deepest nesting of messages in a request. No request of the API comes close, and the limit protects the stack.
pub(crate) const MESSAGE_DEPTH_MAX: usize = 32;

/// A Pipe collects ready replies up to this many bytes before it sends them, which saves system calls.
pub(crate) const PIPE_CHUNK_BYTES: usize = 16 << 10;

// --- peers and sockets

/// Concurrent streams on one peer connection: the long-lived stream of peer messages (the *link*), calls that read changes from this
/// node's shards, and a call for this node's status report.
pub(crate) const STREAMS_PER_PEER_MAX: u32 = GATHERED_CALLS_MAX as u32 + 8;

/// Concurrent client connections of one node. Further connections are closed. Clients also get at most half of the process's file
/// descriptors. A connection costs one descriptor, and up to [`CONNECTION_WINDOW_BYTES`] of unread data.
pub(crate) const CLIENT_CONNECTIONS_MAX: usize = 16_384;

/// The most bytes that one read takes from a connection of the HTTP or DynamoDB listener. hyper doubles a connection's buffer whenever a
/// read fills it, up to about 400 KiB, and an idle connection keeps that buffer. Reads of this size never fill a buffer of 16 KiB.
/// hyper's own limit on the buffer would also reject requests with large headers.
pub(crate) const HTTP_READ_BYTES_MAX: usize = 12 << 10;

/// Concurrent peer connections of one node. Further connections are closed. A peer in another region has two, and may reconnect before they
/// are closed. Peers also get at most a quarter of the process's file descriptors.
pub(crate) const PEER_CONNECTIONS_MAX: usize = 4 * NODES_MAX;

/// Concurrent connections to metrics, `/healthz`, the console and the HTTP gateway. Further connections are closed. A sixteenth of this
/// limit is reserved for `/healthz` and `/metrics`.
pub(crate) const METRICS_CONNECTIONS_MAX: usize = 1024;

/// How long a connection may occupy a slot that is reserved for `/healthz` and `/metrics`. This is Prometheus's default scrape timeout.
pub(crate) const RESERVED_CONNECTION_LASTS: Duration = Duration::from_secs(10);

/// The largest HTTP request body, in bytes. It fits the largest value with most of its bytes escaped.
pub(crate) const HTTP_BODY_BYTES_MAX: usize = 8 << 20;

/// The largest body of a request to the DynamoDB endpoint, as in DynamoDB.
pub(crate) const ENDPOINT_BODY_BYTES_MAX: usize = 16 << 20;

/// The largest body that the endpoint reads before it has checked the request's headers. A small request is spared the second check.
pub(crate) const ENDPOINT_UNSCREENED_BYTES_MAX: usize = 64 << 10;

/// The time in which a body for that endpoint must arrive, so that a stalled client does not keep its connection.
pub(crate) const ENDPOINT_BODY_WITHIN: Duration = Duration::from_secs(60);

/// The most bytes of a rejected HTTP body that the node reads and discards, so that the client can receive the error.
pub(crate) const HTTP_DRAIN_BYTES_MAX: usize = 128 << 20;

/// The longest time for which the node reads and discards a rejected HTTP body.
pub(crate) const HTTP_DRAIN_WITHIN: Duration = Duration::from_secs(30);

/// How long after startup strong requests may wait for a quorum. After this time, they fail immediately if there is no quorum.
pub(crate) const MEET_WITHIN: Duration = Duration::from_secs(3);

/// The timeout of an incoming TLS handshake.
pub(crate) const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

/// How often a node checks whether its certificate files were replaced.
pub const CERTS_LOOKED_AT: Duration = Duration::from_secs(1);

/// How long before its certificate expires a node starts to warn.
pub(crate) const RENEW_BEFORE: Duration = Duration::from_secs(30 * 86_400);

/// The recommended limit on open files, which allows all the connection limits above. Clients get half. The rest is for peers, the
/// store (about 256) and the node's outgoing links.
pub(crate) const FILES_WANTED: usize = 2 * CLIENT_CONNECTIONS_MAX;

/// Hot key detection samples one in this many requests, which makes its cost too small to measure.
pub(crate) const HOT_KEYS_SAMPLE: u64 = 16;

/// The time window in which hot keys are counted.
pub(crate) const HOT_KEYS_WINDOW: Duration = Duration::from_secs(10);

/// The number of keys that hot key detection counts at once. With 64 counters, it always finds a key that makes up more than 1/64 of the
/// samples. Memory holds this many keys of up to 4 KiB, for both the current and the previous window.
pub(crate) const HOT_KEYS_COUNTED: usize = 64;

/// The number of hot keys that are reported.
pub(crate) const HOT_KEYS_SHOWN: usize = 10;

/// At most one slow request is logged in this interval.
pub(crate) const SLOW_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for exporting spans to the trace collector, also during shutdown.
pub(crate) const TRACES_WITHIN: Duration = Duration::from_secs(2);

/// The timeout of the handshake between two nodes.
pub(crate) const HELLO_WITHIN: Duration = Duration::from_secs(5);

/// The minimum interval between log lines about one rejected peer, which reconnects every [`RECONNECT_PAUSE_MAX`].
pub(crate) const REFUSED_PEER_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The minimum interval between log lines about oversized peer messages of one kind.
pub(crate) const OVERSIZED_MESSAGE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How often a node reports to its peers the round-trip times that it has measured to other regions.
pub(crate) const TRIPS_INTERVAL: Duration = Duration::from_secs(5);

/// The timeout for establishing a connection.
pub const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// The interval of HTTP/2 keep-alive pings between nodes. Without them, a connection that a network partition has broken stays in use, and its calls
/// still fail after the partition has healed.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout for the answer to a keep-alive ping.
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// A node whose stable time is this old because of unreachable nodes serves `stable` streams through its neighbors. The stable time is
/// normally up to 2 s old, and continues without a failed replica once its logs are sealed, which takes up to 4 s.
pub(crate) const STABLE_ELSEWHERE_AFTER: Duration = Duration::from_secs(6);

/// The interval of keep-alive pings on a client's connection.
pub(crate) const CLIENT_KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The timeout for a client's answer to a keep-alive ping. The ping can wait behind a large reply on a slow link, so the timeout
/// covers the longest deadline of a request.
pub(crate) const CLIENT_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The interval of the progress messages of a Pipe that is receiving a large request.
pub(crate) const PIPE_PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// Longest pause between two attempts to reach a peer.
pub const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long empty nodes on a network wait before they form a new cluster. The nodes of a running cluster connect within
/// [`RECONNECT_PAUSE_MAX`] and a handshake between regions.
pub(crate) const NEW_CLUSTER_AFTER: Duration = Duration::from_secs(4);

/// The most messages that a node accepts in a shared frame.
pub(crate) const PACKED_MESSAGES_MAX: usize = 4096;

/// The bytes at the start of a page of rows that show whether compressing the page is worthwhile. They cover several typical rows.
pub(crate) const PACKED_ROWS_SAMPLE_BYTES: usize = 16 << 10;

/// The most bytes that packing adds to a page of rows. A page that is closer than this to [`MESSAGE_BYTES_MAX`] is not packed.
pub(crate) const PACKED_ROWS_FRAMING_BYTES: usize = 64;

/// The bytes of log entries up to which a message shares a frame with other messages. Sharing copies the entries once more, which costs
/// more than a separate frame if they are larger.
pub(crate) const PACKED_ENTRY_BYTES_MAX: usize = 4 << 10;

/// The HTTP/2 window of one stream, in bytes. It saturates a WAN link of 250 ms and 100 Mbit/s.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// The HTTP/2 window of one connection, in bytes.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

// --- the driver

/// The most events that the driver takes from its queue in one iteration of its loop.
pub(crate) const EVENTS_PER_TURN: usize = 256;

/// The interval at which the limit on running strong requests changes (`driver/window.rs`). A round passes the drivers a few times, so
/// this must be well below the shortest timeout of a round.
pub(crate) const STRONG_WINDOW_INTERVAL: Duration = Duration::from_millis(50);

/// The strong requests that may always run at once, so that a backlog with another cause does not delay a light load.
pub(crate) const STRONG_WINDOW_MIN: usize = 128;

/// The limit on running strong requests is removed when it grows beyond this number. The memory budget allows fewer requests anyway.
pub(crate) const STRONG_WINDOW_MAX: usize = 16_384;

/// How often an idle driver checks whether a waiting strong request may start. Requests also end on other threads.
pub(crate) const STRONG_WINDOW_POLL: Duration = Duration::from_millis(5);

/// The shortest time for which a caller must have had waiting requests before the driver rejects some of them. Until then, they count as
/// a burst.
pub(crate) const OVERLOAD_AFTER: Duration = Duration::from_secs(3);

/// The most time that one iteration of the driver counts toward [`OVERLOAD_AFTER`]. A longer iteration is a stall, not an overload.
pub(crate) const OVERLOAD_TURN_MAX: Duration = Duration::from_millis(100);

/// Eventual reads that may wait for the replica to be reopened after a disk failure, which takes some milliseconds. Further reads are
/// rejected.
pub(crate) const READS_DEFERRED_MAX: usize = 1024;

/// The most steps in one group. When the group that is being filled reaches this limit, the driver takes no more events until it can pass
/// the group to a commit thread.
pub(crate) const GROUP_EVENTS_MAX: usize = 4096;

/// The approximate size limit of one group's writes, in bytes. The step that crosses the limit is still included.
pub(crate) const GROUP_BYTES_MAX: usize = 4 << 20;

/// The approximate size of the cache of recently read or written rows, in bytes. It holds some tens of thousands of 100-byte rows,
/// which covers the hot rows of most workloads.
pub(crate) const WARM_ROWS_BYTES_MAX: usize = 8 << 20;

/// The most concurrent prefetch reads, each on its own thread. A prefetch loads the records that an event needs before its step, so that
/// the driver does not wait for the disk. At 2 ms per read, that allows 32,000 reads a second.
pub(crate) const PREFETCH_THREADS_MAX: usize = 64;

/// The most scans, log reads for peers and shard transfers whose pages are prefetched at the same time. A page has about 1 MiB at
/// most. The limit leaves the other prefetch threads free for single records.
pub(crate) const PREFETCH_SCANS_MAX: usize = 32;

/// The most bytes that are prefetched for one event. The event's step reads any further records directly from the store.
pub(crate) const PREFETCH_EVENT_BYTES_MAX: usize = 16 << 20;

/// A limit on the prefetched bytes of all waiting events. Above it, an event loads records only if it is not waiting for an earlier event.
pub(crate) const PREFETCH_AHEAD_BYTES_MAX: usize = 16 << 20;

/// The most requests, forwarded by a peer, that may overtake an earlier forwarded request while that request waits for the disk. The
/// limit is needed because the core remembers the numbers of the last 4096 requests of each peer, and drops an older request as a
/// duplicate.
pub(crate) const FORWARDS_OVERTAKING_MAX: u64 = 2048;

/// How often the driver probes a full disk for free space.
pub const DISK_FULL_RETRY: Duration = Duration::from_secs(1);

/// The approximate bytes of requests that may wait for the driver. Further requests are rejected as overloaded. The limit is needed
/// because all requests queue up behind a hanging disk, and a value can have 1 MiB.
pub(crate) const MAILBOX_REQUEST_BYTES_MAX: usize = 64 << 20;

/// The approximate bytes of peer messages that may wait for the driver. Above this limit, the node stops reading its links.
pub(crate) const MAILBOX_PEER_BYTES_MAX: usize = 64 << 20;

/// The bytes that each waiting request or peer message is charged against the two limits above, in addition to its payload. This limits
/// each queue to 16,384 items.
pub(crate) const MAILBOX_EVENT_BYTES: usize = 4096;

/// The driver hands over a full group only while fewer than this many groups are not yet synced.
pub(crate) const GROUPS_IN_FLIGHT_MAX: usize = 2;

/// The most groups whose syncs overlap. Each needs two threads and two file descriptors.
pub(crate) const SYNCS_IN_FLIGHT_MAX: usize = 4;

/// Syncs overlap only while they take at least this long on average. On a faster disk, the shorter wait is not worth the CPU time of more
/// and smaller groups.
pub(crate) const OVERLAP_SYNC_TIME_MIN: Duration = Duration::from_millis(1);

/// The most steps in a group whose syncs overlap with those of another group. Larger groups indicate a heavy load, which gains more from
/// sharing syncs.
pub(crate) const OVERLAP_EVENTS_MAX: usize = 16;

/// The number of groups after a vote during whose syncs the next group can start. Each needs a copy in the sequence file, which a load
/// without votes should not pay for.
pub(crate) const OVERLAP_GROUPS_AFTER_VOTE: usize = 8;

/// How often the sequence file is synced if no outgoing vote forces an earlier sync. That file holds a copy of the store's write counter,
/// which lets startup detect a truncated store.
pub(crate) const SEQUENCE_SYNC_INTERVAL: Duration = Duration::from_millis(100);

/// The most bytes that a `Pipe` adds to a reply, for the request's number and the reply's length.
pub(crate) const PIPE_REPLY_BYTES: usize = 32;

/// Concurrent change stream requests. Further requests are rejected.
pub(crate) const CHANGES_CALLS_MAX: usize = 16_384;

/// Concurrent change stream requests that gather shards from other nodes, because this node does not store them.
pub(crate) const GATHERED_CALLS_MAX: usize = 1024;

/// When a page of changes is gathered from several nodes, how long each node may wait to catch up with the others. This allows
/// for a few heartbeats.
pub(crate) const GATHERED_WITHIN: Duration = Duration::from_millis(500);

/// When a page of changes is gathered from several nodes, the most rounds of reads to make all nodes' changes end at the same
/// timestamps. One round is usually enough. A full page or a lagging node needs another.
pub(crate) const GATHERED_ROUNDS: usize = 6;

/// Change stream requests that read the store concurrently. The others read from a feed in memory, or wait.
pub(crate) const CHANGES_READS_MAX: usize = 4;

/// The longest time that a request may wait for a change, in milliseconds.
pub(crate) const CHANGES_WAIT_MAX_MS: u32 = 30_000;

/// How long a change stream request whose cursor is ahead of this node waits for the node to catch up. After this time, which is two
/// heartbeat intervals, the cursor is moved back to the node's position.
pub(crate) const CHANGES_COVERED_WITHIN: Duration = Duration::from_secs(2);

/// A request stops waiting for the stable time this long before its deadline, so that the reason reaches a node that has forwarded it.
pub(crate) const CHANGES_REPLY_MARGIN: Duration = Duration::from_millis(250);

/// The longest cursor, in bytes. It fits the longest row key in text form.
pub(crate) const CURSOR_BYTES_MAX: usize = 17 * 1024;

/// The longest silence on a stream of server-sent events, in milliseconds. Proxies close idle streams.
pub(crate) const EVENTS_WAIT_MS: u32 = 15_000;

/// A reader counts as stalled if a request does not advance its cursor and the cursor is older than this.
pub(crate) const CHANGES_STALLED_AFTER: Duration = Duration::from_secs(60);

/// How often a feed's read position (its *tip*) advances in time while no new log entry arrives.
pub(crate) const TIP_IDLE: Duration = Duration::from_millis(100);

/// The bytes of recent changes that a feed keeps in memory.
pub(crate) const FEED_TAIL_BYTES: usize = 4 << 20;

/// The bytes of one index of expiry times. A smaller index needs more scans of the keyspace. A feed that reports expirations has one
/// index, or up to five while it renews the index and serves lagging readers (`feed/ends.rs`).
pub(crate) const FEED_ENDS_BYTES: usize = 10 << 20;

/// A feed frees the index of expiry times for its lagging readers after this long without such a reader. A shorter time would make a reader
/// that pauses between its calls wait for another scan of the keyspace.
pub(crate) const FEED_LAGGING_LINGER: Duration = Duration::from_secs(60);

/// The most pages that a feed keeps in memory, including empty pages.
pub(crate) const FEED_PAGES_MAX: usize = 4096;

/// The pages that a lagging feed reads before it moves to the newest snapshot. The engine keeps later writes in memory until a snapshot is
/// closed.
pub(crate) const FEED_SNAPSHOT_PAGES_MAX: usize = 8;

/// A feed ends after this long without a request.
pub(crate) const FEED_LINGER: Duration = Duration::from_secs(10);

/// The most named consumers in a cluster. Every node periodically reads all of them for its metrics.
pub(crate) const CONSUMERS_MAX: usize = 256;

/// For this long after a restore from another cluster, a new consumer is assumed to replace a lost one, because workers restart within
/// that time. `hansa check` then warns about it for as long again, so that a daily check sees the warning.
pub(crate) const CONSUMERS_RETURN_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// How often a node reads all consumers for its metrics.
pub(crate) const CONSUMERS_WATCHED_EVERY: Duration = Duration::from_secs(5);

/// The longest consumer name, in bytes.
pub(crate) const CONSUMER_NAME_BYTES_MAX: usize = 64;

/// The default number of slices of a consumer.
pub(crate) const CONSUMER_SLICES: u32 = 8;

/// The most slices of a consumer. A consumer stores one cursor per slice in a single value, so this many cursors of the maximum length
/// must fit into a value.
pub(crate) const CONSUMER_SLICES_MAX: u32 = 32;

/// The default number of delivery attempts for a change. Together they take about 20 minutes.
pub(crate) const CONSUMER_TRIES: u32 = 12;

/// The first and the longest pause before a change is delivered again.
pub(crate) const CONSUMER_PAUSES: [Duration; 2] =
    [Duration::from_secs(1), Duration::from_secs(300)];

/// The minimum, default and maximum time in which a client must acknowledge a change, in milliseconds.
pub(crate) const CONSUMER_ANSWER_MS: [u32; 3] = [1000, 30_000, 600_000];

/// How long a node without pulls waits for the acknowledgment of a delivery that has timed out. This bounds the time for which it keeps
/// reading changes for a worker that has crashed.
pub(crate) const CONSUMER_LATE_MAX: Duration = Duration::from_secs(600);

/// The most changes of one slice whose tries are saved with its position. This exceeds a default pull, and takes about 4 KiB.
pub(crate) const CONSUMER_TRIES_SAVED_MAX: usize = 128;

/// The longest time for which a *member*, a node that delivers some of a consumer's changes, holds its slices after it last saved its
/// progress. A member whose saves are fast takes a shorter lease.
pub(crate) const CONSUMER_LEASE: Duration = Duration::from_secs(15);

/// How often a member saves its progress while changes are being acknowledged.
pub(crate) const CONSUMER_SAVED_EVERY: Duration = Duration::from_secs(1);

/// The longest pause between two saves, each of which renews a member's lease. The member gives up its slices if no worker has pulled
/// from it for this long.
pub(crate) const CONSUMER_RENEWED_EVERY: Duration = Duration::from_secs(5);

/// A slice reads no further page while it has this many unfinished changes. This also limits the changes in one pull or one ack.
pub(crate) const CONSUMER_OPEN_MAX: usize = 1000;

/// A slice reads no further page while its unfinished changes take this many bytes.
pub(crate) const CONSUMER_OPEN_BYTES: usize = 4 << 20;

/// The changes in a pull that specifies no limit.
pub(crate) const PULLED_DEFAULT: u32 = 100;

/// The reason that a worker gives for failing to process a change is truncated to this many bytes.
pub(crate) const CONSUMER_WHY_BYTES: usize = 1024;

/// How long a failing change may keep a slice's position from advancing before it is *parked*: copied into a separate snapshot, so that
/// the position can move past it. This is below the shortest time for which a node retains changes, which is 5 s.
pub(crate) const PARKED_AFTER: Duration = Duration::from_secs(2);

/// The size in bytes of the chunks in which a snapshot of parked changes is stored, one chunk per row. Chunks are needed because a
/// single change can be larger than the largest value.
pub(crate) const PARKED_CHUNK_BYTES: usize = 512 << 10;

/// The deadline for writing all rows of one snapshot of parked changes.
pub(crate) const PARKED_WRITTEN_WITHIN: Duration = Duration::from_secs(30);

/// How often a node looks for snapshots of parked changes that no consumer needs any more.
pub(crate) const PARKED_SWEPT_EVERY: Duration = Duration::from_secs(10);

/// The most dead letters (changes that have used up their delivery attempts) that a slice writes concurrently.
pub(crate) const DEAD_LETTERS_AT_ONCE: usize = 32;

/// The time to live of dead letters.
pub(crate) const DEAD_LETTERS_LIVE: Duration = Duration::from_secs(30 * 86_400);

/// The size of a set overlap (the intersection of two sets) is rounded down to a multiple of this. A grant can set the smallest
/// overlap that is reported to its users (`at_least`), and that setting must not be below this value.
pub(crate) const OVERLAP_STEP: u64 = 10;

/// The smallest set overlap that is reported, unless a grant sets another minimum.
pub(crate) const OVERLAP_LEAST: u32 = 50;

/// How often the driver publishes its status.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// How long a repair request waits for the status to show that the comparison has started.
pub(crate) const REPAIR_BEGINS_WITHIN: Duration = Duration::from_secs(2);

/// A driver that has published no status for this long counts as unresponsive: its thread hangs, or it has no replica. This is far
/// above [`STATUS_INTERVAL`], so that a long iteration of the driver's loop does not trigger it.
pub(crate) const STATUS_SILENT_MAX: Duration = Duration::from_secs(3);

/// A disk that has made nothing durable for this long counts as unresponsive, and the health check reports that the node accepts no
/// writes. This applies only while the node sends heartbeats, which cause a write every second.
pub(crate) const DISK_SILENT_MAX: Duration = Duration::from_secs(5);

/// How often the health state is updated from the published status.
pub(crate) const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// How often a node checks for new default levels and access rules. A change applies on all nodes after at most this time plus the
/// replication delay.
pub(crate) const DEFAULT_LEVELS_INTERVAL: Duration = Duration::from_secs(1);

/// If this many consecutive reads of the access rules return an older version than the node uses, the node checks whether the
/// replicas have lost the newer version, and if so writes it back.
pub(crate) const ACCESS_OUTDATED_READS: u32 = 5;

/// The most attempts at a change of the access rules that conflicts with concurrent changes.
pub(crate) const ACCESS_CHANGE_ATTEMPTS: usize = 5;

/// How long open requests may continue during shutdown before they are cut off.
pub(crate) const DRAIN_WITHIN: Duration = Duration::from_secs(5);

/// How often a node checks whether its store needs compaction.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);

/// The fewest bytes that must be written or freed between two compactions. Until a compaction runs, startup also reads the deleted records.
pub(crate) const MAINTAIN_FROM_BYTES: u64 = 256 << 10;

/// The store is idle enough for a compaction if fewer than this many bytes were written since the last check.
pub(crate) const QUIET_BYTES: u64 = 16 << 20;

/// The storage engine remembers a range without records, a *gap*, if passing it costs a scan as much as this many deletions.
pub(crate) const GAP_COST_MIN: usize = 64;

/// The cost of the seek after a gap, in deletions.
pub(crate) const GAP_SEEK_COST: usize = 16;

/// The engine marks one in this many deletions, to tell which parts of a split gap are worth keeping. It is a power of two.
pub(crate) const GAP_MARK_SPACING: u32 = 64;

/// The most marks that a scan adds between two records, so that one large gap does not displace the others.
pub(crate) const GAP_MARKS_MAX: usize = 4096;

/// The memory for gaps and their marks, in bytes. It holds about ten thousand gaps with short keys.
pub(crate) const GAPS_BYTES_MAX: usize = 4 << 20;

// --- the cluster

/// The most nodes in a topology.
pub const NODES_MAX: usize = 1024;

/// The size of a transaction is measured in *units*: one for each row, and one for this many bytes of keys and values.
pub(crate) const TRANSACTION_UNIT_BYTES: usize = 2048;

/// The size of keys and values up to which a transaction may run on another node. The call bypasses the flow control of links.
pub(crate) const FORWARDED_TRANSACTION_BYTES_MAX: usize = 16 << 10;

/// The time from which a sync is slow.
pub(crate) const SLOW_SYNC: Duration = Duration::from_millis(250);

/// The slow syncs in a row after which `hansa check` warns.
pub(crate) const SLOW_SYNCS_TO_WARN: u32 = 8;

/// The most bytes of values that one group of transactions holds. A transaction of the DynamoDB endpoint can read 24 MiB, and the rest
/// allows for etags and encryption.
pub(crate) const TRANSACTION_GROUP_READ_BYTES_MAX: usize = 25 << 20;

/// The most units of the transactions that are running or cleaning up. Their steps then take at most a quarter of the replica's open
/// requests, and their values at most half of the mailbox.
pub(crate) const TRANSACTION_UNITS_RUNNING_MAX: usize = 16_384;

/// Another transaction can always start while fewer units are running. This keeps the CPU of a congested node busy.
pub(crate) const TRANSACTION_UNITS_RUNNING_MIN: usize = 128;

/// The units that can start at once, before the node has measured their effect on its queues.
pub(crate) const TRANSACTION_UNITS_BURST: usize = 256;

/// A caller whose running and waiting transactions have at most this many units is *light*.
pub(crate) const TRANSACTION_UNITS_LIGHT_MAX: usize = 16;

/// The further units that light callers can run together without waiting for other callers.
pub(crate) const TRANSACTION_UNITS_RESERVED: usize = 256;

/// A node starts fewer transactions if its driver has had waiting events for longer. A transaction passes the driver about ten times.
pub(crate) const TRANSACTION_BACKLOG_MAX: Duration = Duration::from_millis(25);

/// A node starts fewer transactions if their decisions take this much longer than usual. An intent lasts for four such steps, which
/// must fit into its timeout of two seconds.
pub(crate) const TRANSACTION_DECISION_DELAY_MAX: Duration = Duration::from_millis(200);

/// The most units of all transactions, including those that wait. This bounds their memory. One caller can use half of them.
pub(crate) const TRANSACTION_UNITS_ADMITTED_MAX: usize = 65_536;

/// The most transactions that a node recovers concurrently. Each recovery has up to 100 open requests.
pub(crate) const RECOVERIES_RUNNING_MAX: usize = 256;

/// The most transactions that wait for recovery. This is twice as many as a failed coordinator can leave behind.
pub(crate) const RECOVERIES_QUEUED_MAX: usize = TRANSACTION_UNITS_RUNNING_MAX;

/// The most keyspaces in a cluster. A dropped keyspace counts until it is purged, because nodes keep its shards until then.
pub const KEYSPACES_MAX: usize = 256;

/// The most keyspaces that a cluster can create over its lifetime. Each keyspace gets a number that is never reused. A number adds up to 80
/// bytes to a peer's handshake, which must stay below [`MESSAGE_BYTES_MAX`].
pub(crate) const KEYSPACE_NUMBERS_MAX: usize = 16_384;

/// The largest topology file that can be applied, in bytes, including the values from `--set`.
pub(crate) const TOPOLOGY_BYTES_MAX: usize = 1 << 20;

/// The size of the earlier topologies with which files are compared. It holds several hundred small changes, and is part of every
/// handshake.
pub(crate) const TOPOLOGY_HISTORY_BYTES_MAX: usize = 32 << 10;

/// How much of an applied topology file's name a cluster remembers. Common file systems allow no longer name.
pub(crate) const FILE_NAME_BYTES_MAX: usize = 255;

/// How many applied topology files with different epochs a cluster remembers. Every change computes the differences from each of them.
pub(crate) const APPLIED_FILES_KEPT: usize = 16;

/// The most opening brackets, opening braces and dots in a topology file, outside of strings and comments. Each can create a table, which
/// takes about 1 KiB when parsed. A valid file has fewer than 18,000.
pub(crate) const TOPOLOGY_TABLES_MAX: usize = 20_000;

/// The most keys and scalar values in a topology file. A valid file has fewer than 45,000.
pub(crate) const TOPOLOGY_WORDS_MAX: usize = 65_536;

/// The longest message of a gRPC status, in bytes. It is sent in two headers, in up to 4.4 times its size. Many clients reject headers
/// above 8 KiB, and some close their connection above 16 KiB.
pub(crate) const STATUS_MESSAGE_BYTES_MAX: usize = 2560;

/// The most problems that the error of a topology change lists. A small file can have thousands.
pub(crate) const TOPOLOGY_PROBLEMS_MAX: usize = 100;

/// The longest path of a value in a settings file whose line is recorded, in bytes. Each path repeats the keys of its enclosing tables.
pub(crate) const FIELD_PATH_BYTES_MAX: usize = 128;

/// The encoded definitions of all indexes, in bytes. They must fit into a peer's handshake together with the largest topology.
pub(crate) const CATALOG_BYTES_MAX: usize = 1 << 20;

/// The most shards that one topology change may add. Every node's driver creates them all at once, and handles no other events meanwhile.
pub(crate) const SHARDS_ADDED_MAX: usize = 16_384;

/// The most `--set` values in one topology change.
pub(crate) const TOPOLOGY_VALUES_MAX: usize = 4096;

/// How long the cluster lists a new node as waiting to join, after that node last announced itself.
pub const JOINING_KEPT_FOR: Duration = Duration::from_secs(10);

/// How long a configuration change waits for voters that are starting. It covers [`RECONNECT_PAUSE_MAX`] and a heartbeat interval.
pub(crate) const VOTERS_START_WITHIN: Duration = Duration::from_secs(3);

/// How long a node tries to get the cluster to agree on a topology change.
pub const APPLY_WITHIN: Duration = Duration::from_secs(8);

/// How long the data of a dropped keyspace is kept. This gives operators time to notice an accidental drop.
pub(crate) const DROPPED_KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// How often a node checks for dropped keyspaces that are due to be purged.
pub(crate) const DROPPED_LOOK_EVERY: Duration = Duration::from_secs(60);

/// The most shards in one keyspace.
pub(crate) const SHARDS_MAX: u16 = 4096;

/// The most *late writes* that are merged back into the cluster concurrently. A late write is an acknowledged write that may exist only
/// in an outdated store, which a node has replaced (`late.rs`).
pub(crate) const LATE_ROWS_AT_ONCE: usize = 64;

/// Rows of an outdated store that are scanned for late writes in one pass. A pass takes well under a second, and shutdown waits for it.
pub(crate) const LATE_ROWS_LOOKED: usize = 20_000;

/// The pause before retrying an outdated store that cannot be read.
pub(crate) const LATE_STORE_RETRY: Duration = Duration::from_secs(10);

/// The pause before retrying a late write that cannot be merged yet.
pub(crate) const LATE_ROWS_RETRY: Duration = Duration::from_secs(1);

/// How long an operator's request to evict a region waits for the node's status to show the eviction.
pub(crate) const EVICTED_WITHIN: Duration = Duration::from_secs(2);

/// The most data keys of one node, without the keys of purged keyspaces. Each rotation adds one per keyspace, and unused keys are dropped
/// only at startup.
pub(crate) const DATA_KEYS_MAX: usize = 16_384;

/// How often a node that encrypts its store checks whether its keys were rotated.
pub(crate) const ROTATION_LOOKED_AT: Duration = Duration::from_secs(1);

/// The largest JSON form of the access rules, in bytes: about 1500 users with one token each. The rules are one register, which every
/// node reads.
pub(crate) const ACCESS_BYTES_MAX: usize = 256 << 10;

/// The most bytes of JSON, without whitespace, that a node parses as new access rules. The headroom allows for explicit default values.
pub(crate) const ACCESS_INPUT_BYTES_MAX: usize = 4 * ACCESS_BYTES_MAX;

/// The most roles in the access rules.
pub(crate) const ROLES_MAX: usize = 256;

/// The most grants in one role. Each request is checked against all grants of its user.
pub(crate) const GRANTS_MAX: usize = 64;

/// The most names in the `fields` of a grant or a request. A reply repeats them in its receipt.
pub(crate) const FIELDS_MAX: usize = 128;

/// The longest name in the `fields` of a grant or a request, in bytes.
pub(crate) const FIELD_NAME_BYTES_MAX: usize = 256;

/// The most access tokens of one user. Several are allowed so that they can be rotated.
pub const TOKENS_MAX: usize = 8;

/// The lowest value of a user's `offline` setting, which limits how long a node serves the user without confirming the access
/// rules. A node confirms the rules at most once a second, and each confirmation takes a round trip.
pub(crate) const OFFLINE_MIN: Duration = Duration::from_secs(5);

/// If any user has the `offline` setting, a node confirms the access rules with a quorum at least this often.
pub(crate) const CONFIRM_EVERY: Duration = Duration::from_secs(10);

/// The burst size of a user's rate limit, as a duration. The requests that are allowed in this time may all arrive at once.
pub(crate) const RATE_BURST: Duration = Duration::from_secs(1);

/// How often request counts are written to the audit log. A kill loses the counts of up to one interval.
pub(crate) const AUDIT_INTERVAL: Duration = Duration::from_secs(10);

/// How often a node records in its audit log where other nodes' audit logs end, so that a truncation of those logs can be detected. It
/// does so for the nodes in its own region and in all single-node regions.
pub(crate) const WITNESS_INTERVAL: Duration = Duration::from_secs(60);

/// Combinations of user, region, call, keyspace and outcome that are counted separately in one interval. The rest count as `others`.
pub(crate) const AUDIT_COUNTS_MAX: usize = 4096;

/// Once an interval has this many combinations, further ones omit their DynamoDB table, so that they rarely become `others`.
pub(crate) const AUDIT_TABLE_COUNTS_MAX: usize = 3072;

/// The combinations in one interval that name a DynamoDB table that does not exist. Further ones omit the name, so that a client cannot
/// flood the log by inventing names.
pub(crate) const AUDIT_MISSING_TABLES_MAX: usize = 64;

/// An audit log file is rotated above this many bytes.
pub(crate) const AUDIT_FILE_BYTES: u64 = 64 << 20;

/// Files of the audit log that are kept: 4 GiB.
pub(crate) const AUDIT_FILES_MAX: usize = 64;

/// How long a node caches the encryption key of a *data subject*: a partition key whose values have their own encryption key. An erasure
/// destroys that key and then waits this long, so that all cached copies expire.
pub(crate) const SUBJECT_KEY_LEASE: Duration = Duration::from_secs(5);

/// The most keys of data subjects that a node caches.
pub(crate) const SUBJECT_KEYS_MAX: usize = 65_536;

/// The most records per column family that a residency check counts for a keyspace that must not be on this node. An exact count is
/// not needed, because one record is already a violation.
pub(crate) const FOREIGN_RECORDS_COUNTED: u64 = 1000;

/// How often a node that does not know the access rules retries reading them from a quorum. It rejects users until it succeeds.
pub(crate) const ACCESS_ASKED_EVERY: Duration = Duration::from_millis(200);

/// How long a request waits for the access rules if they are likely to arrive soon.
pub(crate) const ACCESS_AWAITED: Duration = Duration::from_secs(2);

/// The most rows of one reply for which the encryption keys of their data subjects are looked up concurrently.
pub(crate) const SUBJECTS_AT_ONCE: usize = 128;
