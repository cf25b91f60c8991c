//! Metrics for the two background checks of stored data: the scrub and repair.

use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;

use hansa_consistency::replica::RepairProgress;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::put;
use crate::lock::lock;

/// [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct VerificationMetrics {
    pub(crate) scrub_bytes: Counter,
    pub(crate) scrub_progress: Gauge<f64, AtomicU64>,
    pub(crate) scrub_completed: Gauge,
    store_damaged: Gauge,
    /// The description of that damage, for the node's status.
    damage: Mutex<Option<String>>,
    store_healed: Gauge,
    /// Describes the damaged files that the node has replaced, for its status.
    healed: Mutex<String>,
    repair_progress: Gauge<f64, AtomicU64>,
    repair_age: Gauge,
}

impl VerificationMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        put(registry, "hansa_scrub_bytes_total", &self.scrub_bytes);
        put(registry, "hansa_scrub_progress", &self.scrub_progress);
        put(
            registry,
            "hansa_scrub_completed_seconds",
            &self.scrub_completed,
        );
        put(registry, "hansa_store_damaged", &self.store_damaged);
        put(registry, "hansa_repair_progress", &self.repair_progress);
        put(registry, "hansa_repair_age_seconds", &self.repair_age);
        put(registry, "hansa_store_healed", &self.store_healed);
    }

    /// Sets or clears the damage that the scrub has found and that repair cannot fix.
    pub(crate) fn set_damage(&self, damage: Option<String>) {
        self.store_damaged.set(i64::from(damage.is_some()));
        *lock(&self.damage) = damage;
    }

    /// Describes that damage.
    pub(crate) fn damage(&self) -> Option<String> {
        lock(&self.damage).clone()
    }

    /// Sets the directories that keep the files that the node has replaced, oldest first.
    pub(crate) fn set_healed(&self, directories: &[PathBuf]) {
        self.store_healed.set(directories.len() as i64);
        *lock(&self.healed) = directories.last().map_or_else(String::new, |newest| {
            let newest = newest.display();
            format!("see {newest}/report and check the disk; delete that directory when the node votes again")
        });
    }

    /// Advises the operator about those files. Empty if there are none.
    pub(crate) fn healed(&self) -> String {
        lock(&self.healed).clone()
    }

    pub(super) fn repair(&self, repair: &RepairProgress) {
        let shards: usize = repair.pairs.values().map(|it| it.shards).sum();
        let compared: usize = repair.pairs.values().map(|it| it.compared).sum();
        self.repair_progress
            .set(match repair.running && compared < shards {
                true => compared as f64 / shards as f64,
                false => 1.0,
            });
        self.repair_age
            .set(repair.ended.map_or(-1, |it| it.as_secs() as i64));
    }
}
