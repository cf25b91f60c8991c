//! Calls leave a region that has no quorum, and a stream that died while the client was paused.

use std::time::Duration;

use super::retries::refuse;
use super::{asked, builder, until};
use crate::fake::Cluster;
use crate::{Applied, Builder, Client, Consistency};

/// Two nodes in the home region and one elsewhere. The first `nodes` of them reject one request each.
async fn cut_off(nodes: usize, options: fn(Builder) -> Builder) -> (Cluster, Client) {
    let cluster = Cluster::start(&["eu-central", "eu-central", "us-east"]).unwrap();
    let client = options(builder(&cluster).region("eu-central"));
    let client = client.build().await.unwrap();
    until(|| client.endpoints().iter().all(|it| it.node.is_some())).await;
    for node in &cluster.nodes[..nodes] {
        node.fault(refuse("QUORUM_UNREACHABLE", 14, Applied::No));
    }
    (cluster, client)
}

#[tokio::test]
async fn failover_moves_a_strong_call_from_a_region_without_a_quorum_to_the_next_region() {
    for level in [Consistency::Strong, Consistency::KeyspaceDefault] {
        let (cluster, client) = cut_off(2, |it| it).await;
        let done = client
            .increment("stock", "k", 1)
            .level(level)
            .await
            .unwrap();
        assert_eq!(done.receipt.served_by, "us-east-1");
        assert_eq!((asked(&cluster).len(), cluster.executed()), (2, 1));
    }
}

#[tokio::test]
async fn failover_reports_the_missing_quorum_if_no_other_region_can_serve() {
    let stays: fn(Builder) -> Builder = Builder::stay_in_region;
    for (nodes, options, stops, requests) in [
        (3, (|it| it) as fn(_) -> _, false, 2),
        (2, stays, false, 1),
        (2, |it| it, true, 1),
    ] {
        let (mut cluster, client) = cut_off(nodes, options).await;
        if stops {
            cluster.nodes[2].stop();
            until(|| client.endpoints().iter().any(|it| it.down)).await;
        }
        let write = client.put("profiles", "k", "v").level(Consistency::Strong);
        let error = write.await.unwrap_err();
        assert_eq!(
            (error.reason(), error.applied()),
            ("QUORUM_UNREACHABLE", Applied::No)
        );
        assert_eq!(asked(&cluster).len(), requests);
    }
}

#[tokio::test]
async fn failover_keeps_an_eventual_write_in_its_region() {
    let (cluster, client) = cut_off(2, |it| it).await;
    let write = client
        .put("profiles", "k", "v")
        .level(Consistency::Eventual);
    assert_eq!(write.await.unwrap_err().reason(), "QUORUM_UNREACHABLE");
    assert_eq!(asked(&cluster).len(), 1);
}

#[tokio::test]
async fn failover_keeps_a_regional_call_in_its_region() {
    let (mut cluster, client) = cut_off(0, |it| it).await;
    let write = || {
        client
            .put("profiles", "k", "v")
            .level(Consistency::REGIONAL)
    };
    cluster.nodes[0].stop();
    let receipt = write().await.unwrap().receipt;
    assert_eq!(
        (receipt.level, receipt.served_in.as_str()),
        (Consistency::REGIONAL, "eu-central")
    );
    cluster.nodes[1].stop();
    write()
        .deadline(Duration::from_millis(500))
        .await
        .unwrap_err();
    assert!(asked(&cluster).iter().all(|it| it != "us-east-1"));
}

#[tokio::test]
async fn failover_keeps_a_call_that_is_regional_by_default_in_its_region() {
    let homes: [fn(Builder) -> Builder; 2] = [|it| it.region("eu-central"), |it| it];
    for options in homes {
        let mut cluster = Cluster::start(&["eu-central", "us-east"]).unwrap();
        cluster.options().is_regional = true;
        let client = options(builder(&cluster)).build().await.unwrap();
        until(|| client.endpoints().iter().all(|it| it.node.is_some())).await;
        let first = client.put("profiles", "k", "v").await.unwrap().receipt;
        let home = usize::from(first.served_in == "us-east");
        cluster.nodes[home].stop();
        until(|| client.endpoints().iter().any(|it| it.down)).await;

        let read = client.get("profiles", "k").await.unwrap_err();
        let write = client.put("profiles", "k", "w").await.unwrap_err();
        for error in [read, write] {
            assert_eq!(
                (error.reason(), error.applied()),
                ("UNREACHABLE", Applied::No)
            );
        }
        assert_eq!((asked(&cluster).len(), cluster.executed()), (3, 1));

        // Other keyspaces still fail over.
        cluster.options().is_regional = false;
        let done = client.put("profiles", "k", "w").await.unwrap();
        assert_eq!(done.receipt.attempts, 1);
    }
}

/// The client's runtime has one thread, so blocking it freezes the client.
#[tokio::test]
async fn write_after_a_pause_is_not_sent_on_a_stream_that_was_closed_meanwhile() {
    let mut cluster = Cluster::start(&["eu-central", "us-east"]).unwrap();
    let client = builder(&cluster)
        .region("eu-central")
        .build()
        .await
        .unwrap();
    client.get("stock", "k").await.unwrap();
    let round_trip = client.endpoints()[0].round_trip.unwrap();
    cluster.nodes[0].restart().unwrap();
    std::thread::sleep(Duration::from_millis(3100) + round_trip);
    // Without a request ID, a write that was sent could not be retried.
    let write = client.increment("stock", "k", 1).without_request_id();
    let done = write.await.unwrap();
    assert_eq!(
        (done.total, &*done.receipt.served_by),
        (Some(1), "eu-central-1")
    );
}
