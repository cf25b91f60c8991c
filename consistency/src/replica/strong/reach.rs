//! Quorum reachability, timeouts and early errors for strong operations.
//!
//! A strong write needs a quorum of voters to choose the value, and a majority of the replicas in this region to log
//! it. This file estimates whether those replicas respond, and how fast. If they are unreachable, or if the local store
//! is damaged or has lost data, requests fail immediately instead of at their deadline. The error reports whether the
//! operation may have been applied.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::effect::Note;
use crate::flow::Class;
use crate::key::{NodeId, RegionId, Row, ShardId};
use crate::limits::{ATTEMPT_MS_MIN, ATTEMPT_ROUND_TRIPS, DELEGATE_HEDGE_MS};
use crate::port::Damaged;
use crate::quorum::majority_time;
use crate::request::{Applied, Reason, Refusal};
use crate::version::Ballot;

use crate::replica::pending::{JobId, Requester};
use crate::replica::step::Step;
use crate::replica::{Replica, Standing};

/// The error message for a strong operation whose quorum is unreachable.
pub(crate) const UNREACHABLE: &str = "this node cannot reach a majority of regions; retry in another region, or use level \
    session or eventual";
const UNREACHABLE_BEGUN: &str = "the quorum became unreachable while the operation was in progress; retry with the same \
    request id in another region";
/// The error message for a strong operation whose quorum is reachable, but whose outcome this region cannot log.
pub(crate) const REGION_GONE: &str = "this node cannot reach a majority of the key's replicas in its own region, which \
    must record the outcome; nothing was applied. Retry in another region";
const LOST: &str = "this node detected that it had lost data while the operation was in progress; retry with the same \
                    request id on another node";

/// How long the measured delay of a delegation counts. A longer delay results from a failure, and is ignored.
const QUEUEING_LASTS: Duration = Duration::from_secs(2);

/// The most time that a delegation's timeout allows for queueing. A failed delegate must be replaced before the intents time out.
const QUEUEING_ALLOWED: Duration = Duration::from_secs(1);

/// The time that delegations to one region wait for CPUs, for syncs and for the links of other nodes. The round-trip times omit it,
/// because they are averages of heartbeats. A timeout without it would repeat every batch of a busy node in another region, which adds to the load.
#[derive(Debug, Default)]
pub(crate) struct Queueing {
    /// The longest recent delay beyond the round trip, and the time until which it counts.
    peak: (Duration, Duration),
    /// A delegation that has timed out, and the time at which its response was expected.
    overdue: Option<(Ballot, Duration)>,
}

impl Queueing {
    /// The time that a timeout must allow beyond the round trip.
    pub(super) fn allowance(&self, now: Duration) -> Duration {
        match now < self.peak.1 {
            true => (self.peak.0 * 2).min(QUEUEING_ALLOWED),
            false => Duration::ZERO,
        }
    }

    pub(super) fn note_response(&mut self, now: Duration, expected_at: Duration) {
        let delay = now.saturating_sub(expected_at);
        if delay < QUEUEING_LASTS && (delay >= self.peak.0 || now >= self.peak.1) {
            self.peak = (delay, now + QUEUEING_LASTS);
        }
    }

    /// Remembers one delegation at a time that has timed out, so that a late response can still be measured.
    pub(super) fn note_timeout(&mut self, now: Duration, ballot: Ballot, expected_at: Duration) {
        if self.overdue.is_none_or(|it| now >= it.1 + QUEUEING_LASTS) {
            self.overdue = Some((ballot, expected_at));
        }
    }

    /// Measures a response if it belongs to the remembered delegation.
    pub(super) fn note_late_response(&mut self, now: Duration, ballot: Ballot) {
        if let Some((_, expected_at)) = self.overdue.take_if(|it| it.0 == ballot) {
            self.note_response(now, expected_at);
        }
    }
}

/// The timeout of a round on idle links.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timeout {
    since: Duration,
    pub(super) ends: Duration,
}

impl Timeout {
    pub(super) fn new(now: Duration, patience: Duration) -> Timeout {
        Timeout {
            since: now,
            ends: now + patience,
        }
    }
}

impl Replica {
    /// When a round with the voters of these shards times out, given the lags that their links have reported so far.
    pub(super) fn timeout_ends(
        &self,
        now: Duration,
        timeout: Timeout,
        shards: &[ShardId],
    ) -> Duration {
        let extensions = shards
            .iter()
            .map(|it| self.quorum_extension(now, timeout.since, *it));
        timeout.ends + extensions.max().unwrap_or_default()
    }

