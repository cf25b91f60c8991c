//! Routes a client request: rejects it, delays it, forwards it to another node, or passes it to the subsystem for its
//! consistency level.

use std::time::Duration;

use crate::capability::Capability;
use crate::effect::Note;
use crate::key::{OpId, ShardId};
use crate::register::intent::IntentStep;
use crate::request::{Command, Level, Reason, Refusal, Request};

use crate::replica::eventual::{atomic, shared_entry};
use crate::replica::pending::{JobId, Requester};
use crate::replica::replies::from_the_future;
use crate::replica::step::Step;
use crate::replica::{Replica, Timer, admission};

impl Replica {
    pub(super) fn on_request(&mut self, step: &mut Step<'_>, id: OpId, mut request: Request) {
        if let Command::Intent(_, IntentStep::Prepare(prepare)) = &mut request.command
            && !self.allows(Capability::ExpiryInPrepare)
        {
            prepare.expires_at = None;
        }
        let job = self.open_unwatched_job(Requester::Client(id), request);
        if self.jobs.len() > self.batches.caps.open_requests {
            self.refuse(
                step,
                job,
                Reason::Overloaded,
                "too many requests are in progress on this node; retry later",
            );
            return;
        }
        self.serve(step, job);
        self.watch_job(job);
    }

    /// Validates a request in progress (a *job*), and routes it to the node or subsystem that serves it.
    pub(super) fn serve(&mut self, step: &mut Step<'_>, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.restore_token();
        }
        if !self.admits_stage(step, id) {
            return;
        }
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if matches!(job.request.command, Command::QueryIndex(_)) {
            return self.serve_index_query(step, id);
        }
        let issued = job.request.request_id.map(|request| request.issued);
        let admitted = self.admit(&job.request);
        let now = step.now.monotonic;
        if self.time.is_guess() && admitted.is_ok() && self.needs_timestamp(now, &job.request) {
            self.commit_time(now);
        }
        // Advance the hybrid clock to the request's issue time, so that the upper bound that the node stores for that clock covers it. After
        // a restart, the node can then tell from the issue time that it may already have served the request. While the time is a guess,
        // the client may have that time from this node, and the request is not served yet.
        let known = match issued {
            Some(issued) if admitted.is_ok() && !self.time.is_guess() => self.clock.adopt(issued),
            _ => Ok(()),
        };
        if let Err(refusal) = admitted.and(known.map_err(|ahead| from_the_future(&ahead))) {
            self.finish(step, id, Err(refusal));
            return;
        }
        self.route_job(step, id);
    }

    /// Delays, forwards or rejects a valid request, or passes it to the subsystem for its level.
    fn route_job(&mut self, step: &mut Step<'_>, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let shard = job.request.command.shard();
        let (first, is_retry) = (
            self.node_of_first_attempt(&job.request),
            job.request.retry_of.is_some(),
        );
        if is_retry && let Some(node) = first.or_else(|| self.redirect_retry(id)) {
            self.forward_to_first_node(step, id, node);
            return;
        }
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        if let Some(until) = self.held_until(step.now.monotonic, &job.request) {
            self.membership.hold_back(id);
            self.set_timer(until, Timer::Answered);
            return;
        }
        if job.request.shares_entry() && !self.may_share_entry(step.now.monotonic, id, &job.request)
        {
            self.finish(step, id, Err(shared_entry::not_shared()));
            return;
        }
        if !self.serves_request(&job.request) {
            if !self.refuse_repeated(step, id) {
                self.forward_to_holder(step, id, shard);
            }
            return;
        }
        if let Some(refusal) = self.unreported_loss(job) {
            step.note(Note::SessionLost);
            self.finish(step, id, Err(refusal));
            return;
        }
        if let Some(node) = self.failover_target(step.now.monotonic, id) {
            self.forward(step, id, node);
            return;
        }
        if let Some(refusal) = self.full_disk_refusal(id) {
            self.forward_past_full_disk(step, id, refusal);
            return;
        }
        if let Some(refusal) = self.cut_off_refusal(step.now.monotonic, job) {
            self.finish(step, id, Err(refusal));
            return;
        }
        match job.request.level {
            Level::Strong => self.serve_strong(step, id),
            Level::Eventual | Level::Session if !self.covers_for(step.now.monotonic, id, shard) => {
                if !self.refuse_repeated(step, id) {
                    self.wait_for_session(step, id, shard);
                }
            }
            Level::Eventual | Level::Session => {
                self.withhold_lost_dependencies(step.now.monotonic, id);
                self.start_lifetimes(id);
                self.serve_local(step, id, shard);
            }
        }
    }

    /// Whether this replica can accept puts that share an entry now. They are never forwarded, and never wait for their session.
    fn may_share_entry(&self, now: Duration, id: JobId, request: &Request) -> bool {
        let shard = request.command.shard();
        self.serves_request(request)
            && self.region_reachable(now, shard)
            && self.full_disk_refusal(id).is_none()
            && self.covers_for(now, id, shard)
    }

    /// Validates a request, and checks that this node is in a state to serve it.
    fn admit(&self, request: &Request) -> Result<(), Refusal> {
        match &request.command {
            _ if request.shares_entry() => shared_entry::check(request),
            Command::Atomic(key, changes) => atomic::check(&self.topology, request, key, changes),
            _ => admission::check(&self.topology, request),
        }?;
        self.admit_in_shard(request, request.command.shard())?;
        self.check_plan(request)
    }

    /// Checks that this node is in a state to serve a request in a shard.
    pub(super) fn admit_in_shard(&self, request: &Request, shard: ShardId) -> Result<(), Refusal> {
        self.admit_if_recoverable(request, shard)?;
        self.admit_regional(request, shard)?;
        let local_read = request.command.is_read() && request.level != Level::Strong;
        if local_read {
            return match self.is_hidden(shard) {
                false => Ok(()),
                true => Err(Refusal::not_applied(
                    Reason::AwaitingReadmission,
                    "this node lost its data and has not yet copied this shard from its peers; retry later, or try another node",
                )),
            };
        }
        if self.is_lost() {
            return Err(Refusal::not_applied(
                Reason::AwaitingReadmission,
                "this node lost its data and serves only eventual and session reads while it recovers from its peers; try \
                 another node",
            ));
        }
        let held_here = self.shards.contains_key(&shard);
        if held_here && self.logs.uncommitted().is_full(&self.batches.caps) {
            return Err(Refusal::not_applied(
                Reason::Overloaded,
                "too many writes on this node are waiting for a majority of the replicas in its region; try another \
                 region, or retry when those replicas are reachable",
            ));
        }
        let stays_local = request.level != Level::Strong
            || (self.is_regional(shard) && adds_data(&request.command));
        if held_here && self.logs.is_backlog_full() && stays_local {
            return Err(Refusal::not_applied(
                Reason::BacklogFull,
                "this node's replication backlog is full because no other node has received its latest writes; try \
                 another region, restore the connections between the nodes, or raise `log_bytes`",
            ));
        }
        if self.is_far_ahead() {
            return Err(Refusal::not_applied(
                Reason::ClockOutOfBounds,
                "this node wrote data while its clock was ahead, and the other nodes reject its writes until their clocks \
                 reach that time; try another node",
            ));
        }
        Ok(())
    }
}

/// Whether a command starts a write, as opposed to reading or completing a transaction.
fn adds_data(command: &Command) -> bool {
    match command {
        Command::Intent(_, step) => matches!(step, IntentStep::Prepare(_)),
        _ => !command.is_read(),
    }
}
