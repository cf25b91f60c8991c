//! The indexes of expiry times of a feed that reports expirations, and the scans that build them.
//!
//! An index holds a window of expiry times (`changes/ends.rs` in the core). If all rows with a time to live fit, the feed scans the
//! keyspace only when it starts. Every scan reads a frozen view, so it does not keep a snapshot open.

use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Instant;

use hansa_consistency::changes::{ChangesError, Cursor, Ends, Filter, Page};
use hansa_consistency::key::ShardId;
use hansa_consistency::request::{Reason, Refusal};
use tokio::task::JoinSet;

use super::{blocking, task_failed};
use crate::driver::{DriverHandle, Tip};
use crate::limits::FEED_LAGGING_LINGER;
use crate::lock::lock;

/// The pending expirations of a keyspace.
#[derive(Default)]
pub(super) struct FeedEnds {
    /// The index around the feed's position. It reflects at least all changes up to the newest cached tip.
    current: RwLock<Ends>,
    /// The scan that renews `current`.
    renewal: Mutex<Scan>,
    lagging: Mutex<Lagging>,
}

/// The index that the readers outside the feed's window share.
#[derive(Default)]
struct Lagging {
    ends: Option<Arc<Ends>>,
    /// The scan for the next index. The previous index stays in use meanwhile, so readers at different positions take turns.
    scan: Scan,
    /// When a reader was last outside the feed's window.
    used_at: Option<Instant>,
}

impl Lagging {
    /// Returns the index to a reader, and keeps the index and the scan for that reader's next call.
    fn borrow_at(&mut self, now: Instant) -> Option<Arc<Ends>> {
        self.used_at = Some(now);
        self.ends.clone()
    }

    fn free_if_unused(&mut self, now: Instant) {
        let is_old = |it: Instant| now.saturating_duration_since(it) > FEED_LAGGING_LINGER;
        if self.used_at.is_some_and(is_old) {
            *self = Lagging::default();
        }
    }
}

/// At most one scan in the background. Dropping this cancels the scan.
#[derive(Default)]
struct Scan(JoinSet<Result<Ends, Refusal>>);

impl Scan {
    /// Starts a scan, unless the result of the previous scan has not been taken yet.
    fn start(&mut self, tip: &Arc<Tip>, cursor: Option<Cursor>, driver: &DriverHandle) {
        if self.0.is_empty() {
            let (tip, driver) = (Arc::clone(tip), driver.clone());
            self.0
                .spawn(async move { find(freeze(tip, &driver).await?, cursor).await });
        }
    }

    /// Takes the index of a scan that has finished.
    fn take(&mut self) -> Result<Option<Ends>, Refusal> {
        let joined = self.0.try_join_next().transpose();
        joined.map_err(task_failed)?.transpose()
    }
}

/// Replaces a tip's snapshot with a frozen view of the keyspace's rows.
async fn freeze(tip: Arc<Tip>, driver: &DriverHandle) -> Result<Arc<Tip>, Refusal> {
    let shards = ShardId::all_of(tip.resolved.keyspace);
    let rows = driver.freeze_durably(shards).await?;
    Ok(tip.with_rows(rows))
}

/// Builds an index on a separate thread. The scan stops if the future is dropped.
async fn find(frozen: Arc<Tip>, cursor: Option<Cursor>) -> Result<Ends, Refusal> {
    let waits = Arc::new(());
    let by = Arc::downgrade(&waits);
    let found = blocking(move || frozen.find_ends(cursor.as_ref(), by)).await?;
    found.map_err(|error| {
        let why = format!("{error}; send the request to another node");
        Refusal::not_applied(Reason::Damaged, why)
    })
}

impl FeedEnds {
    pub(super) fn current(&self) -> RwLockReadGuard<'_, Ends> {
        self.current.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn current_mut(&self) -> RwLockWriteGuard<'_, Ends> {
        self.current.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Builds a new index around `tip`. Returns that tip without its snapshot.
    pub(super) async fn begin_at(
        &self,
        tip: Arc<Tip>,
        driver: &DriverHandle,
    ) -> Result<Arc<Tip>, Refusal> {
        *lock(&self.renewal) = Scan::default();
        let frozen = freeze(tip, driver).await?;
        let found = find(Arc::clone(&frozen), None).await?;
        *self.current_mut() = found;
        Ok(frozen)
    }

    /// Finishes the renewal of the index if its scan has ended.
    pub(super) fn finish_renewal(&self) -> Result<(), Refusal> {
        let scanned = lock(&self.renewal).take()?;
        if let Some(scanned) = scanned {
            self.current_mut().finish_renewal(scanned);
        }
        Ok(())
    }

    /// Begins a renewal of the index if one is due. The feed must have reached `tip`.
    pub(super) fn begin_renewal(&self, tip: &Arc<Tip>, driver: &DriverHandle) {
        // Check with the read lock first. The write lock would wait for the calls that are reading the disk.
        let is_due = self.current().is_renewal_due(&tip.resolved);
        if is_due {
            self.current_mut().begin_renewal();
            lock(&self.renewal).start(tip, None, driver);
        }
    }

    /// Reads one page with an index that covers the cursor. Fails with [`ChangesError::TooManyEnds`] if there is none.
    pub(super) fn read(&self, tip: &Tip, from: (&Cursor, &Filter)) -> Result<Page, ChangesError> {
        let page = tip.read(from, Some(&*self.current()));
        if !matches!(page, Err(ChangesError::TooManyEnds)) {
            return page;
        }
        let lagging = lock(&self.lagging).borrow_at(Instant::now());
        lagging.map_or(page, |it| tip.read(from, Some(&*it)))
    }

    /// Frees the index of the lagging readers and cancels its scan, if no reader has needed them for [`FEED_LAGGING_LINGER`].
    pub(super) fn free_unused(&self) {
        lock(&self.lagging).free_if_unused(Instant::now());
    }

    /// Takes one step toward an index for a cursor that no index covers. Returns `true` if a new index has become available.
    pub(super) fn find_after(
        &self,
        tip: &Arc<Tip>,
        cursor: &Cursor,
        driver: &DriverHandle,
    ) -> Result<bool, Refusal> {
        let cursor = cursor.within(&tip.resolved);
        let mut lagging = lock(&self.lagging);
        let serves = |it: &Ends| it.serves(&cursor, &tip.resolved);
        if lagging.ends.as_deref().is_some_and(serves) {
            // Another call has taken this index since the read failed, and has notified the waiting calls.
            return Ok(false);
        }
        let Some(found) = lagging.scan.take()? else {
            lagging.scan.start(tip, Some(cursor), driver);
            return Ok(false);
        };
        lagging.ends = Some(Arc::new(found));
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lagging_index_and_its_scan_are_freed_only_after_their_last_reader() {
        let (index, start) = (Arc::new(Ends::default()), Instant::now());
        let mut lagging = Lagging {
            ends: Some(Arc::clone(&index)),
            ..Lagging::default()
        };
        lagging.scan.0.spawn(std::future::pending());
        for calls in 0..3_u32 {
            let now = start + FEED_LAGGING_LINGER * calls;
            lagging.free_if_unused(now);
            assert!(lagging.borrow_at(now).is_some());
            assert!(!lagging.scan.0.is_empty());
        }
        lagging.free_if_unused(start + FEED_LAGGING_LINGER * 4);
        assert_eq!(Arc::strong_count(&index), 1);
        assert!(lagging.scan.0.is_empty());
    }
}
