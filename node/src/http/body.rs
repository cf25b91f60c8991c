//! Admits a request before its body is parsed: it checks the credentials, the size, the memory budget and the number of items.
//!
//! Many clients send the whole body before they read the response. If the node closed the connection earlier, they would report a broken
//! pipe instead of the error. The node therefore *drains* a rejected body: it reads and discards the rest, up to a size and a time.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::{FromRequestParts as _, Path, Request, State};
use axum::http::header::{CONNECTION, EXPECT};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, Version};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use tokio::time::timeout;

use super::gateway::{Gateway, ServiceName, command_named};
use super::outgoing::charge_response;
use crate::access::{Credentials, Principal};
use crate::driver::{Charge, Holder, RequestMemory};
use crate::failure::Failure;
use crate::json::structure_bytes;
use crate::limits::{
    DENIED_LIST_BYTES_MAX, HTTP_BODY_BYTES_MAX, HTTP_DRAIN_BYTES_MAX, HTTP_DRAIN_WITHIN,
    LIST_ALLOWANCE_BYTES, LIST_BYTES_MAX, MEMORY_WAIT_MAX, SMALL_BODY_BYTES_MAX,
};
use crate::service::Service;
use crate::service::request::arrival::{Arrival, BodyError, Encoding};
use crate::service::security::gate::CALLS;

/// The purpose of a route, which determines how the audit log records a rejected body. The router states it for each path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A call of `hansa.v1`. The path's parameters are the service and the call.
    Call,
    /// An operation of the DynamoDB API for the console.
    TableOperation,
    /// A page or a read, which needs no body.
    Bodiless,
}

/// The encoding of the gateway's requests.
#[derive(Clone, Copy)]
struct Json {
    list_bytes_max: usize,
}

impl Encoding for Json {
    type Error = axum::Error;

    // The body, its parsed strings and the converted request exist at the same time.
    const COPIES: usize = 3;

    fn list_allowance(self, bytes: usize) -> usize {
        // A list of short items takes up to 32 times its text, and the largest batch twice as much as in protobuf.
        (32 * bytes).min(2 * LIST_ALLOWANCE_BYTES)
    }

    fn list_bytes(self, body: &[u8]) -> Result<usize, BodyError<axum::Error>> {
        let lists = structure_bytes(body);
        match lists <= self.list_bytes_max {
            true => Ok(lists),
            false => Err(BodyError::TooManyItems("")),
        }
    }
}

/// Middleware that admits a request before its body is parsed, and charges the response to the memory budget.
pub(super) async fn admit(
    State((gateway, purpose)): State<(Arc<Gateway>, Purpose)>,
    request: Request,
    next: Next,
) -> Response {
    let (service, (head, body)) = (&gateway.service, request.into_parts());
    let shown = Credentials::of(&head.extensions, &head.headers);
    let purpose = match head.method == Method::POST {
        true => purpose,
        false => Purpose::Bodiless,
    };
    let principal = match purpose {
        Purpose::Bodiless => service.identify_now(&shown),
        Purpose::Call | Purpose::TableOperation => service.identify(&shown).await,
    };
    let (bytes, memory) = if purpose == Purpose::Bodiless && body.is_end_stream() {
        (
            Bytes::new(),
            service.memory_without_body(principal.holder()),
        )
    } else {
        let mut body = IncomingBody::new(&head, body);
        match receive(service, &mut body, &shown, &principal).await {
            Ok((bytes, charge)) => (bytes, RequestMemory::new(charge)),
            Err(failure) => {
                body.discard().await;
                return reject(&gateway, purpose, head, &principal, failure).await;
            }
        }
    };
    let request = Request::from_parts(head, Body::from(bytes));
    let response = Arc::clone(&memory).scope(next.run(request)).await;
    // Escapes can make a reply several times as large as the values that were charged.
    if response.status().is_success()
        && !memory.add_reply(response.body().size_hint().lower() as usize)
    {
        return gateway.answer(Err(service.out_of_memory()));
    }
    charge_response(response, service, &shown, principal.holder(), Some(memory))
}

/// Checks the credentials, and admits the body.
async fn receive(
    service: &Service,
    body: &mut IncomingBody,
    shown: &Credentials,
    principal: &Principal,
) -> Result<(Bytes, Charge), Failure> {
    let denial = principal.authenticate().err();
    // Without valid credentials, only a small request is parsed. Its handler then rejects it, and names its keyspaces in the audit log.
    let (length_max, list_bytes_max) = match denial {
        Some(_) => (SMALL_BODY_BYTES_MAX, DENIED_LIST_BYTES_MAX),
        None => (HTTP_BODY_BYTES_MAX, LIST_BYTES_MAX),
    };
    let encoding = Json { list_bytes_max };
    let admitted = body
        .admit(service, shown, principal.holder(), encoding, length_max)
        .await;
    admitted.map_err(|error| match (error, denial) {
        (BodyError::TooLarge(_) | BodyError::TooManyItems(_), Some(denial)) => denial.into(),
        (BodyError::TooLarge(most), None) => Failure::request_too_large(most),
        (BodyError::TooManyItems(list), None) => Failure::too_many_items(list),
        (BodyError::Unavailable(failure), _) => failure,
        (BodyError::Unreadable(_), _) => Failure::invalid(
            "",
            "the request body is incomplete or malformed, and was not processed; send it again",
        ),
    })
}

