//! The layer that turns a raw engine into a [`Store`], so that all engines give the same guarantees.
//!
//! It enforces size limits and the reserve of free disk space, encodes and verifies records, and rejects all writes
//! after a failed batch or sync. The tests are in `checked/tests.rs`.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::port::{Family, ScanRange, Write};

use super::directory::Directory;
use super::keyring::Keyring;
use super::raw::{RawBatch, RawStore, RawView, Thresholds};
use super::{
    Engine, KEY_BYTES_MAX, Options, Stats, Store, StoreError, VALUE_BYTES_MAX, View, VisitEach,
    record, untouchable,
};
use crate::format::OLDEST;
use crate::mutant::{DiskMutant, DiskRules};

/// The threshold that applies to a batch.
#[derive(Clone, Copy)]
enum Kept {
    ForData,
    ForDeletes,
}

/// A [`Store`] over a raw engine.
pub(super) struct Checked<R> {
    // Fields drop in this order, so the engine closes its files before the lock is released.
    raw: R,
    /// `None` for an in-memory store. Snapshots share the directory, so it stays locked while a snapshot exists.
    directory: Option<Arc<Directory>>,
    engine: Engine,
    options: Options,
    /// The encryption keys, if records are encrypted.
    keys: Option<Arc<Keyring>>,
    /// The description of the first failed batch or sync. Once it is set, all writes are rejected.
    poison: OnceLock<String>,
    /// The format of new records.
    format: AtomicU8,
    /// The bytes of keys and values applied.
    written_bytes: AtomicU64,
    /// The free disk space and the threshold for data at the last check.
    free_bytes: AtomicU64,
    needed_bytes: AtomicU64,
    rules: DiskRules,
}

impl<R: RawStore> Checked<R> {
    pub(super) fn new(
        raw: R,
        engine: Engine,
        directory: Option<Directory>,
        options: Options,
        keys: Option<Arc<Keyring>>,
    ) -> Self {
        Checked {
            raw,
            directory: directory.map(Arc::new),
            engine,
            options,
            keys,
            poison: OnceLock::new(),
            format: AtomicU8::new(OLDEST),
            written_bytes: AtomicU64::new(0),
            free_bytes: AtomicU64::new(0),
            needed_bytes: AtomicU64::new(0),
            rules: DiskRules::of_process(),
        }
    }

