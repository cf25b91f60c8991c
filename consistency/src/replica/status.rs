//! The status of a replica, as reported to operators.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{Hlc, Now};
use crate::codec::Encode;
use crate::configuration::Configuration;
use crate::key::{KeyspaceId, NodeId, RegionId, ShardId};
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;

use super::step::damaged;
use super::{MoveStatus, Obstacle, RepairProgress, Replica, Standing, time};

/// One peer, as this replica sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer's ID.
    pub node: NodeId,
    /// The peer's region.
    pub region: RegionId,
    /// Whether messages arrive in both directions.
    pub reachable: bool,
    /// Whether the peer votes.
    pub votes: bool,
    /// Whether the peer has lost data, and must recover it before it votes again.
    pub lost: bool,
    /// Whether an operator has evicted the peer's region after a long outage, and the peer has not rebuilt its store since.
    pub evicted: bool,
    /// Whether the clocks of the peer and this node are too far apart.
    pub clock_disputed: bool,
    /// The measured round-trip time, or `None` until the peer has acknowledged a heartbeat.
    pub round_trip: Option<Duration>,
    /// The peer's round trip to its nearest majority of regions, as it has last reported it.
    pub quorum_round_trip: Option<Duration>,
    /// How far this node may be behind the peer. In every shared shard, it has applied all of the peer's writes that
    /// are older than this. `None` if no bound is known.
    pub staleness: Option<Duration>,
    /// The number of shards in which this node lacks entries that the peer has announced.
    pub shards_behind: usize,
    /// Whether requests have to wait for the link to the peer, or for the link from it.
    pub link_saturated: bool,
    /// Whether this node has recently rejected strong writes for that reason.
    pub link_rejects_writes: bool,
    /// Whether bulk data waits for the link from the peer.
    pub sends_bulk: bool,
}

/// A snapshot of a replica's status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// The node's ID.
    pub node: NodeId,
    /// The node's region.
    pub region: RegionId,
    /// The number that identifies the current run of the node's process. It increases with each restart.
    pub start: u64,
    /// The node state, which determines whether the node votes.
    pub standing: Standing,
    /// Whether the node accepts writes: its clock is within bounds, it has not lost data, and it has not been removed.
    pub writable: bool,
    /// Whether a quorum of every shard is reachable from here.
    pub strong_available: bool,
    /// The round trip to the nearest majority of regions, if one is reachable.
    pub quorum_round_trip: Option<Duration>,
    /// A counter that increases as the node writes. Peers remember it to detect a disk that was emptied or rolled back.
    pub store_sequence: u64,
    /// The latest value of the hybrid logical clock.
    pub hlc: Hlc,
    /// The offset in milliseconds from the monotonic clock to the upper bound of the current time, as far as the node knows.
    pub present_ms: i64,
    /// The minimum amount by which the wall clock is ahead of the clocks of a majority of regions, in milliseconds. It is
    /// negative if the clock is behind. `None` until the node knows the clocks of a majority, not counting its own clock.
    pub clock_off_ms: Option<i64>,
    /// How long other nodes will still reject this node's messages, because it wrote while its clock was ahead.
    pub clock_ahead: Duration,
    /// The peers, ordered by ID.
    pub peers: Vec<PeerStatus>,
    /// The number of shards that the node stores.
    pub shards: usize,
    /// The number of log entries that the node has applied, from all writers.
    pub entries_applied: u64,
    /// The number of this node's entries that its region has not committed yet.
    pub entries_uncommitted: usize,
    /// The number of shards that are unreadable after a data loss, until a peer has sent their data.
    pub shards_refilling: usize,
    /// The number of requests in progress.
    pub open_requests: usize,
    /// The number of session requests that are waiting for entries.
    pub sessions_waiting: usize,
    /// The reason why the node cannot vote yet after a data loss.
    pub obstacle: Option<Obstacle>,
    /// The number of rows for which this node has accepted a Paxos value that is not known to be chosen.
    pub unsettled: usize,
    /// The number of logs whose last position was fixed by the protocol of stored format 1 (`roster.rs`). Heartbeats list all of them, and
    /// the number never decreases.
    pub ended_logs: usize,
    /// The newest version of the cluster configuration that this node knows to be chosen.
    pub configuration: Option<Arc<Configuration>>,
    /// Among the nodes that vote on the cluster configuration, those that are unreachable or not voting. Empty if enough nodes remain to
    /// choose the next configuration.
    pub deciders_missed: Vec<NodeId>,
    /// The progress of rebalancing.
    pub moves: MoveStatus,
    /// The number of conflicts that this node has found since startup, by keyspace.
    pub conflicts: BTreeMap<KeyspaceId, u64>,
    /// A description of the last damaged record that was found, if any.
    pub damage: Option<String>,
    /// The progress of repair, which compares this node's rows with those of its peers.
    pub repair: RepairProgress,
    /// How far back the log entries that this node retains for change streams are complete in every keyspace.
    pub history: Duration,
    /// The lag of the slowest peer that holds back the *stable timestamp*, the time up to which every replica has all writes.
    pub stable_behind: Duration,
}

