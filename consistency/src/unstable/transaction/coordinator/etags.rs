//! Finds the etags of a committed attempt whose prepares this call has no replies to, because they were lost or went to an earlier call.
//!
//! The record has no etags, because it is prepared at the same time as the rows. These sources are tried in order:
//!
//! | Source | Round trips between regions | Has the etag |
//! | --- | --- | --- |
//! | This call's own recovery | 0 | If it has published the intent |
//! | The nearest replica | 0 | Once it has the write, until the row is overwritten |
//! | The row's table of request IDs | 1 | Until another attempt from the same `AttemptIds` uses the row, or the entry is evicted |
//! | A strong read | 1 | Until the row is overwritten |
//!
//! An etag contains the number of the attempt that wrote it, so the etag of another write is never taken.

use bytes::Bytes;

use super::errors::not_applied;
use super::validation::observed;
use super::{Coordinator, new_etag};
use crate::key::Row;
use crate::mutants::Mutant;
use crate::request::Level;
use crate::unstable::transaction::steps::intent_answer;
use crate::unstable::transaction::{
    Committed, Failed, Host, IntentAnswer, IntentStep, Observed, Owner, Prepare, TransactionId,
    TransactionNumber, TransactionTag,
};
use crate::unstable::{Command, Reason, Refusal, Request};
use crate::version::STAMP_BYTES;

/// The search for the etags of one attempt.
struct Search {
    id: TransactionId,
    /// The positions of the targets whose etags are still unknown.
    missing: Vec<usize>,
    found: Vec<(usize, Bytes)>,
    /// Whether a mutant accepts the etag of any write.
    accepts_any: bool,
}

impl Search {
    /// Takes one etag for each missing target, and keeps those that the attempt has written.
    fn offer(&mut self, etags: Vec<Bytes>) {
        let missing = std::mem::take(&mut self.missing);
        debug_assert_eq!(missing.len(), etags.len());
        for (at, mut etag) in missing.into_iter().zip(etags) {
            // The etag of an expired value has a suffix.
            etag.truncate(STAMP_BYTES);
            let is_own = TransactionNumber::of_etag(&etag) == Some(self.id.number());
            match is_own || (self.accepts_any && !etag.is_empty()) {
                true => self.found.push((at, etag)),
                false => self.missing.push(at),
            }
        }
    }
}

impl<H: Host> Coordinator<'_, H> {
    /// Adds the etags that the reply for an outcome lacks.
    pub(super) async fn add_etags(
        &mut self,
        result: Result<Committed, Failed>,
    ) -> Result<Committed, Failed> {
        let completed = match result {
            Ok(mut committed) => {
                let added = self.add_written_etags(&mut committed).await;
                added.map(|()| Ok(committed))
            }
            Err(mut failed) => {
                let added = self.add_current_rows(&mut failed).await;
                added.map(|()| Err(failed))
            }
        };
        completed.unwrap_or_else(|refusal| Err(self.failure(not_applied(refusal))))
    }

    async fn add_written_etags(&mut self, committed: &mut Committed) -> Result<(), Refusal> {
        let call = self.call;
        let is_missing = |at: &usize| match committed.written.get(*at) {
            Some(written) => written.as_ref().is_some_and(|it| it.etag.is_empty()),
            None => committed.replayed && call.needs_etags && call.targets[*at].writes,
        };
        let missing: Vec<usize> = (0..call.targets.len()).filter(is_missing).collect();
        let Some(id) = committed.id.filter(|_| !missing.is_empty()) else {
            return Ok(());
        };
        let mut search = Search {
            id,
            missing,
            found: Vec::new(),
            accepts_any: self.steps.broken(Mutant::LaterEtagReplayed),
        };
        let searched = self.search(&mut search).await;
        // Other callers would lose the values that they have read, because the reply to their retry has none.
        if call.needs_etags {
            searched?;
        }
        if committed.replayed {
            committed.replayed_etags = vec![Bytes::new(); call.targets.len()];
        }
        for (at, etag) in search.found {
            match committed.written.get_mut(at) {
                Some(Some(written)) => written.etag = etag,
                _ => committed.replayed_etags[at] = etag,
            }
        }
        committed.reply = self.steps.summary.clone();
        Ok(())
    }

    /// Fails if an etag is missing that a later call may still find.
    async fn search(&mut self, search: &mut Search) -> Result<(), Refusal> {
        let recovered = |at: &usize| self.steps.recovered.get(*at).map(IntentAnswer::etag);
        let etags = search.missing.iter().map(recovered);
        let etags = etags.map(Option::unwrap_or_default).collect();
        search.offer(etags);

        let local = self.get(&search.missing, Level::Eventual).await;
        search.offer(etags_of(&local));
        if !self.call.needs_etags && !self.steps.has_time_for(2) {
            return Ok(());
        }

        let recalled = self.recall(search.id, &search.missing).await;
        search.offer(recalled.iter().map(new_etag).collect());

        let current = self.get(&search.missing, Level::Strong).await;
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

    /// Repeats the request ID of a committed attempt's prepares, to which each row replies with the outcome that it has recorded.
    async fn recall(
        &mut self,
        id: TransactionId,
        positions: &[usize],
    ) -> Vec<Result<IntentAnswer, Refusal>> {
        if positions.is_empty() {
            return Vec::new();
        }
        let priority = self.priority(id.started);
        let owner = Owner {
            tag: TransactionTag { id, rows: 0 },
            record: self.record.row.clone(),
            timeout_ms: 0,
            rows: Vec::new(),
        };
        let step = IntentStep::Prepare(Box::new(Prepare::recall(owner, priority)));
        let request = |at: &usize| Request {
            request_id: Some(id.request()),
            ..self.steps.request(self.row(*at), step.clone())
        };
        let requests = positions.iter().map(request).collect();
        let results = self.steps.send(requests).await.into_iter();
        let answers: Vec<_> = results.map(|it| it.and_then(intent_answer)).collect();
        // A row that has lost its table rejects the prepare, which leaves a claim.
        let claimed: Vec<Row> = positions
            .iter()
            .zip(&answers)
            .filter(|it| matches!(it.1, Ok(IntentAnswer::Stale | IntentAnswer::Locked { .. })))
            .map(|it| self.row(*it.0).clone())
            .collect();
        if !claimed.is_empty() {
            self.remember_claims(priority, claimed);
        }
        answers
    }

    /// Reads the rows whose failed conditions come from the record. The version that such a condition found is not stored.
    async fn add_current_rows(&mut self, failed: &mut Failed) -> Result<(), Refusal> {
        if !self.call.needs_etags {
            return Ok(());
        }
        let items = failed.items.iter_mut();
        let items: Vec<_> = items
            .filter(|it| it.reason == Reason::ConditionFailed && it.current.is_none())
            .collect();
        let positions: Vec<usize> = items.iter().map(|it| it.index).collect();
        let rows = self.get(&positions, Level::Strong).await;
        for (item, row) in items.into_iter().zip(rows) {
            item.current = Some(row?);
        }
        failed.refusal.context.join(&self.steps.summary.context);
        Ok(())
    }

    /// Reads targets outside the client's session. A strong read waits for locks.
    async fn get(&mut self, positions: &[usize], level: Level) -> Vec<Result<Observed, Refusal>> {
        let get = |at: &usize| {
            let command = Command::Get(self.row(*at).clone());
            Request::new(command, level, self.call.deadline)
        };
        let requests = positions.iter().map(get).collect();
        let results = self.steps.send(requests).await;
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
