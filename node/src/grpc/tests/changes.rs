//! Tests the limit on concurrent `Kv.Changes` calls, which wait for the next changes of a keyspace.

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
