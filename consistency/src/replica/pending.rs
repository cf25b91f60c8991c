//! Requests in progress, called *jobs*. A job records the requester, the deadline and the stage that the request has
//! reached.
//!
//! A request's *session token* records the writes that its client has made or seen.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, OpId, ShardId};
use crate::register::intent::Priority;
use crate::request::{Applied, Command, Reason, Refusal, Reply, Request};
use crate::session::Context;

use super::internal_events::InternalEvent;
use super::replies::context_of;
use super::step::Step;
use super::{Replica, Timer};
use crate::effect::{Effect, Note};
use crate::message::Message;
use crate::mutants::Mutant;
use crate::version::Dot;

/// The ID of a request in progress on this replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct JobId(pub(super) u64);

/// The recipient of a job's result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Requester {
    /// A client of this node.
    Client(OpId),
    /// A peer that forwarded the request, and the peer's number for the request.
    Peer(NodeId, u64),
    /// There is no recipient. The replica itself started the request, to complete a strong write whose value is accepted but not known to
    /// be chosen.
    Recovery,
    /// Another job, of which this one is a part.
    Job(JobId),
}

/// The result of a job that is a part of another job.
#[derive(Debug)]
pub(crate) struct FinishedPart {
    pub(crate) whole: JobId,
    pub(crate) part: JobId,
    pub(crate) command: Command,
    pub(crate) result: Result<Reply, Refusal>,
}

/// The progress of a job, which determines the error at its deadline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobStage {
    /// Nothing has been written or sent to another node.
    Clean,
    /// The job is waiting until this replica has applied the writes that its session token requires.
    Session,
    /// The request may have taken effect.
    Begun,
}

/// The requests in progress. Jobs are boxed because they have several hundred bytes, and the map moves its values.
pub(crate) type Jobs = BTreeMap<JobId, Box<Job>>;

/// A request in progress.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) requester: Requester,
    pub(crate) request: Request,
    pub(crate) stage: JobStage,
    /// The number of round trips between regions so far.
    pub(crate) round_trips: u8,
    /// Whether the request may still be forwarded.
    pub(crate) may_forward: bool,
    /// The peers that have rejected the forwarded request because their disks are full.
    pub(crate) full_replicas: Vec<NodeId>,
    /// The peers that have rejected the forwarded request because they cannot reach the nodes that it needs.
    pub(crate) cut_off_replicas: Vec<NodeId>,
    /// The local log entry that must be durable before the reply is sent.
    pub(crate) entry: Option<Dot>,
    /// The time at which the request is forwarded if it has not been served here.
    pub(crate) forward_at: Option<Duration>,
    /// The newest rebalancing stage that the request's session has seen, from its session token.
    pub(crate) token_stage: u64,
    /// From the request's session token: the end of the newest time range of lost writes against which the session has already been checked
    /// (`sessions/losses.rs`).
    pub(crate) loss_mark: Option<Hlc>,
    /// The token as it was received, while part of it is withheld from `request` (`sessions/dependencies.rs`).
    pub(crate) whole_token: Option<Box<Context>>,
    /// The rank of a strong request that has met the lock of a transaction.
    pub(crate) priority: Option<Priority>,
    /// The milliseconds that a slow link adds to the claim of the request's next operation.
    pub(crate) claim_extension_ms: u16,
    /// Whether the reply contains rows that an earlier step has read. Their writes may not be durable yet.
    pub(crate) has_earlier_reads: bool,
    /// Whether the job's deadline timer is set, and its client can cancel it.
    is_watched: bool,
    /// The parts that this job has opened, including finished ones.
    parts: Vec<JobId>,
}

impl Replica {
    /// Opens a job and sets its deadline.
    pub(crate) fn open_job(&mut self, requester: Requester, request: Request) -> JobId {
        let id = self.open_unwatched_job(requester, request);
        self.watch_job(id);
        id
    }

