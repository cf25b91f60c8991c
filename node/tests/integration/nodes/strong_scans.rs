//! Tests of scans and clears at level strong in a cluster of several regions.

use hansa_node::store::Engine;
use hansa_proto::v1::{self, Level};

use super::support::{Cluster, KEYSPACE, until};

fn strong() -> Option<v1::RequestOptions> {
    Some(v1::RequestOptions {
        level: Level::Strong.into(),
        deadline_ms: 20_000,
        ..v1::RequestOptions::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_page_reads_all_shards_in_one_round_trip() {
    let mut cluster = Cluster::start(3, Engine::Memory);
    let (mut writer, reader) = (cluster.client(0).await, cluster.client(1).await);
    for key in 0..12 {
        let key = key.to_string();
        writer.put_when_there_is_a_quorum(&key, "value").await;
    }
    let scan = async || {
        let request = v1::ScanRequest {
            keyspace: KEYSPACE.to_owned(),
            options: strong(),
            ..v1::ScanRequest::default()
        };
        let reply = reader.kv.clone().scan(request).await;
        reply.map(tonic::Response::into_inner)
    };
    // The scan needs more round trips until the writes have reached all nodes.
    until(async || {
        let page = scan().await.map_err(|it| it.to_string())?;
        let header = page.header.unwrap();
        assert_eq!(header.level(), Level::Strong);
        match (page.rows.len(), header.receipt.unwrap().wan_round_trips) {
            (12, 1) => Ok(()),
            (rows, trips) => Err(format!("{rows} rows in {trips} round trips")),
        }
    })
    .await;

    writer.put_when_there_is_a_quorum("login", "token").await;
    let request = v1::ClearRequest {
        keyspace: KEYSPACE.to_owned(),
        key: "login".into(),
        options: strong(),
        ..v1::ClearRequest::default()
    };
    let cleared = reader.kv.clone().clear(request).await.unwrap().into_inner();
    assert_eq!(cleared.deleted, 1);
    assert_eq!(cleared.header.unwrap().level(), Level::Strong);
    cluster.stop_all().await;
}
