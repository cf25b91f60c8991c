//! Runs with transactions pass, repeat for a seed, and reach the counted events.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::profile::Shape;
use hansa_jepsen_sim::sim::transactions::{Count, Counts, Report};
use hansa_jepsen_sim::sim::{Run, run_with_report};

fn run(seed: u64, focus: Focus) -> (Run, Report) {
    let (run, reports) = run_with_report(
        seed,
        Rules::default(),
        Some(Shape::Busy),
        Some(focus),
        |_| {},
    );
    assert_eq!(run.violations, [], "seed {seed}");
    (run, reports.transactions.unwrap())
}

/// Runs seeds until each of these events has occurred.
fn assert_reaches(focus: Focus, needed: &[Count]) {
    let mut counts = Counts::default();
    let has_all = (1..=20).any(|seed| {
        counts.merge(&run(seed, focus).1.counts);
        needed.iter().all(|it| counts.get(*it) > 0)
    });
    assert!(has_all, "{counts}");
}

#[test]
fn transactions_commit_and_recover_in_both_workloads() {
    let needed = [
        Count::Committed,
        Count::Group,
        Count::LostRegion,
        Count::Plain,
        Count::RecoveryCommitted,
        Count::RecoveryAborted,
        Count::RestoreWhole,
    ];
    assert_reaches(Focus::Transactions, &needed);
}

#[test]
fn transactions_in_bursts_commit_as_groups() {
    // These are the first seeds with bursts. Other seeds have about one group in four runs.
    let mut counts = Counts::default();
    let has_groups = (21..=28).any(|seed| {
        counts.merge(&run(seed, Focus::Transactions).1.counts);
        counts.get(Count::Group) >= 4
    });
    assert!(has_groups, "{counts}");
}

#[test]
fn unique_indexes_reject_duplicates_and_register_old_rows() {
    let needed = [
        Count::Committed,
        Count::NotUnique,
        Count::Registered,
        Count::OwnerChecked,
    ];
    assert_reaches(Focus::Unique, &needed);
}

#[test]
fn unique_creation_waits_for_the_barrier_and_makes_the_index_ready() {
    let needed = [
        Count::OutdatedPlan,
        Count::AwaitedWeakWrites,
        Count::Registered,
        Count::Ready,
    ];
    assert_reaches(Focus::UniqueCreation, &needed);
}

#[test]
fn transactions_have_the_same_history_for_the_same_seed() {
    let (first, second) = (run(1, Focus::Transactions), run(1, Focus::Transactions));
    assert_eq!(first.0.trace, second.0.trace);
    assert_eq!(first.1.history, second.1.history);
    assert!(!first.1.history.transactions.is_empty());
}
