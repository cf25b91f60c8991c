//! The cells that fail today. Remove an entry together with its fault. The manual lists the causes, so they are written for users.

use hansa_consistency::unstable::availability::Feature;

use super::case::{Case, Condition};
use crate::features::runner::Subject;

/// A fault of the product, and the cells that it can fail.
pub(super) struct Expected {
    /// The features that stop.
    pub(super) features: &'static [Feature],
    /// The checks that fail.
    pub(super) checks: &'static [&'static str],
    pub(super) replicas: &'static [usize],
    /// The fault occurs in a case that has all conditions of one of these lists.
    pub(super) conditions: &'static [&'static [Condition]],
    /// Whether the features can also stay stopped after the conditions have ended.
    pub(super) is_lasting: bool,
    /// Whether the first feature fails in every case with one condition. The test then also fails if that cell passes.
    pub(super) is_certain: bool,
    pub(super) cause: &'static str,
}

pub(super) const EXPECTED: &[Expected] = &[];

impl Expected {
    pub(super) fn occurs_in(&self, case: &Case) -> bool {
        let mut lists = self.conditions.iter();
        self.replicas.contains(&case.replicas)
            && lists.any(|all| all.iter().all(|it| case.has(*it)))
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
