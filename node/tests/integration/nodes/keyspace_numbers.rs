//! Tests of a node whose cluster has created more keyspaces than can exist at the same time.

use hansa_node::limits::KEYSPACES_MAX;
use hansa_node::settings::Settings;
use hansa_node::store::Engine;
use hansa_proto::v1::{self, ApplyTopologyRequest, Level};

use crate::nodes::membership::{apply, until_metric};
use crate::nodes::support::{Cluster, until};

const DRILL: &str = "drill";

/// Creates keyspaces of one shard in one change.
async fn create(cluster: &Cluster, names: &[String]) {
    let mut request = ApplyTopologyRequest::default();
    for name in names {
        request.set.push(format!("keyspaces.{name}.type=register"));
        request.set.push(format!("keyspaces.{name}.shards=1"));
    }
    until(async || apply(cluster, 0, &request).await).await;
}

/// Drops and purges keyspaces in one change.
async fn purge(cluster: &Cluster, names: &[String]) {
    let dropped = names.iter().map(|it| format!("keyspaces.{it}=none"));
    let request = ApplyTopologyRequest {
        set: dropped.collect(),
        purge: names.to_vec(),
        ..ApplyTopologyRequest::default()
    };
    until(async || apply(cluster, 0, &request).await).await;
}

/// Reads a key of [`DRILL`] at the keyspace's default level. Returns whether the key exists, and the level of the reply.
async fn read(cluster: &Cluster) -> (bool, Level) {
    let reply = until(async || {
        let request = v1::GetRequest {
            keyspace: DRILL.to_owned(),
            key: "key".into(),
            ..v1::GetRequest::default()
        };
        let mut client = cluster.client(0).await;
        client.kv.get(request).await
    })
    .await;
    let reply = reply.into_inner();
    (reply.found, reply.header.unwrap().level())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_with_a_number_above_256_works_and_survives_a_restart() {
    let mut cluster = Cluster::start_with(1, Engine::Fjall, |all: &mut [Settings]| {
        all[0].metrics_listen = Some(all[0].listen);
    });
    for round in 0..2 {
        let names = (0..KEYSPACES_MAX * 3 / 4).map(|it| format!("night-{round}-{it}"));
        let names: Vec<String> = names.collect();
        create(&cluster, &names).await;
        purge(&cluster, &names).await;
    }
    let drill = [DRILL.to_owned()];
    create(&cluster, &drill).await;
    until(async || {
        let request = v1::PutRequest {
            keyspace: DRILL.to_owned(),
            key: "key".into(),
            value: "value".into(),
            ..v1::PutRequest::default()
        };
        let mut client = cluster.client(0).await;
        client.kv.put(request).await
    })
    .await;
    assert_eq!(read(&cluster).await, (true, Level::Strong));
    until(async || {
        let request = v1::SetDefaultLevelRequest {
            keyspace: DRILL.to_owned(),
            level: "session".to_owned(),
            if_version: None,
        };
        let mut client = cluster.client(0).await;
        client.admin.set_default_level(request).await
    })
    .await;
    assert_eq!(read(&cluster).await, (true, Level::Session));
    let (metric, label) = ("hansa_operations_total", "keyspace=\"drill\"");
    until_metric(&cluster, 0, metric, label, 3).await;

    cluster.stop(0).await;
    cluster.restart(0).await;
    assert_eq!(read(&cluster).await, (true, Level::Session));
    until_metric(&cluster, 0, metric, label, 1).await;

    purge(&cluster, &drill).await;
    assert_eq!(cluster.counter(0, metric, label).await, 0);
    create(&cluster, &drill).await;
    assert_eq!(read(&cluster).await, (false, Level::Strong));
    cluster.stop_all().await;
}
