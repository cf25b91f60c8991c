//! Checks the history of one probe, with those checkers that need neither final reads nor knowledge of the faults.

use hansa_jepsen_check::checker::{
    self, Verdict, Violation, linearizable, phantom, read_your_writes, request_ids, well_formed,
};
use hansa_jepsen_check::history::{History, Level, Record, Status};

/// The properties, the most specific first.
pub(super) const PROPERTIES: [&str; 4] = [
    request_ids::NAME,
    read_your_writes::NAME,
    linearizable::NAME,
    phantom::NAME,
];

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Passed,
    /// A request failed, and the others were consistent.
    Unavailable,
    /// The history proves nothing, for this reason.
    Inconclusive(String),
    Violated(Violation),
}

impl Outcome {
    pub(super) const NAMES: [&str; 4] = ["passed", "unavailable", "inconclusive", "violated"];

    pub(super) fn name(&self) -> &'static str {
        let [passed, unavailable, inconclusive, violated] = Outcome::NAMES;
        match self {
            Outcome::Passed => passed,
            Outcome::Unavailable => unavailable,
            Outcome::Inconclusive(_) => inconclusive,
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
    let names = [well_formed::NAME].into_iter().chain(PROPERTIES);
    for property in names.filter_map(|name| checker::ALL.iter().find(|it| it.name == name)) {
        match (property.check)(history) {
            Verdict::Ok => {}
            Verdict::Unknown { why } => return Outcome::Inconclusive(why),
            Verdict::Violation(it)
                if it.property == read_your_writes::NAME && !shows_surviving_write(history) =>
            {
                return Outcome::Inconclusive(
                    "the session's write may have been lost with a disk, as its receipt allows"
                        .to_owned(),
                );
            }
            Verdict::Violation(it) => return Outcome::Violated(it),
        }
    }
    match history.records[first_new..].iter().all(is_served) {
        true => Outcome::Passed,
        false => Outcome::Unavailable,
    }
}

/// Whether the last read of a session probe has found the write where it was made.
fn shows_surviving_write(history: &History) -> bool {
    history
        .records
        .last()
        .is_some_and(|it| it.level == Some(Level::Eventual) && it.value.is_some())
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::history::Level::{Eventual, Session, Strong};
    use hansa_jepsen_check::history::Op::{self, Get, Incr, Put, Read};
    use hansa_jepsen_check::history::{Datum, Status};

    use super::super::probes::AMOUNT;
    use super::*;

    /// Checks consecutive requests. The number is a count of increments, or whether a register has its value.
    fn outcome(requests: &[(Op, Level, Status, i64)]) -> &'static str {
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
        match of(
            &History {
                records: (0..).zip(requests).map(record).collect(),
            },
            0,
        ) {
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
