//! Tests of the definitions of indexes, and of their entries in a node's store.

use std::collections::BTreeMap;

use hansa_node::store::Engine;
use hansa_proto::v1::indexes_request::Action;
use hansa_proto::v1::{self, Level};
use tonic::{Code, Status};

use super::files::{damage_value, text};
use super::support::{Client, Cluster, KEYSPACE, until};

const NAME: &str = "sorted";

/// Creates an index with one `order` field of type string.
pub(super) fn create(source: &str) -> Option<Action> {
    Some(Action::Create(v1::IndexSpec {
        order: vec![v1::IndexField {
            source: source.to_owned(),
            r#type: "string".to_owned(),
        }],
        ..v1::IndexSpec::default()
    }))
}

fn request(action: Option<Action>) -> v1::IndexesRequest {
    v1::IndexesRequest {
        keyspace: KEYSPACE.to_owned(),
        name: NAME.to_owned(),
        action,
        ..v1::IndexesRequest::default()
    }
}

pub(super) async fn manage(
    client: &Client,
    action: Option<Action>,
) -> Result<v1::IndexesReply, Status> {
    let reply = client.kv.clone().indexes(request(action)).await;
    reply.map(tonic::Response::into_inner)
}

/// The number of rows in the first page of the index.
pub(super) async fn query(client: &Client, level: Level) -> Result<usize, Status> {
    let request = v1::QueryIndexRequest {
        keyspace: KEYSPACE.to_owned(),
        index: NAME.to_owned(),
        options: Some(v1::RequestOptions {
            level: level.into(),
            ..v1::RequestOptions::default()
        }),
        ..v1::QueryIndexRequest::default()
    };
    let reply = client.kv.clone().query_index(request).await?;
    Ok(reply.into_inner().rows.len())
}

/// Verifies all pages. Returns the rows, entries and error of each node.
async fn verify(client: &Client) -> Result<Vec<(u64, u64, String)>, Status> {
    let mut request = request(Some(Action::Verify(true)));
    let mut nodes = BTreeMap::<String, (u64, u64, String)>::new();
    loop {
        let reply = client.kv.clone().indexes(request.clone()).await?;
        let reply = reply.into_inner();
        let page = reply.verification.unwrap();
        assert_eq!((page.missing, page.stale), (0, 0));
        let sum = nodes.entry(page.node).or_default();
        *sum = (sum.0 + page.rows, sum.1 + page.entries, page.error);
        if reply.next_page_token.is_empty() {
            return Ok(nodes.into_values().collect());
        }
        assert!(reply.next_page_token.len() <= 17, "a token has no key");
        request.page_token = reply.next_page_token;
    }
}

/// Waits until each of the `nodes` has verified this many rows and entries.
async fn until_verified(client: &Client, nodes: usize, rows: u64) {
    until(async || match verify(client).await {
        Ok(found) if found == vec![(rows, rows, String::new()); nodes] => Ok(()),
        other => Err(other),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_reaches_all_nodes_and_survives_a_change_of_levels_and_a_lost_disk() {
    let mut cluster = Cluster::start(3, Engine::Fjall);
    let (mut first, second) = (cluster.client(0).await, cluster.client(1).await);
    for value in [r#"{"a":"x"}"#, r#"{"a":"y"}"#, r#"{"a":1}"#, "{"] {
        first.put_when_there_is_a_quorum(value, value).await;
    }
    until(async || manage(&first, create("/a")).await).await;
    match query(&first, Level::Eventual).await {
        Ok(rows) => assert_eq!(rows, 2),
        Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status:?}"),
    }
    let set_level = v1::SetDefaultLevelRequest {
        keyspace: KEYSPACE.to_owned(),
        level: "session".to_owned(),
        if_version: Some(0),
    };
    first.admin.set_default_level(set_level).await.unwrap();
    assert!(!manage(&first, create("/a")).await.unwrap().changed);
    let conflict = manage(&first, create("/b")).await.unwrap_err();
    assert_eq!(conflict.code(), Code::AlreadyExists);
    until(async || {
        let listed = manage(&second, None).await.unwrap_or_default().indexes;
        let is_complete = |it: &v1::IndexNode| it.complete_shards == 4;
        match &listed[..] {
            [it] if it.ready && it.nodes.len() == 3 && it.nodes.iter().all(is_complete) => Ok(()),
            _ => Err(listed),
        }
    })
    .await;

    cluster.stop(2).await;
    assert_eq!(verify(&first).await.unwrap()[2].2, "UNREACHABLE");
    std::fs::remove_dir_all(cluster.store_path(2)).unwrap();
    cluster.restart(2).await;
    until_verified(&second, 3, 2).await;

    let drop = || Some(Action::Drop(true));
    assert!(manage(&first, drop()).await.unwrap().changed);
    assert!(!manage(&first, drop()).await.unwrap().changed);
    let dropped = query(&first, Level::Eventual).await.unwrap_err();
    assert_eq!(dropped.code(), Code::NotFound);
    let topology = first
        .admin
        .topology(v1::TopologyRequest::default())
        .await
        .unwrap();
    assert_eq!(topology.into_inner().default_levels_version, 1);
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_replica_rebuilds_the_entries_of_a_damaged_table() {
    let mut cluster = Cluster::start(1, Engine::Fjall);
    let mut client = cluster.client(0).await;
    let field = |row: u64| format!("{row:02}{}", text(&row.to_string(), 1000));
    for row in 0..60 {
        // Escape every character, so that only the entry contains the field's text.
        let escapes = field(row).into_bytes().into_iter();
        let escaped: Vec<String> = escapes.map(|it| format!("\\u{it:04x}")).collect();
        let value = format!(r#"{{"a":"{}"}}"#, escaped.concat());
        client
            .put_when_there_is_a_quorum(&row.to_string(), &value)
            .await;
    }
    until(async || manage(&client, create("/a")).await).await;
    until_verified(&client, 1, 60).await;
    client.compact().await;
    cluster.stop(0).await;
    let tables = cluster.store_path(0).join("current/db/keyspaces/2");
    assert!(damage_value(&tables, &field(30)) > 0);
    cluster.restart(0).await;

    let mut client = cluster.client(0).await;
    until_verified(&client, 1, 60).await;
    assert_eq!(query(&client, Level::Eventual).await.unwrap(), 60);
    let status = client.admin.status(v1::StatusRequest {}).await.unwrap();
    assert_eq!(status.into_inner().damage, "");
    cluster.stop_all().await;
}
