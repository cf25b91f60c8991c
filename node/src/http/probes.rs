//! Keeps `/healthz` and `/metrics` available when event streams or other clients hold all ordinary connections.
//!
//! The listener then accepts connections into a small reserve (`server/connections.rs`). A connection in the reserve is
//! closed after one request, and `http/guard.rs` rejects that request unless it is a *probe*: a request for `/healthz`
//! or `/metrics`.

use axum::extract::{ConnectInfo, Request};
use axum::http::HeaderValue;
use axum::http::header::CONNECTION;
use axum::middleware::Next;
use axum::response::Response;

use crate::access::Credentials;

/// The listener's information about a connection.
#[derive(Clone, Debug)]
pub(crate) struct Accepted {
    pub(crate) shown: Credentials,
    /// Whether the connection was accepted into the reserve.
    pub(crate) is_reserved: bool,
}

/// Marks a request that arrived on a connection in the reserve.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reserved;

/// The outermost layer of the HTTP server. It gives each request the credentials of its connection, and closes a connection in
/// the reserve after the response.
pub(crate) async fn connection(
    ConnectInfo(accepted): ConnectInfo<Accepted>,
    mut request: Request,
    next: Next,
) -> Response {
    request.extensions_mut().insert(ConnectInfo(accepted.shown));
    if !accepted.is_reserved {
        return next.run(request).await;
    }
    request.extensions_mut().insert(Reserved);
    let mut response = next.run(request).await;
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(CONNECTION, close);
    response
}
