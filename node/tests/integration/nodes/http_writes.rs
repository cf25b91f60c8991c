//! Strong writes over HTTP: retries with request IDs, fencing numbers (which rise with every strong write to a row), and the value that a
//! failed condition reports.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use hansa_node::store::Engine;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::nodes::support::{Cluster, KEYSPACE, PATIENCE, until};

fn start(nodes: usize) -> Cluster {
    Cluster::start_with(nodes, Engine::Fjall, |all| {
        for settings in all {
            settings.metrics_listen = Some("127.0.0.1:0".parse().unwrap());
        }
    })
}

async fn post(cluster: &Cluster, node: usize, call: &str, body: &Value) -> (u16, Value) {
    let address = cluster.settings(node).metrics_listen.unwrap();
    let body = body.to_string();
    let request = format!(
        "POST /v1/kv/{call} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\n\
         content-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).await.unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap())
}

/// Resends the identical request after temporary errors, and returns the reply, which must have this status.
async fn send(cluster: &Cluster, node: usize, call: &str, body: &Value, expected: u16) -> Value {
    let began = Instant::now();
    loop {
        let (status, reply) = post(cluster, node, call, body).await;
        if !matches!(status, 429 | 503 | 504) || began.elapsed() > PATIENCE {
            assert_eq!(status, expected, "{call} {body}: {reply}");
            return reply;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Fetches a request ID from this node and adds it to a write, as `docs/build/http.md` tells clients to do.
async fn with_id(cluster: &Cluster, node: usize, level: &str, mut body: Value) -> Value {
    let id = send(cluster, node, "request_id", &json!({}), 200).await;
    body["options"] = json!({"level": level, "request_id": id, "deadline_ms": 30_000});
    body
}

/// Makes 20 strong increments at once. Returns each request with the total in its reply.
async fn increments(cluster: &Cluster, node: usize) -> Vec<(Value, Value)> {
    let one = |_| async move {
        let body = json!({"keyspace": "counter", "key": "k", "increment": 1});
        let body = with_id(cluster, node, "strong", body).await;
        let total = send(cluster, node, "update", &body, 200).await["total"].take();
        (body, total)
    };
    join_all((0..20).map(one)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_ids_count_concurrent_writes_once_across_a_failover() {
    let mut cluster = start(3);
    for node in 0..3 {
        let mut client = cluster.client(node).await;
        client.put_when_there_is_a_quorum("ready", "yes").await;
    }
    let before = increments(&cluster, 0).await;
    cluster.stop(0).await;
    // Resend every request to another node, as if its reply had been lost.
    for (body, total) in &before {
        assert_eq!(
            &send(&cluster, 1, "update", body, 200).await["total"],
            total
        );
    }
    increments(&cluster, 1).await;
    let get = json!({"keyspace": "counter", "key": "k", "options": {"level": "strong"}});
    assert_eq!(send(&cluster, 2, "get", &get, 200).await["total"], "40");

    // A new eventual write does not depend on the failed node.
    let visit = json!({"keyspace": "counter", "key": "visits", "increment": 1});
    let visit = with_id(&cluster, 1, "eventual", visit).await;
    for _ in 0..2 {
        assert_eq!(send(&cluster, 1, "update", &visit, 200).await["total"], "1");
    }

    // Both remaining nodes must reject each malformed ID. That includes an ID whose clock value names an unknown node as its issuer: if
    // each node treated the ID as its own, both could apply the write.
    let issued = &visit["options"]["request_id"]["issued_hlc"];
    let issued: u64 = issued.as_str().unwrap().parse().unwrap();
    let malformed = [
        json!({}),
        json!({"session": "7", "seq": 1}),
        json!({"session": "0", "seq": 1, "issued_hlc": issued}),
        json!({"session": "7", "issued_hlc": issued}),
        json!({"session": "seven", "seq": 1, "issued_hlc": issued}),
        json!({"session": "7", "seq": 1, "issued_hlc": 1}),
        json!({"session": "7", "seq": 1, "issued_hlc": issued >> 16}),
        json!({"session": "7", "seq": 1, "issued_hlc": issued | 1023}),
        json!("7-1"),
    ];
    for id in malformed {
        let body = json!({"keyspace": "counter", "key": "never", "increment": 1, "options": {"request_id": id}});
        for node in [1, 2] {
            let error = send(&cluster, node, "update", &body, 400).await;
            assert_eq!(
                (&error["reason"], &error["applied"]),
                (&json!("INVALID"), &json!("no"))
            );
        }
    }
    cluster.stop_all().await;
}

fn fence(number: &Value) -> u64 {
    number.as_str().unwrap().parse().unwrap()
}

/// Makes a strong call on the key `k`. `body` has the other fields, and may name another keyspace.
async fn strong(cluster: &Cluster, call: &str, mut body: Value, expected: u16) -> Value {
    body["key"] = "k".into();
    if body["keyspace"].is_null() {
        body["keyspace"] = KEYSPACE.into();
    }
    match call {
        "get" => body["options"] = json!({"level": "strong"}),
        _ => body = with_id(cluster, 0, "strong", body).await,
    }
    send(cluster, 0, call, &body, expected).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fencing_numbers_rise_and_failed_conditions_report_the_current_value() {
    let mut cluster = start(1);
    let node = &cluster;
    let cas = "compare_and_set";
    assert_eq!(strong(node, "put", json!({}), 400).await["field"], "value");
    let absent = strong(node, cas, json!({"expect_value": "a", "value": "b"}), 409).await;
    assert_eq!(absent["current"]["found"], false);

    let put = strong(node, "put", json!({"value": ""}), 200).await;
    let swapped = strong(node, cas, json!({"expect_value": "", "value": "a"}), 200).await;
    let number = &swapped["header"]["fence"];
    let got = strong(node, "get", json!({}), 200).await;
    assert_eq!(&got["header"]["fence"], number);
    let keys = json!([{"key": "k"}, {"key": "absent"}]);
    let batch = json!({"keyspace": KEYSPACE, "keys": keys, "options": {"level": "strong"}});
    let rows = send(node, 0, "batch_get", &batch, 200).await["rows"].take();
    assert_eq!((&rows[0]["fence"], fence(&rows[1]["fence"])), (number, 0));
    let weak = json!({"keyspace": KEYSPACE, "key": "k", "options": {"level": "eventual"}});
    assert_eq!(
        send(node, 0, "get", &weak, 200).await["header"]["fence"],
        "0"
    );

    let failed = strong(node, cas, json!({"expect_absent": true, "value": "b"}), 409).await;
    assert_eq!(failed["current"], rows[0]);
    let next = json!({"expect_etag": failed["current"]["etag"], "value": "b", "ttl_ms": 1000});
    let leased = strong(node, cas, next, 200).await;
    until(async || {
        let row = strong(node, "get", json!({}), 200).await;
        if row["found"] == true {
            Err(row)
        } else {
            Ok(())
        }
    })
    .await;
    let after_expiry = strong(node, cas, json!({"expect_absent": true, "value": "c"}), 200).await;
    let deleted = strong(node, "delete", json!({}), 200).await;
    assert_eq!(
        strong(node, "get", json!({}), 200).await["header"]["fence"],
        "0"
    );
    let after_delete = strong(node, "put", json!({"value": "d"}), 200).await;
    let writes = [put, swapped, leased, after_expiry, deleted, after_delete];
    let numbers = writes.map(|it| fence(&it["header"]["fence"]));
    assert!(
        numbers[0] > 0 && numbers.is_sorted_by(|a, b| a < b),
        "{numbers:?}"
    );

    for value in ["x", "y"] {
        strong(
            node,
            "put",
            json!({"keyspace": "multi", "value": value}),
            200,
        )
        .await;
    }
    let failed = strong(
        node,
        cas,
        json!({"keyspace": "multi", "expect_absent": true}),
        409,
    )
    .await;
    assert_eq!(failed["current"]["siblings"]["values"], json!(["x", "y"]));
    let field = json!({"register": "town"});
    let put = json!({"keyspace": "map", "field": field, "value": "Lyon"});
    let put = strong(node, "put", put, 200).await;
    let absent = json!({"keyspace": "map", "field": field, "expect_absent": true});
    let current = strong(node, cas, absent, 409).await["current"].take();
    assert_eq!(current["value"], "Lyon");
    assert_eq!(current["fence"], put["header"]["fence"]);
    cluster.stop_all().await;
}
