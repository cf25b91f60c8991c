//! Tests atomic writes. Money moves between rows of one partition key while links fail, nodes crash and logs are truncated. A client that
//! reads the rows in one page always finds the same sum.

use hansa_consistency::mutants::Rules;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use crate::support::Play;

const SUM: i64 = 1000;

/// One step of a test run. Nodes are identified by their index.
#[derive(Clone, Debug)]
enum Step {
    /// Moves an amount between two rows in one atomic write, once for the two registers and once for the two counters.
    Move(usize, i64),
    /// Writes an unrelated key that sorts before or after the rows that hold the money, so that logs grow and page boundaries shift.
    Write(usize, u8),
    Cut(usize, usize),
    Isolate(usize),
    Heal,
    /// Crashes and restarts the node.
    Restart(usize),
    Wait(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let node = 0..3usize;
    let step = prop_oneof![
        6 => (node.clone(), 0..SUM).prop_map(|(node, cash)| Step::Move(node, cash)),
        3 => (node.clone(), 0..8u8).prop_map(|(node, key)| Step::Write(node, key)),
        1 => (node.clone(), node.clone()).prop_map(|(a, b)| Step::Cut(a, b)),
        1 => node.clone().prop_map(Step::Isolate),
        2 => Just(Step::Heal),
        1 => node.prop_map(Step::Restart),
        4 => prop_oneof![1..200u64, 3_000..20_000u64].prop_map(Step::Wait),
    ];
    proptest::collection::vec(step, 5..40)
}

fn name(node: usize) -> char {
    ['a', 'b', 'c'][node]
}

/// The commands of the test cluster (`support/play.rs`) that carry out a step.
fn commands(step: &Step) -> Vec<String> {
    match step {
        Step::Move(node, cash) => {
            let (node, debt) = (name(*node), SUM - cash);
            let row = |key: &str, sort: &str| format!("{key}/m@{sort}");
            let [cash_row, debt_row] = ["cash", "debt"].map(|sort| row("registers", sort));
            let [from, to] = ["cash", "debt"].map(|sort| row("counters", sort));
            vec![
                format!(
                    "{node} atomic registers/m : put {cash_row} {cash} : put {debt_row} {debt}"
                ),
                format!("{node} atomic counters/m : incr {from} -{cash} : incr {to} {cash}"),
            ]
        }
        Step::Write(node, key) => {
            let (node, key) = (
                name(*node),
                ["a", "f", "l", "n", "p", "q", "s", "z"][*key as usize],
            );
            vec![
                format!("{node} put registers/{key} x"),
                format!("{node} incr counters/{key} 1"),
            ]
        }
        Step::Cut(a, b) if a == b => Vec::new(),
        Step::Cut(a, b) => vec![format!("cut {}-{}", name(*a), name(*b))],
        Step::Isolate(node) => vec![format!("isolate {}", name(*node))],
        Step::Heal => vec!["heal".into()],
        Step::Restart(node) => vec![
            format!("crash {}", name(*node)),
            "tick 300ms".into(),
            format!("start {}", name(*node)),
        ],
        Step::Wait(ms) => vec![format!("tick {ms}ms")],
    }
}

/// Extracts the values of the rows from the printed output of a `rows` command.
fn numbers(page: &str) -> Vec<i64> {
    let (rows, _) = page
        .split_once(" | ")
        .unwrap_or_else(|| panic!("no page: {page}"));
    let words = rows.split([' ', ']']);
    words.filter_map(|word| word.parse().ok()).collect()
}

/// Runs the steps. Fails with the first page that has a wrong sum.
fn play(rules: Rules, steps: &[Step]) -> Result<(), String> {
    let mut play = Play::with_rules(rules);
    play.run("cluster keep=1 page=160");
    for step in steps {
        for command in commands(step) {
            play.run(&command);
            for node in ['a', 'b', 'c'] {
                for (keyspace, sum) in [("registers", SUM), ("counters", 0)] {
                    let page = play.run(&format!("{node} rows {keyspace}/m"));
                    if page == "no reply" {
                        continue;
                    }
                    let found = numbers(&page);
                    if !found.is_empty() && found.iter().sum::<i64>() != sum {
                        return Err(format!("after {command}, at {node}: {page}"));
                    }
                }
            }
        }
    }
    Ok(())
}

fn look(rules: Rules, cases: u32, max_shrink_iters: u32) -> Result<(), String> {
    let config = Config {
        cases,
        failure_persistence: None,
        max_shrink_iters,
        ..Config::default()
    };
    let played = |steps: Vec<Step>| play(rules, &steps).map_err(TestCaseError::fail);
    let found = TestRunner::new(config).run(&steps(), played);
    found.map_err(|error| error.to_string())
}

#[test]
fn a_read_never_sees_part_of_an_atomic_write_under_faults() {
    look(Rules::default(), 40, 300).unwrap();
}

#[cfg(feature = "mutants")]
#[test]
fn a_mutant_that_splits_an_atomic_write_is_detected() {
    use hansa_consistency::mutants::Mutant;
    let found = look(Rules::without(Mutant::AtomicHalved), 2000, 0);
    assert!(found.is_err(), "no reader saw a part of an atomic write");
}
