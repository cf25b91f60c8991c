//! The coordinator of one call: reads and evaluates the transaction, and tries to commit it until the deadline.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;

use super::completion::Unfinished;
use super::contention::{CLAIM_RENEWAL, Claims};
use super::record::TransactionRecord;
use super::steps::{Steps, intent_answer, unexpected_answer};
use super::{
    Abandoned, AttemptIds, Call, Cleanup, Committed, Ended, Evaluator, Failed, FailedItem, Host,
    IntentAnswer, IntentStep, Observed, Owner, Prepare, Priority, Recovered, TransactionId,
    TransactionTag, Verdict, Write, Written,
};
use crate::clock::Hlc;
use crate::key::{RegionId, Row};
use crate::limits::transactions::{INTENT_BYTES_PER_MS, INTENT_TIMEOUT_MS, INTENT_TIMEOUT_MS_MAX};
use crate::mutants::Mutant;
use crate::record::RequestId;
use crate::register::fence::fence_of;
use crate::request::{Applied, Found, Level};
use crate::unstable::{Answer, Command, Reason, Refusal, Reply, Request};

/// Rounds of strong reads after which a transaction without writes claims its rows. The first round often fails only because the local
/// replica lags.
const VALIDATIONS_UNCLAIMED: u32 = 2;

/// Rounds of strong reads after which it locks its rows instead, because claims do not stop eventual writes.
const VALIDATIONS_MAX: u32 = 8;

/// Attempts with an unknown outcome after which a call fails.
const DOUBTS_MAX: u32 = 3;

/// Failed items that an error message names. The message must fit into the trailers of a gRPC call.
const NAMED_ITEMS_MAX: usize = 5;

/// Serves one call of a transaction. The caller replies to the client, and then runs the cleanup.
pub async fn transact(
    host: &impl Host,
    call: &Call,
    ids: &mut AttemptIds,
    evaluator: &mut impl Evaluator,
) -> Ended {
    // A transaction that cannot write is simply run again by a retry, which then also gets the values.
    let request_id = call
        .request_id
        .filter(|_| call.targets.iter().any(|it| it.writes));
    let (session, seq) = request_id.map_or_else(
        || (host.random(), host.random() as u32),
        |it| (it.session, it.seq),
    );
    let record = match TransactionRecord::new(call, session, seq) {
        Ok(record) => record,
        Err(refusal) => {
            let items = Vec::new();
            return Ended {
                result: Err(Failed { refusal, items }),
                attempts: 0,
                cleanup: Cleanup::default(),
            };
        }
    };
    let claims = call
        .kept_claims
        .as_ref()
        .and_then(|it| it.inherit(&call.targets));
    let mut coordinator = Coordinator {
        steps: Steps::new(host, call.deadline),
        call,
        record,
        is_retry: call.may_be_retry && request_id.is_some(),
        issued: request_id.map(|it| it.issued),
        priority: claims.as_ref().map(|it| it.priority),
        turn: None,
        attempts: 0,
        doubts: 0,
        confirmed: vec![None; call.targets.len()],
        outdated: BTreeSet::new(),
        contended: Vec::new(),
        cleanup: Cleanup {
            claims,
            ..Cleanup::default()
        },
    };
    let result = match coordinator.run(ids, evaluator).await {
        Ok(outcome) => coordinator.reply(outcome),
        Err(refusal) => Err(coordinator.failure(refusal)),
    };
    Ended {
        result,
        attempts: coordinator.attempts,
        cleanup: coordinator.cleanup,
    }
}

struct Coordinator<'a, H> {
    steps: Steps<'a, H>,
    call: &'a Call,
    record: TransactionRecord,
    /// The time in the client's request ID, or else the start time of the first attempt.
    issued: Option<Hlc>,
    /// Whether an earlier call may have committed the transaction, or may still commit it.
    is_retry: bool,
    priority: Option<Priority>,
    /// A target that the last attempt found locked, and the version to wait for.
    turn: Option<(usize, u32)>,
    attempts: u32,
    /// The number of attempts that may have committed.
    doubts: u32,
    /// For each target, the result of its previous strong read.
    confirmed: Vec<Option<Observed>>,
    /// The positions and etags of the values that a strong operation has found to be replaced.
    outdated: BTreeSet<(usize, Bytes)>,
    /// The targets that stopped the last round.
    contended: Vec<usize>,
    /// The work that remains if the call ends now.
    cleanup: Cleanup,
}

