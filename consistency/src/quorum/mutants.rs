//! The wrong quorums that [mutants](crate::mutants) use.

use std::sync::Arc;

use super::Voters;

impl Voters {
    /// The same nodes, but with the quorums of a subset.
    pub(crate) fn with_quorums_of(&self, some: &Voters) -> Voters {
        Voters {
            joint: Some(Arc::new([some.clone(), some.clone()])),
            ..self.clone()
        }
    }
}
