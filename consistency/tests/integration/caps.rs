//! Tests that exceed the core's *caps*, the size limits listed in `limits/caps.rs`, and then continue or restart. They cover the caps
//! whose effects random simulation does not check.

use std::ops::Bound;
use std::time::Duration;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyRange, KeyspaceId, NodeId, Order, Row};
use hansa_consistency::limits::{
    CHANGES_READ_AHEAD_BYTES, CONFLICT_LOG_DROPPED_AT_ONCE, GAPS_MAX, REPAIR_LAG_MAX,
    SCAN_BYTES_MAX,
};
use hansa_consistency::port::{Family, Reader as _};
use hansa_consistency::record::Record;
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::request::{Answer, Command, Level, Request, Scan};
use hansa_consistency::value::State;

use crate::support::Play;

const A: NodeId = NodeId(0);
const REGISTERS: KeyspaceId = KeyspaceId(0);
const QUOTAS: KeyspaceId = KeyspaceId(8);

/// Lowers caps at all running nodes, until they restart.
fn lower(play: &mut Play, adjust: impl Fn(&mut BatchSizes)) {
    let mut sizes = BatchSizes::default();
    adjust(&mut sizes);
    for node in play.cluster.machines.keys().copied().collect::<Vec<_>>() {
        play.cluster.resize(node, sizes);
    }
}

fn run_all(play: &mut Play, commands: &[&str]) {
    for command in commands {
        play.run(command);
    }
}

#[track_caller]
fn expect(play: &mut Play, command: &str, start: &str) {
    let output = play.run(command);
    assert!(output.starts_with(start), "{command}: {output}");
}

fn increment(node: &str, session: u64) -> String {
    format!("{node} incr counters/visits 1 id={session}.1")
}

/// A cluster whose tables of request IDs hold one entry each. Sessions 1 to 4 have each added 1 to a counter at node `a`.
fn with_evicted_request_ids() -> Play {
    let mut play = Play::new();
    lower(&mut play, |it| {
        it.caps.recent_answers = 1;
        it.caps.recent_sessions = 1;
        it.caps.foreign_request_ids = 1;
    });
    play.run("a get counters/visits");
    for session in 1..=4 {
        play.run("tick 10ms");
        expect(&mut play, &increment("a", session), "written");
    }
    play.run("tick 1s");
    play
}

#[test]
fn a_retry_whose_request_id_was_evicted_gets_an_unknown_outcome() {
    let mut play = with_evicted_request_ids();
    for (node, mark) in [("a", ""), ("a", " retry=a"), ("b", " retry=a")] {
        expect(&mut play, &(increment(node, 4) + mark), "written total=4");
        // Session 3 is still in the table of sessions, but its answer was evicted. Only the watermark covers sessions 1 and 2.
        for session in 1..=3 {
            let retry = increment(node, session) + mark;
            expect(&mut play, &retry, "refused UNKNOWN_OUTCOME");
        }
    }
    expect(&mut play, &increment("a", 5), "written total=5");
    run_all(&mut play, &["crash a", "start a", "tick 1s"]);
    for session in 1..=5 {
        let retry = increment("a", session);
        expect(&mut play, &retry, "refused UNKNOWN_OUTCOME");
    }
    expect(&mut play, "a get counters/visits", "total 5");
}

/// A node reliably detects a retry of another node's request only if the request is marked as a retry. Without the mark, it recognizes
/// only recent requests.
#[test]
fn a_full_table_of_request_ids_from_other_nodes_keeps_the_newest_request() {
    let mut play = with_evicted_request_ids();
    expect(&mut play, &increment("b", 4), "refused UNKNOWN_OUTCOME");
    expect(&mut play, &increment("b", 3), "written total=5");
}

