//! Tests of the simulator: runs are deterministic, and injected bugs are detected.

use hansa_consistency::effect::Note;
use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::history::Datum;
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::profile::{Profile, Shape};
use hansa_jepsen_sim::sim::{run, run_with_report};

/// The number of random runs for each test. The release check runs the tests at their full size.
fn seed_count() -> u64 {
    match std::env::var_os("FULL_SIZE_TESTS") {
        Some(_) => 6,
        None => 2,
    }
}

#[test]
fn the_same_seed_gives_the_same_trace_and_history() {
    for seed in 1..=seed_count() {
        let (one, two) = (run(seed, Rules::default()), run(seed, Rules::default()));
        assert_eq!(one.trace, two.trace, "seed {seed}");
        assert_eq!(one.history, two.history, "seed {seed}");
        assert_ne!(one.trace, run(seed + 100, Rules::default()).trace);
    }
}

#[test]
fn a_few_seeds_are_clean_and_most_of_their_operations_succeed() {
    for seed in 1..=seed_count() {
        let run = run(seed, Rules::default());
        assert!(
            run.violations.is_empty(),
            "seed {seed}: {:?}",
            run.violations
        );
        assert!(run.history.records.len() > 50, "seed {seed}");
    }
}

#[test]
fn sim_stays_clean_when_clients_cancel_operations() {
    for (seed, shape) in [(12, Shape::Wide), (13, Shape::Wandering)] {
        let run = run_with_report(seed, Rules::default(), Some(shape), None, |_| {}).0;
        assert!(run.violations.is_empty(), "{seed}: {:?}", run.violations);
        let mut errors = run.history.records.iter().map(|it| it.error.as_deref());
        assert!(errors.any(|it| it == Some("CANCELLED")), "{seed}");
    }
}

#[test]
fn rebalancing_skips_unreachable_nodes_which_catch_up_later() {
    let catches_up = |seed: u64| {
        let run = run_with_report(seed, Rules::default(), Some(Shape::Absent), None, |_| {}).0;
        assert!(run.violations.is_empty(), "{seed}: {:?}", run.violations);
        run.notes.get(&Note::CaughtUp).is_some_and(|it| *it > 0)
    };
    assert!((1..=12).any(catches_up));
}

/// A new node must repeat its lost initial queries even if it sends heartbeats so often that no periodic heartbeat is
/// ever due.
#[test]
fn a_node_that_answers_with_heartbeats_all_the_time_is_vouched_for() {
    let run = run_with_report(
        8,
        Rules::default(),
        Some(Shape::Moving),
        None,
        Profile::add_readers,
    )
    .0;
    assert!(run.violations.is_empty(), "{:?}", run.violations);
}

#[test]
fn evicted_regions_rejoin_from_scratch() {
    let is_evicted_and_readmitted = |&seed: &u64| {
        let run = run_with_report(seed, Rules::default(), Some(Shape::Evicting), None, |_| {}).0;
        assert!(run.violations.is_empty(), "{seed}: {:?}", run.violations);
        let wanted = [
            Note::RegionEvicted,
            Note::DeletionForgotten,
            Note::Readmitted,
        ];
        wanted.iter().all(|note| run.notes.contains_key(note))
    };
    // Only some seeds end in an eviction, and a change to the core's timers changes which ones do.
    let seeds = (11..=60).filter(is_evicted_and_readmitted);
    assert_eq!(seeds.take(3).count(), 3);
}

#[test]
fn sim_crashes_nodes_in_the_middle_of_background_work() {
    let crashes_during_copy = |seed| {
        let (shape, focus) = (Some(Shape::Away), Some(Focus::Background));
        let run = run_with_report(seed, Rules::default(), shape, focus, |_| {}).0;
        assert!(run.violations.is_empty(), "{seed}: {:?}", run.violations);
        let mut notes = run.history.records.iter().map(|it| &it.value);
        notes.any(
            |it| matches!(it, Some(Datum::Text(text)) if text.ends_with("crashes during RowCopy")),
        )
    };
    assert!((1..=20).any(crashes_during_copy));
}

#[test]
fn a_disk_whose_sync_does_nothing_is_noticed() {
    let lying = |seed| {
        run_with_report(
            seed,
            Rules::default(),
            Some(Shape::Crashing),
            None,
            |profile| {
                profile.lying_sync = true;
            },
        )
        .0
    };
    let noticed = (1..=20).find(|seed| !lying(*seed).violations.is_empty());
    assert!(noticed.is_some());
}
