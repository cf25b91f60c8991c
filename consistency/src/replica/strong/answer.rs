//! The log entry, receipt and reply for a strong operation whose value is chosen.
//!
//! A reply is sent only when a log entry with the chosen value is durable in this region, and the reply's session token
//! covers that entry. A session that continues at level `session`, on any node, therefore waits for the value that it
//! has seen. A row that was never written needs no entry, and neither does a reply that only takes or reports a lock.
//!
//! A session token *covers* an entry if it makes the session's later requests wait for that entry. A *receipt* is the part of a reply that
//! reports the guarantee achieved and the cost of the request.

use bytes::Bytes;

use crate::clock::Hlc;
use crate::configuration::Stage;
use crate::key::{Row, ShardId};
use crate::limits::LOGGED_LATE_MS;
use crate::mutants::Mutant;
use crate::quorum::Tally;
use crate::record::{Change, Entry};
use crate::register::intent::{IntentAnswer, IntentStep};
use crate::register::{Action, Outcome, StrongValue};
use crate::request::{Answer, Found, Level, Path, Reason, Receipt, Refusal, Reply, Request};
use crate::session::Context;
use crate::value::{State, Unwritable};
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::listing::listed_value;
use crate::replica::pending::{Job, JobId, Requester};
use crate::replica::replies::{answer_at, bundle_full, context_of, overflow, unwritable};
use crate::replica::shard::{PendingReply, Shard};
use crate::replica::step::Step;
use crate::replica::strong::claims::is_plain_write;
use crate::replica::strong::intents::{step_answer, step_of};
use crate::replica::strong::open_batch::{BatchProposal, OpenBatch};

const LOCKED_AFTER_WRITE: &str = "the write was applied in this region, but a transaction locked the key before the other regions \
    confirmed the write; retry with the same request ID";
const NO_LONGER_SERVED: &str = "the write was applied in this region, but this node stopped serving the key before the other regions \
    confirmed the write; retry with the same request ID";

impl Replica {
    /// Answers the local operations in a chosen batch, and logs the value if one of them has changed or read it.
    pub(crate) fn answer_batch(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        batch: &OpenBatch,
        proposal: &BatchProposal,
    ) {
        self.record_unlogged_losers(step, row, batch, proposal);
        let (hlc, value) = (self.reply_hlc(step), &*proposal.value);
        let (mut results, mut needs_entry) = (Vec::new(), false);
        for (&id, outcome) in batch.jobs.iter().zip(&proposal.outcomes) {
            let Some(job) = self.jobs.get(&id) else {
                needs_entry = true;
                continue;
            };
            let intent_step = step_of(&job.request.command);
            let is_locked =
                *outcome == Outcome::Locked || self.is_locked_read(job, value, proposal.moment);
            let trips = batch.round_trips.saturating_add(job.round_trips);
            if is_locked && intent_step.is_none() {
                self.wait_for_lock(step, id, trips);
                continue;
            }
            if is_plain_write(&job.request.command) {
                // This node's writes have had their turn.
                self.strong.kept_priorities.take(std::slice::from_ref(row));
            }
            if batch.is_void
                && intent_step.is_none()
                && matches!(outcome, Outcome::ConditionFailed { .. })
            {
                needs_entry = true;
                results.push((id, Err(Refusal::outdated_plan())));
                continue;
            }
            let mut context = job.request.context.clone();
            context.join(&value.deps);
            self.add_expiry_to_token(&mut context, value.state.as_ref(), proposal.moment);
            let mut receipt =
                self.strong_receipt(row.shard(), &proposal.votes, trips, proposal.path);
            (receipt.absorbed, receipt.merged) = (proposal.absorbed, proposal.absorbed);
            let outcome = if is_locked { &Outcome::Locked } else { outcome };
            let answer = match self.may_have_lost(row.shard(), intent_step, value)
                && *outcome == Outcome::Read
            {
                true => Ok(Answer::Intent(IntentAnswer::Forgotten)),
                false => answer(job, outcome, proposal, &context),
            };
            let result = answer.map(|answer| Reply {
                answer,
                level: Level::Strong,
                context,
                hlc,
                receipt,
            });
            let published = match intent_step {
                Some(IntentStep::Publish(attempt, _)) => value.intent(*attempt),
                _ => None,
            };
            let is_prepared = intent_step.is_some() && matches!(outcome, Outcome::Done { .. });
            match (published, result) {
                (Some(intent), Ok(reply)) => self.publish(step, id, row, value, intent, reply),
                (_, result) => {
                    needs_entry |= !is_locked && !is_prepared;
                    results.push((id, result));
                }
            }
        }
        let has_steps = batch
            .operations
            .iter()
            .any(|it| matches!(it.action, Action::Intent(_)));
        if !batch.jobs.is_empty() && (!needs_entry || (has_steps && value.state.is_none())) {
            // A transaction relies on these votes although no entry follows, so this node must notice if a voter loses them.
            self.store_all_seen(step);
        }
        if needs_entry {
            return self.answer_with_entry(step, row, proposal.ballot, value, results);
        }
        for (id, result) in results {
            self.finish(step, id, result);
        }
    }

