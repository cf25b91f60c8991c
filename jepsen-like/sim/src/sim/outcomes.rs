//! The property `outcomes`: a request ID keeps its first definite outcome.
//!
//! | Rule | Statement |
//! | --- | --- |
//! | O1 | All replies with a definite outcome for one request ID and row are equal, including the etag and the total. |
//! | O2 | A `strong` write gets `UNKNOWN_OUTCOME` only if its session has written the row again, or the row can have evicted the ID. |
//!
//! The check sees every request and reply at the nodes, including the replies that no client waits for. A client stops retrying once it has
//! an outcome, so some runs also send *copies* of answered requests to any node, as a proxy can. Only those runs check O2.
//!
//! # Exceptions
//!
//! - A regional keyspace recognizes a retry only in the region of the first attempt, so its writes are skipped.
//! - Below `strong`, a request can apply again at another node unless it is marked as a retry. O1 skips an ID with two unmarked attempts.
//! - The rules Q8 and T3 cover the request IDs of transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::replica::{BatchSizes, Retention};
use hansa_consistency::request::{Answer, Command, Level, Reason, Refusal, Reply, Request};
use hansa_jepsen_check::random::Random;

use super::rare::Case;
use super::world::{Scheduled, World};

/// The share of the definite replies after which a copy is sent, in permille.
const COPIED_PERMILLE: u64 = 500;
/// The delay of a copy is below 2 to the power of a number in this range, in microseconds.
const DELAY_BITS: (u64, u64) = (14, 21);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Outcome {
    Written(Bytes, i64),
    Failed(Reason, Bytes),
}

impl Outcome {
    /// Returns `None` if another attempt of the request can have another result.
    fn of(level: Level, result: &Result<Reply, Refusal>) -> Option<Outcome> {
        match result.as_ref().map(|it| &it.answer) {
            Ok(Answer::Written { etag, total }) => Some(Outcome::Written(etag.clone(), *total)),
            Ok(_) => None,
            Err(refusal) => {
                let is_recorded = matches!(
                    refusal.reason,
                    Reason::ConditionFailed
                        | Reason::TooManySiblings
                        | Reason::BundleFull
                        | Reason::Overflow
                );
                (is_recorded && level == Level::Strong)
                    .then(|| Outcome::Failed(refusal.reason, refusal.etag.clone()))
            }
        }
    }
}

/// The attempts of one request ID.
#[derive(Debug, Default)]
struct Attempts {
    unmarked: u32,
    /// The first definite outcome, and the row's number of writes after it.
    first: Option<(Outcome, u64)>,
}

/// The request IDs of one row.
#[derive(Debug, Default)]
struct RowIds {
    /// By session, number and level.
    attempts: BTreeMap<(u64, u32, Level), Attempts>,
    /// The highest number of each session.
    newest: BTreeMap<u64, u32>,
    /// The number of request IDs whose first outcome was a write.
    writes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The requests without a reply and their nodes, by operation number. Their deadlines are relative.
    open: BTreeMap<u64, (NodeId, Request)>,
    rows: BTreeMap<Row, RowIds>,
    /// Decides which requests are copied; `None` if the run has no copies.
    copies: Option<Random>,
    /// The first violation.
    pub(super) violation: Option<String>,
}

/// Draws the delay of a copy in microseconds, or `None` if the request is not copied.
pub(super) fn copy_delay_us(random: &mut Random) -> Option<u64> {
    let bits = random.between(DELAY_BITS.0, DELAY_BITS.1);
    random
        .chance(COPIED_PERMILLE)
        .then(|| random.below(1 << bits))
}

impl World {
    /// Makes copies of answered requests arrive during the load.
    pub(super) fn send_copies(&mut self, seed: u64) {
        self.outcomes.copies = Some(Random::new(seed ^ 0xc091e5));
    }

