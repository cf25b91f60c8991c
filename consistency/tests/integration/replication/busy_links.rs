//! The replica's response to the reports of busy links: timeouts wait, writes are admitted in turn, and lagging shards still advance.

use hansa_consistency::flow::LinkReport;

use super::*;

const WINDOW: usize = 400_000;

/// A replica whose two peers vote.
fn voting(shards: u16) -> Fixture {
    let mut bench = Fixture::new(1, 1, shards);
    for node in [1, 2] {
        let answer = Message::StartAnswer {
            seen: 0,
            seen_start: 0,
            lost: false,
        };
        bench.receive(node, answer);
        let heartbeat = bench.heartbeat(node, false);
        bench.receive(node, heartbeat);
    }
    bench.sent.clear();
    bench
}

/// Reports that large requests wait for both peers.
fn report_saturation(bench: &mut Fixture, lag_ms: u64) {
    let lags = [0, lag_ms, 0].map(Duration::from_millis);
    for node in [1, 2] {
        let window = WINDOW;
        let report = LinkReport::Outgoing { lags, window };
        bench.feed(Event::LinkBusy(NodeId(node), report));
    }
}

fn strong_put(bench: &mut Fixture, row: &Row, bytes: usize) -> OpId {
    let command = Command::Put(row.clone(), vec![b'x'; bytes].into());
    bench.ask(command, Level::Strong, Context::new(), 0)
}

/// The rows for which the replica has sent requests since the last call, once for each round.
fn proposed(bench: &mut Fixture) -> Vec<Row> {
    let sent = std::mem::take(&mut bench.sent).into_iter();
    let mut rows: Vec<Row> = sent.filter_map(|it| it.1.register_row().cloned()).collect();
    rows.dedup();
    rows
}

#[test]
fn a_write_is_sent_again_only_after_its_link_has_stopped_making_progress() {
    let (mut bench, row) = (voting(1), row(1, 0));
    strong_put(&mut bench, &row, 100_000);
    assert_eq!(proposed(&mut bench).len(), 1);
    for waited_ms in (50..=2000).step_by(50) {
        bench.wait(50);
        report_saturation(&mut bench, waited_ms);
    }
    assert_eq!(proposed(&mut bench), []);
    bench.wait(1000);
    assert_eq!(proposed(&mut bench), [row]);
}

#[test]
fn large_writes_wait_for_saturated_links_in_turn_and_small_writes_pass_them() {
    let (mut bench, rows) = (voting(8), rows(8, 8));
    report_saturation(&mut bench, 200);
    let puts: Vec<OpId> = rows[..7]
        .iter()
        .map(|row| strong_put(&mut bench, row, WINDOW / 4))
        .collect();
    strong_put(&mut bench, &rows[7], 10);
    assert_eq!(proposed(&mut bench), [&rows[..3], &rows[7..]].concat());

    // Half of the deadline passes, while the first writes are still on their way.
    for waited_ms in (50..=2500).step_by(50) {
        assert!(bench.replies.is_empty());
        bench.wait(50);
        report_saturation(&mut bench, 200 + waited_ms);
    }
    assert!(bench.replies.keys().eq(&puts[3..]));
    for refusal in bench.replies.values().map(|it| it.as_ref().unwrap_err()) {
        assert_eq!(
            (refusal.reason, refusal.applied),
            (Reason::Overloaded, Applied::No)
        );
    }
    assert_eq!(proposed(&mut bench), []);
}

#[test]
fn a_shard_that_stays_behind_a_busy_link_advances_with_its_entries() {
    let (mut bench, row) = (voting(1), row(1, 0));
    let mut announced_at = Vec::new();
    for seq in 1..=2 {
        bench.wait(100);
        let lags = [0, 0, 500].map(Duration::from_millis);
        bench.feed(Event::LinkBusy(NodeId(1), LinkReport::Incoming(lags)));
        let Message::Heartbeat(mut heartbeat) = bench.heartbeat(1, false) else {
            panic!("a heartbeat")
        };
        heartbeat.assigned = vec![(row.shard(), origin(1), seq)];
        bench.receive(1, Message::Heartbeat(heartbeat));
        announced_at.push(Hlc::from_ms(bench.now.wall_ms));
    }
    assert!(bench.closed_timestamp(row.shard(), NodeId(1)) < announced_at[0]);
    for (seq, expected) in (1..).zip(announced_at) {
        bench.receive(1, entries(&row, vec![run(&row, 1, seq, 1)], false));
        assert_eq!(bench.closed_timestamp(row.shard(), NodeId(1)), expected);
    }
}
