//! Tests that a request without options is as safe as its keyspace, and changes only what it names.

use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body;
use serde_json::{Value, json};

use super::*;
use crate::failure::Failure;
use crate::json::Messages;
use crate::service::request::serve::{RequestContext, header_of};

const TOPOLOGY: &str = r#"
cluster_id = "defaults"
epoch = 1
regions = [{ name = "here", nodes = [{ name = "only", peer_address = "a:1", client_address = "a:2" }] }]
keyspaces = [
  { name = "plain", type = "register", shards = 1 },
  { name = "sets", type = "set", shards = 1 },
  { name = "seats", type = "quota", shards = 1 },
  { name = "near", type = "register", shards = 1, quorum = "region" },
  { name = "loose", type = "register", shards = 1, default_level = "eventual" },
  { name = "brief", type = "register", shards = 1, ttl = "30d" },
]"#;

async fn start() -> Running {
    let node = run(TOPOLOGY).await;
    node.service.driver.format(crate::format::CURRENT);
    node
}

/// Sends the request with this name, such as `Get`.
async fn send(node: &Running, call: &str, mut request: Value) -> Result<Reply, Failure> {
    request["options"]["deadline_ms"] = 60_000.into();
    let (messages, name) = (Messages::new().unwrap(), format!("{call}Request"));
    let body = match call {
        "Get" => Body::Get(messages.read(&name, request).unwrap()),
        "Put" => Body::Put(messages.read(&name, request).unwrap()),
        "Scan" => Body::Scan(messages.read(&name, request).unwrap()),
        "Update" => Body::Update(messages.read(&name, request).unwrap()),
        "Atomic" => Body::Atomic(messages.read(&name, request).unwrap()),
        "Members" => Body::Members(messages.read(&name, request).unwrap()),
        "Overlap" => Body::Overlap(messages.read(&name, request).unwrap()),
        "Transact" => Body::Transact(messages.read(&name, request).unwrap()),
        _ => panic!("unknown call {call}"),
    };
    let shown = anybody();
    let served = node
        .service
        .serve(body, RequestContext::alone(&shown, None));
    served.await
}

async fn level_of(node: &Running, call: &str, request: Value) -> Level {
    let mut reply = send(node, call, request).await.unwrap();
    header_of(&mut reply).unwrap().level()
}

async fn row(node: &Running, keyspace: &str, sort: &str) -> v1::GetReply {
    let request = json!({"keyspace": keyspace, "key": "a", "sort": sort});
    match send(node, "Get", request).await.unwrap() {
        Reply::Get(row) => row,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_request_without_a_level_runs_at_the_level_of_its_keyspace() {
    let node = start().await;
    for (keyspace, level) in [
        ("plain", Level::Strong),
        ("near", Level::Regional),
        ("loose", Level::Eventual),
    ] {
        let changes = json!([{"sort": "x", "put": "1"}, {"sort": "y", "delete": true}]);
        for (call, request) in [
            (
                "Put",
                json!({"keyspace": keyspace, "key": "a", "sort": "y", "value": "v"}),
            ),
            (
                "Atomic",
                json!({"keyspace": keyspace, "key": "a", "changes": changes}),
            ),
            ("Get", json!({"keyspace": keyspace, "key": "a"})),
            ("Scan", json!({"keyspace": keyspace, "key": "a"})),
            ("Scan", json!({"keyspace": keyspace})),
        ] {
            assert_eq!(
                level_of(&node, call, request).await,
                level,
                "{call} in {keyspace}"
            );
        }
        assert!(row(&node, keyspace, "x").await.found);
        assert!(!row(&node, keyspace, "y").await.found);
    }
    let members = json!({"keyspace": "sets", "key": "a"});
    assert_eq!(level_of(&node, "Members", members).await, Level::Strong);
    let supply = json!({"keyspace": "seats", "key": "a", "increment": 5});
    assert_eq!(level_of(&node, "Update", supply).await, Level::Session);
}

#[tokio::test]
async fn a_call_that_cannot_run_at_the_level_of_its_keyspace_must_name_a_level() {
    let node = start().await;
    let mut atomic = json!({"keyspace": "sets", "key": "a", "changes": [{"add": "x"}]});
    let overlap = json!({"keyspace": "sets", "key": "a", "other_key": "b"});
    for (call, request) in [("Atomic", atomic.clone()), ("Overlap", overlap)] {
        let error = send(&node, call, request).await.unwrap_err();
        assert_eq!(error.reason, "LEVEL_NOT_SUPPORTED", "{call}");
    }
    atomic["options"] = json!({"level": "session"});
    assert_eq!(level_of(&node, "Atomic", atomic).await, Level::Session);
}

#[tokio::test]
async fn a_request_that_is_regional_by_default_stays_in_its_home_region() {
    let node = start().await;
    let get = |keyspace, home| json!({"keyspace": keyspace, "key": "a", "options": {"home_region": home}});
    let error = send(&node, "Get", get("near", "there")).await.unwrap_err();
    assert_eq!(error.reason, "NOT_HERE");
    assert_eq!(error.field, "options.home_region");
    assert_eq!(
        level_of(&node, "Get", get("near", "here")).await,
        Level::Regional
    );
    assert_eq!(
        level_of(&node, "Get", get("plain", "there")).await,
        Level::Strong
    );
}

#[tokio::test]
async fn a_write_that_is_strong_by_default_does_not_ignore_ack_regions() {
    let other = r#"{ name = "there", nodes = [{ name = "far", peer_address = "b:1", client_address = "b:2" }] }"#;
    let third = other
        .replace("there", "beyond")
        .replace("far", "farther")
        .replace("b:", "c:");
    let node = run(&TOPOLOGY.replace("}] }]", &format!("}}] }}, {other}, {third}]"))).await;
    let put = json!({"keyspace": "plain", "key": "a", "value": "v", "options": {"ack_regions": 2}});
    let error = send(&node, "Put", put).await.unwrap_err();
    assert_eq!(error.reason, "INVALID");
    assert!(
        error.message.contains("waits for 2 of"),
        "{}",
        error.message
    );
}

#[tokio::test]
async fn an_addition_keeps_the_expiry_unless_it_names_a_time_to_live() {
    let node = start().await;
    for keyspace in ["plain", "brief"] {
        let put = json!({"keyspace": keyspace, "key": "a", "value": "1", "ttl_ms": 600_000});
        send(&node, "Put", put).await.unwrap();
        let expiry = row(&node, keyspace, "").await.expires_at_ms;
        let add = |ttl_ms| json!({"items": [{"keyspace": keyspace, "key": "a", "add": 1, "ttl_ms": ttl_ms}]});

        send(&node, "Transact", add(0)).await.unwrap();
        let added = row(&node, keyspace, "").await;
        assert_eq!(added.content, Some(Content::Value("2".into())));
        assert_eq!(added.expires_at_ms, expiry, "{keyspace}");

        send(&node, "Transact", add(7_200_000)).await.unwrap();
        assert!(row(&node, keyspace, "").await.expires_at_ms > expiry + 3_600_000);
    }
}
