//! Lets strong requests wait for a row that a transaction has locked, and sets the priority and the duration of their claims.
//!
//! On a slow link, a write's deadline can pass before its turn comes. This node's next write to the row then takes its priority.

use std::slice::from_ref;
use std::time::Duration;

use crate::key::Row;
use crate::limits::transactions::CLAIM_UNITS;
use crate::register::intent::lock_backoff;
use crate::request::{Command, Reason};
use crate::transaction::{IntentStep, KeptPriority, Priority, TimeUnit};

use crate::replica::pending::{JobId, JobStage};
use crate::replica::step::Step;
use crate::replica::strong::intents::step_of;
use crate::replica::{Replica, Timer};

const CONTENDED: &str = "transactions kept the key locked until the deadline, so nothing was applied; retry, or allow more time";

impl Replica {
    /// Serves a read or write that met a lock again after a pause, or fails it if the next try might not end before its deadline. From now
    /// on, the request leaves a claim on the row.
    pub(crate) fn wait_for_lock(&mut self, step: &mut Step<'_>, id: JobId, round_trips: u8) {
        let Some(shard) = self.jobs.get(&id).map(|it| it.request.command.shard()) else {
            return;
        };
        let (now, clock) = (step.now.monotonic, self.clock.read(step.now));
        let round_trip = self.quorum_round_trip(now, shard);
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        let priority = job.priority.get_or_insert_with(|| Priority {
            since: clock,
            number: self.random.next(),
        });
        if TimeUnit::new(round_trip).is_slow()
            && is_plain_write(&job.request.command)
            && let Some(row) = job.request.command.row()
        {
            // The request can also time out during a later try.
            let kept = KeptPriority {
                priority: *priority,
                wasted_turns: 0,
            };
            self.strong.kept_priorities.keep(row, kept);
        }
        let waited = Duration::from_millis(clock.ms().saturating_sub(priority.since.ms()));
        let pause = self.random.jitter(lock_backoff(round_trip, waited));
        (job.stage, job.round_trips) = (JobStage::Clean, round_trips);
        match now + (pause + round_trip) * 2 < job.request.deadline {
            true => self.set_timer(now + pause, Timer::Locked(id)),
            false => self.refuse(step, id, Reason::Contended, CONTENDED),
        }
    }

    /// Sets the priority and the duration of the claim that a request leaves if it finds its row locked.
    pub(super) fn plan_claim(&mut self, now: Duration, id: JobId, row: &Row) {
        let Some(job) = self.jobs.get_mut(&id) else {
            return;
        };
        if job.priority.is_none() && is_plain_write(&job.request.command) {
            job.priority = self
                .strong
                .kept_priorities
                .take(from_ref(row))
                .map(|it| it.priority);
        }
        let may_claim = job.priority.is_some()
            || step_of(&job.request.command).is_some_and(IntentStep::may_claim);
        if !may_claim {
            return;
        }
        let unit = self.time_unit(now, row.shard());
        if let Some(job) = self.jobs.get_mut(&id) {
            // An abandoned claim blocks its row, so the extension ends at the request's deadline.
            let unextended = now + TimeUnit::MIN.times(CLAIM_UNITS);
            let extension = unit
                .extension(CLAIM_UNITS)
                .min(job.request.deadline.saturating_sub(unextended));
            job.claim_extension_ms = extension.as_millis() as u16;
        }
    }
}

/// Whether a command is a write outside a transaction.
pub(super) fn is_plain_write(command: &Command) -> bool {
    !command.is_read() && step_of(command).is_none()
}
