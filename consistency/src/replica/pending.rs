//! Requests in progress, called *jobs*. A job records the requester, the deadline and the stage that the request has
//! reached.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::Hlc;
use crate::key::{NodeId, OpId, ShardId};
use crate::request::{Applied, Reason, Refusal, Reply, Request};

use super::step::Turn;
use super::{Replica, Timer};
use crate::effect::{Effect, Note};
use crate::message::Message;
use crate::mutants::Mutant;
use crate::version::Dot;

/// An open request's number at this replica.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct JobId(pub(super) u64);

/// Who waits for the outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Requester {
    /// A client of this node.
    Client(OpId),
    /// A peer that forwarded the request, under its number for it.
    Peer(NodeId, u64),
    /// Nobody: the replica recovers an orphaned value.
    Recovery,
}

/// How far a request came: decides what a passed deadline means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum JobStage {
    /// Nothing of it left this replica or was written.
    Clean,
    /// It waits for its session's causes.
    Session,
    /// It may have taken effect.
    Begun,
}

/// The open requests. Boxed: a map moves what it holds about, and a job has some hundred bytes.
pub(crate) type Jobs = BTreeMap<JobId, Box<Job>>;

/// An open request.
#[derive(Clone, Debug)]
pub(crate) struct Job {
    pub(crate) requester: Requester,
    pub(crate) request: Request,
    pub(crate) stage: JobStage,
    /// Round trips between regions paid so far.
    pub(crate) round_trips: u8,
    /// Whether it may still be forwarded.
    pub(crate) may_forward: bool,
    /// The own entry whose durability its reply waits for.
    pub(crate) entry: Option<Dot>,
    /// When it is to be forwarded unless it is served here before.
    pub(crate) forward_at: Option<Duration>,
    /// The stage of a move that its token names.
    pub(crate) token_stage: u64,
    /// Whether its deadline timer is set and its client can cancel it.
    is_watched: bool,
}

impl Replica {
    /// Opens a job and sets its deadline.
    pub(crate) fn open_job(&mut self, requester: Requester, request: Request) -> JobId {
        let id = self.open_unwatched_job(requester, request);
        self.watch_job(id);
        id
    }

    /// Opens a job that will probably finish at once. The caller must call [`Replica::watch_job`] in the same step.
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
            requester,
            request,
            stage: JobStage::Clean,
            round_trips: 0,
            may_forward,
            entry: None,
            forward_at: None,
            is_watched: false,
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

    /// Answers a job and forgets it. A job that is gone (cancelled, expired) gets no answer.
    pub(crate) fn finish(
        &mut self,
        turn: &mut Turn<'_>,
        id: JobId,
        mut result: Result<Reply, Refusal>,
    ) {
        let Some(job) = self.close_job(id) else {
            return;
        };
        self.forget_lost_causes(&job.request, &mut result);
        let unknown = |refusal: &Refusal| refusal.reason == Reason::UnknownOutcome;
        if job.requester != Requester::Recovery && result.as_ref().is_err_and(unknown) {
            turn.note(Note::OutcomeUnknown);
        }
        match job.requester {
            Requester::Recovery => {}
            Requester::Client(op) => {
                self.clients.remove(&op);
                self.name_stage(&job, &mut result);
                let local_read = job.request.command.is_read()
                    && job.request.level != crate::request::Level::Strong;
                // A session that this step woke may have been shown what this step writes. A refusal of
                // what was never begun tells of nothing that could be lost.
                let waits = match &result {
                    Ok(reply) => {
                        // The answers to a proven strong read were durable when they left their acceptors.
                        let is_proven = job.entry.is_none()
                            && reply.receipt.path == Some(crate::request::Path::Proven);
                        !(local_read || is_proven) || turn.showed_own()
                    }
                    Err(_) => job.stage == JobStage::Begun,
                };
                turn.say(Effect::Reply {
                    id: op,
                    result,
                    waits,
                });
            }
            Requester::Peer(node, id) => self.send(turn, node, Message::Forwarded { id, result }),
        }
    }

    /// Forgets a job and everything that waits for it: an answer that comes later finds nobody.
    fn close_job(&mut self, id: JobId) -> Option<Box<Job>> {
        let job = self.jobs.remove(&id)?;
        let shard = job.request.command.shard();
        self.sessions.forget(shard, id);
        self.eventual.forget(id);
        self.membership.forget(id);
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
        Some(job)
    }

    /// A job waits for an own entry no longer.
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

    /// Refuses a job with nothing applied.
    pub(crate) fn refuse(
        &mut self,
        turn: &mut Turn<'_>,
        id: JobId,
        reason: Reason,
        message: impl Into<String>,
    ) {
        self.finish(turn, id, Err(Refusal::not_applied(reason, message)));
    }

    /// Marks a job as possibly applied.
    pub(crate) fn begun(&mut self, id: JobId) {
        if let Some(job) = self.jobs.get_mut(&id) {
            job.stage = JobStage::Begun;
        }
    }

    /// The deadline of a job has come.
    pub(crate) fn on_deadline(&mut self, turn: &mut Turn<'_>, id: JobId) {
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
                "writes that this session has seen did not reach this node before the deadline; retry, or send the \
                 request to the region that the session last used",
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
        self.finish(turn, id, Err(refusal));
    }

    /// The client is gone.
    pub(crate) fn on_cancelled(&mut self, op: OpId) {
        if let Some(id) = self.clients.remove(&op) {
            self.close_job(id);
        }
    }

    /// Time left to a job.
    pub(crate) fn time_left(&self, id: JobId, now: Duration) -> Duration {
        self.jobs.get(&id).map_or(Duration::ZERO, |job| {
            job.request.deadline.saturating_sub(now)
        })
    }

    /// The clock value a reply carries.
    pub(crate) fn reply_hlc(&mut self, turn: &Turn<'_>) -> Hlc {
        self.clock.read(turn.now)
    }
}
