//! Tests of the checks that precede decoding, and of the memory budget.

use std::pin::pin;

use futures_util::FutureExt as _;
use hansa_proto::v1::pipe_reply::Body;
use hansa_proto::v1::pipe_request::Body as RequestBody;

use super::*;
use crate::access::rules::Rules;
use crate::driver::{Awaited, BudgetPart, Holder, RemotePlaces, RequestMemory, plain};
use crate::http::outgoing::charge_response;
use crate::limits::{
    BUDGET_PART_BYTES, BUDGET_REMOTE_BYTES, BUDGET_UNREAD_BYTES, LIST_BYTES_MAX,
    LIST_MESSAGE_BYTES, SHORT_PAGE_ROWS,
};
use crate::service::request::serve::RequestContext;
use crate::wire;

fn many_items() -> v1::TransactRequest {
    v1::TransactRequest {
        items: vec![v1::TransactItem::default(); LIST_BYTES_MAX / LIST_MESSAGE_BYTES + 1],
        ..v1::TransactRequest::default()
    }
}

fn large_put() -> v1::PutRequest {
    put(b"large", &vec![7; 1 << 20])
}

fn reason_of(status: &Status) -> String {
    status.get_details_error_info().unwrap().reason
}

/// Sends a request and then a small put on one Pipe, and returns their outcomes.
async fn outcomes_on_pipe(node: &Running, first: RequestBody) -> [String; 2] {
    let requests = [(1, first), (2, RequestBody::Put(put(b"small", b"v")))].map(|(id, body)| {
        v1::PipeRequest {
            id,
            body: Some(body),
            ..v1::PipeRequest::default()
        }
    });
    let replies = node.kv().await.pipe(tokio_stream::iter(requests)).await;
    let (mut replies, mut outcomes) = (
        replies.unwrap().into_inner(),
        [String::new(), String::new()],
    );
    while let Some(reply) = replies.message().await.unwrap() {
        match reply.body.unwrap() {
            Body::Hello(_) => {}
            Body::Error(error) => outcomes[reply.id as usize - 1] = error.reason,
            _ => outcomes[reply.id as usize - 1] = "ok".to_owned(),
        }
    }
    outcomes
}

#[tokio::test]
async fn request_with_far_too_many_items_is_rejected_undecoded() {
    let node = run(ALONE).await;
    let status = node.kv().await.transact(many_items()).await.unwrap_err();
    assert_eq!(
        (status.code(), reason_of(&status).as_str()),
        (Code::InvalidArgument, "INVALID")
    );
    assert!(
        status
            .message()
            .starts_with("items: the request has too many items"),
        "{status}"
    );
    assert_eq!(
        outcomes_on_pipe(&node, RequestBody::Transact(many_items())).await,
        ["INVALID", "ok"]
    );
}

#[tokio::test]
async fn credentials_are_checked_before_a_request_is_inspected() {
    let node = run(ALONE).await;
    let mut nobody = Rules::default();
    nobody.version = 1;
    node.service.access().take(&nobody).unwrap();
    let mut kv = node.kv().await;
    assert_eq!(
        reason_of(&kv.transact(many_items()).await.unwrap_err()),
        "UNAUTHENTICATED"
    );
    assert_eq!(
        reason_of(&kv.put(large_put()).await.unwrap_err()),
        "UNAUTHENTICATED"
    );
    assert_eq!(
        outcomes_on_pipe(&node, RequestBody::Transact(many_items())).await,
        ["UNAUTHENTICATED"; 2]
    );

    let text = node.service.metrics.encode().unwrap().to_lowercase();
    let labels = [
        "hansa_operations_total{",
        "\"profiles\"",
        "\"put\"",
        "\"unauthenticated\"",
    ];
    // The small put was decoded, so its level is known.
    for level in ["\"unknown\"", "\"eventual\""] {
        let series = text
            .lines()
            .find(|line| line.contains(level) && labels.iter().all(|it| line.contains(it)));
        assert!(series.is_some_and(|it| it.ends_with(" 1")), "{text}");
    }
}

#[tokio::test]
async fn full_budget_rejects_large_requests_and_serves_small_ones() {
    let node = run(ALONE).await;
    let (budget, other) = (node.service.budget(), Holder::fresh());
    let held = budget.force(BudgetPart::Requests, other, BUDGET_PART_BYTES);
    // This waiter leaves no room for others, so they are rejected immediately.
    let mut waiter = Box::pin(budget.admit(
        other,
        1 << 20,
        BUDGET_UNREAD_BYTES,
        Duration::from_secs(3600),
    ));
    assert!(waiter.as_mut().now_or_never().is_none());

    let mut kv = node.kv().await;
    let info = kv
        .put(large_put())
        .await
        .unwrap_err()
        .get_details_error_info()
        .unwrap();
    assert_eq!(info.reason, "OVERLOADED");
    assert!(info.metadata["applied"].eq_ignore_ascii_case("no"));
    assert_eq!(
        outcomes_on_pipe(&node, RequestBody::Put(large_put())).await,
        ["OVERLOADED", "ok"]
    );
    assert!(
        !kv.get(get("profiles", b"large"))
            .await
            .unwrap()
            .into_inner()
            .found
    );
    assert_eq!(node.service.metrics.memory_rejections.get(), 2);

    drop((waiter, held));
    kv.put(large_put()).await.unwrap();
}

