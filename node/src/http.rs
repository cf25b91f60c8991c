//! What a node serves over HTTP, beside gRPC.
//!
//! | path | what |
//! | --- | --- |
//! | `/metrics`, `/healthz` | for Prometheus and probes: [`crate::metrics`] |
//! | `/v1/kv/CALL`, `/v1/admin/CALL` | `gateway`: calls of `hansa.v1`, as JSON |
//! | `/v1/changes/KEYSPACE` | `events`: changes as server-sent events |
//! | `/v1/rows/KEYSPACE/KEY` | `rows`: a get that HTTP caches understand |
//! | `/openapi.json` | `openapi`: what they take and give |
//! | `/ui` | `console`: a page for people, made from all of the above |
//! | anything else | `hints`: what there is |
//!
//! Without certificates whoever asks may do everything: all but the first line is for this machine only, unless the setting `console`
//! says otherwise, and `guard` keeps the pages of strangers out that a browser shows.

mod console;
mod events;
mod gateway;
mod guard;
pub(crate) mod hints;
mod openapi;
mod rows;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn;
use axum::routing::{get, post};

use self::gateway::Gateway;
pub(crate) use self::gateway::metrics_gate;
pub use crate::json;
use crate::json::DescriptorError;
use crate::limits::HTTP_BODY_BYTES_MAX;
use crate::service::Edge;

/// The gateway and the console of a node.
///
/// # Errors
/// When the descriptors of `hansa.v1` are damaged, which a build of this crate can not bring about.
pub fn routes(edge: &Arc<Edge>) -> Result<Router, DescriptorError> {
    let gateway = Arc::new(Gateway::new(Arc::clone(edge))?);
    let routes = Router::new()
        .route(
            "/v1/{service}/{call}",
            post(gateway::call).fallback(hints::no_post),
        )
        .route("/v1/changes/{keyspace}", get(events::follow))
        .route("/v1/rows/{keyspace}/{*key}", get(rows::get))
        .route("/openapi.json", get(gateway::describe))
        .with_state(gateway)
        .merge(console::routes())
        .fallback(hints::nowhere)
        .layer(DefaultBodyLimit::max(HTTP_BODY_BYTES_MAX))
        .layer(from_fn(guard::guard));
    Ok(routes)
}
