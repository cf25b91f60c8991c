//! Checks the history of one probe, with those checkers that need neither final reads nor knowledge of the faults.

use hansa_jepsen_check::checker::{
    self, Verdict, Violation, linearizable, phantom, read_your_writes, receipts, request_ids,
    staleness, well_formed,
};
use hansa_jepsen_check::history::{History, Level, Op, Record, Status};

/// The properties, the most specific first.
pub(super) const PROPERTIES: [&str; 6] = [
    receipts::NAME,
    request_ids::NAME,
    read_your_writes::NAME,
    linearizable::NAME,
    phantom::NAME,
    staleness::NAME,
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Passed,
    /// A request failed, and the others were consistent.
    Unavailable,
    /// The history proves nothing, for this reason.
    Inconclusive(String),
    /// A checker objected, but the results may have this legitimate cause. Counts as inconclusive.
    Excused(Violation, &'static str),
    Violated(Violation),
}

impl Outcome {
    pub(super) const NAMES: [&str; 4] = ["passed", "unavailable", "inconclusive", "violated"];

    pub(super) fn name(&self) -> &'static str {
        let [passed, unavailable, inconclusive, violated] = Outcome::NAMES;
        match self {
            Outcome::Passed => passed,
            Outcome::Unavailable => unavailable,
            Outcome::Inconclusive(_) | Outcome::Excused(..) => inconclusive,
            Outcome::Violated(_) => violated,
        }
    }
}

/// Whether the cluster has served a request. A failed condition is a result too.
pub(super) fn is_served(record: &Record) -> bool {
    record.status == Status::Ok || record.is_refused()
}

/// Checks the whole history. Only the requests from `first_new` on count toward availability.
pub(super) fn of(history: &History, first_new: usize) -> Outcome {
    match first_objection(history) {
        Verdict::Unknown { why } => Outcome::Inconclusive(why),
        Verdict::Violation(it)
            if [read_your_writes::NAME, staleness::NAME].contains(&it.property)
                && !shows_surviving_write(history)
                && is_explained_by_loss(history) =>
        {
            Outcome::Excused(
                it,
                "the write may have been lost with a disk, as its receipt allows",
            )
        }
        Verdict::Violation(it) => Outcome::Violated(it),
        Verdict::Ok if history.records[first_new..].iter().all(is_served) => Outcome::Passed,
        Verdict::Ok => Outcome::Unavailable,
    }
}

/// Returns the first violation. A checker that cannot decide does not hide the violation that a later checker finds.
fn first_objection(history: &History) -> Verdict {
    let form = well_formed::check(history);
    if !form.is_ok() {
        return form;
    }
    PROPERTIES
        .into_iter()
        .filter_map(|name| checker::ALL.iter().find(|it| it.name == name))
        .map(|property| (property.check)(history))
        .filter(|it| !it.is_ok())
        .min_by_key(|it| matches!(it, Verdict::Unknown { .. }))
        .unwrap_or(Verdict::Ok)
}

fn is_consistent(history: &History) -> bool {
    !matches!(first_objection(history), Verdict::Violation(_))
}

/// Whether a history has no violation if its key may have lost its value during the probe.
///
/// A loss has two effects: reads find nothing, and a second compare-and-set can create the key again. A loss cannot double an increment,
/// produce a value that no request wrote, falsify a receipt, or end between two strong reads.
pub(super) fn is_explained_by_loss(history: &History) -> bool {
    if value_reappears(history) || matches!(receipts::check(history), Verdict::Violation(_)) {
        return false;
    }
    let mut rest = history.clone();
    rest.records.retain(|it| !finds_nothing(it));
    let was_replaced = |(at, record): (usize, &Record)| {
        let mut without = rest.clone();
        without.records.remove(at);
        record.op == Op::Cas && record.status == Status::Ok && is_consistent(&without)
    };
    is_consistent(&rest) || rest.records.iter().enumerate().any(was_replaced)
}

/// Whether a history has no violation if other regions voted than its lines list.
pub(super) fn is_explained_by_other_voters(history: &History) -> bool {
    let mut without = history.clone();
    for record in &mut without.records {
        record.set_voting_regions(&[]);
    }
    is_consistent(&without)
}

fn finds_nothing(record: &Record) -> bool {
    match (record.status, record.op) {
        (Status::Ok, Op::Get) => record.value.is_none(),
        (Status::Ok, Op::Read) => record.integer() == Some(0),
        _ => false,
    }
}

