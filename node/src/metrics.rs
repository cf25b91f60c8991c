//! Prometheus metrics. Each node has its own registry, so that several nodes can run in one process.
//!
//! [`METRICS`] is the complete catalog, from which `docs/reference/metrics.md` is generated. Names start with `hansa_`
//! and end in their unit, and every series has the labels `region` and `node`. A label never contains a key, a value or
//! any other string that a client chose.
//!
//! # Reading order
//!
//! 1. This file: the catalog and the registry.
//! 2. `metrics/peers.rs`: series for each peer.
//! 3. `metrics/streams.rs`: change streams and consumers.
//! 4. `metrics/security.rs`: access rules, residency, data keys and the audit log.
//! 5. `metrics/http.rs`: the `/metrics` and `/healthz` endpoints.
//! 6. `metrics/verification.rs`: the progress of the scrub and of repair.
//! 7. `metrics/operations.rs`: client requests and their latency.
//! 8. `metrics/keyspaces.rs`: the series of each keyspace, which end when the keyspace is purged.
//! 9. `metrics/sites.rs`: the edge sites of a hub, and the link of a site.
//! 10. `metrics/transactions.rs`: transactions and their recovery.
//! 11. `metrics/indexes.rs`: the backfill and the checks of indexes.
//! 12. `metrics/links.rs`: the load of the links to peers.

mod http;
mod indexes;
mod keyspaces;
mod links;
mod operations;
mod peers;
mod recent;
mod security;
mod sites;
mod slow_syncs;
mod streams;
mod transactions;
pub(crate) mod verification;

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hansa_certs::chain::Validity;
use hansa_consistency::effect::Note;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::Status;
use prometheus_client::encoding::{EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry, Unit};

use crate::driver::{Condition, GroupStats, Observer, ReadStats};
use crate::limits::RENEW_BEFORE;
use crate::lock::lock;
use crate::settings::{LiveNames, Names};

pub(crate) use self::http::{Health, pages};
use self::indexes::IndexMetrics;
pub(crate) use self::indexes::UniqueFigures;
use self::keyspaces::KeyspaceSeries;
use self::links::LinkMetrics;
pub(crate) use self::links::{LinkLoad, LinkMeter};
use self::operations::UsedSeries;
use self::recent::RecentDurations;
pub(crate) use self::security::{Crossing, SecurityMetrics};
use self::sites::SiteMetrics;
use self::streams::StreamMetrics;
use self::streams::WAITS;
use self::transactions::TransactionMetrics;
use self::verification::VerificationMetrics;

/// One metric in the catalog.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Described {
    /// The name as Prometheus shows it, without the suffixes of histograms.
    pub name: &'static str,
    /// `counter`, `gauge` or `histogram`.
    pub kind: &'static str,
    /// The unit of the values.
    pub unit: &'static str,
    /// The labels in addition to `region` and `node`.
    pub labels: &'static str,
    /// The description.
    pub help: &'static str,
}

const fn row(
    name: &'static str,
    kind: &'static str,
    unit: &'static str,
    labels: &'static str,
    help: &'static str,
) -> Described {
    Described {
        name,
        kind,
        unit,
        labels,
        help,
    }
}

