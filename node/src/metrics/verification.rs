//! Metrics for the two background checks of stored data: the scrub and repair.
//!
//! The *scrub* verifies the checksums of this node's files and records (`scrub.rs`). *Repair* compares this node's rows with those of its
//! peers, and fixes the rows that differ.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hansa_consistency::key::ShardId;
use hansa_consistency::replica::RepairProgress;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use super::put;
use crate::lock::lock;

/// The shortest time for which the result of a check of the files counts as recent.
const VERDICT_RECENT_MIN: Duration = Duration::from_secs(8);

/// A result stays recent for `VERDICT_RECENT_MIN` plus this multiple of the check's duration, so that repeated checks take little of the
/// disk's time.
const VERDICT_RECENT_FACTOR: u32 = 20;

/// The result of a check of all tables.
#[derive(Clone, Debug, Default)]
pub(crate) struct Verdict {
    /// The shards that have lost rows.
    pub(crate) damaged_rows: BTreeSet<ShardId>,
    pub(crate) has_other_damage: bool,
}

/// The metrics of the scrub and of repair, and the damage that the scrub has found. [`METRICS`](super::METRICS) describes each metric.
#[derive(Default)]
pub(crate) struct VerificationMetrics {
    pub(crate) scrub_bytes: Counter,
    pub(crate) scrub_progress: Gauge<f64, AtomicU64>,
    pub(crate) scrub_completed: Gauge,
    store_damaged: Gauge,
    /// A description of the damage that repair cannot fix, for the node's status.
    damage: Mutex<Option<String>>,
    /// The last check of the files that ran at full speed, without the scrub's rate limit: its result, its end time, and how long the
    /// result counts as recent.
    verdict: Mutex<Option<(Verdict, Instant, Duration)>>,
    /// Whether a peer is waiting for a full-speed check.
    pub(crate) is_check_wanted: AtomicBool,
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

    /// Describes the damage that repair cannot fix, if there is any.
    pub(crate) fn damage(&self) -> Option<String> {
        lock(&self.damage).clone()
    }

    /// Records the result of a check that `took` this long.
    pub(crate) fn set_verdict(&self, verdict: Verdict, took: Duration) {
        *lock(&self.verdict) = Some((
            verdict,
            Instant::now(),
            VERDICT_RECENT_MIN + took * VERDICT_RECENT_FACTOR,
        ));
        self.is_check_wanted.store(false, Ordering::Relaxed);
    }

    /// The last result, if it is recent. Requests another check early enough that a caller who keeps asking always gets a result.
    pub(crate) fn recent_verdict(&self) -> Option<Verdict> {
        let last = lock(&self.verdict);
        if last
            .as_ref()
            .is_none_or(|(_, at, time)| at.elapsed() > *time / 2)
        {
            self.is_check_wanted.store(true, Ordering::Relaxed);
        }
        last.clone()
            .filter(|(_, at, time)| at.elapsed() < *time)
            .map(|it| it.0)
    }

    /// Records the directories that hold the damaged files that the node has replaced, oldest first. Reads the disk.
    pub(crate) fn set_healed(&self, directories: &[PathBuf]) {
        self.store_healed.set(directories.len() as i64);
        let advice = directories.last().map(|newest| {
            let next = match newest.join("store").exists() {
                true => {
                    "keep that directory, because it still holds rows that may exist nowhere else"
                }
                false => "then delete that directory",
            };
            format!("see {}/report and check the disk; {next}", newest.display())
        });
        *lock(&self.healed) = advice.unwrap_or_default();
    }

    /// Advice for the operator about the damaged files that the node has replaced. Empty if there are none.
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
