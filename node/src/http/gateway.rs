//! The calls of `hansa.v1` as JSON over HTTP, with the same requests, consistency levels, session tokens and replies as over gRPC.
//!
//! For example, `POST /v1/kv/get` takes the request of `Kv.Get`. A failure is returned as a `hansa.v1` `Error`, with
//! the HTTP status that corresponds to its code.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Path, Request, State};
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{Extensions, HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use hansa_consistency::request::Reason;
use hansa_proto::v1;
use serde_json::{Value, json};

use super::{batch, missing, openapi};
use crate::access::Credentials;
use crate::failure::{Failure, http_status_of};
use crate::json::{DescriptorError, Messages, Strictness};
use crate::limits::QUOTED_CHARS_MAX;
use crate::parsing;
use crate::service::Service;
use crate::service::request::command::Command;
use crate::service::request::serve::RequestContext;
use crate::traces::TRACEPARENT;

/// A node's request handlers, and the descriptors of their messages.
pub(super) struct Gateway {
    pub(super) service: Arc<Service>,
    messages: Messages,
}

/// The service in the path of a call.
#[derive(Clone, Copy)]
pub(super) enum ServiceName {
    Kv,
    Admin,
}

impl ServiceName {
    pub(super) fn named(name: &str) -> Option<ServiceName> {
        match name {
            "kv" => Some(ServiceName::Kv),
            "admin" => Some(ServiceName::Admin),
            _ => None,
        }
    }
}

/// `POST /v1/kv/CALL` and `POST /v1/admin/CALL`.
pub(super) async fn call(
    State(gateway): State<Arc<Gateway>>,
    Path((service_name, call)): Path<(String, String)>,
    extensions: Extensions,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let shown = Credentials::of(&extensions, &headers);
    let strictness = strictness(&call);
    let parsed = parsing::run(body.len(), move || parse(&body, strictness)).await;
    let request = parsed.unwrap_or_else(|why| Err(Failure::internal(why)));
    let served = match (ServiceName::named(&service_name), request) {
        (_, Err(failure)) => Err(failure),
        (Some(ServiceName::Kv), Ok(_)) if call == "request_id" => {
            gateway.service.new_request_id().map(|id| {
                // Send the 64-bit numbers as strings, because JavaScript would round them.
                let (session, issued_hlc) = (id.session.to_string(), id.issued_hlc.to_string());
                json!({"session": session, "seq": id.seq, "issued_hlc": issued_hlc})
            })
        }
        (Some(ServiceName::Kv), Ok(request)) => {
            let traced = headers.get(TRACEPARENT).and_then(|it| it.to_str().ok());
            let context = RequestContext::alone(&shown, traced);
            match gateway.serve_kv(&call, request, context).await {
                Ok((reply, Some(error))) => return gateway.failed_batch(reply, &error),
                served => served.map(|(reply, _)| reply),
            }
        }
        (Some(ServiceName::Admin), Ok(request)) => gateway.admin(&call, request, &shown).await,
        (None, Ok(_)) => Err(unknown(&service_name)),
    };
    gateway.answer(served)
}

/// `POST /ui/tables/OPERATION`: an operation of the DynamoDB API for the console, whose user has a token instead of an access key.
pub(super) async fn table_operation(
    State(gateway): State<Arc<Gateway>>,
    Path(operation): Path<String>,
    extensions: Extensions,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let shown = Credentials::of(&extensions, &headers);
    match gateway
        .service
        .serve_table_operation(&shown, operation, body)
        .await
    {
        Ok(response) => {
            let form = [(CONTENT_TYPE, "application/json")];
            (response.status(), form, response.into_body()).into_response()
        }
        Err(failure) => gateway.answer(Err(failure)),
    }
}

/// Middleware for `/metrics` and `/healthz`. `/metrics` requires authorization once there are access rules, and `/healthz` never does.
pub(crate) async fn metrics_gate(
    State(service): State<Arc<Service>>,
    request: Request,
    next: Next,
) -> Response {
    if request.uri().path() != "/healthz" && service.has_rules() {
        let shown = Credentials::of(request.extensions(), request.headers());
        if let Err(failure) = service.admit(&shown, "metrics").await {
            let (status, headers) = head_of(failure.http_status(), failure.retry_after);
            return (
                status,
                headers,
                format!("{}: {}\n", failure.reason, failure.message),
            )
                .into_response();
        }
    }
    next.run(request).await
}

/// The HTTP status of an error, and the standard headers that HTTP clients act on.
fn head_of(status: u16, retry_after: Option<Duration>) -> (StatusCode, HeaderMap) {
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut headers = HeaderMap::new();
    if status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    if let Some(wait) = retry_after.filter(|_| status == StatusCode::TOO_MANY_REQUESTS) {
        headers.insert(RETRY_AFTER, (wait.as_secs_f64().ceil() as u64).into());
    }
    (status, headers)
}

/// In these calls, a repeated member or a `null` in a `oneof` could silently drop an item's condition or change.
fn strictness(call: &str) -> Strictness {
    match call {
        "batch_write" | "transact" | "query_index" | "indexes" | "touch" => Strictness::Strict,
        _ => Strictness::Lenient,
    }
}

fn parse(body: &[u8], strictness: Strictness) -> Result<Value, Failure> {
    match crate::json::parse(body, strictness) {
        Ok(Value::Null) => Err(Failure::invalid(
            "",
            "the request body cannot be null; send {} for a request without fields",
        )),
        parsed => parsed.map_err(|why| Failure::invalid("", why)),
    }
}

/// `GET /openapi.json`.
pub(super) async fn describe(State(gateway): State<Arc<Gateway>>) -> Response {
    page(StatusCode::OK, &openapi::document(&gateway.messages))
}

/// A response with a JSON body.
pub(super) fn page(status: StatusCode, value: &Value) -> Response {
    let form = [(CONTENT_TYPE, "application/json")];
    (status, form, format!("{value}\n")).into_response()
}

/// The command of `POST /v1/kv/CALL`. A query is a scan that requires a partition key.
pub(super) fn command_named(call: &str) -> Option<Command> {
    match call {
        "query" => Some(Command::Scan),
        _ => Command::named(call),
    }
}

fn unknown(call: &str) -> Failure {
    Failure::not_served(format!(
        "no such call: `{call:.QUOTED_CHARS_MAX$}`; see /openapi.json for the available calls"
    ))
}

impl Gateway {
    pub(super) fn new(service: Arc<Service>) -> Result<Gateway, DescriptorError> {
        let messages = Messages::new()?;
        Ok(Gateway { service, messages })
    }

    pub(super) async fn kv(
        &self,
        call: &str,
        request: Value,
        context: RequestContext<'_>,
    ) -> Result<Value, Failure> {
        Ok(self.serve_kv(call, request, context).await?.0)
    }

    /// Returns the reply, and the error of a batch write in which an item failed.
    async fn serve_kv(
        &self,
        call: &str,
        request: Value,
        context: RequestContext<'_>,
    ) -> Result<(Value, Option<v1::Error>), Failure> {
        let is_query = call == "query";
        let call = command_named(call).ok_or_else(|| unknown(call))?.name();
        missing::check(call, &request)?;
        // Check for a missing value while the request is still JSON, because protobuf cannot distinguish it from an empty value.
        let lacks_value = call == "put" && request["value"].is_null();
        // Parse the request as a `PipeRequest`, the message of the streaming call `Kv.Pipe`. That message has one variant for each
        // key-value call, so the gateway serves all of them without a list of its own.
        let piped = self.messages.read_with::<v1::PipeRequest>(
            "PipeRequest",
            json!({ call: request }),
            strictness(call),
        );
        let piped = piped.map_err(|why| {
            let prefix = format!("{call}.");
            Failure::invalid("", why.strip_prefix(&prefix).unwrap_or(&why))
        })?;
        if lacks_value {
            let message = r#"a put requires a value; send "" for an empty value, or use delete"#;
            return Err(Failure::invalid("value", message));
        }
        let body = piped.body.ok_or_else(|| unknown(call))?;
        if is_query && matches!(&body, v1::pipe_request::Body::Scan(it) if it.key.is_empty()) {
            let message = "a query requires a partition key; use scan to read all partition keys";
            return Err(Failure::invalid("key", message));
        }
        let reply = v1::PipeReply {
            id: 0,
            body: Some(self.service.serve(body, context).await?),
        };
        let error = match &reply.body {
            Some(v1::pipe_reply::Body::BatchWrite(written)) => batch::error_of(written),
            _ => None,
        };
        let mut reply = self.write("PipeReply", &reply)?;
        Ok((reply[call].take(), error))
    }

    /// The response to a batch write in which an item failed. It is an `Error` that also has the members of the reply.
    fn failed_batch(&self, mut reply: Value, error: &v1::Error) -> Response {
        if let (Some(members), Ok(Value::Object(more))) =
            (reply.as_object_mut(), self.write("Error", error))
        {
            members.extend(more);
        }
        let retry_after = Duration::from_millis(error.retry_after_ms.into());
        let retry_after = Some(retry_after).filter(|it| !it.is_zero());
        let (status, headers) = head_of(http_status_of(error.code.into()), retry_after);
        (headers, page(status, &reply)).into_response()
    }

    async fn admin(
        &self,
        call: &str,
        request: Value,
        shown: &Credentials,
    ) -> Result<Value, Failure> {
        let principal = self.service.admit(shown, call).await?;
        missing::check(call, &request)?;
        let wrong = |why: String| Failure::invalid("", why);
        match call {
            "status" => self.write("StatusReply", &self.service.status_reply(&shown.who)),
            "check" => {
                // Other fields of the body are ignored, as they were before the request had any.
                let request = v1::CheckRequest {
                    details: request["details"] == true,
                    barriers: request["barriers"] == true,
                };
                let reply = self.service.check_reply(&shown.who, request).await?;
                self.write("CheckReply", &reply)
            }
            "topology" => self.write("TopologyReply", &self.service.topology_reply()),
            "hot_keys" => self.write("HotKeysReply", &self.service.hot_keys_reply(&principal)),
            "sites" => self.write("ListSitesReply", &self.service.list_sites().await?),
            "reset_site" => {
                let parsed = self.messages.read("ResetSiteRequest", request);
                let reply = self
                    .service
                    .reset_site(&principal, &parsed.map_err(wrong)?)
                    .await?;
                self.write("ResetSiteReply", &reply)
            }
            "repair" => {
                let parsed = self.messages.read("RepairRequest", request);
                let reply = self
                    .service
                    .repair(&principal, &parsed.map_err(wrong)?)
                    .await?;
                self.write("RepairReply", &reply)
            }
            "conflicts" => {
                let parsed = self.messages.read("ConflictsRequest", request);
                let reply = self
                    .service
                    .conflicts(&principal, parsed.map_err(wrong)?)
                    .await?;
                self.write("ConflictsReply", &reply)
            }
            "apply_topology" => {
                let parsed = self.messages.read("ApplyTopologyRequest", request);
                let reply = self
                    .service
                    .apply_topology(&principal, &parsed.map_err(wrong)?)
                    .await?;
                self.write("ApplyTopologyReply", &reply)
            }
            _ => Err(unknown(call)),
        }
    }

    fn write(&self, name: &str, message: &impl prost::Message) -> Result<Value, Failure> {
        self.messages
            .write(name, message)
            .map_err(Failure::internal)
    }

    /// Counts the rejection of a client request that arrived on a connection reserved for `/metrics` and `/healthz` (`probes.rs`), and
    /// returns the error for that request.
    pub(super) fn too_many_connections(&self) -> Failure {
        self.service.metrics.connection_refused("metrics");
        Failure::rejected(
            Reason::Overloaded,
            "this node has reached its limit of HTTP connections; retry later or use another node",
        )
    }

    /// Converts a failure to JSON.
    pub(super) fn refusal(&self, failure: Failure) -> Value {
        let error = self.messages.write("Error", &self.service.error(failure));
        error.unwrap_or_else(|why| json!({"reason": "INTERNAL", "message": why}))
    }

    pub(super) fn answer(&self, served: Result<Value, Failure>) -> Response {
        let failure = match served {
            Ok(reply) => return page(StatusCode::OK, &reply),
            Err(failure) => failure,
        };
        let (status, headers) = head_of(failure.http_status(), failure.retry_after);
        (headers, page(status, &self.refusal(failure))).into_response()
    }
}
