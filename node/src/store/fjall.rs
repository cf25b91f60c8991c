//! The adapter for `fjall`, a log-structured merge tree and the default engine.
//!
//! Each column *family* of the store is one `fjall` keyspace, which is unrelated to a Hansa keyspace. All families share one *journal*, the
//! engine's write-ahead log. A batch is one checksummed journal entry, which makes it atomic, and a sync is one `fdatasync` of the journal.
//!
//! The adapter and its callers compensate for these properties of the engine:
//!
//! - A point read returns the newest state of a key, even in the middle of a batch. The adapter reads through
//!   snapshots.
//! - The engine's recovery deletes or truncates the files that it cannot use, and continues without them. The adapter checks all manifests
//!   and journals first. Two counters detect the remaining losses: *batch markers* are records that number each family's batches
//!   (`fjall/markers.rs`), and the *store sequence* is a write counter with a copy outside the engine (`store/sequence.rs`).
//! - The engine fails to open a journal whose last batch lacks a sector after a power loss, and does not always report a failed journal
//!   sync. The adapter handles both.
//! - The engine compacts only as a side effect of writes. `maintain` and `reclaim` compact on request.
//!
//! # Reading order
//!
//! 1. This file: reads, writes and compaction.
//! 2. `fjall/journal.rs`: checking and syncing the journals.
//! 3. `fjall/manifest.rs`: each tree's list of tables.
//! 4. `fjall/markers.rs`: detecting lost batches.
//! 5. `fjall/filter.rs`: dropping and re-encrypting records during compaction.
//! 6. `fjall/erasure.rs`: removing deleted values from all files.
//! 7. `fjall/tuning.rs`: the sizes of the block cache, the write buffers and the levels.
//! 8. `fjall/garbage.rs` and `fjall/reclaim.rs`: estimating the space that compaction would return, and returning it in bounded steps.
//! 9. `fjall/table.rs`, `fjall/damage.rs` and `fjall/salvage.rs`: reading damaged tables, replacing them, and reading a whole damaged
//!    database.

pub(super) mod damage;
mod erasure;
mod filter;
mod garbage;
mod journal;
mod manifest;
mod markers;
mod reclaim;
pub(super) mod salvage;
mod table;
mod tuning;

use std::fs::{self, File};
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::compaction::filter::Factory;
use fjall::{
    AbstractTree as _, CompressionType, Database, Keyspace, PersistMode, Readable, Snapshot,
};
use hansa_consistency::configuration::FORMAT_4;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Damaged, Family};

use self::filter::Filter;
use self::garbage::{Measured, Samples};
use self::journal::OwnFile;
use self::manifest::Manifest;
use self::markers::Markers;
use self::tuning::Tuning;
use super::forgotten::Forgotten;
use super::keyring::Keyring;
use super::raw::{RawBatch, RawStore, RawView, Room, Visit, guarded, taken};
use super::{Engine, KEY_BYTES_MAX, Options, StoreError};
use crate::lock::lock;

/// The number of the engine's background threads. The first thread passes compactions to the other threads, and spins while all of them are
/// busy. The families `Data` and `Log` often have long compactions at the same time. The number is high enough to leave a thread idle even
/// then, which prevents the spinning.
const WORKERS: usize = 5;

/// How long `maintain` waits for a write buffer to be flushed.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a closing store waits for all write buffers to be flushed.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(3);

/// How long a closing store then waits for the engine to delete the flushed journals.
const JOURNALS_WAIT_MAX: Duration = Duration::from_millis(250);

/// A key that is too long to be in the store. Deleting it writes to the engine without changing any data.
static NOWHERE: [u8; KEY_BYTES_MAX + 1] = [0xff; KEY_BYTES_MAX + 1];

