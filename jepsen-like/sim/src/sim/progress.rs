//! The property `progress`: a feature works whenever its [rule](hansa_consistency::availability) holds.
//!
//! The monitor sees every request that reaches a node, and assigns it to a *cell*: a feature, the client's region, and a shard or keyspace.
//! A cell *stalls* if clients keep trying for 15 seconds without a success, although the rule of each attempt has held since it was sent.
//! After the faults of an outage have ended, every cell that clients still try must have a success within 30 seconds, whatever its rule.
//!
//! The monitor schedules no event and draws no random number, so it does not change a run.
//!
//! | File | Contents |
//! | --- | --- |
//! | `attempt.rs` | The cell of a request, and the shards that it needs |
//! | `situation.rs` | The replicas that work and can be reached in the simulated world |
//! | `trial.rs` | The attempts of one cell, and the definition of a stall |
//! | `rivals.rs` | The errors that other transactions explain |
//! | `probes.rs` | The clients that try every level and stream during an outage |
//! | `expected.rs` | The stalls that the product is known to have |

mod attempt;
mod expected;
pub(super) mod probes;
mod rivals;
mod situation;
mod trial;

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::request::{Reason, Refusal, Reply};
use hansa_consistency::transaction::Call;

use self::attempt::{Attempt, Cell};
pub use self::expected::fixed_failures;
use self::probes::Probes;
use self::rivals::Rivalry;
use self::situation::View;
pub(super) use self::situation::{PROCESSOR_MIN, SYNC_MS_MAX};
use self::trial::Trial;
use super::world::World;

/// The interval at which the rules are evaluated, in microseconds. The monitor may miss a shorter fault.
const SAMPLE_US: u64 = 500_000;

/// The state of the check.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    cells: BTreeMap<Cell, Trial>,
    /// The cell of each attempt without a reply.
    open: BTreeMap<AttemptId, Cell>,
    /// The hurried transactions without a reply whose rule has held so far. Their errors decide whether they count as attempts.
    hurried: BTreeMap<AttemptId, Attempt>,
    /// The rows of each attempt without a reply.
    rivalries: BTreeMap<AttemptId, Rivalry>,
    next_sample_us: u64,
    probes: Probes,
    pub(super) violations: Vec<String>,
    /// The causes of the expected failures that have occurred.
    pub(super) expected: BTreeSet<&'static str>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum AttemptId {
    Operation(u64),
    /// The number of a coordinator.
    Transaction(u64),
}

/// Whether an error is the result of the request itself, so that no available cluster would have avoided it.
fn is_caused_by_request(reason: Reason) -> bool {
    matches!(
        reason.for_clients(),
        Reason::ConditionFailed
            | Reason::NotUnique
            | Reason::Overflow
            | Reason::BelowZero
            | Reason::SharesUnreachable
            | Reason::TooManySiblings
            | Reason::BundleFull
            | Reason::UnknownOutcome
            | Reason::UnknownKeyspace
            | Reason::WrongType
            | Reason::LevelNotSupported
            | Reason::StrongOnly
            | Reason::Invalid
    )
}

/// Whether a short deadline can cause an error, because the call has expired behind other transactions.
fn is_caused_by_hurry(reason: Reason) -> bool {
    matches!(reason, Reason::Contended | Reason::DeadlineExceeded)
}

impl Monitor {
    fn begin(&mut self, id: AttemptId, cell: Cell, attempt: Attempt) {
        self.open.insert(id, cell);
        self.cells.entry(cell).or_default().add(attempt);
    }

    fn begin_hurried(&mut self, id: AttemptId, cell: Cell, attempt: Attempt) {
        self.open.insert(id, cell);
        self.hurried.insert(id, attempt);
    }

    fn end(&mut self, id: AttemptId, error: Option<&Refusal>, now_us: u64) {
        let Some(cell) = self.open.remove(&id) else {
            return;
        };
        let (trial, hurried) = (
            self.cells.entry(cell).or_default(),
            self.hurried.remove(&id),
        );
        let Some(refusal) = error.filter(|it| !is_caused_by_request(it.reason)) else {
            return trial.succeed(now_us);
        };
        trial.error = Some(refusal.reason);
        if let Some(mut attempt) = hurried.filter(|_| !is_caused_by_hurry(refusal.reason)) {
            // A trial needs its attempts in order, and after its last success.
            attempt.sent_us = now_us;
            trial.add(attempt);
        }
    }

