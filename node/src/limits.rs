//! The node's limits and timeouts outside the core, each with its unit and its reason.
//!
//! The limits on keys, values, deadlines and the protocol are in [`hansa_consistency::limits`].

use std::time::Duration;

pub use hansa_consistency::limits::{
    COPY_BYTES_PER_SECOND, ELEMENT_BYTES_MAX, KEY_BYTES_MAX, VALUE_BYTES_MAX,
};

// --- clients

/// Longest encoded request taken from a client, bytes. No valid one has more than about 2 MiB: the rest is room
/// for a request that is too long to be refused by its field, and on a `Pipe` to leave the others alone. What is
/// longer than this is refused unread, and ends a `Pipe`. Memory: one request per stream that is being received,
/// so a client that means harm can cost this times [`STREAMS_PER_CONNECTION_MAX`] by really sending as much.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Longest encoded reply to a client, and longest message of a peer, bytes: a value, its key and room to spare.
pub const MESSAGE_BYTES_MAX: usize = hansa_proto::MESSAGE_BYTES_MAX;

/// Longest etag, bytes: those of this version are shorter. A longer one is none of ours. Those of siblings name everybody who
/// ever wrote to the row, with some 10 bytes each.
pub const ETAG_BYTES_MAX: usize = 4096;

/// Longest page token, bytes: a storage key in which every byte may be escaped, and room to spare.
pub const PAGE_TOKEN_BYTES_MAX: usize = 16 << 10;

/// Requests open on one `Pipe` at once; more stay unread, so that the client's flow control holds them.
pub const PIPE_IN_FLIGHT_MAX: usize = 1024;

/// Requests for changes and pulls open on one `Pipe` at once; more are rejected. They do not count against
/// [`PIPE_IN_FLIGHT_MAX`], because they can wait for many seconds. One `Pipe` can take a quarter of [`CHANGES_CALLS_MAX`].
pub(crate) const PIPE_WAITING_MAX: usize = 4096;

/// Requests that a Pipe begins before other connections, and peers, get the thread.
pub(crate) const PIPE_TURN_MAX: usize = 64;

/// Keys in one `BatchGet`: each is a request of its own inside the node.
pub const BATCH_KEYS_MAX: usize = 100;

/// Values in one `BatchGet` reply, bytes: with keys and header it stays below [`MESSAGE_BYTES_MAX`].
pub const BATCH_REPLY_BYTES_MAX: usize = 3 << 20;

/// Keys read side by side for the batches of one `Pipe`, and for all unary batches of a node; a batch waits within
/// its deadline until all its keys fit. Bounds the values held before a batch is known to be too large: 1 MiB
/// each, so 512 MiB.
pub const BATCH_READS_MAX: usize = 512;

/// Ranked wishes of one read.
pub const WISHES_MAX: usize = 8;

/// The longest bound of staleness that a read may name, milliseconds: a day.
pub const STALENESS_MAX_MS: u32 = 86_400_000;

/// Rows of a scan's page when the request names no number.
pub const PAGE_ROWS_DEFAULT: usize = 100;

/// Bytes of a scan's page, about at most: the row that crosses the bound is still in it.
pub const PAGE_BYTES_MAX: usize = hansa_consistency::limits::SCAN_BYTES_MAX;

/// Shards one page of a scan over a whole keyspace asks, at most; behind them it ends, full or not.
pub const PAGE_SHARDS_MAX: usize = 256;

/// Longest keyspace, region, node or cluster name, bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// How much longer than its deadline a request may take inside the node before the caller is told
/// `DEADLINE_EXCEEDED` without the core's word. Only a driver that is stuck makes it count.
pub const DEADLINE_GRACE: Duration = Duration::from_millis(250);

/// How long one request for digests may take, the wait for its turn included: it reads all rows, and only one at
/// a time does. A caller may give it less.
pub const DIGEST_WITHIN: Duration = Duration::from_secs(300);

