//! The wrong implementations of membership that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::configuration::Placement;
use crate::key::ShardId;
use crate::mutants::Mutant;

use crate::replica::Replica;

impl Replica {
    /// Returns the replicas of this node's shards, and their roles, as the active mutant computes them. The mutant may change which
    /// replicas commit log entries.
    pub(super) fn mutate_placements(
        &self,
        mut placed: BTreeMap<ShardId, Arc<Placement>>,
    ) -> BTreeMap<ShardId, Arc<Placement>> {
        if self.rules.broken(Mutant::CommittedByNew) {
            for placement in placed.values_mut() {
                *placement = Arc::new(placement.with_new_committers());
            }
        }
        placed
    }
}
