//! Pins the messages and the writes of each operation in three regions. `shared_values.rs` pins the values in those messages.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::support::Play;
use crate::support::one_row::{BYTES, cluster, wait};

/// Messages that nodes also send when they are idle.
const BACKGROUND: [&str; 3] = ["heartbeat", "exchange_request", "exchange_reply"];

/// The records and the large values that all nodes have written.
fn written(play: &Play) -> (usize, usize) {
    let disks = play.cluster.machines.values().map(|it| &it.disk);
    disks.fold((0, 0), |sum, it| {
        (sum.0 + it.written_records, sum.1 + it.written_bytes)
    })
}

/// The messages between nodes during a command and the next `time`, by name.
fn messages(play: &mut Play, command: &str, time: Duration) -> BTreeMap<&'static str, usize> {
    play.cluster.post.recorded = Some(Vec::new());
    play.run(command);
    wait(play, time);
    let mut counts = BTreeMap::new();
    for mail in play.cluster.post.recorded.take().unwrap() {
        let name = mail.envelope.message.name();
        if mail.to != mail.envelope.from && !BACKGROUND.contains(&name) {
            *counts.entry(name).or_default() += 1;
        }
    }
    counts
}

/// Describes the cost of a command whose rows exist already.
fn cost(command: &str) -> String {
    let (mut play, command) = (cluster(), command.replace("LARGE", &"v".repeat(BYTES)));
    play.run(&format!(
        "a put registers/x {} level=strong",
        "u".repeat(BYTES)
    ));
    play.run("a put registers/y 1 level=strong");
    wait(&mut play, Duration::from_secs(2));
    let before = written(&play);
    let messages = messages(&mut play, &command, Duration::from_secs(1));
    let after = written(&play);
    let (records, values) = (after.0 - before.0, (after.1 - before.1) / BYTES);
    format!("{messages:?}, {records} records, {values} large values")
}

#[test]
fn costs_of_each_operation_stay_as_they_are() {
    let costs = [
        (
            "a put registers/y 2 level=eventual",
            r#"{"append": 2}, 6 records, 0 large values"#,
        ),
        (
            "a put registers/y 2 level=strong",
            r#"{"append": 2, "delegate": 1, "delegated": 1}, 9 records, 0 large values"#,
        ),
        (
            "a put registers/x LARGE level=strong",
            r#"{"append": 2, "delegate": 1, "delegated": 1}, 10 records, 7 large values"#,
        ),
        (
            "a get registers/x level=strong",
            r#"{"read": 2, "read_answer": 2}, 0 records, 0 large values"#,
        ),
        (
            "a transact : put registers/x LARGE",
            r#"{"append": 8, "delegate": 5, "delegated": 5}, 40 records, 17 large values"#,
        ),
        (
            "a transact : add registers/y 1 : put registers/z 1",
            r#"{"append": 12, "delegate": 7, "delegated": 7}, 57 records, 0 large values"#,
        ),
    ];
    for (command, expected) in costs {
        assert_eq!(cost(command), expected, "{command}");
    }
}

#[test]
fn costs_of_a_strong_index_query_do_not_grow_with_unrelated_writers() {
    let mut play = cluster();
    play.run("index by-state registers match=/s:string order=/n:number");
    play.run(r#"a put registers/wanted {"s":"open","n":1} level=strong"#);
    wait(&mut play, Duration::from_secs(2));
    for number in 0..90 {
        let node = ["a", "b", "c"][number % 3];
        play.run(&format!(
            r#"{node} put registers/k{number} {{"s":"done","n":1}} level=strong &w{number}"#
        ));
    }
    wait(&mut play, Duration::from_millis(50));
    let sent = messages(
        &mut play,
        "b query by-state open level=strong",
        Duration::from_millis(300),
    );
    // The request for a range and its report have the names of a read and its answer.
    assert_eq!((sent["read"], sent["read_answer"]), (2, 2), "{sent:?}");
}
