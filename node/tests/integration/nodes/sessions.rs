//! Tests of reads at level session while a node is down.

use bytes::Bytes;
use hansa_node::store::Engine;
use hansa_proto::v1::{self, Level};

use super::membership::until;
use super::support::{Cluster, KEYSPACE};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_with_the_only_replica_of_its_region_blocks_only_scans_with_a_token() {
    let mut cluster = Cluster::start_with(4, Engine::Memory, |all| {
        for topology in all.iter_mut().map(|it| &mut it.topology) {
            let fourth = topology.regions.pop().unwrap();
            topology.regions[0].nodes.extend(fourth.nodes);
            topology.keyspaces.truncate(1);
            topology.keyspaces[0].regions.truncate(3);
            topology.keyspaces[0].shards = 16;
        }
    });
    let (mut writer, reader) = (cluster.client(0).await, cluster.client(1).await);
    for node in [0, 3] {
        let mut client = cluster.client(node).await;
        client.put_when_there_is_a_quorum("0", "old").await;
    }
    cluster.abort(3).await;
    until(async || {
        let status = writer.admin.clone().status(v1::StatusRequest {}).await;
        let peers = status.unwrap().into_inner().peers;
        match peers.iter().all(|it| it.reachable == (it.node != "node-3")) {
            true => Ok(()),
            false => Err(peers),
        }
    })
    .await;
    for key in 0..20 {
        let key = key.to_string();
        writer.put(&key, "new", Level::Eventual).await.unwrap();
    }
    let scan = async |session_token: Bytes| {
        let request = v1::ScanRequest {
            keyspace: KEYSPACE.to_owned(),
            options: Some(v1::RequestOptions {
                level: Level::Session.into(),
                session_token,
                deadline_ms: 300,
                ..v1::RequestOptions::default()
            }),
            ..v1::ScanRequest::default()
        };
        let reply = reader.kv.clone().scan(request).await;
        reply.map(tonic::Response::into_inner)
    };
    let token = until(async || match scan(Bytes::new()).await {
        Ok(page) if page.rows.len() == 20 => Ok(page.header.unwrap().session_token),
        other => Err(other),
    })
    .await;

    // The dead node may have acknowledged writes that are older than the token, and no other replica can rule that out.
    until(async || match scan(token.clone()).await {
        Err(status) if status.message().contains("without the session token") => Ok(()),
        other => Err(other),
    })
    .await;
    cluster.stop_all().await;
}