    /// Whether a job is a client's read that must not return this value, because a transaction may have replaced it.
    pub(crate) fn is_locked_read(&self, job: &Job, value: &StrongValue, at: Hlc) -> bool {
        job.request.command.is_read()
            && job.requester != Requester::Recovery
            && value.blocks_reads(at, self.rules)
    }

    /// Builds the receipt of a strong operation that these votes decided.
    pub(crate) fn strong_receipt(
        &self,
        shard: ShardId,
        votes: &Tally,
        round_trips: u8,
        path: Path,
    ) -> Receipt {
        let held = self.shards.get(&shard);
        let regions = held.map_or_else(Vec::new, |h| h.voters().regions_reached(|n| votes.has(n)));
        let far = held.is_some_and(|h| h.voters().regions().len() > 1);
        let mut durable_regions = regions.clone();
        if let Some(held) = held.filter(|_| self.rules.broken(Mutant::StrongRegionsAssumed)) {
            durable_regions = held.voters().regions().keys().copied().collect();
        }
        Receipt {
            staleness: self.quorum_staleness(shard),
            replicas: votes.nodes().iter().copied().collect(),
            regions,
            durable_regions,
            wan_round_trips: if far { round_trips } else { 0 },
            path: Some(path),
            ..Receipt::default()
        }
    }

    /// The time at which a chosen value took effect, if this node logs it in place of its proposer. The proposer may have acknowledged the
    /// write and then lost its own entry, so a backup must not date the write by this entry.
    fn earlier_time(
        &self,
        step: &Step<'_>,
        row: &Row,
        value: &StrongValue,
        logged: Hlc,
    ) -> Option<Hlc> {
        let (proposer, time) = value.last_write()?;
        // A node that restarts also logs its own values late.
        let is_own = proposer.node == self.me.node && logged.ms() < time.ms() + LOGGED_LATE_MS;
        if is_own || self.rules.broken(Mutant::RecoveredWriteDatedLater) {
            return None;
        }
        // If the row already has the value, an earlier entry has dated it. A damaged row is reported when the entry is applied.
        let stored = self.record(step, row).ok().flatten();
        let is_new = value
            .state
            .as_ref()?
            .beyond(stored.as_ref().map(|it| &it.state));
        is_new.then_some(time)
    }

    /// A replica logs strong values if it serves the shard. In the last rebalancing stage, `moved`, the previous replicas also log values,
    /// to finish the operations that they have started.
    pub(crate) fn logs_strong_values(&self, shard: ShardId) -> bool {
        let writes = |it: &Shard| {
            it.placement.servers().contains(self.me.node)
                || it.placement.stage() == Some(Stage::Moved)
        };
        self.shards.get(&shard).is_none_or(writes)
    }

    /// Appends a chosen value to the local log, and replies once the entry is durable. The session token of every reply covers the entry.
    pub(crate) fn answer_with_entry(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        value: &StrongValue,
        results: Vec<(JobId, Result<Reply, Refusal>)>,
    ) {
        #[cfg(feature = "mutants")]
        if self.mutant_skips_entry(&results) {
            return self.answer_without_entry(step, value, results);
        }
        if !self.logs_strong_values(row.shard()) {
            // A new replica that does not serve the shard yet leaves the entry to the voters. If the rebalancing were rolled back, no
            // session would wait for an entry in its log.
            return self.answer_unlogged(step, results, Reason::NotHere, NO_LONGER_SERVED);
        }
        let awaits_regions =
            |(job, result): &(JobId, _)| self.required_ack_regions(*job, result) > 0;
        if value.state.is_none() && !results.iter().any(awaits_regions) {
            // A row that was never written needs no entry. As at the other levels, a touch with `ack_regions` gets an empty entry.
            for (id, result) in results {
                self.finish(step, id, result);
            }
            return;
        }
        self.store_all_seen(step);
        if value.has_write_behind_intent() && !self.rules.broken(Mutant::WriteBehindIntentLogged) {
            // The intent may have been published before this write was made. A strong change stream would then take the write for the later
            // version (`changes/chosen.rs`). No client can read it from the locked row, and the session tokens cover its own entry through
            // `value.deps`. The step that removes the intent logs the winner.
            return self.answer_unlogged(step, results, Reason::Contended, LOCKED_AFTER_WRITE);
        }
        let hlc = match &value.state {
            Some(state) => self.entry_time(step, state),
            None => self.clock.tick(step.now),
        };
        let change = value.state.clone().map(|state| Change {
            row: row.clone(),
            state,
            chosen: ballot,
        });
        let entry = Entry {
            hlc,
            deps: value.deps.clone(),
            request: None,
            changes: change.into_iter().collect(),
            extension: self
                .earlier_time(step, row, value, hlc)
                .map_or_else(Bytes::new, Entry::extension_for),
        };
        #[cfg(feature = "mutants")]
        let hlc = self.mutate_token_time(hlc, value);
        self.append_and_answer(step, row, entry, hlc, results);
    }

