//! The wrong implementations of the coordinator and the acceptor that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use std::sync::Arc;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::{NodeId, RegionId, Row};
use crate::message::Message;
use crate::mutants::Mutant;
use crate::quorum::{Tally, Voters};
use crate::record::{Change, Entry, Record};
use crate::register::strong_value::Place;
use crate::register::{Base, Batch, Outcome, StrongValue};
use crate::request::{Command, Refusal, Reply};
use crate::session::Context;
use crate::value::State;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::replies::context_of;
use crate::replica::step::Step;
use crate::replica::strong::answer::condition_failed;
use crate::replica::strong::coordinator::operation_of;
use crate::replica::strong::open_batch::{BatchPhase, BatchProposal};

/// The changes that a mutant makes to one proposal.
pub(super) struct ProposalMutation {
    /// Whether the coordinator replies without the accept phase if the conditions of all operations in the batch have failed.
    skips_accept: bool,
    /// A second value for the same ballot, with its request and that request's outcome.
    second: Option<(Arc<StrongValue>, JobId, Outcome)>,
}

/// The mutations of the coordinator.
impl Replica {
    /// Rejects a compare-and-set without consulting a quorum, if it would fail against this node's accepted value. Returns whether it did.
    pub(super) fn cas_false_from_cache(
        &mut self,
        step: &mut Step<'_>,
        id: JobId,
        row: &Row,
    ) -> bool {
        let Some(Command::CompareAndSet(_, expect, _)) =
            self.jobs.get(&id).map(|job| job.request.command.clone())
        else {
            return false;
        };
        let slot = self.load_slot(step, row).unwrap_or_default();
        let now = self.clock.moment(step.now);
        let Some(value) = slot.value.filter(|value| !value.meets(&expect, now)) else {
            return false;
        };
        let refusal = condition_failed(value.etag(), Context::new());
        self.finish(step, id, Err(refusal));
        true
    }

    /// Prepares the mutation of a proposal. Call it before the batches are applied to `base`.
    pub(super) fn proposal_mutation(
        &mut self,
        row: &Row,
        base: &Base,
        place: Place,
    ) -> ProposalMutation {
        ProposalMutation {
            skips_accept: self.rules.broken(Mutant::CasFalseAfterPrepare) && !base.settled,
            second: self.second_proposal(row, base, place),
        }
    }

    /// Builds a second value for the same ballot.
    fn second_proposal(
        &mut self,
        row: &Row,
        base: &Base,
        place: Place,
    ) -> Option<(Arc<StrongValue>, JobId, Outcome)> {
        if !self.rules.broken(Mutant::DoubleBallot) {
            return None;
        }
        let id = self.strong.coordinators.get_mut(row)?.queue.pop_front()?;
        let request = &self.jobs.get(&id)?.request;
        let lifetime = |ttl| self.time.lifetime(ttl);
        let operation = operation_of(&self.topology, request, self.rules, lifetime)?;
        let batch = Batch {
            proposer: place.ballot.origin,
            group: place.ballot.n,
            oldest: place.ballot.n,
            operations: vec![operation],
            eventual: None,
        };
        let (value, mut outcomes) = base.clone().apply_batches(&[batch], place);
        Some((value, id, outcomes.pop()?))
    }

    /// Applies a mutation to the row's proposal before the proposal is sent. Returns whether that has ended the batch.
    pub(super) fn apply_proposal_mutation(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        mutation: &ProposalMutation,
    ) -> bool {
        let Some(batch) = self.open_batch_mut(row) else {
            return false;
        };
        let BatchPhase::Accept(proposal) = &mut batch.phase else {
            return false;
        };
        if let Some((_, job, outcome)) = &mutation.second {
            batch.jobs.push(*job);
            proposal.outcomes.push(outcome.clone());
        }
        let has_failed = |outcome: &Outcome| matches!(outcome, Outcome::ConditionFailed { .. });
        let is_done = mutation.skips_accept && proposal.outcomes.iter().all(has_failed);
        if is_done {
            self.on_chosen(step, row);
        }
        is_done
    }

