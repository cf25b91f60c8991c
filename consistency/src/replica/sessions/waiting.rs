//! Holds or forwards a request until a replica has applied everything that its session has seen.
//!
//! A session's *context*, which its token encodes, holds the newest timestamp that the session has seen from each writer. A writer's
//! *closed timestamp* is the time up to which this replica has applied all of that writer's entries in a shard. A region is *covered* if
//! the closed timestamps of all its writers have reached the context's timestamps. `missing` lists the regions that are not covered, and the
//! request waits for their entries. A request at level `session` can instead be forwarded to a region that has them: at once if that is
//! predicted to be faster, and otherwise after a delay. A request that is still waiting here at its deadline fails and is not applied. A
//! forwarded write whose reply does not arrive has an unknown outcome.
//!
//! An eventual read with a staleness bound waits in the same way, until all regions have reported recently enough. This
//! file also forwards requests for shards that this node does not serve, and retries whose first attempt went to
//! another node.
//!
//! A *job* is a request in progress on this node.

use std::time::Duration;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, RegionId, ShardId};
use crate::limits::{DEADLINE_MAX_MS, HEARTBEAT_BUSY_MS, SESSION_WAIT_MIN_MS};
use crate::message::Message;
use crate::mutants::Mutant;
use crate::request::{Applied, Command, Level, Reason, Refusal, Reply, Request};
use crate::session::{Context, Writer};
use crate::version::Origin;

use crate::replica::internal_events::InternalEvent;
use crate::replica::peer::PullPurpose;
use crate::replica::pending::{Job, JobId, JobStage, Requester};
use crate::replica::replies::{OTHER_LEVEL, context_of, unknown};
use crate::replica::sessions::cut_off::is_weak_write;
use crate::replica::sessions::dependencies::waits_as_strong;
use crate::replica::sessions::failover::needs_intact_region;
use crate::replica::sessions::full_disk::holder_is_full;
use crate::replica::sessions::losses::session_lost;
use crate::replica::sessions::waiters::Awaited;
use crate::replica::step::Step;
use crate::replica::{Replica, Standing, Timer};

const FIRST_NODE_UNREACHABLE: &str = "the first attempt may have been applied by an unreachable node, which either accepted that \
    attempt or issued the clock value in the request id; read the key to check. For a new request, use this node's \
    server clock";

const REMOVED: &str = "this node was removed from the cluster; try another node";

const LEAVING: &str =
    "this node is leaving the cluster and no longer accepts writes; try another node";

const OVERLOADED: &str =
    "too many requests are in progress on the node that holds the key; retry later";

const READ_ONLY: &str = "this region is read-only for the keyspace and cannot reach a region that accepts writes; try \
    another region, or read at level session or eventual";

const NOT_IN_REGION: &str = "level regional needs a replica of the key in this region, and this node cannot reach one; check that \
    the region holds the keyspace, or retry later";

impl Replica {
    /// The time up to which a node's writes to a shard are applied here.
    pub(crate) fn closed_timestamp(&self, shard: ShardId, node: NodeId) -> Hlc {
        let Some(held) = self.shards.get(&shard) else {
            return Hlc::ZERO;
        };
        if node == self.me.node {
            // This node's own writes are complete up to its oldest uncommitted entry. Timestamps increase along a log, so only the first
            // uncommitted entry of each log matters.
            let first = |origin: &Origin| {
                held.uncommitted
                    .first(*origin)
                    .map(|it| it.entry.first_hlc())
            };
            let uncommitted = self.logs.origins().iter().filter_map(first).min();
            let before = uncommitted.map_or(Hlc(u64::MAX), |first| Hlc(first.0 - 1));
            let before = before.min(self.own_closed_timestamp_limit(shard));
            return match self.membership.standing() {
                // After a data loss, this node does not know which of its own writes it lacks.
                Standing::Lost => Hlc::ZERO,
                // The store may have lost later entries, and the peers have not yet confirmed that it is complete.
                Standing::Asking { .. } if !self.has_confirmed_logs(shard) => {
                    before.min(self.membership.opened_newest())
                }
                Standing::Asking { .. } | Standing::Voting => before,
            };
        }
        if held.placement.is_learner(self.me.node) {
            // This node is a new replica of the shard. The peers have not yet reported what they wrote to it before they knew of this
            // replica.
            return Hlc::ZERO;
        }
        let relayed = held.relayed.get(&node).copied().unwrap_or(Hlc::ZERO);
        let known = self
            .peers
            .get(&node)
            .map_or(Hlc::ZERO, |p| p.known(shard).hlc);
        let vouched = self.vouched_timestamp(shard, node);
        relayed.max(known).max(vouched.unwrap_or(Hlc::ZERO))
    }