/// Shards read and pages merged for backups at once; further calls wait. Each holds a thread or a thousand requests,
/// and a few pages of up to about 2 MiB.
pub const BACKUP_CALLS_MAX: usize = 4;

/// How long a page of a shard may wait to be taken; then the reader is given up. Until the last page the store keeps
/// what is overwritten meanwhile.
pub const BACKUP_PAGE_WITHIN: Duration = Duration::from_secs(60);

/// Streams open on one client connection at once, unary calls included.
pub const STREAMS_PER_CONNECTION_MAX: u32 = 1024;

// --- peers and sockets

/// Streams open on one peer connection at once: a link, calls for changes, and a call for a report.
pub const STREAMS_PER_PEER_MAX: u32 = GATHERED_CALLS_MAX as u32 + 8;

/// Connections of clients one node holds at once; one more is closed. Fewer where the process may open few files:
/// half of them. A connection costs a file, and what it sends unread up to [`CONNECTION_WINDOW_BYTES`].
pub const CLIENT_CONNECTIONS_MAX: usize = 16_384;

/// Connections of peers one node holds at once; one more is closed. Two for each node: one link, and one that is
/// being replaced. Fewer where the process may open few files: a quarter of them.
pub const PEER_CONNECTIONS_MAX: usize = 2 * NODES_MAX;

/// Connections to metrics, `/healthz`, the console and the HTTP gateway one node holds at once; one more is closed. A sixteenth
/// of them is reserved for `/healthz` and `/metrics`.
pub const METRICS_CONNECTIONS_MAX: usize = 1024;

/// How long a connection may occupy a place that is reserved for probes. This is Prometheus's default scrape timeout.
pub(crate) const RESERVED_CONNECTION_LASTS: Duration = Duration::from_secs(10);

/// Longest request over HTTP, bytes: the largest value with most of its bytes escaped. As JSON it takes some ten times that for as
/// long as it is read, which as many do at once as the runtime has threads.
pub const HTTP_BODY_BYTES_MAX: usize = 8 << 20;

/// How long after its start a node lets strong requests wait for a majority; later it refuses them at once.
pub const MEET_WITHIN: Duration = Duration::from_secs(3);

/// How long who connects to a node with certificates may take to prove who it is.
pub const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);

/// How often a node looks whether its certificates were replaced.
pub const CERTS_LOOKED_AT: Duration = Duration::from_secs(1);

/// So long before its certificate ends a node says that it does.
pub const RENEW_BEFORE: Duration = Duration::from_secs(30 * 86_400);

/// Files a process should be allowed to open, so that all bounds above hold: clients get half of them. The rest
/// is for peers, the store (about 256) and the node's own links.
pub const FILES_WANTED: usize = 2 * CLIENT_CONNECTIONS_MAX;

/// Hot keys are looked for in one of so many requests: then it costs nothing that can be measured.
pub const HOT_KEYS_SAMPLE: u64 = 16;

/// And in so long a time at once.
pub const HOT_KEYS_WINDOW: Duration = Duration::from_secs(10);

/// Keys that are counted at once. One that makes up more than this part of all requests is surely found. Memory: as many keys, of up to
/// 4 KiB each, and once more those of the last window.
pub const HOT_KEYS_COUNTED: usize = 64;

/// Hot keys that are shown.
pub const HOT_KEYS_SHOWN: usize = 10;

/// A request that takes so long is logged: a strong one between continents takes a fifth of it.
pub const SLOW_REQUEST: Duration = Duration::from_secs(1);

/// The log has a line for at most one slow request in this time.
pub const SLOW_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// How long a collector of traces may take for what it is sent, and a stopping node to send the rest.
pub const TRACES_WITHIN: Duration = Duration::from_secs(2);

/// How long a dialler may take to say hello.
pub const HELLO_WITHIN: Duration = Duration::from_secs(5);

