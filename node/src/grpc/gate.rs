//! Middleware that authorizes a gRPC call before its handler runs.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use crate::access::Credentials;
use crate::service::Edge;
use crate::service::request::gate::{CALLS, DESCRIBE_SITE, JOIN};

/// Runs before the services of `hansa.v1` on the client port.
pub(super) async fn gate(State(edge): State<Arc<Edge>>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if !path.starts_with("/hansa.v1.Kv/") && path != JOIN && path != DESCRIBE_SITE {
        let name = CALLS
            .iter()
            .find(|(known, ..)| *known == path)
            .map_or("", |(_, name, _)| name);
        let shown = Credentials::of(request.extensions(), request.headers());
        if let Err(failure) = edge.admit(&shown, name).await {
            return edge.refusal(failure).into_http();
        }
    }
    next.run(request).await
}