    /// The regions in which a context is not covered yet, each with the required timestamp.
    pub(crate) fn missing(&self, shard: ShardId, context: &Context) -> Vec<(RegionId, Hlc)> {
        let missing = |region| self.missing_in(shard, region, context, |_| Hlc(u64::MAX));
        let missing = context.iter().filter_map(|(region, _)| missing(region));
        missing.map(|(writer, hlc)| (writer.region, hlc)).collect()
    }

    /// The first writer of a region whose writes in a context are not all applied to a shard here, with the required timestamp. A writer's
    /// entries after `needed_until` do not count.
    fn missing_in(
        &self,
        shard: ShardId,
        region: RegionId,
        context: &Context,
        needed_until: impl Fn(NodeId) -> Hlc,
    ) -> Option<(Writer, Hlc)> {
        let held = self.shards.get(&shard)?;
        let is_awaited =
            |node: &NodeId| !self.is_written_off(*node, context.of_node(region, *node));
        let whole_region = Some((Writer { region, node: None }, context.get(region)));
        if region != self.me.region && self.lacks_missed(shard) {
            return whole_region;
        }
        // A region that does not hold the keyspace wrote nothing to it.
        let nodes = held.placement.writers().regions().get(&region)?;
        if !held.ends_reached(nodes) && nodes.iter().any(is_awaited) {
            return whole_region;
        }
        // A node that a roster has closed may have been opened again. Only the later heartbeats of the others can rule that out.
        let closed_nodes = nodes.iter().filter(|it| held.is_closed(**it));
        let seen_of_closed = closed_nodes.map(|it| context.of_node(region, *it)).max();
        let mut open = nodes
            .iter()
            .copied()
            .filter(|it| !held.is_closed(*it) && is_awaited(it));
        open.find_map(|node| {
            let (seen, closed) = (
                context
                    .of_node(region, node)
                    .max(seen_of_closed.unwrap_or_default()),
                self.closed_timestamp(shard, node),
            );
            if closed < seen && node == self.me.node && self.assumes_own_writes(shard) {
                // A session in doubt waits longer than any other, whatever its timestamp.
                let last = (Writer { region, node: None }, Hlc(u64::MAX));
                return self.is_in_doubt(seen).then_some(last);
            }
            let needed = (closed < seen).then(|| seen.min(needed_until(node)))?;
            let node = Some(node);
            (closed < needed).then_some((Writer { region, node }, needed))
        })
    }

    /// Whether this replica covers a job's session token and meets its staleness bound.
    pub(crate) fn covers_for(&self, now: Duration, id: JobId, shard: ShardId) -> bool {
        let job = self.jobs.get(&id);
        job.is_none_or(|job| self.awaited_by(now, &job.request, shard).is_none())
    }

    /// The first condition for which a request must wait.
    fn awaited_by(&self, now: Duration, request: &Request, shard: ShardId) -> Option<Awaited> {
        let is_put = matches!(request.command, Command::Put(..));
        let awaited = match request.level {
            // An eventual request does not wait for its token.
            Level::Eventual => {
                let wanted = request.max_staleness;
                Awaited::freshness(wanted.filter(|it| !self.is_fresh(now, shard, *it))?)
            }
            Level::Strong if self.rules.broken(Mutant::StrongIgnoresToken) => return None,
            Level::Session if is_put && self.rules.broken(Mutant::SessionPutDoesNotWait) => {
                return None;
            }
            Level::Session | Level::Strong => {
                // A regional request must not depend on another region.
                let is_regional = waits_as_strong(request) && self.is_regional(shard);
                let mut seen = request
                    .context
                    .iter()
                    .filter(|it| !is_regional || it.0 == self.me.region);
                let needed_until = |node| self.needed_until(request, shard, node);
                let (writer, hlc) = seen
                    .find_map(|it| self.missing_in(shard, it.0, &request.context, needed_until))?;
                let is_local_read = request.level == Level::Session && request.command.is_read();
                Awaited::writes(writer, hlc, is_local_read)
            }
        };
        // A request that this node no longer serves does not wait here.
        self.serves_request(request).then_some(awaited)
    }

