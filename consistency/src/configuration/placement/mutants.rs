//! The wrong placements that [mutants](crate::mutants) use. A mutant is a deliberate bug that the tests must detect.

use super::Placement;
use crate::quorum::Committers;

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
}
