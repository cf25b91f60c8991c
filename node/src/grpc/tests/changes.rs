//! Tests the limit on concurrent `Kv.Changes` calls, which wait for the next changes of a keyspace.

use futures_util::future::join_all;
use tokio::task::JoinSet;

use super::*;
use crate::limits::CHANGES_CALLS_MAX;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_calls_are_all_answered_up_to_the_limit_and_the_next_is_rejected() {
    let node = run(ALONE).await;
    let mut request = v1::ChangesRequest {
        keyspace: "profiles".into(),
        ..v1::ChangesRequest::default()
    };
    let now = node.edge.changes(request.clone(), None).await.unwrap();
    request.from = Some(v1::changes_request::From::Cursor(now.cursor));
    request.wait_ms = 30_000;
    request.options.get_or_insert_default().deadline_ms = 60_000;
    let mut calls = JoinSet::new();
    for _ in 0..=CHANGES_CALLS_MAX {
        let (edge, request) = (Arc::clone(&node.edge), request.clone());
        calls.spawn(async move { edge.changes(request, None).await });
    }
    let first = calls.join_next().await.unwrap().unwrap();
    assert_eq!(first.unwrap_err().reason, "OVERLOADED");
    let put = v1::PutRequest {
        keyspace: "profiles".into(),
        key: "ada".into(),
        ..v1::PutRequest::default()
    };
    node.edge.put(put, None).await.unwrap();
    let replies = calls.join_all().await.into_iter();
    let told = replies.map(|it| it.unwrap().changes.len());
    assert_eq!(told.sum::<usize>(), CHANGES_CALLS_MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_rows_include_a_write_that_was_just_acknowledged() {
    // Each round waits for the node's resolved timestamp, so run rounds concurrently. They need separate nodes, because one round's wait
    // could hide that another round does not wait.
    join_all((0..10).map(|_| list_each_row_right_after_its_write())).await;
}

/// The first round starts the node's feed, and the other rounds find it running.
async fn list_each_row_right_after_its_write() {
    let node = run(ALONE).await;
    for number in 0..5 {
        let key = bytes::Bytes::from(format!("key-{number}"));
        let put = v1::PutRequest {
            keyspace: "profiles".into(),
            key: key.clone(),
            ..v1::PutRequest::default()
        };
        node.edge.put(put, None).await.unwrap();
        let request = v1::ChangesRequest {
            keyspace: "profiles".into(),
            key,
            from: Some(v1::changes_request::From::Rows(true)),
            ..v1::ChangesRequest::default()
        };
        let page = node.edge.changes(request, None).await.unwrap();
        let kinds: Vec<_> = page.changes.iter().map(v1::Change::kind).collect();
        assert_eq!(kinds, [v1::ChangeKind::Row], "{number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_change_loses_its_value_when_the_value_expires() {
    let node = run(ALONE).await;
    let mut requests = Vec::new();
    for ends in [false, true] {
        let mut request = v1::ChangesRequest {
            keyspace: "profiles".into(),
            ends,
            ..v1::ChangesRequest::default()
        };
        let now = node.edge.changes(request.clone(), None).await.unwrap();
        request.from = Some(v1::changes_request::From::Cursor(now.cursor));
        request.wait_ms = 4000;
        requests.push(request);
    }
    let mut brief = put(b"ada", b"secret");
    brief.ttl_ms = 1000;
    node.edge.put(brief, None).await.unwrap();
    for request in &requests {
        let page = node.edge.changes(request.clone(), None).await.unwrap();
        assert_eq!(page.changes.len(), 1);
    }
    let expired = node.expired(get("profiles", b"ada")).await;
    for request in requests {
        let page = node.edge.changes(request, None).await.unwrap();
        let [change] = &page.changes[..] else {
            panic!("{page:?}")
        };
        assert_eq!(change.kind(), v1::ChangeKind::End);
        assert_eq!((&change.content, &change.etag), (&None, &expired.etag));
    }
}
