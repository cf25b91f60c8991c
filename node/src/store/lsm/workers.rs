//! The threads that flush write buffers and compact trees, and the back pressure on writes when those threads fall behind.

use std::collections::VecDeque;
use std::fs;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hansa_consistency::key::Order;
use hansa_consistency::port::Family;
use lsm_tree::{AbstractTree as _, SeqNo};

use super::buffer::Keys;
use super::checkpoint::{Checkpoint, Sealed};
use super::journal::Journal;
use super::manifest::tree_path;
use super::read::file_id;
use super::recovery::manifest_numbers;
use super::segment::{self, SegmentId};
use super::sources::{Contents, Tables};
use super::{Db, failure};
use crate::lock::lock;
use crate::store::StoreError;

/// The families of each compaction thread. The two large families have their own threads, because their compactions take long.
const COMPACTORS: [&[Family]; 3] = [
    &[Family::Data],
    &[Family::Log],
    &[Family::Meta, Family::Slot, Family::Ledger],
];

/// The number of runs in level 0 at which writes wait for a compaction.
pub(super) const HALT_RUNS: usize = 30;

/// How long a flush or a compaction waits for running reads, so that it can free what it has replaced. Housekeeping frees the rest.
const READS_WAIT_MAX: Duration = Duration::from_millis(20);

/// A sealed segment whose batches are not all in tables yet.
#[derive(Clone, Copy)]
pub(super) struct Flush {
    pub(super) id: SegmentId,
    pub(super) sealed: Sealed,
    /// The number of batches up to the end of the segment.
    pub(super) batches: u64,
}

#[derive(Default)]
pub(super) struct Work {
    pub(super) is_closed: bool,
    flushes: VecDeque<Flush>,
    /// Whether each compaction thread should look for work.
    is_due: [bool; COMPACTORS.len()],
    /// The segments to delete, each with the sequence number of the first snapshot that does not need it.
    expired: Vec<(SeqNo, u32)>,
}

impl Work {
    /// Whether all sealed segments are in tables.
    pub(super) fn is_flushed(&self) -> bool {
        self.flushes.is_empty()
    }

    /// Seals the write buffers, and queues their flush.
    pub(super) fn queue(&mut self, contents: &mut Contents, flush: Flush) {
        contents.seal(&Family::ALL);
        self.flushes.push_back(flush);
    }
}

