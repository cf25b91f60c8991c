//! Failover does not depend on callers waiting long enough.

use std::time::{Duration, Instant};

use tokio::net::TcpListener;
use tokio::time::timeout;

use super::{builder, until};
use crate::fake::{Cluster, Fault};
use crate::{Client, Consistency};

const FAILOVER_MAX: Duration = Duration::from_secs(3);

/// Starts a write every 50 ms until one succeeds outside the home region.
async fn fails_over(client: Client, deadline: Duration, dropped_after: Duration) {
    let mut writes = tokio::task::JoinSet::new();
    let began = Instant::now();
    while began.elapsed() < FAILOVER_MAX {
        let put = client
            .put("profiles", "k", "v")
            .level(Consistency::Eventual);
        writes.spawn(timeout(dropped_after, put.deadline(deadline).into_future()));
        tokio::time::sleep(Duration::from_millis(50)).await;
        while let Some(ended) = writes.try_join_next() {
            if let Ok(Ok(Ok(written))) = ended {
                return assert_eq!(written.receipt.served_in, "us-east");
            }
        }
    }
    panic!("no write succeeded with {deadline:?}, dropped after {dropped_after:?}");
}

#[tokio::test]
async fn health_moves_writes_off_a_hung_node_at_any_deadline_and_back() {
    let mut cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
    let ms = Duration::from_millis;
    let mut cases = Vec::new();
    for (deadline, dropped_after) in [(50, 9000), (1000, 9000), (5000, 9000), (5000, 50)] {
        let client = builder(&cluster).region("eu-central").build();
        cases.push((client.await.unwrap(), ms(deadline), ms(dropped_after)));
    }
    cluster.nodes[1].pause();
    let mut running = tokio::task::JoinSet::new();
    for (client, deadline, dropped_after) in &cases {
        running.spawn(fails_over(client.clone(), *deadline, *dropped_after));
    }
    running.join_all().await;
    cluster.nodes[1].resume();
    for (client, ..) in &cases {
        until(|| client.endpoints()[0].region.as_deref() == Some("eu-central")).await;
    }
}

#[tokio::test]
async fn health_moves_writes_off_an_endpoint_that_never_sends_a_handshake() {
    let cluster = Cluster::start(&["us-east"]).unwrap();
    let mute = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = builder(&cluster)
        .region("eu-central")
        .endpoint(
            "eu-central",
            format!("http://{}", mute.local_addr().unwrap()),
        )
        .build();
    let deadline = Duration::from_millis(50);
    fails_over(client.await.unwrap(), deadline, FAILOVER_MAX).await;
}

#[tokio::test]
async fn health_notices_a_crash_without_any_call() {
    let mut cluster = Cluster::start(&["eu-central"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    cluster.nodes[0].stop();
    until(|| client.endpoints()[0].down).await;
    cluster.nodes[0].restart().unwrap();
    until(|| !client.endpoints()[0].down).await;
}

#[tokio::test]
async fn health_moves_only_writes_off_a_node_that_answers_pings_but_stalls_writes() {
    let cluster = Cluster::start(&["us-east", "eu-central"]).unwrap();
    (0..1000).for_each(|_| cluster.nodes[1].fault(Fault::Silence));
    let ms = Duration::from_millis;
    let (mut clients, mut running) = (Vec::new(), tokio::task::JoinSet::new());
    // A write counts against a node only if it waits well beyond a round trip.
    for (deadline, dropped_after) in [(300, 9000), (5000, 9000), (5000, 300)] {
        let client = builder(&cluster).region("eu-central").build();
        let client = client.await.unwrap();
        running.spawn(fails_over(client.clone(), ms(deadline), ms(dropped_after)));
        clients.push(client);
    }
    running.join_all().await;
    for client in clients {
        assert_eq!(client.endpoints()[0].region.as_deref(), Some("eu-central"));
    }
}

#[tokio::test]
async fn health_clears_the_silence_of_an_endpoint_whose_stream_was_retired() {
    let cluster = Cluster::start(&["eu-central"]).unwrap();
    let client = builder(&cluster).build().await.unwrap();
    let endpoint = client.endpoint(0);
    endpoint.retire(&endpoint.stream().await.unwrap());
    endpoint.overtaken();
    until(|| !endpoint.is_silent()).await;
}
