//! Every rule for tokens and receipts is applied, and detects its mutants.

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
    ];
    assert_compares(None, &needed);
}

#[test]
fn replies_with_omissions_and_staleness_bounds_are_compared() {
    let needed = [Count::OmittedRow, Count::Expiry, Count::StalenessBound];
    assert_compares(Some(Focus::Indexes), &needed);
}

#[cfg(feature = "mutants")]
#[test]
fn replies_with_wrong_receipts_or_tokens_violate_their_rule() {
    use hansa_consistency::mutants::Mutant;
    use hansa_jepsen_sim::sim::mutants::Candidate;

    for (mutant, rule) in [
        (Mutant::RegionDurableOnOneReplica, "P4"),
        (Mutant::StrongRegionsAssumed, "P4"),
        (Mutant::TokenReplaced, "K1"),
        (Mutant::FailedConditionNotInToken, "K3"),
        (Mutant::OmittedRowNotInToken, "K5"),
        (Mutant::QuotaChangeNotInToken, "K6"),
    ] {
        let (candidate, label) = (Candidate::of(mutant), format!(" ms: {rule}: "));
        let is_detected = (1..=20).any(|seed| {
            let control = || candidate.run_under(Rules::default(), seed, None, |_| {}).0;
            let run = candidate.run(seed, None);
            run.violations.iter().any(|it| it.1.contains(&label)) && control().violations.is_empty()
        });
        assert!(is_detected, "{mutant:?}");
    }
}
