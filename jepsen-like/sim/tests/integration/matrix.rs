//! The matrix runs each selected cell once, and reports its result.

use std::time::Duration;

use clap::ValueEnum;
use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_sim::matrix::{Matrix, Options, Place, State, run};
use hansa_jepsen_sim::part::Part;
use hansa_jepsen_sim::sim::{self, scenario::Scenario};

fn small(part: &str, seed: u64) -> Matrix {
    let options = Options {
        seed,
        load_ms: 3_000,
        budget: None,
        only: Some(part.to_owned()),
    };
    let run_one = |scenario: &Scenario| sim::run_scenario(scenario, Rules::default(), |_| {});
    run(&options, Part::WHOLE, run_one, |_, _, _| {})
}

#[test]
fn matrix_has_every_workload_level_and_fault() {
    let places = Place::all();
    let rows = 10 * 4 + 6;
    assert_eq!(places.len(), rows * Nemesis::value_variants().len());
    let mut names: Vec<String> = places.iter().map(Place::name).collect();
    names.sort();
    names.dedup();
    assert_eq!(names.len(), places.len());
}

#[test]
fn passing_cell_is_green_and_unsupported_cell_has_a_reason() {
    let matrix = small("register strong calm", 1);
    assert_eq!(matrix.cells.len(), 1);
    assert_eq!(matrix.cells[0].state, State::Green);
    assert!(matrix.cells[0].operations[0] > 10);
    let matrix = small("contended mixed topology", 1);
    assert_eq!(matrix.count('/'), 1);
    assert!(
        matrix
            .table()
            .contains("topology             1 n/a (not possible here: a plan has fixed nodes")
    );
}

#[test]
fn run_without_a_successful_operation_is_red() {
    let options = Options {
        seed: 1,
        load_ms: 3_000,
        budget: None,
        only: Some("set eventual calm".to_owned()),
    };
    let mut seen = 0;
    let nothing = |scenario: &Scenario| {
        let mut run = sim::run_scenario(scenario, Rules::default(), |_| {});
        run.history.records.clear();
        run
    };
    let matrix = run(&options, Part::WHOLE, nothing, |_, _, _| seen += 1);
    assert_eq!((matrix.count('R'), seen), (1, 1));
}

#[test]
fn cells_beyond_the_time_budget_are_not_run() {
    let options = Options {
        seed: 1,
        load_ms: 1_000,
        budget: Some(Duration::ZERO),
        only: Some("register strong".to_owned()),
    };
    let run_one = |scenario: &Scenario| sim::run_scenario(scenario, Rules::default(), |_| {});
    let matrix = run(&options, Part::WHOLE, run_one, |_, _, _| {});
    assert!(matrix.count('-') > 20, "{}", matrix.table());
    assert!(!matrix.never_hit().is_empty());
}

#[test]
fn each_cell_runs_in_exactly_one_part() {
    let options = Options {
        seed: 1,
        load_ms: 1_000,
        budget: None,
        only: Some("strong calm".to_owned()),
    };
    let run_one = |scenario: &Scenario| sim::run_scenario(scenario, Rules::default(), |_| {});
    let [first, second] =
        ["1/2", "2/2"].map(|part| run(&options, part.parse().unwrap(), run_one, |_, _, _| {}));
    assert!(first.count('-') > 0 && second.count('-') > 0);
    for (one, other) in first.cells.iter().zip(&second.cells) {
        assert_eq!(one.place, other.place);
        assert_ne!(one.state == State::NotRun, other.state == State::NotRun);
    }
}