/// An open `fjall` database.
pub(super) struct FjallStore {
    families: [Keyspace; Family::ALL.len()],
    db: Database,
    journal: OwnFile,
    /// Held while a batch is written and while a snapshot is taken. Otherwise the engine's background work could expose half of a
    /// batch to a snapshot. Reads without a snapshot never wait for this lock.
    batches: Mutex<Markers>,
    /// Whether the node writes format 4 or later. Older versions of Hansa would read batch markers as damaged records.
    may_mark: AtomicBool,
    /// The number of batches that were applied, and the number that were synced.
    applied: AtomicU64,
    synced: AtomicU64,
    /// For each family, a lower bound of the sequence number of its last write.
    last_writes: [AtomicU64; Family::ALL.len()],
    samples: Mutex<Samples>,
    measured: Mutex<Measured>,
    garbage_bytes: AtomicU64,
    /// Set when a read fails in a way that indicates a damaged file.
    is_suspect: Arc<AtomicBool>,
    has_keys: bool,
    /// The key ranges that compaction may drop, by family.
    forgotten: [Arc<Forgotten>; Family::ALL.len()],
    tuning: Tuning,
    /// The free disk space that the next compactions may need, as of the last call of `housekeep`.
    compaction_bytes: AtomicU64,
    /// When the store began to close. The compaction filters share it.
    closing: Arc<OnceLock<Instant>>,
}

impl FjallStore {
    /// Opens or creates the database in `path`.
    pub(super) fn open(
        path: &Path,
        options: Options,
        keys: Option<&Arc<Keyring>>,
    ) -> Result<FjallStore, StoreError> {
        check_files(path)?;
        match FjallStore::open_as_is(path, options, keys) {
            Err(StoreError::Broken { .. }) if journal::drop_torn(path)? => {
                FjallStore::open_as_is(path, options, keys)
            }
            opened => opened,
        }
    }

    fn open_as_is(
        path: &Path,
        options: Options,
        keys: Option<&Arc<Keyring>>,
    ) -> Result<FjallStore, StoreError> {
        guarded(Engine::Fjall, || {
            let forgotten: [Arc<Forgotten>; Family::ALL.len()] = Default::default();
            let tuning = Tuning::of(path, options.cache_bytes);
            retune(path, tuning)?;
            let closing = Arc::new(OnceLock::new());
            let db = open_db(
                path,
                tuning,
                forgotten.clone(),
                keys.cloned(),
                Arc::clone(&closing),
            )?;
            let journal = OwnFile::open(path).map_err(StoreError::io("opening the journal"))?;
            let keyspace = |family: Family| {
                db.keyspace(family.name(), || tuning.options(family))
                    .map_err(|error| failure("opening a column family", error))
            };
            let [meta, data, slot, log, conflicts] = Family::ALL;
            let families = [
                keyspace(meta)?,
                keyspace(data)?,
                keyspace(slot)?,
                keyspace(log)?,
                keyspace(conflicts)?,
            ];
            let markers = Markers::load(path, &db, &families)?;
            let last_write = |it: &Keyspace| it.tree.get_highest_seqno().unwrap_or(0).into();
            Ok(FjallStore {
                last_writes: families.each_ref().map(last_write),
                families,
                db,
                journal,
                batches: Mutex::new(markers),
                may_mark: AtomicBool::new(false),
                // `applied` starts above `synced`, because the recovered batches may be only in the page cache until the first sync.
                applied: AtomicU64::new(1),
                synced: AtomicU64::new(0),
                samples: Mutex::default(),
                measured: Mutex::default(),
                garbage_bytes: AtomicU64::new(0),
                is_suspect: Arc::default(),
                has_keys: keys.is_some(),
                forgotten,
                tuning,
                compaction_bytes: AtomicU64::new(0),
                closing,
            })
        })
    }

    fn view(&self) -> FjallView {
        FjallView {
            families: self.families.clone(),
            snapshot: self.db.snapshot(),
            is_suspect: Arc::clone(&self.is_suspect),
        }
    }

    /// Flushes the write buffer of `keyspace` even if it is empty. The engine deletes obsolete files only when it flushes.
    fn force_flush(&self, keyspace: &Keyspace) -> Result<(), StoreError> {
        let mut families = self.families.iter().zip(&self.last_writes);
        if let Some((_, last_write)) = families.find(|it| it.0 == keyspace) {
            last_write.fetch_max(self.db.seqno(), Ordering::Relaxed);
        }
        // Sync immediately, because this batch is not counted in `applied`. The next batch's marker could otherwise wrongly state that all
        // earlier batches are synced.
        let mut batch = self.db.batch().durability(Some(PersistMode::SyncData));
        batch.remove(keyspace, &NOWHERE[..]);
        batch.commit().map_err(|error| failure("writing", error))?;
        flush(&self.db, keyspace, Instant::now() + FLUSH_WAIT_MAX)
    }