    /// Sends an accept request again with the mutation's second value, if it has one.
    pub(super) fn send_second_proposal(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        mut accept: Message,
        mutation: ProposalMutation,
    ) {
        let Some((second, ..)) = mutation.second else {
            return;
        };
        if let Message::Accept { value, .. } = &mut accept {
            *value = second;
        }
        self.send_accept_request(step, row, &accept);
    }

    /// Answers forwarded batches before their value is chosen.
    pub(super) fn answer_forwarded_batches_early(&mut self, step: &mut Step<'_>, row: &Row) {
        let batch = self.open_batch(row).cloned();
        if let Some(batch) = batch
            && let BatchPhase::Accept(proposal) = &batch.phase
        {
            self.answer_forwarded_batches(step, row, &batch, proposal);
        }
    }

    /// Sends a chosen value to all voters in round 0, which makes them call [`Replica::join_chosen`].
    pub(super) fn broadcast_chosen(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        proposal: &BatchProposal,
    ) {
        let accept = Message::Accept {
            vote: self.vote(row, 0),
            ballot: proposal.ballot,
            value: proposal.value.clone(),
            next: None,
        };
        self.send_to_voters(step, row.shard(), &accept);
    }

    /// Whether a mutant replies to these requests without logging the chosen value.
    pub(super) fn mutant_skips_entry(&self, results: &[(JobId, Result<Reply, Refusal>)]) -> bool {
        let are_reads = results.iter().all(|(id, _)| {
            let command = self.jobs.get(id).map(|job| &job.request.command);
            command.is_none_or(Command::is_read)
        });
        self.rules.broken(match are_reads {
            true => Mutant::ReadWithoutEntry,
            false => Mutant::ReplyBeforeEntry,
        })
    }

    /// Replies at once without a log entry. The session tokens get the timestamp of the register's value instead of the timestamp of an
    /// entry.
    pub(super) fn answer_without_entry(
        &mut self,
        step: &mut Step<'_>,
        value: &StrongValue,
        results: Vec<(JobId, Result<Reply, Refusal>)>,
    ) {
        for (id, mut result) in results {
            context_of(&mut result).raise(self.me.region, stamp_hlc(value));
            self.finish(step, id, result);
        }
    }

    /// Returns the timestamp for session tokens: `hlc`, which is that of the log entry, or under `TokenFromStamp` the timestamp of the
    /// register's value.
    pub(super) fn mutate_token_time(&self, hlc: Hlc, value: &StrongValue) -> Hlc {
        if self.rules.broken(Mutant::TokenFromStamp) {
            return stamp_hlc(value);
        }
        hlc
    }
}

/// The mutations of the acceptor.
impl Replica {
    /// Records a promise without writing it, so that a restart loses it.
    pub(super) fn promise_in_memory(&mut self, row: &Row, ballot: Ballot) {
        self.strong.unwritten.insert(row.clone(), ballot);
    }

    /// Merges a value into the row that eventual reads see, without a log entry.
    pub(super) fn join_chosen(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        value: &StrongValue,
    ) {
        let Some(state) = value.state.clone() else {
            return;
        };
        let change = Change {
            row: row.clone(),
            state,
            chosen: ballot,
        };
        let entry = Entry {
            hlc: Hlc::ZERO,
            deps: value.deps.clone(),
            request: None,
            changes: Vec::new(),
            extension: Bytes::new(),
        };
        if let Ok(before) = self.record(step, row) {
            let replaced = self.replaced_row(row, before.as_ref());
            let (record, _) = Record::apply(before, self.me.region, &entry, &change, self.rules);
            self.store_row(step, row, replaced, Some(&record));
        }
    }
}

/// Counts the vote of `from` for every voter of its region, unless that region is `local`.
pub(super) fn count_remote_region(
    votes: &mut Tally,
    voters: &Voters,
    from: NodeId,
    local: RegionId,
) {
    let region = voters.region_of(from).filter(|region| *region != local);
    let nodes = region.and_then(|region| voters.regions().get(&region));
    for node in nodes.into_iter().flatten() {
        votes.count(*node);
    }
}

fn stamp_hlc(value: &StrongValue) -> Hlc {
    match &value.state {
        Some(State::Register(register)) => register.marker.hlc,
        _ => Hlc::ZERO,
    }
}
