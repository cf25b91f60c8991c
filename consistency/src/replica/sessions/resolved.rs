//! Resolved timestamps: the time up to which this node has applied all writes from one region to a keyspace.
//!
//! A writer's *closed timestamp* is the time up to which this node has applied all of that writer's entries in one shard. A region's
//! resolved timestamp is the minimum of the closed timestamps of its writers over all of the keyspace's shards that this node serves to
//! readers. [Change streams](crate::changes) deliver changes up to the resolved timestamps.
//!
//! The *stable timestamp* is the time up to which the replicas in all regions hold all writes (`stable.rs`). A *gap* is a time range in which a region
//! may have lost acknowledged writes. A version of a row is *chosen* once a quorum has accepted it in a strong operation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::gap::Gap;
use crate::key::{KeyspaceId, NodeId, RegionId, ShardId};
use crate::limits::{HEARTBEAT_BUSY_FOR_MS, REGION_AWAY_MS};
use crate::mutants::{Mutant, Rules};
use crate::request::{ChangeLevel, Reason, Refusal};
use crate::session::Context;
use crate::topology::Topology;
use crate::version::{Origin, Seq};

use crate::replica::Replica;
use crate::replica::shard::Shard;
use crate::replica::step::Step;

/// A log, and the sequence number and timestamp of its last applied entry.
type LogEnd = (ShardId, Origin, (Seq, Hlc));

/// The times up to which a keyspace's changes can be delivered, once all of the replica's writes so far are durable.
#[derive(Clone, Debug)]
pub struct Resolved {
    /// The keyspace.
    pub keyspace: KeyspaceId,
    /// The keyspace's shards that this node reads, in order. The other fields cover only these shards.
    pub shards: Vec<ShardId>,
    /// The resolved timestamp of each region, and the rebalancing stage. Late writers can have timestamps of their own.
    pub times: Context,
    /// The timestamps up to which this node has each writer's entries, if they can be later than `times` (`by_node.rs`). The stage is that
    /// of `times`.
    pub(crate) held: Option<Context>,
    /// `times` covers every write that was acknowledged longer ago than this. `None` if no bound is known.
    pub staleness: Option<Duration>,
    /// Whether `times` is limited to the stable timestamp.
    pub is_stable: bool,
    /// Whether only chosen versions are delivered.
    pub is_strong: bool,
    /// The lagging nodes that hold back the stable timestamp.
    pub waits_for: Vec<NodeId>,
    /// This node's region.
    region: RegionId,
    /// At level stable, the time up to which even the replicas that are far behind hold all writes.
    pub(super) on_every_replica: Hlc,
    /// At level strong, the shards whose quorum this node cannot reach.
    without_quorum: Vec<ShardId>,
    /// The timestamp of each region's newest applied entry.
    applied: Context,
    /// The last applied entry of each log that has one, ordered by shard. The store has the same positions, but
    /// scanning them there is slow, because the scan must skip all overwritten versions of those records.
    pub(crate) log_ends: Arc<[LogEnd]>,
    /// The regions that may write. All writes of the other regions are applied here.
    pub(crate) writers: BTreeSet<RegionId>,
    /// The writing regions whose resolved timestamps can be expected to advance: they are recent, or all of the region's nodes are voting.
    pub(crate) active: Vec<RegionId>,
    /// Whether the session tokens of readers name the nodes of writes.
    pub(crate) names_nodes: bool,
    /// The time ranges in which nodes lost writes with a disk.
    pub(crate) gaps: Vec<(RegionId, NodeId, Gap)>,
    /// The gaps of nodes that hold none of these shards now, but may have written to them before rebalancing.
    pub(crate) former_gaps: Vec<(RegionId, NodeId, Gap)>,
    /// For each region, the last rebalancing stage in which one of its nodes was force-removed.
    pub(crate) given_up: BTreeMap<RegionId, u64>,
    /// The time at which expiry is evaluated.
    pub(crate) moment: Hlc,
    /// Rows that expired up to this time may have been collected.
    pub(crate) forgotten: Hlc,
    /// The tombstones of rows that were deleted up to this time may have been collected.
    pub(crate) retired: Hlc,
    /// The minimum time for which a tombstone is kept.
    pub(crate) tombstone_retention: Duration,
    /// The store began empty and has no history before this time.
    pub(crate) horizon: Hlc,
    /// Whether this node is still copying the history of some of these shards, for rebalancing or after a data loss.
    awaits_history: bool,
    pub(crate) topology: Arc<Topology>,
    /// The bytes that a stream loads from one log at a time.
    pub(crate) read_ahead_bytes: usize,
    /// The replica's protocol rules. Tests use them to enable deliberate bugs.
    pub rules: Rules,
}

