//! Finds the etags of a committed attempt whose prepares this call has no replies to, because they were lost or went to an earlier call.
//!
//! The record has no etags, because it is prepared at the same time as the rows. These sources are tried in order:
//!
//! | Source | Round trips between regions | Has the etag |
//! | --- | --- | --- |
//! | This call's own recovery | 0 | If it has published the intent |
//! | The nearest replica | 0 | Once it has the write, until the row is overwritten |
//! | The row's table of request IDs | 1 | Until another attempt from the same `AttemptIds` uses the row, or the entry is evicted. A retry finds it only if its record held the decision. |
//! | A strong read | 1 | Until the row is overwritten |
//!
//! An etag contains the number of the transaction that wrote it, so the etag of another write is never taken.

use std::sync::Arc;

use bytes::Bytes;

use super::Coordinator;
use super::errors::not_applied;
use super::plan::Plan;
use super::reader::observed;
use crate::key::Row;
use crate::request::{Command, Level, Reason, Refusal, Request};
use crate::transaction::steps::intent_answer;
use crate::transaction::{
    Call, Committed, Failed, Host, IntentAnswer, IntentStep, Member, Observed, Owner, Prepare,
    TransactionId, TransactionNumber, TransactionTag,
};
use crate::version::STAMP_BYTES;

/// The search for the etags of one attempt.
struct Search {
    /// The ID in the attempt's prepares.
    id: TransactionId,
    /// The writes whose etags are still unknown.
    missing: Vec<Missing>,
    found: Vec<(usize, Bytes)>,
    /// Whether to try all sources, even if the deadline is near.
    is_required: bool,
}

/// A write whose etag is unknown.
struct Missing {
    /// The position under which its etag is reported.
    at: usize,
    row: Row,
    writer: TransactionNumber,
}

impl Search {
    fn new(id: TransactionId, missing: Vec<Missing>, is_required: bool) -> Search {
        Search {
            id,
            missing,
            found: Vec::new(),
            is_required,
        }
    }

    fn rows(&self) -> Vec<Row> {
        self.missing.iter().map(|it| it.row.clone()).collect()
    }

