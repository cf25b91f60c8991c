//! Sends the requests of a coordinator or a recovery in *rounds* of concurrent requests, and combines their receipts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::{Host, IntentAnswer, IntentStep, TimeUnit, TransactionId};
use crate::key::{NodeId, Row};
use crate::limits::transactions::CLAIM_UNITS;
use crate::mutants::Mutant;
use crate::register::intent::lock_backoff;
use crate::request::{Answer, Command, Level, Reason, Refusal, Reply, Request};

/// How often a step that is safe to repeat is sent. The acceptors' recovery takes over after that.
const TRIES_MAX: u32 = 3;

/// A round that is shorter than this has not filled the links.
const FAST_ROUND: Duration = Duration::from_millis(700);

pub(super) struct Steps<'a, H> {
    pub(super) host: &'a H,
    began: Duration,
    pub(super) deadline: Duration,
    /// The time that remains at least after a successful round. It is zero if a client is waiting.
    pub(super) extension: Duration,
    /// The number of rows to which a repeatable step is sent at once. It grows with each fast round.
    pub(super) window: usize,
    /// The duration of the last round.
    pub(super) round_time: Duration,
    /// The duration of one round trip in the last round. A round takes several if its ballots meet others.
    pub(super) trip_time: Duration,
    /// The unit that the node has measured for a group's calls. Unlike `trip_time`, it omits timeouts.
    pub(super) unit: TimeUnit,
    /// All replies so far, combined into one. Later requests never carry its context, which can name writes of a lost region that they
    /// would wait for.
    pub(super) summary: Reply,
    /// The etags of the intents that a recovery has published.
    pub(super) recovered: BTreeMap<Row, Bytes>,
    /// The writers of the rows that were watched for a turn.
    pub(super) winners: BTreeSet<NodeId>,
}

impl<'a, H: Host> Steps<'a, H> {
    pub(super) fn new(host: &'a H, deadline: Duration) -> Steps<'a, H> {
        let mut summary = Reply::new(Answer::Intent(IntentAnswer::Absent), Level::Strong);
        summary.receipt.staleness = Some(Duration::ZERO);
        Steps {
            host,
            began: host.now(),
            deadline,
            extension: Duration::ZERO,
            window: usize::MAX,
            round_time: Duration::ZERO,
            trip_time: Duration::ZERO,
            unit: TimeUnit::MIN,
            summary,
            recovered: BTreeMap::new(),
            winners: BTreeSet::new(),
        }
    }

    pub(super) fn broken(&self, mutant: Mutant) -> bool {
        self.host.rules().broken(mutant)
    }

    pub(super) fn request(&self, row: &Row, step: IntentStep) -> Request {
        Request::new(
            Command::Intent(row.clone(), step),
            Level::Strong,
            self.deadline,
        )
    }

    /// Sends one round.
    pub(super) async fn send(&mut self, requests: Vec<Request>) -> Vec<Result<Reply, Refusal>> {
        if requests.is_empty() {
            return Vec::new();
        }
        let sent = self.host.now();
        let results = self.host.send(requests).await;
        self.round_time = self.host.now().saturating_sub(sent);
        let (summary, mut trips) = (&mut self.summary, 0);
        for reply in results.iter().flatten() {
            summary.context.join(&reply.context);
            summary.hlc = summary.hlc.max(reply.hlc);
            trips = trips.max(reply.receipt.wan_round_trips);
            if reply.level == Level::Strong {
                summary.receipt.join(&reply.receipt);
            }
        }
        self.trip_time = self.round_time / u32::from(trips.max(1));
        summary.receipt.wan_round_trips = summary.receipt.wan_round_trips.saturating_add(trips);
        results
    }

    /// Sends a step that is safe to repeat to several rows, and repeats it where it fails. A row of a purged keyspace has no intents.
    pub(super) async fn each(
        &mut self,
        rows: &[Row],
        step: IntentStep,
    ) -> Result<Vec<IntentAnswer>, Refusal> {
        self.each_with(rows, |_| step.clone()).await
    }

    /// Publishes the intents of a committed attempt. `etags` has the etag of each chosen intent, or is empty.
    pub(super) async fn publish(
        &mut self,
        id: TransactionId,
        rows: &[Row],
        etags: &[Bytes],
    ) -> Result<Vec<IntentAnswer>, Refusal> {
        let step = |at: usize| IntentStep::Publish(id, etags.get(at).cloned().unwrap_or_default());
        self.each_with(rows, step).await
    }

    /// Like [`Self::each`], with a step for each position.
    pub(super) async fn each_with(
        &mut self,
        rows: &[Row],
        step: impl Fn(usize) -> IntentStep,
    ) -> Result<Vec<IntentAnswer>, Refusal> {
        let mut answers = vec![IntentAnswer::Absent; rows.len()];
        let mut open: Vec<usize> = (0..rows.len()).collect();
        let mut failures = 0;
        while !open.is_empty() {
            let round: Vec<usize> = open.drain(..self.window.min(open.len())).collect();
            let requests = round
                .iter()
                .map(|at| self.request(&rows[*at], step(*at)))
                .collect();
            let results = self.send(requests).await;
            if self.round_time < FAST_ROUND && round.len() == self.window && rows.len() > 1 {
                self.window += 1;
            }
            let mut error = None;
            for (at, result) in round.into_iter().zip(results) {
                match result.and_then(intent_answer) {
                    Ok(answer) => answers[at] = answer,
                    Err(_) if self.host.is_purged(rows[at].shard().keyspace) => {}
                    Err(refusal) => {
                        open.push(at);
                        error = Some(refusal);
                    }
                }
            }
            failures += u32::from(error.is_some());
            match error {
                None => self.deadline = self.deadline.max(self.host.now() + self.extension),
                Some(refusal) if failures == TRIES_MAX || !self.has_time_for(1) => {
                    return Err(refusal);
                }
                Some(_) => self.pause().await,
            }
        }
        Ok(answers)
    }

    /// Whether a pause and this many further rounds are likely to end before the deadline.
    pub(super) fn has_time_for(&self, rounds: u32) -> bool {
        self.time_after(rounds) < self.deadline
    }

    /// The time at which a pause and this many further rounds are likely to end.
    pub(super) fn time_after(&self, rounds: u32) -> Duration {
        // A round that waited for a failed node says little about the next one.
        let round = self.round_time.min(Duration::from_millis(500));
        self.host.now() + self.backoff() * 2 + round.max(self.unit.round_trip()) * rounds
    }

    /// The time after which a waiting transaction renews its claims.
    pub(super) fn claim_renewal(&self) -> Duration {
        self.unit.times(CLAIM_UNITS / 2)
    }

    /// Waits for a random time, so that competing transactions do not collide again.
    pub(super) async fn pause(&self) {
        let permille = (self.host.random() % 2000) as u32;
        self.host.sleep(self.backoff() * permille / 1000).await;
    }

    fn backoff(&self) -> Duration {
        lock_backoff(self.round_time, self.host.now().saturating_sub(self.began))
    }
}

pub(super) fn intent_answer(reply: Reply) -> Result<IntentAnswer, Refusal> {
    match reply.answer {
        Answer::Intent(answer) => Ok(answer),
        _ => Err(unexpected_answer()),
    }
}

pub(super) fn unexpected_answer() -> Refusal {
    let message = "a replica gave an invalid answer to a step of the transaction; check that all nodes run the same version";
    Refusal::maybe_applied(Reason::UnknownOutcome, message)
}
