//! Records the regional writes that lose a conflict before they are logged.
//!
//! A conflict is normally found when a replica applies a log entry (`maintenance/conflicts.rs`). But a batch that is proposed again, or a
//! value that another node recovers, can absorb a later write of another region. The chosen value then has the outcome of the regional
//! write, and the state of the winner. No entry ever contains the regional write.
//!
//! The node that acknowledges the write therefore records the conflict. It takes the stamp from the outcome, and the value from the
//! request. An earlier step cannot do that, because a write that is only accepted may never take effect.

use crate::conflict::Conflict;
use crate::key::Row;
use crate::register::{Action, Expect, Operation, Outcome};
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::strong::open_batch::{BatchProposal, OpenBatch};
use crate::value::State;
use crate::version::Stamp;

impl Replica {
    /// Adds the writes of a chosen batch to the conflict log, if the chosen value has replaced them without having seen them.
    pub(super) fn record_unlogged_losers(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        batch: &OpenBatch,
        proposal: &BatchProposal,
    ) {
        if !self.is_regional(row.shard()) {
            return;
        }
        let Some(winner) = &proposal.value.state else {
            return;
        };
        let found = self.clock.moment(step.now);
        // The log ignores a write if it has a later write of the same node, so start with the last write.
        for (operation, outcome) in batch.operations.iter().zip(&proposal.outcomes).rev() {
            if let Some(write) = regional_write(operation, outcome)
                && let Some(conflict) = Conflict::between(row, &write, winner, found)
            {
                // `write` lacks its causal history, so it cannot show that an earlier conflict is obsolete.
                self.maintenance
                    .keep_conflict(step, &conflict, [winner, winner]);
            }
        }
    }
}

/// The state that a successful regional write has produced, without its causal history.
fn regional_write(operation: &Operation, outcome: &Outcome) -> Option<State> {
    let Outcome::Done { etag, .. } = outcome else {
        return None;
    };
    let value = match &operation.action {
        Action::Put(value) => Some(value.clone()),
        Action::Delete => None,
        // A write that can never apply only looks up an earlier outcome, and need not have the value of that write.
        Action::CompareAndSet(expect, value) if *expect != Expect::never() => value.clone(),
        // A transaction logs its own states.
        _ => return None,
    };
    let stamp = Stamp::of_chosen(etag).filter(Stamp::is_regional)?;
    Some(State::written(stamp, value, operation.ttl))
}
