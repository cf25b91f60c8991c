//! Admits a request before its body is parsed: it checks the credentials, the size, the memory budget and the number of items.
//!
//! Many clients send the whole body before they read the response. If the node closed the connection earlier, they would report a broken
//! pipe instead of the error. The node therefore *drains* a rejected body: it reads and discards the rest, up to a size and a time.

use std::sync::Arc;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, EXPECT};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Version};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::endpoint::Rejection;
use super::gateway::Gateway;
use super::outgoing::charge_response;
use crate::access::{Credentials, Principal};
use crate::driver::{Caller, Charge, RequestMemory};
use crate::failure::Failure;
use crate::json::structure_bytes;
use crate::limits::{
    DENIED_LIST_BYTES_MAX, HTTP_BODY_BYTES_MAX, HTTP_DRAIN_BYTES_MAX, HTTP_DRAIN_WITHIN,
    LIST_ALLOWANCE_BYTES, LIST_BYTES_MAX, MEMORY_WAIT_MAX, REQUEST_BASE_BYTES,
    SMALL_BODY_BYTES_MAX, STREAM_WINDOW_BYTES,
};
use crate::parsing;
use crate::service::Edge;
use crate::service::request::command::Command;
use crate::service::request::gate::CALLS;

/// The meaning of a request's path for the audit log.
#[derive(Clone, Copy)]
enum Route<'a> {
    Data(Command),
    Admin(&'a str),
    Tables,
    /// A path that needs no credentials, or no body.
    Other,
}

impl Route<'_> {
    fn of(head: &Parts) -> Route<'_> {
        match head
            .uri
            .path()
            .rsplit_once('/')
            .filter(|_| head.method == Method::POST)
        {
            Some(("/v1/kv", "query")) => Route::Data(Command::Scan),
            Some(("/v1/kv", call)) => Command::named(call).map_or(Route::Other, Route::Data),
            Some(("/v1/admin", call)) => Route::Admin(call),
            Some(("/ui/tables", _)) => Route::Tables,
            _ => Route::Other,
        }
    }
}

/// Middleware that admits a request before its body is parsed, and charges the response to the memory budget.
pub(super) async fn admit(
    State(gateway): State<Arc<Gateway>>,
    request: Request,
    next: Next,
) -> Response {
    let (edge, (head, body)) = (&gateway.edge, request.into_parts());
    let (shown, route) = (
        Credentials::of(&head.extensions, &head.headers),
        Route::of(&head),
    );
    let principal = match route {
        Route::Other => edge.identify_now(&shown),
        _ => edge.identify(&shown).await,
    };
    let (bytes, memory) = if matches!(route, Route::Other) && body.is_end_stream() {
        (Vec::new(), edge.memory_without_body(principal.caller))
    } else {
        match receive(edge, &head, body, &shown, &principal).await {
            Ok((bytes, charge)) => (bytes, RequestMemory::new(charge)),
            Err(failure) => return reject(&gateway, route, &principal, failure),
        }
    };
    let request = Request::from_parts(head, Body::from(bytes));
    let response = Arc::clone(&memory).scope(next.run(request)).await;
    // Escapes can make a reply several times as large as the values that were charged.
    if response.status().is_success()
        && !memory.add_reply(response.body().size_hint().lower() as usize)
    {
        return gateway.answer(Err(edge.out_of_memory()));
    }
    charge_response(response, edge, &shown, principal.caller, Some(memory))
}

/// Checks the credentials, reads the body, and counts its items.
async fn receive(
    edge: &Edge,
    head: &Parts,
    body: Body,
    shown: &Credentials,
    principal: &Principal,
) -> Result<(Vec<u8>, Charge), Failure> {
    let denial = principal.authenticate().err();
    // Without valid credentials, only a small request is parsed. Its handler then rejects it, and names its keyspaces in the audit log.
    let is_denied = denial.is_some();
    let (most, structure_max) = match is_denied {
        true => (SMALL_BODY_BYTES_MAX, DENIED_LIST_BYTES_MAX),
        false => (HTTP_BODY_BYTES_MAX, LIST_BYTES_MAX),
    };
    let denial_or = |other: Failure| denial.clone().map_or(other, Failure::from);
    // The body, its parsed strings and the converted request exist at the same time.
    let plain = |bytes: usize| REQUEST_BASE_BYTES + 3 * bytes;
    // A list of short items takes up to 32 times its text, and the largest batch twice as much as in protobuf.
    let estimate = |bytes: usize| match is_denied {
        // A caller without credentials must not keep a charge by sending its body slowly.
        true => 0,
        false => plain(bytes) + (32 * bytes).min(2 * LIST_ALLOWANCE_BYTES),
    };
    let read = read(edge, head, body, shown, principal.caller, most, estimate).await;
    let (bytes, mut charge) = read.map_err(|rejection| match rejection {
        Rejection::TooLarge(most) => denial_or(Failure::request_too_large(most)),
        Rejection::Overloaded => Failure::out_of_memory(),
        Rejection::Incomplete | Rejection::Forbidden(_) => Failure::invalid(
            "",
            "the request body is incomplete or malformed, and was not processed; send it again",
        ),
    })?;
    let scanned = parsing::run(bytes.len(), move || (structure_bytes(&bytes), bytes));
    let (structure, bytes) = scanned.await.map_err(Failure::internal)?;
    if structure > structure_max {
        return Err(denial_or(Failure::too_many_items("")));
    }
    match charge
        .settle(plain(bytes.len()) + structure, bytes.len(), MEMORY_WAIT_MAX)
        .await
    {
        true => Ok((bytes, charge)),
        false => Err(edge.out_of_memory()),
    }
}

