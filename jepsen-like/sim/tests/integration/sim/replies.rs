//! Every rule for tokens and receipts is applied.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::replies::{Count, Counts};
use hansa_jepsen_sim::sim::run_with_report;

/// Runs seeds until each of these comparisons was made.
fn assert_compares(focus: Option<Focus>, needed: &[Count]) {
    let mut counts = Counts::default();
    let has_all = (1..=20).any(|seed| {
        let (run, reports) = run_with_report(seed, Rules::default(), None, focus, |_| {});
        assert_eq!(run.violations, [], "seed {seed}");
        counts.merge(&reports.replies);
        needed.iter().all(|it| counts.get(*it) > 0)
    });
    assert!(has_all, "{counts:?}");
}

#[test]
fn replies_of_ordinary_runs_are_compared_with_the_disks() {
    let needed = [
        Count::RequestToken,
        Count::ForwardedToken,
        Count::OwnEntry,
        Count::FailedCondition,
        Count::RegisterVersion,
        Count::ReturnedRow,
        Count::Contributions,
        Count::Level,
        Count::AcknowledgedEntry,
        Count::RequestedRegions,
        Count::DurableRegions,
        Count::Voter,
        Count::Dependencies,
        Count::OwnExpiry,
    ];
    assert_compares(None, &needed);
}

#[test]
fn replies_with_omissions_and_staleness_bounds_are_compared() {
    let needed = [Count::OmittedRow, Count::Expiry, Count::StalenessBound];
    assert_compares(Some(Focus::Indexes), &needed);
}