/// Records a rejected request, and returns its response.
async fn reject(
    gateway: &Gateway,
    purpose: Purpose,
    mut head: Parts,
    principal: &Principal,
    mut failure: Failure,
) -> Response {
    let service = &gateway.service;
    match purpose {
        Purpose::Call => {
            let path = Path::<(String, String)>::from_request_parts(&mut head, &()).await;
            let (service_name, call) = path.map(|it| it.0).unwrap_or_default();
            match (ServiceName::named(&service_name), command_named(&call)) {
                (Some(ServiceName::Kv), Some(command)) => {
                    failure = service.reject_undecoded(principal, command, "", failure);
                }
                (Some(ServiceName::Admin), _) => {
                    let known = CALLS.iter().find(|it| it.1 == call);
                    let name = known.map_or("unknown", |it| it.1);
                    service.count(principal, name, None, failure.reason);
                }
                // The call is unknown, or needs no credentials.
                (Some(ServiceName::Kv), None) | (None, _) => {}
            }
        }
        Purpose::TableOperation => service.count(principal, "authenticate", None, failure.reason),
        Purpose::Bodiless => {}
    }
    let mut response = gateway.answer(Err(failure));
    // The body may not have been drained completely.
    response
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Drains the body of a request that was rejected for its headers.
pub(super) async fn discard(request: Request) {
    let (head, body) = request.into_parts();
    IncomingBody::new(&head, body).discard().await;
}

/// The unread part of a request's body.
pub(super) struct IncomingBody {
    chunks: BodyDataStream,
    /// The request's `Content-Length`, or `None` for a chunked body.
    pub(super) length: Option<usize>,
    is_http2: bool,
    /// Whether the client is waiting for `100 Continue`, which the first read sends.
    awaits_continue: bool,
    has_ended: bool,
}

impl Stream for IncomingBody {
    type Item = Result<Bytes, axum::Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.has_ended {
            return Poll::Ready(None);
        }
        this.awaits_continue = false;
        let next = ready!(this.chunks.poll_next_unpin(context));
        this.has_ended = !matches!(next, Some(Ok(_)));
        Poll::Ready(next)
    }
}

impl IncomingBody {
    pub(super) fn new(head: &Parts, body: Body) -> IncomingBody {
        let (declared, expected) = (body.size_hint().exact(), head.headers.get(EXPECT));
        IncomingBody {
            chunks: body.into_data_stream(),
            length: declared.map(|it| usize::try_from(it).unwrap_or(usize::MAX)),
            is_http2: head.version == Version::HTTP_2,
            awaits_continue: expected
                .is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"100-continue")),
            has_ended: false,
        }
    }

    /// Reads a body of at most `length_max` bytes at the expense of `holder`. After a failure, call [`IncomingBody::discard`].
    pub(super) async fn admit<E: Encoding<Error = axum::Error>>(
        &mut self,
        service: &Service,
        shown: &Credentials,
        holder: Holder,
        encoding: E,
        length_max: usize,
    ) -> Result<(Bytes, Charge), BodyError<axum::Error>> {
        let arrival = Arrival {
            service,
            shown,
            holder,
            encoding,
            length: self.length,
            length_max,
            shares_window: self.is_http2,
            patience: MEMORY_WAIT_MAX,
        };
        let mut bytes = Bytes::new();
        let charge = arrival.admit(&mut bytes, self).await?;
        Ok((bytes, charge))
    }

    /// Stops reading from a client that has stalled, so that the body is not drained either.
    pub(super) fn abandon(&mut self) {
        self.has_ended = true;
    }

    /// Drains the rest of the body, unless the client is waiting for `100 Continue` or the body is too large to drain.
    pub(super) async fn discard(mut self) {
        if self.awaits_continue || self.length.is_some_and(|it| it > HTTP_DRAIN_BYTES_MAX) {
            return;
        }
        let read_rest = async move {
            let mut bytes = 0;
            while bytes <= HTTP_DRAIN_BYTES_MAX
                && let Some(Ok(chunk)) = self.next().await
            {
                bytes += chunk.len();
            }
        };
        // A client that is too slow still gets the response, but may not read it.
        let _ = timeout(HTTP_DRAIN_WITHIN, read_rest).await;
    }
}
