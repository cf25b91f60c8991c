//! Tests of batch writes with limits, retries, grants, encryption and unique indexes. `http/tests/conformance.txt` covers the kinds of
//! items, and `fields.rs` covers hidden fields.

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::{Value, json};

use super::indexes::call;
use super::*;
use crate::access::rules::Rules;

const MORE_KEYSPACES: &str = r#"
[[keyspaces]]
name = "people"
type = "keys"
[[keyspaces]]
name = "de"
type = "register"
part_of = "profiles"
prefix = "de/"
encrypted_by = "people"
[[keyspaces]]
name = "seats"
type = "quota"
"#;

const UNREACHABLE_REGION: &str = r#"
[[regions]]
name = "there"
nodes = [{ name = "other", peer_address = "127.0.0.1:3", client_address = "127.0.0.1:4" }]
"#;

async fn start() -> Running {
    run(&format!("{ALONE}{MORE_KEYSPACES}")).await
}

/// Returns `ok` or the error reason for each item, or else the reason of the call's error.
async fn outcomes(node: &Running, keyspace: &str, items: Value) -> Result<String, &'static str> {
    let reply = call(
        node,
        "batch_write",
        &json!({"keyspace": keyspace, "items": items}),
    )
    .await?;
    let results = reply["results"].as_array().unwrap().iter();
    let reasons: Vec<_> = results
        .map(|it| it["error"]["reason"].as_str().unwrap_or("ok"))
        .collect();
    Ok(reasons.join(" "))
}

async fn read(node: &Running, keyspace: &str, key: &str) -> Value {
    call(node, "get", &json!({"keyspace": keyspace, "key": key}))
        .await
        .unwrap()
}

fn puts(key: usize, count: usize, value_bytes: usize) -> v1::BatchWriteRequest {
    let put = v1::batch_write_item::Change::Put(vec![7; value_bytes].into());
    let item = |sort: usize| v1::BatchWriteItem {
        key: key.to_string().into(),
        sort: sort.to_string().into(),
        change: Some(put.clone()),
        ..Default::default()
    };
    v1::BatchWriteRequest {
        keyspace: "profiles".to_owned(),
        items: (0..count).map(item).collect(),
        options: Some(RequestOptions {
            deadline_ms: 60_000,
            ..Default::default()
        }),
    }
}