    /// Opens a job whose result goes to the job `whole`, and that ends with `whole` at the latest.
    pub(crate) fn open_part(&mut self, whole: JobId, request: Request) -> JobId {
        let part = self.open_job(Requester::Job(whole), request);
        if let Some(job) = self.jobs.get_mut(&whole) {
            job.parts.push(part);
        }
        part
    }

    /// Opens a job without a deadline timer, for a request that will probably finish at once. The caller must call [`Replica::watch_job`]
    /// in the same step.
    pub(crate) fn open_unwatched_job(
        &mut self,
        requester: Requester,
        mut request: Request,
    ) -> JobId {
        self.next_job += 1;
        let id = JobId(self.next_job);
        let may_forward = matches!(requester, Requester::Client(_));
        let job = Job {
            token_stage: request.context.set_stage(0),
            loss_mark: request.context.set_loss_mark(None),
            whole_token: None,
            requester,
            request,
            stage: JobStage::Clean,
            round_trips: 0,
            may_forward,
            full_replicas: Vec::new(),
            cut_off_replicas: Vec::new(),
            entry: None,
            forward_at: None,
            priority: None,
            claim_extension_ms: 0,
            has_earlier_reads: false,
            is_watched: false,
            parts: Vec::new(),
        };
        self.jobs.insert(id, Box::new(job));
        id
    }