    fn is_fresh(&self, now: Duration, shard: ShardId, wanted: Duration) -> bool {
        let staleness = self.staleness(now, shard);
        staleness.is_some_and(|staleness| staleness <= wanted)
    }

    /// The error for a job whose staleness bound cannot be met here by waiting, or `None` if waiting may help.
    fn stays_stale(&self, now: Duration, id: JobId, shard: ShardId) -> Option<Refusal> {
        let wanted = self.jobs.get(&id)?.request.max_staleness?;
        if !self.has_confirmed_logs(shard) {
            let why = "this node has not yet confirmed with its peers that its data is complete; try another node";
            return Some(Refusal::not_applied(Reason::AwaitingReadmission, why));
        }
        let stale = |why: String| Refusal::not_applied(Reason::TooStale, why);
        let held = self.shards.get(&shard)?;
        let others = held
            .placement
            .writers()
            .nodes()
            .filter(|node| *node != self.me.node);
        let is_silent =
            |node| held.is_closed(node) || self.vouched_timestamp(shard, node).is_some();
        let others = others.filter(|node| !is_silent(*node));
        let mut farthest = Duration::ZERO;
        for (node, peer) in others.filter_map(|node| self.peers.get_key_value(&node)) {
            // A node that has lost data cannot report all of its writes.
            if !peer.reachable(now) || peer.lost {
                if !peer.lost && self.may_relay_freshness(now, shard, *node, wanted) {
                    continue;
                }
                let why = "cannot guarantee the staleness bound because a node that may have newer writes is unreachable \
                    or has lost its data; try another region, allow more staleness, or read at another level";
                return Some(stale(why.to_owned()));
            }
            farthest = farthest.max(peer.trips.least().unwrap_or_default());
        }
        (farthest > wanted).then(|| {
            stale(format!(
                "cannot guarantee a staleness bound below {} ms, the round-trip time to the farthest node; allow more \
                 staleness, or read at another level",
                farthest.as_millis()
            ))
        })
    }

    /// Forwards or fails the waiting reads whose staleness bound cannot be met here.
    pub(crate) fn refuse_stale(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let waiting = self.sessions.waiting.jobs();
        let refused =
            waiting.filter_map(|(shard, id)| Some((id, self.stays_stale(now, id, shard)?)));
        let refused: Vec<(JobId, Refusal)> = refused.collect();
        for (id, refusal) in refused {
            self.forward_stale_read(step, id, refusal);
        }
    }