/// How often the refusals of one peer are logged, at most: it dials again every [`RECONNECT_PAUSE_MAX`].
pub const REFUSED_PEER_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How often messages of one kind are logged that are too long for a peer's link.
pub const OVERSIZED_MESSAGE_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// How often a node tells its peers how far the other regions are from it.
pub const TRIPS_INTERVAL: Duration = Duration::from_secs(5);

/// How long a connection may take to stand.
pub const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// How often an HTTP/2 connection is asked whether it lives. Without it calls fail after a healed partition.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// How long the answer to that may take.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest pause between two attempts to reach a peer.
pub const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// Messages waiting for one peer's link; more are dropped and counted, which the core tolerates.
pub const OUTBOX_MESSAGES_MAX: usize = 4096;

/// Bytes waiting for one peer's link, about; more are dropped and counted.
pub const OUTBOX_BYTES_MAX: usize = 32 << 20;

/// HTTP/2 window of one stream, bytes: a WAN link of 250 ms and 100 Mbit/s stays full.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;

/// HTTP/2 window of one connection, bytes.
pub const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;

// --- the driver

/// Events taken from the mailbox at once.
pub const EVENTS_PER_TURN: usize = 256;

/// Eventual reads that wait, for some milliseconds after the disk failed, for the replica that will serve them; more
/// are refused.
pub const READS_DEFERRED_MAX: usize = 1024;

/// Steps whose effects grow into one group while the disk is busy with the last one; then no more are taken
/// until it is done.
pub const GROUP_EVENTS_MAX: usize = 4096;

/// Bytes of one group's writes, about at most: the step that crosses the bound is still in it.
pub const GROUP_BYTES_MAX: usize = 16 << 20;

/// Rows kept as they were read or written last, bytes, about: some ten thousand of a hundred bytes, which is what most
/// loads write again and again.
pub const WARM_ROWS_BYTES_MAX: usize = 8 << 20;

/// Concurrent reads for the driver, each on a thread of its own. At 2 ms per read, they reach 32,000 reads a second.
pub(crate) const PREFETCH_THREADS_MAX: usize = 64;

/// Scans, pulls and transfers whose pages are prefetched at the same time. A page has about 1 MiB at most, and the other threads
/// stay free for single records.
pub(crate) const PREFETCH_SCANS_MAX: usize = 32;

/// Bytes that are prefetched for one event. Its step reads any further records itself.
pub(crate) const PREFETCH_EVENT_BYTES_MAX: usize = 16 << 20;

/// Prefetched bytes of all waiting events above which an event starts to load only when no earlier event is in its way.
pub(crate) const PREFETCH_AHEAD_BYTES_MAX: usize = 16 << 20;

/// Forwarded requests that may be served before an earlier one that waits for the disk. The core remembers the numbers of the last
/// 4096 requests of each peer, and drops an older request as a duplicate.
pub(crate) const FORWARDS_OVERTAKING_MAX: u64 = 2048;

/// How often a full disk is tried again.
pub const DISK_FULL_RETRY: Duration = Duration::from_secs(1);

/// Bytes of requests waiting for the driver, about; more requests are refused as overloaded. Behind a disk that
/// hangs everything waits, and values are up to a mebibyte.
pub const MAILBOX_REQUEST_BYTES_MAX: usize = 64 << 20;

/// Bytes of peer messages waiting for the driver, about; the links of further ones are not read meanwhile.
pub const MAILBOX_PEER_BYTES_MAX: usize = 64 << 20;

/// What one waiting request or message counts beside its payload, bytes: it bounds their number to 16 384 each.
pub const MAILBOX_EVENT_BYTES: usize = 4096;

/// Groups handed to the commit thread and not yet synced.
pub const GROUPS_IN_FLIGHT_MAX: usize = 2;

/// How often the small sequence file is synced while no vote asks for it.
pub const SEQUENCE_SYNC_INTERVAL: Duration = Duration::from_millis(100);

/// What a Pipe adds to a reply, bytes, at most: its number and the reply's length.
pub const PIPE_REPLY_BYTES: usize = 32;

