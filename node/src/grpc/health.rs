//! Which levels a node can serve now, as `grpc.health.v1` and as `/healthz`.
//!
//! | service | SERVING when |
//! | --- | --- |
//! | the empty name, `hansa.v1.Kv` | the driver runs and has a replica to read from |
//! | `hansa.v1.Kv/eventual` | that replica is not still fetching what it lost |
//! | `hansa.v1.Kv/session` | the node takes writes, too: its data, its clock and its disk are in order |
//! | `hansa.v1.Kv/strong` | it votes, too, and reaches a quorum of every shard it holds |
//!
//! A node that lost data lists eventual only, though it answers those session reads it has everything for: who
//! asks for a node to hold a session with wants one that takes writes. A node that stops serves nothing.
//! A drained node, a witness and a node in the last stage of its removal say that they serve nothing, too.
//! `/healthz?level=strong` says the same of a level with 200 and 503. `/healthz` answers
//! 200 with the levels, also with none on a drained node
//! and while lost data is fetched: a restart would only begin that again. It answers 503 when nothing answers.

use std::sync::Arc;

use hansa_consistency::request::Level;
use hansa_proto::KV_SERVICE;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::server::HealthReporter;

use crate::limits::HEALTH_INTERVAL;
use crate::service::Edge;
use crate::service::admin::health::NotServing;

/// Keeps the health service up to date.
pub struct Reporter {
    reporter: HealthReporter,
}

/// A health service that says NOT_SERVING until it is kept, and who keeps it.
pub async fn service() -> (Reporter, HealthServer<impl Health>) {
    let (reporter, server) = tonic_health::server::health_reporter();
    let reporter = Reporter { reporter };
    reporter.report(None).await;
    (reporter, server)
}

impl Reporter {
    /// Takes over the driver's word every [`HEALTH_INTERVAL`], until the future is dropped.
    pub async fn keep(&self, edge: Arc<Edge>) {
        let mut ticks = tokio::time::interval(HEALTH_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut said, mut answered) = (None, true);
        loop {
            ticks.tick().await;
            let answers = edge.disk_answers();
            if answered && !answers {
                let silent = edge.metrics.disk_silent_for();
                tracing::error!(
                    ?silent,
                    "the disk is not responding, so writes cannot be made durable"
                );
            }
            answered = answers;
            let now = edge.levels();
            // Watchers are told of changes only.
            if said.as_ref() != Some(&now) {
                self.report(now.as_deref().ok()).await;
                if let Err(down @ NotServing::Silent) = now {
                    tracing::error!("{down}");
                }
                said = Some(now);
            }
        }
    }

    /// Says NOT_SERVING for everything: the node is about to stop.
    pub async fn stop(&self) {
        self.report(None).await;
    }

    async fn report(&self, levels: Option<&[Level]>) {
        let word = |serving| match serving {
            true => ServingStatus::Serving,
            false => ServingStatus::NotServing,
        };
        for name in ["", KV_SERVICE] {
            let status = word(levels.is_some());
            self.reporter.set_service_status(name, status).await;
        }
        for level in [Level::Eventual, Level::Session, Level::Strong] {
            let name = format!("{KV_SERVICE}/{}", level.name());
            let serving = levels.is_some_and(|levels| levels.contains(&level));
            self.reporter.set_service_status(name, word(serving)).await;
        }
    }
}