    /// Sets the deadline of a job that is still open, and lets its client cancel it.
    pub(crate) fn watch_job(&mut self, id: JobId) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        job.is_watched = true;
        if let Requester::Client(op) = job.requester {
            self.clients.insert(op, id);
        }
        let deadline = job.request.deadline;
        self.set_timer(deadline, Timer::Deadline(id));
    }

    /// Sends the result of a job, and removes the job. Does nothing if the job was cancelled or has expired.
    pub(crate) fn finish(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        mut result: Result<Reply, Refusal>,
    ) {
        let Some(mut job) = self.close_job(id) else {
            return;
        };
        job.return_token(&mut result);
        self.forget_lost_causes(&job.request, &mut result);
        if let Err(refusal) = &mut result {
            self.explain_regional(&job.request, refusal);
        }
        let unknown = |refusal: &Refusal| refusal.reason == Reason::UnknownOutcome;
        if job.requester != Requester::Recovery && result.as_ref().is_err_and(unknown) {
            step.note(Note::OutcomeUnknown);
        }
        match job.requester {
            Requester::Recovery => {}
            Requester::Job(whole) => {
                self.finished_parts.push(FinishedPart {
                    whole,
                    part: id,
                    command: job.request.command,
                    result,
                });
                step.emit(InternalEvent::PartsFinished);
            }
            Requester::Client(op) => {
                self.clients.remove(&op);
                if self.mark_losses(&job, &mut result) {
                    step.note(Note::SessionLost);
                }
                self.set_token_stage(&job, &mut result);
                self.shorten_token(context_of(&mut result));
                let local_read = job.request.command.is_read()
                    && job.request.level != crate::request::Level::Strong;
                // Decide whether the reply must wait for the disk sync. A local read waits only if it saw this step's own writes, which can
                // happen when a waiting session resumes. An error does not wait if the request never began, because it reveals nothing that
                // a crash could lose.
                let waits = match &result {
                    Ok(reply) => {
                        // A strong read that only had to query the acceptors is treated like a local read, because their responses were
                        // durable before they were sent.
                        let is_proven = job.entry.is_none()
                            && reply.receipt.path == Some(crate::request::Path::Proven);
                        !(local_read || is_proven)
                            || step.has_read_own_writes()
                            || job.has_earlier_reads
                    }
                    Err(_) => job.stage == JobStage::Begun,
                };
                step.push_effect(Effect::Reply {
                    id: op,
                    result,
                    waits,
                });
            }
            Requester::Peer(node, id) => self.send(step, node, Message::Forwarded { id, result }),
        }
    }

    /// Removes a job, its parts and all references to them, so that a late result is ignored.
    fn close_job(&mut self, id: JobId) -> Option<Box<Job>> {
        let job = self.jobs.remove(&id)?;
        let shard = job.request.command.shard();
        self.sessions.forget(shard, id);
        self.eventual.forget(id);
        self.membership.forget(id);
        if job.request.command.row().is_none() {
            self.strong.forget_range(id);
            self.index_queries.forget(id);
        }
        if job.is_watched {
            self.timers
                .remove(&(job.request.deadline, Timer::Deadline(id)));
        }
        if let Some(at) = job.forward_at {
            self.timers.remove(&(at, Timer::Forward(id)));
        }
        if let Some(dot) = job.entry {
            self.forget_waiting(shard, dot, id);
        }
        for part in &job.parts {
            self.close_job(*part);
        }
        Some(job)
    }

    /// Removes a job from the replies that wait for a log entry.
    fn forget_waiting(&mut self, shard: ShardId, dot: Dot, job: JobId) {
        let Some(held) = self.shards.get_mut(&shard) else {
            return;
        };
        let name = (dot.origin, dot.seq);
        if let Some(waiting) = held.waiting.get_mut(&name) {
            waiting.retain(|w| w.job != job);
            if waiting.is_empty() {
                held.waiting.remove(&name);
            }
        }
    }

    /// Fails a job with an error that guarantees that nothing was applied.
    pub(crate) fn refuse(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        reason: Reason,
        message: impl Into<String>,
    ) {
        self.finish(step, id, Err(Refusal::not_applied(reason, message)));
    }

    /// Marks a job as possibly applied.
    pub(crate) fn begun(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.stage = JobStage::Begun;
        }
    }

    /// Fails a job whose deadline has passed.
    pub(crate) fn on_deadline(&mut self, step: &mut Step<'_>, id: JobId) {
        let Some(job) = self.jobs.get(&id) else {
            return;
        };
        let unharmed =
            job.request.command.is_read() || self.rules.broken(Mutant::TimeoutSaysNotApplied);
        let refusal = match job.stage {
            _ if job.request.max_staleness.is_some() => Refusal::not_applied(
                Reason::TooStale,
                "this node could not confirm before the deadline that its data is within the staleness bound; allow more \
                 staleness, or read at another level",
            ),
            JobStage::Session => Refusal::not_applied(
                Reason::SessionUnavailable,
                "this node could not confirm before the deadline that it has all writes that this session has seen, so nothing was applied. \
                 If the region or node that the session last used is down, this happens in every region until it returns or is evicted. \
                 To continue without those writes, start a new session, or use level eventual; otherwise retry",
            ),
            JobStage::Clean => Refusal::not_applied(
                Reason::DeadlineExceeded,
                "the deadline passed before anything was written; it is safe to retry",
            ),
            JobStage::Begun => Refusal {
                applied: match unharmed {
                    true => Applied::No,
                    false => Applied::Maybe,
                },
                ..Refusal::not_applied(
                    Reason::DeadlineExceeded,
                    "the deadline passed while the request was in progress; retry with the same request id, or read the \
                     key to check whether a write was applied",
                )
            },
        };
        self.finish(step, id, Err(refusal));
    }

    /// Removes the job of a client that has stopped waiting.
    pub(crate) fn on_cancelled(&mut self, op: OpId) {
        if let Some(id) = self.clients.remove(&op) {
            self.close_job(id);
        }
    }

    /// The time until a job's deadline.
    pub(crate) fn time_left(&self, id: JobId, now: Duration) -> Duration {
        self.jobs.get(&id).map_or(Duration::ZERO, |job| {
            job.request.deadline.saturating_sub(now)
        })
    }

    /// The timestamp to put into a reply.
    pub(crate) fn reply_hlc(&mut self, step: &Step<'_>) -> Hlc {
        self.clock.read(step.now)
    }
}
