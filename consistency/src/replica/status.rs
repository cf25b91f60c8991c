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
    /// Which.
    pub node: NodeId,
    /// Its region.
    pub region: RegionId,
    /// Whether messages get through both ways.
    pub reachable: bool,
    /// Whether it votes.
    pub votes: bool,
    /// Whether it lost data and awaits readmission.
    pub lost: bool,
    /// Whether its region was evicted, and it did not begin anew since.
    pub evicted: bool,
    /// Whether its clock and ours differ beyond the bound.
    pub clock_disputed: bool,
    /// The measured round trip; `None` before the first echo.
    pub round_trip: Option<Duration>,
    /// Everything it had this long ago is applied here, in every shared shard; `None` when never.
    pub staleness: Option<Duration>,
    /// Shards in which stated entries are missing here.
    pub shards_behind: usize,
}

/// A replica at one moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Status {
    /// Which node.
    pub node: NodeId,
    /// Its region.
    pub region: RegionId,
    /// Which of its starts.
    pub start: u64,
    /// Whether it votes.
    pub standing: Standing,
    /// Whether it takes writes: its clock is in bounds and it did not lose data.
    pub writable: bool,
    /// Whether a quorum of every shard is reachable from here.
    pub strong_available: bool,
    /// The store sequence.
    pub store_sequence: u64,
    /// Its clock.
    pub hlc: Hlc,
    /// How far the latest time that it takes for the present is ahead of its monotonic clock, milliseconds.
    pub present_ms: i64,
    /// How far its wall clock surely is ahead of those of a majority of regions, milliseconds; negative when it is behind. `None`
    /// while this node knows of no majority without itself.
    pub clock_off_ms: Option<i64>,
    /// For so long others take nothing of it, because it wrote while its clock was ahead of theirs.
    pub clock_ahead: Duration,
    /// The peers, in order.
    pub peers: Vec<PeerStatus>,
    /// Shards held here.
    pub shards: usize,
    /// Entries of all origins applied here.
    pub entries_applied: u64,
    /// Own entries not committed in the region yet.
    pub entries_uncommitted: usize,
    /// Shards lost here and not shown until a peer has sent what it holds of them.
    pub shards_refilling: usize,
    /// Requests open.
    pub open_requests: usize,
    /// Session requests waiting for entries.
    pub sessions_waiting: usize,
    /// Why it does not vote yet, if it lost data.
    pub obstacle: Option<Obstacle>,
    /// Rows with an accepted value not known chosen.
    pub unsettled: usize,
    /// Logs whose ends the rosters name. Heartbeats carry them all, and none is ever dropped.
    pub ended_logs: usize,
    /// The newest configuration that is known to be chosen.
    pub configuration: Option<Arc<Configuration>>,
    /// Whether every node reads a format with configurations.
    pub may_configure: bool,
    /// The deciders that do not answer or vote, if too few are left to decide the next configuration.
    pub deciders_missed: Vec<NodeId>,
    /// How far shards have moved.
    pub moves: MoveStatus,
    /// Conflicts that were found here since the start, by keyspace.
    pub conflicts: BTreeMap<KeyspaceId, u64>,
    /// The last damaged record met, if any.
    pub damage: Option<String>,
    /// How far its rows are compared with those of its peers.
    pub repair: RepairProgress,
    /// How far back no keyspace has given up changes since the start.
    pub history: Duration,
    /// How far the peer is behind that has applied least.
    pub stable_behind: Duration,
}

impl Status {
    /// The time as this node takes it, not as its wall clock shows it.
    pub fn time(&self, now: Now) -> Now {
        time::at(now.monotonic, self.present_ms)
    }
}

impl Replica {
    /// How the replica is doing.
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
                staleness: fresh_at.map(|at| monotonic.saturating_sub(at)),
                shards_behind: peer.behind.len(),
            }
        };
        Status {
            node: self.me.node,
            region: self.me.region,
            start: self.me.start,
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
            may_configure: self.may_configure(),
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

/// A digest of the eventual view of one shard: equal on replicas that applied the same entries,
/// in whatever order. The sum over its rows, so that rows can be added up piece by piece.
///
/// # Errors
/// [`Damaged`] when a row is.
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
