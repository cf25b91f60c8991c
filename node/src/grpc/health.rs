//! Reports the consistency levels that a node can serve now, through `grpc.health.v1` and `/healthz`.
//!
//! | Service | Condition for `SERVING` |
//! | --- | --- |
//! | The empty name, `hansa.v1.Kv` | The node's replica is running and can serve reads. |
//! | `hansa.v1.Kv/eventual` | In addition, the replica is not fetching lost data. |
//! | `hansa.v1.Kv/session` | In addition, the node accepts writes: its data, clock and disk are healthy, and it reaches a peer if its region has several replicas. |
//! | `hansa.v1.Kv/regional` | In addition, its region stores a regional keyspace, and the node votes and reaches a quorum in those shards. |
//! | `hansa.v1.Kv/strong` | In addition to `session`, the node votes and reaches a quorum of every shard that it holds. |
//!
//! A node that lost data lists at most `eventual`. It does answer the session reads for which it has the data, but it does not list
//! `session`, because a client that chooses a node for a session also needs to write. A node reports that it serves nothing if it is
//! stopping, is drained, is in the last stage of its removal, or is a *witness*, which votes but serves no clients.
//!
//! `/healthz?level=strong` reports one level with status 200 or 503. Plain `/healthz` returns 200 with the list of
//! levels, or 503 if the node cannot answer at all. It returns 200 even with an empty list on a drained node, and while
//! the node fetches lost data, because a restart would only start the fetch again.

use std::sync::Arc;

use hansa_consistency::request::Level;
use hansa_proto::KV_SERVICE;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::HealthReporter;

use crate::driver::Condition;
use crate::limits::HEALTH_INTERVAL;
use crate::service::Service;
use crate::service::admin::health::NotServing;
use crate::settings::REGIONAL;

/// Keeps the health service up to date.
pub(crate) struct Reporter {
    reporter: HealthReporter,
}

/// Returns a health service and its reporter. The service reports NOT_SERVING until the reporter runs.
pub(crate) async fn service() -> (Reporter, HealthServer<impl Health>) {
    let (reporter, server) = tonic_health::server::health_reporter();
    let reporter = Reporter { reporter };
    reporter.report(None).await;
    (reporter, server)
}

impl Reporter {
    /// Updates the service from the driver's status every `HEALTH_INTERVAL`, until the future is dropped.
    pub(crate) async fn keep(&self, service: Arc<Service>) {
        let mut ticks = tokio::time::interval(HEALTH_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut said, mut answered) = (None, true);
        loop {
            ticks.tick().await;
            let answers = service.disk_answers();
            // A node whose disk is full or has failed does not sync at all, so log missing syncs only while the node is serving.
            if answered && !answers && service.driver.condition() == Condition::Serving {
                let silent = service.metrics.disk_silent_for();
                tracing::error!(
                    ?silent,
                    "the disk is not responding, so writes cannot be made durable"
                );
            }
            answered = answers;
            let now = service.level_names();
            // Notify watchers only of changes.
            if said.as_ref() != Some(&now) {
                self.report(now.as_deref().ok()).await;
                if let Err(down @ NotServing::Silent) = now {
                    tracing::error!("{down}");
                }
                said = Some(now);
            }
        }
    }

    /// Reports NOT_SERVING for all services, because the node is about to stop.
    pub(crate) async fn stop(&self) {
        self.report(None).await;
    }

    async fn report(&self, levels: Option<&[&str]>) {
        let word = |serving| match serving {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        for name in ["", KV_SERVICE] {
            let status = word(levels.is_some());
            self.reporter.set_service_status(name, status).await;
        }
        let names = [Level::Eventual, Level::Session, Level::Strong].map(Level::name);
        for level in names.into_iter().chain([REGIONAL]) {
            let name = format!("{KV_SERVICE}/{level}");
            let serving = levels.is_some_and(|levels| levels.contains(&level));
            self.reporter.set_service_status(name, word(serving)).await;
        }
    }
}
