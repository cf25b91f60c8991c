//! Change streams in a region with more nodes than replicas. No node holds a whole keyspace, but each node can stream all changes of the
//! keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use futures_util::{StreamExt as _, stream};
use hansa_client::{Bytes, ChangeKind, Changes, Client, ConsumerSpec, Start};
use hansa_test_support::until;

use super::changes::{keep, page};
use super::consumers::take;
use crate::nodes::{Cluster, PATIENCE, Shape, topology};

const KEYS: usize = 3000;

/// The most puts in flight. The clients and all nodes share one runtime, so thousands of puts would delay its pings and heartbeats until
/// connections count as dead. A put that was forwarded over such a connection has an unknown outcome.
const PUTS_IN_FLIGHT: usize = 32;

/// One region of five nodes, with three replicas of each of 16 shards.
fn cluster() -> Cluster {
    let mut topology = topology(Shape {
        id: "shards",
        regions: 5,
        shards: 16,
        keyspaces: &[
            ("locks", "register", "strong_wins"),
            ("orders", "register", "strong_wins"),
        ],
    });
    let others = topology.regions.split_off(1);
    let region = &mut topology.regions[0];
    region
        .nodes
        .extend(others.into_iter().flat_map(|it| it.nodes));
    for keyspace in &mut topology.keyspaces {
        (keyspace.regions, keyspace.replicas) = (vec![region.name.clone()], 3);
    }
    Cluster::start_of(&topology, |_| {})
}

/// A client that knows only one node.
fn client(cluster: &Cluster, node: usize) -> Client {
    let builder = Client::builder().deadline(Duration::from_secs(30));
    let builder = builder.endpoint("region-0", format!("http://{}", cluster.endpoints[node]));
    cluster.runtime.block_on(builder.build()).unwrap()
}

fn put(cluster: &Cluster, client: &Client, keys: std::ops::Range<usize>) {
    let put = |it: usize| client.put("orders", it.to_string(), vec![b'x'; 600]);
    let puts = stream::iter(keys).for_each_concurrent(PUTS_IN_FLIGHT, |it| {
        let put = put(it).into_future();
        async move {
            put.await.unwrap();
        }
    });
    cluster.runtime.block_on(puts);
}

/// Stops the last node, and waits until node 0 has noticed. Until then, node 0 may forward a put to it, whose outcome would be unknown.
fn stop_last_node(cluster: &mut Cluster) {
    cluster.stop(4..);
    let url = format!("http://{}", cluster.endpoints[0]);
    let builder = Client::builder()
        .deadline(PATIENCE)
        .connect_timeout(PATIENCE);
    cluster.runtime.block_on(async {
        let admin = builder.connect_admin(&url).await.unwrap();
        until("node-0 to notice that node-4 has stopped", async || {
            let peers = admin.status().await.unwrap().peers;
            peers.iter().any(|it| it.node == "node-4" && !it.reachable)
        })
        .await;
    });
}

/// Reads the stream until it has delivered at least `count` changes, and returns their keys.
fn told(cluster: &Cluster, stream: &mut Changes, count: usize) -> Vec<Bytes> {
    let (mut keys, mut quiet) = (Vec::new(), 0);
    while keys.len() < count {
        let page = page(cluster, stream);
        quiet += usize::from(page.changes.is_empty() && !page.more);
        assert!(quiet < 5 && !page.again, "{} of {count}", keys.len());
        keys.extend(page.changes.into_iter().map(|it| it.key.partition));
    }
    keys
}

#[test]
fn any_node_streams_each_change_of_all_shards_once_even_if_a_peer_stops() {
    let mut cluster = cluster();
    let clients = [0, 1].map(|it| client(&cluster, it));
    let mut live = clients[0].changes("orders");
    page(&cluster, &mut live);
    let spec = ConsumerSpec::new("orders");
    let made = clients[1].create_consumer("all", &spec);
    cluster.runtime.block_on(made).unwrap();
    put(&cluster, &clients[1], 0..KEYS);
    let replay = |it: &Client| it.changes("orders").from(Start::Time(UNIX_EPOCH)).stable();
    let orders = clients
        .each_ref()
        .map(|it| told(&cluster, &mut replay(it), KEYS));
    assert_eq!(BTreeSet::from_iter(&orders[0]).len(), KEYS);
    assert_eq!([orders[0].len(), orders[1].len()], [KEYS; 2]);

    let (mut watch, mut copy) = (clients[1].watch("orders"), BTreeMap::new());
    assert!(keep(&mut copy, page(&cluster, &mut watch)), "more rows");
    let mut keys = told(&cluster, &mut live, KEYS);
    stop_last_node(&mut cluster);
    put(&cluster, &clients[0], KEYS..KEYS + 100);
    keys.extend(told(&cluster, &mut live, 100));
    assert_eq!(
        (keys.len(), BTreeSet::from_iter(&keys).len()),
        (KEYS + 100, KEYS + 100)
    );
    for _ in 0..100 {
        if copy.len() < keys.len() {
            keep(&mut copy, page(&cluster, &mut watch));
        }
    }
    assert_eq!(copy.len(), keys.len());
    let mut worker = clients[0].consumer("orders", "all");
    let done = cluster.runtime.block_on(take(&mut worker, keys.len()));
    assert_eq!(done.len(), keys.len());

    let brief = clients[0]
        .put("orders", "brief", "1")
        .ttl(Duration::from_secs(2));
    cluster.runtime.block_on(brief.into_future()).unwrap();
    let changes = (0..6).flat_map(|_| page(&cluster, &mut watch).changes);
    let mut ends = changes.filter(|it| it.kind == ChangeKind::End);
    assert_eq!(ends.next().unwrap().key.partition, "brief");
}