#[tokio::test]
async fn read_whose_result_does_not_fit_waits_and_runs_again() {
    let (node, shown) = (run(ALONE).await, anybody());
    node.kv().await.put(large_put()).await.unwrap();
    let held = node
        .service
        .budget()
        .force(BudgetPart::Replies, Holder::fresh(), BUDGET_PART_BYTES);
    let mut request = get("profiles", b"large");
    request.options.get_or_insert_default().deadline_ms = 60_000;
    let memory = node.service.memory_without_body(Holder::fresh());
    let served = node.service.serve(
        RequestBody::Get(request),
        RequestContext::alone(&shown, None),
    );
    let mut served = pin!(Arc::clone(&memory).scope(served));
    while memory.shortfall().is_none() {
        assert!(served.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    drop(held);
    let Ok(Body::Get(reply)) = served.await else {
        panic!("the read has failed");
    };
    assert_eq!(reply.content, Some(Content::Value(large_put().value)));
}

#[tokio::test]
async fn many_reads_of_one_call_take_turns_within_the_budget() {
    use hansa_consistency::request::Command::Get;
    use hansa_consistency::request::Level::Eventual;

    let (node, written) = (run(ALONE).await, large_put());
    node.kv().await.put(written.clone()).await.unwrap();
    let service = &node.service;
    let target = wire::target(&service.names(), "profiles").unwrap();
    let row = target.any_row(&written.key, &written.sort, None).unwrap();
    let deadline = service.driver.monotonic() + Duration::from_secs(60);
    let reads = (0..40).map(|_| {
        let get = plain(Get(row.clone()), Eventual, 0, deadline);
        service.read_within_budget(get, |_| service.metrics.request_memory.get() as usize)
    });
    for charged in futures_util::future::join_all(reads).await {
        let charged = charged.unwrap();
        assert!((written.value.len()..=BUDGET_PART_BYTES).contains(&charged));
    }
    assert_eq!(service.metrics.memory_rejections.get(), 0);
}

#[tokio::test]
async fn page_ends_early_if_its_rows_do_not_fit() {
    let node = run(ALONE).await;
    let mut kv = node.kv().await;
    for sort in 0..30_u8 {
        let mut row = put(b"k", &[7; 1000]);
        row.sort = vec![sort].into();
        kv.put(row).await.unwrap();
    }
    let _held =
        node.service
            .budget()
            .force(BudgetPart::Replies, Holder::fresh(), BUDGET_PART_BYTES);
    let scan = v1::ScanRequest {
        keyspace: "profiles".to_owned(),
        key: "k".into(),
        ..v1::ScanRequest::default()
    };
    let page = kv.scan(scan).await.unwrap().into_inner();
    assert_eq!(page.rows.len(), SHORT_PAGE_ROWS as usize);
    assert!(!page.next_page_token.is_empty());
}

#[tokio::test]
async fn reply_stays_charged_until_the_server_drops_its_bytes() {
    let (node, shown) = (run(ALONE).await, anybody());
    let response = Response::new(axum::body::Body::from(vec![0_u8; 100_000]));
    let response = charge_response(response, &node.service, &shown, Holder::fresh(), None);
    let mut chunks = response.into_body().into_data_stream();
    let chunk = futures_util::StreamExt::next(&mut chunks).await;
    drop(chunks);
    assert_eq!(node.service.metrics.request_memory.get(), 100_000);
    assert!(!shown.transfers.end_period() && shown.transfers.end_period());
    drop(chunk);
    assert_eq!(node.service.metrics.request_memory.get(), 0);
    assert!(!shown.transfers.end_period());
}

#[tokio::test]
async fn concurrent_large_calls_on_one_connection_all_succeed() {
    let node = run(ALONE).await;
    let kv = node.kv().await;
    // The calls exceed the caller's share, and those that wait exceed the connection's window.
    let calls = (0..20_u8).map(|key| {
        let mut kv = kv.clone();
        async move { kv.put(put(&[key], &vec![7; 1 << 20])).await }
    });
    for result in futures_util::future::join_all(calls).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn requests_that_wait_for_other_nodes_leave_memory_for_eventual_requests() {
    let node = run(ALONE).await;
    let budget = node.service.budget();
    let charge = budget.force(BudgetPart::Requests, Holder::fresh(), BUDGET_REMOTE_BYTES);
    let stuck = RequestMemory::new(charge);
    assert!(stuck.try_set_aside(Awaited::Regions));
    let mut strong = large_put();
    strong.options.get_or_insert_default().level = Level::Strong.into();
    assert_eq!(
        outcomes_on_pipe(&node, RequestBody::Put(strong)).await,
        ["OVERLOADED", "ok"]
    );
    node.kv().await.put(large_put()).await.unwrap();
}

#[tokio::test]
async fn requests_that_wait_for_other_nodes_leave_places_for_eventual_requests() {
    let (node, shown, places) = (run(ALONE).await, anybody(), RemotePlaces::default());
    let _stuck: Vec<_> = std::iter::from_fn(|| places.try_take()).collect();
    for (level, reason) in [(Level::Strong, Some("OVERLOADED")), (Level::Eventual, None)] {
        let mut request = put(b"small", b"v");
        request.options = at(level);
        let context = RequestContext {
            remote_places: Some(&places),
            ..RequestContext::alone(&shown, None)
        };
        let served = node.service.serve(RequestBody::Put(request), context).await;
        assert_eq!(served.err().map(|it| it.reason), reason);
    }
}
