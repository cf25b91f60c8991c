//! Limits the size of request bodies.
//!
//! Many clients send the whole body before they read the response. If the node closed the connection earlier, they would report a broken
//! pipe instead of the error. The node therefore *drains* a rejected body: it reads and discards the rest, up to a size and a time.

use std::sync::Arc;

use axum::body::{Body, BodyDataStream, HttpBody as _};
use axum::extract::{Request, State};
use axum::http::HeaderValue;
use axum::http::header::{CONNECTION, EXPECT};
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use tokio::time::timeout;

use super::gateway::Gateway;
use crate::failure::Failure;
use crate::limits::{HTTP_BODY_BYTES_MAX, HTTP_DRAIN_BYTES_MAX, HTTP_DRAIN_WITHIN};

/// Middleware that reads the body, and responds with an error if the body is too large.
pub(super) async fn limit(
    State(gateway): State<Arc<Gateway>>,
    request: Request,
    next: Next,
) -> Response {
    if declared_bytes(&request) > HTTP_BODY_BYTES_MAX as u64 {
        discard(request).await;
        return too_large(&gateway);
    }
    let (head, body) = request.into_parts();
    let (mut chunks, mut bytes) = (body.into_data_stream(), Vec::<u8>::new());
    while let Some(chunk) = chunks.next().await {
        let Ok(chunk) = chunk else {
            let message =
                "the request body is incomplete or malformed, and was not processed; send it again";
            return gateway.answer(Err(Failure::invalid("", message)));
        };
        if bytes.len() + chunk.len() > HTTP_BODY_BYTES_MAX {
            drop(bytes);
            drain(chunks).await;
            return too_large(&gateway);
        }
        bytes.extend_from_slice(&chunk);
    }
    next.run(Request::from_parts(head, Body::from(bytes))).await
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

pub(super) async fn drain(mut chunks: BodyDataStream) {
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

fn too_large(gateway: &Gateway) -> Response {
    let mut response = gateway.answer(Err(Failure::request_too_large(HTTP_BODY_BYTES_MAX)));
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    response
}