    fn refuse_if_poisoned(&self) -> Result<(), StoreError> {
        match self.poison.get() {
            Some(cause) => Err(StoreError::Poisoned {
                cause: cause.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Rejects all further writes if `outcome` is a failure.
    fn poison_on_failure<T>(
        &self,
        what: &str,
        outcome: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        if let Err(error) = &outcome {
            self.poison.get_or_init(|| {
                if let Some(directory) = &self.directory {
                    directory.note_failure();
                }
                format!("{what} failed: {error}")
            });
        }
        outcome
    }

    /// Checks the key and value size of every write, and that the disk has space for the whole batch.
    fn admit(&self, batch: &[Write], kept: Kept) -> Result<(), StoreError> {
        let mut bytes = 0;
        for write in batch {
            let family = write.family;
            if !key_in_bounds(&write.key) {
                let bytes = write.key.len();
                return Err(StoreError::KeyLength { family, bytes });
            }
            let value = write.value.as_ref().map_or(0, Bytes::len);
            if value > VALUE_BYTES_MAX {
                return Err(StoreError::ValueTooLong {
                    family,
                    bytes: value,
                });
            }
            bytes += (write.key.len() + value) as u64;
        }
        self.check_room(bytes, kept)?;
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn check_room(&self, bytes: u64, kept: Kept) -> Result<(), StoreError> {
        let Some(directory) = &self.directory else {
            return Ok(());
        };
        let free = directory
            .free_bytes()
            .map_err(StoreError::io("checking free disk space"))?;
        let Thresholds { data, deletes } = self.raw.thresholds().unwrap_or(Thresholds {
            data: self.options.reserve_bytes,
            deletes: untouchable(self.options.reserve_bytes),
        });
        self.free_bytes.store(free, Ordering::Relaxed);
        self.needed_bytes.store(data, Ordering::Release);
        let needed = bytes
            + match kept {
                Kept::ForData => data,
                Kept::ForDeletes => deletes,
            };
        if free < needed {
            return Err(StoreError::Full { free, needed });
        }
        Ok(())
    }

    fn write(&self, batch: &[Write], kept: Kept) -> Result<(), StoreError> {
        self.refuse_if_poisoned()?;
        if batch.is_empty() {
            return Ok(());
        }
        self.admit(batch, kept)?;
        let (keys, format) = (self.keys.as_deref(), self.format.load(Ordering::Relaxed));
        let encode = |family: Family, key: &[u8], value: &[u8], stored: &mut Vec<u8>| {
            record::wrap_into(keys, format, family, key, value, stored);
        };
        let batch = RawBatch::new(batch, &encode);
        if self.rules.broken(DiskMutant::BatchTorn) {
            return batch.split().try_for_each(|part| self.raw.apply(&part));
        }
        self.poison_on_failure("a batch write", self.raw.apply(&batch))
    }
}

fn key_in_bounds(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

fn get(
    raw: &dyn RawView,
    keys: Option<&Keyring>,
    family: Family,
    key: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    if !key_in_bounds(key) {
        return Ok(None);
    }
    let record = raw.get(family, key)?;
    record
        .map(|record| record::unwrap(keys, family, key, record))
        .transpose()
}

fn scan(
    raw: &dyn RawView,
    keys: Option<&Keyring>,
    family: Family,
    from: &[u8],
    to: Option<&[u8]>,
    order: Order,
    visit: &mut VisitEach<'_>,
) -> Result<(), StoreError> {
    if to.is_some_and(|to| to <= from) {
        return Ok(());
    }
    raw.scan(family, from, to, order, &mut |key, record| {
        visit(key, record::unwrap(keys, family, key, record))
    })
}

impl<R: RawStore> View for Checked<R> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        get(&self.raw, self.keys.as_deref(), family, key)
    }

    fn scan_each_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError> {
        let keys = self.keys.as_deref();
        scan(&self.raw, keys, family, from, to, order, visit)
    }
}

/// A snapshot that verifies and decrypts its records in the same way as `Checked`.
struct CheckedView {
    raw: Box<dyn RawView>,
    keys: Option<Arc<Keyring>>,
    _directory: Option<Arc<Directory>>,
}

impl View for CheckedView {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        get(&*self.raw, self.keys.as_deref(), family, key)
    }

    fn scan_each_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError> {
        let keys = self.keys.as_deref();
        scan(&*self.raw, keys, family, from, to, order, visit)
    }
}

impl<R: RawStore> Store for Checked<R> {
    fn engine(&self) -> Engine {
        self.engine
    }

    fn scan_page(&self, range: &ScanRange, visit: &mut VisitEach<'_>) -> Result<(), StoreError> {
        if range.to.as_ref().is_some_and(|to| *to <= range.from) {
            return Ok(());
        }
        let keys = self.keys.as_deref();
        self.raw.scan_page(range, &mut |key, record| {
            visit(key, record::unwrap(keys, range.family, key, record))
        })
    }

    fn snapshot(&self) -> Result<Box<dyn View>, StoreError> {
        Ok(Box::new(CheckedView {
            raw: self.raw.snapshot()?,
            keys: self.keys.clone(),
            _directory: self.directory.clone(),
        }))
    }

    fn freeze(&self, shards: &RangeInclusive<ShardId>) -> Result<Box<dyn View>, StoreError> {
        // A store that cannot write must still be able to serve a backup.
        let may_flush = !self.is_poisoned() && self.room_for(0).is_ok();
        Ok(Box::new(CheckedView {
            raw: self.raw.freeze(shards, may_flush)?,
            keys: self.keys.clone(),
            _directory: self.directory.clone(),
        }))
    }

    fn apply(&self, batch: &[Write]) -> Result<(), StoreError> {
        self.write(batch, Kept::ForData)
    }

    fn apply_in_reserve(&self, batch: &[Write]) -> Result<(), StoreError> {
        self.write(batch, Kept::ForDeletes)
    }

    fn redo_record(&self, bytes_max: usize) -> Option<Bytes> {
        self.raw.redo_record(bytes_max)
    }

    fn should_overlap_syncs(&self) -> bool {
        self.raw.should_overlap_syncs()
    }

    fn redo(&self, record: &[u8]) -> Result<bool, StoreError> {
        self.refuse_if_poisoned()?;
        self.poison_on_failure("a batch write", self.raw.redo(record))
    }

    fn begin_close(&self) {
        self.raw.begin_close();
    }

    fn shortage(&self) -> Option<(u64, u64)> {
        let needed = self.needed_bytes.load(Ordering::Acquire);
        let free = self.free_bytes.load(Ordering::Relaxed);
        (free < needed).then_some((free, needed))
    }

    fn garbage_bytes(&self) -> u64 {
        self.raw.garbage_bytes()
    }

    fn is_poisoned(&self) -> bool {
        self.poison.get().is_some()
    }

    fn take_suspicion(&self) -> bool {
        self.raw.take_suspicion()
    }

    fn forget(&self, family: Family, from: Bytes, to: Bytes) {
        self.raw.forget(family, from, to);
    }

    fn write_format(&self, format: u8) {
        self.format.store(format, Ordering::Relaxed);
    }

    fn room_for(&self, bytes: u64) -> Result<(), StoreError> {
        self.check_room(bytes, Kept::ForData)
    }

    fn room_in_reserve(&self, bytes: u64) -> Result<(), StoreError> {
        self.check_room(bytes, Kept::ForDeletes)
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.refuse_if_poisoned()?;
        if self.rules.broken(DiskMutant::SyncFailureIgnored) {
            return self.raw.sync().or_else(|_| self.raw.sync()).or(Ok(()));
        }
        self.poison_on_failure("a sync", self.raw.sync())
    }

    fn maintain(&self) -> Result<(), StoreError> {
        self.refuse_if_poisoned()?;
        self.raw.maintain()
    }

    fn reclaim(&self, proceed: &mut dyn FnMut() -> bool) -> Result<bool, StoreError> {
        self.refuse_if_poisoned()?;
        self.raw.reclaim(proceed)
    }

    fn housekeep(&self) -> Result<(), StoreError> {
        self.refuse_if_poisoned()?;
        self.poison_on_failure("background work", self.raw.check_failure())?;
        self.raw.housekeep()?;
        // This call only refreshes the value that `shortage` returns.
        let _ = self.room_for(0);
        Ok(())
    }

    fn erase_deleted(&self) -> Result<(), StoreError> {
        self.refuse_if_poisoned()?;
        if self.directory.is_none() {
            // A store in memory has no files.
            return Ok(());
        }
        self.raw
            .erase_deleted()
            .unwrap_or(Err(StoreError::Unsupported {
                engine: self.engine,
                what: super::ERASING,
            }))
    }

    fn table_bytes(&self) -> u64 {
        self.raw
            .table_bytes()
            .unwrap_or_else(|| self.stats().disk_bytes)
    }

    fn stats(&self) -> Stats {
        let disk = |directory: &Arc<Directory>| directory.disk_bytes();
        Stats {
            disk_bytes: self.directory.as_ref().map_or(0, disk),
            written_bytes: self.written_bytes.load(Ordering::Relaxed),
            memory_bytes: self.raw.memory_bytes(),
            poisoned: self.poison.get().is_some(),
        }
    }
}

#[cfg(test)]
mod tests;