    /// If the journal is long, flushes all families and then empties the journal. This shortens the next startup, which replays the current
    /// journal. The engine itself starts a new journal only at a larger size. An encrypted store also empties a short journal, which may
    /// hold records that are encrypted with keys from before a key rotation.
    fn empty_journal(&self) -> Result<(), StoreError> {
        let is_long = self.journal.is_long();
        let is_long = is_long.map_err(StoreError::io("checking the journal size"))?;
        guarded(Engine::Fjall, || {
            if !self.has_keys && !is_long && self.db.journal_count() == 1 {
                return Ok(());
            }
            let deadline = Instant::now() + CLOSE_WAIT_MAX;
            for keyspace in &self.families {
                flush(&self.db, keyspace, deadline)?;
            }
            // The engine deletes the older journals shortly after the last flush.
            let deadline = Instant::now() + JOURNALS_WAIT_MAX;
            while self.db.journal_count() > 1 && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
            // While an older journal exists, this journal is needed: it may delete a row that the older journal writes.
            if self.db.journal_count() > 1 {
                return Ok(());
            }
            self.journal
                .empty()
                .map_err(StoreError::io("truncating the journal"))
        })
    }
}

impl Drop for FjallStore {
    fn drop(&mut self) {
        if let Err(error) = self.empty_journal() {
            tracing::warn!(%error, "cannot truncate the journal during shutdown; the next startup replays the whole journal");
        }
        self.closing.get_or_init(Instant::now);
    }
}

fn broken(what: String) -> StoreError {
    let engine = Engine::Fjall;
    StoreError::Broken { engine, what }
}

/// Checks that the engine's recovery of an existing database would not delete or truncate anything but an unfinished write.
fn check_files(db: &Path) -> Result<(), StoreError> {
    let checking = || StoreError::io("checking the storage engine's files");
    if !db.try_exists().map_err(checking())?
        || fs::read_dir(db).map_err(checking())?.next().is_none()
    {
        return Ok(());
    }
    let require = |path: &Path| match path.try_exists().map_err(checking())? {
        true => Ok(()),
        false => Err(broken(format!("{} is missing", path.display()))),
    };
    require(&db.join("version"))?;
    for family in manifest::trees() {
        let manifest = Manifest::read(db, family)?;
        manifest.check_is_newest()?;
        manifest
            .tables()
            .try_for_each(|it| require(&manifest.table_path(it.id)))?;
    }
    journal::check(db)?;
    // Recreate the lock file if it is missing. The engine needs this empty file, but creates it only with a new database.
    let lock = File::options()
        .append(true)
        .create(true)
        .open(db.join("lock"));
    lock.map(drop).map_err(checking())
}

/// Returns `result` unchanged, and sets `is_suspect` if it is an error that indicates a damaged file.
fn watched<T>(is_suspect: &AtomicBool, result: Result<T, StoreError>) -> Result<T, StoreError> {
    if result.as_ref().is_err_and(StoreError::condemns) {
        is_suspect.store(true, Ordering::Relaxed);
    }
    result
}

/// Updates the options that an existing database has stored, so that they match `tuning`.
fn retune(path: &Path, tuning: Tuning) -> Result<(), StoreError> {
    match tuning.store_options(path) {
        Ok(_) => Ok(()),
        // Only warn about an I/O error, because a node with a full disk must still start. If the stored options are unreadable, opening the
        // database fails afterwards.
        Err(fjall::LsmError::Io(error)) => {
            tracing::warn!(%error, "cannot update the storage engine's options; the write buffers keep their previous sizes \
                until the next startup");
            Ok(())
        }
        Err(error) => Err(failure("updating the engine's options", error.into())),
    }
}

fn open_db(
    path: &Path,
    tuning: Tuning,
    forgotten: [Arc<Forgotten>; Family::ALL.len()],
    keys: Option<Arc<Keyring>>,
    closing: Arc<OnceLock<Instant>>,
) -> Result<Database, StoreError> {
    let filters = move |name: &str| -> Option<Arc<dyn Factory>> {
        let family = Family::ALL.into_iter().find(|it| it.name() == name)?;
        let forgotten = Arc::clone(&forgotten[family as usize]);
        Some(Arc::new(Filter::new(
            family,
            forgotten,
            keys.clone(),
            Arc::clone(&closing),
        )))
    };
    Database::builder(path)
        .with_compaction_filter_factories(Arc::new(filters))
        .cache_size(tuning.block_cache_bytes)
        .max_cached_files(Some(tuning::open_files()))
        .max_journaling_size(tuning.journals_bytes())
        // Do not compress the journal. The engine verifies a journal by compressing its values again, so a build whose compressor gives
        // different output would treat an intact journal as damaged.
        .journal_compression(CompressionType::None)
        .worker_threads(WORKERS)
        .open()
        .map_err(|error| failure("opening the database", error))
}

