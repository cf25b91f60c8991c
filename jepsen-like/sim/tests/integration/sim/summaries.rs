//! Runs compare every kind of summary with a state that is not empty, and find no difference.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::profile::Shape;
use hansa_jepsen_sim::sim::run_with_report;

/// The seeds that are tried for each group. The search ends when it has seen all summaries of the group.
const SEEDS: u64 = 20;

fn assert_compared(shape: Shape, focus: Focus, summaries: &[&str]) {
    let mut missing = summaries.to_vec();
    for seed in 1..=SEEDS {
        let (run, reports) =
            run_with_report(seed, Rules::default(), Some(shape), Some(focus), |_| {});
        assert!(run.violations.is_empty(), "{seed}: {:?}", run.violations);
        missing.retain(|it| !reports.summaries.contains_key(*it));
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run compares {missing:?}");
}

#[test]
fn summaries_of_rows_logs_and_requests_are_compared() {
    let summaries = [
        "status",
        "shard lists",
        "log sizes",
        "log times",
        "uncommitted entries",
        "uncommitted totals",
        "open requests",
        "waiting requests",
        "request ID tables",
        "unsettled rows",
        "conflict log",
        "tombstone times",
        "shard digests",
        "row digests",
        "altered rows",
        "heartbeat digests",
        "exchange digests",
    ];
    assert_compared(Shape::Neighbours, Focus::Caps, &summaries);
}

#[test]
fn summaries_of_the_change_history_are_compared() {
    assert_compared(Shape::Wandering, Focus::Streams, &["history"]);
}

#[test]
fn summaries_of_transactions_are_compared() {
    assert_compared(
        Shape::Busy,
        Focus::Transactions,
        &["intents", "empty slots"],
    );
}

#[test]
fn summaries_of_indexes_are_compared() {
    assert_compared(
        Shape::Busy,
        Focus::Indexes,
        &["index progress", "index markers"],
    );
}