/// Whether a strong read finds a value after an earlier strong read found nothing. A write with an unknown outcome can take effect late,
/// so its value does not count.
fn value_reappears(history: &History) -> bool {
    let may_be_late = |read: &Record| {
        history
            .records
            .iter()
            .any(|it| it.op.is_write() && it.status == Status::Info && it.stores() == read.text())
    };
    // The strong reads of a probe do not overlap.
    history
        .records
        .iter()
        .filter(|it| {
            it.level == Some(Level::Strong) && it.status == Status::Ok && !it.op.is_write()
        })
        .skip_while(|it| !finds_nothing(it))
        .any(|it| !finds_nothing(it) && !may_be_late(it))
}

/// Whether the last read of a session probe or an eventual probe has found the write.
fn shows_surviving_write(history: &History) -> bool {
    history
        .records
        .last()
        .is_some_and(|it| it.level == Some(Level::Eventual) && it.value.is_some())
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::history::Level::{Eventual, Session, Strong};
    use hansa_jepsen_check::history::Op::{Cas, Get, Incr, Put, Read};
    use hansa_jepsen_check::history::{Datum, Expect, Swap};
    use serde_json::{Value as Json, json};

    use super::super::probes::AMOUNT;
    use super::*;

    /// A history of consecutive requests. The number is a count of increments, or whether a register has its value.
    fn history(requests: &[(Op, Level, Status, i64)]) -> History {
        let record = |(at, &(op, level, status, number)): (u64, &(Op, Level, Status, i64))| {
            let mut record = Record::invoked(at, op, "self_check/k/x", level, at * 10);
            (record.status, record.complete_ns) = (status, Some(at * 10 + 5));
            record.session = (level == Session).then(|| "s".to_owned());
            record.request_id = op.is_write().then(|| "1-1-1".to_owned());
            if matches!(op, Incr | Read) {
                record.value = Some(Datum::Integer(number * AMOUNT));
            } else if number > 0 {
                record.value = Some(Datum::Text("first".to_owned()));
                record.etag = (status == Status::Ok).then(|| "01".to_owned());
            }
            record
        };
        History {
            records: (0..).zip(requests).map(record).collect(),
        }
    }

    fn outcome(requests: &[(Op, Level, Status, i64)]) -> &'static str {
        match of(&history(requests), 0) {
            Outcome::Violated(it) => it.property,
            other => other.name(),
        }
    }

    const OK: Status = Status::Ok;

    #[test]
    fn stale_strong_read_is_a_violation_but_an_outage_is_not() {
        assert_eq!(
            outcome(&[(Put, Strong, OK, 1), (Get, Strong, OK, 1)]),
            "passed"
        );
        assert_eq!(
            outcome(&[(Put, Strong, OK, 1), (Get, Strong, OK, 0)]),
            "linearizable"
        );
        assert_eq!(
            outcome(&[(Put, Strong, OK, 1), (Get, Strong, Status::Fail, 0)]),
            "unavailable"
        );
        assert_eq!(
            outcome(&[
                (Put, Strong, Status::Info, 1),
                (Get, Strong, OK, 0),
                (Get, Strong, OK, 1)
            ]),
            "unavailable"
        );
        assert_eq!(
            outcome(&[(Put, Eventual, OK, 1), (Get, Eventual, OK, 0)]),
            "passed"
        );
    }

    #[test]
    fn missed_session_write_is_a_violation_only_if_the_write_still_exists() {
        let session = |read, exists| {
            outcome(&[
                (Put, Session, OK, 1),
                (Get, Session, OK, read),
                (Get, Eventual, OK, exists),
            ])
        };
        assert_eq!(
            [session(1, 1), session(0, 1), session(0, 0)],
            ["passed", "read_your_writes", "inconclusive"]
        );
    }

    #[test]
    fn loss_explains_a_missing_value_but_not_a_doubled_increment() {
        let total = |count| {
            history(&[
                (Incr, Strong, OK, 1),
                (Incr, Strong, OK, 1),
                (Read, Strong, OK, count),
            ])
        };
        assert!(is_explained_by_loss(&total(0)));
        assert!(!is_explained_by_loss(&total(2)));
        let read = |status, found| history(&[(Put, Strong, status, 1), (Get, Strong, OK, found)]);
        assert!(is_explained_by_loss(&read(OK, 0)));
        assert!(!is_explained_by_loss(&read(Status::Fail, 1)));
    }

    #[test]
    fn loss_does_not_explain_a_stale_strong_read_of_a_value_that_still_exists() {
        for (write, read) in [(Put, Get), (Incr, Read)] {
            let reads = |status, second| {
                history(&[
                    (write, Strong, status, 1),
                    (read, Strong, OK, 0),
                    (read, Strong, OK, second),
                ])
            };
            assert!(is_explained_by_loss(&reads(OK, 0)));
            assert!(!is_explained_by_loss(&reads(OK, 1)));
            assert!(is_explained_by_loss(&reads(Status::Info, 1)));
        }
    }

    /// One successful request to the region `eu`, with a receipt.
    fn reply(op: Op, level: Level, voters: &[&str], receipt: Json) -> History {
        let mut history = history(&[(op, level, OK, (op == Put).into())]);
        let record = &mut history.records[0];
        (record.region, record.receipt) = (Some("eu".to_owned()), Some(receipt));
        let voters: Vec<String> = voters.iter().map(|&it| it.to_owned()).collect();
        record.set_voting_regions(&voters);
        history
    }

    fn has_false_receipt(history: &History) -> bool {
        match of(history, 0) {
            Outcome::Passed => false,
            Outcome::Violated(it) if it.property == receipts::NAME => true,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn receipt_must_have_the_requested_level() {
        let read = |level: &str| reply(Get, Session, &[], json!({ "level": level }));
        assert_eq!(
            ["eventual", "session", "strong"].map(|it| has_false_receipt(&read(it))),
            [true, false, true]
        );
        assert!(!is_explained_by_loss(&read("eventual")));
        assert!(!is_explained_by_other_voters(&read("eventual")));
    }

    #[test]
    fn strong_receipt_must_list_a_majority_of_the_voting_regions() {
        let write = |voters: &[&str], durable: &[&str]| {
            reply(
                Put,
                Strong,
                voters,
                json!({ "regions": durable, "durable_regions": durable }),
            )
        };
        let all = ["eu", "us", "ap"];
        assert!(!has_false_receipt(&write(&all, &["us", "ap"])));
        assert!(!has_false_receipt(&write(&["us"], &["us"])));
        assert!(!has_false_receipt(&write(&[], &["eu"])));
        assert!(has_false_receipt(&write(&all, &["eu", "read-only"])));
        let minority = write(&all, &["eu"]);
        assert!(has_false_receipt(&minority) && is_explained_by_other_voters(&minority));
        assert!(!is_explained_by_loss(&minority));
    }

    #[test]
    fn receipt_must_list_the_acknowledging_regions() {
        let write = |durable: &[&str]| {
            let receipt = json!({ "served_in": "eu", "durable_regions": durable });
            let mut write = reply(Put, Eventual, &["eu", "us", "ap"], receipt);
            write.records[0].ack_regions = Some(1);
            write
        };
        assert!(!has_false_receipt(&write(&["eu", "us"])));
        assert!(has_false_receipt(&write(&["eu"])));
        assert!(has_false_receipt(&write(&["us", "ap"])));
    }

    #[test]
    fn read_disproves_its_staleness_only_if_the_write_is_older_and_still_exists() {
        let read = |staleness_ms: u64, exists| {
            let mut history = history(&[
                (Put, Eventual, OK, 1),
                (Get, Eventual, OK, 0),
                (Get, Eventual, OK, exists),
            ]);
            // The read begins 500 ms after the write has ended.
            for record in &mut history.records {
                record.invoke_ns *= 100_000_000;
                record.complete_ns = record.complete_ns.map(|it| it * 100_000_000);
            }
            history.records[1].receipt = Some(json!({ "staleness_ms": staleness_ms }));
            match of(&history, 0) {
                Outcome::Violated(it) => it.property,
                other => other.name(),
            }
        };
        assert_eq!(
            [read(600, 1), read(400, 1), read(400, 0)],
            ["passed", "staleness", "inconclusive"]
        );
    }

    #[test]
    fn loss_explains_two_winners_of_a_race_but_not_a_third_value() {
        let race = |found: &str| {
            let mut race = history(&[
                (Cas, Strong, OK, 1),
                (Cas, Strong, OK, 1),
                (Get, Strong, OK, 1),
            ]);
            for (at, new) in ["first", "second"].into_iter().enumerate() {
                let record = &mut race.records[at];
                record.value = Some(Datum::Swap(Swap {
                    expect: Expect::Absent,
                    new: new.to_owned(),
                }));
                record.request_id = Some(format!("1-1-{}", at + 1));
                record.etag = Some(format!("0{}", at + 1));
            }
            race.records[2].value = Some(Datum::Text(found.to_owned()));
            race.records[2].etag = Some("02".to_owned());
            race
        };
        assert_eq!(of(&race("second"), 0).name(), "violated");
        assert!(is_explained_by_loss(&race("second")));
        assert!(!is_explained_by_loss(&race("third")));
    }

    #[test]
    fn repeated_increment_must_count_once() {
        let total = |count| {
            outcome(&[
                (Incr, Strong, OK, 1),
                (Incr, Strong, OK, 1),
                (Read, Strong, OK, count),
            ])
        };
        assert_eq!(
            [total(1), total(2), total(0)],
            ["passed", "linearizable", "linearizable"]
        );
        assert_eq!(
            outcome(&[
                (Incr, Strong, OK, 1),
                (Incr, Strong, Status::Fail, 1),
                (Read, Strong, OK, 1)
            ]),
            "unavailable"
        );
    }
}