/// Calls for changes that are open at once; more are refused.
pub const CHANGES_CALLS_MAX: usize = 16_384;

/// Of those so many ask other nodes for shards that this one lacks.
pub const GATHERED_CALLS_MAX: usize = 1024;

/// A node that is asked so waits this long to come as far as the others: a few tips and heartbeats.
pub const GATHERED_WITHIN: Duration = Duration::from_millis(500);

/// So often they read at most, to end at the same times. It takes one round, and one more for a full page or a node that is behind.
pub const GATHERED_ROUNDS: usize = 6;

/// Of all calls so many read the store at once; the others take from a feed, or wait.
pub const CHANGES_READS_MAX: usize = 4;

/// How long one may wait for a change, milliseconds.
pub const CHANGES_WAIT_MAX_MS: u32 = 30_000;

/// How long it waits for this node to have what its cursor names, before the cursor goes back: two heartbeats.
pub const CHANGES_COVERED_WITHIN: Duration = Duration::from_secs(2);

/// Longest cursor, bytes: with the longest name of a row, as text.
pub const CURSOR_BYTES_MAX: usize = 17 * 1024;

/// A stream of server-sent events says something so often, milliseconds: proxies end those that are silent.
pub const EVENTS_WAIT_MS: u32 = 15_000;

/// A reader counts as stalled if a request does not advance its cursor and the cursor is older than this.
pub(crate) const CHANGES_STALLED_AFTER: Duration = Duration::from_secs(60);

/// Resolved times that pass no entry are told to a feed so often.
pub const TIP_IDLE: Duration = Duration::from_millis(100);

/// The newest changes that a feed keeps in memory, bytes.
pub const FEED_TAIL_BYTES: usize = 4 << 20;

/// And in so many pages at most, empty ones too.
pub const FEED_PAGES_MAX: usize = 4096;

/// Who follows one key is woken by the changes of one in so many keys.
pub const FEED_BELLS: usize = 1024;

/// A feed ends when nobody has asked for so long.
pub const FEED_LINGER: Duration = Duration::from_secs(10);

/// Named consumers of a cluster: each node reads all of them again and again, for its metrics.
pub const CONSUMERS_MAX: usize = 256;

/// So often it does.
pub const CONSUMERS_WATCHED_EVERY: Duration = Duration::from_secs(5);

/// Longest name of one, bytes.
pub const CONSUMER_NAME_BYTES_MAX: usize = 64;

/// Its slices, unless it is told.
pub const CONSUMER_SLICES: u32 = 8;

/// And at most: the longest cursors of all of them fit into one value.
pub const CONSUMER_SLICES_MAX: u32 = 32;

/// Attempts at a change, unless it is told: they take about 20 minutes.
pub const CONSUMER_TRIES: u32 = 12;

/// The first pause before a change is tried again, and the longest.
pub const CONSUMER_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(300)];

/// Milliseconds within which a change has to be answered: at least, unless a pull says it, at most.
pub const CONSUMER_ANSWER_MS: [u32; 3] = [1000, 30_000, 600_000];

/// A member holds its slices for so long after it has last saved.
pub const CONSUMER_LEASE: Duration = Duration::from_secs(15);

/// It saves so often while changes are answered.
pub const CONSUMER_SAVED_EVERY: Duration = Duration::from_secs(1);

/// And else so often; it leaves when nobody has pulled for as long.
pub const CONSUMER_RENEWED_EVERY: Duration = Duration::from_secs(5);

/// A slice reads no further page while so many changes are not done. Also the most of one pull, and of one ack.
pub const CONSUMER_OPEN_MAX: usize = 1000;

/// Nor while they take so many bytes.
pub const CONSUMER_OPEN_BYTES: usize = 4 << 20;

/// Changes of a pull that names no number.
pub const PULLED_DEFAULT: u32 = 100;

/// Of the reason of a failure so many bytes are kept.
pub const CONSUMER_WHY_BYTES: usize = 1024;

