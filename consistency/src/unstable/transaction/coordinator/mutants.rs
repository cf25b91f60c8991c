//! The wrong implementations of a transaction's coordinator that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use super::{Coordinator, Evaluation};
use crate::mutants::Mutant;
use crate::unstable::transaction::Host;

impl<H: Host> Coordinator<'_, H> {
    /// Whether a mutant omits the etag condition of the target at this position.
    pub(super) fn skips_check(&self, at: usize, evaluation: &Evaluation) -> bool {
        self.steps.broken(match self.call.targets.get(at) {
            Some(target) if target.reads || evaluation.values.len() > self.call.targets.len() => {
                return false;
            }
            Some(_) => Mutant::KeptValueNotChecked,
            None if self.row(at).is_internal() => Mutant::OwnerNotChecked,
            None => Mutant::FormerOwnerNotChecked,
        })
    }
}
