//! The HTTP transport: a JSON gateway to the gRPC API, and a web console.
//!
//! The gateway calls the same request handlers as gRPC, so both transports have the same consistency levels, access
//! checks and errors. `http/tests/conformance.txt` tests one list of calls over both. See `docs/build/http.md` for the
//! user's view.
//!
//! | Path | File | Purpose |
//! | --- | --- | --- |
//! | `/v1/kv/CALL`, `/v1/admin/CALL` | `http/gateway.rs` | Calls of `hansa.v1` as JSON. Read this file first. |
//! | `/v1/rows/KEYSPACE/KEY` | `http/rows.rs` | A read of one row that supports HTTP caching |
//! | `/v1/changes/KEYSPACE` | `http/events.rs` | A change stream as server-sent events |
//! | `/openapi.json` | `http/openapi.rs` | The OpenAPI description |
//! | `/ui` | `http/console.rs` | The web console, which uses the other paths |
//! | `/ui/tables/OPERATION` | `http/gateway.rs` | The console's operations on DynamoDB tables |
//! | `/metrics`, `/healthz` | `metrics/http.rs` | Prometheus metrics and health probes |
//! | Any other path | `http/hints.rs` | An error that lists the valid paths |
//!
//! Without certificates, every caller has all permissions. All paths except `/metrics` and `/healthz` are then served
//! only to the local machine, unless the setting `console` says otherwise. `http/guard.rs` blocks requests that other
//! websites make through the user's browser. `http/probes.rs` reserves connections for `/metrics` and `/healthz`.
//! `http/body.rs` admits a request before its body is parsed, and `http/outgoing.rs` charges the response to the memory budget.
//! `http/missing.rs` rejects a key or a condition that is `null` or empty, and `http/batch.rs` turns a failed item into an error.
//! `http/endpoint.rs` serves the separate port of the DynamoDB API.

mod batch;
mod body;
mod console;
pub(crate) mod endpoint;
mod events;
mod gateway;
mod guard;
pub(crate) mod hints;
mod missing;
mod openapi;
pub(crate) mod outgoing;
pub(crate) mod probes;
mod rows;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::DefaultBodyLimit;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, get, post};

use self::body::Purpose;
use self::gateway::Gateway;
pub(crate) use self::gateway::metrics_gate;
use self::guard::Guard;
use crate::json::DescriptorError;
use crate::limits::HTTP_BODY_BYTES_MAX;
use crate::service::Service;
use crate::settings::HttpSettings;

/// The gateway and the console of a node. Browsers may also use the `allowed` host names and origins.
pub(crate) fn routes(
    service: &Arc<Service>,
    allowed: &HttpSettings,
) -> Result<Router, DescriptorError> {
    let gateway = Arc::new(Gateway::new(Arc::clone(service))?);
    let guard = Arc::new(Guard {
        allowed: allowed.clone(),
        gateway: Arc::clone(&gateway),
    });
    let calls: [(&str, Purpose, MethodRouter<Arc<Gateway>>); 5] = [
        (
            "/v1/{service}/{call}",
            Purpose::Call,
            post(gateway::call).fallback(hints::wrong_method),
        ),
        (
            "/v1/changes/{keyspace}",
            Purpose::Bodiless,
            get(events::follow),
        ),
        (
            "/v1/rows/{keyspace}/{*key}",
            Purpose::Bodiless,
            get(rows::get),
        ),
        (
            "/ui/tables/{operation}",
            Purpose::TableOperation,
            post(gateway::table_operation),
        ),
        ("/openapi.json", Purpose::Bodiless, get(gateway::describe)),
    ];
    let state = |purpose: Purpose| (Arc::clone(&gateway), purpose);
    let mut routes = console::routes()
        .fallback(hints::nowhere)
        .layer(from_fn_with_state(state(Purpose::Bodiless), body::admit));
    for (path, purpose, handler) in calls {
        let handler: MethodRouter = handler.with_state(Arc::clone(&gateway));
        let admitted: MethodRouter = handler.layer(from_fn_with_state(state(purpose), body::admit));
        routes = routes.route(path, admitted);
    }
    let routes = routes
        .layer(DefaultBodyLimit::max(HTTP_BODY_BYTES_MAX))
        .layer(from_fn_with_state(guard, guard::guard));
    Ok(routes)
}
