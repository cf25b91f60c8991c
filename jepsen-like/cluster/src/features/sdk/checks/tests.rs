use super::*;

const TIMEOUT: &str = "DEADLINE_EXCEEDED";

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn failed(reason: &str, may_be_applied: bool) -> Outcome {
    Outcome::Failed(Failure {
        reason: reason.to_owned(),
        may_be_applied,
        message: reason.to_owned(),
    })
}

/// Returns a put. The times are its start, its deadline and its duration, in milliseconds.
fn put([began, deadline, took]: [u64; 3], outcome: Outcome) -> Call {
    Call {
        index: 0,
        client: "a".to_owned(),
        request: Request {
            kind: Kind::Put,
            deadline: ms(deadline),
            drop_after: None,
        },
        began: ms(began),
        took: ms(took),
        outcome,
    }
}

fn record(calls: impl IntoIterator<Item = Call>) -> Record {
    let numbered = calls.into_iter().enumerate();
    Record {
        calls: numbered.map(|(index, it)| Call { index, ..it }).collect(),
        stalls: Vec::new(),
    }
}

fn planned(record: &Record) -> Result<(), Violation> {
    requests(record, &Period::Planned(ms(1000)..ms(20_000)))
}

#[test]
fn sdk_checks_allow_failures_only_in_the_first_three_seconds_of_a_fault() {
    let check = |began| {
        let record = record([put([began, 5000, 1], failed("UNREACHABLE", false))]);
        requests(&record, &Period::Fault(ms(1000)..ms(6000)))
    };
    assert!(check(1000).is_ok() && check(3999).is_ok() && check(6000).is_ok());
    let violation = check(4000).unwrap_err();
    assert_eq!(violation.property, RECOVERS_FROM_FAULT);
    assert!(violation.evidence.contains("call-0 of a"), "{violation}");
}

#[test]
fn sdk_checks_excuse_only_timeouts_of_short_deadlines_in_a_planned_change() {
    let check = |times, outcome| planned(&record([put(times, outcome)]));
    assert!(check([1000, 50, 50], failed(TIMEOUT, true)).is_ok());
    assert!(check([1000, 50, 1], failed(TIMEOUT, false)).is_ok());
    assert!(check([1000, 50, 25], failed("SESSION_UNAVAILABLE", false)).is_ok());
    assert!(check([1000, 5000, 4000], Outcome::Dropped).is_ok());
    assert!(check([1000, 50, 2], failed("NOT_HERE", false)).is_err());
    let violation = check([1000, 3000, 3000], failed(TIMEOUT, true)).unwrap_err();
    assert_eq!(violation.property, PLANNED_CHANGE_FAILS_NONE);
}

#[test]
fn sdk_checks_detect_a_client_whose_short_puts_keep_timing_out() {
    let check = |deadline, timeouts, successes, client: &str| {
        let timeout = put([1000, deadline, deadline], failed(TIMEOUT, true));
        let success = Call {
            client: client.to_owned(),
            ..put([1000, deadline, 1], Outcome::Succeeded)
        };
        let calls = [vec![timeout; timeouts], vec![success; successes]];
        planned(&record(calls.concat()))
    };
    assert!(check(200, 9, 0, "a").is_ok());
    assert!(check(500, 2, 0, "a").is_ok());
    assert!(check(500, 4, 4, "a").is_ok());
    assert!(check(500, 5, 4, "a").is_err());
    assert!(check(500, 3, 20, "b").is_err());
}

#[test]
fn sdk_checks_treat_a_stall_of_the_machine_as_a_fault() {
    let check = |began| {
        let mut record = record([put([began, 3000, 3000], failed(TIMEOUT, true))]);
        record.stalls.push(ms(8000)..ms(10_000));
        planned(&record)
    };
    assert!(check(5000).is_ok() && check(12_999).is_ok());
    assert!(check(4999).is_err() && check(13_000).is_err());
}

#[test]
fn sdk_checks_detect_a_call_that_outlasts_its_deadline() {
    let check = |took| deadlines(&record([put([0, 50, took], Outcome::Succeeded)]));
    assert!(check(2050).is_ok());
    assert_eq!(check(2051).unwrap_err().property, DEADLINES_HOLD);
}

#[test]
fn sdk_checks_compare_each_outcome_with_the_stored_writes() {
    for (outcome, allowed) in [
        (Outcome::Succeeded, [false, true, false]),
        (Outcome::Dropped, [true, true, false]),
        (failed(TIMEOUT, true), [true, true, false]),
        (failed(TIMEOUT, false), [true, false, false]),
    ] {
        let record = record([put([0, 50, 1], outcome)]);
        let passes = [0, 1, 2].map(|times| {
            let stored = Stored::from([(key(0), times)]);
            acknowledged(&record, "n", &stored).is_ok()
                && not_applied(&record, "n", &stored).is_ok()
        });
        assert_eq!(passes, allowed, "{record:?}");
    }
    let mut get = put([0, 50, 1], Outcome::Succeeded);
    get.request.kind = Kind::Get;
    assert!(acknowledged(&record([get]), "n", &Stored::new()).is_ok());
}

#[test]
fn sdk_checks_bound_each_resource() {
    let full = Usage {
        clients: 1,
        calls: 2,
        open_calls: 1,
        memory_growth: (64 << 20) + 1024,
        values: 1,
        tasks: 68,
        connections: 6,
        streams: 9,
    };
    assert!(resources(&full).is_ok());
    for (usage, what) in [
        (Usage { calls: 1, ..full }, "bytes of new memory"),
        (Usage { values: 2, ..full }, "values held"),
        (Usage { tasks: 69, ..full }, "client tasks"),
        (
            Usage {
                streams: 10,
                ..full
            },
            "open change streams",
        ),
        (
            Usage {
                connections: 7,
                ..full
            },
            "connections to one node",
        ),
    ] {
        let violation = resources(&usage).unwrap_err();
        assert!(violation.evidence.contains(what), "{violation}");
    }
}
