//! Stores a chosen value once: the acceptor's vote refers to the row for its state ([`VoteInRow`]).
//!
//! A vote becomes a reference when its row shows its ballot as chosen and has the same state. The step that changes such a row also ends the
//! reference, in one of two ways:
//!
//! * If the row shows a higher ballot, the acceptor discards the vote and keeps its promise (`Acceptor::discard_superseded`).
//! * After any other change, the vote gets its state back. It is discarded if a later entry brings a higher ballot.
//!
//! A reference therefore always matches its row, is settled, and has no intents. A mismatch means that the row is damaged. The node then
//! fetches the row from a peer, and has lost a vote if the fetched row does not match either. It recovers its votes once all other voters are
//! up. Until then, it abstains only on that row.

use bytes::Bytes;

use super::stored_votes::damaged_slot;
use crate::capability::Capability;
use crate::codec::Encode;
use crate::key::Row;
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Prefetcher};
use crate::record::Record;
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::register::paged::Paging;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::value::State;
use crate::version::{Ballot, Tag};

fn is_strong(state: &State) -> bool {
    state
        .stamp()
        .is_some_and(|it| matches!(it.tag, Tag::Strong(..)))
}

impl Replica {
    /// Whether a vote may refer to this state: a large register that a strong operation has written. Changes of other rows never read a slot.
    pub(crate) fn may_hold_vote(&self, state: &State) -> bool {
        state.size() >= self.batches.caps.least_referenced_bytes && is_strong(state)
    }

    /// Like [`Replica::may_hold_vote`], for a state in a message. Its value may be a digest (`shared_values.rs`).
    pub(crate) fn may_bring_voted_state(&self, state: &State) -> bool {
        self.may_hold_vote(state) || (state.size() == size_of::<u128>() && is_strong(state))
    }

    /// Removes a large value from the row's vote, if the stored row `record` has it or has superseded it.
    pub(crate) fn shrink_vote(&mut self, step: &mut Step<'_>, row: &Row, record: &Record) {
        if !self.may_hold_vote(&record.state) || !self.allows(Capability::VotesInRows) {
            return;
        }
        let key = layout::slot(row, layout::ACCEPTED);
        // The next vote reports a damaged slot.
        let Ok(Some(stored)) = step.get(Family::Slot, &key) else {
            return;
        };
        if let Ok(vote) = Accepted::from_slot_record(&stored)
            && let Some(state) = &vote.value.state
            && !vote.value.has_intents()
        {
            if vote.ballot == record.chosen && *state == record.state {
                step.keep_replaced_vote(&key);
                let reference = VoteInRow::record(Paging::of_record(&stored), vote, &record.state);
                step.put(Family::Slot, key, reference);
            } else if vote.ballot < record.chosen {
                let _ = self.discard_vote(step, row, record.chosen);
            }
        }
    }

    /// Deletes a row's vote if a higher ballot is `chosen`. Returns the ballot of a vote that remains.
    fn discard_vote(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        chosen: Ballot,
    ) -> Result<Option<Ballot>, Damaged> {
        let mut slot = self.load_stored_slot(step, row, |_| false)?;
        if !slot.discard_superseded(chosen) {
            return Ok(Some(slot.accepted));
        }
        let key = layout::slot(row, layout::ACCEPTED);
        step.keep_replaced_vote(&key);
        self.strong.note_chosen(row, chosen);
        self.delete_request_ids(step, row);
        step.delete(Family::Slot, key);
        step.store(
            Family::Slot,
            layout::slot(row, layout::PROMISED),
            &slot.promised,
        );
        Ok(None)
    }

    /// Ends the reference to a row that this step replaces with `after`. `before` is the row's earlier state, unless it is unknown.
    pub(crate) fn move_vote_out_of_row(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        before: Option<State>,
        after: Option<&Record>,
    ) {
        if let Err(damage) = self.end_reference(step, row, before, after) {
            self.handle_damage(step, damage);
        }
    }

