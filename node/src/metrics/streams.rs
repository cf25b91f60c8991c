//! Metrics for change streams, the change history and consumers.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

use hansa_consistency::replica::Status;
use hansa_proto::v1;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{PeerLabels, put};
use crate::lock::lock;

/// The commands that wait for changes. Their latency does not reflect the node's performance.
pub(crate) const WAITS: [&str; 2] = ["changes", "pull"];

/// The metrics of change streams and consumers. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct StreamMetrics {
    waiting: Gauge,
    pub(crate) changes_sent: Counter,
    stalled: Family<PeerLabels, Counter>,
    /// The labels of the series in `stalled`, which a family cannot list.
    stalled_labels: Mutex<BTreeSet<PeerLabels>>,
    history: Gauge,
    stable_behind: Gauge,
    lag: Family<PeerLabels, Gauge<f64, AtomicU64>>,
    position_lag: Family<PeerLabels, Gauge<f64, AtomicU64>>,
    dead: Family<PeerLabels, Counter>,
    late: Family<PeerLabels, Counter>,
}

/// Counts a change stream request as open until the guard is dropped.
pub(crate) struct OpenStreamGuard<'a>(&'a Gauge);

impl Drop for OpenStreamGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl StreamMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_changes_waiting", &self.waiting);
        put(registry, "hansa_changes_told_total", &self.changes_sent);
        put(registry, "hansa_changes_stalled_total", &self.stalled);
        put(registry, "hansa_history_seconds", &self.history);
        put(registry, "hansa_stable_behind_seconds", &self.stable_behind);
        put(registry, "hansa_consumer_lag_seconds", &self.lag);
        put(
            registry,
            "hansa_consumer_position_lag_seconds",
            &self.position_lag,
        );
        put(registry, "hansa_consumer_dead_total", &self.dead);
        put(registry, "hansa_consumer_late_total", &self.late);
    }

    pub(crate) fn follower(&self) -> OpenStreamGuard<'_> {
        self.waiting.inc();
        OpenStreamGuard(&self.waiting)
    }

    /// Counts a change stream request whose reader is *stalled*: its cursor is old and does not advance.
    pub(crate) fn count_stalled(&self, keyspace: &str, level: &str) {
        let labels = vec![
            ("keyspace", keyspace.to_owned()),
            ("level", level.to_owned()),
        ];
        let mut all = self.lock_stalled_labels();
        self.stalled.get_or_create(&labels).inc();
        all.insert(labels);
    }

    /// Removes the series of a keyspace.
    pub(super) fn remove_keyspace(&self, keyspace: &str) {
        let label = ("keyspace", keyspace.to_owned());
        self.lock_stalled_labels().retain(|labels| {
            let stays = !labels.contains(&label);
            if !stays {
                self.stalled.remove(labels);
            }
            stays
        });
    }

    fn lock_stalled_labels(&self) -> MutexGuard<'_, BTreeSet<PeerLabels>> {
        lock(&self.stalled_labels)
    }

    pub(super) fn status(&self, status: &Status) {
        self.history.set(status.history.as_secs() as i64);
        self.stable_behind
            .set(status.stable_behind.as_secs() as i64);
    }

    /// Replaces the metrics of all consumers. Each entry of `all` has a consumer's status, and how far its saved stream position lags
    /// behind, in milliseconds.
    pub(crate) fn consumers(&self, all: &[(v1::ConsumerStatus, u64)]) {
        self.position_lag.clear();
        self.lag.clear();
        self.dead.clear();
        self.late.clear();
        for (consumer, position_lag_ms) in all {
            let (labels, slices) = (vec![("consumer", consumer.name.clone())], &consumer.slices);
            let lag_ms = slices.iter().map(|it| it.lag_ms).max().unwrap_or(0);
            self.lag.get_or_create(&labels).set(lag_ms as f64 / 1000.0);
            self.position_lag
                .get_or_create(&labels)
                .set(*position_lag_ms as f64 / 1000.0);
            let dead = slices.iter().map(|it| it.dead).sum();
            let counter = self.dead.get_or_create(&labels);
            counter.inner().store(dead, Ordering::Relaxed);
            let late = slices.iter().map(|it| it.late).sum();
            let counter = self.late.get_or_create(&labels);
            counter.inner().store(late, Ordering::Relaxed);
        }
    }
}