/// Every metric of a node.
#[rustfmt::skip]
pub const METRICS: &[Described] = &[
    row("hansa_operations_total", "counter", "requests", "keyspace, command, level, outcome", "Requests completed. The outcome label is ok or the error reason"),
    row("hansa_operation_seconds", "histogram", "seconds", "keyspace, command, level", "Latency of successful requests, from arrival to reply. Excludes failed requests, change stream reads and consumer pulls"),
    row("hansa_changes_waiting", "gauge", "requests", "", "Change stream requests that are currently open"),
    row("hansa_changes_told_total", "counter", "changes", "", "Changes and rows sent in change stream replies"),
    row("hansa_history_seconds", "gauge", "seconds", "", "How far back the change history is complete, for the keyspace with the shortest history. Never exceeds the history setting"),
    row("hansa_stable_behind_seconds", "gauge", "seconds", "", "How far the stable level is behind at this node, in the keyspace in which it is slowest"),
    row("hansa_consumer_lag_seconds", "gauge", "seconds", "consumer", "Age of the oldest change that the consumer has not finished processing. Every node reports the same value"),
    row("hansa_consumer_dead_total", "counter", "changes", "consumer", "Changes that the consumer wrote as dead letters. Every node reports the same value"),
    row("hansa_pipes", "gauge", "streams", "", "Pipe streams (pipelined client requests) that are currently open"),
    row("hansa_request_memory_bytes", "gauge", "bytes", "", "Memory that is charged to the budget for client requests and replies in flight"),
    row("hansa_request_memory_rejections_total", "counter", "requests", "", "Requests that were rejected because that budget, or the caller's share of it, was used up"),
    row("hansa_connections", "gauge", "connections", "listener", "Open incoming connections. The listener label is clients, peers or metrics"),
    row("hansa_connections_refused_total", "counter", "connections", "listener", "Connections closed because the listener had reached its connection limit"),
    row("hansa_handshakes_total", "counter", "connections", "listener, outcome", "Incoming connections on a node that has certificates. The outcome label is tls, plain or failed"),
    row("hansa_plain_connections", "gauge", "connections", "listener", "Open connections that have full access without a certificate because the plain setting is accept"),
    row("hansa_certificate_expires_seconds", "gauge", "unix time", "", "Earliest expiry time in this node's certificate chain, including the certificate authority, as a Unix timestamp, or 0 if the node has no certificate"),
    row("hansa_access_version", "gauge", "version", "", "Version of the access rules that this node enforces. 0 if there are no rules, and -1 while the node rejects users because it has not learned the rules"),
    row("hansa_access_age_seconds", "gauge", "seconds", "", "Time since a majority last confirmed the access rules, or -1 if they were never confirmed. The node checks regularly only if a user has an offline limit"),
    row("hansa_audit_failures_total", "counter", "failures", "", "Failed writes to the audit log"),
    row("hansa_oldest_data_key_seconds", "gauge", "unix time", "", "Creation time of the oldest data key that may still encrypt records, as a Unix timestamp, or 0 if there are no data keys"),
    row("hansa_residency_sent_bytes_total", "counter", "bytes", "keyspace, peer_region", "Bytes sent to peers in messages about rows of a keyspace with restricted residency"),
    row("hansa_residency_refused_total", "counter", "messages", "keyspace, peer_region", "Messages dropped because they were addressed to, or came from, a region that is not allowed to hold the keyspace"),
    row("hansa_groups_total", "counter", "groups", "", "Group commits. Each group commit writes one atomic batch to the store and syncs it"),
    row("hansa_group_events_total", "counter", "events", "", "Events (requests, peer messages and timers) whose effects were included in group commits"),
    row("hansa_group_writes_total", "counter", "writes", "", "Store writes (puts and deletes) included in group commits"),
    row("hansa_group_written_bytes_total", "counter", "bytes", "", "Bytes of keys and values written by group commits"),
    row("hansa_group_seconds", "histogram", "seconds", "", "Time to write and sync one group commit"),
    row("hansa_driver_reads_total", "counter", "reads", "", "Store reads on the driver thread. The driver reads the store itself while reads are fast, and when a prefetch did not cover a record"),
    row("hansa_driver_blocking_reads_total", "counter", "reads", "", "Store reads on the driver thread that took so long that they probably waited for the disk. Each one delays all requests, votes and heartbeats"),
    row("hansa_prefetch_reads_total", "counter", "reads", "", "Store reads that the prefetch pool made for the driver. A page of a scan counts as one read"),
    row("hansa_syncs_total", "counter", "syncs", "file", "Disk syncs. The file label is store or sequence"),
    row("hansa_sequence_sync_seconds", "histogram", "seconds", "", "Time to sync the store sequence file, which a node does before it sends a vote"),
    row("hansa_notes_total", "counter", "events", "note", "Internal replication and consensus events, such as rejected ballots or repaired rows. The note label names the event"),
    row("hansa_conflicts_total", "counter", "values", "keyspace", "Register values that lost to a concurrent write, as detected by this node"),
    row("hansa_store_bytes", "gauge", "bytes", "", "Disk space used by the store"),
    row("hansa_disk_condition", "gauge", "0 or 1", "condition", "Disk state: 1 for the current state and 0 for the others. The condition label is serving, disk_full or disk_failed"),
    row("hansa_standing", "gauge", "0 or 1", "standing", "Node state: 1 for the current state and 0 for the others. The standing label is asking (checking its data with its peers after startup), voting (healthy) or lost (recovering lost data)"),
    row("hansa_writable", "gauge", "0 or 1", "", "1 if the node's state allows writes. 0 if the node has lost its data, was removed from the cluster, or wrote data while its clock was too far ahead"),
    row("hansa_clock_off_seconds", "gauge", "seconds", "", "Offset of this node's wall clock from the clocks of a majority of regions: positive if ahead, negative if behind, and 0 if no such majority is known"),
    row("hansa_strong_available", "gauge", "0 or 1", "", "1 if this node can reach a quorum for every shard, so that strong operations are available, otherwise 0"),
    row("hansa_format_written", "gauge", "format", "", "Stored format of new records: the newest format that all nodes can read, limited by the format_max setting"),
    row("hansa_topology_epoch", "gauge", "epoch", "", "Epoch of the topology that this node uses"),
    row("hansa_configuration_version", "gauge", "version", "", "Version of the cluster configuration that this node uses, or 0 while it uses its topology file"),
    row("hansa_topology_drift", "gauge", "differences", "", "Number of differences between the topology file that this node started with and the cluster configuration"),
    row("hansa_move_stage", "gauge", "stage", "", "Stage of the rebalancing in progress: 1 for learning, 2 for joint, 3 for moved, and 0 if there is no rebalancing"),
    row("hansa_move_shards_left", "gauge", "shards", "", "Shards for which this node still has to receive data in the current rebalancing stage"),
    row("hansa_open_requests", "gauge", "requests", "", "Requests in progress on this node"),
    row("hansa_sessions_waiting", "gauge", "requests", "", "Session-level requests that are waiting for replication to catch up with their session token"),
    row("hansa_unsettled_rows", "gauge", "rows", "", "Rows with a strong write that this node has accepted but does not yet know to be committed"),
    row("hansa_ended_logs", "gauge", "logs", "", "Closed replication logs listed in format 1 membership records: one for each shard that a closed node wrote to, and more after disk losses"),
    row("hansa_entries_applied", "gauge", "entries", "", "Replication log entries from all nodes that this node has applied"),
    row("hansa_peer_reachable", "gauge", "0 or 1", "peer, peer_region", "1 if messages get through to and from the peer, otherwise 0"),
    row("hansa_peer_link_up", "gauge", "0 or 1", "peer, peer_region", "1 if this node's outgoing stream to the peer is connected, otherwise 0"),
    row("hansa_peer_rtt_seconds", "gauge", "seconds", "peer, peer_region", "Round-trip time to the peer, or -1 before the first measurement"),
    row("hansa_peer_staleness_seconds", "gauge", "seconds", "peer, peer_region", "Replication lag: this node has all writes that the peer had this many seconds ago. -1 if the node has never heard from the peer"),
    row("hansa_peer_messages_total", "counter", "messages", "peer, peer_region, direction, kind", "Messages exchanged with the peer, by message kind. The direction label is sent, received, dropped (the link was down or full) or oversized (too large to send)"),
    row("hansa_peer_bytes_total", "counter", "bytes", "peer, peer_region, direction", "Encoded size of the messages exchanged with the peer. The direction label has the same values as in hansa_peer_messages_total"),
    row("hansa_peer_class_bytes_total", "counter", "bytes", "peer, peer_region, class", "Bytes sent to the peer. The class label is urgent (heartbeats, and votes, requests and replies of up to 4 KiB), value (larger ones) or bulk (log entries, copies of shards and repair)"),
    row("hansa_peer_keyspace_bytes_total", "counter", "bytes", "keyspace, peer_region", "Bytes sent to the peers in a region, in messages about a keyspace. A message about several keyspaces counts for the first"),
    row("hansa_peer_queue_seconds", "gauge", "seconds", "peer, peer_region, class", "Time that messages to the peer wait for the link: the median, over the last 5 seconds, of each second's longest wait"),
    row("hansa_peer_saturated", "gauge", "0 or 1", "peer, peer_region", "1 if requests have exceeded the capacity of the link to the peer in most of the last 5 seconds. 0 if only bulk data fills the link"),
    row("hansa_peer_shards_behind", "gauge", "shards", "peer, peer_region", "Shards in which this node is missing log entries that the peer has announced"),
    row("hansa_damaged_rows", "gauge", "rows", "", "Rows that are damaged on this node and are waiting to be repaired from a peer"),
    row("hansa_repair_rows_total", "counter", "rows", "peer, peer_region", "Rows on this node that were missing or out of date and were repaired from the peer"),
    row("hansa_repair_bytes_total", "counter", "bytes", "peer, peer_region", "Bytes exchanged with the peer to find and repair rows that differ"),
    row("hansa_changes_stalled_total", "counter", "requests", "keyspace, level", "Change stream requests that did not advance a cursor older than 60 seconds, or that made a watch restart as soon as it had started"),
    row("hansa_consumer_position_lag_seconds", "gauge", "seconds", "consumer", "How much change history the consumer needs: its lag without the parked changes. Every node reports the same value"),
    row("hansa_lost_keyspaces", "gauge", "keyspaces", "", "Keyspaces that this node could not recover after a data loss, because it was their only voting replica"),
    row("hansa_scrub_bytes_total", "counter", "bytes", "", "Bytes of keys and values that the background scrub has verified"),
    row("hansa_scrub_progress", "gauge", "0 to 1", "", "Estimated part of the current scrub pass that is done. 1 between passes"),
    row("hansa_scrub_completed_seconds", "gauge", "unix time", "", "End of the last complete verification of the store, as a Unix timestamp, or 0 if none is known"),
    row("hansa_store_damaged", "gauge", "0 or 1", "", "1 if the store has damage that repair cannot fix, and the node has not healed itself yet, otherwise 0"),
    row("hansa_repair_progress", "gauge", "0 to 1", "", "Part of the shards that the current repair has compared with peers. 1 between repairs"),
    row("hansa_repair_age_seconds", "gauge", "seconds", "", "Time since the last repair of all rows ended, or -1 if none has ended since startup"),
    row("hansa_store_healed", "gauge", "directories", "", "Times that the node has replaced damaged files, counted by the damaged-* directories that it still has"),
    row("hansa_site_contact_age_seconds", "gauge", "seconds", "site", "At a hub, the time since the last accepted contact of an edge site. Absent until the site's first contact"),
    row("hansa_site_rejections_total", "counter", "uploads", "site, reason", "At a hub, the uploads of an edge site that this node rejected, by error reason. A series ends an hour after its last rejection"),
    row("hansa_hub_state", "gauge", "0 or 1", "state", "At an edge site, the state of the link to the hub: 1 for the current state and 0 for the others. The state label is connecting, online, offline, rejected or diverged"),
    row("hansa_hub_lag_seconds", "gauge", "seconds", "", "At an edge site, the time since the slowest download had last caught up with the hub. An idle link reports up to 20 seconds"),
    row("hansa_hub_unsent_bytes", "gauge", "bytes", "", "At an edge site, the size of the writes that the hub has not acknowledged yet"),
    row("hansa_hub_backlog_limit_bytes", "gauge", "bytes", "", "At an edge site, the size of unsent writes at which the site rejects writes with BACKLOG_FULL"),
    row("hansa_hub_link_errors", "gauge", "keyspaces", "", "At an edge site, the linked keyspaces whose downloads or uploads fail although the hub answers"),
    row("hansa_batch_write_items_total", "counter", "items", "outcome", "Items of the batch writes that this node has run. The outcome label is ok or the error reason"),
    row("hansa_transactions_total", "counter", "transactions", "outcome", "Valid transactions that this node coordinated. The outcome label is committed, replayed (a retry of a committed transaction) or the error reason"),
    row("hansa_transaction_attempts_total", "counter", "attempts", "", "Attempts of transactions to lock their rows. Without contention, a transaction makes one attempt if it writes, and otherwise none"),
    row("hansa_transaction_recoveries_total", "counter", "recoveries", "outcome", "Recoveries of transactions whose coordinator did not unlock their rows in time. The outcome label is committed, released (aborted or already complete) or failed"),
    row("hansa_transaction_intents", "gauge", "intents", "", "Locks of unfinished transactions that this node stores"),
    row("hansa_index_incomplete_shards", "gauge", "shards", "keyspace, index", "Shards on this node whose existing rows are not all indexed yet. The index is ready on this node at 0"),
    row("hansa_index_backfilled_rows_total", "counter", "rows", "keyspace, index", "Existing rows that this node has read to build an index"),
    row("hansa_index_duplicates", "gauge", "rows", "keyspace, index", "Duplicates that the latest check of a unique index has found. 0 until that check has ended"),
    row("hansa_index_checking", "gauge", "0 or 1", "keyspace, index", "1 while the check of a unique index for duplicates is waiting or running"),
    row("hansa_index_unchecked_rows", "gauge", "rows", "keyspace, index", "Rows that have reached this node without passing through a unique index of their keyspace, and wait for a check"),
    row("hansa_move_copied_bytes", "gauge", "bytes", "", "Rows and change history that this node has copied for the current rebalancing since it started"),
    row("hansa_time_lead_seconds", "gauge", "seconds", "", "How far cluster time is ahead of the clocks of a majority of regions. It is negative if those clocks have jumped ahead and the cluster has not followed"),
    row("hansa_consumer_late_total", "counter", "deliveries", "consumer", "Deliveries that the consumer's workers did not acknowledge in time. Every node reports the same value"),
];

