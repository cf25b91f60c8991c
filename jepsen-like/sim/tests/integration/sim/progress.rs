//! The known stalls still occur, and the property `progress` detects a stall that no other check does.

use hansa_jepsen_sim::sim::progress::fixed_failures;

#[test]
fn progress_has_no_expected_failure_that_is_fixed() {
    let fixed = fixed_failures();
    assert!(
        fixed.is_empty(),
        "remove these entries from `sim/progress/expected.rs`: {fixed:#?}"
    );
}

#[cfg(feature = "mutants")]
#[test]
fn progress_alone_detects_a_mutant_that_forwards_only_within_its_region() {
    use hansa_consistency::mutants::Mutant;
    use hansa_jepsen_sim::sim::mutants::Candidate;

    let caught = Candidate::of(Mutant::ForwardedOnlyWithinRegion)
        .catch(1)
        .unwrap();
    assert!(
        caught.by == "progress" && caught.also.is_empty(),
        "{caught:?}"
    );
}
