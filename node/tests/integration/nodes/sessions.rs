//! Tests of sessions and streams while a node is down that has the only replica of some shards in its region.

use std::collections::BTreeSet;
use std::sync::Mutex;

use bytes::Bytes;
use hansa_node::store::Engine;
use hansa_proto::v1::{self, Level};
use tonic::Status;

use super::membership::until_metric;
use super::support::{Client, Cluster, KEYSPACE, options, until};

/// Starts three regions. Nodes 0 and 3 divide the shards of the first region between them.
fn start() -> Cluster {
    Cluster::start_with(4, Engine::Memory, |all| {
        for settings in all {
            settings.metrics_listen = Some(settings.listen);
            let topology = &mut settings.topology;
            let fourth = topology.regions.pop().unwrap();
            topology.regions[0].nodes.extend(fourth.nodes);
            topology.keyspaces.truncate(1);
            topology.keyspaces[0].regions.truncate(3);
            topology.keyspaces[0].shards = 16;
        }
    })
}

/// Aborts node 3, and waits until node 0 has noticed.
async fn abort_node_3(cluster: &mut Cluster) {
    cluster.abort(3).await;
    let admin = cluster.client(0).await.admin;
    until(async || {
        let status = admin.clone().status(v1::StatusRequest {}).await;
        let peers = status.unwrap().into_inner().peers;
        match peers.iter().all(|it| it.reachable == (it.node != "node-3")) {
            true => Ok(()),
            false => Err(peers),
        }
    })
    .await;
}

async fn scan(
    client: &Client,
    session_token: Bytes,
    deadline_ms: u32,
) -> Result<v1::ScanReply, Status> {
    let request = v1::ScanRequest {
        keyspace: KEYSPACE.to_owned(),
        options: Some(v1::RequestOptions {
            level: Level::Session.into(),
            session_token,
            deadline_ms,
            ..v1::RequestOptions::default()
        }),
        ..v1::ScanRequest::default()
    };
    Ok(client.kv.clone().scan(request).await?.into_inner())
}

/// Reads one page of the stream from its start.
async fn changes(client: &Client, order_by_key: bool) -> Result<Vec<v1::Change>, Status> {
    let request = v1::ChangesRequest {
        keyspace: KEYSPACE.to_owned(),
        from: Some(v1::changes_request::From::TimeMs(1000)),
        order_by_key,
        ..v1::ChangesRequest::default()
    };
    let reply = client.kv.clone().changes(request).await?;
    Ok(reply.into_inner().changes)
}

async fn pull(client: &Client, consumer: &str) -> Result<Vec<v1::Change>, Status> {
    let request = v1::PullRequest {
        keyspace: KEYSPACE.to_owned(),
        consumer: consumer.to_owned(),
        ..v1::PullRequest::default()
    };
    let reply = client.kv.clone().pull(request).await?;
    let deliveries = reply.into_inner().deliveries.into_iter();
    Ok(deliveries.filter_map(|it| it.change).collect())
}

/// Repeats a read until it has delivered a change of each of these keys.
async fn until_delivered(keys: &[String], read: impl AsyncFn() -> Result<Vec<v1::Change>, Status>) {
    let missing: Mutex<BTreeSet<Bytes>> =
        Mutex::new(keys.iter().cloned().map(Bytes::from).collect());
    until(async || {
        let changes = read().await.map_err(|it| it.to_string())?;
        let mut missing = missing.lock().unwrap();
        missing.retain(|key| changes.iter().all(|it| it.key != *key));
        match missing.is_empty() {
            true => Ok(()),
            false => Err(format!("not delivered: {missing:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sessions_streams_by_key_and_consumers_continue_past_a_dead_node() {
    let mut cluster = start();
    let readers = [
        ("near", cluster.client(0).await),
        ("far", cluster.client(1).await),
    ];
    for (consumer, client) in &readers {
        let create = v1::ConsumersRequest {
            name: (*consumer).to_owned(),
            action: Some(v1::consumers_request::Action::Create(v1::ConsumerSpec {
                keyspace: KEYSPACE.to_owned(),
                ..v1::ConsumerSpec::default()
            })),
            ..v1::ConsumersRequest::default()
        };
        until(async || client.kv.clone().consumers(create.clone()).await).await;
    }
    // Once a stream has delivered this write, its node has everything that node 3 wrote before.
    let mut writer = cluster.client(0).await;
    writer.put_when_there_is_a_quorum("old", "value").await;
    for node in 0..3 {
        let client = cluster.client(node).await;
        until_delivered(&["old".to_owned()], async || changes(&client, false).await).await;
    }
    abort_node_3(&mut cluster).await;

    let keys: Vec<String> = (0..20).map(|it| it.to_string()).collect();
    let (mut token, mut regions) = (Bytes::new(), BTreeSet::new());
    for key in &keys {
        let request = v1::PutRequest {
            keyspace: KEYSPACE.to_owned(),
            key: key.clone().into(),
            value: "value".into(),
            options: options(Level::Session, &token),
            ..v1::PutRequest::default()
        };
        let reply = writer.kv.put(request).await.unwrap().into_inner();
        let header = reply.header.unwrap();
        token = header.session_token;
        regions.extend(header.receipt.unwrap().durable_regions);
    }
    // Node 0 has stored the writes to its own shards, and forwarded the others.
    assert!(
        regions.contains("region-0") && regions.len() > 1,
        "{regions:?}"
    );

    for (consumer, client) in &readers {
        let page = scan(client, token.clone(), 10_000).await.unwrap();
        assert_eq!(page.rows.len(), keys.len() + 1, "{consumer}");
        until_delivered(&keys, async || changes(client, true).await).await;
        until_delivered(&keys, async || pull(client, consumer).await).await;
    }
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_region_serves_the_changes_that_a_wiped_node_has_lost() {
    let mut cluster = start();
    let keys: Vec<String> = (0..20).map(|it| it.to_string()).collect();
    let (reader, mut writer) = (cluster.client(0).await, cluster.client(1).await);
    for key in &keys {
        writer.put_when_there_is_a_quorum(key, "value").await;
    }
    until_delivered(&keys, async || changes(&reader, false).await).await;

    // The memory engine loses its data, and the node copies the rows without their history.
    cluster.stop(3).await;
    cluster.restart(3).await;
    until_metric(&cluster, 3, "hansa_notes_total", "\"readmitted\"", 1).await;
    for client in [reader, cluster.client(3).await] {
        until_delivered(&keys, async || changes(&client, false).await).await;
    }
    cluster.stop_all().await;
}