/// The direction of a peer message, or the reason why it was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Direction {
    /// Written to a link.
    Sent,
    /// Read from a link.
    Received,
    /// Dropped because the link was down or its queue was full.
    Dropped,
    /// Dropped because it exceeded the size limit.
    Oversized,
}

impl Direction {
    /// The label's value.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Direction::Sent => "sent",
            Direction::Received => "received",
            Direction::Dropped => "dropped",
            Direction::Oversized => "oversized",
        }
    }
}

/// A label value that is cheap to clone, for counting requests.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
enum Word {
    Fixed(&'static str),
    Shared(Arc<str>),
}

impl EncodeLabelValue for Word {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> fmt::Result {
        match self {
            Word::Fixed(word) => encoder.write_str(word),
            Word::Shared(word) => encoder.write_str(word),
        }
    }
}

type Words<const N: usize> = [(&'static str, Word); N];
type Labels<const N: usize> = [(&'static str, &'static str); N];
type PeerLabels = Vec<(&'static str, String)>;
type Seconds = Gauge<f64, AtomicU64>;

/// The labels that identify a peer.
fn peer_labels(names: &Names, peer: NodeId) -> PeerLabels {
    let region = names.node_names(peer).map(|node| node.region);
    let region = region.map_or("?", |region| names.region_name(region));
    vec![
        ("peer", names.node_name(peer).to_owned()),
        ("peer_region", region.to_owned()),
    ]
}

/// Registers a metric under its name in [`METRICS`].
fn put<M: Metric + Clone>(registry: &mut Registry, name: &'static str, metric: &M) {
    let described = METRICS.iter().find(|row| row.name == name);
    // The reference page is generated from the table, so every registered metric needs a row.
    debug_assert!(described.is_some(), "{name} is missing from METRICS");
    let help = described.map_or("", |row| row.help);
    // The encoder appends the unit to the name, and `_total` to counters.
    let bare = name.strip_suffix("_total").unwrap_or(name);
    let (bare, unit) = match (bare.strip_suffix("_seconds"), bare.strip_suffix("_bytes")) {
        (Some(bare), _) => (bare, Some(Unit::Seconds)),
        (_, Some(bare)) => (bare, Some(Unit::Bytes)),
        _ => (bare, None),
    };
    match unit {
        Some(unit) => registry.register_with_unit(bare, help, unit, metric.clone()),
        None => registry.register(bare, help, metric.clone()),
    }
}

/// Latency buckets from 100 us to 13 s. There are four per decade, and ten per decade from 1 ms to 1 s, the range of round trips
/// between regions. Medians in that range are accurate to about an eighth.
fn latency() -> Histogram {
    Histogram::new([
        0.0001, 0.000_18, 0.000_32, 0.000_56, 0.001, 0.001_26, 0.001_58, 0.002, 0.0025, 0.0032,
        0.004, 0.005, 0.0063, 0.0079, 0.01, 0.0126, 0.0158, 0.02, 0.025, 0.032, 0.04, 0.05, 0.063,
        0.079, 0.1, 0.126, 0.158, 0.2, 0.25, 0.32, 0.4, 0.5, 0.63, 0.79, 1.0, 1.8, 3.2, 5.6, 13.0,
    ])
}

/// Measures the time since the disk last made a write durable. A node sends a heartbeat to each connected peer at least once a second,
/// and before that it writes and syncs an upper bound of its clock. While any link is up, a working disk therefore syncs continually.
#[derive(Debug)]
struct DiskWaitTimer {
    links: BTreeSet<NodeId>,
    since: Instant,
}

impl DiskWaitTimer {
    fn link(&mut self, peer: NodeId, up: bool, now: Instant) {
        if self.links.is_empty() {
            self.since = now;
        }
        match up {
            true => self.links.insert(peer),
            false => self.links.remove(&peer),
        };
    }

    fn silent_for(&self, now: Instant) -> Duration {
        match self.links.is_empty() {
            true => Duration::ZERO,
            false => now.saturating_duration_since(self.since),
        }
    }
}

/// The counters for the messages to or from one peer. They are cached, because looking them up by label costs more than all other work on
/// a small message.
pub(crate) struct Traffic {
    bytes: Counter,
    messages: Family<PeerLabels, Counter>,
    /// The counters for the few kinds of messages seen so far.
    kinds: Vec<(&'static str, Counter)>,
    all_kinds: peers::Kinds,
    /// All labels except the kind.
    labels: PeerLabels,
}

impl Traffic {
    /// Counts the bytes of a frame whose messages are counted separately.
    pub(crate) fn count_bytes(&self, bytes: usize) {
        self.bytes.inc_by(bytes as u64);
    }

    /// Counts a message of this kind. `bytes` is its encoded length.
    pub(crate) fn count(&mut self, kind: &'static str, bytes: usize) {
        self.bytes.inc_by(bytes as u64);
        if let Some((_, seen)) = self.kinds.iter().find(|(of, _)| *of == kind) {
            seen.inc();
            return;
        }
        let mut labels = self.labels.clone();
        labels.push(("kind", kind.to_owned()));
        let counter = self.messages.get_or_create(&labels).clone();
        counter.inc();
        self.kinds.push((kind, counter));
        self.all_kinds.insert(kind);
    }
}

/// One node's metrics. Every method is cheap and never blocks for long.
pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) security: SecurityMetrics,
    pub(crate) sites: SiteMetrics,
    pub(crate) streams: StreamMetrics,
    batch_write_items: Family<Labels<1>, Counter>,
    pub(crate) transactions: TransactionMetrics,
    pub(crate) indexes: IndexMetrics,
    names: LiveNames,
    disk_timer: Mutex<DiskWaitTimer>,
    keyspaces: KeyspaceSeries,
    topology_epoch: Gauge,
    configuration_version: Gauge,
    topology_drift: Gauge,
    move_stage: Gauge,
    move_shards_left: Gauge,
    move_copied_bytes: Gauge,
    pub(crate) lost_keyspaces: Gauge,
    store_bytes: Gauge,
    operations: Family<Words<4>, Counter>,
    operation_seconds: Family<Words<3>, Histogram, fn() -> Histogram>,
    /// The series of requests that name an unknown keyspace.
    unknown_keyspace: UsedSeries,
    pipes: Gauge,
    pub(crate) request_memory: Gauge,
    pub(crate) memory_rejections: Counter,
    connections: Family<Labels<1>, Gauge>,
    connections_refused: Family<Labels<1>, Counter>,
    handshakes: Family<Labels<2>, Counter>,
    plain_connections: Family<Labels<1>, Gauge>,
    certificate_expires: Gauge,
    /// Whether `certificate_expires` is the expiry of a certificate authority.
    authority_expires_first: AtomicBool,
    groups: Counter,
    group_events: Counter,
    group_writes: Counter,
    group_bytes: Counter,
    group_seconds: Histogram,
    recent_syncs: RecentDurations,
    slow_syncs: Mutex<slow_syncs::SlowSyncs>,
    /// The number of times that a peer link has gone up or down.
    link_changes: Counter,
    driver_reads: Counter,
    driver_blocking_reads: Counter,
    prefetch_reads: Counter,
    syncs: Family<Labels<1>, Counter>,
    sequence_seconds: Histogram,
    notes: Family<Labels<1>, Counter>,
    conflicts: Family<Words<1>, Counter>,
    condition: Family<Labels<1>, Gauge>,
    standing: Family<Labels<1>, Gauge>,
    writable: Gauge,
    clock_off: Seconds,
    time_lead: Seconds,
    strong_available: Gauge,
    format_written: Gauge,
    open_requests: Gauge,
    sessions_waiting: Gauge,
    unsettled: Gauge,
    ended_logs: Gauge,
    entries_applied: Gauge,
    reachable: Family<PeerLabels, Gauge>,
    link_up: Family<PeerLabels, Gauge>,
    rtt: Family<PeerLabels, Seconds>,
    staleness: Family<PeerLabels, Seconds>,
    messages: Family<PeerLabels, Counter>,
    bytes: Family<PeerLabels, Counter>,
    behind: Family<PeerLabels, Gauge>,
    message_kinds: peers::Kinds,
    links: LinkMetrics,
    damaged_rows: Gauge,
    pub(crate) verification: VerificationMetrics,
    repair_rows: Family<PeerLabels, Counter>,
    repair_bytes: Family<PeerLabels, Counter>,
}

/// Creates an empty registry that labels all series with `node` and its region.
fn registry_of(names: &Names, node: NodeId) -> Registry {
    let region = names.node_names(node).map(|node| node.region);
    let region = region.map_or("?", |region| names.region_name(region));
    let labels = [
        ("region", region.to_owned()),
        ("node", names.node_name(node).to_owned()),
    ];
    let labels = labels.map(|(name, value)| (name.into(), value.into()));
    Registry::with_labels(labels.into_iter())
}

impl Metrics {
    /// Creates the metrics of `node` with their initial values. The labels of peers follow the current topology.
    pub(crate) fn new(live: impl Into<LiveNames>, node: NodeId) -> Metrics {
        let live = live.into();
        let names = live.get();
        let mut metrics = Metrics {
            registry: registry_of(&names, node),
            security: SecurityMetrics::default(),
            sites: SiteMetrics::default(),
            keyspaces: KeyspaceSeries::default(),
            topology_epoch: Gauge::default(),
            configuration_version: Gauge::default(),
            topology_drift: Gauge::default(),
            move_stage: Gauge::default(),
            move_shards_left: Gauge::default(),
            move_copied_bytes: Gauge::default(),
            lost_keyspaces: Gauge::default(),
            store_bytes: Gauge::default(),
            names: live,
            disk_timer: Mutex::new(DiskWaitTimer {
                links: BTreeSet::new(),
                since: Instant::now(),
            }),
            operations: Family::default(),
            operation_seconds: Family::new_with_constructor(latency),
            streams: StreamMetrics::default(),
            batch_write_items: Family::default(),
            transactions: TransactionMetrics::default(),
            indexes: IndexMetrics::default(),
            unknown_keyspace: UsedSeries::default(),
            pipes: Gauge::default(),
            request_memory: Gauge::default(),
            memory_rejections: Counter::default(),
            connections: Family::default(),
            connections_refused: Family::default(),
            handshakes: Family::default(),
            plain_connections: Family::default(),
            certificate_expires: Gauge::default(),
            authority_expires_first: AtomicBool::new(false),
            groups: Counter::default(),
            group_events: Counter::default(),
            group_writes: Counter::default(),
            group_bytes: Counter::default(),
            group_seconds: latency(),
            recent_syncs: RecentDurations::default(),
            slow_syncs: Mutex::default(),
            link_changes: Counter::default(),
            driver_reads: Counter::default(),
            driver_blocking_reads: Counter::default(),
            prefetch_reads: Counter::default(),
            syncs: Family::default(),
            sequence_seconds: latency(),
            notes: Family::default(),
            conflicts: Family::default(),
            condition: Family::default(),
            standing: Family::default(),
            writable: Gauge::default(),
            clock_off: Seconds::default(),
            time_lead: Seconds::default(),
            strong_available: Gauge::default(),
            format_written: Gauge::default(),
            open_requests: Gauge::default(),
            sessions_waiting: Gauge::default(),
            unsettled: Gauge::default(),
            ended_logs: Gauge::default(),
            entries_applied: Gauge::default(),
            reachable: Family::default(),
            link_up: Family::default(),
            rtt: Family::default(),
            staleness: Family::default(),
            messages: Family::default(),
            message_kinds: peers::Kinds::default(),
            links: LinkMetrics::default(),
            bytes: Family::default(),
            behind: Family::default(),
            damaged_rows: Gauge::default(),
            verification: VerificationMetrics::default(),
            repair_rows: Family::default(),
            repair_bytes: Family::default(),
        };
        metrics.register();
        metrics.goes_by(&names, 0);
        metrics.condition(&Condition::Serving);
        for note in Note::ALL {
            drop(metrics.notes.get_or_create(&[("note", note.name())]));
        }
        metrics
    }

    fn register(&mut self) {
        let registry = &mut self.registry;
        self.security.register(registry);
        self.sites.register(registry);
        put(registry, "hansa_operations_total", &self.operations);
        put(registry, "hansa_operation_seconds", &self.operation_seconds);
        self.streams.register(registry);
        put(
            registry,
            "hansa_batch_write_items_total",
            &self.batch_write_items,
        );
        self.transactions.register(registry);
        self.indexes.register(registry);
        self.verification.register(registry);
        self.links.register(registry);
        put(registry, "hansa_pipes", &self.pipes);
        put(registry, "hansa_request_memory_bytes", &self.request_memory);
        put(
            registry,
            "hansa_request_memory_rejections_total",
            &self.memory_rejections,
        );
        put(registry, "hansa_connections", &self.connections);
        put(
            registry,
            "hansa_connections_refused_total",
            &self.connections_refused,
        );
        put(registry, "hansa_handshakes_total", &self.handshakes);
        put(registry, "hansa_plain_connections", &self.plain_connections);
        put(
            registry,
            "hansa_certificate_expires_seconds",
            &self.certificate_expires,
        );
        put(registry, "hansa_groups_total", &self.groups);
        put(registry, "hansa_group_events_total", &self.group_events);
        put(registry, "hansa_group_writes_total", &self.group_writes);
        put(
            registry,
            "hansa_group_written_bytes_total",
            &self.group_bytes,
        );
        put(registry, "hansa_group_seconds", &self.group_seconds);
        put(registry, "hansa_driver_reads_total", &self.driver_reads);
        put(
            registry,
            "hansa_driver_blocking_reads_total",
            &self.driver_blocking_reads,
        );
        put(registry, "hansa_prefetch_reads_total", &self.prefetch_reads);
        put(registry, "hansa_syncs_total", &self.syncs);
        put(
            registry,
            "hansa_sequence_sync_seconds",
            &self.sequence_seconds,
        );
        put(registry, "hansa_notes_total", &self.notes);
        put(registry, "hansa_conflicts_total", &self.conflicts);
        put(registry, "hansa_store_bytes", &self.store_bytes);
        put(registry, "hansa_disk_condition", &self.condition);
        put(registry, "hansa_standing", &self.standing);
        put(registry, "hansa_writable", &self.writable);
        put(registry, "hansa_clock_off_seconds", &self.clock_off);
        put(registry, "hansa_time_lead_seconds", &self.time_lead);
        put(registry, "hansa_strong_available", &self.strong_available);
        put(registry, "hansa_format_written", &self.format_written);
        put(registry, "hansa_topology_epoch", &self.topology_epoch);
        put(
            registry,
            "hansa_configuration_version",
            &self.configuration_version,
        );
        put(registry, "hansa_topology_drift", &self.topology_drift);
        put(registry, "hansa_move_stage", &self.move_stage);
        put(registry, "hansa_move_shards_left", &self.move_shards_left);
        put(registry, "hansa_move_copied_bytes", &self.move_copied_bytes);
        put(registry, "hansa_lost_keyspaces", &self.lost_keyspaces);
        put(registry, "hansa_open_requests", &self.open_requests);
        put(registry, "hansa_sessions_waiting", &self.sessions_waiting);
        put(registry, "hansa_unsettled_rows", &self.unsettled);
        put(registry, "hansa_ended_logs", &self.ended_logs);
        put(registry, "hansa_entries_applied", &self.entries_applied);
        put(registry, "hansa_peer_reachable", &self.reachable);
        put(registry, "hansa_peer_link_up", &self.link_up);
        put(registry, "hansa_peer_rtt_seconds", &self.rtt);
        put(registry, "hansa_peer_staleness_seconds", &self.staleness);
        put(registry, "hansa_peer_messages_total", &self.messages);
        put(registry, "hansa_peer_bytes_total", &self.bytes);
        put(registry, "hansa_peer_shards_behind", &self.behind);
        put(registry, "hansa_damaged_rows", &self.damaged_rows);
        put(registry, "hansa_repair_rows_total", &self.repair_rows);
        put(registry, "hansa_repair_bytes_total", &self.repair_bytes);
    }

    /// Records that a client's request stream (`Kv.Pipe`) was opened (`by` is 1) or closed (`by` is -1).
    pub(crate) fn pipes(&self, by: i64) {
        self.pipes.inc_by(by);
    }

    /// Records that a connection of a listener was accepted (`by` is 1) or closed (`by` is -1).
    pub(crate) fn connections(&self, listener: &'static str, by: i64) {
        let open = self.connections.get_or_create(&[("listener", listener)]);
        open.inc_by(by);
    }

    /// Counts a connection that was closed because its listener had reached the connection limit.
    pub(crate) fn connection_refused(&self, listener: &'static str) {
        let refused = self
            .connections_refused
            .get_or_create(&[("listener", listener)]);
        refused.inc();
    }

    /// Counts the outcome of a handshake on a node that has certificates.
    pub(crate) fn handshake(&self, listener: &'static str, outcome: &'static str) {
        let labels = [("listener", listener), ("outcome", outcome)];
        self.handshakes.get_or_create(&labels).inc();
    }

    /// Adjusts the number of connections that presented no certificate to a node with `plain = "accept"`.
    pub(crate) fn plain_connections(&self, listener: &'static str, by: i64) {
        let labels = [("listener", listener)];
        self.plain_connections.get_or_create(&labels).inc_by(by);
    }

    /// Describes the certificate problems that need an operator's attention. Empty if there are none.
    pub(crate) fn certs_trouble(&self, now: SystemTime, caller_is_plain: bool) -> String {
        let mut wrong = Vec::new();
        let ends_at = self.certificate_expires.get();
        let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        let left = Duration::from_secs(ends_at.unsigned_abs()).checked_sub(now);
        let (what, remedy) = match self.authority_expires_first.load(Ordering::Relaxed) {
            true => (
                "certificate authority",
                "replace it with `hansa certs renew --ca`",
            ),
            false => ("certificate", "renew it with `hansa certs renew`"),
        };
        match left {
            _ if ends_at == 0 => {}
            None => wrong.push(format!("the node's {what} has expired ({remedy})")),
            Some(left) if left < RENEW_BEFORE => wrong.push(format!(
                "the node's {what} expires in {} days ({remedy})",
                left.as_secs() / 86_400
            )),
            Some(_) => {}
        }
        let plain = |listener| {
            let labels = [("listener", listener)];
            self.plain_connections.get_or_create(&labels).get()
        };
        // Do not count the connection of the client that requested this report.
        let clients = plain("clients") + plain("metrics") - i64::from(caller_is_plain);
        let nodes = plain("peers");
        if clients.max(0) + nodes > 0 {
            wrong.push(format!(
                "{} client connections and {nodes} peer connections have not presented a certificate",
                clients.max(0)
            ));
        }
        wrong.join("; ")
    }

    /// Records the earliest expiry in this node's certificate chain.
    pub(crate) fn certificate_validity(&self, validity: &Validity) {
        self.authority_expires_first
            .store(validity.ends_with_authority(), Ordering::Relaxed);
        self.certificate_ends_at(validity.ends_at());
    }

    /// Records when this node's certificate expires, in Unix seconds.
    pub(crate) fn certificate_ends_at(&self, unix_seconds: i64) {
        self.certificate_expires.set(unix_seconds);
    }

    /// Counts one peer message whose encoded length is `bytes`. This looks up the counters, so use it only for rare messages.
    pub(crate) fn message(
        &self,
        peer: NodeId,
        direction: Direction,
        kind: &'static str,
        bytes: usize,
    ) {
        self.traffic(peer, direction).count(kind, bytes);
    }

    /// Records whether the outgoing link to a peer is up.
    pub(crate) fn link(&self, peer: NodeId, up: bool) {
        let labels = peer_labels(&self.names.get(), peer);
        if self.link_up.get_or_create(&labels).set(i64::from(up)) != i64::from(up) {
            self.link_changes.inc();
        }
        self.disk_timer().link(peer, up, Instant::now());
    }

    /// Records the topology in use. `drift` is the number of differences between it and the node's topology file.
    pub(crate) fn goes_by(&self, names: &Names, drift: usize) {
        self.update_keyspaces(names);
        self.topology_epoch.set(names.epoch() as i64);
        self.configuration_version.set(names.version() as i64);
        self.topology_drift.set(drift as i64);
        let stage = names.under_way().map(|it| it.stage as i64 + 1);
        self.move_stage.set(stage.unwrap_or(0));
    }

    /// Records the version of the storage format in which the node writes new records.
    pub(crate) fn writes_format(&self, format: u8) {
        self.format_written.set(format.into());
    }

    /// The number of group commits so far.
    #[cfg(test)]
    pub(crate) fn groups(&self) -> u64 {
        self.groups.get()
    }

    /// The size of the store on disk at the last measurement.
    pub(crate) fn store_bytes(&self) -> u64 {
        self.store_bytes.get().unsigned_abs()
    }

    /// Records the size of the store on disk.
    pub(crate) fn set_store_bytes(&self, bytes: u64) {
        self.store_bytes.set(bytes as i64);
    }

    /// Records how far cluster time is ahead of calendar time.
    pub(crate) fn set_time_lead(&self, lead_ms: i64) {
        self.time_lead.set(lead_ms as f64 / 1000.0);
    }

    /// How long the disk has gone without an expected sync. Zero while no link is up, because the node may then have nothing to write.
    pub(crate) fn disk_silent_for(&self) -> Duration {
        self.disk_timer().silent_for(Instant::now())
    }

    /// Locks the timer. Mutex poisoning is ignored, because each update is a single call that leaves the timer valid.
    fn disk_timer(&self) -> MutexGuard<'_, DiskWaitTimer> {
        lock(&self.disk_timer)
    }

    /// Updates the metrics from the replica's status. Called before the metrics are read.
    pub(crate) fn status(&self, status: &Status) {
        self.streams.status(status);
        for standing in ["asking", "voting", "lost"] {
            let now = i64::from(standing == status.standing.name());
            self.standing
                .get_or_create(&[("standing", standing)])
                .set(now);
        }
        self.writable.set(i64::from(status.writable));
        self.clock_off
            .set(status.clock_off_ms.unwrap_or(0) as f64 / 1000.0);
        self.strong_available
            .set(i64::from(status.strong_available));
        self.open_requests.set(status.open_requests as i64);
        self.sessions_waiting.set(status.sessions_waiting as i64);
        self.unsettled.set(status.unsettled as i64);
        self.move_shards_left.set(status.moves.shards_left as i64);
        self.move_copied_bytes.set(status.moves.bytes_copied as i64);
        self.ended_logs.set(status.ended_logs as i64);
        self.entries_applied.set(status.entries_applied as i64);
        self.set_conflicts(&status.conflicts);
        for peer in &status.peers {
            let labels = peer_labels(&self.names.get(), peer.node);
            let seconds = |time: Option<Duration>| time.map_or(-1.0, |time| time.as_secs_f64());
            self.reachable
                .get_or_create(&labels)
                .set(i64::from(peer.reachable));
            self.rtt
                .get_or_create(&labels)
                .set(seconds(peer.round_trip));
            self.staleness
                .get_or_create(&labels)
                .set(seconds(peer.staleness));
            self.behind
                .get_or_create(&labels)
                .set(peer.shards_behind as i64);
            self.export_link_load(peer, &labels);
        }
        self.damaged_rows.set(status.repair.damaged as i64);
        self.verification.repair(&status.repair);
        let (names, pairs) = (self.names.get(), status.repair.pairs.iter());
        for (peer, pair) in pairs.filter(|(peer, _)| names.takes_part(**peer)) {
            let labels = peer_labels(&self.names.get(), *peer);
            for (all, now) in [
                (&self.repair_rows, pair.mended),
                (&self.repair_bytes, pair.bytes),
            ] {
                let counter = all.get_or_create(&labels);
                counter.inc_by(now.saturating_sub(counter.get()));
            }
        }
    }

    /// Encodes all metrics in the OpenMetrics text format.
    ///
    /// # Errors
    /// Never fails in practice. The encoder's interface returns an error, but writing to a `String` cannot fail.
    pub(crate) fn encode(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

impl Observer for Metrics {
    fn note(&self, note: Note) {
        self.notes.get_or_create(&[("note", note.name())]).inc();
    }

    fn group(&self, group: &GroupStats) {
        self.disk_timer().since = Instant::now();
        self.groups.inc();
        self.group_events.inc_by(group.events as u64);
        self.group_writes.inc_by(group.writes as u64);
        self.group_bytes.inc_by(group.bytes as u64);
        self.group_seconds.observe(group.took.as_secs_f64());
        lock(&self.slow_syncs).record(group.took);
        self.recent_syncs
            .record(group.took, operations::disk_moment());
        self.syncs.get_or_create(&[("file", "store")]).inc();
    }

    fn reads(&self, reads: &ReadStats) {
        self.driver_reads.inc_by(reads.direct);
        self.driver_blocking_reads.inc_by(reads.blocking);
        self.prefetch_reads.inc_by(reads.prefetched);
    }

    fn sequence_synced(&self, took: Duration) {
        self.sequence_seconds.observe(took.as_secs_f64());
        self.syncs.get_or_create(&[("file", "sequence")]).inc();
    }

    fn condition(&self, condition: &Condition) {
        // Restart the timer, so that a period in which the disk was full, and nothing was synced, does not count as an unresponsive disk.
        self.disk_timer().since = Instant::now();
        let name = match condition {
            Condition::Serving => "serving",
            Condition::DiskFull => "disk_full",
            Condition::DiskFailed(_) => "disk_failed",
            Condition::Outdated(_) => "outdated",
        };
        for each in ["serving", "disk_full", "disk_failed"] {
            let gauge = self.condition.get_or_create(&[("condition", each)]);
            gauge.set(i64::from(each == name));
        }
    }
}

#[cfg(test)]
mod tests;
