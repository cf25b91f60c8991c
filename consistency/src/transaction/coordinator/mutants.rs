//! The wrong implementations of a transaction's coordinator that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use super::Coordinator;
use super::plan::Plan;
use crate::mutants::Mutant;
use crate::transaction::Host;

impl<H: Host, M> Coordinator<'_, H, M> {
    /// Whether a mutant omits the etag condition of the row at this position.
    pub(super) fn skips_check(&self, plan: &Plan, at: usize) -> bool {
        let (planned, member) = (&plan.rows[at], plan.rows[at].users[0]);
        let targets = &self.members[member].call.targets;
        let has_added_rows = plan.evaluations[member].values.len() > targets.len();
        let mutant = match targets.iter().find(|it| it.row == planned.row) {
            Some(target) if target.reads || has_added_rows => return false,
            Some(_) => Mutant::KeptValueNotChecked,
            None if planned.row.is_internal() => Mutant::OwnerNotChecked,
            None => Mutant::FormerOwnerNotChecked,
        };
        self.reader.steps.broken(mutant)
    }
}
