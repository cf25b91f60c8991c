//! Scenarios for the rules of time, on the model.

use super::model::{DAY, HOUR, Model};
use super::*;

const LAYOUTS: [&[u16]; 5] = [&[1, 1], &[1, 1, 1], &[3], &[3, 3, 3], &[1, 1, 1, 1, 1]];

/// Asserts that cluster time and calendar time are this far from the true time on all running nodes, apart from the age of a heartbeat.
#[track_caller]
fn assert_times(model: &Model, cluster_time: i64, calendar: i64) {
    for node in model.running() {
        let found = (model.cluster_time(node), model.calendar(node));
        let is_close = (found.0 - cluster_time).abs() <= 160 && (found.1 - calendar).abs() <= 160;
        assert!(is_close, "node {node}: {found:?}");
    }
}

#[test]
fn one_wrong_clock_changes_no_time_and_is_reported() {
    for regions in LAYOUTS {
        for wrong in [-DAY, -2000, 2000, DAY] {
            let mut model = Model::new(regions, 0);
            model.set_clocks([0], wrong);
            model.run(100);
            assert_times(&model, 0, 0);
            let off = |node| model.node(node).off_ms().unwrap_or(0);
            assert!((off(0) - wrong).abs() <= 60 && off(1) == 0, "{regions:?}");
        }
    }
}

#[test]
fn a_region_with_a_wrong_source_of_time_is_overruled() {
    let mut model = Model::new(&[3, 1, 1], 0);
    model.all().for_each(|node| model.stop(node));
    model.skip(DAY);
    model.set_clocks(0..3, HOUR);
    model.all().for_each(|node| model.start(node));
    model.run(3);
    assert_times(&model, 0, 0);
}

#[test]
fn a_jump_is_adopted_after_an_hour() {
    for regions in [&[1][..], &[1, 1, 1]] {
        let mut model = Model::new(regions, 0);
        model.set_clocks(model.all(), DAY);
        model.run(3590);
        assert_times(&model, 0, DAY);
        assert!(model.passed(0) <= 0);
        model.run(15);
        assert_times(&model, DAY, DAY);
    }
}

#[test]
fn the_hour_starts_again_if_the_clocks_jump_again() {
    let mut model = Model::new(&[1], 0);
    model.set_clocks([0], DAY);
    model.run(3000);
    model.set_clocks([0], 365 * DAY);
    model.run(3000);
    assert_times(&model, 0, 365 * DAY);
}

#[test]
fn the_hour_continues_after_a_restart() {
    for regions in [&[1][..], &[1, 1, 1]] {
        let mut model = Model::new(regions, 0);
        model.set_clocks(model.all(), DAY);
        model.run(3000);
        model.all().for_each(|node| model.start(node));
        model.run(590);
        assert_times(&model, 0, DAY);
        model.run(15);
        assert_times(&model, DAY, DAY);
    }
}

#[test]
fn a_duration_is_extended_only_if_it_spans_the_adoption() {
    let mut model = Model::new(&[1], 0);
    model.set_clocks([0], DAY);
    model.run(3);
    assert_eq!(model.start_duration(0, 8 * HOUR), 8 * HOUR + DAY);
    assert_eq!(model.start_duration(0, 30_000), 30_000);
    model.run(3580);
    assert_eq!(model.start_duration(0, 30_000), 30_000 + DAY);
    model.run(20);
    assert_times(&model, DAY, DAY);
    assert_eq!(model.start_duration(0, 8 * HOUR), 8 * HOUR);
}

#[test]
fn a_confirmation_waits_for_a_duration_that_another_node_has_started() {
    let mut model = Model::new(&[1, 1, 1], 0);
    model.set_clocks(model.all(), DAY);
    model.run(3);
    assert_eq!(model.start_duration(0, 300_000), 300_000);
    model.confirm(1, DAY);
    model.run(2);
    model.stop(0);
    model.run(290);
    assert_times(&model, 0, DAY);
    // Further durations cannot postpone the adoption.
    assert_eq!(model.start_duration(2, 30_000), 30_000 + DAY);
    model.run(15);
    assert_times(&model, DAY, DAY);
}

#[test]
fn the_time_of_the_only_running_node_is_adopted_once_the_paused_clocks_are_corrected() {
    let mut model = Model::new(&[1, 1, 1], 0);
    for _ in 0..3600 {
        model.machines[0].is_cut_off = true;
        model.run(1);
        for paused in &mut model.machines[1..] {
            paused.monotonic_off -= 1000;
            paused.wall_off -= 1000;
        }
    }
    model.machines[0].is_cut_off = false;
    model.run(10);
    assert!(model.cluster_time(0) < -60_000);
    model.set_clocks(model.all(), 0);
    model.run(4);
    assert_times(&model, 0, 0);
}

#[test]
fn a_confirmation_needs_a_majority_that_shows_the_confirmed_time() {
    let mut model = Model::new(&[1, 1, 1], 0);
    model.set_clocks([0], DAY);
    model.run(3);
    model.confirm(0, DAY);
    model.set_clocks([1], DAY);
    model.run(3);
    model.confirm(0, HOUR);
    model.run(3);
    assert_times(&model, 0, DAY);
    model.confirm(2, DAY);
    model.run(3);
    assert_times(&model, DAY, DAY);
}

#[test]
fn cluster_time_approaches_calendar_time_by_one_percent() {
    for off in [-30_000, 30_000] {
        let mut model = Model::new(&[1, 1, 1], 0);
        model.set_clocks(model.all(), off);
        model.run(1000);
        assert_times(&model, off / 3, off);
        model.run(2010);
        assert_eq!(model.cluster_time(0), off);
    }
}

