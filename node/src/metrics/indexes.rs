//! Metrics for the backfill of secondary indexes, and for the checks of unique indexes.

use std::sync::atomic::Ordering;

use hansa_consistency::index::IndexProgress;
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
    duplicates: Family<PeerLabels, Gauge>,
    checking: Family<PeerLabels, Gauge>,
    unchecked: Family<PeerLabels, Gauge>,
}

/// The state of one unique index.
pub(crate) struct UniqueFigures<'a> {
    pub(crate) keyspace: &'a str,
    pub(crate) index: &'a str,
    /// The result of the latest check, or `None` until it has ended.
    pub(crate) duplicates: Option<u64>,
    pub(crate) unchecked_rows: u64,
}

fn labels_of(keyspace: &str, index: &str) -> PeerLabels {
    vec![
        ("keyspace", keyspace.to_owned()),
        ("index", index.to_owned()),
    ]
}

impl IndexMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_index_incomplete_shards", &self.incomplete);
        put(
            registry,
            "hansa_index_backfilled_rows_total",
            &self.backfilled,
        );
        put(registry, "hansa_index_duplicates", &self.duplicates);
        put(registry, "hansa_index_checking", &self.checking);
        put(registry, "hansa_index_unchecked_rows", &self.unchecked);
    }

    /// Replaces the series of unique indexes.
    pub(crate) fn set_unique<'a>(&self, all: impl Iterator<Item = UniqueFigures<'a>>) {
        let families = [&self.duplicates, &self.checking, &self.unchecked];
        for family in families {
            family.clear();
        }
        for it in all {
            let labels = labels_of(it.keyspace, it.index);
            let values = [
                it.duplicates.unwrap_or(0),
                u64::from(it.duplicates.is_none()),
                it.unchecked_rows,
            ];
            for (family, value) in families.into_iter().zip(values) {
                family.get_or_create(&labels).set(value as i64);
            }
        }
    }

    /// Replaces the series of the backfills. Each item has the name of a keyspace, the name of an index and its progress.
    pub(crate) fn set<'a>(&self, all: impl Iterator<Item = (&'a str, &'a str, &'a IndexProgress)>) {
        self.incomplete.clear();
        self.backfilled.clear();
        for (keyspace, index, progress) in all {
            let labels = labels_of(keyspace, index);
            let incomplete = progress.shards - progress.complete_shards;
            self.incomplete
                .get_or_create(&labels)
                .set(incomplete as i64);
            let counter = self.backfilled.get_or_create(&labels);
            (counter.inner()).store(progress.backfilled_rows, Ordering::Relaxed);
        }
    }
}
