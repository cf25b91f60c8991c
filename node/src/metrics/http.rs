//! The HTTP endpoints `/metrics` for Prometheus and `/healthz` for probes.

use std::sync::Arc;

use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use hansa_consistency::request::Level;

use super::Metrics;
use crate::settings::level_from;

/// The node's state, as the HTTP endpoints query it.
pub(crate) trait Health: Send + Sync + 'static {
    /// Updates the gauges. Called before the metrics are read.
    fn refresh(&self, metrics: &Metrics);
    /// Whether the node serves any requests. Both results carry an explanation.
    fn check(&self) -> Result<String, String>;
    /// Whether the node can serve this consistency level now. By default, a node that passes [`Health::check`] serves all levels.
    fn serves(&self, level: Level) -> bool {
        let _ = level;
        self.check().is_ok()
    }
    /// Whether the node can serve level `regional` now. By default, it can if it serves `strong`.
    fn serves_regional(&self) -> bool {
        self.serves(Level::Strong)
    }
    /// Whether the node is a witness that votes and reaches its quorums. By default, a node is not a witness.
    fn is_voting_witness(&self) -> bool {
        false
    }
}

type Shared = (Arc<Metrics>, Arc<dyn Health>);

/// The routes for `/metrics` and `/healthz`.
pub(crate) fn pages(metrics: Arc<Metrics>, health: Arc<dyn Health>) -> Router {
    Router::new()
        .route("/metrics", get(metrics_page))
        .route("/healthz", get(health_page))
        .with_state((metrics, health))
}

async fn metrics_page(State((metrics, health)): State<Shared>) -> impl IntoResponse {
    health.refresh(&metrics);
    match metrics.encode() {
        Ok(text) => {
            let form = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            (StatusCode::OK, [(CONTENT_TYPE, form)], text)
        }
        Err(error) => {
            let form = "text/plain; charset=utf-8";
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            (status, [(CONTENT_TYPE, form)], error.to_string())
        }
    }
}

/// Serves `/healthz`. With a query such as `?level=strong`, the node must also be able to serve that level. Load balancers need this
/// stricter check. Liveness probes omit the level, because their failure restarts the node. A witness serves no level, so a check that
/// does not route clients adds `witness=true`, with which a voting witness passes too.
async fn health_page(
    State((_, health)): State<Shared>,
    RawQuery(query): RawQuery,
) -> (StatusCode, String) {
    let query = query.unwrap_or_default();
    let mut levels = query.split('&').filter_map(|it| it.strip_prefix("level="));
    let is_served = match levels.next() {
        None => true,
        Some("regional") => health.serves_regional(),
        Some(word) if let Some(level) = level_from(word) => health.serves(level),
        Some(_) => {
            let advice = "unknown consistency level: use eventual, session, regional or strong\n";
            return (StatusCode::BAD_REQUEST, advice.to_owned());
        }
    };
    let accepts_witness = query.split('&').any(|it| it == "witness=true");
    let is_ready = is_served || (accepts_witness && health.is_voting_witness());
    match health.check() {
        Ok(text) if !is_ready => (StatusCode::SERVICE_UNAVAILABLE, text + "\n"),
        Ok(text) => (StatusCode::OK, text + "\n"),
        Err(text) => (StatusCode::SERVICE_UNAVAILABLE, text + "\n"),
    }
}
