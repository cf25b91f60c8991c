//! Tests of the options `require_json` and `require_types`, and of a verification's search for duplicates and omitted rows.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::index::owner_range;
use hansa_consistency::key::{Row, ShardId};
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::request::{Command, Level, Request};
use serde_json::{Value, json};

use super::indexes::call;
use super::{ALONE, Running, Who, run};

/// More shards than one page scans.
const SHARDS: u16 = 5;

const ADA: &str = r#"{"email":"ada"}"#;
const NAN: &str = r#"{"email":"ada","score":NaN}"#;

async fn start() -> Running {
    let users = "[[keyspaces]]\nname = \"users\"\ntype = \"register\"\nmixing = \"strong_only\"";
    let node = run(&format!("{ALONE}\n{users}\nshards = {SHARDS}\n")).await;
    node.allow_indexes();
    node
}

fn spec(source: &str, unique: bool, require_json: bool) -> Value {
    json!({"match": [{"source": source, "type": "string"}], "unique": unique, "require_json": require_json})
}

async fn put(node: &Running, key: &str, value: &str) -> Result<(), &'static str> {
    let put = json!({"keyspace": "users", "key": key, "value": value});
    call(node, "put", &put).await.map(drop)
}

/// Returns the duplicates, the rows that are not JSON, and the sampled keys.
async fn verify(node: &Running, name: &str) -> (u64, u64, Vec<Value>) {
    search(node, name, "invalid_json").await
}

/// Like [`verify`], for the rows that the field `kind` of a verification counts.
async fn search(node: &Running, name: &str, kind: &str) -> (u64, u64, Vec<Value>) {
    let mut request = json!({"keyspace": "users", "name": name, "verify": true});
    let mut found = (0, 0, Vec::new());
    loop {
        let reply = call(node, "indexes", &request).await.unwrap();
        let page = &reply["verification"];
        let count = |field: &str| page[field].as_str().unwrap().parse::<u64>().unwrap();
        assert_eq!(page["error"], "");
        found.0 += count("duplicates");
        found.1 += count(kind);
        let keys = page[format!("{kind}_keys")].as_array().unwrap();
        found.2.extend_from_slice(keys);
        if reply["next_page_token"] == "" {
            return found;
        }
        request["page_token"] = reply["next_page_token"].clone();
    }
}

/// The owner rows that have a value.
async fn owner_rows(node: &Running) -> Vec<Row> {
    let keyspace = node.service.names().keyspace("users").unwrap().0;
    let (view, mut rows) = (
        node.service.driver.durable_view().await.unwrap(),
        Vec::new(),
    );
    let mut visit = |key: &[u8], stored: Bytes| {
        let record = Record::from_record(&stored).unwrap();
        if record.state.is_found(Hlc::ZERO) {
            rows.extend(Row::from_bytes(Bytes::copy_from_slice(key)));
        }
        ControlFlow::Continue(())
    };
    for index in 0..SHARDS {
        let range = owner_range(ShardId { keyspace, index }, 0..u32::MAX);
        view.scan(Family::Data, &range.start, Some(&range.end), &mut visit)
            .unwrap();
    }
    rows
}

/// Deletes the only owner row, so that the index no longer protects its value.
async fn lose_owner_row(node: &Running) {
    node.until(async || owner_rows(node).await.len() == 1).await;
    let delete = Command::Delete(owner_rows(node).await.remove(0));
    let deadline = node.service.driver.monotonic() + Duration::from_secs(20);
    let request = Request::new(delete, Level::Strong, deadline);
    node.service.driver.submit(request).await.unwrap();
    node.until(async || owner_rows(node).await.is_empty()).await;
}

#[tokio::test]
async fn verification_restores_an_owner_row_and_finds_a_duplicate_in_a_ready_index() {
    let node = start().await;
    let email = spec("/email", true, false);
    node.create_index("users", "email", email).await;
    put(&node, "a", ADA).await.unwrap();

    lose_owner_row(&node).await;
    assert_eq!(verify(&node, "email").await.0, 0);
    assert_eq!(put(&node, "b", ADA).await, Err("NOT_UNIQUE"));

    lose_owner_row(&node).await;
    put(&node, "b", ADA).await.unwrap();
    assert_eq!(node.listed_index("users", "email").await["ready"], true);
    assert_eq!(verify(&node, "email").await.0, 1);
    assert_eq!(node.listed_index("users", "email").await["ready"], false);
    node.until(async || node.listed_index("users", "email").await["duplicates"] == "1")
        .await;
}

#[tokio::test]
async fn a_unique_index_rejects_invalid_json_and_verification_counts_earlier_rows() {
    let node = start().await;
    let create = async |spec: Value| {
        let request = json!({"keyspace": "users", "name": "email", "create": spec});
        let reply = call(&node, "indexes", &request).await;
        reply.map(|it| it["changed"] == true)
    };
    assert_eq!(create(spec("/email", false, true)).await, Err("INVALID"));
    assert_eq!(create(spec("value", true, true)).await, Err("INVALID"));
    put(&node, "a", ADA).await.unwrap();
    put(&node, "b", NAN).await.unwrap();
    for (name, unique) in [("email", true), ("plain", false)] {
        let email = spec("/email", unique, false);
        node.create_index("users", name, email).await;
    }

    // The option states the default.
    assert_eq!(create(spec("/email", true, true)).await, Ok(false));
    assert_eq!(put(&node, "c", NAN).await, Err("INVALID"));
    for name in ["email", "plain"] {
        assert_eq!(verify(&node, name).await, (0, 1, vec![json!("b")]));
    }
}

#[tokio::test]
async fn a_wrong_type_is_rejected_and_an_earlier_one_is_reported_until_it_is_corrected() {
    const NUMBER: &str = r#"{"email":4711}"#;
    let node = start().await;
    let is_reported = async || {
        let warnings = node.service.status_reply(&Who::Anybody).index_warnings;
        warnings
            .iter()
            .any(|it| it.contains("hansa index verify users email"))
    };
    let correct = async || {
        put(&node, "a", ADA).await.unwrap();
        assert_eq!(search(&node, "email", "wrong_type").await, (0, 0, vec![]));
        assert!(!is_reported().await);
    };

    put(&node, "a", NUMBER).await.unwrap();
    for (name, unique) in [("email", true), ("plain", false)] {
        node.create_index("users", name, spec("/email", unique, false))
            .await;
    }
    node.until(is_reported).await;
    assert_eq!(put(&node, "b", NUMBER).await, Err("INVALID"));
    for name in ["email", "plain"] {
        assert_eq!(
            search(&node, name, "wrong_type").await,
            (0, 1, vec![json!("a")])
        );
    }
    assert!(is_reported().await);

    let create = async |name: &str, unique| {
        let mut strict = spec("/email", unique, false);
        strict["require_types"] = true.into();
        let request = json!({"keyspace": "users", "name": name, "create": strict});
        call(&node, "indexes", &request)
            .await
            .map(|it| it["changed"] == true)
    };
    assert_eq!(create("plain", false).await, Err("INVALID"));
    assert_eq!(create("email", true).await, Ok(false));
    correct().await;
    put(&node, "b", r#"{"email":null}"#).await.unwrap();
    assert!(!is_reported().await);
}
