//! Schedules of the model of log sealing pass, repeat for a seed, and detect every mutant.

use hansa_jepsen_sim::model::seal::{MUTANTS, run};

#[test]
fn random_schedules_are_clean_and_take_every_path() {
    let report = run(2000, 1, None);
    assert!(report.violation.is_none(), "{report}");
    let taken = report.paths.values().filter(|it| **it > 200);
    assert_eq!(taken.count(), 10, "{report}");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let one = run(20, 1, None);
    assert_eq!(one, run(20, 1, None));
    assert_ne!(one.trace_hash, run(20, 2, None).trace_hash);
}

#[test]
fn every_mutant_is_detected_by_a_schedule_that_passes_without_it() {
    for mutant in MUTANTS.iter().copied() {
        let violation = run(20_000, 1, Some(mutant)).violation;
        let violation = violation.unwrap_or_else(|| panic!("{mutant:?} is not noticed"));
        assert!(!violation.trace.is_empty(), "{mutant:?}");
        assert_eq!(run(1, violation.seed, None).violation, None, "{mutant:?}");
    }
}
