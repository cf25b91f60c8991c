//! The log entry, receipt and reply for a strong operation whose value is chosen.
//!
//! A reply is sent only when a log entry with the chosen value is durable in this region, and the reply's session token
//! covers that entry. A session that continues at level `session`, on any node, therefore waits for the value that it
//! has seen. A row that was never written needs no entry.
//!
//! A session token *covers* an entry if it makes the session's later requests wait for that entry. A *receipt* is the part of a reply that
//! reports the guarantee achieved and the cost of the request.

use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::configuration::Stage;
use crate::key::Row;
use crate::limits::LOGGED_LATE_MS;
use crate::mutants::Mutant;
use crate::quorum::Tally;
use crate::record::{Change, Entry};
use crate::register::{Outcome, StrongValue};
use crate::request::{Level, Path, Receipt};
use crate::session::Context;
use crate::unstable::{Answer, Reason, Refusal, Reply};
use crate::value::Unwritable;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::replies::{answer_at, bundle_full, overflow, raise, unwritable};
use crate::replica::shard::{PendingReply, Shard};
use crate::replica::step::Turn;
use crate::replica::strong::group::{Group, GroupProposal};

impl Replica {
    /// Builds the result of each operation in a chosen batch.
    pub(crate) fn results(
        &mut self,
        turn: &Turn<'_>,
        row: &Row,
        group: &Group,
        proposal: &GroupProposal,
    ) -> Vec<(JobId, Result<Reply, Refusal>)> {
        let hlc = self.reply_hlc(turn);
        let mut results = Vec::new();
        for (id, outcome) in group.jobs.iter().zip(&proposal.outcomes) {
            let Some(job) = self.jobs.get(id) else {
                continue;
            };
            let mut context = job.request.context.clone();
            context.join(&proposal.value.deps);
            self.add_expiry_to_token(&mut context, proposal.value.state.as_ref(), proposal.moment);
            let trips = group.round_trips.saturating_add(job.round_trips);
            let mut receipt = self.strong_receipt(row, &proposal.votes, trips, proposal.path);
            (receipt.absorbed, receipt.merged) = (proposal.absorbed, proposal.absorbed);
            let result = answer(outcome, proposal, &context).map(|answer| Reply {
                answer,
                level: Level::Strong,
                context,
                hlc,
                receipt,
            });
            results.push((*id, result));
        }
        results
    }

    /// Builds the receipt of a strong operation that these votes decided.
    pub(crate) fn strong_receipt(
        &self,
        row: &Row,
        votes: &Tally,
        round_trips: u8,
        path: Path,
    ) -> Receipt {
        let held = self.shards.get(&row.shard());
        let regions = held.map_or_else(Vec::new, |h| h.voters().regions_reached(|n| votes.has(n)));
        let far = held.is_some_and(|h| h.voters().regions().len() > 1);
        Receipt {
            staleness: Some(Duration::ZERO),
            replicas: votes.nodes().iter().copied().collect(),
            regions: regions.clone(),
            durable_regions: regions,
            wan_round_trips: if far { round_trips } else { 0 },
            path: Some(path),
            ..Receipt::default()
        }
    }

    /// The time at which a chosen value took effect, if this node logs it in place of its proposer. The proposer may have acknowledged the
    /// write and then lost its own entry, so a backup must not date the write by this entry.
    fn earlier_time(
        &self,
        turn: &Turn<'_>,
        row: &Row,
        value: &StrongValue,
        logged: Hlc,
    ) -> Option<Hlc> {
        let (proposer, time) = value.last_write()?;
        // A node that restarts also logs its own values late.
        let is_own = proposer.node == self.me.node && logged.ms() < time.ms() + LOGGED_LATE_MS;
        if is_own || !self.writes_format_4() || self.rules.broken(Mutant::RecoveredWriteDatedLater)
        {
            return None;
        }
        // If the row already has the value, an earlier entry has dated it. A damaged row is reported when the entry is applied.
        let stored = self.record(turn, row).ok().flatten();
        let is_new = value
            .state
            .as_ref()?
            .beyond(stored.as_ref().map(|it| &it.state));
        is_new.then_some(time)
    }

    /// Appends a chosen value to the local log, and replies once the entry is durable. The session token of every reply covers the entry.
    pub(crate) fn answer_with_entry(
        &mut self,
        turn: &mut Turn<'_>,
        row: &Row,
        ballot: Ballot,
        value: &StrongValue,
        results: Vec<(JobId, Result<Reply, Refusal>)>,
    ) {
        #[cfg(feature = "mutants")]
        if self.mutant_skips_entry(&results) {
            return self.answer_without_entry(turn, value, results);
        }
        // A replica logs the value if it serves the shard. In the last rebalancing stage, `moved`, the previous replicas also log values,
        // to finish the operations that they have started.
        let writes = |it: &Shard| {
            it.placement.servers().contains(self.me.node)
                || it.placement.stage() == Some(Stage::Moved)
        };
        let logs = self.shards.get(&row.shard()).is_none_or(writes)
            || self.rules.broken(Mutant::LogsBeforeServing);
        let Some(state) = value.state.clone().filter(|_| logs) else {
            // A row that was never written needs no entry. A new replica that does not serve the shard yet also logs
            // nothing, and leaves the entry to the voters. It has no clients, and if the rebalancing were rolled back,
            // no session would wait for an entry in its log.
            for (id, result) in results {
                self.finish(turn, id, result);
            }
            return;
        };
        self.store_all_seen(turn);
        let hlc = self.clock.tick(turn.now);
        let entry = Entry {
            hlc,
            deps: value.deps.clone(),
            request: None,
            changes: vec![Change {
                row: row.clone(),
                state,
                chosen: ballot,
            }],
            extension: self
                .earlier_time(turn, row, value, hlc)
                .map_or_else(Bytes::new, Entry::extension_for),
        };
        #[cfg(feature = "mutants")]
        let hlc = self.mutate_token_time(hlc, value);
        let waiting = results
            .into_iter()
            .map(|(job, mut result)| {
                raise(&mut result, self.me.region, hlc);
                PendingReply {
                    job,
                    ack_regions: 0,
                    result,
                }
            })
            .collect();
        self.append(turn, row.shard(), entry, waiting);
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

fn answer(
    outcome: &Outcome,
    proposal: &GroupProposal,
    context: &Context,
) -> Result<Answer, Refusal> {
    match outcome {
        Outcome::Read => answer_at(proposal.value.state.as_ref(), proposal.moment),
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