#[test]
fn shares_of_all_quotas_are_redistributed_when_the_queue_of_changed_quotas_overflows() {
    let mut play = Play::new();
    lower(&mut play, |it| it.caps.spread_queue = 1);
    // The scans after startup must have ended, or they would find the rows.
    play.run("tick 10s");
    let keys = ["k", "l", "m", "n", "o"];
    for key in keys {
        expect(&mut play, &format!("a incr quotas/{key} 900"), "written");
    }
    play.run("tick 20s");
    for key in keys {
        let row = Row::new(QUOTAS, 1, key.as_bytes(), b"", None).unwrap();
        let disk = &play.cluster.machines[&A].disk;
        let stored = disk.get(Family::Data, row.as_bytes()).unwrap().unwrap();
        let State::Quota(quota) = Record::from_record(&stored).unwrap().state else {
            panic!("{key} is not a quota");
        };
        assert_eq!(quota.share(|it| it == A), 300, "{key}");
    }
}

/// Lets the writes of node `a` to these keys lose to concurrent writes of node `c`.
fn lose_writes(play: &mut Play, keys: std::ops::Range<usize>) {
    play.run("isolate c");
    for node in ["a", "c"] {
        play.run("tick 1s");
        for key in keys.clone() {
            let put = format!("{node} put registers/k{key} {node}");
            expect(play, &put, "written");
        }
    }
    run_all(play, &["heal", "tick 5s"]);
}

#[test]
fn a_full_conflict_log_keeps_the_newest_conflicts_across_a_restart() {
    let small = |it: &mut BatchSizes| it.caps.conflict_log_bytes = 1000;
    let mut play = Play::new();
    let count = 2 * CONFLICT_LOG_DROPPED_AT_ONCE;
    lose_writes(&mut play, 0..count);
    let all = play.run("conflicts a");
    assert_eq!(all.lines().count(), count);

    lower(&mut play, small);
    play.run("tick 3s");
    let kept = play.run("conflicts a");
    assert!((4..30).contains(&kept.lines().count()), "{kept}");
    assert!(all.ends_with(&kept), "{kept}");

    run_all(&mut play, &["crash a", "start a"]);
    lower(&mut play, small);
    play.run("tick 3s");
    assert_eq!(play.run("conflicts a"), kept);
    lose_writes(&mut play, count..count + 3);
    let later = play.run("conflicts a");
    let lines: Vec<&str> = later.lines().collect();
    let (older, newer) = lines.split_at(lines.len() - 3);
    assert!(newer[0].starts_with(&format!("k{count}: ")), "{later}");
    assert!(kept.ends_with(&older.join("\n")), "{later}");
    assert!(older.len() < kept.lines().count(), "{later}");
}

#[test]
fn every_session_learns_of_its_lost_writes_when_the_list_of_gaps_overflows() {
    let mut play = Play::new();
    run_all(&mut play, &["propose a first", "tick 2s"]);
    let losses = GAPS_MAX + 2;
    for loss in 0..losses {
        run_all(&mut play, &["isolate b", "tick 4s"]);
        let put = format!("b put registers/k{loss} v level=session session=s{loss}");
        expect(&mut play, &put, "written");
        run_all(
            &mut play,
            &["crash b", "destroy b", "heal", "start b", "tick 15s"],
        );
        expect(&mut play, "status b", "voting");
    }
    run_all(&mut play, &["crash a", "start a", "tick 3s"]);
    let replica = play.cluster.machines[&A].replica.as_ref().unwrap();
    let gaps = replica.configuration().unwrap().gaps.values();
    assert_eq!(gaps.flatten().count(), GAPS_MAX);
    for loss in 0..losses {
        let get = format!("a get registers/k{loss} level=session session=s{loss}");
        expect(&mut play, &get, "refused SESSION_LOST");
        expect(&mut play, &get, "nothing");
    }
}

