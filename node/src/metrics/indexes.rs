//! Metrics for the backfill of secondary indexes.

use std::sync::atomic::Ordering;

use hansa_consistency::unstable::index::IndexProgress;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::{PeerLabels, put};

/// The metrics of indexes. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct IndexMetrics {
    incomplete: Family<PeerLabels, Gauge>,
    backfilled: Family<PeerLabels, Counter>,
}

impl IndexMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_index_incomplete_shards", &self.incomplete);
        put(
            registry,
            "hansa_index_backfilled_rows_total",
            &self.backfilled,
        );
    }

    /// Replaces all series. Each item has the name of a keyspace, the name of an index and its progress.
    pub(crate) fn set<'a>(&self, all: impl Iterator<Item = (&'a str, &'a str, &'a IndexProgress)>) {
        self.incomplete.clear();
        self.backfilled.clear();
        for (keyspace, index, progress) in all {
            let labels = vec![
                ("keyspace", keyspace.to_owned()),
                ("index", index.to_owned()),
            ];
            let incomplete = progress.shards - progress.complete_shards;
            self.incomplete
                .get_or_create(&labels)
                .set(incomplete as i64);
            let counter = self.backfilled.get_or_create(&labels);
            (counter.inner()).store(progress.backfilled_rows, Ordering::Relaxed);
        }
    }
}