    /// Notes an event that a node is about to handle.
    pub(super) fn note_request_id(&mut self, node: NodeId, event: &Event) {
        let Event::Request { id, request } = event else {
            return;
        };
        let (Some(request_id), Some(row)) = (request.request_id, request.command.row()) else {
            return;
        };
        let is_skipped = request.command.is_read()
            || matches!(request.command, Command::Intent(..))
            || self.topology().is_regional(row.shard().keyspace);
        let Some(receiver) = self.nodes.get(&node).filter(|_| !is_skipped) else {
            return;
        };
        let ids = self.outcomes.rows.entry(row.clone()).or_default();
        let key = (request_id.session, request_id.seq, request.level);
        ids.attempts.entry(key).or_default().unmarked += u32::from(request.retry_of.is_none());
        let newest = ids.newest.entry(request_id.session).or_default();
        *newest = request_id.seq.max(*newest);
        let mut request = request.clone();
        request.deadline = request
            .deadline
            .saturating_sub(receiver.now(self.now_us).monotonic);
        self.outcomes.open.insert(id.0, (node, request));
    }

    /// Checks a reply that leaves its node, and may plan a copy of its request.
    pub(super) fn check_outcome(&mut self, number: u64, result: &Result<Reply, Refusal>) {
        let Some((node, request)) = self.outcomes.open.remove(&number) else {
            return;
        };
        let (Some(id), Some(row)) = (request.request_id, request.command.row()) else {
            return;
        };
        let sessions_max = self.sizes().batches.caps.strong_sessions;
        let (is_strong, now_ms) = (request.level == Level::Strong, self.now_us / 1000);
        let describe =
            |problem: String| format!("{problem}\nnode {} at {now_ms} ms: {request:?}", node.0);
        let ids = self.outcomes.rows.entry(row.clone()).or_default();
        let Some(outcome) = Outcome::of(request.level, result) else {
            // The attempts of transactions also take entries in the row's table, and can fill a small one alone.
            let may_be_evicted = sessions_max < BatchSizes::default().caps.strong_sessions
                || 2 * ids.newest.len() > sessions_max
                || self.profile.retention.deleted < Retention::default().deleted;
            if is_strong
                && self.outcomes.copies.is_some()
                && result
                    .as_ref()
                    .is_err_and(|it| it.reason == Reason::UnknownOutcome)
            {
                if ids.newest.get(&id.session) > Some(&id.seq) {
                    self.census.counts.add(Case::OvertakenCopy);
                } else if !may_be_evicted {
                    let text = describe("O2: the outcome of a remembered ID is unknown".to_owned());
                    self.outcomes.violation.get_or_insert(text);
                }
            }
            return;
        };
        let attempts = ids
            .attempts
            .entry((id.session, id.seq, request.level))
            .or_default();
        let Some((first, writes)) = &attempts.first else {
            ids.writes += u64::from(matches!(outcome, Outcome::Written(..)));
            attempts.first = Some((outcome, ids.writes));
            return self.plan_copy(node, request);
        };
        if *first != outcome && (is_strong || attempts.unmarked <= 1) {
            let text = describe(format!("O1: a request ID has {outcome:?} after {first:?}"));
            self.outcomes.violation.get_or_insert(text);
        }
        if *writes < ids.writes {
            self.census.counts.add(match first {
                Outcome::Failed(..) => Case::CopyOfFailure,
                Outcome::Written(..) if is_strong => Case::CopyOfStrongWrite,
                Outcome::Written(..) => Case::CopyOfWeakWrite,
            });
        }
    }

    /// Sometimes sends a request again that `answered_by` has just answered.
    fn plan_copy(&mut self, answered_by: NodeId, mut request: Request) {
        let Some(random) = &mut self.outcomes.copies else {
            return;
        };
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        if let Some(delay_us) = copy_delay_us(random)
            && self.now_us + delay_us < self.profile.load_us
            && let Some(&node) = random.pick(&nodes)
        {
            // A `strong` retry is safe without a mark.
            if request.level != Level::Strong || random.chance(700) {
                request.retry_of.get_or_insert((answered_by, request.level));
            }
            let number = self.next_operation();
            self.schedule(delay_us, Scheduled::Ask(node, number, Box::new(request)));
        }
    }
}
