//! The wrong placements that [mutants](crate::mutants) use. A mutant is a deliberate bug that the tests must detect.

use super::Placement;
use crate::quorum::{Committers, Voters};

impl Placement {
    /// The same placement, but in the `joint` stage a region's new replicas commit log entries without its old replicas.
    pub(crate) fn with_new_committers(&self) -> Placement {
        let mut placement = self.clone();
        for sets in &mut placement.regions {
            if let Some(new) = &sets.new
                && sets.committers.as_ref().is_some_and(Committers::is_joint)
            {
                sets.committers = Some(Committers::new([new.nodes.clone()]));
            }
        }
        placement
    }

    /// The same placement, but in the `joint` stage one quorum is enough: that of the old replicas if `old` is set, and otherwise that of
    /// the new replicas.
    pub(crate) fn with_one_quorum(&self, old: bool) -> Placement {
        let one = if old { &self.old } else { &self.new };
        let mut placement = self.clone();
        placement.both.voting = self.both.voting.with_quorums_of(&one.voting);
        placement
    }

    /// The same placement, but a regional keyspace has no joint quorums.
    pub(crate) fn without_regional_joint(&self) -> Placement {
        let mut placement = self.clone();
        if let Some(roles) = placement
            .regional
            .as_mut()
            .filter(|it| it.voters.is_joint())
        {
            roles.voters = Voters::joint(&roles.servers, &roles.servers);
        }
        placement
    }

    /// The same placement, but read-only regions vote.
    pub(crate) fn with_all_voting(&self) -> Placement {
        let mut placement = self.clone();
        for it in [&mut placement.old, &mut placement.new, &mut placement.both] {
            it.voting = it.all.clone();
        }
        placement
    }
}
