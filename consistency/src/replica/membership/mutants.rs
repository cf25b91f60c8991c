//! The wrong implementations of membership that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::configuration::Placement;
use crate::key::ShardId;
use crate::message::Voted;
use crate::mutants::Mutant;
use crate::roster::Ends;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// Returns the replicas of this node's shards, and their roles, as the active mutant computes them. The mutant may change which
    /// replicas vote or commit log entries.
    pub(super) fn mutate_placements(
        &self,
        mut placed: BTreeMap<ShardId, Arc<Placement>>,
    ) -> BTreeMap<ShardId, Arc<Placement>> {
        for placement in placed.values_mut() {
            if let Some(wrong) = self.wrong_placement(placement) {
                *placement = Arc::new(wrong);
            }
        }
        placed
    }

    fn wrong_placement(&self, placement: &Placement) -> Option<Placement> {
        if self.rules.broken(Mutant::ReadOnlyVotes) {
            return Some(placement.with_all_voting());
        }
        if self.rules.broken(Mutant::CommittedByNew) {
            return Some(placement.with_new_committers());
        }
        if self.rules.broken(Mutant::RegionalNotJoint) {
            return Some(placement.without_regional_joint());
        }
        let only_old = self.rules.broken(Mutant::OnlyOld);
        (only_old || self.rules.broken(Mutant::OnlyNew))
            .then(|| placement.with_one_quorum(only_old))
    }

    /// Whether the active mutant skips this *vote*, a value that a Paxos acceptor has accepted, when it copies another replica's votes. The
    /// correct code needs even a vote whose value the local row already has, because only votes contain request IDs.
    pub(super) fn mutant_skips_vote(
        &self,
        step: &Step<'_>,
        vote: &Voted,
        accepted: Ballot,
    ) -> bool {
        let is_in_row = || {
            let record = self.record(step, &vote.row).ok().flatten();
            record.is_some_and(|it| it.chosen >= vote.ballot)
        };
        let is_stateless =
            || vote.bare.is_none() && vote.value.as_ref().is_some_and(|it| it.state.is_none());
        (self.rules.broken(Mutant::LoggedVoteNotRecovered) && self.is_lost() && is_in_row())
            || (self.rules.broken(Mutant::FirstCopiedVoteKept) && accepted > Ballot::ZERO)
            || (self.rules.broken(Mutant::StatelessVoteNotCopied) && is_stateless())
    }

    /// Replaces each log's last position, as a quorum reported it, with the last position that this node has stored.
    pub(super) fn replace_with_local_ends(&self, ends: &mut Ends) {
        for ((shard, origin), end) in ends {
            *end = self.held_to(*shard, *origin);
        }
    }
}
