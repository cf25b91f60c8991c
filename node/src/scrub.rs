//! The scrub: verifies the checksums of all files and records in the background.
//!
//! Startup verifies only the metadata of a large store (`open/check.rs`), and requests verify only the records that they read. The scrub
//! finds damage in all other records, while the other replicas are still intact. It runs on its own thread and never waits for the
//! driver, the thread that runs the core.
//!
//! # Pace
//!
//! A *pass* first reads every byte of the engine's tables, including their indexes and filters (`scrub/files.rs`). It then reads all
//! records in batches. One pass starts in each configured scrub period, and is paced to take that period. A small store finishes early,
//! because a pass reads at least [`BYTES_PER_SECOND_MIN`]. A slow disk finishes late, because a pass reads for at most a tenth of the
//! time. The file `DATA/scrub` lets a pass resume after a restart.
//!
//! # Damage
//!
//! | Finding | Reaction |
//! | --- | --- |
//! | A row whose checksum fails | The core fetches the row from a peer. |
//! | An index entry whose checksum fails | The core derives the entries of that index again. |
//! | A damaged table whose data peers have | The node restarts to heal itself (`open/heal.rs`). |
//! | Any other record or file | The node reports the damage in its status and metrics, and needs its operator. |
//!
//! In the last case, the node keeps serving its intact records. It stops voting when the core needs a damaged record.
//! After any damage, including damage that the core has found, the next startup verifies every record.

mod files;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};
use std::{fs, io};

use bytes::Bytes;
use hansa_consistency::key::{NodeId, Row, is_index_entry};
use hansa_consistency::port::Family;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use self::files::FileChecks;
pub(crate) use self::files::Healable;
use crate::background::BackgroundThread;
use crate::driver::DriverHandle;
use crate::metrics::Metrics;
use crate::open::check::{is_suspect, mark_suspect};
use crate::settings::LiveNames;
use crate::store::{Store, StoreError, View};

/// The name of the progress file in the data directory.
const FILE: &str = "scrub";

/// The size of a batch in bytes. It is small because a batch holds one snapshot of the engine open, and a shutdown waits for the batch
/// to end.
const BATCH_BYTES: u64 = 256 << 10;

/// The lowest rate of a pass on a disk that keeps up, in bytes per second.
const BYTES_PER_SECOND_MIN: f64 = 1_048_576.0;

/// The pause after a batch is at least this many times as long as the batch took.
const PAUSE_PER_READ: u32 = 9;

/// How often the thread checks whether the core has found damage.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How often the progress is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after the operating system has rejected a read.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How many bytes of the pass's current storage key are saved in the progress file. They identify a shard, and contain nothing of a
/// user's key.
const SAVED_KEY_BYTES: usize = 4;

/// The inputs of the scrub.
pub(crate) struct ScrubParts {
    /// The store. The reference is weak, so that an idle scrub does not keep the store open.
    pub(crate) store: Weak<dyn Store>,
    pub(crate) dir: PathBuf,
    pub(crate) period: Duration,
    /// Whether startup has verified every record, which counts as a pass.
    pub(crate) is_verified: bool,
    pub(crate) driver: DriverHandle,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) names: LiveNames,
    pub(crate) node: NodeId,
    /// Receives the damage that the node can heal by restarting.
    pub(crate) healable: watch::Sender<Option<Healable>>,
}

/// Starts the scrub thread. When it is stopped, it ends after its current batch.
///
/// # Errors
/// The operating system cannot create a thread.
pub(crate) fn start(parts: ScrubParts) -> io::Result<BackgroundThread> {
    BackgroundThread::spawn("hansa-scrub", move |stopped| {
        let worker = Worker {
            files: FileChecks::new(is_suspect(&parts.dir)),
            parts,
            stopped,
            has_damage: false,
            is_marked: false,
        };
        worker.run();
    })
}

/// The position of the current pass, and the results of the previous pass.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// The position in [`Family::ALL`] of the family that is being read.
    family: usize,
    /// The lowest key of that family that has not been read.
    from: Vec<u8>,
    /// The bytes of keys and values that the current pass has read.
    bytes: u64,
    /// The bytes that the previous pass read. They estimate the size of this pass better than the engine can, because the engine reports
    /// only the compressed size.
    previous_bytes: u64,
    /// When the previous pass ended, in Unix seconds, or 0 if no pass has ended yet.
    completed: u64,
}

