//! Models reserved ballots in `hansa_consistency::replica`: a proposer that writes again skips the prepare phase.

use hansa_consistency::mutants::Mutant;
use hansa_consistency::register::Action;

use super::proposer::{Group, Phase};
use super::world::World;

impl World {
    /// Saves the next ballot that a quorum promised while accepting the chosen group.
    pub(super) fn keep_ballot(&mut self, at: usize, group: &Group) {
        let Phase::Accept(proposal) = &group.phase else {
            return;
        };
        let along = proposal.along.as_ref();
        let kept = along.and_then(|next| next.keep(proposal.ballot, &self.voters));
        self.nodes[at].coordinator.kept = kept;
    }

    /// Proposes the node's group under its reserved ballot, unless another proposer has intervened. Returns whether it
    /// did.
    pub(super) fn goes_on(&mut self, at: usize) -> bool {
        let kept = self.nodes[at].coordinator.kept;
        if !self.rules.broken(Mutant::KeptTwice) {
            self.nodes[at].coordinator.kept = None;
        }
        let slot = &self.nodes[at].slot;
        let base = kept.and_then(|kept| Some((kept.ballot, kept.base(slot, self.rules)?)));
        let Some((ballot, mut base)) = base else {
            return false;
        };
        // A read must report a quorum's state, so it cannot skip the prepare phase.
        let reads = |batch: &hansa_consistency::register::Batch| {
            let mut actions = batch.operations.iter().map(|it| &it.action);
            actions.any(|action| *action == Action::Read)
        };
        if self.batches(at).batches.iter().any(reads) {
            return false;
        }
        let own = self.eventual_beyond(at, Some(&base.value));
        if let Some(own) = own.filter(|_| !self.rules.broken(Mutant::KeptWithoutView)) {
            base.absorb(&own, self.rules);
        }
        self.counts.kept += 1;
        let next = self.fresh_ballot(at);
        self.propose(at, ballot, next, base);
        true
    }
}
