//! Completes an attempt: publishes its values, decides it and removes its intents.
//!
//! The coordinator does this after its prepares. Any other node can do it at any time, also while the coordinator is alive, because every
//! node reaches the same decision: an attempt commits exactly if all of its prepares succeed, and an inspection makes the result of a
//! prepare final.
//!
//! Rows with a narrower quorum were prepared before the deciding record, so recovery decides without them. It frees the other rows before
//! it sends a step to such a row.

use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::Duration;

use super::contention::{Claims, Offer};
use super::record::is_record;
use super::steps::Steps;
use super::{Abandoned, Host, IntentAnswer, IntentStep, TimeUnit, TransactionId};
use crate::key::{KeyspaceId, Row};
use crate::limits::DEADLINE_DEFAULT_MS;
use crate::limits::transactions::HOT_INTENT_UNITS;
use crate::request::Refusal;
use crate::session::Context;

/// A longer timeout means that the attempt is large, its node is overloaded, or an earlier recovery has not ended in time.
const SLOW_TIMEOUT: Duration = TimeUnit::MIN.times(HOT_INTENT_UNITS);

impl Abandoned {
    fn finish(&self, commit: bool) -> IntentStep {
        IntentStep::Finish {
            id: self.id,
            commit,
            claim: None,
        }
    }
}

/// The result of a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recovered {
    /// The attempt is committed.
    Committed,
    /// The attempt is aborted, or another node had already completed it.
    Released,
}

/// Completes an attempt, and removes its intents.
///
/// # Errors
/// Fails if a step fails repeatedly. The replica then reports the attempt again.
pub async fn recover(host: &impl Host, attempt: &Abandoned) -> Result<Recovered, Refusal> {
    background(host, attempt.timeout).recover(attempt).await
}

/// The steps of work that no client waits for.
fn background<H: Host>(host: &H, timeout: Duration) -> Steps<'_, H> {
    let time = Duration::from_millis(DEADLINE_DEFAULT_MS) + timeout * 2;
    let mut steps = Steps::new(host, host.now() + time);
    steps.extension = time;
    steps
}

impl<H: Host> Steps<'_, H> {
    pub(super) async fn recover(&mut self, attempt: &Abandoned) -> Result<Recovered, Refusal> {
        if attempt.timeout > SLOW_TIMEOUT {
            // Each step carries the row's whole value. All rows at once could fill a slow link, so that no recovery ever ends.
            self.window = 1;
        }
        let inspect = IntentStep::Inspect(attempt.id);
        let record = self
            .each(from_ref(&attempt.record), inspect.clone())
            .await?
            .pop();
        let Some(IntentAnswer::Held {
            committed,
            mut rows,
            ..
        }) = record
        else {
            // A committed attempt finishes its record last, so any intent that remains belongs to an aborted attempt.
            self.each(&attempt.rows, attempt.finish(false)).await?;
            return Ok(Recovered::Released);
        };
        let narrow = match rows.iter().position(|it| *it == attempt.record) {
            Some(at) => rows.drain(at..).skip(1).collect(),
            None => Vec::new(),
        };
        let found = match committed {
            true => Vec::new(),
            false => self.each(&rows, inspect).await?,
        };
        let is_forgotten = found.contains(&IntentAnswer::Forgotten);
        if is_forgotten {
            // The attempt may have published some rows, which a retry would write again.
            self.each(
                from_ref(&attempt.record),
                IntentStep::RejectRetries(attempt.id),
            )
            .await?;
        }
        let is_prepared = !is_forgotten && !found.contains(&IntentAnswer::Absent);
        let commit = committed || is_prepared;
        // Publish even after a decision, because the coordinator's entries may have been lost with its disk.
        if commit {
            self.publish_recovered(attempt.id, &rows, &found).await?;
        }
        let whole = Abandoned {
            rows,
            ..attempt.clone()
        };
        self.conclude(&whole, &narrow, commit).await
    }

    /// Publishes the rows that are not records. `found` has the answers to their inspections, or is empty.
    async fn publish_recovered(
        &mut self,
        id: TransactionId,
        rows: &[Row],
        found: &[IntentAnswer],
    ) -> Result<(), Refusal> {
        let etag = |at: usize| found.get(at).map(IntentAnswer::etag).unwrap_or_default();
        let data = rows.iter().enumerate().filter(|it| !is_record(it.1));
        let (rows, etags): (Vec<_>, Vec<_>) = data.map(|(at, it)| (it.clone(), etag(at))).unzip();
        let answers = self.publish(id, &rows, &etags).await?;
        let etags = answers.iter().map(IntentAnswer::etag);
        self.recovered.extend(rows.into_iter().zip(etags));
        Ok(())
    }

    /// The context that covers all writes that were published so far.
    fn published(&self) -> Context {
        // A stored context has neither a stage nor a loss mark.
        let mut published = self.summary.context.clone();
        published.set_stage(0);
        published.set_loss_mark(None);
        published
    }

    /// Removes the intents of a decided attempt. A member's record shows its outcome from then on, so all writes must be published.
    async fn finish(
        &mut self,
        attempt: &Abandoned,
        rows: &[Row],
        commit: bool,
    ) -> Result<(), Refusal> {
        let (id, published) = (attempt.id, self.published());
        let step = |at: usize| match commit && is_record(&rows[at]) {
            true => IntentStep::Settle {
                id,
                published: published.clone(),
            },
            false => attempt.finish(commit),
        };
        self.each_with(rows, step).await.map(drop)
    }

    /// Publishes and finishes narrow rows, except for committed records. An unavailable keyspace does not stop the others.
    async fn finish_narrow(
        &mut self,
        attempt: &Abandoned,
        rows: &[Row],
        commit: bool,
    ) -> Result<(), Refusal> {
        let mut keyspaces: BTreeMap<KeyspaceId, Vec<Row>> = BTreeMap::new();
        for row in rows.iter().filter(|it| !commit || !is_record(it)) {
            let rows = keyspaces.entry(row.shard().keyspace).or_default();
            rows.push(row.clone());
        }
        let mut result = Ok(());
        for rows in keyspaces.into_values() {
            self.deadline = self.deadline.max(self.host.now() + self.extension);
            let published = match commit {
                true => self.publish_recovered(attempt.id, &rows, &[]).await,
                false => Ok(()),
            };
            result = result.and(match published {
                Ok(()) => self.finish(attempt, &rows, commit).await,
                Err(refusal) => Err(refusal),
            });
        }
        result
    }

    /// Stores the decision in the deciding record, removes the intents from all rows, and finally removes that record's own intent.
    /// `narrow` has further rows, which are not published yet and may be unavailable.
    async fn conclude(
        &mut self,
        attempt: &Abandoned,
        narrow: &[Row],
        commit: bool,
    ) -> Result<Recovered, Refusal> {
        let record = from_ref(&attempt.record);
        let decide = IntentStep::Decide {
            id: attempt.id,
            commit,
            published: self.published(),
        };
        let decided = self.each(record, decide).await?.pop();
        let has_published = commit;
        let commit = matches!(
            decided,
            Some(IntentAnswer::Held {
                committed: true,
                ..
            })
        );
        if commit && !has_published {
            // Another node has committed the attempt since the inspection, and may lose its entries.
            self.publish_recovered(attempt.id, &attempt.rows, &[])
                .await?;
        }
        let waits = |row: &Row| commit && !narrow.is_empty() && is_record(row);
        let (mut last, first): (Vec<Row>, Vec<Row>) = attempt.rows.iter().cloned().partition(waits);
        self.finish(attempt, &first, commit).await?;
        self.finish_narrow(attempt, narrow, commit).await?;
        last.extend(narrow.iter().filter(|it| commit && is_record(it)).cloned());
        self.finish(attempt, &last, commit).await?;
        if !commit {
            return Ok(Recovered::Released);
        }
        match narrow.is_empty() {
            true => self.each(record, attempt.finish(true)).await.map(drop)?,
            // The decision did not name the writes of the narrow rows.
            false => self.finish(attempt, record, true).await?,
        }
        Ok(Recovered::Committed)
    }
}

