//! Requests that are in flight on client connections and peer connections when a node shuts down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use hansa_client::Client;
use tokio::task::JoinSet;

use crate::nodes::{Cluster, PATIENCE, Shape, topology};

const SHAPE: Shape = Shape {
    id: "shutdown",
    regions: 3,
    shards: 2,
    keyspaces: &[
        ("locks", "register", "strong_wins"),
        ("views", "counter", "strong_wins"),
    ],
};

/// Increments a counter until `done` is set. The SDK never repeats an increment that may have been applied.
async fn count(client: Client, key: String, done: Arc<AtomicBool>) -> (String, i64) {
    let mut total = 0;
    while !done.load(Ordering::Relaxed) {
        client.increment("views", key.clone(), 1).await.unwrap();
        total += 1;
    }
    (key, total)
}

#[test]
fn a_graceful_stop_neither_fails_nor_loses_direct_or_forwarded_writes() {
    let mut topology = topology(SHAPE);
    // The first node does not store the keyspace `views`, so it forwards the requests for it.
    topology.keyspaces[1].regions.remove(0);
    let mut cluster = Cluster::start_of(&topology, |_| {});
    let (forwarding, begun) = (cluster.client(0), Instant::now());
    let stopped = cluster.runtime.block_on(async {
        loop {
            // This read succeeds once the first node has reached a replica, and both replicas vote.
            let read = forwarding
                .get("views", "ready")
                .level(hansa_client::Consistency::Strong);
            let holder = read.await.ok().and_then(|it| it.receipt.forwarded_to);
            match holder.as_deref() {
                Some("node-1") => break 1,
                Some(_) => break 2,
                None => assert!(begun.elapsed() < PATIENCE),
            }
        }
    });
    let (direct, done) = (cluster.client(stopped), Arc::new(AtomicBool::new(false)));
    let mut writers = JoinSet::new();
    for (number, client) in [&forwarding, &direct].repeat(8).into_iter().enumerate() {
        let writer = count(client.clone(), number.to_string(), Arc::clone(&done));
        writers.spawn_on(writer, cluster.runtime.handle());
    }
    cluster.runtime.block_on(async {
        for _ in 0..20 {
            forwarding.increment("views", "ready", 1).await.unwrap();
        }
    });
    cluster.stop(stopped..=stopped);
    done.store(true, Ordering::Relaxed);
    cluster.runtime.block_on(async {
        for (key, total) in writers.join_all().await {
            // The stopped node has sent all of its writes to the other replica.
            let read = || forwarding.get("views", key.clone());
            while read().await.unwrap().found.total().unwrap_or(0) != total {
                assert!(begun.elapsed() < PATIENCE, "counter {key} is not {total}");
            }
        }
    });
}