/// Converts an engine error from an operation other than a read.
fn failure(what: &'static str, error: fjall::Error) -> StoreError {
    match error {
        fjall::Error::Io(source) | fjall::Error::Storage(fjall::LsmError::Io(source)) => {
            StoreError::Io { what, source }
        }
        fjall::Error::Poisoned => StoreError::Poisoned {
            cause: "an earlier write in the storage engine failed, possibly in a background thread"
                .into(),
        },
        error => StoreError::Broken {
            engine: Engine::Fjall,
            what: format!("{what}: {error}"),
        },
    }
}

/// Converts an engine error from a read. Anything but an I/O error is damage that the engine's own checksums have found.
fn read_failure(family: Family, error: fjall::Error) -> StoreError {
    match failure("reading a record", error) {
        StoreError::Broken { what, .. } => StoreError::Damaged(Damaged {
            family,
            key: Bytes::new(),
            what,
        }),
        other => other,
    }
}

impl RawView for FjallStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        watched(
            &self.is_suspect,
            read(&self.db.snapshot(), &self.families, family, key),
        )
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        self.view().scan(family, from, to, order, visit)
    }
}

impl RawStore for FjallStore {
    fn snapshot(&self) -> Result<Box<dyn RawView>, StoreError> {
        let _whole = self.batches.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(Box::new(self.view()))
    }

    fn apply(&self, batch: &RawBatch<'_>) -> Result<(), StoreError> {
        guarded(Engine::Fjall, || {
            let (mut writes, seqno) = (self.db.batch(), self.db.seqno());
            let (mut touched, mut samples) = ([false; Family::ALL.len()], lock(&self.samples));
            batch.for_each(|family, key, value| {
                touched[family as usize] = true;
                if family != Family::Meta {
                    samples.offer(family, key, value.map_or(0, <[u8]>::len), seqno);
                }
                let keyspace = &self.families[family as usize];
                // Pass slices, so that the engine copies them into its own byte type. That type stores the first bytes inline, so comparing
                // two keys often needs no pointer access. This matters because a memtable makes about twenty comparisons for each read and
                // write.
                match value {
                    Some(value) => writes.insert(keyspace, key, value),
                    None => writes.remove(keyspace, key),
                }
            });
            drop(samples);
            let mut markers = lock(&self.batches);
            let applied = self.applied.load(Ordering::Acquire);
            if markers.have_begun() || self.may_mark.load(Ordering::Relaxed) {
                let is_synced = self.synced.load(Ordering::Acquire) == applied;
                markers.add_to(&mut writes, &self.families, &mut touched, is_synced);
            }
            for (last_write, _) in self.last_writes.iter().zip(touched).filter(|it| it.1) {
                last_write.fetch_max(self.db.seqno(), Ordering::Relaxed);
            }
            writes
                .commit()
                .map_err(|error| failure("writing a batch", error))?;
            self.applied.store(applied + 1, Ordering::Release);
            Ok(())
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        guarded(Engine::Fjall, || {
            // When `apply` returns, the engine has passed the batch to the operating system. Syncing the journal's file therefore makes all
            // batches up to this count durable.
            let applied = self.applied.load(Ordering::Acquire);
            let synced = self.journal.sync();
            synced.map_err(StoreError::io("syncing the journal"))?;
            self.synced.fetch_max(applied, Ordering::Release);
            // This writes nothing, but fails if background work has failed in the meantime.
            self.db
                .persist(PersistMode::Buffer)
                .map_err(|error| failure("syncing the journal", error))
        })
    }

    fn forget(&self, family: Family, from: Bytes, to: Bytes) {
        self.forgotten[family as usize].add(from, to);
    }

    fn write_format(&self, format: u8) {
        self.may_mark.store(format >= FORMAT_4, Ordering::Relaxed);
    }

    fn garbage_bytes(&self) -> u64 {
        self.garbage_bytes.load(Ordering::Relaxed)
    }

    fn take_suspicion(&self) -> bool {
        self.is_suspect.swap(false, Ordering::Relaxed)
    }

    fn maintain(&self) -> Result<(), StoreError> {
        guarded(Engine::Fjall, || {
            let mut families = self.families.iter();
            families.try_for_each(|keyspace| self.compact_whole(keyspace))
        })
    }

    fn reclaim(
        &self,
        room: &Room<'_>,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        let reclaimed = guarded(Engine::Fjall, || {
            self.reclaim_space(reclaim::WHOLE_BYTES_MAX, tuning::TABLE_BYTES, room, proceed)
        });
        watched(&self.is_suspect, reclaimed)
    }

