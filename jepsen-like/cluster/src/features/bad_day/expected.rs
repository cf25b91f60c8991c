//! The cells that are known to fail. Remove an entry together with its fault. The manual lists the causes, so they are written for users.

use hansa_consistency::availability::Feature;

use super::case::{Case, Condition};
use crate::features::runner::Subject;

/// A fault of the product, and the cells that it can fail.
pub(super) struct Expected {
    /// The features that stop.
    pub(super) features: &'static [Feature],
    /// The checks that fail.
    pub(super) checks: &'static [&'static str],
    /// The fault can occur in a case that has one of these numbers of replicas, and all conditions next to it.
    pub(super) cases: &'static [(&'static [usize], &'static [Condition])],
    /// Whether the features can also stay stopped after the conditions have ended.
    pub(super) is_lasting: bool,
    /// The first feature always stops under each of these conditions alone, so the test fails if such a cell passes.
    pub(super) certain_with: &'static [Condition],
    pub(super) cause: &'static str,
}

pub(super) const EXPECTED: &[Expected] = &[];

impl Expected {
    pub(super) fn occurs_in(&self, case: &Case) -> bool {
        let mut cases = self.cases.iter();
        cases.any(|(replicas, all)| {
            replicas.contains(&case.replicas) && all.iter().all(|it| case.has(*it))
        })
    }

    fn fails(&self, subject: Subject, is_during_fault: bool) -> bool {
        match subject {
            Subject::Feature(feature) => {
                self.features.contains(&feature) && (is_during_fault || self.is_lasting)
            }
            Subject::Check(name) => self.checks.contains(&name),
        }
    }
}

/// Returns the position of the first entry that explains the failure of a cell.
pub(super) fn find(
    list: &[Expected],
    case: &Case,
    subject: Subject,
    is_during_fault: bool,
) -> Option<usize> {
    list.iter()
        .position(|it| it.occurs_in(case) && it.fails(subject, is_during_fault))
}
