//! Adopts the *votes* of a shard's other replicas, that is, the values that they have accepted, during a shard
//! transfer.
//!
//! A node stores a copied value as if it had accepted that value itself. There are two cases in which a voting node
//! must run a new proposal for the row:
//!
//! - The node has promised a higher ballot. It must not accept the value, because a read could then mistake it for a
//!   chosen value.
//! - A rebalancing continues without an absent node, and the value is not known to be chosen. The absent node may have
//!   accepted a higher ballot.
//!
//! Promises are not copied. They are not needed, because a transfer follows a new rebalancing stage or a data loss, after which proposals
//! that were started earlier can no longer be accepted.
//!
//! A value's state usually equals the state of its row, which was copied earlier. In that case the sender replaces the
//! state with a digest, and the receiver takes the state from its own row if the digest matches.

use std::sync::Arc;
use std::time::Duration;

use crate::key::{Row, ShardId};
use crate::limits::TRANSFER_PROPOSE_AFTER_MS;
use crate::message::{Voted, Votes};
use crate::port::Damaged;
use crate::register::StrongValue;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::value::State;
use crate::version::Ballot;

impl Replica {
    /// Adopts the votes that are newer than this node's, and returns their number. `None` if a needed value was not sent.
    pub(super) fn adopt_votes(
        &mut self,
        step: &mut Step<'_>,
        votes: &[Voted],
    ) -> Result<Option<usize>, Damaged> {
        let mut taken = 0;
        for vote @ Voted { row, ballot, .. } in votes {
            let mut slot = self.load_slot_for_copy(step, row, *ballot)?;
            if self.is_lost() {
                slot.promised = slot.accepted;
            }
            let is_outbid = slot.accepted < *ballot && *ballot < slot.promised;
            if is_outbid || (slot.accepted <= *ballot && self.may_be_outbid(step, row, *ballot)) {
                let patience = Duration::from_millis(TRANSFER_PROPOSE_AFTER_MS);
                let due = step.now.monotonic + patience + self.random.jitter(patience);
                let proposed = self.membership.transfers.proposed.entry(row.clone());
                let (wanted, _) = proposed.or_insert((*ballot, due));
                *wanted = (*wanted).max(*ballot);
            }
            if slot.accepted < *ballot && *ballot >= slot.promised {
                let Some(value) = self.value_of(step, vote) else {
                    return Ok(None);
                };
                self.store_accepted(step, row, *ballot, &value);
                if value.state.is_some() {
                    // The vote may have replaced other votes at its sender.
                    self.strong.note_unsettled(row, *ballot, step.now.monotonic);
                }
                if let Ok(Some(known)) = self.record(step, row) {
                    self.strong.note_chosen(row, known.chosen);
                    if known.chosen == *ballot {
                        self.shrink_vote(step, row, &known);
                    }
                }
                taken += 1;
            }
        }
        Ok(Some(taken))
    }

    /// Whether a node that the rebalancing continues without may have accepted a different value under a ballot above `ballot`. That is
    /// ruled out only if the local row shows that `ballot` or a later ballot was chosen.
    fn may_be_outbid(&self, step: &Step<'_>, row: &Row, ballot: Ballot) -> bool {
        let chosen = || self.record(step, row).ok().flatten().map(|it| it.chosen);
        !self.moves().absences.absent.is_empty()
            && self.votes()
            && chosen().is_none_or(|it| it < ballot)
    }

    /// The complete value of a vote, if the value was sent and the local row can supply any state that was omitted.
    fn value_of(&self, step: &Step<'_>, vote: &Voted) -> Option<Arc<StrongValue>> {
        let mut value = vote.value.clone()?;
        if let Some(digest) = vote.bare {
            let state = self.record(step, &vote.row).ok().flatten()?.state;
            if state.exact_digest() != digest {
                return None;
            }
            Arc::make_mut(&mut value).state = Some(state);
        }
        Some(value)
    }

    /// Proposes the rows whose votes could not be adopted, until this node has accepted a newer ballot.
    pub(crate) fn propose_unadopted(&mut self, step: &mut Step<'_>) {
        let rows = self
            .membership
            .transfers
            .proposed
            .iter()
            .take(self.batches.proposed_rows);
        let rows: Vec<_> = rows.map(|(row, it)| (row.clone(), *it)).collect();
        for (row, (ballot, due)) in rows {
            let is_enough = |accepted| {
                accepted > ballot || (accepted == ballot && !self.may_be_outbid(step, &row, ballot))
            };
            if self
                .load_slot(step, &row)
                .is_ok_and(|it| is_enough(it.accepted))
            {
                self.membership.transfers.proposed.remove(&row);
            } else if step.now.monotonic >= due
                && self.has_watermarks(row.shard())
                && !self.strong.coordinates(&row)
                && self.quorum_reachable(step.now.monotonic, row.shard())
            {
                self.propose_row(step, row);
            }
        }
    }

    /// Whether all replicas of a shard have sent their last page. That page contains the sender's *watermark*, an upper bound of the
    /// ballots and versions of the rows that were garbage-collected. A proposal that finds no value for a row must start above that
    /// watermark.
    fn has_watermarks(&self, shard: ShardId) -> bool {
        !self.membership.transfers.fetches.lacks(shard)
    }

    /// Builds a vote with the requested amount of detail.
    pub(super) fn voted(
        &self,
        step: &Step<'_>,
        row: Row,
        ballot: Ballot,
        mut value: Arc<StrongValue>,
        requested: Votes,
    ) -> Voted {
        let is_in_row = requested == Votes::BareValues
            && self
                .record(step, &row)
                .is_ok_and(|it| it.map(|it| it.state) == value.state);
        let left_out = is_in_row.then(|| Arc::make_mut(&mut value).state.take());
        Voted {
            row,
            ballot,
            bare: left_out.flatten().as_ref().map(State::exact_digest),
            value: (requested != Votes::Ballots).then_some(value),
        }
    }
}