impl Resolved {
    /// Whether a region may write these shards.
    pub fn is_written_by(&self, region: RegionId) -> bool {
        self.writers.contains(&region)
    }

    /// The latest cursor from which a stream continues without moving back.
    pub(crate) fn held(&self) -> &Context {
        self.held.as_ref().unwrap_or(&self.times)
    }

    /// Whether the timestamps cover all writes of this node's region up to `time`.
    pub fn has_local_writes_until(&self, time: Hlc) -> bool {
        !self.is_written_by(self.region) || self.times.get(self.region) >= time
    }

    /// At level strong, the shards whose quorum this node cannot reach, in order. Other regions may choose new versions in these
    /// shards without this node learning of them. Empty at the other levels.
    pub fn without_quorum(&self) -> &[ShardId] {
        &self.without_quorum
    }

    /// Whether older changes are still being copied to this node. If so, a cursor that is too old now may be served later, and its reader
    /// must retry instead of giving up.
    pub fn awaits_history(&self) -> bool {
        self.awaits_history
    }

    /// The timestamp of each region's newest applied entry, which can be later than its resolved timestamp.
    pub fn applied(&self) -> &Context {
        &self.applied
    }

    /// Whether there may be an entry between `since` and the resolved timestamps.
    pub fn has_news(&self, since: &Context) -> bool {
        if self.rules.broken(Mutant::NewsByNewestRegion) {
            let mut times = self.times.iter();
            return times.any(|(region, it)| since.newest() < it.min(self.applied.get(region)));
        }
        !since.covers(&self.each(|region, time| time.min(self.applied.get(region))))
    }

    /// Returns a copy for a continuous backup whose cursor has the timestamps `from`.
    ///
    /// At level stable, the copy ends at the time that every replica has reached, because such a backup reads its rows from any replica.
    ///
    /// At level eventual, the copy is nowhere behind the cursor. A backup merges deltas, so it need not go back to a node's older state as a
    /// stream does. It can therefore continue at a node that lacks some region's writes.
    #[must_use]
    pub fn for_backup(&self, from: &Context) -> Resolved {
        let mut resolved = self.clone();
        if self.is_stable {
            resolved.times = self.each(|_, it| it.min(self.on_every_replica));
        } else {
            resolved.times.join(from);
            resolved.times.set_stage(self.times.stage());
        }
        resolved
    }

    /// Treats timestamps from before the store's history as unknown, because a cursor with them would be rejected as too old. The clock of a
    /// new node counts up from zero until the node has compared its time with its peers.
    fn clear_times_before_horizon(&mut self) {
        if self.times.newest() < self.horizon {
            (self.times, self.held) = (self.each(|_, _| Hlc::ZERO), None);
        }
        if self.on_every_replica < self.horizon {
            self.on_every_replica = Hlc::ZERO;
        }
    }

    /// Returns a copy of `times` with `of` applied to each timestamp. The rebalancing stage stays the same.
    pub(crate) fn each(&self, of: impl Fn(RegionId, Hlc) -> Hlc) -> Context {
        self.times.map_times(of)
    }
}

fn log_ends(read: &[(ShardId, &Shard)]) -> Arc<[LogEnd]> {
    let mut ends = Vec::with_capacity(read.len());
    for (shard, held) in read {
        let logs = held.logs.iter().filter(|(_, log)| log.applied > 0);
        ends.extend(logs.map(|(origin, log)| (*shard, *origin, (log.applied, log.hlc))));
    }
    ends.into()
}

