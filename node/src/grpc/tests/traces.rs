//! Requests with a trace context.

use hansa_proto::v1::pipe_request::Body;

use super::*;
use crate::service::request::serve::RequestContext;
use crate::traces::tests::{attribute, collector, spans, traceparent};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_context_is_read_from_a_header_or_from_the_options() {
    let (address, mut seen) = collector().await;
    let to = |names: &Names| Traces::to(&address, names, NodeId(0)).unwrap();
    let node = run_traced(ALONE, to).await;
    let mut kv = node.kv().await;

    let mut headed = tonic::Request::new(get("profiles", b"key"));
    let value = traceparent("01").parse().unwrap();
    headed.metadata_mut().insert("traceparent", value);
    kv.get(headed).await.unwrap();
    kv.get(get("profiles", b"key")).await.unwrap();

    let mut named = get("stock", b"key");
    named.options = Some(RequestOptions {
        level: Level::Strong.into(),
        traceparent: traceparent("01"),
        ..RequestOptions::default()
    });
    let shown = anybody();
    let asked = RequestContext::alone(&shown, None);
    node.service.serve(Body::Get(named), asked).await.unwrap();
    let unknown = Body::Get(get("mars", b"key"));
    let beside = traceparent("01");
    let asked = RequestContext::alone(&shown, Some(&beside));
    node.service.serve(unknown, asked).await.unwrap_err();

    node.service.finish_traces().await;
    let mut told = Vec::new();
    while told.len() < 3 {
        told.extend(spans(seen.recv().await.unwrap()));
    }
    let names: Vec<&str> = told.iter().map(|span| &*span.name).collect();
    assert_eq!(names, ["get profiles", "get stock", "get"]);
    let text = |at: usize, key| format!("{:?}", attribute(&told[at], key));
    assert!(text(1, "hansa.level").contains("strong"));
    assert!(text(2, "error.type").contains("UNKNOWN_KEYSPACE"));
    assert!(seen.try_recv().is_err(), "only what was traced");
}
