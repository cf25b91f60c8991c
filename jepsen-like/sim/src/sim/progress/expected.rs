//! The stalls that the product is known to have. They are not violations.
//!
//! An entry recognizes its stalls by the state of the world, so it applies to every run. It also names an outage that causes such a stall.
//! A test fails once that outage no longer does, so a fix must remove its entry.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::random::Random;

use super::situation::Situation;
use crate::sim::outages::conditions::Case;
use crate::sim::profile::{Profile, Shape};
use crate::sim::simulate;

struct ExpectedFailure {
    cause: &'static str,
    explains: fn(&Situation<'_>) -> bool,
    /// An outage that causes such a stall.
    example: Case,
}

/// A stall counts for the first entry that explains it.
static EXPECTED_FAILURES: [ExpectedFailure; 0] = [];

/// The cause of a stall, if the stall is expected.
pub(super) fn cause_of(stall: &Situation<'_>) -> Option<&'static str> {
    let entry = EXPECTED_FAILURES.iter().find(|it| (it.explains)(stall));
    entry.map(|it| it.cause)
}

/// Runs the example of each expected failure, and returns the causes that no longer stall it.
#[must_use]
pub fn fixed_failures() -> Vec<&'static str> {
    let is_fixed = |entry: &&ExpectedFailure| {
        let profile = Profile::of(1, Some(Shape::Busy));
        let setup = entry.example.setup(profile, &mut Random::new(1));
        let (_, reports) = simulate(1, setup, Rules::default(), &[]);
        !reports.expected_failures.contains(entry.cause)
    };
    let fixed = EXPECTED_FAILURES.iter().filter(is_fixed);
    fixed.map(|it| it.cause).collect()
}