    /// Takes one etag for each missing write, and keeps those that its transaction has written.
    fn offer(&mut self, etags: Vec<Bytes>) {
        let missing = std::mem::take(&mut self.missing);
        debug_assert_eq!(missing.len(), etags.len());
        for (write, mut etag) in missing.into_iter().zip(etags) {
            // The etag of an expired value has a suffix.
            etag.truncate(STAMP_BYTES);
            let is_own = TransactionNumber::of_etag(&etag) == Some(write.writer);
            match is_own {
                true => self.found.push((write.at, etag)),
                false => self.missing.push(write),
            }
        }
    }
}

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Adds the etags of the prepares whose replies were lost. Fails if one is missing that a later call may still find.
    pub(super) async fn add_lost_etags(&mut self, plan: &mut Plan) -> Result<(), Refusal> {
        let lost = plan
            .rows
            .iter()
            .enumerate()
            .filter(|it| it.1.etag.is_empty());
        // No client gets the etag of an owner row.
        let targets = || self.members.iter().flat_map(|it| &it.call.targets);
        let lost = lost
            .filter(|it| !it.1.writes.is_empty() && targets().any(|target| target.row == it.1.row));
        let missing = lost.filter_map(|(at, planned)| {
            let writer = plan.evaluations[planned.writes.last()?.member].id?.number();
            let row = planned.row.clone();
            Some(Missing { at, row, writer })
        });
        let missing: Vec<Missing> = missing.collect();
        let Some(id) = plan.attempt.filter(|_| !missing.is_empty()) else {
            return Ok(());
        };
        let is_required = self.members.iter().any(|it| it.call.needs_etags);
        let mut search = Search::new(id, missing, is_required);
        let searched = self.search(&mut search).await;
        for (at, etag) in search.found {
            plan.rows[at].etag = etag;
        }
        searched.map_err(not_applied)
    }

    /// Replies to the retries that need the etags of their recorded outcomes.
    pub(super) async fn reply_with_etags(&mut self) {
        for (mut participant, mut result) in std::mem::take(&mut self.replayed) {
            let call = Arc::clone(&participant.call);
            self.steps().deadline = call.deadline;
            let added = match &mut result {
                Ok(committed) => self.add_replayed_etags(&call, committed).await,
                Err(failed) => self.add_current_rows(&call, failed).await,
            };
            match added {
                Ok(()) => self.end_call(participant, result),
                Err(refusal) => {
                    // The client must not conclude that a committed transaction was not applied.
                    participant.is_in_doubt |= result.is_ok();
                    self.fail(participant, not_applied(refusal));
                }
            }
        }
    }

    async fn add_replayed_etags(
        &mut self,
        call: &Call,
        committed: &mut Committed,
    ) -> Result<(), Refusal> {
        let Some(id) = committed.id else {
            return Ok(());
        };
        let written = call.targets.iter().enumerate().filter(|it| it.1.writes);
        let missing = written.map(|(at, it)| Missing {
            at,
            row: it.row.clone(),
            writer: id.number(),
        });
        let mut search = Search::new(id, missing.collect(), true);
        self.search(&mut search).await?;
        committed.replayed_etags = vec![Bytes::new(); call.targets.len()];
        for (at, etag) in search.found {
            committed.replayed_etags[at] = etag;
        }
        committed.reply = self.steps().summary.clone();
        Ok(())
    }

    /// Fails if an etag is missing that a later call may still find.
    async fn search(&mut self, search: &mut Search) -> Result<(), Refusal> {
        let recovered = |it: &Missing| self.reader.steps.recovered.get(&it.row).cloned();
        let etags = search.missing.iter().map(recovered);
        let etags = etags.map(Option::unwrap_or_default).collect();
        search.offer(etags);

        let local = self.get(search.rows(), Level::Eventual).await;
        search.offer(etags_of(&local));
        if !search.is_required && !self.steps().has_time_for(2) {
            return Ok(());
        }

        let recalled = self.recall(search.id, &search.rows()).await;
        let etags = recalled
            .iter()
            .map(|it| it.as_ref().map(IntentAnswer::etag));
        search.offer(etags.map(Result::unwrap_or_default).collect());

        let current = self.get(search.rows(), Level::Strong).await;
        search.offer(etags_of(&current));
        // A row that no longer has the request ID reports an unknown outcome.
        let errors = recalled.into_iter().filter_map(Result::err);
        let errors = errors.filter(|it| it.reason != Reason::UnknownOutcome);
        let error = errors
            .chain(current.into_iter().filter_map(Result::err))
            .next();
        error
            .filter(|_| !search.missing.is_empty())
            .map_or(Ok(()), Err)
    }

    /// Sends prepares that cannot succeed. A row that remembers a prepare with this ID replies with its outcome.
    pub(super) async fn recall(
        &mut self,
        id: TransactionId,
        rows: &[Row],
    ) -> Vec<Result<IntentAnswer, Refusal>> {
        if rows.is_empty() {
            return Vec::new();
        }
        let priority = self.priority(id.started);
        let request = |row: &Row| {
            // No intent results, so no node uses the owner.
            let owner = Owner {
                tag: TransactionTag { id, rows: 0 },
                record: row.clone(),
                timeout_ms: 0,
                rows: Vec::new(),
            };
            let step = IntentStep::Prepare(Box::new(Prepare::recall(owner, priority)));
            Request {
                request_id: Some(id.request()),
                ..self.reader.steps.request(row, step)
            }
        };
        let requests = rows.iter().map(request).collect();
        let results = self.steps().send(requests).await.into_iter();
        let answers: Vec<_> = results.map(|it| it.and_then(intent_answer)).collect();
        // Any other row rejects the prepare, which leaves a claim.
        let claimed: Vec<Row> = rows
            .iter()
            .zip(&answers)
            .filter(|it| matches!(it.1, Ok(IntentAnswer::Stale | IntentAnswer::Locked { .. })))
            .map(|it| it.0.clone())
            .collect();
        if !claimed.is_empty() {
            self.remember_claims(priority, claimed);
        }
        answers
    }

    /// Reads the rows whose failed conditions come from the record. The version that such a condition found is not stored.
    async fn add_current_rows(&mut self, call: &Call, failed: &mut Failed) -> Result<(), Refusal> {
        let items = failed.items.iter_mut();
        let items: Vec<_> = items
            .filter(|it| it.reason == Reason::ConditionFailed)
            .collect();
        let rows = items.iter().map(|it| call.targets[it.index].row.clone());
        let rows = self.get(rows.collect(), Level::Strong).await;
        for (item, row) in items.into_iter().zip(rows) {
            item.current = Some(row?);
        }
        failed.refusal.context.join(&self.steps().summary.context);
        Ok(())
    }

    /// Reads rows outside the client's session. A strong read waits for locks.
    async fn get(&mut self, rows: Vec<Row>, level: Level) -> Vec<Result<Observed, Refusal>> {
        let steps = self.steps();
        let get = |row| Request::new(Command::Get(row), level, steps.deadline);
        let requests = rows.into_iter().map(get).collect();
        let results = steps.send(requests).await;
        results
            .into_iter()
            .map(|it| it.and_then(observed))
            .collect()
    }
}

/// The etag of each row, which is empty if its read has failed.
fn etags_of(rows: &[Result<Observed, Refusal>]) -> Vec<Bytes> {
    rows.iter()
        .map(|row| row.as_ref().map(|it| it.etag.clone()).unwrap_or_default())
        .collect()
}