/// How long a failing change may hold back a slice's position before it is parked. The change history is never shorter than 5 s.
pub const PARKED_AFTER: Duration = Duration::from_secs(2);

/// The size in bytes of the rows that hold a snapshot of parked changes. One change can be larger than the largest value.
pub const PARKED_CHUNK_BYTES: usize = 512 << 10;

/// The deadline for writing all rows of one snapshot.
pub const PARKED_WRITTEN_WITHIN: Duration = Duration::from_secs(30);

/// How often a node looks for snapshots that no consumer needs.
pub const PARKED_SWEPT_EVERY: Duration = Duration::from_secs(10);

/// Dead letters that a slice writes at once.
pub const DEAD_LETTERS_AT_ONCE: usize = 32;

/// How long they live.
pub const DEAD_LETTERS_LIVE: Duration = Duration::from_secs(30 * 86_400);

/// An overlap is rounded down to a multiple of this, and no grant allows a smaller one.
pub const OVERLAP_STEP: u64 = 10;

/// The smallest overlap that is told, unless a grant names another one.
pub const OVERLAP_LEAST: u32 = 50;

/// How often the driver publishes its status.
pub const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// How long an answer waits until the status tells that rows are being compared, as it asked for.
pub const REPAIR_BEGINS_WITHIN: Duration = Duration::from_secs(2);

/// A driver that has published no status for this long does not answer anybody: its thread hangs, or there is no
/// replica to read from. Far above [`STATUS_INTERVAL`]: a long turn is no silence.
pub const STATUS_SILENT_MAX: Duration = Duration::from_secs(3);

/// A disk that has made nothing durable for this long, while the node says heartbeats and so has something to write
/// every second, does not answer: health says that the node takes no writes.
pub const DISK_SILENT_MAX: Duration = Duration::from_secs(5);

/// How often health is brought up to date from the published status.
pub const HEALTH_INTERVAL: Duration = Duration::from_millis(200);

/// How often a node looks whether operators chose other default levels or access rules: so much later they count everywhere at the
/// latest, and what they take to get there.
pub const DEFAULT_LEVELS_INTERVAL: Duration = Duration::from_secs(1);

/// So often in a row they are found older than what the node knows before it looks whether they were lost.
pub const DEFAULT_LEVELS_OLDER: u32 = 5;

/// How often a change of them is tried that others come before.
pub const DEFAULT_LEVEL_ROUNDS: usize = 5;

/// How long open requests may take when the node stops; then they are cut off.
pub const DRAIN_WITHIN: Duration = Duration::from_secs(5);

/// How often a node looks whether its store's files are to be merged.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(60);

/// They are merged when at least so much was written since the last time: a start reads what was deleted until then.
pub const MAINTAIN_FROM_BYTES: u64 = 256 << 10;

/// And when less than this was written since the last look: a merge then takes little away from clients.
pub const QUIET_BYTES: u64 = 16 << 20;

// --- the cluster

/// Nodes a topology may name.
pub const NODES_MAX: usize = 1024;

/// Keyspaces a topology may name.
pub const KEYSPACES_MAX: usize = 256;

/// Bytes of a topology file that is applied, with the values that are set on top of it.
pub const TOPOLOGY_BYTES_MAX: usize = 1 << 20;

/// Shards that one change of the topology adds: every node makes them in one turn.
pub const SHARDS_ADDED_MAX: usize = 16_384;

/// Values that one change of the topology sets.
pub const TOPOLOGY_VALUES_MAX: usize = 4096;

/// A node that waits to join is listed for so long after it said so last.
pub const JOINING_KEPT_FOR: Duration = Duration::from_secs(10);

/// For so long a node tries to have a change of the topology decided.
pub const APPLY_WITHIN: Duration = Duration::from_secs(8);

/// For so long the data of a dropped keyspace is kept: a file that lacked it by mistake is noticed by then.
pub const DROPPED_KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// How often a node looks whether that time is over.
pub const DROPPED_LOOK_EVERY: Duration = Duration::from_secs(60);