    fn end_reference(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        before: Option<State>,
        after: Option<&Record>,
    ) -> Result<(), Damaged> {
        let key = layout::slot(row, layout::ACCEPTED);
        let stored = step.get(Family::Slot, &key)?.unwrap_or_default();
        let Some(reference) = VoteInRow::of_record(&stored) else {
            return Ok(());
        };
        let chosen = after.map_or(Ballot::ZERO, |it| it.chosen);
        let Some(ballot) = self.discard_vote(step, row, chosen)? else {
            return Ok(());
        };
        let state = after.map(|it| &it.state);
        let is_kept = state.is_some_and(|it| reference.refers_to(it));
        if (is_kept && chosen == ballot) || self.rules.broken(Mutant::RowChangeLosesVote) {
            return Ok(());
        }
        let earlier = before.filter(|it| !is_kept && reference.refers_to(it));
        if earlier.is_none() && !is_kept && !self.votes_alone(row) {
            // A node that stops voting is readmitted only with the help of all other voters.
            let (now, shard) = (step.now.monotonic, row.shard());
            let mut voters = self
                .shards
                .get(&shard)
                .into_iter()
                .flat_map(|it| it.voters().nodes());
            if !voters.all(|it| self.is_voter_up(now, shard, it)) {
                return Ok(());
            }
            let what = "the row has lost the state of its accepted value".to_owned();
            let family = Family::Slot;
            return Err(Damaged { family, key, what });
        }
        let whole = reference.record_with(earlier.or_else(|| state.cloned()));
        step.put(
            Family::Slot,
            key,
            whole.map_err(|it| damaged_slot(row, &it))?,
        );
        Ok(())
    }

    /// Decodes a stored vote with its state, but without its pages of request IDs.
    pub(crate) fn decode_vote(
        &self,
        step: &Step<'_>,
        row: &Row,
        stored: &Bytes,
    ) -> Result<Accepted, Damaged> {
        let Some(reference) = VoteInRow::of_record(stored) else {
            return Accepted::from_slot_record(stored).map_err(|it| damaged_slot(row, &it));
        };
        let state = self.record(step, row)?.map(|it| it.state);
        if !state.as_ref().is_some_and(|it| reference.refers_to(it)) && !self.votes_alone(row) {
            return Err(Damaged {
                family: Family::Data,
                key: row.as_bytes().clone(),
                what: "the row lacks the state of its accepted value".to_owned(),
            });
        }
        (reference.decode_with(state)).map_err(|it| damaged_slot(row, &it))
    }

    /// Whether no other node votes on a row. Such a voter cannot recover a vote, so whatever remains of the row becomes the vote's state.
    pub(crate) fn votes_alone(&self, row: &Row) -> bool {
        let held = self.shards.get(&row.shard());
        held.is_some_and(|it| it.voters().nodes().all(|node| node == self.me.node))
    }

    /// Checks a reference after a restart. The operator of a shard's only voter may have given up damaged rows.
    pub(crate) fn check_reference(&mut self, step: &mut Step<'_>, row: &Row) {
        if self.votes_alone(row)
            && let Ok(record) = self.record(step, row)
        {
            self.move_vote_out_of_row(step, row, None, record.as_ref());
        }
    }

    /// Prefetches a row that a step may change, and the vote that may refer to it. `may_take_vote` is whether a vote may refer to the
    /// changed row.
    pub(crate) fn prefetch_changed_row(
        &self,
        row: &Row,
        may_take_vote: bool,
        reads: &mut dyn Prefetcher,
    ) {
        let stored = reads.get(Family::Data, row.as_bytes());
        if may_take_vote || stored.is_some_and(|it| self.stored_row_may_hold_vote(&it)) {
            self.prefetch_reference(row, reads);
        }
    }

    /// [`Replica::may_hold_vote`] for an encoded row.
    pub(crate) fn stored_row_may_hold_vote(&self, stored: &Bytes) -> bool {
        stored.len() >= self.batches.caps.least_referenced_bytes
            && Record::from_record(stored).is_ok_and(|it| self.may_hold_vote(&it.state))
    }

    /// Prefetches the records that are needed to begin or end a reference.
    pub(crate) fn prefetch_reference(&self, row: &Row, reads: &mut dyn Prefetcher) {
        let vote = reads.get(Family::Slot, &layout::slot(row, layout::ACCEPTED));
        if vote.is_some() {
            reads.get(Family::Slot, &layout::slot(row, layout::PROMISED));
        }
    }
}
