//! Nine slow nodes that compete for the same rows make progress, both as proposers and when they recover a transaction.

use std::time::Duration;

use hansa_consistency::key::Row;
use hansa_consistency::request::{Command, Level, Request};

use super::{Load, REGISTERS, THREE_OF_THREE};
use crate::support::Play;
use crate::support::cluster::Cluster;
use crate::support::post::Overload;

/// The number of writes that fail while a client at each node keeps writing the same key.
fn failed_writes(overload: Overload) -> usize {
    let mut load = Load::new(THREE_OF_THREE, 3, 9);
    load.cluster = Cluster::new(3, 3);
    load.cluster.post.overload = Some(overload);
    load.run(Duration::from_secs(3), |_| false);
    load.run(Duration::from_secs(15), |_| true);
    load.clients.iter().map(|it| it.failed.len()).sum()
}

/// A cluster in which node c3 has crashed after it committed a transaction. All other nodes hold the intents.
fn abandoned_transaction() -> Play {
    let mut play = Play::new();
    for line in [
        "cluster nodes=3",
        "stall publish c3",
        "hold delegate *>*",
        "c3 transact : put registers/x 1 : put registers/y 1 &t",
        "tick 1200ms",
        "drop delegate *>*",
        "release",
        "crash c3",
    ] {
        play.run(line);
    }
    assert_eq!(nodes_with_intents(&play), 8);
    play
}

fn nodes_with_intents(play: &Play) -> usize {
    let replicas = play
        .cluster
        .machines
        .values()
        .filter_map(|it| it.replica.as_ref());
    replicas.filter(|it| !it.intents().is_empty()).count()
}

/// Runs until at most `nodes` nodes hold intents, or for a minute. Returns the time that has passed.
fn wait_for_recovery(play: &mut Play, nodes: usize) -> Duration {
    let start = play.cluster.now;
    while nodes_with_intents(play) > nodes && play.cluster.now < start + Duration::from_secs(60) {
        play.run("tick 50ms");
    }
    play.cluster.now - start
}

/// The number of recoveries that start before the first one has removed all intents from some node.
fn concurrent_recoveries(overload: Overload) -> usize {
    let mut play = abandoned_transaction();
    play.cluster.post.overload = Some(overload);
    let took = wait_for_recovery(&mut play, 7);
    let recoveries = play.cluster.processes.recoveries;
    let took = took + wait_for_recovery(&mut play, 0);
    println!("{recoveries} recoveries, {took:?}");
    assert!(took < Duration::from_secs(30), "{took:?}");
    recoveries
}

#[test]
fn writes_to_a_contended_key_succeed_on_slow_nodes() {
    for (queueing_ms, processing_ms) in [(0, 100), (100, 0)] {
        let failed = failed_writes(Overload::new(queueing_ms, processing_ms));
        assert_eq!(failed, 0, "{queueing_ms} ms, {processing_ms} ms");
    }
}

#[test]
fn proposers_converge_even_if_a_round_takes_seconds() {
    let converges = |&(queueing_ms, processing_ms): &(u64, u64)| {
        let mut cluster = Cluster::new(3, 3);
        cluster.post.overload = Some(Overload::new(queueing_ms, processing_ms));
        cluster.run_until(cluster.now + Duration::from_secs(3));
        let (start, deadline) = (cluster.now, cluster.now + Duration::from_secs(60));
        let row = Row::new(REGISTERS, 1, b"k", b"", None).unwrap();
        let request = Request::new(Command::Put(row, "v".into()), Level::Strong, deadline);
        let nodes: Vec<_> = cluster.machines.keys().copied().collect();
        let writes: Vec<_> = nodes
            .into_iter()
            .map(|it| cluster.ask(it, request.clone()))
            .collect();
        let succeeds = |id: &_| {
            cluster.run_until_answered(*id, deadline);
            matches!(cluster.outcomes.get(id), Some((_, Ok(_))))
        };
        let written = writes.into_iter().filter(succeeds).count();
        println!(
            "{queueing_ms} ms, {processing_ms} ms: {written} writes in {:?}",
            cluster.now - start
        );
        written == 9
    };
    let mut delays = vec![(300, 200), (1000, 0)];
    delays.retain(|it| !converges(it));
    assert!(delays.is_empty(), "{delays:?}");
}

#[test]
fn one_node_at_a_time_recovers_a_transaction() {
    for processing_ms in [0, 100] {
        let recoveries = concurrent_recoveries(Overload::new(0, processing_ms));
        assert_eq!(recoveries, 1, "{processing_ms} ms");
    }
}

#[test]
fn very_slow_nodes_recover_a_transaction() {
    for (queueing_ms, processing_ms) in [(300, 0), (0, 200)] {
        concurrent_recoveries(Overload::new(queueing_ms, processing_ms));
    }
}

#[test]
fn recoveries_do_not_keep_preempting_each_other_if_ballots_take_seconds() {
    const HOLD: &str = "hold prepare,promised,accept,accepted,delegate,delegated,combine,combined,nack,read,read_answer *>*";
    let mut play = abandoned_transaction();
    let recovers = (0..60).any(|_| {
        for line in [HOLD, "tick 1s", "release"] {
            play.run(line);
        }
        !play.run("intents a1").contains("write")
    });
    assert!(recovers, "node a1 still holds intents after 60 seconds");
}

#[test]
fn neither_waiting_requests_nor_a_silent_first_node_hold_back_a_recovery() {
    let mut play = abandoned_transaction();
    play.run("cut a1-*");
    let start = play.cluster.now;
    let written = play.run("b3 put registers/x 2 level=strong");
    assert!(written.starts_with("written"), "{written}");
    assert!(
        play.cluster.now - start < Duration::from_secs(4),
        "{written}"
    );
}
