//! `GET /v1/changes/KEYSPACE`: repeats `Kv.Changes` and streams the replies as [server-sent
//! events](https://html.spec.whatwg.org/multipage/server-sent-events.html).
//!
//! Each reply is one event, whose `id` is the cursor. A browser sends the last ID when it reconnects, so it resumes
//! automatically. After a status other than 200, a browser hides the response from the page and never reconnects. An
//! error is therefore sent as an event named `refused`. The exception is a client that does not accept
//! `text/event-stream`, such as plain `curl`. It gets an HTTP error status if its request fails permanently before the
//! first event.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{Extensions, HeaderMap, Uri};
use axum::response::{IntoResponse as _, Response};
use futures_util::stream::{self, StreamExt as _};
use hansa_consistency::request::Reason;
use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

use super::gateway::Gateway;
use crate::access::Credentials;
use crate::failure::Failure;
use crate::limits::EVENTS_WAIT_MS;
use crate::service::request::serve::RequestContext;

/// The header in which a browser sends the last `id` that it received.
const LAST_EVENT_ID: &str = "last-event-id";

/// The request fields that select the start position.
const STARTS: [&str; 3] = ["cursor", "time_ms", "rows"];

/// The time after which a browser reconnects, in milliseconds.
const RECONNECT_MS: u32 = 3_000;

/// The reconnection delay after a permanent error, for a page that does not close the stream.
const RECONNECT_AFTER_PERMANENT_MS: u32 = 60_000;

type Request = Map<String, Value>;

pub(super) async fn follow(
    State(gateway): State<Arc<Gateway>>,
    Path(keyspace): Path<String>,
    uri: Uri,
    extensions: Extensions,
    headers: HeaderMap,
) -> Response {
    let shown = Arc::new(Credentials::of(&extensions, &headers));
    let mut request = match request(keyspace, uri.query().unwrap_or_default()) {
        Ok(request) => request,
        Err(failure) => return reject(&gateway, &headers, failure),
    };
    if let Some(cursor) = headers.get(LAST_EVENT_ID).filter(|it| !it.is_empty()) {
        go_on(
            &mut request,
            String::from_utf8_lossy(cursor.as_bytes()).into(),
        );
    }
    let first = match read_page(&gateway, &shown, &request).await {
        Err(failure) if is_permanent(&failure) => return reject(&gateway, &headers, failure),
        first => first,
    };
    request.insert("wait_ms".into(), EVENTS_WAIT_MS.into());
    let (first, request) = event(&gateway, first, request);
    let next = move |request: Option<Request>| {
        let (gateway, shown) = (Arc::clone(&gateway), Arc::clone(&shown));
        async move {
            let request = request?;
            Some(event(
                &gateway,
                read_page(&gateway, &shown, &request).await,
                request,
            ))
        }
    };
    // Reset the reconnection delay. A browser remembers it across connections, and an earlier permanent error may have raised it.
    let first = format!("retry: {RECONNECT_MS}\n{first}");
    let events = stream::iter([first]).chain(stream::unfold(request, next));
    response(Body::from_stream(events.map(Ok::<_, Infallible>)))
}

fn response(events: Body) -> Response {
    let head = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store"),
    ];
    // Without this header, nginx holds events back until its buffer is full.
    (head, [("x-accel-buffering", "no")], events).into_response()
}

/// Whether a client accepts server-sent events, as a browser's `EventSource` declares.
pub(super) fn are_accepted(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).into_iter();
    let mut accepted = accepted.filter_map(|it| it.to_str().ok());
    accepted.any(|it| it.to_ascii_lowercase().contains("text/event-stream"))
}

/// Whether the same request will fail again until the client or an operator changes something.
fn is_permanent(failure: &Failure) -> bool {
    // `ClockOutOfBounds` is temporary despite its status of 400: a cursor from a node whose clock is ahead becomes valid with time.
    !matches!(failure.http_status(), 429 | 500..) && !failure.has_reason(Reason::ClockOutOfBounds)
}

/// Rejects a stream before its first event.
pub(super) fn reject(gateway: &Gateway, headers: &HeaderMap, failure: Failure) -> Response {
    match are_accepted(headers) {
        true => response(failure_event(gateway, failure).into()),
        false => gateway.answer(Err(failure)),
    }
}

