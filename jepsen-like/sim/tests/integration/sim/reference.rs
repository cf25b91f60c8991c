//! Runs with the reference model pass, and make every class of comparison.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::reference::{Comparison, Counts, Kind, Part, simulate_and_count};

#[test]
fn reference_runs_are_clean_and_compare_every_type_and_listing() {
    let mut totals = Counts::new();
    // These seeds have every type and every shape.
    for seed in 0..9 {
        let setup = Focus::Reference.setup(seed, None);
        let (run, counts) = simulate_and_count(seed, Focus::Reference, setup, Rules::default());
        assert!(run.violations.is_empty(), "{seed}: {:?}", run.violations);
        for (comparison, count) in counts {
            *totals.entry(comparison).or_default() += count;
        }
    }
    let count = |it: Comparison| totals.get(&it).copied().unwrap_or(0);
    let expiring = [Kind::Register, Kind::Counter, Kind::Element];
    let others = [Kind::Flag, Kind::Siblings, Kind::Quota, Kind::Distinct];
    for kind in expiring.into_iter().chain(others) {
        let (all, exact) = (count(Comparison::Row(kind)), count(Comparison::Exact(kind)));
        assert!(exact >= 20 && exact * 8 >= all, "{kind:?}: {totals:?}");
    }
    for kind in expiring {
        let classes = [
            Comparison::Concurrent(kind),
            Comparison::ExpiryTime(kind),
            Comparison::Expired(kind),
        ];
        assert!(
            classes.into_iter().all(|it| count(it) > 0),
            "{kind:?}: {totals:?}"
        );
    }
    for part in [Part::Partition, Part::Sort, Part::Field, Part::Element] {
        let classes = [Comparison::Ascending(part), Comparison::Descending(part)];
        assert!(
            classes.into_iter().all(|it| count(it) > 0),
            "{part:?}: {totals:?}"
        );
    }
    assert!(count(Comparison::Clear(Part::Sort)) > 0, "{totals:?}");
}