    /// Checks the rebalancing stage in a client's token, and returns whether the job may proceed.
    ///
    /// - If the token's stage is later than this node's stage, the job waits, because the shard may have writers that
    ///   this node does not know.
    /// - If the token's stage precedes the forced removal of a node, the job fails once with `SessionLost`, because the
    ///   session may have seen lost writes.
    pub(crate) fn admits_stage(&mut self, step: &mut Step<'_>, id: JobId) -> bool {
        let Some(job) = self
            .jobs
            .get(&id)
            .filter(|it| matches!(it.requester, Requester::Client(_)))
        else {
            return true;
        };
        let (stage, context, moves) = (job.token_stage, &job.request.context, self.moves());
        let is_held_to_it = job.request.level != Level::Eventual;
        let is_early = stage > moves.since && is_held_to_it;
        let saw = |(region, at): (&RegionId, &u64)| stage < *at && context.get(*region) > Hlc::ZERO;
        if moves.losses.iter().any(saw) {
            let refusal = session_lost(context.clone());
            step.note(Note::SessionLost);
            self.finish(step, id, Err(refusal));
            return false;
        }
        if let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|it| it.stage != JobStage::Begun)
        {
            job.stage = if is_early {
                JobStage::Session
            } else {
                JobStage::Clean
            };
        }
        if is_early {
            self.membership.hold_back(id);
        }
        !is_early
    }

    /// Sets the stage of a reply's token to the newer of the request's stage and this node's stage.
    pub(crate) fn set_token_stage(&self, job: &Job, result: &mut Result<Reply, Refusal>) {
        let context = context_of(result);
        if !context.is_empty() {
            context.set_stage(job.token_stage.max(self.moves().since));
        }
    }

    /// Makes a job wait for the writes that its session has seen, and requests them.
    pub(crate) fn wait_for_session(&mut self, step: &mut Step<'_>, id: JobId, shard: ShardId) {
        let now = step.now.monotonic;
        if let Some(refusal) = self.stays_stale(now, id, shard) {
            return self.forward_stale_read(step, id, refusal);
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.stage = JobStage::Session;
        let (context, may_forward) = (job.request.context.clone(), job.may_forward);
        let held_to_token = job.request.level == Level::Session;
        let missing = self.missing(shard, &context);
        step.note(Note::SessionWaited);
        self.sessions.waiting.insert(shard, id, Awaited::UNCHECKED);
        self.request_missing_entries(step, shard);
        if !may_forward || !held_to_token {
            return;
        }
        let (wait, forward) = self.predict(step, shard, &missing);
        let patience = match wait <= forward {
            true => Duration::from_millis(SESSION_WAIT_MIN_MS).max(wait * 2),
            false => Duration::ZERO,
        };
        self.forward_later(id, now + patience);
    }

    /// Requests entries and closed timestamps from every replica of a shard at which a session is waiting.
    pub(crate) fn request_missing_entries(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let now = step.now.monotonic;
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        let nodes: Vec<NodeId> = held.placement.writers().nodes().collect();
        for node in nodes {
            if self.peers.get(&node).is_some_and(|p| p.reachable(now)) {
                self.pull(step, node, shard, PullPurpose::Session);
                if !self.peers.get(&node).is_some_and(|p| p.just_sent(now)) {
                    self.send_heartbeat(step, node);
                }
            }
        }
        self.schedule_heartbeats(step);
    }

    fn forward_later(&mut self, id: JobId, at: Duration) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let before = job.forward_at.replace(at);
        if let Some(before) = before {
            self.timers.remove(&(before, Timer::Forward(id)));
        }
        self.set_timer(at, Timer::Forward(id));
    }

    /// Predicts how long the missing entries will take to arrive, and how long a forwarded request would take.
    fn predict(
        &self,
        step: &Step<'_>,
        shard: ShardId,
        missing: &[(RegionId, Hlc)],
    ) -> (Duration, Duration) {
        let mut wait = Duration::ZERO;
        let mut forward = Duration::ZERO;
        for (region, hlc) in missing {
            let Some(peer) = self.nearest_in(step.now.monotonic, *region, shard, &[]) else {
                return (Duration::ZERO, Duration::MAX);
            };
            let round_trip = self
                .peers
                .get(&peer)
                .map_or(Duration::MAX, |p| p.round_trip());
            // Entries arrive half a round trip after they were written, and heartbeats follow immediately.
            let age = step.now.wall_ms.saturating_sub(hlc.ms());
            let arrival = round_trip / 2 + Duration::from_millis(HEARTBEAT_BUSY_MS);
            wait = wait.max(arrival.saturating_sub(Duration::from_millis(age)));
            forward = forward.max(round_trip);
        }
        (wait, forward)
    }

    /// The reachable replica of a shard in a region that answers soonest. If the region has `full` replicas, the others must be a majority.
    fn nearest_in(
        &self,
        now: Duration,
        region: RegionId,
        shard: ShardId,
        full: &[NodeId],
    ) -> Option<NodeId> {
        let nodes = self
            .shards
            .get(&shard)?
            .placement
            .servers()
            .regions()
            .get(&region)?;
        if nodes.iter().any(|it| full.contains(it)) && !self.is_intact_without(now, nodes, full) {
            return None;
        }
        let round_trip = |node: &NodeId| self.serves_others(now, *node).map(|time| (time, *node));
        nodes
            .iter()
            .filter(|it| !full.contains(it))
            .filter_map(round_trip)
            .min()
            .map(|(_, node)| node)
    }

    /// The round trip to a peer, if requests may be forwarded to it.
    pub(crate) fn serves_others(&self, now: Duration, node: NodeId) -> Option<Duration> {
        let peer = self.peers.get(&node)?;
        (self.answers_retries(now, node) && !peer.is_stopping).then(|| peer.round_trip())
    }

    /// Whether a peer can report the outcome of a write that it has received. A peer that is shutting down still can.
    fn answers_retries(&self, now: Duration, node: NodeId) -> bool {
        // A forwarded request must name the peer's *start number*, which identifies one run of its process. That number is unknown until
        // the peer's first heartbeat.
        let peer = self.peers.get(&node).filter(|it| it.last_ping.is_some());
        peer.is_some_and(|it| it.reachable(now) && !it.lost)
    }

    /// Serves the waiting requests of a shard that can proceed after new entries or closed timestamps.
    pub(crate) fn wake_sessions(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let now = step.now.monotonic;
        let mut last_blocked = None;
        while let Some((queued, id)) = self.sessions.waiting.first(shard, last_blocked) {
            // Do not serve a forwarded write here, because the other node may have applied it. A forwarded read can be
            // served on both nodes, and the first reply wins.
            let is_forwarded = self.sessions.forwarded.contains_key(&id);
            let job = self.jobs.get(&id);
            let Some(job) = job.filter(|it| !is_forwarded || it.request.command.is_read()) else {
                self.sessions.waiting.remove(shard, id);
                continue;
            };
            match self.awaited_by(now, &job.request, shard) {
                Some(awaited) if awaited == queued => last_blocked = Some(queued.queue),
                Some(awaited) => self.sessions.waiting.insert(shard, id, awaited),
                None => {
                    self.sessions.forget(shard, id);
                    if let Some(job) = self.jobs.get_mut(&id) {
                        job.stage = JobStage::Clean;
                    }
                    step.emit(InternalEvent::Ready(id));
                }
            }
        }
        debug_assert!(
            self.rules.has_mutant()
                || self
                    .sessions
                    .waiting
                    .jobs_of(shard)
                    .all(|id| !self.covers_for(now, id, shard)),
            "a request must not keep waiting once its condition is met"
        );
    }

    /// Serves the waiting requests of all shards that can proceed after a node's closed timestamp has advanced.
    pub(crate) fn wake_all_sessions(&mut self, step: &mut Step<'_>) {
        for shard in self.waited_for() {
            self.wake_sessions(step, shard);
        }
    }

    /// Whether any request on this node is waiting for entries or closed timestamps.
    pub(crate) fn has_waiting_requests(&self) -> bool {
        !self.sessions.waiting.is_empty()
    }

    /// The shards for which requests are waiting.
    pub(crate) fn waited_for(&self) -> Vec<ShardId> {
        self.sessions.waiting.shards().collect()
    }

    /// Forwards a session request that has waited here too long.
    pub(crate) fn on_forward_timer(&mut self, step: &mut Step<'_>, id: JobId) {
        let waits =
            |j: &&Job| j.stage == JobStage::Session && !self.sessions.forwarded.contains_key(&id);
        let Some(job) = self.jobs.get(&id).map(Box::as_ref).filter(waits) else {
            return;
        };
        let shard = job.request.command.shard();
        let reads = job.request.command.is_read() && job.request.level == Level::Session;
        if reads && self.rules.broken(Mutant::SessionServedUncovered) {
            self.serve_local(step, id, shard);
            return;
        }
        let missing = self.missing(shard, &job.request.context);
        let newest = missing.iter().max_by_key(|(_, hlc)| *hlc);
        let (now, full) = (step.now.monotonic, &job.full_replicas);
        let target = newest.and_then(|(region, _)| self.nearest_in(now, *region, shard, full));
        let target = target.filter(|it| !job.cut_off_replicas.contains(it));
        // If there is no node to forward to, the request keeps waiting here until its deadline.
        if let Some(target) = target {
            step.note(Note::SessionForwarded);
            self.forward(step, id, target);
        }
    }

    /// Forwards a job that this node cannot serve to the nearest replica that can. Prefers a region that can commit the job.
    pub(crate) fn forward_to_holder(&mut self, step: &mut Step<'_>, id: JobId, shard: ShardId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let (now, own) = (step.now.monotonic, self.me.region);
        let placement = self.placement_of(shard);
        let stays_near = self.rules.broken(Mutant::ForwardedOnlyWithinRegion)
            && placement.servers().regions().contains_key(&own);
        let commits = needs_intact_region(&job.request);
        let target = self.role_for(&job.request)(&placement)
            .regions()
            .iter()
            .filter(|(region, _)| !stays_near || **region == own)
            .flat_map(|(region, nodes)| {
                let rank = (
                    commits && !self.is_region_intact(now, nodes),
                    *region != own,
                );
                nodes.iter().map(move |n| (rank, *n))
            })
            .filter(|(_, node)| !job.cut_off_replicas.contains(node))
            .filter_map(|(rank, node)| {
                let round_trip = self.serves_others(now, node)?;
                Some((rank, round_trip, node))
            })
            .min();
        let why = match target.filter(|_| job.may_forward) {
            _ if self.is_removed() => REMOVED,
            _ if !job.full_replicas.is_empty() => {
                return self.forward_past_full_disk(step, id, holder_is_full());
            }
            Some((_, _, node)) => return self.forward(step, id, node),
            None if !job.cut_off_replicas.is_empty() && is_weak_write(&job.request) => {
                return self.wait_for_other_replica(step, id);
            }
            None if job.request.level == Level::Strong && self.is_regional(shard) => NOT_IN_REGION,
            None if placement.readers().contains(self.me.node) => READ_ONLY,
            None => {
                "this node does not hold a replica of the key and cannot reach a node that does; try another node"
            }
        };
        self.refuse(step, id, Reason::NotHere, why);
    }

    /// Forwards a retried write to the node that received its first attempt.
    pub(crate) fn forward_to_first_node(&mut self, step: &mut Step<'_>, id: JobId, node: NodeId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let other_level = |(_, level)| level != job.request.level;
        let refusal = if job.request.retry_of.is_some_and(other_level) {
            Refusal::not_applied(Reason::Invalid, OTHER_LEVEL)
        } else if job.may_forward && self.answers_retries(step.now.monotonic, node) {
            let request = job.request.clone();
            return self.send_forward(step, id, request, node);
        } else {
            unknown(FIRST_NODE_UNREACHABLE)
        };
        self.finish(step, id, Err(refusal));
    }

    /// Forwards a job that no node has applied.
    pub(crate) fn forward(&mut self, step: &mut Step<'_>, id: JobId, to: NodeId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if self.is_about_to_leave(self.me.node) && !job.request.command.is_read() {
            return self.refuse(step, id, Reason::NotHere, LEAVING);
        }
        let mut request = job.request.clone();
        match self.prepare_forwarded_write(step, &mut request, to) {
            Ok(()) => self.send_forward(step, id, request, to),
            Err(refusal) => self.finish(step, id, Err(refusal)),
        }
    }

    fn send_forward(&mut self, step: &mut Step<'_>, id: JobId, mut request: Request, to: NodeId) {
        request.deadline = self.time_left(id, step.now.monotonic);
        self.send_forward_within(step, id, request, to);
    }

    /// Forwards a job. The request's deadline is the time that the peer may take.
    pub(crate) fn send_forward_within(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        request: Request,
        to: NodeId,
    ) {
        if let Some(job) = self
            .jobs
            .get_mut(&id)
            .filter(|_| !request.command.is_read())
        {
            job.stage = JobStage::Begun;
        }
        self.sessions.forwarded.insert(id, to);
        let shard = request.command.shard();
        if self.sessions.waiting.remove(shard, id) {
            self.sessions.waiting.insert(shard, id, Awaited::UNCHECKED);
        }
        let start = self.peers.get(&to).map_or(0, |peer| peer.start);
        let id = id.0;
        self.send(step, to, Message::Forward { id, start, request });
    }

    /// Resumes the reads that were forwarded to a node that has become unreachable. They wait for their entries here, or go to another
    /// node. A forwarded write may have been applied there, so its outcome is unknown. A retry that was forwarded to the node of its first
    /// attempt fails immediately with an unknown outcome, because only that node knows the outcome.
    pub(crate) fn resume_forwarded_reads(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        let gone = |node: &NodeId| !self.peers.get(node).is_some_and(|p| p.reachable(now));
        let unanswered = |is_meant: &dyn Fn(&Request) -> bool| -> Vec<JobId> {
            let forwarded = self.sessions.forwarded.iter();
            let ids = forwarded.filter(|(_, node)| gone(node)).map(|(id, _)| *id);
            ids.filter(|id| self.jobs.get(id).is_some_and(|job| is_meant(&job.request)))
                .collect()
        };
        let back = unanswered(&|request| request.command.is_read());
        for id in unanswered(&|request| self.node_of_first_attempt(request).is_some()) {
            self.finish(step, id, Err(unknown(FIRST_NODE_UNREACHABLE)));
        }
        for id in back {
            self.sessions.forwarded.remove(&id);
            if let Some(job) = self.jobs.get_mut(&id) {
                job.stage = JobStage::Clean;
            }
            step.emit(InternalEvent::Ready(id));
        }
    }

    /// Handles a request that a peer has forwarded.
    pub(crate) fn on_forward(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        number: u64,
        mut request: Request,
    ) {
        // The network may duplicate a message, but the request must run only once.
        let peer = self.peers.get_mut(&from);
        if !peer.is_some_and(|peer| peer.first_forward(number, self.batches.caps.served_forwards)) {
            return;
        }
        let bound = Duration::from_millis(DEADLINE_MAX_MS);
        request.deadline = step.now.monotonic + request.deadline.min(bound);
        // Limit the open requests here too. The forwarding node's limit is not enough, because a cancelled request no longer counts there,
        // but continues to run here.
        let is_full = self.jobs.len() >= self.batches.caps.open_requests;
        let refusal = self
            .shutdown_refusal(&request)
            .or_else(|| is_full.then(|| Refusal::not_applied(Reason::Overloaded, OVERLOADED)));
        let id = self.open_job(Requester::Peer(from, number), request);
        match refusal {
            Some(refusal) => self.finish(step, id, Err(refusal)),
            None => step.emit(InternalEvent::Ready(id)),
        }
    }

    /// Allows a local retry of a request that another node definitely did not apply.
    fn forget_elsewhere(&mut self, id: JobId, result: &Result<Reply, Refusal>) {
        let refused = result.as_ref().is_err_and(|r| r.applied == Applied::No);
        if let Some(job) = self.jobs.get(&id).filter(|_| refused)
            && let (Some(request), Some(row)) = (job.request.request_id, job.request.command.row())
        {
            let recent = self.eventual.recent_mut();
            recent.forget_elsewhere(row, request);
        }
    }

    /// Whether the node to which a job was forwarded has stopped serving the shard, so that the job may go to another node.
    fn has_stopped_serving(&self, id: JobId, from: NodeId) -> bool {
        self.jobs.get(&id).is_some_and(|job| {
            let placement = self.placement_of(job.request.command.shard());
            let serves = self.role_for(&job.request)(&placement).contains(from);
            !serves && self.node_of_first_attempt(&job.request).is_none()
        })
    }

    /// Handles the reply to a forwarded request.
    pub(crate) fn on_forwarded(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        number: u64,
        mut result: Result<Reply, Refusal>,
    ) {
        let id = JobId(number);
        // Only the most recent target of the request may reply.
        if self.sessions.forwarded.get(&id) != Some(&from) {
            return;
        }
        self.sessions.forwarded.remove(&id);
        self.forget_elsewhere(id, &result);
        if let Some(refusal) = self.note_full_disk(id, from, &result) {
            return self.resume_after_full_disk(step, id, refusal);
        }
        if let Err(refusal) = &result
            && self.forward_past_cut_off(step, id, from, refusal)
        {
            return;
        }
        let is_not_there = |it: &Refusal| it.reason.for_clients() == Reason::NotHere;
        if self.note_shutdown(from, &result)
            || (result.as_ref().is_err_and(is_not_there) && self.has_stopped_serving(id, from))
        {
            if let Some(job) = self.jobs.get_mut(&id) {
                job.stage = JobStage::Clean;
            }
            return step.emit(InternalEvent::Ready(id));
        }
        let far = self
            .peers
            .get(&from)
            .is_some_and(|p| p.region != self.me.region);
        if let Ok(reply) = &mut result {
            reply.receipt.forwarded_to = Some(from);
            reply.receipt.wan_round_trips += u8::from(far);
        }
        self.finish(step, id, result);
    }
}
