//! Checks that replication traffic depends on the differences between replicas, not on the amount of data.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use hansa_node::store::Engine;
use hansa_proto::v1::{self, Level};
use hansa_test_support::{eventually, until};

use crate::nodes::support::{Client, Cluster, KEYSPACE};

/// The number of keys that every region holds.
const KEYS: usize = 2_000;

/// The number of keys that change while a region is down.
const CHANGED: usize = 10;

/// The number of clients that write the keys. Concurrent writes share their syncs and peer messages.
const WRITERS: usize = 16;

/// Bytes of a value.
const VALUE: usize = 1024;

/// The most bytes that a returning region may receive, for the changed entries and the startup messages. This is a
/// twentieth of the data.
const BACK_BYTES_MAX: u64 = (KEYS * VALUE / 20) as u64;

/// Bytes of messages that the third region received since its start.
async fn received(cluster: &Cluster) -> u64 {
    let labels = "direction=\"received\"";
    cluster.counter(2, "hansa_peer_bytes_total", labels).await
}

/// Writes a value under each key, through the first region.
async fn put_each(cluster: &Cluster, keys: impl Iterator<Item = &String>, value: &str) {
    let mut client = cluster.client(0).await;
    for key in keys {
        client.put(key, value, Level::Eventual).await.unwrap();
    }
}

/// Scans the keyspace at level eventual, and returns the keys that have this value.
async fn keys_with_value(client: &mut Client, value: &str) -> BTreeSet<String> {
    let wanted = Some(v1::scan_row::Content::Value(value.to_owned().into()));
    let mut request = v1::ScanRequest {
        keyspace: KEYSPACE.to_owned(),
        ..v1::ScanRequest::default()
    };
    let mut keys = BTreeSet::new();
    loop {
        let page = client.kv.scan(request.clone()).await.unwrap().into_inner();
        let rows = page.rows.iter().filter(|it| it.content == wanted);
        keys.extend(rows.map(|it| String::from_utf8(it.key.to_vec()).unwrap()));
        if page.next_page_token.is_empty() {
            return keys;
        }
        request.page_token = page.next_page_token;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_region_receives_only_the_changes_that_it_missed() {
    let mut cluster = Cluster::start_with(3, Engine::Fjall, |settings| {
        settings[2].metrics_listen = Some("127.0.0.1:0".parse().unwrap());
    });
    let mut client = cluster.client(0).await;
    let value = "x".repeat(VALUE);
    let keys: BTreeSet<String> = (0..KEYS).map(|key| format!("key {key}")).collect();
    let share = |first: usize| keys.iter().skip(first).step_by(WRITERS);
    join_all((0..WRITERS).map(|first| put_each(&cluster, share(first), &value))).await;
    let mut away = cluster.client(2).await;
    away.wait_for_value(keys.last().unwrap(), &value).await;
    // A session token would not show that the keys have arrived, because the node may forward the read.
    until("all keys in the third region", async || {
        keys_with_value(&mut away, &value).await == keys
    })
    .await;
    let loaded = received(&cluster).await;
    assert!(
        loaded > (KEYS * VALUE) as u64,
        "the counter counts: {loaded}"
    );

    cluster.stop(2).await;
    for key in 0..CHANGED {
        let key = format!("key {}", key * KEYS / CHANGED);
        client.put(&key, "changed", Level::Eventual).await.unwrap();
    }
    cluster.restart(2).await;
    let mut back = cluster.client(2).await;
    for key in 0..CHANGED {
        let key = format!("key {}", key * KEYS / CHANGED);
        back.wait_for_value(&key, "changed").await;
    }
    let received = received(&cluster).await;
    assert!(
        received < BACK_BYTES_MAX,
        "{received} bytes for {CHANGED} changed keys"
    );
    cluster.stop_all().await;
}

/// Writes one key at level strong with an optional request ID, and retries until the write succeeds. Returns the reply's header.
async fn put_strong(client: &mut Client, request_id: Option<v1::RequestId>) -> v1::ReplyHeader {
    let request = v1::PutRequest {
        keyspace: KEYSPACE.to_owned(),
        key: "hot".into(),
        value: "value".into(),
        options: Some(v1::RequestOptions {
            level: Level::Strong.into(),
            request_id,
            ..v1::RequestOptions::default()
        }),
        ..v1::PutRequest::default()
    };
    let reply = eventually(async || {
        let result = client.kv.put(request.clone()).await;
        result.map_err(|status| format!("{status:?}"))
    });
    reply.await.into_inner().header.unwrap()
}

/// A row stores the IDs of recent requests to detect retries. Earlier puts leave about 7 kB of them in this test's row.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_strong_put_sends_only_the_changed_request_ids_of_its_row() {
    let mut cluster = Cluster::start_with(2, Engine::Memory, |settings| {
        settings[0].metrics_listen = Some("127.0.0.1:0".parse().unwrap());
    });
    let mut client = cluster.client(0).await;
    let issued_hlc = put_strong(&mut client, None).await.server_hlc;
    let id = |session| {
        Some(v1::RequestId {
            session,
            seq: 1,
            issued_hlc,
            ..v1::RequestId::default()
        })
    };
    let first = put_strong(&mut client, id(1)).await;
    for session in 2..120 {
        put_strong(&mut client, id(session)).await;
    }
    // Take the lowest of five measurements, because background messages can add to any single one.
    let mut least = u64::MAX;
    for session in 120..125 {
        let sent = || cluster.counter(0, "hansa_peer_bytes_total", "direction=\"sent\"");
        let before = sent().await;
        put_strong(&mut client, id(session)).await;
        least = least.min(sent().await - before);
    }
    let retry = put_strong(&mut cluster.client(1).await, id(1)).await;
    assert_eq!(retry.fence, first.fence);
    assert!(least < 2500, "{least} bytes");
    cluster.stop_all().await;
}
