//! Background compaction, which reclaims disk space.
//!
//! Overwritten and deleted records, and log entries that are no longer needed, stay in the engine's files until those
//! files are compacted (*merged*). The files that a compaction has replaced stay on disk until the engine next looks
//! for unused files.
//!
//! Compaction runs while the node is nearly idle, and only if enough data was written or freed since the last run. Its total
//! cost is therefore a small multiple of the data written. The file `DATA/unmerged` keeps the byte count across
//! restarts. Compaction runs immediately, regardless of load, after a rotation of data keys, on an operator's request, and
//! repeatedly on a full disk.
//!
//! A large store is compacted in steps. The work pauses when load returns, and continues when the node is idle again.

mod erasures;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

pub(crate) use self::erasures::ErasureRequests;
use crate::background::BackgroundThread;
use crate::limits::{MAINTAIN_FROM_BYTES, MAINTENANCE_INTERVAL, QUIET_BYTES, ROTATION_LOOKED_AT};
use crate::lock::lock;
use crate::store::keyring::Keyring;
use crate::store::{Stats, Store, StoreError};

/// The shortest time between the starts of two compactions on a full disk.
const RELIEF_INTERVAL: Duration = Duration::from_secs(10);

/// The compactions that an operator requests, and the erasures that an edge site requests.
#[derive(Default)]
pub(crate) struct Compactions(Mutex<Requests>, ErasureRequests);

#[derive(Default)]
struct Requests {
    made: u64,
    served: u64,
    last: Option<Compacted>,
}

/// The result of a compaction. The sizes are bytes on disk.
#[derive(Clone, Debug)]
pub(crate) struct Compacted {
    pub(crate) before: u64,
    pub(crate) after: u64,
    pub(crate) error: Option<String>,
}

impl Compactions {
    pub(crate) fn erasures(&self) -> &ErasureRequests {
        &self.1
    }

    pub(crate) fn request(&self) {
        lock(&self.0).made += 1;
    }

    /// Returns whether a requested compaction has not finished yet, and the result of the last requested compaction that has finished.
    pub(crate) fn progress(&self) -> (bool, Option<Compacted>) {
        let requests = lock(&self.0);
        (requests.served < requests.made, requests.last.clone())
    }

    /// The number of the newest request, unless it has been served.
    fn open(&self) -> Option<u64> {
        let requests = lock(&self.0);
        (requests.served < requests.made).then_some(requests.made)
    }

    fn finish(&self, number: u64, result: Compacted) {
        let mut requests = lock(&self.0);
        (requests.served, requests.last) = (number, Some(result));
    }
}

/// Starts the thread that compacts the store in the data directory `dir`. The thread reports the store's size on disk to
/// `tell_size`, and runs `chore` about once a second. Stopping it waits for a running compaction, which can take minutes.
///
/// # Errors
/// The operating system cannot create a thread.
pub(crate) fn start(
    store: Arc<dyn Store>,
    keys: Option<Arc<Keyring>>,
    dir: &Path,
    requests: Arc<Compactions>,
    tell_size: impl Fn(u64) + Send + 'static,
    mut chore: impl FnMut(&dyn Store) + Send + 'static,
) -> io::Result<BackgroundThread> {
    let note = UnmergedBytesFile(dir.join("unmerged"));
    BackgroundThread::spawn("hansa-maintain", move |stopped| {
        let at_first = store.stats().disk_bytes;
        tell_size(at_first);
        let mut due = MergeSchedule::new(note.read().unwrap_or(at_first));
        let keys = keys.filter(|_| store.engine().rewrites());
        let mut relief = Relief::default();
        let mut is_urgent = || requests.open().is_some() || relief.is_due(&*store);
        while let Some(is_urgent) = pause(
            &stopped,
            &*store,
            keys.as_deref(),
            &mut chore,
            &mut is_urgent,
        ) {
            let (stats, request) = (store.stats(), requests.open());
            tell_size(stats.disk_bytes);
            if due.look(stats, store.garbage_bytes(), store.table_bytes()) || is_urgent {
                let mut load = Load::new(stats.written_bytes, Instant::now());
                let mut proceed = || {
                    housekeep(&*store);
                    chore(&*store);
                    stopped.try_recv() == Err(TryRecvError::Empty)
                        && !keys.as_ref().is_some_and(|it| {
                            it.is_rewrite_due() && has_room_for_copy(&*store).is_ok()
                        })
                        && (is_urgent || load.is_quiet(store.stats().written_bytes, Instant::now()))
                };
                let (is_done, result) = reclaim(&*store, &mut proceed);
                if is_done {
                    due.unmerged = 0;
                }
                tell_size(result.after);
                if let Some(number) = request.filter(|_| is_done || result.error.is_some()) {
                    requests.finish(number, result);
                }
            }
            note.write(due.unmerged);
        }
        due.look(store.stats(), store.garbage_bytes(), store.table_bytes());
        note.write(due.unmerged);
    })
}

