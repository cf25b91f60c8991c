//! Tests of the spans that a collector receives.

use std::path::Path;
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response};

use super::*;
use crate::settings::{TOPOLOGY_EXAMPLE, TopologySpec};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";

struct Collector(UnboundedSender<ExportTraceServiceRequest>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, tonic::Status> {
        self.0.send(request.into_inner()).unwrap();
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// Starts a collector that runs until the test's runtime ends. Returns its URL and the requests
/// that it receives.
pub(crate) async fn collector() -> (String, UnboundedReceiver<ExportTraceServiceRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (told, seen) = unbounded_channel();
    let server = Server::builder().add_service(TraceServiceServer::new(Collector(told)));
    drop(tokio::spawn(
        server.serve_with_incoming(TcpListenerStream::new(listener)),
    ));
    (format!("http://{address}"), seen)
}

/// The spans of one message.
pub(crate) fn spans(sent: ExportTraceServiceRequest) -> Vec<Span> {
    let scopes = sent
        .resource_spans
        .into_iter()
        .flat_map(|it| it.scope_spans);
    scopes.flat_map(|it| it.spans).collect()
}

pub(crate) fn attribute(span: &Span, key: &str) -> Option<Value> {
    let found = span.attributes.iter().find(|it| it.key == key)?;
    found.value.as_ref()?.value.clone()
}

pub(crate) fn traceparent(flags: &str) -> String {
    format!("00-{TRACE}-b7ad6b7169203331-{flags}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_traced_requests_are_exported_to_the_collector() {
    let (address, mut seen) = collector().await;
    let topology = TopologySpec::from_text(Path::new("t"), TOPOLOGY_EXAMPLE).unwrap();
    let names = topology.names().unwrap();
    let traces = Traces::to(&address, &names, NodeId(0)).unwrap();

    // A context that is not sampled, an invalid context, an empty header and no header.
    for passed in [Some(&*traceparent("00")), Some("nonsense"), Some(""), None] {
        assert!(traces.context(passed).is_none(), "{passed:?}");
    }
    let context = traces.context(Some(&traceparent("01"))).unwrap();
    let receipt = v1::Receipt {
        wan_round_trips: 1,
        regions: vec!["us-east".to_owned(), "eu-central".to_owned()],
        ..v1::Receipt::default()
    };
    let header = v1::ReplyHeader {
        receipt: Some(receipt),
        ..v1::ReplyHeader::default()
    };
    let request = Traced {
        keyspace: "profiles",
        command: "get",
        level: "strong",
        outcome: "ok",
        took: Duration::from_millis(90),
        header: Some(&header),
    };
    traces.tell(&context, request);
    let traces = Arc::new(traces);
    let finishing = Arc::clone(&traces);
    let finished = tokio::task::spawn_blocking(move || finishing.finish());
    finished.await.unwrap();
    let spans = spans(seen.recv().await.unwrap());
    let span = &spans[0];
    assert_eq!(span.name, "get profiles");
    let id: String = span
        .trace_id
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert_eq!(id, TRACE);
    assert_eq!(
        span.end_time_unix_nano - span.start_time_unix_nano,
        90_000_000
    );
    assert_eq!(
        attribute(span, "hansa.wan_round_trips"),
        Some(Value::IntValue(1))
    );
    let level = Value::StringValue("strong".to_owned());
    assert_eq!(attribute(span, "hansa.level"), Some(level));
}

#[test]
fn without_a_collector_nothing_is_traced() {
    assert!(
        Traces::default()
            .context(Some(&traceparent("01")))
            .is_none()
    );
}