#[test]
fn a_scan_that_reaches_its_byte_limit_does_not_skip_rows_in_either_order() {
    let mut play = Play::new();
    let sorts = ["0", "1", "2", "3", "4"];
    for sort in sorts {
        let put = format!("a put registers/k@{sort} v*{}", SCAN_BYTES_MAX / 2);
        expect(&mut play, &put, "written");
    }
    let rows = sorts.map(|it| Row::new(REGISTERS, 1, b"k", it.as_bytes(), None).unwrap());
    let cluster = &mut play.cluster;
    for order in [Order::Ascending, Order::Descending] {
        let all = KeyRange::sort_keys(&rows[0], b"", (Bound::Unbounded, Bound::Unbounded));
        let (mut rest, mut pages) = (Some(all), Vec::new());
        while let Some(range) = rest.take() {
            assert!(pages.len() < rows.len(), "{pages:?}");
            let scan = Command::Scan(Scan::new(REGISTERS, &range, order, 100));
            let deadline = cluster.now + Duration::from_secs(1);
            let id = cluster.ask(A, Request::new(scan, Level::Eventual, deadline));
            let reply = cluster.outcomes.remove(&id).unwrap().1.unwrap();
            let Answer::Page { rows: page, next } = reply.answer else {
                panic!("the answer to a scan is not a page");
            };
            pages.push(page.into_iter().map(|it| it.row).collect::<Vec<Row>>());
            rest = next.map(|it| range.remainder(order, it));
        }
        let expected: Vec<Row> = order.arrange(rows.iter().cloned()).collect();
        let expected: Vec<Vec<Row>> = expected.chunks(2).map(<[Row]>::to_vec).collect();
        assert_eq!(pages, expected, "{order:?}");
    }
}

#[test]
fn a_change_stream_that_exceeds_its_read_ahead_limit_does_not_skip_changes() {
    let mut play = Play::new();
    run_all(
        &mut play,
        &[
            "cluster history=60m",
            "tick 2s",
            "changes a registers reader",
        ],
    );
    let bytes = CHANGES_READ_AHEAD_BYTES / 3;
    let mut expected = Vec::new();
    for key in 0..10 {
        play.run(&format!("b put registers/k{key} v*{bytes}"));
        expected.push(format!("put k{key} {bytes} bytes"));
    }
    play.run("tick 3s");
    assert_eq!(play.run("changes a registers reader"), expected.join("\n"));
}

/// The number of shards that a node has compared with node `b` in its latest sweep.
fn compared_with_b(play: &Play, node: NodeId) -> usize {
    let replica = play.cluster.machines[&node].replica.as_ref().unwrap();
    replica.status(play.cluster.now_at(node)).repair.pairs[&NodeId(1)].compared
}

#[test]
fn repair_postpones_a_comparison_until_a_lagging_replica_catches_up() {
    let mut play = Play::new();
    run_all(
        &mut play,
        &["a put registers/lost v", "tick 2s", "lose b registers/lost"],
    );
    play.run("hold append,entries *>b");
    for _ in 0..=REPAIR_LAG_MAX {
        play.run("a incr counters/visits 1");
    }
    run_all(&mut play, &["repair a", "tick 3s"]);
    assert_eq!(compared_with_b(&play, A), 0);
    run_all(&mut play, &["release", "tick 5s"]);
    expect(&mut play, "b get registers/lost", "value v");
    assert_eq!(play.run("digests"), "equal");
}

#[test]
fn repair_of_identical_replicas_covers_every_shard_with_one_comparison_at_a_time() {
    let mut play = Play::new();
    let shards = play.cluster.topology.shards().count();
    for key in 0..4 * shards {
        play.run(&format!("a put registers/k{key} v"));
    }
    lower(&mut play, |it| {
        (it.caps.followed_comparisons, it.caps.led_comparisons) = (1, 1);
        it.caps.compared_entries = 0;
    });
    run_all(&mut play, &["tick 2s", "repair a", "tick 8s"]);
    assert_eq!(compared_with_b(&play, A), shards);
}

#[test]
fn caps_on_followed_comparisons_only_postpone_a_comparison() {
    let mut play = Play::new();
    lower(&mut play, |it| it.caps.followed_comparisons = 1);
    // The request of `a` arrives first, because its region is nearer.
    run_all(&mut play, &["repair a", "repair c", "tick 500ms"]);
    let (c, shards) = (NodeId(2), play.cluster.topology.shards().count());
    assert_eq!(
        (compared_with_b(&play, A), compared_with_b(&play, c)),
        (shards, 0)
    );
    play.run("tick 30s");
    assert_eq!(compared_with_b(&play, c), shards);
}
