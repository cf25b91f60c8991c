//! Request IDs whose clock values are in the future.

use super::*;

/// Returns options whose request ID is an hour ahead of `id`.
fn an_hour_ahead(id: v1::RequestId) -> RequestOptions {
    RequestOptions {
        request_id: Some(v1::RequestId {
            issued_hlc: Hlc(id.issued_hlc).plus_ms(3_600_000).0,
            ..id
        }),
        ..RequestOptions::default()
    }
}

#[track_caller]
fn assert_blames_request_id(status: &Status) {
    let info = status.get_details_error_info().unwrap();
    assert_eq!(info.reason, "INVALID");
    // The core names no field, so this also shows that the node has recognized the core's message.
    assert_eq!(info.metadata["field"], "options.request_id.issued_hlc");
}

#[tokio::test]
async fn only_a_client_whose_request_id_is_far_ahead_is_told_to_correct_it() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    kv.put(put(b"k", b"old")).await.unwrap();
    for level in [Level::Eventual, Level::Strong] {
        let mut request = put(b"k", b"new");
        request.options = Some(RequestOptions {
            level: level.into(),
            ..an_hour_ahead(node.service.new_request_id().unwrap())
        });
        assert_blames_request_id(&kv.put(request).await.unwrap_err());
    }
}

#[tokio::test]
async fn a_batch_whose_request_id_is_far_ahead_fails_as_a_whole() {
    let node = run(ALONE).await;
    let item = |key: &'static str| v1::BatchWriteItem {
        key: key.into(),
        change: Some(v1::batch_write_item::Change::Put("new".into())),
        ..Default::default()
    };
    let request = v1::BatchWriteRequest {
        keyspace: "profiles".to_owned(),
        items: vec![item("a"), item("b")],
        options: Some(an_hour_ahead(node.service.new_request_id().unwrap())),
    };
    assert_blames_request_id(&node.kv().await.batch_write(request).await.unwrap_err());
}