impl Replica {
    /// The resolved times of a keyspace, for readers at one level.
    ///
    /// # Errors
    /// This node has lost data, keeps no history, or reads no shard of the keyspace.
    pub fn resolved_times(
        &self,
        now: Now,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Result<Resolved, Refusal> {
        let mut resolved = self.resolved_here(now, keyspace)?;
        resolved.is_strong = level == ChangeLevel::Strong;
        if resolved.is_strong && self.topology.is_regional(keyspace) {
            let why = "the regions of this keyspace do not agree on one order of writes; read its changes at level eventual or stable";
            return Err(Refusal::not_applied(Reason::LevelNotSupported, why));
        }
        if resolved.is_strong {
            let shards = resolved.shards.iter().copied();
            let cut_off = shards.filter(|it| !self.is_strong_available(now.monotonic, *it));
            resolved.without_quorum = cut_off.collect();
        }
        // A strong stream orders only the versions of each row.
        if level == ChangeLevel::EventualByKey || resolved.is_strong {
            self.pass_late_writers(&mut resolved);
        }
        if level.is_stable() {
            resolved = self.stable(now, resolved, level);
        }
        // A horizon in the future comes from a wrong clock. Its readers must get an error, instead of waiting until that time.
        if resolved.horizon <= self.clock.moment(now) {
            resolved.clear_times_before_horizon();
        }
        Ok(resolved)
    }

    /// The shards of a keyspace whose changes this node serves. Fails if this node cannot serve a stream of the keyspace.
    fn streamed_shards(&self, keyspace: KeyspaceId) -> Result<Vec<(ShardId, &Shard)>, Refusal> {
        let held = self.shards.range(ShardId::all_of(keyspace));
        let read: Vec<(ShardId, &Shard)> = held
            .filter(|(shard, _)| self.reads_shard(**shard) && !self.lacks_missed(**shard))
            .map(|(shard, held)| (*shard, held))
            .collect();
        self.admit_stream_if_recoverable(keyspace)?;
        if self.is_lost() {
            let why = "this node lost its data and is copying it from its peers; try another node";
            return Err(Refusal::not_applied(Reason::AwaitingReadmission, why));
        }
        if read.is_empty() || self.retention.history.is_zero() {
            let why = "this node has no change history for the keyspace; try another node";
            return Err(Refusal::not_applied(Reason::NotHere, why));
        }
        Ok(read)
    }

    fn resolved_here(&self, now: Now, keyspace: KeyspaceId) -> Result<Resolved, Refusal> {
        let read = self.streamed_shards(keyspace)?;
        let mut times: BTreeMap<RegionId, Hlc> = BTreeMap::new();
        for (shard, held) in &read {
            for (region, nodes) in held.placement.writers().regions() {
                let time = times.entry(*region).or_insert(Hlc(u64::MAX));
                *time = self.resolved_in(*shard, held, nodes).min(*time);
            }
        }
        let was_here = |node| read.iter().any(|it| self.may_have_written(it.1, node));
        let gaps = self.gaps().filter(|(node, _)| was_here(*node));
        let gaps =
            gaps.filter_map(|(node, gap)| Some((self.topology.region_of(node)?, node, *gap)));
        let mut staleness = read.iter().map(|it| self.staleness(now.monotonic, it.0));
        let retired = read.iter().map(|it| it.1.watermarks.retired).max();
        let awaits_history = |(shard, held): &(ShardId, &Shard)| {
            (held.placement.stage().is_some() && self.lacks_history(*shard))
                || self.is_recovering_history(*shard)
        };
        let votes = |node: &NodeId| match self.peers.get(node) {
            Some(peer) => peer.is_voting(now.monotonic),
            None => self.votes(),
        };
        let is_active = |(region, time): &(&RegionId, &Hlc)| {
            let mut nodes = self.topology.regions.get(region).into_iter().flatten();
            self.clock.moment(now).ms() <= time.ms() + REGION_AWAY_MS || nodes.all(votes)
        };
        let mut resolved = Resolved {
            keyspace,
            shards: read.iter().map(|it| it.0).collect(),
            times: Context::new(),
            held: None,
            staleness: staleness.try_fold(Duration::ZERO, |most, it| Some(most.max(it?))),
            is_stable: false,
            is_strong: false,
            waits_for: Vec::new(),
            region: self.me.region,
            on_every_replica: Hlc::ZERO,
            without_quorum: Vec::new(),
            applied: Context::new(),
            log_ends: log_ends(&read),
            writers: times.keys().copied().collect(),
            active: times.iter().filter(is_active).map(|it| *it.0).collect(),
            names_nodes: self.names_nodes(),
            gaps: gaps.collect(),
            former_gaps: self.gaps_of_other_nodes(&read),
            given_up: self.moves().losses.clone(),
            moment: self.clock.within_reserve(),
            forgotten: now
                .oldest_kept(self.retention.deleted)
                .min(retired.unwrap_or_default()),
            retired: retired.unwrap_or_default(),
            tombstone_retention: self.retention.deleted,
            horizon: self.history_horizon(keyspace),
            awaits_history: read.iter().any(awaits_history)
                && !self.rules.broken(Mutant::MissingHistoryIsTooOld),
            topology: self.topology.clone(),
            read_ahead_bytes: self.batches.stream_read_bytes,
            rules: self.rules,
        };
        // Limit the times to the clock's stored upper bound, because after a restart this node may assign any later timestamp to a write. A
        // new replica that starts writing to the shards later cannot write below this limit, because it has adopted this node's clock by
        // then.
        let mut latest = self.clock.within_reserve();
        if self.rules.broken(Mutant::ResolvedBeyondReserve) {
            latest = self.clock.moment(now);
        }
        for (region, time) in times {
            resolved.times.raise(region, time.min(latest));
        }
        debug_assert!(
            resolved.times.newest() <= self.clock.within_reserve() || self.rules.has_mutant(),
            "the resolved timestamp of a writing region stays within the clock's reserved bound"
        );
        self.add_applied(&read, &mut resolved);
        resolved.times.set_stage(self.moves().since);
        Ok(resolved)
    }

    /// The time up to which all writes of one region's writers to a shard are applied.
    pub(crate) fn resolved_in(&self, shard: ShardId, held: &Shard, writers: &[NodeId]) -> Hlc {
        let is_assumed = |node| node == self.me.node && self.assumes_own_writes(shard);
        let open = writers
            .iter()
            .filter(|it| !held.is_closed(**it) && !is_assumed(**it));
        let closed = open.map(|it| self.closed_timestamp(shard, *it));
        let applied = |origin| held.logs.get(&origin).map_or(Hlc::ZERO, |it| it.hlc);
        let unfinished = held.unreached_ends(writers).map(applied);
        closed.chain(unfinished).min().unwrap_or(Hlc(u64::MAX))
    }

    /// Records each region's newest applied entry. A region that has stopped writing is resolved up to its last known entry or gap.
    fn add_applied(&self, read: &[(ShardId, &Shard)], resolved: &mut Resolved) {
        let mut newest: BTreeMap<NodeId, Hlc> = BTreeMap::new();
        for (origin, log) in read.iter().flat_map(|it| &it.1.logs) {
            let hlc = newest.entry(origin.node).or_default();
            *hlc = log.hlc.max(*hlc);
        }
        for (node, hlc) in newest {
            if let Some(region) = self.topology.region_of(node) {
                resolved.applied.raise(region, hlc);
            }
        }
        let gaps = resolved
            .gaps
            .iter()
            .map(|(region, _, gap)| (*region, gap.to));
        for (region, hlc) in resolved.applied.iter().chain(gaps) {
            if !resolved.writers.contains(&region) || self.rules.broken(Mutant::ToldBeyondResolved)
            {
                resolved.times.raise(region, hlc);
            }
        }
    }

    /// Records whether a change stream is being read on this node. Every call also advances the local resolved timestamp to now.
    pub(crate) fn on_listening(&mut self, step: &mut Step<'_>, listens: bool) {
        self.sessions.listens = listens;
        self.clock.read(step.now);
        let peers = self.peers.iter();
        let awaited = peers.filter(|(node, peer)| peer.up && self.listens_to(**node));
        for node in awaited.map(|it| *it.0).collect::<Vec<_>>() {
            self.send_heartbeat(step, node);
        }
        self.schedule_heartbeats(step);
    }

    /// Requests heartbeats from all peers if a stream on this node may have to pause before a copy (`changes/copies.rs`).
    pub(crate) fn hasten_streams(&mut self, step: &Step<'_>) {
        let now = step.now.monotonic;
        if self.sessions.listens && self.sessions.awaits_all_until <= now {
            self.sessions.awaits_all_until = now + Duration::from_millis(HEARTBEAT_BUSY_FOR_MS);
            self.peers.values_mut().for_each(|it| it.heartbeat_at = now);
            self.schedule_heartbeats(step);
        }
    }

    /// Whether change streams on this node need frequent heartbeats from a peer. They do not if the peer is the only node of its region,
    /// because each of its entries advances the resolved timestamp. In a larger region, an idle peer holds back the entries of the other
    /// nodes until it sends a heartbeat.
    pub(super) fn listens_to(&self, node: NodeId) -> bool {
        let region = || self.topology.regions.get(&self.topology.region_of(node)?);
        self.sessions.listens && region().is_some_and(|it| it.len() > 1)
    }
}
