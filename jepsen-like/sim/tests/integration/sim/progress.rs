//! The known stalls still occur.

use hansa_jepsen_sim::sim::progress::fixed_failures;

#[test]
fn progress_has_no_expected_failure_that_is_fixed() {
    let fixed = fixed_failures();
    assert!(
        fixed.is_empty(),
        "remove these entries from `sim/progress/expected.rs`: {fixed:#?}"
    );
}