impl Status {
    /// The time that this node uses, which can differ from its wall clock.
    pub fn time(&self, now: Now) -> Now {
        time::at(now.monotonic, self.present_ms)
    }
}

impl Replica {
    /// The newest timestamp that this node's clock has issued or adopted.
    pub fn newest_timestamp(&self) -> Hlc {
        self.clock.last()
    }

    /// Returns the current status.
    pub fn status(&self, now: Now) -> Status {
        let monotonic = now.monotonic;
        let peer_status = |(node, peer): (&NodeId, &super::peer::Peer)| {
            let oldest = peer.behind.values().map(|behind| behind.known.fresh_at);
            let fresh_at = oldest.fold(peer.known.fresh_at, Ord::min);
            PeerStatus {
                node: *node,
                region: peer.region,
                reachable: peer.reachable(monotonic),
                votes: peer.votes,
                lost: peer.lost,
                evicted: self.is_evicted(*node),
                clock_disputed: peer.clock_disputed(monotonic),
                round_trip: peer.trips.average(),
                quorum_round_trip: peer.quorum,
                staleness: fresh_at.map(|at| monotonic.saturating_sub(at)),
                shards_behind: peer.behind.len(),
                link_saturated: peer.link.is_saturated(monotonic),
                link_rejects_writes: peer.link.rejects_writes(monotonic),
                sends_bulk: peer.link.is_sending_bulk(monotonic),
            }
        };
        Status {
            node: self.me.node,
            region: self.me.region,
            start: self.me.start,
            quorum_round_trip: self.regions_round_trip(monotonic),
            standing: self.membership.standing().clone(),
            writable: !self.is_lost() && !self.is_far_ahead() && !self.is_removed(),
            strong_available: !self.is_removed()
                && self
                    .tally
                    .examples()
                    .all(|shard| self.is_strong_available(monotonic, shard)),
            store_sequence: self.store_sequence,
            hlc: self.clock.last(),
            present_ms: self.time.present_ms(),
            clock_off_ms: self.time.off_ms(),
            clock_ahead: self.clock.ahead(),
            peers: self.peers.iter().map(peer_status).collect(),
            shards: self.tally.shards(),
            entries_applied: self.entries_applied(),
            entries_uncommitted: self.logs.uncommitted().len(),
            shards_refilling: self.shards_hidden(),
            open_requests: self.jobs.len(),
            sessions_waiting: self.sessions.waiting(),
            obstacle: self.obstacle(monotonic),
            unsettled: self.strong.unsettled(),
            ended_logs: self
                .membership
                .rosters()
                .kept
                .values()
                .map(|it| it.known.ends().len())
                .sum(),
            configuration: self.configuration().cloned(),
            deciders_missed: self.deciders_missed(monotonic),
            moves: self.move_status(),
            conflicts: self.maintenance.conflicts_found(),
            damage: self.damage.as_ref().map(ToString::to_string),
            repair: self.repair_progress(monotonic),
            history: self.history_reach(now),
            stable_behind: self.stable_behind(),
        }
    }
}

/// Computes a digest of the stored rows of one shard. Replicas that have applied the same entries, in any order, have the same digest. It
/// is a sum over the rows, so it can be computed in parts.
///
/// # Errors
/// [`Damaged`] if a row is damaged.
pub fn digest(reader: &dyn Reader, shard: ShardId) -> Result<u128, Damaged> {
    let mut sum = 0u128;
    let mut failed = None;
    let end = shard.end();
    let to = end.as_ref().map(|end| &end[..]);
    reader.scan(
        Family::Data,
        &shard.prefix(),
        to,
        &mut |key, value: Bytes| match Record::from_record(&value) {
            Ok(record) => {
                if let Some(compared) = record.compared() {
                    let mut named = key.to_vec();
                    named.extend_from_slice(&compared);
                    sum = sum.wrapping_add(xxhash_rust::xxh3::xxh3_128(&named));
                }
                ControlFlow::Continue(())
            }
            Err(error) => {
                failed = Some(damaged(Family::Data, &error));
                ControlFlow::Break(())
            }
        },
    )?;
    failed.map_or(Ok(sum), Err)
}