#[test]
fn a_cluster_in_the_future_uses_the_right_calendar_and_blames_no_clock() {
    let mut model = Model::new(&[1, 1, 1], DAY);
    model.set_clocks(model.all(), 0);
    model.run(100);
    assert_times(&model, DAY - 1000, 0);
    assert!(model.passed(0) <= 0);
    assert_eq!(model.node(0).off_ms(), Some(0));
    model.machines[0].is_cut_off = true;
    model.run(600);
    assert_times(&model, DAY - 7000, 0);
}

#[test]
fn the_last_node_to_stop_sets_the_time_of_a_cluster_in_the_future() {
    let mut model = Model::new(&[1, 1, 1], DAY);
    model.set_clocks(model.all(), 0);
    model.run(3);
    (1..3).for_each(|node| model.stop(node));
    model.run(600);
    let reached = model.cluster_time(0);
    model.all().for_each(|node| model.start(node));
    model.run(3);
    assert_times(&model, reached - 60, 0);
}

#[test]
fn a_cluster_that_was_stopped_or_suspended_for_a_week_needs_no_operator() {
    for regions in [&[1][..], &[1, 1, 1]] {
        let mut model = Model::new(regions, 0);
        model.skip(7 * DAY);
        model.run(3);
        assert_times(&model, 0, 0);
        model.all().for_each(|node| model.stop(node));
        model.skip(7 * DAY);
        model.all().take(2).for_each(|node| model.start(node));
        model.run(3);
        assert_times(&model, 0, 0);
        assert!(model.node(0).is_established());
    }
}

#[test]
fn a_machine_whose_clocks_stood_still_follows_the_others() {
    for regions in LAYOUTS {
        let mut model = Model::new(regions, 0);
        model.machines[0].is_cut_off = true;
        for _ in 0..300 {
            model.machines[0].monotonic_off -= 1000;
            model.machines[0].wall_off -= 1000;
            model.run(1);
        }
        model.machines[0].is_cut_off = false;
        model.run(3);
        for node in model.all() {
            let off = model.cluster_time(node);
            assert!(off.abs() <= 250, "{regions:?}: node {node} is off by {off}");
        }
    }
}

#[test]
fn a_machine_whose_clocks_run_fast_affects_no_other_node() {
    let mut model = Model::new(&[1, 1, 1], 0);
    for second in 0..600 {
        model.machines[0].monotonic_off += 83;
        model.machines[0].wall_off += 83;
        model.machines[0].is_cut_off = (200..400).contains(&second);
        model.run(1);
        assert_eq!([1, 2].map(|node| model.cluster_time(node)), [0, 0]);
    }
    assert!(model.cluster_time(0).abs() <= APART_MAX);
}

#[test]
fn an_isolated_node_ignores_a_jump_of_its_clock() {
    let mut model = Model::new(&[1, 1, 1], 0);
    model.machines[0].is_cut_off = true;
    for jump in [HOUR, -HOUR, 5000, 0] {
        model.set_clocks([0], jump);
        model.run(60);
        assert_times(&model, 0, 0);
    }
}

#[test]
fn a_slow_clock_at_a_cold_start_does_not_set_back_a_node_that_has_written() {
    for is_corrected in [false, true] {
        let mut model = Model::new(&[1, 1, 1], 0);
        model.all().for_each(|node| model.stop(node));
        model.skip(DAY);
        model.start(0);
        model.run(3);
        model.write(0);
        model.set_clocks([1], -DAY);
        model.start(1);
        model.run(5);
        model.write(1);
        assert_eq!(model.cluster_time(0), 0);
        match is_corrected {
            true => model.set_clocks([1], 0),
            false => model.start(2),
        }
        model.run(3);
        assert_times(&model, 0, 0);
    }
}

#[test]
fn two_regions_that_start_with_different_clocks_take_the_earlier_time() {
    let mut model = Model::new(&[1, 1], 0);
    model.all().for_each(|node| model.stop(node));
    model.skip(DAY);
    model.set_clocks([1], DAY);
    model.all().for_each(|node| model.start(node));
    model.run(4);
    assert_times(&model, 0, 0);
    assert!(model.all().all(|node| model.node(node).is_established()));
}

#[test]
fn a_node_that_restarts_in_isolation_does_not_delay_the_return_from_the_future() {
    let mut model = Model::new(&[1, 1, 1], DAY);
    model.set_clocks(model.all(), 0);
    model.run(3);
    model.machines[0].is_cut_off = true;
    model.start(0);
    model.run(1000);
    let reached = model.cluster_time(1);
    model.machines[0].is_cut_off = false;
    model.run(3);
    assert_times(&model, reached - 30, 0);
}

#[test]
fn a_node_that_wrote_with_a_fast_clock_falls_back_when_two_wall_clocks_agree() {
    let mut model = Model::new(&[1, 1], 0);
    model.all().for_each(|node| model.stop(node));
    model.set_clocks([0], HOUR);
    model.start(0);
    model.run(3);
    model.write(0);
    model.set_clocks([0], 0);
    model.start(1);
    model.run(4);
    assert_times(&model, 0, 0);
}

#[test]
fn status_reports_whether_the_clocks_of_a_majority_are_known() {
    let hears_majority = |model: &Model, node| model.node(node).status().hears_majority;
    assert!(hears_majority(&Model::new(&[1], 0), 0));
    let mut model = Model::new(&[1, 3, 3], 0);
    (1..5).for_each(|node| model.stop(node));
    model.run(4);
    assert!(hears_majority(&model, 0));
    // A region counts only with a majority of its nodes.
    model.stop(5);
    model.run(4);
    assert!(!hears_majority(&model, 0));
}