    /// Discards the attempts whose rule does not hold now, and reports the cells that stall.
    fn sample(&mut self, world: &World) {
        let (view, now_us) = (View::of(world), world.now_us);
        self.hurried.retain(|id, attempt| {
            let situation = view.situation(&self.open[id], attempt);
            situation.is_some_and(|it| it.meets_rule())
        });
        for (cell, trial) in &mut self.cells {
            if trial.attempts.iter().any(|it| it.is_delivered(world)) {
                trial.succeed(now_us);
            }
            let attempts = &mut trial.attempts;
            attempts.retain(|it| view.situation(cell, it).is_some_and(|it| it.meets_rule()));
            // The fault can end shortly before the stall does, so look for its cause earlier.
            trial.cause = trial.overdue(now_us).and_then(|first| {
                let situation = view.situation(cell, first)?;
                trial.cause.or_else(|| expected::cause_of(&situation))
            });
            let Some(attempts) = trial.take_stalled(now_us) else {
                continue;
            };
            let Some(situation) = view.situation(cell, &attempts[0]) else {
                continue;
            };
            match trial.cause {
                Some(cause) => self.expected.extend([cause]),
                None => self.violations.push(format!(
                    "{cell:?} had no success from {} ms to {} ms, although node {} could use {:?}, which meets the rule {:?}; last error: {:?}",
                    attempts[0].sent_us / 1000,
                    now_us / 1000,
                    attempts[0].node.0,
                    situation.group,
                    cell.feature.requirement(),
                    trial.error,
                )),
            }
        }
    }
}

impl World {
    /// Shows the monitor an event that a node is about to handle.
    pub(super) fn monitor_event(&mut self, node: NodeId, event: &Event) {
        if self.now_us >= self.progress.next_sample_us {
            let mut monitor = std::mem::take(&mut self.progress);
            monitor.next_sample_us = self.now_us + SAMPLE_US;
            monitor.sample(self);
            self.progress = monitor;
        }
        if let Event::Request { id, request } = event
            && let Some((cell, mut attempt)) = Attempt::of_request(self, node, request)
        {
            attempt.has_unknown_past &= !self.progress.probes.is_new_session(id.0);
            let id = AttemptId::Operation(id.0);
            let rivalry = Rivalry::of_request(request, &self.invariants.transactions);
            self.progress.rivalries.insert(id, rivalry);
            self.progress.begin(id, cell, attempt);
        }
    }

    /// Shows the monitor a reply that leaves its node.
    pub(super) fn monitor_reply(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        self.end_attempt(AttemptId::Operation(number), result.as_ref().err());
        probes::answered(self, number, result);
    }

    /// Whether a node can use all nodes of the cluster.
    pub(super) fn has_all_nodes(&self, node: NodeId) -> bool {
        View::of(self).has_all_nodes(node)
    }

    /// Shows the monitor the call that the coordinator with this number serves. A hurried call cannot wait for several other transactions,
    /// so it does not count if it ends with `CONTENDED` or `DEADLINE_EXCEEDED`.
    pub(super) fn monitor_transaction(
        &mut self,
        coordinator: u64,
        node: NodeId,
        call: &Call,
        is_hurried: bool,
    ) {
        let id = AttemptId::Transaction(coordinator);
        let rivalry = Rivalry::of_call(call, &self.invariants.transactions);
        self.progress.rivalries.insert(id, rivalry);
        match Attempt::of_transaction(self, node, call) {
            Some((cell, attempt)) if is_hurried => self.progress.begin_hurried(id, cell, attempt),
            Some((cell, attempt)) => self.progress.begin(id, cell, attempt),
            None => {}
        }
    }

    /// Shows the monitor the reply of a coordinator.
    pub(super) fn monitor_transaction_reply(&mut self, coordinator: u64, error: Option<&Refusal>) {
        self.end_attempt(AttemptId::Transaction(coordinator), error);
    }

    fn end_attempt(&mut self, id: AttemptId, error: Option<&Refusal>) {
        let (rivalry, ledger) = (
            self.progress.rivalries.remove(&id),
            &self.invariants.transactions,
        );
        // With room for only a few requests, a node rejects most of the load, so all attempts of a cell can fail by chance.
        let sheds_load =
            self.sizes().batches.caps.open_requests < BatchSizes::default().caps.open_requests;
        let is_explained = |it: &Refusal| {
            (sheds_load && it.reason == Reason::Overloaded)
                || rivalry.as_ref().is_some_and(|own| own.explains(it, ledger))
        };
        let error = error.filter(|it| !is_explained(it));
        self.progress.end(id, error, self.now_us);
    }
}