/// Decides when to compact a store whose disk is full.
#[derive(Default)]
struct Relief {
    /// The last compaction since the disk has become full.
    last: Option<ReliefAttempt>,
}

#[derive(Clone, Copy)]
struct ReliefAttempt {
    at: Instant,
    /// The bytes that the store had written or freed.
    changed_bytes: u64,
    /// The time until the next attempt if the store does not change. This attempt may have lacked space only briefly.
    pause: Duration,
}

impl Relief {
    fn is_due(&mut self, store: &dyn Store) -> bool {
        if store.shortage().is_none() {
            self.last.take_if(|it| it.at.elapsed() >= RELIEF_INTERVAL);
            return false;
        }
        // The estimate of the garbage omits the deletes of small records, such as index entries.
        let changed_bytes = store.garbage_bytes() + store.stats().written_bytes;
        self.is_due_at(Instant::now(), changed_bytes)
    }

    fn is_due_at(&mut self, at: Instant, changed_bytes: u64) -> bool {
        let pause = match self.last {
            None => RELIEF_INTERVAL,
            Some(last) if at - last.at < RELIEF_INTERVAL => return false,
            Some(last) if changed_bytes - last.changed_bytes >= MAINTAIN_FROM_BYTES => {
                RELIEF_INTERVAL
            }
            Some(last) if at - last.at >= last.pause => 2 * last.pause,
            Some(_) => return false,
        };
        self.last = Some(ReliefAttempt {
            at,
            changed_bytes,
            pause,
        });
        true
    }
}

/// Waits until the next check of the store. Meanwhile, runs `chore` and re-encrypts the store after a key rotation. Returns
/// whether `is_urgent` ended the wait early, or `None` if the thread was stopped.
fn pause(
    stopped: &mpsc::Receiver<()>,
    store: &dyn Store,
    mut keys: Option<&Keyring>,
    chore: &mut dyn FnMut(&dyn Store),
    is_urgent: &mut dyn FnMut() -> bool,
) -> Option<bool> {
    let began = Instant::now();
    while let Some(left) = MAINTENANCE_INTERVAL.checked_sub(began.elapsed()) {
        let time = left.min(ROTATION_LOOKED_AT);
        if stopped.recv_timeout(time) != Err(RecvTimeoutError::Timeout) {
            return None;
        }
        housekeep(store);
        chore(store);
        if let Some(due) = keys.filter(|it| it.is_rewrite_due()) {
            match has_room_for_copy(store).and_then(|()| due.rewrite(store)) {
                Ok(()) => {
                    tracing::info!("rewrote the store's files with the current encryption settings")
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot re-encrypt the store; records keep their old data keys until a later \
                        attempt succeeds");
                    keys = None;
                }
            }
        }
        if is_urgent() {
            return Some(true);
        }
    }
    Some(false)
}

/// Checks that the disk has space for a second copy of the tables. Re-encryption rewrites every table before it frees any space.
fn has_room_for_copy(store: &dyn Store) -> Result<(), StoreError> {
    store.room_for(store.stats().disk_bytes)
}

fn housekeep(store: &dyn Store) {
    // Log a failure only at level debug, because this runs every second. If the disk has failed, the next write reports that.
    if let Err(error) = store.housekeep() {
        tracing::debug!(%error, "cannot free the store's unused memory and files");
    }
}

/// Compacts the store while `proceed` allows it. Returns whether the compaction is no longer due, and its result.
fn reclaim(store: &dyn Store, proceed: &mut dyn FnMut() -> bool) -> (bool, Compacted) {
    let (before, began) = (store.stats().disk_bytes, Instant::now());
    let outcome = store.reclaim(proceed);
    let (seconds, after) = (began.elapsed().as_secs_f64(), store.stats().disk_bytes);
    match &outcome {
        Ok(true) => tracing::info!(before, after, seconds, "compacted the store"),
        Ok(false) | Err(StoreError::Full { .. }) => {}
        // A warning is enough, because a failed compaction loses no data. If the disk has failed, the next write reports that.
        Err(error) => tracing::warn!(%error, "cannot compact the store"),
    }
    let is_done = !matches!(outcome, Ok(false) | Err(StoreError::Full { .. }));
    let error = outcome.err().map(|error| {
        match error.condemns() || matches!(error, StoreError::Poisoned { .. }) {
            true => "a file is damaged or the disk has failed; `hansa check` shows what to do"
                .to_owned(),
            false => error.to_string(),
        }
    });
    (
        is_done,
        Compacted {
            before,
            after,
            error,
        },
    )
}

