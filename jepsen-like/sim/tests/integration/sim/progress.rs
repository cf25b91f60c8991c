//! The known stalls still occur, and corrected clocks and joining nodes cause none.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::progress::fixed_failures;
use hansa_jepsen_sim::sim::{CLOCK_OUTAGE_SEEDS, run_with_report};

#[test]
fn progress_continues_after_wrong_clocks_are_corrected() {
    for seed in CLOCK_OUTAGE_SEEDS {
        let run = run_with_report(seed, Rules::default(), None, Some(Focus::Outages), |_| {}).0;
        assert_eq!(run.violations, [], "seed {seed}");
    }
}

/// In this run, two nodes need more than 15 seconds to join, because an evicted region returns during the rebalancing.
#[test]
fn progress_continues_for_streams_at_a_joining_node() {
    let run = run_with_report(76, Rules::default(), None, Some(Focus::Outages), |_| {}).0;
    assert_eq!(run.violations, []);
}

#[test]
fn progress_has_no_expected_failure_that_is_fixed() {
    let fixed = fixed_failures();
    assert!(
        fixed.is_empty(),
        "remove these entries from `sim/progress/expected.rs`: {fixed:#?}"
    );
}