    fn housekeep(&self) -> Result<(), StoreError> {
        watched(
            &self.is_suspect,
            guarded(Engine::Fjall, || self.keep_house()),
        )
    }

    fn compaction_bytes(&self) -> u64 {
        self.compaction_bytes.load(Ordering::Relaxed)
    }

    fn erase_deleted(&self) -> Option<Result<(), StoreError>> {
        Some(guarded(Engine::Fjall, || self.erase()))
    }

    fn table_bytes(&self) -> Option<u64> {
        Some(self.families.iter().map(Keyspace::disk_space).sum())
    }

    fn memory_bytes(&self) -> Option<u64> {
        let trees = self.families.iter().map(|it| &it.tree);
        let pinned = trees.map(|it| it.pinned_filter_size() + it.pinned_block_index_size());
        Some(self.db.cache_size() + self.db.write_buffer_size() + pinned.sum::<usize>() as u64)
    }
}

/// Flushes the write buffer of `keyspace` and waits for the flush, because compaction sees only data in files.
fn flush(db: &Database, keyspace: &Keyspace, deadline: Instant) -> Result<(), StoreError> {
    let failed = |error| failure("flushing a write buffer", error);
    keyspace.rotate_memtable().map_err(failed)?;
    while keyspace.sealed_memtable_count() > 0 {
        // This fails if the flush thread has died, in which case the flush would never end.
        db.persist(PersistMode::Buffer).map_err(failed)?;
        if Instant::now() > deadline {
            return Err(StoreError::Broken {
                engine: Engine::Fjall,
                what: "a write buffer was not flushed in time".into(),
            });
        }
        // The engine does not signal the end of a flush.
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

fn read(
    snapshot: &Snapshot,
    families: &[Keyspace],
    family: Family,
    key: &[u8],
) -> Result<Option<Bytes>, StoreError> {
    guarded(Engine::Fjall, || {
        let value = snapshot
            .get(&families[family as usize], key)
            .map_err(|error| read_failure(family, error))?;
        Ok(value.map(taken))
    })
}

struct FjallView {
    families: [Keyspace; Family::ALL.len()],
    snapshot: Snapshot,
    is_suspect: Arc<AtomicBool>,
}

impl RawView for FjallView {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        watched(
            &self.is_suspect,
            read(&self.snapshot, &self.families, family, key),
        )
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let before = (
            from,
            Some(to.map_or(markers::START, |it| it.min(markers::START))),
        );
        let after = (from.max(markers::END), to);
        let ranges = [before, after].into_iter();
        let ranges = ranges.filter(|(from, to)| to.is_none_or(|to| *from < to));
        for (from, to) in order.arrange(ranges) {
            let scanned = self.scan_range(family, from, to, order, visit);
            if watched(&self.is_suspect, scanned)?.is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl FjallView {
    /// Scans a range that has no batch markers.
    fn scan_range(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        // The engine has no empty keys, not even as bounds.
        let from = match from {
            [] => Bound::Unbounded,
            from => Bound::Included(from),
        };
        let to = to.map_or(Bound::Unbounded, Bound::Excluded);
        let pairs = guarded(Engine::Fjall, || {
            Ok(self
                .snapshot
                .range::<&[u8], _>(&self.families[family as usize], (from, to)))
        })?;
        let mut pairs = order.arrange(pairs);
        // Call `visit` outside `guarded`, which turns panics into errors, so that a panic in `visit` reaches the caller.
        while let Some((key, value)) = guarded(Engine::Fjall, || {
            let pair = pairs.next().map(fjall::Guard::into_inner).transpose();
            pair.map_err(|error| read_failure(family, error))
        })? {
            if visit(&key, taken(value)).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

#[cfg(test)]
mod tests;
