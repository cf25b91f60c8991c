//! Tests of retried writes under a unique index. The core's scripts cover retries in other regions.

use serde_json::json;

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
    node.allow_indexes().await;
    let spec = json!({"match": [{"source": "/email", "type": "string"}], "unique": true});
    node.create_index("users", "email", spec).await;
    let mut kv = node.kv().await;
    let new_id = || {
        Some(RequestOptions {
            request_id: Some(node.edge.new_request_id().unwrap()),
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
        node.until(async || !node.edge.has_transactions()).await;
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
