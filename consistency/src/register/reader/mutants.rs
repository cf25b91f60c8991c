//! The wrong implementations of strong reads that [mutants](crate::mutants) use.
//!
//! A *mutant* is a deliberate bug that a test enables, to verify that the bug is detected.

use super::Reading;
use crate::mutants::{Mutant, Rules};
use crate::register::strong_value::StrongValue;

impl Reading {
    /// Merges the eventual writes that the quorum has reported into `value`, and skips the proposal that a correct read would need. Returns
    /// `None` if the active mutant does not have this bug.
    pub(super) fn join_without_proposal(
        &self,
        value: &StrongValue,
        rules: Rules,
    ) -> Option<StrongValue> {
        let joins = rules.broken(Mutant::StrongReadJoinsEventual)
            || (rules.broken(Mutant::QuorumEqualityInsteadOfAbsorption)
                && self.has_equal_eventual_states());
        if !joins {
            return None;
        }
        let mut joined = value.clone();
        for eventual in self.eventual() {
            joined.absorb(&eventual.state, &eventual.context, rules);
        }
        Some(joined)
    }

    fn has_equal_eventual_states(&self) -> bool {
        let answers = self.answers.values();
        let mut states = answers.map(|answer| answer.eventual.as_ref().map(|it| &it.state));
        let first = states.next().flatten();
        states.all(|state| state == first)
    }
}
