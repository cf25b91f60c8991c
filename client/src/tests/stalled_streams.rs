//! Change streams whose node answers but has fallen behind.

use super::*;
use crate::Changes;

/// Starts a cluster whose node `eu-1` is behind.
fn cluster() -> Cluster {
    let cluster = Cluster::start(&["eu", "us"]).unwrap();
    cluster.options().serves_changes = true;
    cluster.options().behind = vec!["eu-1"];
    cluster
}

async fn connect(cluster: &Cluster) -> Client {
    let client = builder(cluster).region("eu").build().await.unwrap();
    let is_ready = |index| {
        let endpoint = client.endpoint(index);
        endpoint.health().node.is_some() && endpoint.is_responsive()
    };
    until(|| is_ready(0) && is_ready(1)).await;
    client
}

/// Lets some seconds pass, and returns the node and the cursor of each of the next two pages.
async fn pages_after(stream: &mut Changes, seconds: u64) -> Vec<String> {
    stream.skip_time(Duration::from_secs(seconds));
    let mut pages = Vec::new();
    for _ in 0..2 {
        let page = stream.next().await.unwrap().unwrap();
        pages.push(format!("{} {}", page.receipt.served_by, page.cursor.0));
    }
    pages
}

#[tokio::test]
async fn a_stream_leaves_a_node_that_is_behind_until_it_has_caught_up() {
    for is_stable in [false, true] {
        let cluster = cluster();
        let mut stream = connect(&cluster).await.changes("profiles");
        if is_stable {
            stream = stream.stable();
        }
        assert_eq!(pages_after(&mut stream, 10).await, ["eu-1 1", "us-1 2"]);
        assert_eq!(pages_after(&mut stream, 60).await, ["us-1 3", "us-1 4"]);
        cluster.options().behind.clear();
        assert_eq!(pages_after(&mut stream, 60).await, ["us-1 5", "eu-1 6"]);
    }
}

#[tokio::test]
async fn a_stream_stays_if_every_node_is_behind() {
    let cluster = cluster();
    cluster.options().behind.push("us-1");
    let mut stream = connect(&cluster).await.changes("profiles");
    assert_eq!(pages_after(&mut stream, 10).await, ["eu-1 1", "eu-1 2"]);
    assert_eq!(asked(&cluster), ["eu-1", "us-1", "eu-1"]);
}

#[tokio::test]
async fn a_stream_without_another_endpoint_sends_no_probe() {
    let cluster = cluster();
    let builder = Client::builder().endpoint("eu", cluster.nodes[0].url());
    let mut stream = builder.build().await.unwrap().changes("profiles");
    assert_eq!(pages_after(&mut stream, 10).await, ["eu-1 1", "eu-1 2"]);
    assert_eq!(asked(&cluster), ["eu-1", "eu-1"]);
}
