//! Moves a request past a replica that is *cut off*: it is reachable, but cannot reach the nodes that the request needs.
//!
//! Only that replica knows of its broken links. It rejects the request as not applied, and the client's node chooses another replica:
//!
//! | Request | The replica lacks | Next replica |
//! | --- | --- | --- |
//! | An eventual or session write | A majority of its region | Any that may serve the write. If none is reachable, the write waits for one. |
//! | A strong request | A quorum, or a majority of its region | Another in the same region |
//! | A read with a staleness bound | Recent reports of the writers | Another in the same region |
//!
//! A request cannot loop, because only the client's node forwards it, and tries each replica once.

use std::time::Duration;

use crate::key::{NodeId, RegionId};
use crate::limits::HEARTBEAT_IDLE_MS;
use crate::request::{Applied, Level, Reason, Refusal, Request};

use crate::replica::internal_events::InternalEvent;
use crate::replica::pending::{Job, JobId, JobStage, Requester};
use crate::replica::step::Step;
use crate::replica::{Replica, Timer};

const NO_MAJORITY: &str = "the node that holds the key cannot reach a majority of the key's replicas in its region, and the write \
    was not applied; try another region, or retry later";

/// Whether a request is a write at level `eventual` or `session`.
pub(super) fn is_weak_write(request: &Request) -> bool {
    request.level != Level::Strong && !request.command.is_read()
}

impl Replica {
    /// The error for a forwarded write that this replica could log, but not commit.
    pub(crate) fn cut_off_refusal(&self, now: Duration, job: &Job) -> Option<Refusal> {
        let (request, shard) = (&job.request, job.request.command.shard());
        // A retry needs this node, which alone knows its outcome.
        let rejects = matches!(job.requester, Requester::Peer(..))
            && is_weak_write(request)
            && !self.region_reachable(now, shard)
            && !self.may_reconnect(now, shard)
            && job.stage != JobStage::Begun
            && request.retry_of.is_none()
            && self.is_new_request(request);
        rejects.then(|| Refusal::not_applied(Reason::QuorumUnreachable, NO_MAJORITY))
    }

    /// Continues a job that a peer has rejected, if the peer is cut off and another replica may do better. Returns whether it continues.
    pub(super) fn forward_past_cut_off(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        from: NodeId,
        refusal: &Refusal,
    ) -> bool {
        let says_so = matches!(refusal.reason, Reason::QuorumUnreachable | Reason::TooStale)
            && refusal.applied == Applied::No;
        let may_move =
            |job: &Job| job.may_forward && self.node_of_first_attempt(&job.request).is_none();
        if !says_so || !self.jobs.get(&id).map(Box::as_ref).is_some_and(may_move) {
            return false;
        }
        let Some(job) = self.jobs.get_mut(&id) else {
            return false;
        };
        job.cut_off_replicas.push(from);
        if !is_weak_write(&job.request) {
            let region = self.topology.region_of(from);
            return region.is_some_and(|it| self.forward_within(step, id, it));
        }
        job.stage = JobStage::Clean;
        self.sessions.forget(job.request.command.shard(), id);
        step.emit(InternalEvent::Ready(id));
        true
    }

    /// Forwards a read whose staleness bound this replica cannot meet to a neighbor. If there is none, the read fails with `refusal`.
    pub(super) fn forward_stale_read(&mut self, step: &mut Step<'_>, id: JobId, refusal: Refusal) {
        let may_help = refusal.reason == Reason::TooStale;
        if !may_help || !self.forward_within(step, id, self.me.region) {
            self.finish(step, id, Err(refusal));
        }
    }

    /// Forwards a job to the nearest replica in a region that has not rejected it. Returns whether there is one.
    fn forward_within(&mut self, step: &mut Step<'_>, id: JobId, region: RegionId) -> bool {
        let Some(job) = self.jobs.get(&id).filter(|it| it.may_forward) else {
            return false;
        };
        let (now, shard) = (step.now.monotonic, job.request.command.shard());
        let nearest = self
            .untried_replicas(job)
            .into_iter()
            .filter(|it| self.topology.region_of(*it) == Some(region))
            .filter_map(|it| Some((self.serves_others(now, it)?, it)))
            .min();
        let Some((_, node)) = nearest else {
            return false;
        };
        self.sessions.forget(shard, id);
        self.forward(step, id, node);
        true
    }

    /// Holds a write until a replica that has not rejected it is reachable. Fails it if every replica has rejected it.
    pub(super) fn wait_for_other_replica(&mut self, step: &mut Step<'_>, id: JobId) {
        let job = self.jobs.get(&id);
        if job.is_none_or(|it| self.untried_replicas(it).is_empty()) {
            return self.refuse(step, id, Reason::QuorumUnreachable, NO_MAJORITY);
        }
        // The time is rounded, so that all held writes share one timer.
        let intervals = step.now.monotonic.as_millis() as u64 / HEARTBEAT_IDLE_MS;
        let next = Duration::from_millis((intervals + 1) * HEARTBEAT_IDLE_MS);
        self.membership.hold_back(id);
        self.set_timer(next, Timer::Answered);
    }

    /// The replicas that may serve a job and have not rejected it.
    fn untried_replicas(&self, job: &Job) -> Vec<NodeId> {
        let placement = self.placement_of(job.request.command.shard());
        let nodes = self.role_for(&job.request)(&placement).nodes();
        let is_untried =
            |it: &NodeId| !job.cut_off_replicas.contains(it) && !job.full_replicas.contains(it);
        nodes.filter(is_untried).collect()
    }
}