    /// Sends the results for a value that this node must not log. Other regions acknowledge only entries, so a write that needs them
    /// fails with this reason and message.
    fn answer_unlogged(
        &mut self,
        step: &mut Step<'_>,
        results: Vec<(JobId, Result<Reply, Refusal>)>,
        reason: Reason,
        message: &str,
    ) {
        for (id, mut result) in results {
            if self.required_ack_regions(id, &result) > 0 {
                result = Err(Refusal::maybe_applied(reason, message));
            }
            self.finish(step, id, result);
        }
    }

    /// The number of other regions that must store a job's write before this result is sent. Only a regional write needs any, because a
    /// strong write is already stored in a majority of regions.
    fn required_ack_regions(&self, job: JobId, result: &Result<Reply, Refusal>) -> u8 {
        let is_regional_write = |it: &&Request| {
            result.is_ok()
                && !it.command.is_read()
                && self.is_regional(it.command.shard())
                && !self.rules.broken(Mutant::RegionalIgnoresAckRegions)
        };
        let request = self.jobs.get(&job).map(|it| &it.request);
        request
            .filter(is_regional_write)
            .map_or(0, |it| it.ack_regions)
    }

    /// Appends an entry, and sends the results with `hlc` in their session tokens once the entry is durable.
    pub(crate) fn append_and_answer(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        entry: Entry,
        hlc: Hlc,
        results: Vec<(JobId, Result<Reply, Refusal>)>,
    ) {
        let waiting = results
            .into_iter()
            .map(|(job, mut result)| {
                // A client replaces its token with that of an error, so the new token must cover the old token.
                if let (Err(refusal), Some(open)) = (&mut result, self.jobs.get(&job))
                    && !self.rules.broken(Mutant::ErrorDropsToken)
                {
                    refusal.context.join(&open.request.context);
                }
                if result.is_ok() || !self.rules.broken(Mutant::FailedConditionNotInToken) {
                    context_of(&mut result).add_write(self.own_writer(), hlc);
                }
                PendingReply {
                    job,
                    ack_regions: self.required_ack_regions(job, &result),
                    result,
                }
            })
            .collect();
        self.append(step, row.shard(), entry, waiting);
    }
}

/// The error for a conditional write whose condition was not met. The failed check counts as a linearizable read, so the error carries the
/// row's etag and a session token.
pub(crate) fn condition_failed(etag: Bytes, context: Context) -> Refusal {
    Refusal {
        etag,
        context,
        ..Refusal::not_applied(
            Reason::ConditionFailed,
            "the condition was not met, so nothing was written; base the next attempt on the current value",
        )
    }
}

/// The answer to a strong read. A read for a scan must tell a deleted counter from one that is zero, because the scan omits it.
pub(super) fn read_answer(job: &Job, state: Option<&State>, at: Hlc) -> Result<Answer, Refusal> {
    let is_omitted =
        matches!(job.requester, Requester::Job(_)) && listed_value(state, at) == Found::Nothing;
    answer_at(state.filter(|_| !is_omitted), at)
}

fn answer(
    job: &Job,
    outcome: &Outcome,
    proposal: &BatchProposal,
    context: &Context,
) -> Result<Answer, Refusal> {
    let step = step_of(&job.request.command);
    match outcome {
        Outcome::Read => match step {
            None | Some(IntentStep::Read) => {
                read_answer(job, proposal.value.state.as_ref(), proposal.moment)
            }
            Some(step) => Ok(step_answer(step, &proposal.value)),
        },
        Outcome::Locked => Ok(Answer::Intent(proposal.value.locked(step))),
        Outcome::Done { etag, .. } if step.is_some() => {
            Ok(Answer::Intent(IntentAnswer::Prepared(etag.clone())))
        }
        Outcome::ConditionFailed { .. } if step.is_some() => {
            Ok(Answer::Intent(IntentAnswer::Stale))
        }
        Outcome::Done { etag, total } => Ok(Answer::Written {
            etag: etag.clone(),
            total: *total,
        }),
        Outcome::ConditionFailed { etag } => Err(condition_failed(etag.clone(), context.clone())),
        Outcome::Unknown => Err(Refusal::maybe_applied(
            Reason::UnknownOutcome,
            "the request ID is older than the key's deduplication history, or a later request with the same `session` came \
             first, so the write may already have been applied; read the key to check. Concurrent writes need different \
             `session` numbers",
        )),
        Outcome::Overflow => Err(overflow(crate::value::Overflow)),
        Outcome::TooManySiblings => Err(unwritable(Unwritable::TooMany)),
        Outcome::BundleFull => Err(bundle_full()),
    }
}
