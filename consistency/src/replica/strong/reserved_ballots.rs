//! Reserved ballots at the coordinator: repeated writes in one round trip, with any number of regions and replicas.
//!
//! Every accept request for a proposal names the coordinator's next ballot. If a quorum promises that ballot, the coordinator keeps it in
//! memory, and the row's next batch skips the prepare phase. [`crate::register::kept`] explains why this is safe. A write that is delegated
//! to a single remote replica (`delegation.rs`) does not reserve a ballot, because it already takes only one round trip.
//!
//! A reserved ballot is removed before it is used, so it serves one batch, once. It does not lock the row: another
//! coordinator's newer ballot overrides it. This coordinator then finds out from its own slot or from a rejection.
//!
//! A *slot* is an acceptor's stored promise and accepted value for one row.

use std::time::Duration;

use crate::effect::Note;
use crate::key::{Row, RowMap, ShardId};
use crate::layout;
use crate::limits::{CLOCKS_APART_MAX_MS, KEPT_FOR_MS};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::register::{Action, Along, Base, Kept};
use crate::request::Path;
use crate::version::Ballot;

use crate::replica::step::Step;
use crate::replica::strong::StrongState;
use crate::replica::strong::open_batch::{BatchPhase, OpenBatch};
use crate::replica::{Replica, Timer};

/// The reserved ballot of each row, in two generations. When the young generation is full, it replaces the old generation.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReservedBallots {
    young: RowMap<(Kept, Duration)>,
    old: RowMap<(Kept, Duration)>,
}

impl ReservedBallots {
    fn keep(&mut self, row: &Row, kept: Kept, now: Duration, most: usize) {
        if self.young.is_full(most / 2) {
            self.old = std::mem::take(&mut self.young);
        }
        let until = now + Duration::from_millis(KEPT_FOR_MS);
        self.young.insert(row, (kept, until));
    }

    fn has(&self, row: &Row) -> bool {
        self.young.contains_key(row) || self.old.contains_key(row)
    }

    fn take(&mut self, row: &Row, now: Duration) -> Option<Kept> {
        let old = self.old.remove(row);
        let (kept, until) = self.young.remove(row).or(old)?;
        (now < until).then_some(kept)
    }

    /// Drops the reserved ballots of a shard whose *epoch* has changed, which happens when a replica recovers lost votes. Promises from
    /// different epochs never count together.
    pub(crate) fn forget(&mut self, shard: ShardId) {
        self.young.retain(|row, _| row.shard() != shard);
        self.old.retain(|row, _| row.shard() != shard);
    }
}

impl StrongState {
    /// Drops all reserved ballots, because a peer has restarted. After a restart, an acceptor treats a ballot above all its earlier
    /// promises as promised (`dependencies.rs`), so the peer would reject the reserved ballots. Preparing a new ballot at once is faster.
    pub(crate) fn forget_reserved_ballots(&mut self) {
        self.reserved_ballots = ReservedBallots::default();
    }
}

/// The ballots of a new proposal, and the protocol path that its receipts report.
pub(crate) struct ProposalStart {
    pub(crate) ballot: Ballot,
    /// The ballot to reserve together with this proposal.
    pub(crate) next: Ballot,
    pub(crate) path: Path,
}

impl Replica {
    /// Reserves the next ballot after a local batch was chosen, if a quorum has promised that ballot.
    pub(crate) fn reserve_ballot(&mut self, now: Duration, row: &Row, batch: &OpenBatch) {
        let BatchPhase::Accept(proposal) = &batch.phase else {
            return;
        };
        let voters = self.shards.get(&row.shard()).map(|held| held.voters());
        let along: Option<&Along> = proposal.along.as_ref();
        let kept = along.zip(voters);
        if let Some(kept) = kept.and_then(|(next, voters)| next.keep(proposal.ballot, voters)) {
            self.strong
                .reserved_ballots
                .keep(row, kept, now, self.batches.caps.reserved_ballots);
        }
    }

    /// Proposes the row's batch with the reserved ballot, unless there is none or another proposer has overridden it.
    /// Returns whether it did.
    pub(crate) fn begin_with_reserved_ballot(&mut self, step: &mut Step<'_>, row: &Row) -> bool {
        let accepted = layout::slot(row, layout::ACCEPTED);
        if self.strong.reserved_ballots.has(row) && step.wrote(Family::Slot, &accepted) {
            // Wait for the next step, because a step can write only one accepted value per row. Every vote that counts is then written, and
            // the simulator, which observes the writes, sees all of them.
            if let Some(batch) = self.open_batch_mut(row) {
                batch.phase = BatchPhase::Paused;
            }
            self.set_timer(step.now.monotonic, Timer::Retry(row.clone()));
            return true;
        }
        let Some((ballot, base)) = self.take_reserved_ballot(step, row) else {
            return false;
        };
        debug_assert!(
            !self.strong.reserved_ballots.has(row) || self.rules.has_mutant(),
            "a reserved ballot is removed before it is used"
        );
        step.note(Note::BallotKept);
        let opening = ProposalStart {
            ballot,
            next: self.fresh_ballot(step),
            path: Path::Repeated,
        };
        self.propose(step, row, opening, base);
        true
    }

    /// Removes the reserved ballot of a row, and returns it with the base value for the next batch.
    fn take_reserved_ballot(&mut self, step: &Step<'_>, row: &Row) -> Option<(Ballot, Base)> {
        let now = step.now.monotonic;
        let kept = self.strong.reserved_ballots.take(row, now)?;
        if self.rules.broken(Mutant::KeptTwice) {
            self.strong
                .reserved_ballots
                .keep(row, kept, now, self.batches.caps.reserved_ballots);
        }
        // Do not use the reserved ballot for a batch that contains a read. A read must see the eventual writes of a quorum, which only the
        // prepare phase collects.
        let batches = self.batches(row);
        let mut operations = batches.iter().flat_map(|batch| &batch.operations);
        if !self.may_delegate() || operations.any(|it| it.action == Action::Read) {
            return None;
        }
        let (slot, record) = self.load_row(step, row).ok()?;
        if record.is_some_and(|record| record.chosen > slot.accepted) {
            // A quorum without this acceptor has chosen a newer value from another proposer.
            return None;
        }
        // Do not use the reserved ballot for a value that expires soon. This path skips the prepare phase, so it does not learn the clocks
        // of other nodes. One of those clocks may be ahead, and its node may already have reported the value as expired.
        let soon = self.clock.moment(step.now).plus_ms(CLOCKS_APART_MAX_MS);
        if slot.value.as_ref().is_some_and(|value| value.ends_by(soon)) {
            return None;
        }
        Some((kept.ballot, kept.base(&slot, self.rules)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TABLE_KEY_BYTES;

    #[test]
    fn reserved_ballots_of_long_keys_are_evicted_sooner() {
        let kept = Kept {
            ballot: Ballot::ZERO,
            after: Ballot::ZERO,
        };
        for (bytes, first_kept) in [(16, 0), (8 * TABLE_KEY_BYTES, 56)] {
            let mut ballots = ReservedBallots::default();
            for number in 0..64 {
                ballots.keep(&Row::numbered(number, bytes), kept, Duration::ZERO, 64);
            }
            for number in 0..64 {
                let taken = ballots.take(&Row::numbered(number, bytes), Duration::ZERO);
                assert_eq!(taken.is_some(), number >= first_kept);
            }
        }
    }
}
