//! Tests of retried writes under a unique index. The core's scripts cover retries in other regions.

use serde_json::json;

use super::indexes::call;
use super::*;

const USERS: &str = r#"
[[keyspaces]]
name = "users"
type = "register"
mixing = "strong_only"
shards = 1
"#;

#[tokio::test]
async fn a_retried_unique_write_returns_its_own_etag() {
    let node = run(&format!("{ALONE}{USERS}")).await;
    node.allow_indexes();
    let spec = json!({"match": [{"source": "/email", "type": "string"}], "unique": true});
    node.create_index("users", "email", spec).await;
    let mut kv = node.kv().await;
    let new_id = || {
        Some(RequestOptions {
            request_id: Some(node.service.new_request_id().unwrap()),
            ..Default::default()
        })
    };

    let put = v1::PutRequest {
        keyspace: "users".into(),
        key: "a".into(),
        value: r#"{"email":"x"}"#.into(),
        options: new_id(),
        ..Default::default()
    };
    let first = kv.put(put.clone()).await.unwrap().into_inner();
    let again = kv.put(put.clone()).await.unwrap().into_inner();
    assert_eq!(again.etag, first.etag);
    let fence = first.header.unwrap().fence;
    assert_ne!(fence, 0);
    assert_eq!(again.header.unwrap().fence, fence);

    let swap = v1::CompareAndSetRequest {
        keyspace: "users".into(),
        key: "a".into(),
        expect: Some(Expect::ExpectEtag(again.etag)),
        value: Some(r#"{"email":"y"}"#.into()),
        options: new_id(),
        ..Default::default()
    };
    let swapped = kv.compare_and_set(swap.clone()).await.unwrap().into_inner();
    let again = kv.compare_and_set(swap.clone()).await.unwrap().into_inner();
    assert_eq!(again.etag, swapped.etag);

    // The compare-and-set may have replaced the outcome of the put.
    let late = kv.put(put).await.unwrap().into_inner();
    assert!(late.etag.is_empty() || late.etag == first.etag);

    // The first of these calls records the failure, and the second call finds the record.
    let stale = v1::CompareAndSetRequest {
        options: new_id(),
        ..swap
    };
    let mut etags = Vec::new();
    for _ in 0..2 {
        let status = kv.compare_and_set(stale.clone()).await.unwrap_err();
        let details = status.get_details_error_info().unwrap();
        assert_eq!(details.reason, "CONDITION_FAILED");
        etags.push(details.metadata["etag"].clone());
        node.until(async || !node.service.has_transactions()).await;
    }
    assert_eq!(etags[0], etags[1]);

    let delete = v1::DeleteRequest {
        keyspace: "users".into(),
        key: "a".into(),
        options: new_id(),
        ..Default::default()
    };
    let deleted = kv.delete(delete.clone()).await.unwrap().into_inner();
    let again = kv.delete(delete).await.unwrap().into_inner();
    assert!(!deleted.etag.is_empty());
    assert_eq!(again.etag, deleted.etag);
}

#[tokio::test]
async fn a_retry_finds_a_plain_first_attempt_from_before_the_index() {
    let node = run(&format!("{ALONE}{USERS}")).await;
    node.allow_indexes();
    let mut kv = node.kv().await;
    let put = |key: &'static str, email: &str, request_id| v1::PutRequest {
        keyspace: "users".into(),
        key: key.into(),
        value: json!({"email": email}).to_string().into(),
        options: Some(RequestOptions {
            level: Level::Strong.into(),
            request_id,
            ..Default::default()
        }),
        ..Default::default()
    };
    let retry_of = |id: &v1::RequestId| {
        Some(v1::RequestId {
            attempt: 1,
            first_node: "only".to_owned(),
            first_level: Level::Strong.into(),
            ..id.clone()
        })
    };
    let [applied, lost, conflicting] = [(); 3].map(|()| node.service.new_request_id().unwrap());
    let first = kv.put(put("a", "x", Some(applied.clone()))).await;
    let first = first.unwrap().into_inner();
    let spec = json!({"match": [{"source": "/email", "type": "string"}], "unique": true});
    node.create_index("users", "email", spec).await;

    // The retry returns the first outcome, and does not undo a later write.
    kv.put(put("a", "y", None)).await.unwrap();
    let again = kv.put(put("a", "x", retry_of(&applied))).await;
    assert_eq!(again.unwrap().into_inner().etag, first.etag);

    // A retry whose first attempt never arrived passes through the index, and is applied once.
    let written = kv.put(put("b", "x", retry_of(&lost))).await;
    let again = kv.put(put("b", "x", retry_of(&lost))).await;
    let etag = written.unwrap().into_inner().etag;
    assert_eq!(again.unwrap().into_inner().etag, etag);
    let reason = |status: Status| status.get_details_error_info().unwrap().reason;
    let rejected = kv.put(put("c", "x", retry_of(&conflicting))).await;
    assert_eq!(reason(rejected.unwrap_err()), "NOT_UNIQUE");

    let drop = json!({"keyspace": "users", "name": "email", "drop": true});
    call(&node, "indexes", &drop).await.unwrap();
    let after_drop = kv.put(put("b", "x", retry_of(&lost))).await;
    assert_eq!(after_drop.unwrap().into_inner().etag, etag);
    let fresh = node.service.new_request_id().unwrap();
    kv.put(put("d", "x", Some(fresh))).await.unwrap();
}
