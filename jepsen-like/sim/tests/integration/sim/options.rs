//! Simulated clients send every accepted combination of command, level and option for contended rows, and mix all kinds of write in one session.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::history::{Op, Status};
use hansa_jepsen_sim::sim::focus::Focus;
use hansa_jepsen_sim::sim::options::Coverage;
use hansa_jepsen_sim::sim::profile::Shape;
use hansa_jepsen_sim::sim::{Run, run_with_report};

/// The seeds that are tried for each focus. A search ends as soon as it has found everything.
const SEEDS: u64 = 99;

fn run(seed: u64, focus: Focus) -> (Run, Coverage) {
    let shape = Some(Shape::Busy);
    let (run, reports) = run_with_report(seed, Rules::default(), shape, Some(focus), |_| {});
    assert_eq!(run.violations, [], "seed {seed} of {focus:?}");
    (run, reports.coverage)
}

#[test]
fn clients_send_every_accepted_combination() {
    let mut coverage = Coverage::default();
    // Only the first focus has indexes, and only the second keeps expiry times. The third must send all other combinations.
    let searches = [
        (Focus::Indexes, "QueryIndex"),
        (Focus::Mixed, "KeepsTtl"),
        (Focus::Reference, ""),
    ];
    for (focus, word) in searches {
        for seed in 1..=SEEDS {
            if !coverage.missing().iter().any(|it| it.contains(word)) {
                break;
            }
            coverage.merge(&run(seed, focus).1);
        }
    }
    let missing = coverage.missing();
    assert!(missing.is_empty(), "never sent: {missing:#?}");
}

#[test]
fn mixed_focus_has_a_session_with_every_kind_of_write() {
    let writes = [
        Op::Put,
        Op::Delete,
        Op::Cas,
        Op::Incr,
        Op::Add,
        Op::Stock,
        Op::Replace,
        Op::Alter,
        Op::Count,
        Op::Atomic,
    ];
    let has_such_session = |seed: u64| {
        let records = run(seed, Focus::Mixed).0.history.records;
        let mut sessions: BTreeMap<String, BTreeSet<Op>> = BTreeMap::new();
        for record in records {
            if let (Some(session), Status::Ok) = (record.session, record.status) {
                sessions.entry(session).or_default().insert(record.op);
            }
        }
        let mut sessions = sessions.values();
        sessions.any(|ops| writes.iter().all(|it| ops.contains(it)))
    };
    assert!((1..=SEEDS).any(has_such_session));
}
