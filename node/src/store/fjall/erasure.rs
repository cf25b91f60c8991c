//! Removes deleted values from all files of a running `fjall` database.
//!
//! A deleted value stays in three places: the journal (the write-ahead log), the tables, and replaced tables that an open snapshot still
//! needs. The engine has no call that starts a new journal, and a journal cannot be truncated while the engine writes to it. So the journal
//! is padded to the size at which the engine starts a new journal and deletes the old one.

use std::sync::PoisonError;
use std::time::{Duration, Instant};

use fjall::PersistMode;
use hansa_consistency::port::Family;

use super::{FLUSH_WAIT_MAX, FjallStore, NOWHERE, broken, failure};
use crate::store::StoreError;
use crate::store::raw::RawStore as _;

/// The engine starts a new journal at the first flush after the journal has reached this size (`worker_pool.rs`), in bytes.
const JOURNAL_FULL_BYTES: usize = 64_000_000;

/// The size of one batch of padding, in bytes. Commits wait while a batch is written and synced.
const PADDING_BYTES: usize = 1 << 20;

/// The pause between two checks for open snapshots and old journals.
const RECHECK_AFTER: Duration = Duration::from_millis(100);

impl FjallStore {
    pub(super) fn erase(&self) -> Result<(), StoreError> {
        // Continue only if the newest journal has been synced at least once. `OwnFile::sync` finds each new journal by incrementing the
        // number of the last one that it synced, so it would never get past a journal that the erasure had deleted before its first sync.
        let journal = self.journal.synced_number();
        let journal = journal.map_err(StoreError::io("listing the journals"))?;
        let journal =
            journal.ok_or_else(|| broken("the new journal has not been synced yet".into()))?;
        self.pad_journal(journal)?;
        // Wait for the existing snapshots to close before compacting, because compaction keeps every value that a snapshot can read.
        self.release_old_files(journal)?;
        self.maintain()?;
        self.release_old_files(journal)
    }

    fn has_journal(&self, number: u64) -> Result<bool, StoreError> {
        let exists = self.journal.exists(number);
        exists.map_err(StoreError::io("listing the journals"))
    }

    /// Fills the journal of this number with deletions that change nothing, unless the engine starts the next journal first.
    fn pad_journal(&self, number: u64) -> Result<(), StoreError> {
        let keyspace = &self.families[Family::Log as usize];
        for _ in 0..JOURNAL_FULL_BYTES.div_ceil(PADDING_BYTES) {
            if self.has_journal(number + 1)? {
                break;
            }
            // Sync immediately. After a power loss, recovery would treat a gap before a complete batch as damage.
            let mut padding = self.db.batch().durability(Some(PersistMode::SyncData));
            for _ in 0..PADDING_BYTES.div_ceil(NOWHERE.len()) {
                padding.remove(keyspace, &NOWHERE[..]);
            }
            let _whole = self.batches.lock().unwrap_or_else(PoisonError::into_inner);
            padding
                .commit()
                .map_err(|error| failure("padding the journal", error))?;
        }
        Ok(())
    }

    /// Returns when the journal of this number is deleted, all snapshots from before the call are closed, and the engine has deleted
    /// the tables that only those snapshots needed.
    fn release_old_files(&self, journal: u64) -> Result<(), StoreError> {
        let (written, deadline) = (self.db.seqno(), Instant::now() + FLUSH_WAIT_MAX);
        loop {
            let unneeded = self.db.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
            for keyspace in &self.families {
                self.force_flush(keyspace)?;
            }
            if unneeded >= written && !self.has_journal(journal)? {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(broken(
                    "a long read or an old journal still holds deleted values".into(),
                ));
            }
            std::thread::sleep(RECHECK_AFTER);
        }
    }
}
