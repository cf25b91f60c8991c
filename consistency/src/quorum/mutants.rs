//! The wrong quorums that [mutants](crate::mutants) use. A mutant is a deliberate bug that the tests must detect.

use std::sync::Arc;

use super::Voters;

impl Voters {
    /// Returns the same voters, except that any quorum of `some` counts as a quorum.
    pub(crate) fn with_quorums_of(&self, some: &Voters) -> Voters {
        Voters {
            joint: Some(Arc::new([some.clone(), some.clone()])),
            ..self.clone()
        }
    }
}
