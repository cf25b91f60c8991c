//! Exports one span for each traced client request to an OpenTelemetry collector over OTLP.
//!
//! The client decides whether a request is traced, by sending a W3C trace context. The node does no sampling, and
//! untraced requests cost nothing. Spans contain no keys or values. Spans that the collector does not accept are
//! dropped, so a request never waits for the collector.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use hansa_consistency::key::NodeId;
use hansa_proto::v1;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{
    Span as _, SpanBuilder, SpanKind, Status, TraceContextExt as _, Tracer as _,
    TracerProvider as _,
};
use opentelemetry::{Context, KeyValue};
use opentelemetry_otlp::{ExporterBuildError, SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::{Sampler, SdkTracer, SdkTracerProvider};

use crate::limits::TRACES_WITHIN;
use crate::settings::Names;

/// The header that carries a trace context.
pub(crate) const TRACEPARENT: &str = "traceparent";

/// The exporter of spans, if tracing is enabled.
#[derive(Debug, Default)]
pub(crate) struct Traces(Option<(SdkTracerProvider, SdkTracer)>);

/// The properties of a request that its span records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Traced<'a> {
    /// The keyspace's name, or empty if the topology has no such keyspace.
    pub keyspace: &'a str,
    /// The name of the command.
    pub command: &'static str,
    /// The consistency level, as labeled in the metrics.
    pub level: &'static str,
    /// `ok`, or the error reason.
    pub outcome: &'static str,
    /// The time from arrival to reply.
    pub took: Duration,
    /// The header of the reply. Its *receipt* reports how the request was served, such as the regions and round trips involved.
    pub header: Option<&'a v1::ReplyHeader>,
}

impl Traces {
    /// Creates an exporter for the collector at `endpoint`, given as `http://host:port`. Call it on the runtime that will send the
    /// spans. The collector does not have to be reachable yet.
    ///
    /// # Errors
    /// If the endpoint is invalid.
    pub(crate) fn to(
        endpoint: &str,
        names: &Names,
        node: NodeId,
    ) -> Result<Traces, ExporterBuildError> {
        let exporter = SpanExporter::builder()
            .with_tonic()
            .with_endpoint(endpoint)
            .with_timeout(TRACES_WITHIN)
            .build()?;
        let region = names
            .node_names(node)
            .map_or("?", |it| names.region_name(it.region));
        let who = [
            KeyValue::new("service.instance.id", names.node_name(node).to_owned()),
            KeyValue::new("service.namespace", names.cluster_id().to_owned()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            KeyValue::new("cloud.region", region.to_owned()),
        ];
        let resource = Resource::builder()
            .with_service_name("hansa")
            .with_attributes(who);
        let provider = SdkTracerProvider::builder()
            .with_batch_exporter(exporter)
            .with_resource(resource.build())
            .with_sampler(Sampler::ParentBased(Box::new(Sampler::AlwaysOff)))
            .build();
        let tracer = provider.tracer("hansa");
        Ok(Traces(Some((provider, tracer))))
    }

    /// The trace that a request belongs to. `None` if there is no valid, sampled trace context, or if tracing is disabled.
    pub(crate) fn context(&self, traceparent: Option<&str>) -> Option<Context> {
        let traceparent = traceparent.filter(|it| self.0.is_some() && !it.is_empty())?;
        let carrier = HashMap::from([(TRACEPARENT.to_owned(), traceparent.to_owned())]);
        let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &carrier);
        let sampled = context.span().span_context().is_sampled();
        sampled.then_some(context)
    }

    /// Records the span of a completed request.
    pub(crate) fn tell(&self, context: &Context, request: Traced<'_>) {
        let Some((_, tracer)) = &self.0 else {
            return;
        };
        let end = SystemTime::now();
        let begin = end.checked_sub(request.took).unwrap_or(end);
        let name = format!("{} {}", request.command, request.keyspace);
        let span = SpanBuilder::from_name(name.trim_end().to_owned())
            .with_kind(SpanKind::Server)
            .with_start_time(begin)
            .with_attributes(request.attributes());
        let mut span = tracer.build_with_context(span, context);
        if request.outcome != "ok" {
            span.set_status(Status::error(request.outcome));
        }
        span.end_with_timestamp(end);
    }

    /// Exports the remaining spans. Blocks for a bounded time.
    pub(crate) fn finish(&self) {
        if let Some((provider, _)) = &self.0
            && let Err(error) = provider.shutdown_with_timeout(TRACES_WITHIN)
        {
            tracing::warn!(%error, "cannot send the remaining spans to the trace collector during shutdown");
        }
    }
}

impl Traced<'_> {
    /// The span's attributes. Their names follow the semantic conventions for databases where those apply.
    fn attributes(&self) -> Vec<KeyValue> {
        let mut all = vec![
            KeyValue::new("db.system.name", "hansa"),
            KeyValue::new("db.operation.name", self.command),
            KeyValue::new("db.namespace", self.keyspace.to_owned()),
            KeyValue::new("hansa.level", self.level),
        ];
        if self.outcome != "ok" {
            all.push(KeyValue::new("error.type", self.outcome));
        }
        if let Some(receipt) = self.header.and_then(|it| it.receipt.as_ref()) {
            let path = v1::Path::try_from(receipt.path).unwrap_or_default();
            all.push(KeyValue::new(
                "hansa.wan_round_trips",
                i64::from(receipt.wan_round_trips),
            ));
            all.push(KeyValue::new("hansa.path", path.as_str_name()));
            all.push(KeyValue::new("hansa.regions", receipt.regions.join(",")));
        }
        all
    }
}

#[cfg(test)]
pub(crate) mod tests;