    /// When a batch that was forwarded to a row's owner times out. The owner's own round can be as delayed as a round of this node.
    pub(super) fn owner_round_ends(
        &self,
        now: Duration,
        timeout: Timeout,
        row: &Row,
        owner: NodeId,
    ) -> Duration {
        let there = timeout.ends + self.extension(timeout.since, [owner].into_iter());
        there.max(self.timeout_ends(now, timeout, &[row.shard()]))
    }

    /// The time that busy links add to a round with a shard's least delayed quorum. A lagging voter that no quorum needs adds nothing.
    fn quorum_extension(&self, now: Duration, since: Duration, shard: ShardId) -> Duration {
        let Some(voters) = self.shards.get(&shard).map(|it| it.voters()) else {
            return Duration::ZERO;
        };
        let up = voters
            .nodes()
            .filter(|it| self.is_voter_up(now, shard, *it));
        let delays =
            BTreeMap::from_iter(up.map(|it| (it, self.extension(since, [it].into_iter()))));
        let suffices =
            |limit: &&Duration| voters.reached(|it| delays.get(&it).is_some_and(|it| it <= *limit));
        delays
            .values()
            .filter(suffices)
            .min()
            .copied()
            .unwrap_or_default()
    }

    /// The most time that a busy link to one of these nodes adds to a round that began at `since`.
    pub(super) fn extension(
        &self,
        since: Duration,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Duration {
        let peers = nodes.filter_map(|it| self.peers.get(&it));
        let extensions = peers.map(|it| it.extension(since, Class::Value));
        extensions.max().unwrap_or_default()
    }

    /// Whether all nodes that a strong write needs are reachable: a quorum of voters, and a majority of this region to log the outcome.
    pub(crate) fn quorum_reachable(&self, now: Duration, shard: ShardId) -> bool {
        self.voters_reachable(now, shard) && self.region_reachable(now, shard)
    }

    /// Whether this node can reach every replica that it needs for strong requests on a shard.
    pub(crate) fn is_strong_available(&self, now: Duration, shard: ShardId) -> bool {
        match self.serves(shard) {
            true => self.quorum_reachable(now, shard),
            false => self.voters_reachable(now, shard),
        }
    }

    /// Whether a majority of the replicas in this region is reachable, so that this node can commit an entry.
    pub(crate) fn region_reachable(&self, now: Duration, shard: ShardId) -> bool {
        let takes = |node: NodeId| self.stores_entries(now, node);
        self.shards.contains_key(&shard)
            && self.committers(shard).is_none_or(|it| it.reached(takes))
    }

    /// Whether a node can store new log entries, as far as this node knows.
    pub(crate) fn stores_entries(&self, now: Duration, node: NodeId) -> bool {
        let peer = self.peers.get(&node);
        let up = peer.is_some_and(|p| p.reachable(now) && !p.clock_disputed(now) && !p.lost);
        node == self.me.node || up
    }

    /// Whether a quorum of a shard's voters is reachable and voting. That is enough to read a value that is already logged here.
    pub(crate) fn voters_reachable(&self, now: Duration, shard: ShardId) -> bool {
        let votes = |node| self.is_voter_up(now, shard, node);
        self.shards
            .get(&shard)
            .is_some_and(|held| held.voters().reached(votes))
    }

    /// Whether a voter of a shard can be expected to vote. A partly confirmed peer does not report its shards, so it counts for all.
    pub(crate) fn is_voter_up(&self, now: Duration, shard: ShardId, node: NodeId) -> bool {
        match node == self.me.node {
            true => self.votes_in(now, shard),
            false => self.peers.get(&node).is_some_and(|it| {
                it.reachable(now) && it.has_confirmed_logs() && !it.clock_disputed(now)
            }),
        }
    }

    /// The round-trip time to a shard's nearest quorum. If no quorum is reachable, returns the time to the farthest reachable region.
    pub(crate) fn quorum_round_trip(&self, now: Duration, shard: ShardId) -> Duration {
        let Some(held) = self.shards.get(&shard) else {
            return Duration::ZERO;
        };
        let regions = held.voters().regions();
        let trips = self.round_trips(now, regions);
        let majority = majority_time(&trips, regions.len());
        majority.or(trips.last().copied()).unwrap_or(Duration::ZERO)
    }

    /// The round-trip time to the nearest majority of all regions, or `None` if no majority is reachable.
    pub(crate) fn regions_round_trip(&self, now: Duration) -> Option<Duration> {
        let regions = &self.established().regions;
        majority_time(&self.round_trips(now, regions), regions.len())
    }

    /// The round-trip times to the regions that have a reachable voter, shortest first. The local region counts as zero.
    fn round_trips(
        &self,
        now: Duration,
        regions: &BTreeMap<RegionId, Vec<NodeId>>,
    ) -> Vec<Duration> {
        let nearest = |nodes: &Vec<NodeId>| {
            let peers = nodes.iter().filter_map(|node| self.peers.get(node));
            let voting = peers.filter(|p| p.reachable(now) && p.has_confirmed_logs());
            voting.map(|p| p.round_trip()).min()
        };
        let trip = |(region, nodes): (&RegionId, &Vec<NodeId>)| match *region == self.me.region {
            true => Some(Duration::ZERO),
            false => nearest(nodes),
        };
        let mut trips: Vec<Duration> = regions.iter().filter_map(trip).collect();
        trips.sort_unstable();
        trips
    }

    /// The timeout for a response with this expected latency. It adds a quarter, plus a margin for syncs and scheduling delays.
    pub(crate) fn timeout_for(expected: Duration) -> Duration {
        expected * 5 / 4 + Duration::from_millis(DELEGATE_HEDGE_MS)
    }

    /// The timeout of one round with a quorum. It grows after failed attempts, in case the round-trip estimate is too low.
    pub(crate) fn attempt_timeout(&self, now: Duration, shard: ShardId, attempts: u32) -> Duration {
        let round_trips = self.quorum_round_trip(now, shard) * ATTEMPT_ROUND_TRIPS;
        round_trips.max(Duration::from_millis(ATTEMPT_MS_MIN)) * 2u32.pow(attempts.min(3))
    }

    /// Fails every strong request whose quorum is unreachable, without waiting for its deadline.
    pub(crate) fn refuse_unreachable(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let rows: Vec<Row> = self
            .strong
            .coordinators
            .keys()
            .filter(|row| !self.quorum_reachable(now, row.shard()))
            .cloned()
            .collect();
        let mut gone: Vec<JobId> = Vec::new();
        for row in rows {
            gone.extend(self.abandon(&row));
        }
        self.wake_waiting_rows(step);
        gone.extend(self.take_unreachable_reads(now));
        self.refuse_unreachable_ranges(step);
        for id in gone {
            let Some(job) = self.jobs.get(&id) else {
                continue;
            };
            // Do not count a read that this node started itself (`recovery.rs`), because no client sees its failure.
            if job.requester != Requester::Recovery {
                step.note(Note::QuorumLost);
            }
            let shard = job.request.command.shard();
            let refusal = match (self.may_be_applied(id), self.voters_reachable(now, shard)) {
                (true, _) => Refusal::maybe_applied(Reason::QuorumUnreachable, UNREACHABLE_BEGUN),
                (false, true) => Refusal::not_applied(Reason::QuorumUnreachable, REGION_GONE),
                (false, false) => Refusal::not_applied(Reason::QuorumUnreachable, UNREACHABLE),
            };
            self.finish(step, id, Err(refusal));
        }
    }

    /// Whether the local store can be trusted for a proposal. A proposal merges the local row into its value and relies on the local record
    /// of which rows were garbage-collected, so an old copy of the store could restore deleted data. If this node has lost data, the call
    /// also fails the row's operations. If the node has just started and a quorum has not yet confirmed that its store is complete, the
    /// attempt times out and is repeated.
    pub(crate) fn may_propose(&mut self, step: &mut Step<'_>, row: &Row) -> bool {
        match self.membership.standing() {
            Standing::Voting => true,
            Standing::Asking { answered } => self.shards.get(&row.shard()).is_some_and(|held| {
                let has_answered = |it| it == self.me.node || answered.contains(&it);
                held.voters().reached(has_answered)
            }),
            Standing::Lost => {
                let refusal = Refusal::not_applied(Reason::AwaitingReadmission, LOST);
                self.refuse_row(step, row, &refusal);
                false
            }
        }
    }

    /// Fails all running and queued operations on a row whose local record is damaged. Their results could omit writes that
    /// the record contained.
    pub(crate) fn refuse_damaged(&mut self, step: &mut Step<'_>, row: &Row, damage: Damaged) {
        let refusal = self.handle_damage(step, damage);
        self.refuse_row(step, row, &refusal);
    }

    fn refuse_row(&mut self, step: &mut Step<'_>, row: &Row, refusal: &Refusal) {
        for id in self.abandon(row) {
            let applied = match self.may_be_applied(id) {
                true => Applied::Maybe,
                false => Applied::No,
            };
            let refusal = Refusal {
                applied,
                ..refusal.clone()
            };
            self.finish(step, id, Err(refusal));
        }
        self.wake_waiting_rows(step);
    }
}
