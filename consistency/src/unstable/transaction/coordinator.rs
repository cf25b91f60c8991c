//! The coordinator of one call: reads and evaluates the transaction, and tries to commit it until the deadline.

mod errors;
mod etags;
#[cfg(feature = "mutants")]
mod mutants;
mod uniqueness;
mod validation;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use self::errors::{not_applied, too_old};
use super::completion::Unfinished;
use super::contention::{CLAIM_RENEWAL, Claims};
use super::record::TransactionRecord;
use super::steps::{Steps, intent_answer};
use super::{
    Abandoned, AttemptIds, Call, Cleanup, Committed, Ended, Evaluator, Failed, FailedItem, Host,
    IntentAnswer, IntentStep, Observed, Owner, Prepare, Priority, Recovered, Target, TransactionId,
    TransactionTag, Verdict, Write, Written,
};
use crate::clock::Hlc;
use crate::key::{RegionId, Row};
use crate::limits::indexes::INTENT_MS_PER_OWNER;
use crate::limits::transactions::{INTENT_BYTES_PER_MS, INTENT_TIMEOUT_MS, INTENT_TIMEOUT_MS_MAX};
use crate::mutants::Mutant;
use crate::record::RequestId;
use crate::request::Applied;
use crate::unstable::{Reason, Refusal, Reply, Request};

/// Rounds of strong reads after which a transaction without writes claims its rows. The first round often fails only because the local
/// replica lags.
const VALIDATIONS_UNCLAIMED: u32 = 2;

/// Rounds of strong reads after which it locks its rows instead, because claims do not stop eventual writes.
const VALIDATIONS_MAX: u32 = 8;

/// Attempts with an unknown outcome after which a call fails.
const DOUBTS_MAX: u32 = 3;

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
    // Each region has its own record, because the outcome in another region says nothing about this region's rows.
    let session = session
        ^ call
            .region
            .map_or(0, |it| xxhash_rust::xxh3::xxh3_64(&[it.0]));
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
        targets: call
            .targets
            .iter()
            .map(|it| call.with_unique_read(it))
            .collect(),
        record,
        is_retry: call.may_be_retry && request_id.is_some(),
        issued: request_id.map(|it| it.issued),
        priority: claims.as_ref().map(|it| it.priority),
        turn: None,
        attempts: 0,
        doubts: 0,
        confirmed: BTreeMap::new(),
        outdated: BTreeSet::new(),
        contended: Vec::new(),
        cleanup: Cleanup {
            claims,
            ..Cleanup::default()
        },
    };
    let result = match coordinator.run(ids, evaluator).await {
        Ok(outcome) => {
            let result = coordinator.reply(outcome);
            coordinator.add_etags(result).await
        }
        Err(refusal) => Err(coordinator.failure(refusal)),
    };
    if call.needs_etags && matches!(&result, Err(it) if it.refusal.applied == Applied::Maybe) {
        // A later attempt from the same source would replace the outcome that the retry looks up.
        *ids = AttemptIds::default();
    }
    Ended {
        result,
        attempts: coordinator.attempts,
        cleanup: coordinator.cleanup,
    }
}

struct Coordinator<'a, H> {
    steps: Steps<'a, H>,
    call: &'a Call,
    /// The call's targets, followed by the rows that unique indexes have added to the current evaluation.
    targets: Vec<Target>,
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
    /// For each row, the result of its previous strong read.
    confirmed: BTreeMap<Row, Observed>,
    /// The rows and etags of the values that a strong operation has found to be replaced.
    outdated: BTreeSet<(Row, Bytes)>,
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
    /// The name of the unique index that has failed the verdict, if it is known.
    violated: Option<String>,
}

impl Evaluation {
    fn new(values: Vec<Observed>, verdict: Verdict, id: Option<TransactionId>) -> Evaluation {
        Evaluation {
            values,
            verdict,
            id,
            etags: Vec::new(),
            violated: None,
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
            self.targets.truncate(self.call.targets.len());
            let mut values = self.read(0..self.targets.len() + 1).await?;
            let record = values.pop().unwrap_or_default();
            if let Some(value) = &record.value {
                return self.replay(value, in_doubt);
            }
            if !record.etag.is_empty() && !self.steps.broken(Mutant::ExpiredRecordReused) {
                return Err(too_old());
            }
            let verdict = evaluator.evaluate(&values).await?;
            let mut evaluation = Evaluation::new(values, verdict, None);
            self.check_uniqueness(&mut evaluation).await?;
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
                // The rows of a regional keyspace have no strong versions to wait for.
                match self.turn.take().filter(|_| self.call.region.is_none()) {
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

    /// The start time of the next attempt. A restore dates the attempt by it, so it must follow the writes that the attempt has read.
    /// An inspection must also cover the client's time in the record's prepare.
    fn start_time(&self) -> Hlc {
        let issued = self.issued.unwrap_or(Hlc::ZERO);
        let summary = &self.steps.summary;
        summary.hlc.max(summary.context.newest()).max(issued)
    }

    fn in_session(&self, request: Request) -> Request {
        Request {
            context: self.call.context.clone(),
            ..request
        }
    }

    /// The row of a target, or after the last target, that of the record.
    fn row(&self, at: usize) -> &Row {
        self.targets.get(at).map_or(&self.record.row, |it| &it.row)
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
            rows: self.targets.iter().map(|it| it.row.clone()).collect(),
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
            self.outdated
                .insert((self.row(at).clone(), etag.unwrap_or_default()));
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
        let added_rows = (self.targets.len() - self.call.targets.len()) as u64;
        let extra_ms = bytes as u64 / INTENT_BYTES_PER_MS + added_rows * INTENT_MS_PER_OWNER;
        let usual = Duration::from_millis(INTENT_TIMEOUT_MS + extra_ms);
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
            // Change streams omit internal rows, so a restore must not expect them.
            let in_keyspace = written
                .iter()
                .filter(|it| it.shard().keyspace == row.shard().keyspace && !it.is_internal());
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
                catalog: self.call.catalog,
                ..self.in_session(self.steps.request(row, step))
            }
        };
        let mut requests = Vec::new();
        for (at, target) in self.targets.iter().enumerate() {
            let is_checked = target.reads;
            #[cfg(feature = "mutants")]
            let is_checked = is_checked && !self.skips_check(at, evaluation);
            let expect = is_checked.then(|| evaluation.values[at].etag.clone());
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
        let targets = self.targets.iter().zip(evaluation.writes());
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
            mut values,
            verdict,
            mut etags,
            violated,
            ..
        } = evaluation;
        values.truncate(self.call.targets.len());
        let reply = self.steps.summary.clone();
        let failed = match verdict {
            Verdict::Fail(failed) => failed,
            Verdict::Commit(mut writes) => {
                writes.truncate(values.len());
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
                    replayed_etags: Vec::new(),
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
            // A client that may only write a row must not get its value.
            current: values
                .get(index)
                .filter(|_| reason != Reason::NotUnique)
                .cloned(),
        };
        Err(Failed {
            refusal: Refusal {
                context: reply.context,
                ..self.call.verdict_error(&failed, violated.as_deref())
            },
            items: failed.iter().map(item).collect(),
        })
    }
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