/// Shards of one keyspace.
pub const SHARDS_MAX: u16 = 4096;

/// Late writes of an evicted region that are merged in at once.
pub const LATE_ROWS_AT_ONCE: usize = 64;

/// Rows of an outdated store that are looked at in a row, for late ones. Takes well below a second: a node that stops waits for it.
pub const LATE_ROWS_LOOKED: usize = 20_000;

/// After what time an outdated store that can not be read is tried again.
pub const LATE_STORE_RETRY: Duration = Duration::from_secs(10);

/// After what time one is tried again that can not come in now.
pub const LATE_ROWS_RETRY: Duration = Duration::from_secs(1);

/// How long it may take until a node shows that it gave a region up.
pub const EVICTED_WITHIN: Duration = Duration::from_secs(2);

/// How long the command of a key provider may take: a cloud's key service answers in far less, retries included.
pub const PROVIDER_WITHIN: Duration = hansa_backup::provider::PROVIDER_WITHIN;

/// What a key provider may answer, bytes. A wrapped key takes some hundred.
pub const WRAPPED_BYTES_MAX: u64 = hansa_backup::provider::WRAPPED_BYTES_MAX;

/// Data keys of one node. Each rotation adds one for each keyspace, and only a start drops those that are not needed.
pub const DATA_KEYS_MAX: usize = 16_384;

/// How often a node that encrypts its store looks whether its keys were rotated.
pub const ROTATION_LOOKED_AT: Duration = Duration::from_secs(1);

/// The access rules as JSON, bytes: some 1500 users with a token each. They are one register, which every node reads.
pub const ACCESS_BYTES_MAX: usize = 256 << 10;

/// Roles in them.
pub const ROLES_MAX: usize = 256;

/// Grants of one role: a request is held against all grants of its user.
pub const GRANTS_MAX: usize = 64;

/// Tokens of one user: enough to replace them one after the other.
pub const TOKENS_MAX: usize = 8;

/// The shortest `offline` of a user. A node confirms the rules once a second at most, and that takes a round trip.
pub const OFFLINE_MIN: Duration = Duration::from_secs(5);

/// Where a user has `offline`, a node has a majority confirm the rules so often at least.
pub const CONFIRM_EVERY: Duration = Duration::from_secs(10);

/// So much of a user's rate may be used at once.
pub const RATE_BURST: Duration = Duration::from_secs(1);

/// How often counted requests are written into the audit log. Those of so long are missing after a kill.
pub const AUDIT_INTERVAL: Duration = Duration::from_secs(10);

/// How often a node writes down where its neighbours' audit logs end.
pub const WITNESS_INTERVAL: Duration = Duration::from_secs(60);

/// Combinations of user, region, call, keyspace and outcome that are counted apart in one interval; further ones are `others`.
pub const AUDIT_COUNTS_MAX: usize = 4096;

/// A file of the audit log is closed above so many bytes.
pub const AUDIT_FILE_BYTES: u64 = 64 << 20;

/// Files of the audit log that are kept: 4 GiB.
pub const AUDIT_FILES_MAX: usize = 64;

/// For so long a node remembers the key of a data subject, and an erasure waits.
pub const SUBJECT_KEY_LEASE: Duration = Duration::from_secs(5);

/// Keys of data subjects that a node remembers.
pub const SUBJECT_KEYS_MAX: usize = 65_536;

/// Records of one family that are counted of a keyspace that must not be here: one is too many.
pub const FOREIGN_RECORDS_COUNTED: u64 = 1000;

/// How often a node that refuses users because it does not know the access rules asks a majority for them.
pub const ACCESS_ASKED_EVERY: Duration = Duration::from_millis(200);

/// For so long a request waits for that, where the answer is about to come.
pub const ACCESS_AWAITED: Duration = Duration::from_secs(2);

/// Rows of one reply whose subjects' keys are looked up side by side.
pub const SUBJECTS_AT_ONCE: usize = 128;
