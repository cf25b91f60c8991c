//! Tests of the wait for the writes from before a unique index, and from before a change to `strong_only`.

use std::time::Duration;

use hansa_node::store::Engine;
use hansa_proto::v1::cluster_client::ClusterClient;
use hansa_proto::v1::indexes_request::Action;
use hansa_proto::v1::{self, Level};

use super::indexes::{create, manage};
use super::membership::{apply, setting};
use super::support::{Cluster, KEYSPACE, until};

/// The nodes whose earlier weak writes the keyspace may lack, according to the first node.
async fn awaited_for_weak_writes(cluster: &Cluster) -> Vec<String> {
    let url = format!("http://{}", cluster.settings(0).listen);
    let request = v1::CheckRequest {
        barriers: true,
        ..v1::CheckRequest::default()
    };
    let mut client = ClusterClient::connect(url).await.unwrap();
    let reply = client.check(request).await.unwrap().into_inner();
    let mut barriers = reply.barriers.into_iter();
    let barrier = barriers.find(|it| it.keyspace == KEYSPACE).unwrap();
    barrier.awaited.into_iter().map(|it| it.node).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unique_index_waits_for_a_node_with_unsent_and_timed_out_writes() {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    let (mut first, mut last) = (cluster.client(0).await, cluster.client(2).await);
    // The first configuration needs all nodes.
    until(async || manage(&first, create("key")).await).await;
    until(async || manage(&first, Some(Action::Drop(true))).await).await;
    first.put_when_there_is_a_quorum("ada", "taken").await;
    // This write reserves a ballot, so the next write of the key is accepted locally before any peer responds.
    last.put_when_there_is_a_quorum("strong", "free").await;

    cluster.stop(0).await;
    cluster.stop(1).await;
    let unconfirmed = last.put("strong", "taken", Level::Strong);
    let outcome = tokio::time::timeout(Duration::from_millis(300), unconfirmed).await;
    assert!(!matches!(outcome, Ok(Ok(_))));
    last.put("weak", "taken", Level::Eventual).await.unwrap();
    cluster.stop(2).await;
    cluster.restart(0).await;
    cluster.restart(1).await;

    let strong_only = setting(&[
        &format!("keyspaces.{KEYSPACE}.mixing=strong_only"),
        &format!("keyspaces.{KEYSPACE}.default_level=strong"),
    ]);
    until(async || apply(&cluster, 0, &strong_only).await).await;
    let unique = v1::IndexSpec {
        r#match: vec![v1::IndexField {
            source: "value".to_owned(),
            r#type: "string".to_owned(),
        }],
        unique: true,
        ..v1::IndexSpec::default()
    };
    let mut first = cluster.client(0).await;
    until(async || manage(&first, Some(Action::Create(unique.clone()))).await).await;
    let listed = async || manage(&first, None).await.unwrap().indexes.remove(0);
    let waiting = until(async || match listed().await {
        index if index.waiting_for == ["node-2"] => Ok(index),
        index => Err(index),
    })
    .await;
    assert!(waiting.checking && !waiting.ready);
    assert_eq!(waiting.awaited[0].reason, "UNREACHABLE");
    let awaited = awaited_for_weak_writes(&cluster).await;
    assert!(awaited.iter().any(|it| it == "node-2"), "{awaited:?}");

    cluster.restart(2).await;
    let checked = until(async || match listed().await {
        index if index.checking => Err(index),
        index => Ok(index),
    })
    .await;
    // The strong write may have taken effect, but only before the check.
    let strong = first.get("strong", Level::Strong, &[]).await.unwrap();
    let duplicates = 1 + u64::from(strong.as_deref() == Some("taken"));
    assert_eq!((checked.ready, checked.duplicates), (false, duplicates));
    until(async || match awaited_for_weak_writes(&cluster).await {
        awaited if awaited.is_empty() => Ok(()),
        awaited => Err(awaited),
    })
    .await;
    cluster.stop_all().await;
}