#[tokio::test]
async fn batch_writes_that_exceed_the_mailbox_wait_for_each_other() {
    let node = run(ALONE).await;
    let kv = node.kv().await;
    let batches = (0..7).map(|key| {
        let mut kv = kv.clone();
        async move { kv.batch_write(puts(key, 1000, 1000)).await }
    });
    for reply in join_all(batches).await {
        let reply = reply.unwrap().into_inner();
        assert_eq!(reply.results.len(), 1000);
        assert_eq!(reply.results.iter().find(|it| it.error.is_some()), None);
        assert!(!reply.header.unwrap().session_token.is_empty());
    }
    let metrics = node.service.metrics.encode().unwrap();
    let mut lines = metrics.lines();
    let items = lines.find(|it| it.starts_with("hansa_batch_write_items_total"));
    assert!(items.unwrap().ends_with(r#"outcome="ok"} 7000"#));
}

#[tokio::test]
async fn batch_write_rejects_oversized_batches_and_items() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    for batch in [puts(0, 1001, 1), puts(0, 4, 1 << 20)] {
        let status = kv.batch_write(batch).await.unwrap_err();
        assert!(status.message().starts_with("items: "), "{status}");
    }
    let reply = kv.batch_write(puts(0, 1, (1 << 20) + 1)).await.unwrap();
    let error = reply.into_inner().results.remove(0).error.unwrap();
    assert_eq!(error.field, "items[0].put");
}

#[tokio::test]
async fn batch_write_applies_each_item_once_however_it_is_retried() {
    let node = start().await;
    for level in ["eventual", "strong"] {
        let id = node.service.new_request_id().unwrap();
        let id = json!({"session": id.session.to_string(), "seq": 1, "issued_hlc": id.issued_hlc.to_string()});
        let item = |amount: i64| json!({"key": level, "increment": amount});
        // The last item is invalid, so its result has its request ID.
        let mut batch = json!({"keyspace": "stock", "items": [item(1), item(10), item(100)]});
        batch["options"] = json!({"level": level, "request_id": id});
        batch["items"][2]["ttl_ms"] = 1000.into();
        call(&node, "batch_write", &batch).await.unwrap();
        let reply = call(&node, "batch_write", &batch).await.unwrap();
        assert_eq!(reply["results"][1]["error"], Value::Null);
        assert_eq!(read(&node, "stock", level).await["total"], "11");

        let session = &reply["results"][2]["request_session"];
        batch["items"] = json!([item(100)]);
        batch["items"][0]["request_session"] = session.clone();
        call(&node, "batch_write", &batch).await.unwrap();
        assert_eq!(read(&node, "stock", level).await["total"], "111");

        let mut single = json!({"keyspace": "stock", "key": level, "increment": 100, "options": batch["options"]});
        single["options"]["request_id"]["session"] = session.clone();
        call(&node, "update", &single).await.unwrap();
        assert_eq!(read(&node, "stock", level).await["total"], "111");
    }
}

/// Sends a batch as the SDKs do. A unary call with a request ID may be an unmarked retry, so its puts share no entry.
async fn write_on_pipe(node: &Running, batch: v1::BatchWriteRequest) -> v1::BatchWriteReply {
    let request = v1::PipeRequest {
        id: 1,
        body: Some(v1::pipe_request::Body::BatchWrite(batch)),
        ..v1::PipeRequest::default()
    };
    let replies = node.kv().await.pipe(tokio_stream::iter([request])).await;
    let mut replies = replies.unwrap().into_inner();
    loop {
        match replies.message().await.unwrap().unwrap().body.unwrap() {
            v1::pipe_reply::Body::Hello(_) => {}
            v1::pipe_reply::Body::BatchWrite(reply) => return reply,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn batch_write_logs_the_puts_to_one_shard_together_and_answers_their_retries() {
    let node = run(ALONE).await;
    node.service.driver.format(crate::format::CURRENT);
    assert!(node.service.driver.flush().await);
    let mut batch = puts(0, 3, 10);
    batch.options.as_mut().unwrap().request_id = Some(node.service.new_request_id().unwrap());
    let first = write_on_pipe(&node, batch.clone()).await;
    // An etag starts with the strong version and the timestamp of its write, and then names the log entry.
    assert_eq!(first.results.len(), 3);
    for pair in first.results.windows(2) {
        let (one, next) = (pair[0].etag.split_at(12), pair[1].etag.split_at(12));
        assert!(one.0 < next.0, "each put must have its own timestamp");
        assert_eq!(one.1, next.1);
    }

    let mut row = json!({"keyspace": "profiles", "key": "0", "sort": "2", "value": "newer"});
    call(&node, "put", &row).await.unwrap();
    let again = write_on_pipe(&node, batch).await;
    assert_eq!(again.results, first.results);
    row.as_object_mut().unwrap().remove("value");
    assert_eq!(call(&node, "get", &row).await.unwrap()["value"], "newer");
}

#[tokio::test]
async fn batch_write_checks_grants_and_the_rate_limit_for_each_item() {
    let node = start().await;
    let restrict = |more: &str| {
        let role = r#"roles.r = [{ may = ["put"], keyspace = "locks", prefix = "own/" }, { may = ["update"], keyspace = "seats" }]"#;
        let text = format!("{role}\nusers.anonymous.roles = [\"r\"]\n{more}");
        let mut rules: Rules = toml::from_str(&text).unwrap();
        rules.version = node.service.access().version().unwrap_or(0) + 1;
        node.service.access().take(&rules).unwrap();
    };
    restrict("");
    // An anonymous caller that lacks a grant is asked to authenticate.
    let denied = "UNAUTHENTICATED";
    let items = json!([
        {"key": "other/1", "put": "x"},
        {"key": "own/1", "put": "x"},
        {"key": "own/2", "delete": true},
        {"key": "own/3", "put": "x", "expect_absent": true},
    ]);
    assert_eq!(
        outcomes(&node, "profiles", items.clone()).await,
        Err(denied)
    );
    assert_eq!(
        outcomes(&node, "locks", items).await,
        Ok(format!("{denied} ok {denied} {denied}"))
    );

    let increment = json!({"key": "a", "increment": 1});
    let batch = json!({"keyspace": "seats", "items": [increment]});
    let result = &call(&node, "batch_write", &batch).await.unwrap()["results"][0];
    assert!(
        result["error"].is_null() && result["total"].is_null(),
        "{result}"
    );

    restrict("users.anonymous.rate = 2");
    let limited = outcomes(&node, "seats", vec![increment; 5].into())
        .await
        .unwrap();
    assert!(
        limited.starts_with("ok ok ") && limited.ends_with(" RATE_LIMITED"),
        "{limited}"
    );
}

#[tokio::test]
async fn batch_write_routes_and_encrypts_each_item() {
    let node = start().await;
    let items = json!([{"key": "fr/1", "put": "a"}, {"key": "de/1", "put": "b"}, {"key": "de/1", "sort": "s", "put": "c"}]);
    assert_eq!(
        outcomes(&node, "profiles", items.clone()).await.unwrap(),
        "ok ok ok"
    );
    assert_eq!(read(&node, "profiles", "fr/1").await["value"], "a");
    // This read would fail if the stored value were not encrypted.
    assert_eq!(read(&node, "de", "de/1").await["value"], "b");
    assert_eq!(
        outcomes(&node, "de", items.clone()).await.unwrap(),
        "INVALID ok ok"
    );
    assert_eq!(outcomes(&node, "people", items).await, Err("ACCESS_DENIED"));
}

#[tokio::test]
async fn batch_write_keeps_indexed_values_unique() {
    let node = start().await;
    node.allow_indexes();
    let spec = json!({"match": [{"source": "value", "type": "string"}], "unique": true});
    node.create_index("locks", "value", spec).await;
    let items = json!([{"key": "a", "put": "same"}, {"key": "b", "put": "same"}, {"key": "c", "put": "other"}]);
    let outcomes = outcomes(&node, "locks", items).await.unwrap();
    assert!(
        ["ok NOT_UNIQUE ok", "NOT_UNIQUE ok ok"].contains(&&*outcomes),
        "{outcomes}"
    );
}

#[tokio::test]
async fn isolated_node_returns_temporary_errors_for_whole_calls() {
    let node = run(&format!("{ALONE}{UNREACHABLE_REGION}")).await;
    let items =
        json!([{"key": "", "put": "invalid"}, {"key": "a", "put": "x"}, {"key": "b", "put": "x"}]);
    // After startup, writes wait for up to 1.5 s for the clock of the other region.
    let batch = json!({"keyspace": "locks", "items": items, "options": {"deadline_ms": 3000}});
    assert_eq!(
        call(&node, "batch_write", &batch).await,
        Err("QUORUM_UNREACHABLE")
    );
    // The keyspace may exist in a topology that this node has not received.
    let get = json!({"keyspace": "newer", "key": "a"});
    assert_eq!(call(&node, "get", &get).await, Err("NOT_HERE"));
}

#[tokio::test]
async fn batch_write_counts_the_items_of_an_abandoned_call() {
    let node = run(ALONE).await;
    let batch = json!({"keyspace": "stock", "items": [{"key": "a", "increment": 1}, {"key": "b", "increment": 1}]});
    // The first poll starts the batch's task, which cannot run before this thread yields.
    assert!(call(&node, "batch_write", &batch).now_or_never().is_none());
    let metrics = node.service.metrics.encode().unwrap();
    let items = metrics
        .lines()
        .find(|it| it.starts_with("hansa_batch_write_items_total"));
    assert!(items.unwrap().ends_with(r#"outcome="abandoned"} 2"#));
}
