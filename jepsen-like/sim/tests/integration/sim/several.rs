//! Simulated scans and batches return rows, and the checkers detect a scan that omits a row.

use std::collections::BTreeMap;

use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::checker::{self, Verdict};
use hansa_jepsen_check::history::{Datum, History, Level as Asked, Op, Record, Status};
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::workload::{Levels, Workload};
use hansa_jepsen_sim::sim::several::PAGE;
use hansa_jepsen_sim::sim::{self, scenario::Choice};

fn calm(workload: Workload, levels: Levels) -> History {
    let choice = Choice {
        workload,
        levels,
        nemeses: vec![Nemesis::Calm],
        load_ms: 15_000,
    };
    let run = sim::run_scenario(&choice.draw(1), Rules::default(), |_| {});
    assert_eq!(run.violations, []);
    run.history
}

fn done(history: &History, op: Op) -> impl Iterator<Item = (usize, &Record)> {
    let all = history.records.iter().enumerate();
    all.filter(move |(_, it)| it.op == op && it.status == Status::Ok)
}

#[test]
fn scans_return_rows_across_pages_and_shards() {
    let history = calm(Workload::Scan, Levels::Session);
    let longest = |of: fn(&str) -> bool| {
        let scans = done(&history, Op::Scan);
        let scans = scans.filter(|(_, it)| it.key.as_deref().is_some_and(of));
        scans.filter_map(|(_, it)| Some(it.rows()?.len())).max()
    };
    let rows = longest(|key| key.ends_with('/')).unwrap();
    assert!(rows > PAGE, "{rows} rows of one key");
    let whole = longest(|key| key.matches('/').count() == 1).unwrap();
    assert!(whole > rows, "{whole} rows of a keyspace");
    let part = longest(|key| key.ends_with("/a")).unwrap();
    assert!((1..=2).contains(&part), "{part} rows of a prefix");
}

#[test]
fn batches_are_answered_at_every_level() {
    let history = calm(Workload::ManyKeys, Levels::Mixed);
    for level in [Asked::Eventual, Asked::Session, Asked::Strong] {
        let batches = done(&history, Op::BatchGet).filter(|(_, it)| it.level == Some(level));
        let held = batches.filter_map(|(_, it)| it.rows());
        let found = held.flat_map(BTreeMap::values);
        let found = found.filter(|it| it.value.is_some() && it.etag.is_some());
        assert!(found.count() > 5, "{level:?}");
    }
}

/// Emulates a broken scan by removing a row that its session wrote.
#[test]
fn a_scan_that_forgets_a_row_is_caught() {
    let mut history = calm(Workload::Scan, Levels::Session);
    let written = |scan: &Record, key: &str| {
        history.records.iter().any(|it| {
            let own = it.op == Op::Put && it.status == Status::Ok && it.session == scan.session;
            own && it.tells_of(key) && it.complete_ns < Some(scan.invoke_ns)
        })
    };
    let deleted = |key: &str| {
        let mut all = history.records.iter();
        all.any(|it| it.op == Op::Delete && it.tells_of(key))
    };
    let forgettable = done(&history, Op::Scan).find_map(|(line, scan)| {
        let mut keys = scan.rows()?.keys();
        let key = keys.find(|key| written(scan, key) && !deleted(key))?;
        Some((line, key.clone()))
    });
    let (line, key) = forgettable.unwrap();
    let Some(Datum::Rows(rows)) = &mut history.records[line].value else {
        panic!("a scan without rows");
    };
    rows.remove(&key);
    match checker::read_your_writes::check(&history) {
        Verdict::Violation(violation) => assert!(violation.operations.contains(&line)),
        other => panic!("{other:?}"),
    }
}