/// The values that a call has read, and their verdict.
struct Evaluation {
    /// Empty if the verdict comes from the record of an earlier call.
    values: Vec<Observed>,
    verdict: Verdict,
    /// The attempt that tried to commit the verdict.
    id: Option<TransactionId>,
    /// The new etag of each target. It is empty if the reply to the prepare was lost.
    etags: Vec<Bytes>,
}

impl Evaluation {
    fn new(values: Vec<Observed>, verdict: Verdict, id: Option<TransactionId>) -> Evaluation {
        Evaluation {
            values,
            verdict,
            id,
            etags: Vec::new(),
        }
    }

    fn writes(&self) -> &[Option<Write>] {
        match &self.verdict {
            Verdict::Commit(writes) => writes,
            Verdict::Fail(_) => &[],
        }
    }

    fn has_writes(&self) -> bool {
        self.writes().iter().any(Option::is_some)
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Returns the evaluation that has taken effect.
    async fn run(
        &mut self,
        ids: &mut AttemptIds,
        evaluator: &mut impl Evaluator,
    ) -> Result<Evaluation, Refusal> {
        let may_write = self.call.targets.iter().any(|it| it.writes);
        let (mut validations, mut in_doubt, mut claimed_at) = (0, Vec::new(), None);
        loop {
            let (values, record) = self.read().await?;
            if let Some(value) = &record.value {
                return self.replay(value, in_doubt);
            }
            if !record.etag.is_empty() && !self.steps.broken(Mutant::ExpiredRecordReused) {
                return Err(too_old());
            }
            let verdict = evaluator.evaluate(&values).await?;
            let mut evaluation = Evaluation::new(values, verdict, None);
            // If another attempt could commit, a failure is final only once the record has it.
            let must_record = may_write
                && (self.is_retry || self.doubts > 0)
                && !self.steps.broken(Mutant::FailureNotRecorded);
            if evaluation.has_writes() || must_record || validations == VALIDATIONS_MAX {
                let id = ids.next(self.steps.host, self.start_time());
                if self.attempt(id, &mut evaluation, record.etag).await? {
                    return Ok(evaluation);
                }
                if self.doubts as usize > in_doubt.len() {
                    in_doubt.push(evaluation);
                }
            } else if self.validate(&mut evaluation.values).await? {
                return Ok(evaluation);
            } else {
                validations += 1;
            }
            if !self.contended.is_empty() {
                self.check_time_for(2)?;
                let needs_claims = validations >= VALIDATIONS_UNCLAIMED
                    && self.attempts == 0
                    && claimed_at.is_none_or(|it| self.steps.host.now() > it + CLAIM_RENEWAL);
                match self.turn.take() {
                    Some((at, turn)) => self.steps.wait_for_turn(self.row(at), turn).await,
                    None if needs_claims => {
                        claimed_at = Some(self.steps.host.now());
                        self.claim_read_rows().await?;
                    }
                    None => self.steps.pause().await,
                }
            }
        }
    }

    /// The transaction's place in the queues of its rows, which is fixed when it is first needed.
    fn priority(&mut self, since: Hlc) -> Priority {
        let number = self.steps.host.random();
        *self.priority.get_or_insert(Priority { since, number })
    }

    /// Records that these rows may have the transaction's claims, which the cleanup then withdraws.
    fn remember_claims(&mut self, priority: Priority, mut rows: Vec<Row>) {
        let earlier = self.cleanup.claims.take();
        rows.extend(earlier.into_iter().flat_map(|it| it.rows));
        rows.sort_unstable();
        rows.dedup();
        self.cleanup.claims = Some(Claims { priority, rows });
    }

    /// Makes younger writes wait, so that the rows stop changing once the older writes have ended.
    async fn claim_read_rows(&mut self) -> Result<(), Refusal> {
        let priority = self.priority(self.start_time());
        let positions = self.read_targets().into_iter();
        let rows: Vec<Row> = positions.map(|at| self.row(at).clone()).collect();
        self.remember_claims(priority, rows.clone());
        let claimed = self.steps.each(&rows, IntentStep::Claim(priority)).await;
        claimed.map(drop).map_err(not_applied)
    }

    /// Gives up while the outcome is still known, unless there is time for this many rounds.
    fn check_time_for(&self, rounds: u32) -> Result<(), Refusal> {
        let message = "other requests kept changing or locking rows of the transaction until too little time was left; retry, allow more time, \
                       or spread the writes over more keys";
        match self.steps.has_time_for(rounds) {
            true => Ok(()),
            false => Err(Refusal::not_applied(Reason::Contended, message)),
        }
    }

    /// The start time of the next attempt. A restore dates the attempt by it, so it must follow the writes that the attempt has read.
    /// An inspection must also cover the client's time in the record's prepare.
    fn start_time(&self) -> Hlc {
        let issued = self.issued.unwrap_or(Hlc::ZERO);
        let summary = &self.steps.summary;
        summary.hlc.max(summary.context.newest()).max(issued)
    }

    /// The positions of the targets that are read.
    fn read_targets(&self) -> Vec<usize> {
        let targets = &self.call.targets;
        (0..targets.len()).filter(|at| targets[*at].reads).collect()
    }

    fn in_session(&self, request: Request) -> Request {
        Request {
            context: self.call.context.clone(),
            ..request
        }
    }

    /// The row of a target, or after the last target, that of the record.
    fn row(&self, at: usize) -> &Row {
        self.call
            .targets
            .get(at)
            .map_or(&self.record.row, |it| &it.row)
    }

    /// Reads the targets and the record from the nearest replicas.
    async fn read(&mut self) -> Result<(Vec<Observed>, Observed), Refusal> {
        let mut read = self.read_targets();
        read.push(self.call.targets.len());
        let get = |at: &usize| {
            let command = Command::Get(self.row(*at).clone());
            self.in_session(Request::new(command, Level::Session, self.call.deadline))
        };
        let requests = read.iter().map(get).collect();
        let results = self.steps.send(requests).await;
        let mut values = vec![Observed::default(); self.call.targets.len() + 1];
        for (at, result) in read.iter().zip(results) {
            values[*at] = observed(result?)?;
        }
        // The replica that finds a newer version logs it, but a read-only region may not receive that entry for a long time.
        read.retain(|&at| {
            let is_outdated = |it: &Observed| self.outdated.contains(&(at, it.etag.clone()));
            if is_outdated(&values[at])
                && let Some(Some(confirmed)) = self.confirmed.get(at)
            {
                values[at] = confirmed.clone();
            }
            is_outdated(&values[at])
        });
        let strong = self.read_strong(&read).await?;
        for (at, value) in read.into_iter().zip(strong) {
            if let Some(value) = value {
                values[at] = value;
            }
        }
        let record = values.pop().unwrap_or_default();
        Ok((values, record))
    }

    /// Reads the rows at these positions at level strong. A locked row gives `None`.
    async fn read_strong(&mut self, positions: &[usize]) -> Result<Vec<Option<Observed>>, Refusal> {
        let request =
            |at: &usize| self.in_session(self.steps.request(self.row(*at), IntentStep::Read));
        let requests = positions.iter().map(request).collect();
        let results = self.steps.send(requests).await;
        let value = |reply: Reply| match reply.answer {
            Answer::Intent(IntentAnswer::Locked { .. }) => Ok(None),
            _ => observed(reply).map(Some),
        };
        results.into_iter().map(|it| it.and_then(value)).collect()
    }

    /// Returns the outcome in the record.
    fn replay(&self, value: &Bytes, own: Vec<Evaluation>) -> Result<Evaluation, Refusal> {
        let Some((id, failed)) = self.record.decode(value) else {
            let message = "the request ID belongs to an earlier transaction that had other items, or whose keyspace has since been created again; \
                           this call wrote nothing. If it was a retry, read the rows to check; otherwise use a new request ID";
            return Err(Refusal::not_applied(Reason::Invalid, message));
        };
        let verdict = match failed.is_empty() {
            true => Verdict::Commit(Vec::new()),
            false => Verdict::Fail(failed),
        };
        let own = own.into_iter().find(|it| it.id == Some(id));
        Ok(own.unwrap_or_else(|| Evaluation::new(Vec::new(), verdict, Some(id))))
    }

    /// Returns whether strong reads prove that the values are a snapshot. A strong write took effect before it could be read locally, so
    /// if it is still current, it was current when this round began.
    async fn validate(&mut self, values: &mut [Observed]) -> Result<bool, Refusal> {
        let read = self.read_targets();
        let results = self.read_strong(&read).await?;
        self.contended.clear();
        let mut is_ordered = true;
        for (at, strong) in read.into_iter().zip(results) {
            if let Some(strong) = strong
                .as_ref()
                .filter(|_| self.steps.broken(Mutant::ReadsNotValidated))
            {
                values[at] = strong.clone();
            }
            let etag = &values[at].etag;
            if strong.as_ref().is_none_or(|it| it.etag != *etag) {
                self.contended.push(at);
                self.outdated
                    .extend(strong.is_some().then(|| (at, etag.clone())));
            }
            // An eventual write or an expiry takes effect only when a strong operation returns it, so it needs two rounds.
            let is_weak = !etag.is_empty() && fence_of(etag).is_none();
            is_ordered &= !is_weak
                || self.confirmed[at] == strong
                || self.steps.broken(Mutant::WeakValueTrusted);
            self.confirmed[at] = strong;
        }
        Ok(is_ordered && self.contended.is_empty())
    }

    /// Runs one attempt, and returns whether it is known to have committed.
    async fn attempt(
        &mut self,
        id: TransactionId,
        evaluation: &mut Evaluation,
        record_etag: Bytes,
    ) -> Result<bool, Refusal> {
        self.issued.get_or_insert(id.started);
        let priority = self.priority(id.started);
        let attempt = Abandoned {
            id,
            record: self.record.row.clone(),
            rows: self.call.targets.iter().map(|it| it.row.clone()).collect(),
            timeout: self.intent_timeout(evaluation),
        };
        let requests = self.prepares(&attempt, priority, evaluation, record_etag);
        let results = self.steps.send(requests).await;
        self.attempts += 1;
        self.contended.clear();
        self.steps.summary.receipt.durable_regions = durable_regions(&results);
        let mut answers: Vec<_> = results
            .into_iter()
            .map(|it| it.and_then(intent_answer))
            .collect();
        if self.steps.broken(Mutant::CommitWithoutRecord) {
            answers.pop();
        }
        evaluation.id = Some(id);
        evaluation.etags = answers.iter().map(new_etag).collect();
        for at in (0..answers.len()).filter(|at| answers[*at] == Ok(IntentAnswer::Stale)) {
            let etag = evaluation.values.get(at).map(|it| it.etag.clone());
            self.outdated.insert((at, etag.unwrap_or_default()));
        }
        if answers.iter().any(|it| self.is_rejection(it)) {
            self.abort(attempt, priority, answers).await?;
            return Ok(false);
        }
        self.doubts += 1;
        self.cleanup.attempt = Some((attempt.clone(), Unfinished::InDoubt));
        let Some(error) = answers.into_iter().find_map(Result::err) else {
            // The prepares have removed their claims. Inherited claims can be on other rows.
            self.cleanup.claims.take_if(|claims| {
                claims
                    .rows
                    .retain(|it| *it != attempt.record && !attempt.rows.contains(it));
                claims.rows.is_empty()
            });
            self.publish(attempt, evaluation).await?;
            return Ok(true);
        };
        if !self.steps.has_time_for(1) {
            return Err(error);
        }
        let recovered = self.steps.recover(&attempt).await?;
        self.cleanup.attempt = None;
        match recovered {
            Recovered::Committed => Ok(true),
            // The next read of the record shows whether another node has committed the attempt.
            Recovered::Released if self.doubts < DOUBTS_MAX => Ok(false),
            Recovered::Released if error.reason == Reason::UnknownOutcome => Err(too_old()),
            Recovered::Released => Err(error),
        }
    }

    /// Recovery aborts an attempt whose prepares are still in flight. A large attempt, or one that follows such an abort, gets more time.
    fn intent_timeout(&self, evaluation: &Evaluation) -> Duration {
        let writes = evaluation.writes().iter().flatten();
        let written: usize = writes.flat_map(|it| &it.value).map(Bytes::len).sum();
        let bytes = written + Observed::total_bytes(&evaluation.values);
        let usual = Duration::from_millis(INTENT_TIMEOUT_MS + bytes as u64 / INTENT_BYTES_PER_MS);
        let left = self.call.deadline.saturating_sub(self.steps.host.now());
        let raised = (usual * 4u32.pow(self.doubts)).min(left);
        let timeout = usual.max(raised).max(self.call.cleanup_time * 3 / 2);
        timeout.min(Duration::from_millis(INTENT_TIMEOUT_MS_MAX))
    }

    /// The prepares of the targets, followed by that of the record.
    fn prepares(
        &self,
        attempt: &Abandoned,
        priority: Priority,
        evaluation: &Evaluation,
        record_etag: Bytes,
    ) -> Vec<Request> {
        let (id, written) = (attempt.id, self.written_rows(evaluation));
        let prepare = |row: &Row, expect, write: Option<Write>, rows| {
            let in_keyspace = written
                .iter()
                .filter(|it| it.shard().keyspace == row.shard().keyspace);
            let owner = Owner {
                tag: TransactionTag {
                    id,
                    rows: in_keyspace.count() as u16,
                },
                record: attempt.record.clone(),
                timeout_ms: attempt.timeout.as_millis() as u32,
                rows,
            };
            let (ttl, write) = (
                write.as_ref().and_then(|it| it.ttl),
                write.map(|it| it.value),
            );
            let step = IntentStep::Prepare(Box::new(Prepare {
                owner,
                priority,
                expect,
                write,
            }));
            Request {
                request_id: Some(id.request()),
                ttl,
                ..self.in_session(self.steps.request(row, step))
            }
        };
        let mut requests = Vec::new();
        for (at, target) in self.call.targets.iter().enumerate() {
            let expect = target.reads.then(|| evaluation.values[at].etag.clone());
            let write = evaluation.writes().get(at).cloned().flatten();
            requests.push(prepare(&target.row, expect, write, Vec::new()));
        }
        let outcome = Write {
            value: Some(self.record.encode(id, &evaluation.verdict)),
            ttl: Some(self.call.record_ttl),
        };
        let mut record = prepare(
            &attempt.record,
            Some(record_etag),
            Some(outcome),
            attempt.rows.clone(),
        );
        // Once the record has been collected, the shard's watermark rejects the time of the first call.
        if !self.steps.broken(Mutant::RecordUsesAttemptTime) {
            let issued = self.issued.unwrap_or(id.started);
            record.request_id = Some(RequestId {
                issued,
                ..id.request()
            });
        }
        requests.push(record);
        requests
    }

    fn written_rows(&self, evaluation: &Evaluation) -> Vec<Row> {
        let targets = self.call.targets.iter().zip(evaluation.writes());
        targets
            .filter(|it| it.1.is_some())
            .map(|it| it.0.row.clone())
            .collect()
    }

    /// Whether a prepare has failed and can never succeed.
    fn is_rejection(&self, answer: &Result<IntentAnswer, Refusal>) -> bool {
        match answer {
            Ok(answer) => !matches!(answer, IntentAnswer::Prepared(_)),
            Err(error) => {
                error.applied == Applied::No || self.steps.broken(Mutant::UnknownCountsAsRejected)
            }
        }
    }

    async fn publish(
        &mut self,
        attempt: Abandoned,
        evaluation: &Evaluation,
    ) -> Result<(), Refusal> {
        if self.steps.broken(Mutant::ReplyBeforePublish) {
            return Ok(());
        }
        let rows = self.written_rows(evaluation);
        // Only the prepares of writes return an etag.
        let etags: Vec<Bytes> = evaluation
            .etags
            .iter()
            .filter(|it| !it.is_empty())
            .cloned()
            .collect();
        self.steps.publish(attempt.id, &rows, &etags).await?;
        let published = Unfinished::Published(self.steps.summary.context.clone());
        self.cleanup.attempt = Some((attempt, published));
        Ok(())
    }

    /// Replaces the intents of a rejected attempt with claims. No node can commit the attempt, so the record needs no decision.
    async fn abort(
        &mut self,
        mut attempt: Abandoned,
        priority: Priority,
        answers: Vec<Result<IntentAnswer, Refusal>>,
    ) -> Result<(), Refusal> {
        let mut rows = std::mem::take(&mut attempt.rows);
        rows.push(attempt.record.clone());
        let mut error = None;
        for (at, answer) in answers.into_iter().enumerate() {
            match answer {
                Ok(IntentAnswer::Stale) => self.contended.push(at),
                Ok(IntentAnswer::Locked { turn }) => {
                    self.contended.push(at);
                    self.turn.get_or_insert((at, turn));
                }
                Err(refusal) if refusal.applied == Applied::No => error = error.or(Some(refusal)),
                _ => attempt.rows.push(rows[at].clone()),
            }
        }
        if !self.contended.is_empty() {
            self.remember_claims(priority, rows);
        }
        self.cleanup.attempt = Some((attempt.clone(), Unfinished::Aborted));
        error.map_or_else(|| self.check_time_for(3), Err)?;
        let finish = IntentStep::Finish {
            id: attempt.id,
            commit: false,
            claim: Some(priority),
        };
        let finished = self.steps.each(&attempt.rows, finish).await;
        finished.map_err(not_applied)?;
        self.cleanup.attempt = None;
        Ok(())
    }

    /// The reply for an evaluation that has taken effect.
    fn reply(&mut self, evaluation: Evaluation) -> Result<Committed, Failed> {
        let replayed = evaluation.values.is_empty();
        let id = evaluation
            .id
            .filter(|_| replayed || evaluation.has_writes());
        let Evaluation {
            values,
            verdict,
            mut etags,
            ..
        } = evaluation;
        let reply = self.steps.summary.clone();
        let failed = match verdict {
            Verdict::Fail(failed) => failed,
            Verdict::Commit(writes) => {
                etags.resize(writes.len(), Bytes::new());
                let version = |(write, etag): (Option<Write>, Bytes)| {
                    Some(Written {
                        value: write?.value,
                        etag,
                    })
                };
                let written = writes.into_iter().zip(etags).map(version).collect();
                return Ok(Committed {
                    reply,
                    id,
                    replayed,
                    read: values,
                    written,
                });
            }
        };
        if let (Some(kept), Some(claims), Some((at, _))) =
            (&self.call.kept_claims, &self.cleanup.claims, failed.first())
            && self.cleanup.attempt.is_none()
        {
            self.cleanup.offer = kept.offer(self.row(*at), claims);
        }
        let item = |&(index, reason): &(usize, Reason)| FailedItem {
            index,
            reason,
            current: values.get(index).cloned(),
        };
        Err(Failed {
            refusal: Refusal {
                context: reply.context,
                ..verdict_error(&failed)
            },
            items: failed.iter().map(item).collect(),
        })
    }

    /// The reply for a call that ends without an outcome.
    fn failure(&self, mut refusal: Refusal) -> Failed {
        if refusal.reason == Reason::QuorumUnreachable {
            // The replica's message recommends a weaker level, which a transaction does not have.
            refusal.message = "this node cannot reach a majority of the replicas of every row in the transaction; try another \
                               region, or retry when the replicas are reachable"
                .to_owned();
        } else if refusal.reason == Reason::DeadlineExceeded {
            // The replica's advice about retries applies to one step, and not to the transaction.
            refusal.message = "the deadline passed before the transaction completed".to_owned();
        }
        // Like the error of any other write, this error describes only this call, so that the client can try another node. However, the
        // locks that stopped a retry may be those of its earlier call.
        let is_in_doubt = self.doubts > 0 || (self.is_retry && refusal.reason == Reason::Contended);
        if self.call.targets.iter().all(|it| !it.writes) {
            refusal.applied = Applied::No;
        } else if is_in_doubt {
            refusal.applied = Applied::Maybe;
            if refusal.reason != Reason::UnknownOutcome {
                refusal.message = format!(
                    "the transaction may have committed; retry with the same request ID, or read its rows to check. This call stopped because: {}",
                    refusal.message
                );
            }
        }
        let reason = refusal.reason;
        let is_reported =
            |at: &&usize| reason == Reason::Contended && **at < self.call.targets.len();
        let contended = self.contended.iter().filter(is_reported);
        let items = contended
            .map(|&index| FailedItem {
                index,
                reason,
                current: None,
            })
            .collect();
        Failed { refusal, items }
    }
}

/// The error of a step that cannot commit the transaction, even if the step has taken effect.
fn not_applied(refusal: Refusal) -> Refusal {
    Refusal {
        applied: Applied::No,
        ..refusal
    }
}

fn observed(reply: Reply) -> Result<Observed, Refusal> {
    let Answer::Read {
        found,
        etag,
        expires_at,
    } = reply.answer
    else {
        return Err(unexpected_answer());
    };
    let value = match found {
        Found::Nothing => None,
        Found::Value(value) => Some(value),
        _ => {
            let message = "a transaction can use only registers and the register fields of maps";
            return Err(Refusal::not_applied(Reason::WrongType, message));
        }
    };
    Ok(Observed {
        value,
        etag,
        expires_at,
    })
}

fn new_etag(answer: &Result<IntentAnswer, Refusal>) -> Bytes {
    answer.as_ref().map(IntentAnswer::etag).unwrap_or_default()
}

/// The regions that are known to have stored all of these prepares.
fn durable_regions(results: &[Result<Reply, Refusal>]) -> Vec<RegionId> {
    let mut stored = results.iter().map(|it| {
        it.as_ref()
            .map_or(&[][..], |it| &it.receipt.durable_regions)
    });
    let mut regions = stored.next().unwrap_or_default().to_vec();
    for others in stored {
        regions.retain(|it| others.contains(it));
    }
    regions
}

/// The error for a verdict with these failed targets. A failed condition takes precedence, because it may guard the other items.
fn verdict_error(failed: &[(usize, Reason)]) -> Refusal {
    let reasons = failed.iter().map(|it| it.1);
    let reason = reasons
        .min_by_key(|it| *it != Reason::ConditionFailed)
        .unwrap_or(Reason::ConditionFailed);
    let mut rest = failed.iter().filter(|it| it.1 == reason);
    let named = rest.by_ref().take(NAMED_ITEMS_MAX);
    let named: Vec<String> = named.map(|it| format!("items[{}]", it.0)).collect();
    let items = match rest.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    };
    let (problem, fix) = match reason {
        Reason::ConditionFailed => (
            "the condition was not met",
            "base the next attempt on the current values",
        ),
        Reason::WrongType => (
            "the value is not a 64-bit decimal integer",
            "use `add` and `at_least` only on such values",
        ),
        Reason::Overflow => ("the sum would overflow 64 bits", "add a smaller amount"),
        _ => (
            "the change does not fit the current value",
            "correct the request",
        ),
    };
    Refusal::not_applied(
        reason,
        format!("{problem} for {items}, so nothing was written; {fix}"),
    )
}

fn too_old() -> Refusal {
    let message = "the request ID is older than the records of transactions, so the transaction may already have been applied; read its \
                   rows to check. For a new transaction, use the server clock from a recent reply";
    Refusal::maybe_applied(Reason::UnknownOutcome, message)
}
