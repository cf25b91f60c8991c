//! Each fixed sequence of faults runs to its end.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::run_with_report;

#[test]
fn sequences_violate_no_property() {
    for seed in 1..=8 {
        let run = run_with_report(seed, Rules::default(), None, Some(Focus::Sequences), |_| {}).0;
        assert_eq!(run.violations, [], "seed {seed}");
    }
}