/// Records a rejected request, and returns its response.
fn reject(
    gateway: &Gateway,
    route: Route<'_>,
    principal: &Principal,
    mut failure: Failure,
) -> Response {
    let edge = &gateway.edge;
    match route {
        Route::Data(command) => failure = edge.reject_undecoded(principal, command, "", failure),
        Route::Admin(call) => {
            let known = CALLS.iter().find(|it| it.1 == call);
            edge.count(
                principal,
                known.map_or("unknown", |it| it.1),
                None,
                failure.reason,
            );
        }
        Route::Tables => edge.count(principal, "authenticate", None, failure.reason),
        Route::Other => {}
    }
    let mut response = gateway.answer(Err(failure));
    // The body may not have been drained completely.
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Reads a body of at most `most` bytes. `cost` gives the charge for a body's size. A rejected body is drained.
pub(super) async fn read(
    edge: &Edge,
    head: &Parts,
    body: Body,
    shown: &Credentials,
    caller: Caller,
    most: usize,
    cost: impl Fn(usize) -> usize,
) -> Result<(Vec<u8>, Charge), Rejection> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let overloaded = || {
        edge.metrics.memory_rejections.inc();
        Rejection::Overloaded
    };
    // Over HTTP/1, an unread body stays in the socket.
    let unread = if head.version == Version::HTTP_2 {
        declared.min(STREAM_WINDOW_BYTES as usize)
    } else {
        0
    };
    let admitted = match declared <= most {
        true => edge
            .budget()
            .admit(caller, cost(declared), unread, MEMORY_WAIT_MAX)
            .await
            .ok_or_else(overloaded),
        false => Err(Rejection::TooLarge(most)),
    };
    let mut charge = match admitted {
        Ok(charge) => charge,
        Err(rejection) => {
            discard(Request::from_parts(head.clone(), body)).await;
            return Err(rejection);
        }
    };
    let transfer = shown.transfers.begin();
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::with_capacity(declared));
    let rejection = loop {
        let Some(chunk) = chunks.next().await else {
            return Ok((bytes, charge));
        };
        let chunk = chunk.map_err(|_| Rejection::Incomplete)?;
        let size = bytes.len() + chunk.len();
        if size > most {
            break Rejection::TooLarge(most);
        }
        let needed = cost(size);
        if size > declared && !charge.settle(needed, size, MEMORY_WAIT_MAX).await {
            break overloaded();
        }
        bytes.extend_from_slice(&chunk);
    };
    drop((bytes, charge, transfer));
    drain(chunks).await;
    Err(rejection)
}

/// Drains the unread body of a rejected request, unless the client is waiting for `100 Continue` or the body is too large to drain.
pub(super) async fn discard(request: Request) {
    // The first read of the body would send `100 Continue`.
    let is_waiting = request
        .headers()
        .get(EXPECT)
        .is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"100-continue"));
    if !is_waiting && declared_bytes(&request) <= HTTP_DRAIN_BYTES_MAX as u64 {
        drain(request.into_body().into_data_stream()).await;
    }
}

/// The request's `Content-Length`, or 0 for a chunked body.
fn declared_bytes(request: &Request) -> u64 {
    request.body().size_hint().lower()
}

async fn drain(mut chunks: BodyDataStream) {
    let read_rest = async move {
        let mut bytes = 0;
        while bytes <= HTTP_DRAIN_BYTES_MAX
            && let Some(Ok(chunk)) = chunks.next().await
        {
            bytes += chunk.len();
        }
    };
    // A client that is too slow still gets the response, but may not read it.
    let _ = timeout(HTTP_DRAIN_WITHIN, read_rest).await;
}