/// Damage that a batch has found.
#[derive(PartialEq, Eq, Debug)]
enum Finding {
    /// A row that a peer can replace.
    Row(Row),
    /// The storage key of an index entry, which the core can derive again.
    Entry(Bytes),
    /// Damage that needs a rebuild, with its description.
    Other(String),
}

impl Finding {
    /// Classifies a record that cannot be read.
    fn of(family: Family, key: &[u8], error: &StoreError) -> Finding {
        let (is_data, key) = (
            family == Family::Data && error.is_damage(),
            Bytes::copy_from_slice(key),
        );
        match Row::from_bytes(key.clone()) {
            _ if is_data && is_index_entry(&key) => Finding::Entry(key),
            Some(row) if is_data => Finding::Row(row),
            _ => Finding::Other(error.to_string()),
        }
    }
}

impl Progress {
    /// Reads the saved progress. Without a valid file, the pass starts from the beginning.
    fn load(dir: &Path) -> Progress {
        let text = fs::read(dir.join(FILE)).unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    /// Saves the progress without a sync. Losing it only repeats work.
    fn save(&self, dir: &Path) {
        let mut saved = self.clone();
        saved.from.truncate(SAVED_KEY_BYTES);
        if let Ok(text) = serde_json::to_vec(&saved) {
            let _ = fs::write(dir.join(FILE), text);
        }
    }

    fn is_complete(&self) -> bool {
        self.family >= Family::ALL.len()
    }

    /// Ends the current pass, and moves to the beginning of the next pass.
    fn complete(&mut self) {
        *self = Progress {
            previous_bytes: self.bytes,
            completed: UNIX_EPOCH.elapsed().unwrap_or_default().as_secs(),
            ..Progress::default()
        };
    }

    /// Estimates the size of the current pass in bytes.
    fn total_bytes(&self, table_bytes: u64) -> u64 {
        table_bytes.max(self.previous_bytes).max(self.bytes).max(1)
    }

    /// Verifies the next batch of records, and adds any damage to `findings`.
    ///
    /// # Errors
    /// The operating system rejected a read, which does not indicate damage. The next batch continues at that record.
    fn read_batch(
        &mut self,
        view: &dyn View,
        findings: &mut Vec<Finding>,
    ) -> Result<(), StoreError> {
        let Some(&family) = Family::ALL.get(self.family) else {
            return Ok(());
        };
        let (from, end) = (self.from.clone(), self.bytes.saturating_add(BATCH_BYTES));
        let mut has_more = false;
        let scanned = view.scan_each(family, &from, None, &mut |key, value| {
            if key < &self.from[..] {
                // The keys went backward, so a block with a valid checksum is in the wrong place. Stop here, because continuing from
                // its keys could repeat the same records forever.
                findings.push(Finding::Other(format!(
                    "the keys of column family {} are out of order",
                    family.name()
                )));
                return ControlFlow::Break(());
            }
            let value_bytes = match value {
                Ok(value) => value.len(),
                Err(error) => {
                    findings.push(Finding::of(family, key, &error));
                    0
                }
            };
            self.bytes = self.bytes.saturating_add((key.len() + value_bytes) as u64);
            // Continue at the lowest key after this key, which is this key plus a zero byte.
            self.from.clear();
            self.from.extend_from_slice(key);
            self.from.push(0);
            has_more = self.bytes >= end;
            match has_more {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        match scanned {
            Ok(()) if has_more => return Ok(()),
            Ok(()) => {}
            // The engine cannot scan past an unreadable block, so the pass skips the rest of the family.
            Err(error) if error.condemns() => findings.push(Finding::Other(error.to_string())),
            Err(error) => return Err(error),
        }
        self.family += 1;
        self.from.clear();
        Ok(())
    }
}

/// Returns the pause after a batch of `bytes` that `took` this long, in a pass of `total_bytes`.
fn pause_after(bytes: u64, took: Duration, total_bytes: u64, period: Duration) -> Duration {
    let rate = total_bytes as f64 / period.as_secs_f64().max(1.0);
    let planned = Duration::from_secs_f64(bytes as f64 / rate.max(BYTES_PER_SECOND_MIN));
    planned.saturating_sub(took).max(took * PAUSE_PER_READ)
}

/// The state of the scrub thread.
struct Worker {
    parts: ScrubParts,
    stopped: mpsc::Receiver<()>,
    /// Whether the scrub has found any damage since startup.
    has_damage: bool,
    /// Whether the data directory is marked for a full verification.
    is_marked: bool,
    files: FileChecks,
}

impl Worker {
    fn run(mut self) {
        let mut progress = Progress::load(&self.parts.dir);
        let mut idle = Duration::ZERO;
        self.report_healed();
        if self.parts.is_verified {
            progress.bytes = progress.previous_bytes;
            progress.complete();
            self.parts.metrics.verification.scrub_progress.set(1.0);
            idle = self.parts.period;
        }
        loop {
            let completed = progress.completed as i64;
            self.parts
                .metrics
                .verification
                .scrub_completed
                .set(completed);
            if self.pause(idle).is_break() {
                return;
            }
            let began = Instant::now();
            let flow = self.pass(&mut progress);
            progress.save(&self.parts.dir);
            if flow.is_break() {
                return;
            }
            idle = self.parts.period.saturating_sub(began.elapsed());
        }
    }

    /// Runs the current pass to its end. Breaks if the node stops first.
    fn pass(&mut self, progress: &mut Progress) -> ControlFlow<()> {
        let metrics = Arc::clone(&self.parts.metrics);
        let metrics = &metrics.verification;
        if progress.family == 0 && progress.from.is_empty() {
            self.check_files(true)?;
        }
        let (mut saved_at, mut needs_rebuild) = (Instant::now(), false);
        while !progress.is_complete() {
            let Some(store) = self.parts.store.upgrade() else {
                return ControlFlow::Break(());
            };
            let (began, before, mut findings) = (Instant::now(), progress.bytes, Vec::new());
            let read = progress.read_batch(&*store, &mut findings);
            let (took, bytes) = (began.elapsed(), progress.bytes - before);
            let total_bytes = progress.total_bytes(store.table_bytes());
            drop(store);
            self.has_damage |= !findings.is_empty();
            // Mark the directory before reporting the damage, so that a restart in response to the report runs a full verification.
            self.mark_if_damaged();
            for finding in findings {
                match finding {
                    Finding::Row(row) => self.parts.driver.report_damaged_row(row),
                    Finding::Entry(key) => self.parts.driver.report_damaged_entry(key),
                    Finding::Other(_) if needs_rebuild => {}
                    Finding::Other(what) => {
                        needs_rebuild = true;
                        self.check_files(false)?;
                        if !self.files.has_damage {
                            self.report_unhealable(&what);
                        }
                    }
                }
            }
            metrics.scrub_bytes.inc_by(bytes);
            // The total is an estimate, so only the end of the pass reports 1.
            let done = progress.bytes as f64 / total_bytes as f64;
            metrics.scrub_progress.set(done.min(0.99));
            if saved_at.elapsed() >= SAVE_INTERVAL {
                progress.save(&self.parts.dir);
                saved_at = Instant::now();
            }
            self.pause(match read {
                Ok(()) => pause_after(bytes, took, total_bytes, self.parts.period),
                Err(error) => {
                    tracing::warn!(%error, "the scrub cannot read the store; retrying");
                    RETRY_AFTER
                }
            })?;
        }
        if !needs_rebuild && !self.files.has_damage {
            metrics.set_damage(None);
        }
        tracing::info!(
            bytes = progress.bytes,
            needs_rebuild,
            "finished a scrub pass"
        );
        progress.complete();
        metrics.scrub_progress.set(1.0);
        ControlFlow::Continue(())
    }

    /// Waits, and meanwhile watches for damage that the core finds. Breaks when the node stops.
    fn pause(&mut self, time: Duration) -> ControlFlow<()> {
        let began = Instant::now();
        loop {
            let left = time.saturating_sub(began.elapsed());
            let woken = self.stopped.recv_timeout(left.min(WATCH_INTERVAL));
            self.mark_if_damaged();
            if woken != Err(RecvTimeoutError::Timeout) {
                return ControlFlow::Break(());
            }
            self.watch_files()?;
            if left <= WATCH_INTERVAL {
                return ControlFlow::Continue(());
            }
        }
    }

    /// Makes the next startup verify every record if any damage is known. A failure is retried by the next call.
    fn mark_if_damaged(&mut self) {
        if !self.is_marked && (self.has_damage || self.parts.driver.status().damage.is_some()) {
            self.is_marked = mark_suspect(&self.parts.dir).is_ok();
        }
    }
}

#[cfg(test)]
mod tests;