/// Measures the bytes written in the current `MAINTENANCE_INTERVAL`. A running compaction pauses if they reach `QUIET_BYTES`.
struct Load {
    written_before: u64,
    since: Instant,
}

impl Load {
    fn new(written_bytes: u64, now: Instant) -> Load {
        Load {
            written_before: written_bytes,
            since: now,
        }
    }

    fn is_quiet(&mut self, written_bytes: u64, now: Instant) -> bool {
        let is_quiet = written_bytes - self.written_before < QUIET_BYTES;
        if now.duration_since(self.since) >= MAINTENANCE_INTERVAL {
            *self = Load::new(written_bytes, now);
        }
        is_quiet
    }
}

/// The file that holds the number of bytes written or freed since the last compaction. It is not synced. If it is lost, the
/// whole store counts as uncompacted, which costs one extra compaction.
struct UnmergedBytesFile(PathBuf);

impl UnmergedBytesFile {
    fn read(&self) -> Option<u64> {
        fs::read_to_string(&self.0).ok()?.trim().parse().ok()
    }

    fn write(&self, unmerged: u64) {
        if self.read() != Some(unmerged) {
            let _ = fs::write(&self.0, format!("{unmerged}\n"));
        }
    }
}

/// Decides when an idle store is compacted.
#[derive(Debug)]
struct MergeSchedule {
    /// The bytes that this process had written at the last check.
    looked: u64,
    /// The store's estimate of its garbage at the last check.
    garbage: u64,
    /// The bytes written or freed since the last compaction, including those of earlier processes.
    unmerged: u64,
}

impl MergeSchedule {
    fn new(unmerged: u64) -> MergeSchedule {
        MergeSchedule {
            looked: 0,
            garbage: 0,
            unmerged,
        }
    }

    /// Whether compaction is due. The store must be nearly idle, and the bytes written or freed must exceed both
    /// [`MAINTAIN_FROM_BYTES`] and a quarter of the tables' size. That size excludes the engine's write-ahead journal, because a long
    /// journal would raise the threshold so far that deletions might never reach it.
    fn look(&mut self, stats: Stats, garbage: u64, table_bytes: u64) -> bool {
        let lately = stats.written_bytes - self.looked;
        let freed = garbage - self.garbage;
        (self.looked, self.garbage) = (stats.written_bytes, garbage);
        self.unmerged = self.unmerged.saturating_add(lately.max(freed));
        let due = self.unmerged >= MAINTAIN_FROM_BYTES.max(table_bytes / 4);
        due && lately < QUIET_BYTES && !stats.poisoned
    }
}

#[cfg(test)]
mod tests {
    use hansa_consistency::port::{Family, Write};

    use super::*;
    use crate::store::{Engine, Options};

    const MB: u64 = 1 << 20;

    fn looks(unmerged: u64, written_and_disk: &[(u64, u64)]) -> Vec<bool> {
        let mut due = MergeSchedule::new(unmerged * MB);
        let look = |(written, disk): &(u64, u64)| {
            let written_bytes = written * MB;
            let stats = Stats {
                written_bytes,
                ..Stats::default()
            };
            let now = due.look(stats, 0, disk * MB);
            if now {
                due.unmerged = 0;
            }
            now
        };
        written_and_disk.iter().map(look).collect()
    }

    #[test]
    fn compaction_is_due_when_the_store_is_idle_after_many_writes() {
        let busy_then_quiet = [(100, 200), (300, 500), (300, 500), (300, 200)];
        assert_eq!(looks(0, &busy_then_quiet), [false, false, true, false]);
        let little = [(2, 10), (2, 10), (2, 10)];
        assert_eq!(looks(0, &little), [false; 3]);
        let little_of_much = [(100, 1000), (100, 1000), (251, 1000), (251, 1000)];
        assert_eq!(looks(0, &little_of_much), [false, false, false, true]);
    }

