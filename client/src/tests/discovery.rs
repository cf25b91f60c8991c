//! Discovery during and after changes to the topology.

use std::time::Duration;

use super::until;
use crate::admin::{NodeInfo, RegionInfo, TopologyMove, TopologyReply};
use crate::fake::{Cluster, Fault};
use crate::{Client, ErrorKind, FoundNode};

fn set_topology(cluster: &Cluster, epoch: u64, members: &[usize], is_moving: bool) {
    let region = |index: &usize| {
        let node = &cluster.nodes[*index];
        RegionInfo {
            name: node.region.clone(),
            nodes: vec![NodeInfo {
                name: node.name.clone(),
                client_address: node.url().replace("http://", ""),
                ..NodeInfo::default()
            }],
            ..RegionInfo::default()
        }
    };
    cluster.options().topology = Some(TopologyReply {
        epoch,
        regions: members.iter().map(region).collect(),
        moving: is_moving.then(TopologyMove::default),
        ..TopologyReply::default()
    });
}

/// A client that knows only the first node, and whose discovery timer never expires in a test.
async fn discovering(cluster: &Cluster) -> Client {
    let builder = Client::builder().endpoint_anywhere(cluster.nodes[0].url());
    let builder = builder.discover_every(Duration::from_secs(3600));
    builder.build().await.unwrap()
}

async fn served_by(client: &Client) -> String {
    client.get("profiles", "k").await.unwrap().receipt.served_by
}

#[tokio::test]
async fn discovery_during_rebalancing_adds_nodes_as_a_fallback() {
    let mut cluster = Cluster::start(&["a", "b"]).unwrap();
    set_topology(&cluster, 2, &[0, 1], true);
    let client = discovering(&cluster).await;
    until(|| client.endpoints().iter().all(|it| it.node.is_some())).await;
    assert_eq!(client.endpoints()[0].node.as_deref(), Some("a-1"));
    cluster.nodes[0].stop();
    assert_eq!(served_by(&client).await, "b-1");
}

#[tokio::test]
async fn discovery_follows_an_idle_client_through_the_replacement_of_every_node() {
    let mut cluster = Cluster::start(&["a", "b"]).unwrap();
    set_topology(&cluster, 1, &[0], false);
    let client = discovering(&cluster).await;
    set_topology(&cluster, 2, &[1], true);
    until(|| client.endpoints().len() == 2).await;
    set_topology(&cluster, 2, &[1], false);
    cluster.nodes[0].stop();
    assert_eq!(served_by(&client).await, "b-1");
}

#[tokio::test]
async fn discovery_reacts_to_a_broken_stream() {
    let cluster = Cluster::start(&["a", "b"]).unwrap();
    set_topology(&cluster, 1, &[0], false);
    let client = discovering(&cluster).await;
    // The epoch stays the same, so only the error can cause the fetch.
    set_topology(&cluster, 1, &[1], false);
    cluster.nodes[0].fault(Fault::BreakBefore);
    served_by(&client).await;
    until(|| client.endpoints()[0].node.as_deref() == Some("b-1")).await;
}

fn names(nodes: &[FoundNode]) -> Vec<&str> {
    nodes.iter().map(|it| it.status.node.as_str()).collect()
}

#[tokio::test]
async fn find_nodes_lists_the_given_nodes_before_the_others_of_the_topology() {
    let cluster = Cluster::start(&["a", "b", "c"]).unwrap();
    set_topology(&cluster, 2, &[0, 1, 2], false);
    let (builder, urls) = (
        Client::builder(),
        [2, 1, 2].map(|it| cluster.nodes[it].url()),
    );
    let mut found = builder.find_nodes(&urls, &[], None).await.unwrap();
    assert_eq!(names(&found.nodes), ["c-1", "b-1"]);
    assert_eq!(found.newest().unwrap().status.node, "c-1");
    found.nodes[1].status.configuration_version = 1;
    assert_eq!(found.newest().unwrap().status.node, "b-1");

    assert_eq!(found.add_others().await.unwrap().epoch, 2);
    assert_eq!(names(&found.nodes), ["c-1", "b-1", "a-1"]);
    let again = builder.find_nodes(&[], &found.nodes, None).await.unwrap();
    assert_eq!(names(&again.nodes), ["c-1", "b-1", "a-1"]);
}

#[tokio::test]
async fn find_nodes_separates_other_clusters_and_fails_only_without_any_response() {
    let cluster = Cluster::start(&["a"]).unwrap();
    let (builder, urls) = (
        Client::builder(),
        ["not a URL".to_owned(), cluster.nodes[0].url()],
    );
    let found = builder.find_nodes(&urls, &[], Some("other")).await.unwrap();
    assert!(found.newest().is_none());
    assert_eq!(names(&found.foreign), ["a-1"]);

    assert!(builder.find_nodes(&urls[..1], &[], None).await.is_err());
    let error = builder.find_nodes(&[], &[], None).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
}

#[tokio::test]
async fn search_for_nodes_rejects_an_unsupported_version() {
    let cluster = Cluster::start(&["eu"]).unwrap();
    cluster.set_version("0.4.0");
    let (builder, urls) = (Client::builder(), [cluster.nodes[0].url()]);
    let error = builder.find_nodes(&urls, &[], None).await.unwrap_err();
    assert_eq!(error.reason(), "NOT_SERVED");
    assert!(error.message().contains("runs Hansa `0.4.0`"), "{error}");
}