/// A stream that has only one event: this permanent error.
pub(super) fn permanent_error(error: Value) -> Response {
    response(error_event(error, true).into())
}

fn failure_event(gateway: &Gateway, failure: Failure) -> String {
    let is_permanent = is_permanent(&failure);
    error_event(gateway.refusal(failure), is_permanent)
}

fn error_event(mut error: Value, is_permanent: bool) -> String {
    error["permanent"] = is_permanent.into();
    let delay = match is_permanent {
        true => RECONNECT_AFTER_PERMANENT_MS,
        false => RECONNECT_MS,
    };
    format!("retry: {delay}\nevent: refused\ndata: {error}\n\n")
}

async fn read_page(
    gateway: &Gateway,
    shown: &Credentials,
    request: &Request,
) -> Result<Value, Failure> {
    let context = RequestContext::alone(shown, None);
    let memory = gateway
        .service
        .memory_without_body(gateway.service.identify_now(shown).holder());
    memory
        .scope(Box::pin(gateway.kv(
            "changes",
            request.clone().into(),
            context,
        )))
        .await
}

fn go_on(request: &mut Request, cursor: Value) {
    request.retain(|name, _| !STARTS.contains(&name.as_str()));
    request.insert("cursor".into(), cursor);
}

/// Returns the event for the outcome of a request, and the next request unless the outcome is an error. A stored value cannot end the
/// event early, because compact JSON never contains a line break.
fn event(
    gateway: &Gateway,
    outcome: Result<Value, Failure>,
    mut request: Request,
) -> (String, Option<Request>) {
    let reply = match outcome {
        Ok(reply) => reply,
        Err(failure) => return (failure_event(gateway, failure), None),
    };
    let cursor = reply["cursor"].as_str().unwrap_or_default();
    let event = format!("id: {cursor}\ndata: {reply}\n\n");
    go_on(&mut request, cursor.into());
    (event, Some(request))
}

/// Builds the request from the keyspace and the query string of a URL.
fn request(keyspace: String, query: &str) -> Result<Request, Failure> {
    let mut request = Request::from_iter([("keyspace".to_owned(), keyspace.into())]);
    for (name, value) in pairs(query)? {
        let (name, value) = match (name, &*value) {
            ("from", "now") => continue,
            ("from", "rows") => ("rows", true.into()),
            ("from", time) if time.bytes().all(|it| it.is_ascii_digit()) => {
                ("time_ms", time.into())
            }
            ("from", cursor) => ("cursor", cursor.into()),
            ("level" | "fields", text) => {
                let options = request.entry("options").or_insert(Value::Null);
                options[name] = option_value(name, text);
                continue;
            }
            ("key" | "key_prefix" | "sort_prefix" | "slice" | "slices", text) => {
                (name, text.into())
            }
            (
                "current_only" | "ends" | "keys_only" | "order_by_key" | "without_parts"
                | "writers_only",
                word @ ("true" | "false"),
            ) => (name, (word == "true").into()),
            _ => {
                let message = "unknown query parameter or invalid value; the parameters are \
                               from, level, fields, key, key_prefix, sort_prefix, slice and slices, \
                               and the flags (true or false) current_only, ends, keys_only, \
                               order_by_key, without_parts and writers_only";
                return Err(Failure::invalid("query", message));
            }
        };
        request.insert(name.to_owned(), value);
    }
    Ok(request)
}

/// Converts the query parameter for a request option. The names in `fields` are separated by commas.
pub(super) fn option_value(name: &str, text: &str) -> Value {
    match name {
        "fields" => json!(text.split(',').collect::<Vec<_>>()),
        _ => text.into(),
    }
}

/// The names and values in a query string. A name without a value means `true`.
pub(super) fn pairs<'a>(query: &'a str) -> Result<Vec<(&'a str, String)>, Failure> {
    let pair = |text: &'a str| {
        let (name, value) = text.split_once('=').unwrap_or((text, "true"));
        let value = value.replace('+', " ");
        let no_text = |_| {
            Failure::invalid(
                "",
                "query parameters must be valid UTF-8; for binary keys, send the call as a POST \
                 request to /v1/kv/CALL",
            )
        };
        let value = percent_decode_str(&value).decode_utf8().map_err(no_text)?;
        Ok((name, value.into_owned()))
    };
    query
        .split('&')
        .filter(|it| !it.is_empty())
        .map(pair)
        .collect()
}