    #[test]
    fn the_last_deletions_are_compacted_despite_a_long_journal() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::store::open(Engine::Fjall, dir.path(), Options::default()).unwrap();
        let write = |rows: u32, value: Option<bytes::Bytes>| {
            let write = |row| Write {
                family: Family::Data,
                key: format!("{row:032}").into(),
                value: value.clone(),
            };
            store
                .apply(&(0..rows).map(write).collect::<Vec<_>>())
                .unwrap();
        };
        for _ in 0..8 {
            write(1, Some(vec![0; 1 << 19].into()));
        }
        let mut due = MergeSchedule {
            looked: store.stats().written_bytes,
            ..MergeSchedule::new(0)
        };
        for (deletions, is_due) in [(1000, false), (10_000, true)] {
            write(deletions, None);
            assert_eq!(due.look(store.stats(), 0, store.table_bytes()), is_due);
        }
        assert!(due.unmerged < store.stats().disk_bytes / 4);
    }

    #[test]
    fn deleting_large_values_makes_compaction_due() {
        let dir = tempfile::tempdir().unwrap();
        let store = crate::store::open(Engine::Fjall, dir.path(), Options::default()).unwrap();
        let write = |row: u8, value| {
            let (family, key) = (Family::Data, vec![row].into());
            store.apply(&[Write { family, key, value }]).unwrap();
        };
        (0..40).for_each(|row| write(row, Some(rand::random_iter().take(50_000).collect())));
        store.maintain().unwrap();
        store.housekeep().unwrap();
        let mut due = MergeSchedule {
            looked: store.stats().written_bytes,
            ..MergeSchedule::new(0)
        };
        for (rows, is_due) in [(0..2, false), (2..40, true)] {
            rows.for_each(|row| write(row, None));
            store.housekeep().unwrap();
            assert_eq!(
                due.look(store.stats(), store.garbage_bytes(), store.table_bytes()),
                is_due
            );
        }
    }

    #[test]
    fn compaction_continues_under_light_load_and_pauses_under_heavy_load() {
        let began = Instant::now();
        let mut load = Load::new(0, began);
        let light = QUIET_BYTES / 2;
        for interval in 1..=4_u32 {
            let now = began + interval * MAINTENANCE_INTERVAL;
            assert!(load.is_quiet(u64::from(interval) * light, now));
        }
        assert!(!load.is_quiet(4 * light + QUIET_BYTES, began + 4 * MAINTENANCE_INTERVAL));
    }

    #[test]
    fn writes_before_a_restart_count_toward_compaction() {
        assert_eq!(
            looks(60, &[(0, 119), (0, 20), (0, 20)]),
            [true, false, false]
        );
        assert_eq!(
            looks(28, &[(1, 119), (2, 119), (2, 20)]),
            [false, true, false]
        );
    }

    #[tokio::test]
    async fn the_written_byte_count_is_saved_at_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        for (number, noted) in ["6\n", "12\n"].into_iter().enumerate() {
            let store = memory();
            let write = Write {
                family: Family::Data,
                key: "k".into(),
                value: Some("value".into()),
            };
            store.apply(&[write]).unwrap();
            let mut maintenance =
                start(store, None, dir.path(), Arc::default(), drop, |_| ()).unwrap();
            maintenance.stop().await;
            let note = fs::read_to_string(dir.path().join("unmerged")).unwrap();
            assert_eq!(note, noted, "start {number}");
        }
    }

    fn memory() -> Arc<dyn Store> {
        crate::store::open(Engine::Memory, "".as_ref(), Options::default()).unwrap()
    }

    #[tokio::test]
    async fn the_maintenance_thread_stops_on_request() {
        let dir = tempfile::tempdir().unwrap();
        let mut maintenance =
            start(memory(), None, dir.path(), Arc::default(), drop, |_| ()).unwrap();
        let ended = tokio::time::timeout(MAINTENANCE_INTERVAL / 2, maintenance.stop());
        assert!(ended.await.is_ok());
        maintenance.stop().await;
    }

    #[test]
    fn relief_follows_a_change_promptly_and_otherwise_backs_off() {
        let (mut relief, began) = (Relief::default(), Instant::now());
        let is_due = |second: &u64| {
            let changed_bytes = if *second < 100 {
                0
            } else {
                MAINTAIN_FROM_BYTES
            };
            relief.is_due_at(began + Duration::from_secs(*second), changed_bytes)
        };
        let attempts: Vec<u64> = (0..135).filter(is_due).collect();
        assert_eq!(attempts, [0, 10, 30, 70, 100, 110, 130]);
    }
}