/// The state of a group's last attempt, whose intents remain.
#[derive(Debug)]
pub(super) enum Unfinished {
    /// The attempt is committed, and this context covers its published values.
    Published(Context),
    /// A prepare was rejected.
    Aborted,
    /// The attempt needs recovery.
    InDoubt,
}

/// The removal of the intents and claims that a group has left. If it does not run, they block other requests until they time out.
#[derive(Debug, Default)]
#[must_use]
pub struct Cleanup {
    pub(super) attempt: Option<(Abandoned, Unfinished)>,
    pub(super) claims: Option<Claims>,
    /// Present if a rerun may inherit the claims.
    pub(super) offer: Option<Offer>,
    /// Whether the group has waited for a row. Its finish is then likely to be deferred.
    pub(super) is_contended: bool,
}

impl Cleanup {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.attempt.is_none() && self.claims.is_none()
    }

    /// Whether the cleanup only completes a committed attempt. Its duration then shows how long intents stay.
    pub fn follows_commit(&self) -> bool {
        matches!(self.attempt, Some((_, Unfinished::Published(_))))
            && self.offer.is_none()
            && !self.is_contended
    }

    /// Removes the intents and claims.
    ///
    /// # Errors
    /// Fails if a step fails repeatedly. The acceptors then recover the attempt.
    pub async fn run(mut self, host: &impl Host) -> Result<(), Refusal> {
        let timeout = self
            .attempt
            .as_ref()
            .map_or(Duration::ZERO, |it| it.0.timeout);
        let mut steps = background(host, timeout);
        match self.attempt {
            Some((attempt, Unfinished::Published(context))) => {
                steps.summary.context = context;
                steps.conclude(&attempt, &[], true).await?;
            }
            Some((attempt, Unfinished::Aborted)) => {
                // The claims keep other requests waiting too, so they go in the same round.
                let (mut rows, locked) = (attempt.rows.clone(), attempt.rows.len());
                let claims = self.claims.take();
                rows.extend(claims.iter().flat_map(|it| it.rows.clone()));
                let step = |at: usize| match &claims {
                    Some(claims) if at >= locked => IntentStep::Withdraw(claims.priority),
                    _ => attempt.finish(false),
                };
                steps.each_with(&rows, step).await?;
            }
            Some((attempt, Unfinished::InDoubt)) => {
                steps.recover(&attempt).await?;
            }
            None => {}
        }
        if let Some(offer) = self.offer
            && steps.await_rerun(offer).await
        {
            return Ok(());
        }
        if let Some(Claims { priority, rows }) = self.claims {
            steps.each(&rows, IntentStep::Withdraw(priority)).await?;
        }
        Ok(())
    }
}
