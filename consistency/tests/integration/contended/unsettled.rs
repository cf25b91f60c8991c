//! Slow nodes recover many abandoned writes, and keep serving their clients in the meantime.

use std::time::Duration;

use hansa_consistency::key::{NodeId, OpId};
use hansa_consistency::request::{Command, Level, Request};

use crate::support::cluster::Cluster;
use crate::support::{Play, words};

const ROWS: usize = 400;
const DEADLINE: Duration = Duration::from_secs(5);

fn put(cluster: &mut Cluster, node: NodeId, key: &str) -> OpId {
    let row = words::row(&format!("locks/{key}"), None).unwrap();
    let command = Command::Put(row, "value".into());
    cluster.ask(
        node,
        Request::new(command, Level::Strong, cluster.now + DEADLINE),
    )
}

/// The largest number of unsettled rows on a node.
fn unsettled(cluster: &Cluster) -> usize {
    let counts = cluster.machines.iter().filter_map(|(node, machine)| {
        let replica = machine.replica.as_ref()?;
        Some(replica.status(cluster.now_at(*node)).unsettled)
    });
    counts.max().unwrap()
}

/// A cluster of slow nodes, in which c3 has crashed before it learned that its writes were accepted.
fn abandoned_writes() -> Cluster {
    const REPLIES: &str = "delegate,accepted *>*";
    let mut play = Play::new();
    play.run("cluster nodes=3");
    play.run(&format!("hold {REPLIES}"));
    for number in 0..ROWS {
        put(&mut play.cluster, NodeId(8), &format!("abandoned{number}"));
    }
    for line in [
        "tick 1200ms",
        "crash c3",
        &format!("drop {REPLIES}"),
        "release",
    ] {
        play.run(line);
    }
    assert_eq!(unsettled(&play.cluster), ROWS);
    play.cluster.post.service_time = Duration::from_micros(1500);
    play.cluster
}

#[test]
fn recovery_of_many_writes_does_not_overload_slow_nodes() {
    let mut cluster = abandoned_writes();
    for number in 0..6 {
        let id = put(&mut cluster, NodeId(4), &format!("new{number}"));
        cluster.run_until(cluster.now + DEADLINE);
        let outcome = cluster.outcomes.get(&id);
        assert!(matches!(outcome, Some((_, Ok(_)))), "{outcome:?}");
        if unsettled(&cluster) == 0 {
            return;
        }
    }
    panic!("{} rows are still unsettled", unsettled(&cluster));
}