pub(super) fn start(db: &Arc<Db>, threads: &mut Vec<JoinHandle<()>>) -> Result<(), StoreError> {
    for compactor in [None].into_iter().chain((0..COMPACTORS.len()).map(Some)) {
        let (db, name) = (
            Arc::clone(db),
            compactor.map_or("hansa-flush", |_| "hansa-compact"),
        );
        let run = move || {
            let ended = db.critical(|| match compactor {
                Some(number) => db.run_compactions(number),
                None => db.run_flushes(),
            });
            match ended {
                Ok(()) | Err(StoreError::Poisoned { .. }) => {}
                Err(error) => {
                    tracing::error!(%error, "a flush or a compaction failed; the store rejects writes until it is reopened")
                }
            }
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(run);
        threads.push(thread.map_err(StoreError::io("starting a thread of the storage engine"))?);
    }
    Ok(())
}

impl Db {
    pub(super) fn update_work(&self, change: impl FnOnce(&mut Work)) {
        change(&mut lock(&self.work));
        self.work_changed.notify_all();
    }

    pub(super) fn wake_compactors(&self) {
        self.update_work(|it| it.is_due.fill(true));
    }

    /// Waits for a condition, unless the store fails first.
    fn wait_until(
        &self,
        condition: impl Fn(&Work) -> bool,
    ) -> Result<MutexGuard<'_, Work>, StoreError> {
        let work = self.work_changed.wait_while(lock(&self.work), |it| {
            self.failure.get().is_none() && !condition(it)
        });
        self.check_failure()
            .map(|()| work.unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until no flush is running, and level 0 of each tree has fewer than this many runs or lacks the disk space for
    /// its compaction. Fails if the store is closing.
    pub(super) fn wait_for_workers(&self, runs: usize) -> Result<(), StoreError> {
        self.wake_compactors();
        let is_ready = |it| self.tree(it).l0_run_count() < runs || self.space.is_postponed(it);
        let has_room = |it: &Work| it.flushes.is_empty() && Family::ALL.into_iter().all(is_ready);
        drop(self.wait_until(|it| self.is_closing() || has_room(it))?);
        match self.is_closing() {
            true => Err(StoreError::io("compacting")(std::io::Error::other(
                "cancelled for shutdown",
            ))),
            false => Ok(()),
        }
    }

    fn is_closing(&self) -> bool {
        self.droppable.closing.get().is_some()
    }

    /// Locks the journal for a batch. First starts a new segment if the segment or the write buffers are full.
    pub(super) fn make_room(&self) -> Result<MutexGuard<'_, Journal>, StoreError> {
        let is_full = |journal: &Journal| {
            journal.len() >= self.tuning.buffer_bytes
                || lock(&self.buffers).active_bytes() >= self.tuning.buffer_memory_bytes
        };
        let journal = lock(&self.journal);
        if !is_full(&journal) {
            return Ok(journal);
        }
        // The threads may need the journal to make progress.
        drop(journal);
        self.wait_for_workers(HALT_RUNS)?;
        let mut journal = lock(&self.journal);
        if is_full(&journal) {
            self.rotate(&mut journal)?;
            self.filled_buffers.fetch_add(1, Ordering::Relaxed);
        }
        Ok(journal)
    }

    fn rotate(&self, journal: &mut Journal) -> Result<(), StoreError> {
        let (id, batches) = (journal.id, journal.batches);
        let sealed = self.critical(|| journal.rotate(&self.path))?;
        let mut buffers = lock(&self.buffers);
        let flush = Flush {
            id,
            sealed,
            batches,
        };
        self.update_work(|it| it.queue(&mut buffers, flush));
        self.publish(&buffers);
        Ok(())
    }

    /// Returns when all batches from before the call are in tables.
    pub(super) fn flush(&self) -> Result<(), StoreError> {
        let mut journal = lock(&self.journal);
        if !journal.is_empty() || journal.is_lost() {
            self.rotate(&mut journal)?;
        }
        let newest = journal.id.number;
        drop(journal);
        self.wait_until(|it| it.flushes.iter().all(|it| it.id.number >= newest))
            .map(drop)
    }

    /// Writes each sealed buffer of a family to a table. The table needs only the last write to each key, because an earlier snapshot
    /// reads the buffer instead.
    pub(super) fn flush_tree(&self, family: Family) -> Result<(), StoreError> {
        let tree = self.tree(family);
        let failed = |error| failure("flushing a write buffer", error);
        let _flushing = tree.get_flush_lock();
        loop {
            let Some(buffer) = lock(&self.buffers).oldest_sealed(family) else {
                return Ok(());
            };
            let writes = buffer.scan(&Keys::new(&[], None), Order::Ascending, SeqNo::MAX);
            if let Some((tables, _)) = tree.flush_to_tables(writes.map(Ok)).map_err(failed)? {
                tree.register_tables(&tables, None, None, &[], self.snapshots.oldest_seqno())
                    .map_err(failed)?;
            }
            self.list_tables(family);
            let mut buffers = lock(&self.buffers);
            buffers.remove_oldest_sealed(family);
            self.publish(&buffers);
        }
    }

    /// Makes later snapshots read the current tables of a family's tree.
    fn list_tables(&self, family: Family) {
        let tree = self.tree(family);
        let listed = self.snapshots.newest().sources(family).tables.version;
        if tree.current_version().id() > listed {
            // List the tables before blocking writes, because the tree is locked while it syncs its manifest.
            let tables = Arc::new(Tables::of(tree));
            let mut buffers = lock(&self.buffers);
            buffers.set_tables(family, &tables);
            self.publish(&buffers);
        }
    }

    fn run_flushes(&self) -> Result<(), StoreError> {
        loop {
            let next = self
                .wait_until(|it| it.is_closed || !it.flushes.is_empty())?
                .flushes
                .front()
                .copied();
            let Some(flush) = next else {
                return Ok(());
            };
            Family::ALL
                .into_iter()
                .try_for_each(|it| self.flush_tree(it))?;
            self.update_checkpoint(&[flush.id.number], |checkpoint| {
                (checkpoint.unflushed, checkpoint.batches) = (flush.id.next(), flush.batches);
                if flush.sealed.live_bytes > 0 {
                    checkpoint.retained.insert(flush.id.number, flush.sealed);
                }
                self.note_deletions(checkpoint);
            })?;
            self.update_work(|it| {
                it.flushes.pop_front();
                it.is_due.fill(true);
            });
        }
    }

    /// Changes the checkpoint durably, and then deletes those of the `segments` that it does not retain.
    pub(super) fn update_checkpoint(
        &self,
        segments: &[u32],
        change: impl FnOnce(&mut Checkpoint),
    ) -> Result<(), StoreError> {
        let mut checkpoint = lock(&self.checkpoint);
        let mut next = checkpoint.clone();
        change(&mut next);
        next.manifests = manifest_numbers(&self.trees);
        self.check_failure()?;
        // If this fails, the file has either content, and the segments of both still exist.
        next.write(&self.path)?;
        *checkpoint = next;
        self.droppable.list_segments(&checkpoint);
        let seqno = self.publish(&lock(&self.buffers));
        let expired = segments
            .iter()
            .filter(|it| !checkpoint.retained.contains_key(it));
        lock(&self.work)
            .expired
            .extend(expired.map(|it| (seqno, *it)));
        drop(checkpoint);
        self.release().map(drop)
    }

    fn run_compactions(&self, number: usize) -> Result<(), StoreError> {
        loop {
            let mut work = self.wait_until(|it| it.is_closed || it.is_due[number])?;
            if self.is_closing() {
                return Ok(());
            }
            work.is_due[number] = false;
            drop(work);
            let mut has_worked = false;
            for family in COMPACTORS[number] {
                has_worked |= *family == Family::Log && self.expire_segments();
                let compacted = self.compact(*family, self.tuning.strategy(*family));
                let is_full = matches!(compacted, Err(StoreError::Full { .. }));
                let was_full = self.space.set_postponed(*family, is_full);
                match compacted {
                    // The filter has cancelled the compaction.
                    Err(_) if self.is_closing() => return Ok(()),
                    Err(error) if is_full && !was_full => {
                        tracing::warn!(%error, "postponing a compaction until the disk has space for it");
                        self.update_work(|_| ());
                    }
                    // Housekeeping wakes this thread again.
                    Err(_) if is_full => {}
                    compacted => has_worked |= compacted?,
                }
            }
            if has_worked {
                self.update_work(|it| it.is_due[number] = true);
            }
        }
    }

    pub(super) fn release(&self) -> Result<bool, StoreError> {
        self.release_within(READS_WAIT_MAX)
    }

    /// Waits for the existing snapshots to close, and frees the buffers, tables and segments that no snapshot needs. Returns whether all
    /// of those snapshots were closed in time.
    pub(super) fn release_within(&self, patience: Duration) -> Result<bool, StoreError> {
        Family::ALL.into_iter().for_each(|it| self.list_tables(it));
        self.measure_needs();
        let (newest, began) = (self.publish(&lock(&self.buffers)), Instant::now());
        // Closing a snapshot signals nothing, which keeps reads cheap.
        while self.snapshots.oldest_seqno() < newest && began.elapsed() < patience {
            std::thread::sleep(Duration::from_millis(2));
        }
        // Another thread may have taken the replaced tables, and not yet deleted their files.
        let releasing = lock(&self.releasing);
        let oldest = self.snapshots.oldest_seqno();
        for family in Family::ALL
            .into_iter()
            .filter(|it| self.tree(*it).version_free_list_len() > 0)
        {
            let mut versions = self.tree(family).get_version_history_lock();
            // Hold the oldest version until the tree is unlocked, so that reads do not wait for the deletion of its tables.
            let replaced = versions.get_version_for_snapshot(0);
            let freed = versions.maintenance(&tree_path(&self.path, family), oldest);
            drop((versions, replaced));
            freed.map_err(|it| failure("deleting replaced tables", it))?;
        }
        let unused = lock(&self.buffers).take_unused();
        drop((unused, releasing));
        let mut work = lock(&self.work);
        // Delete under the lock, so that a concurrent erasure does not end before the file is gone.
        while let Some(index) = work.expired.iter().position(|it| it.0 <= oldest) {
            let number = work.expired[index].1;
            self.files.remove_for_table(&file_id(number));
            match fs::remove_file(segment::path(&self.path, number)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(StoreError::io("deleting a segment of the journal")(error));
                }
                _ => work.expired.swap_remove(index),
            };
        }
        Ok(oldest >= newest)
    }
}
