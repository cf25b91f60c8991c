//! Tests of the SDK against the in-process cluster in `fake.rs`. This file has the shared setup, and each file in
//! `tests/` covers one topic, such as routing, retries or cancellation.

mod batch_write;
mod cancellation;
mod clear;
mod consumers;
mod credentials;
mod deadlines;
mod discovery;
mod empty_arguments;
mod expiry;
mod failover;
mod fields;
mod health;
mod indexes;
mod keyspaces;
mod locks;
mod naming;
mod operations;
mod ranges;
mod restores;
mod retries;
mod routing;
mod sessions;
mod stalled_streams;
mod transact;
mod transaction;

use std::time::Duration;

use hansa_proto::v1;

use crate::fake::{Cluster, Seen};
use crate::{Builder, Client};

/// Starts three regions with one node each, and a client whose home is the second region.
async fn three() -> (Cluster, Client) {
    let cluster = Cluster::start(&["us-east", "eu-central", "ap-northeast"]).unwrap();
    let client = builder(&cluster)
        .region("eu-central")
        .build()
        .await
        .unwrap();
    (cluster, client)
}

/// Starts the regions `us` and `eu`, and a client in `us`. A key of `profiles` that starts with a region's name must stay in that region.
async fn two_homes() -> (Cluster, Client) {
    let cluster = Cluster::start(&["us", "eu"]).unwrap();
    let home = |region: &'static str| v1::Home {
        keyspace: "profiles".to_owned(),
        prefix: region.into(),
        regions: vec![region.to_owned()],
    };
    cluster.options().homes = vec![home("us"), home("eu")];
    let client = builder(&cluster).region("us").build().await.unwrap();
    (cluster, client)
}

fn builder(cluster: &Cluster) -> Builder {
    let builder = Client::builder().connect_timeout(Duration::from_secs(5));
    cluster.nodes.iter().fold(builder, |builder, node| {
        builder.endpoint(&node.region, node.url())
    })
}

/// The nodes that received requests, in order.
fn asked(cluster: &Cluster) -> Vec<String> {
    cluster
        .seen()
        .into_iter()
        .map(|Seen { node, .. }| node)
        .collect()
}

/// Waits for an event that the client only learns in the background.
async fn until(mut holds: impl FnMut() -> bool) {
    let waiting = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting)
        .await
        .expect("it never came");
}
