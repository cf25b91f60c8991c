//! Runs with indexes pass, and reach the counted events.

use hansa_consistency::mutants::Rules;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::indexes::{Count, Counts};
use hansa_jepsen_sim::sim::profile::Shape;
use hansa_jepsen_sim::sim::run_with_report;

#[test]
fn indexes_answer_queries_at_every_level_and_end_equal_to_scans() {
    let mut counts = Counts::default();
    let needed = [
        Count::Finished,
        Count::EventualPage,
        Count::BoundedPage,
        Count::SessionPage,
        Count::StrongPageWithReads,
        Count::IndexPageWithRows,
        Count::MergedPage,
        Count::OmissionChecked,
        Count::OmissionCovered,
    ];
    let has_all = (1..=20).any(|seed| {
        let (shape, focus) = (Some(Shape::Busy), Some(Focus::Indexes));
        let (run, reports) = run_with_report(seed, Rules::default(), shape, focus, |_| {});
        assert_eq!(run.violations, [], "seed {seed}");
        counts.merge(&reports.indexes.unwrap());
        needed.iter().all(|it| counts.get(*it) > 0)
    });
    assert!(has_all, "{counts}");
}
