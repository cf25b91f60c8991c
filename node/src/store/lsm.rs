//! The default engine: one journal, and one log-structured merge tree for each column *family*. Its name in settings is `fjall`.
//!
//! A batch is appended to the *journal* and inserted into the *write buffers* of its families. The journal is a sequence of files, called
//! *segments*. When the segment or the buffers are full, they are *sealed*. All buffers are then flushed to the trees, which come from the
//! crate `lsm-tree`, and the *checkpoint* file records that recovery need not replay that segment.
//!
//! Large replication log entries stay in their segment, and the tree of the family `Log` holds only *pointers* to them. A flushed segment
//! is *retained* while it has such entries. `docs/internals/storage.md` gives the reasons for this design.
//!
//! ```text
//! DB/checkpoint       the first segment to replay, the retained segments, and a lower bound for each tree's manifest
//! DB/journal/N.jnl    a segment
//! DB/keyspaces/N/     a tree
//! ```
//!
//! # Invariants
//!
//! - A write reaches a table only after its batch is synced in the journal. Replaying the journal therefore restores whole batches.
//! - A segment is deleted only after a durable checkpoint has stopped listing it, and no reader can reach it.
//! - A pointer to an unlisted segment belongs to an expired entry, and reads as absent. A listed segment that is missing is damage.
//! - Locks are taken in the order of the fields of [`Db`].
//!
//! # Reading order
//!
//! 1. This file: opening, writing and closing.
//! 2. `lsm/segment.rs`, `lsm/batch.rs` and `lsm/checkpoint.rs`: the file formats.
//! 3. `lsm/journal.rs` and `lsm/recovery.rs`: writing and replaying the journal.
//! 4. `lsm/buffer.rs`, `lsm/sources.rs` and `lsm/read_ahead.rs`: the write buffers, and reading them together with the tables.
//! 5. `lsm/read.rs`, `lsm/gaps.rs` and `lsm/frozen.rs`: snapshots, reads, and the views for long reads.
//! 6. `lsm/workers.rs`, `lsm/compaction.rs`, `lsm/space.rs`, `lsm/filter.rs` and `lsm/tuning.rs`: flushes and compactions.
//! 7. `lsm/expiry.rs`, `lsm/garbage.rs` and `lsm/reclaim.rs`: freeing and erasing segments and tables.
//! 8. `lsm/manifest.rs`, `lsm/table.rs`, `lsm/damage.rs` and `lsm/salvage.rs`: finding, replacing and reading damaged files.
//! 9. `lsm/migration.rs`: converting a store from the layout of version 0.2.0.

mod batch;
mod buffer;
mod checkpoint;
mod compaction;
pub(super) mod damage;
mod expiry;
mod filter;
mod frozen;
mod gaps;
mod garbage;
mod journal;
mod manifest;
mod migration;
mod read;
mod read_ahead;
mod reclaim;
mod recovery;
pub(super) mod salvage;
mod segment;
mod sources;
mod space;
mod table;
mod tuning;
mod workers;

use std::fs;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::port::{Damaged, Family, ScanRange};
use lsm_tree::{AbstractTree as _, AnyTree, Cache, DescriptorTable, SequenceNumberCounter};

use self::batch::Update;
use self::checkpoint::Checkpoint;
use self::expiry::Expiry;
use self::filter::Droppable;
use self::frozen::FrozenView;
use self::gaps::Gaps;
use self::garbage::{Measured, Samples};
use self::journal::Journal;
use self::read::{LsmView, Snapshots};
use self::sources::Contents;
use self::space::Space;
use self::tuning::Tuning;
use self::workers::Work;
use super::directory::record_failure;
use super::keyring::Keyring;
use super::raw::{RawBatch, RawStore, RawView, Thresholds, Visit, guarded};
use super::{Engine, Options, StoreError};
use crate::lock::lock;

pub(super) use self::recovery::{create, unflushed_segments};

const FAMILIES: usize = Family::ALL.len();

/// A closing store flushes its write buffers if the next startup would otherwise replay more than this many bytes.
const REPLAY_BYTES_MAX: u64 = 1 << 20;

/// The state that the store shares with its snapshots and its background threads.
struct Db {
    path: PathBuf,
    trees: [AnyTree; FAMILIES],
    cache: Arc<Cache>,
    /// The open files of tables and segments.
    files: Arc<DescriptorTable>,
    keys: Option<Arc<Keyring>>,
    tuning: Tuning,
    space: Arc<Space>,
    /// Numbers the batches, and the versions of the trees.
    seqno: SequenceNumberCounter,
    expiry: Mutex<Expiry>,
    /// For each tree, held while tables are compacted or dropped.
    compacting: [Mutex<()>; FAMILIES],
    journal: Mutex<Journal>,
    /// The contents of the checkpoint file. The lock is held while the file is written.
    checkpoint: Mutex<Checkpoint>,
    /// Held while replaced tables are deleted.
    releasing: Mutex<()>,
    /// Held while the write buffers change and while a snapshot is published, so that no snapshot shows part of a batch.
    buffers: Mutex<Contents>,
    work: Mutex<Work>,
    work_changed: Condvar,
    snapshots: Snapshots,
    /// An entry for each frozen view that may be open.
    frozen_views: Mutex<Vec<Weak<()>>>,
    /// How often the write buffers have been replaced because they were full.
    filled_buffers: AtomicU64,
    droppable: Arc<Droppable>,
    /// The first failed write, sync, flush or compaction. Once it is set, all writes are rejected.
    failure: OnceLock<String>,
    /// Set when a read fails in a way that indicates a damaged file.
    is_suspect: AtomicBool,
    /// Set when a read finds damage in a segment that recovery would replay.
    has_unflushed_damage: AtomicBool,
    /// The log entries that were deleted since the retained segments were last marked for measuring.
    log_deletions: AtomicU64,
    gaps: Gaps,
    samples: Mutex<Samples>,
    measured: Mutex<Measured>,
    garbage_bytes: AtomicU64,
}

impl Db {
    fn tree(&self, family: Family) -> &AnyTree {
        &self.trees[family as usize]
    }

    fn check_failure(&self) -> Result<(), StoreError> {
        self.failure
            .get()
            .map_or(Ok(()), |it| Err(StoreError::Poisoned { cause: it.clone() }))
    }

    /// Whether recovery could not replay the journal, so that a flush must save its rows from memory.
    fn take_unflushed_damage(&self) -> bool {
        self.has_unflushed_damage.swap(false, Ordering::Relaxed) || lock(&self.journal).is_lost()
    }

    /// Runs a step whose failure leaves the files in an unknown state, and rejects all later writes if it fails.
    fn critical<T>(&self, step: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.check_failure()?;
        self.watched(step).inspect_err(|error| {
            self.failure.get_or_init(|| error.to_string());
            self.update_work(|_| ());
        })
    }

    /// Runs a step that reads files. Turns a panic into an error, and notes an error that indicates a damaged file.
    fn watched<T>(&self, step: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        let result = guarded(Engine::Fjall, step);
        if result.as_ref().is_err_and(StoreError::condemns) {
            self.is_suspect.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Inserts a batch into the write buffers, and makes it visible.
    fn insert(&self, updates: Vec<Update>) {
        let buffers = lock(&self.buffers);
        let puts = updates
            .iter()
            .filter(|it| it.family == Family::Data && it.value.is_some());
        self.gaps.note_puts(puts.map(|it| &it.key[..]));
        let (seqno, mut samples) = (self.seqno.next(), lock(&self.samples));
        let oldest = self.snapshots.oldest_seqno();
        for update in updates {
            samples.offer(&update, seqno);
            if update.deletes_log_entry() {
                self.log_deletions.fetch_add(1, Ordering::Relaxed);
            }
            buffers.insert(update, seqno, oldest);
        }
        self.publish(&buffers);
    }

    fn sync(&self) -> Result<(), StoreError> {
        let sync = lock(&self.journal).prepare_sync();
        self.critical(sync)
    }
}

/// An open store.
pub(super) struct LsmStore {
    db: Arc<Db>,
    threads: Vec<JoinHandle<()>>,
    /// The inode of the store's directory.
    inode: u64,
}

impl LsmStore {
    /// Opens the database in `path`, after migrating it if it has the layout of an earlier version.
    pub(super) fn open(
        path: &Path,
        options: Options,
        keys: Option<&Arc<Keyring>>,
    ) -> Result<LsmStore, StoreError> {
        guarded(Engine::Fjall, || {
            migration::upgrade(path, options)?;
            let mut store = LsmStore {
                inode: fs::metadata(path)
                    .map_err(StoreError::io("opening the store"))?
                    .ino(),
                db: Arc::new(Db::recover(path, options, keys)?),
                threads: Vec::new(),
            };
            store
                .db
                .critical(|| workers::start(&store.db, &mut store.threads))?;
            store.db.measure_needs();
            store.db.drain_replaced()?;
            Ok(store)
        })
    }

    fn close(&mut self) -> Result<(), StoreError> {
        // The node may have moved this store away and created a new store in its place.
        let is_in_place = fs::metadata(&self.db.path).is_ok_and(|it| it.ino() == self.inode);
        self.begin_close();
        let is_damaged = self.db.take_unflushed_damage();
        let is_long = lock(&self.db.journal).len() > REPLAY_BYTES_MAX;
        let flushed = match is_in_place && (is_long || is_damaged) {
            true => self.db.flush(),
            false => self.db.sync(),
        };
        self.db.update_work(|it| it.is_closed = true);
        for thread in self.threads.drain(..) {
            // The threads turn their panics into failures of the store.
            let _ = thread.join();
        }
        if flushed.is_err() && is_in_place {
            record_failure(&self.db.path.join("../.."))
                .map_err(StoreError::io("recording a failure of the store"))?;
        }
        flushed
    }
}

impl Drop for LsmStore {
    fn drop(&mut self) {
        if let Err(error) = guarded(Engine::Fjall, || self.close()) {
            tracing::warn!(%error, "cannot close the store cleanly; the next startup replays the journal");
        }
    }
}

fn broken(what: String) -> StoreError {
    let engine = Engine::Fjall;
    StoreError::Broken { engine, what }
}

/// Checks that a file of the store exists.
fn require(path: &Path) -> Result<(), StoreError> {
    match path
        .try_exists()
        .map_err(StoreError::io("checking the storage engine's files"))?
    {
        true => Ok(()),
        false => Err(broken(format!("{} is missing", path.display()))),
    }
}

/// Reads a file that must exist. A missing file is reported as damage.
fn read_required(path: &Path) -> Result<Vec<u8>, StoreError> {
    require(path)?;
    fs::read(path).map_err(StoreError::io("reading a file of the storage engine"))
}

/// Converts a tree's error from an operation other than a read.
fn failure(what: &'static str, error: lsm_tree::Error) -> StoreError {
    match error {
        lsm_tree::Error::Io(source) => StoreError::Io { what, source },
        error => broken(format!("{what}: {error}")),
    }
}

/// The error for damage in a file, as opposed to damage in one record of an intact file.
fn damaged_file(family: Family, what: String) -> StoreError {
    let key = Bytes::new();
    StoreError::Damaged(Damaged { family, key, what })
}

/// Converts a tree's error from a read. Anything but an I/O error is damage that the tree's own checksums have found.
fn read_failure(family: Family, error: lsm_tree::Error) -> StoreError {
    match failure("reading a record", error) {
        StoreError::Broken { what, .. } => damaged_file(family, what),
        other => other,
    }
}

impl RawView for LsmStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.db.get(&self.db.snapshots.newest(), family, key)
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        LsmView::of(&self.db).scan(family, from, to, order, visit)
    }
}

impl RawStore for LsmStore {
    fn snapshot(&self) -> Result<Box<dyn RawView>, StoreError> {
        Ok(Box::new(LsmView::of(&self.db)))
    }

    fn scan_page(&self, range: &ScanRange, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        LsmView::of(&self.db).scan_page(range, visit)
    }

    fn freeze(
        &self,
        shards: &RangeInclusive<ShardId>,
        may_flush: bool,
    ) -> Result<Box<dyn RawView>, StoreError> {
        let view = guarded(Engine::Fjall, || {
            Ok(FrozenView::of(&self.db, shards, may_flush))
        })?;
        Ok(Box::new(view))
    }

    fn apply(&self, batch: &RawBatch<'_>) -> Result<(), StoreError> {
        let mut journal = self.db.make_room()?;
        self.db.critical(|| {
            let encode = |start, body: &mut Vec<u8>| Ok(batch::encode(batch, start, body));
            self.db.insert(journal.append(encode)?);
            Ok(())
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.db.sync()
    }

    fn redo_record(&self, bytes_max: usize) -> Option<Bytes> {
        lock(&self.db.journal).redo_record(bytes_max)
    }

    fn should_overlap_syncs(&self) -> bool {
        lock(&self.db.journal).is_slow()
    }

    fn redo(&self, record: &[u8]) -> Result<bool, StoreError> {
        let mut journal = lock(&self.db.journal);
        let Some(copy) = journal.next_batch_in(record) else {
            return Ok(false);
        };
        self.db.critical(|| {
            self.db.insert(journal.append(|start, body| {
                body.extend_from_slice(copy);
                batch::decode(copy, start, self.db.keys.as_deref())
            })?);
            Ok(true)
        })
    }

    fn forget(&self, family: Family, from: Bytes, to: Bytes) {
        self.db.droppable.forgotten[family as usize].add(from, to);
    }

    fn begin_close(&self) {
        self.db.droppable.closing.get_or_init(Instant::now);
        self.db.update_work(|_| ());
    }

    fn garbage_bytes(&self) -> u64 {
        self.db.garbage_bytes.load(Ordering::Relaxed)
    }

    fn take_suspicion(&self) -> bool {
        self.db.is_suspect.swap(false, Ordering::Relaxed)
    }

    fn check_failure(&self) -> Result<(), StoreError> {
        self.db.check_failure()
    }

    fn maintain(&self) -> Result<(), StoreError> {
        self.db.watched(|| self.db.rewrite())
    }

    fn reclaim(&self, proceed: &mut dyn FnMut() -> bool) -> Result<bool, StoreError> {
        self.db.watched(|| {
            self.db
                .reclaim_space(reclaim::WHOLE_BYTES_MAX, tuning::TABLE_BYTES, proceed)
        })
    }

    fn housekeep(&self) -> Result<(), StoreError> {
        self.db.watched(|| self.db.keep_house())
    }

    fn thresholds(&self) -> Option<Thresholds> {
        Some(self.db.space.thresholds())
    }

    fn erase_deleted(&self) -> Option<Result<(), StoreError>> {
        Some(self.db.watched(|| self.db.erase()))
    }

    fn table_bytes(&self) -> Option<u64> {
        let tables: u64 = self.db.trees.iter().map(AnyTree::disk_space).sum();
        Some(tables + lock(&self.db.checkpoint).retained_bytes())
    }

    fn memory_bytes(&self) -> Option<u64> {
        let pinned = |it: &AnyTree| (it.pinned_filter_size() + it.pinned_block_index_size()) as u64;
        let buffered = lock(&self.db.buffers).buffer_bytes();
        Some(self.db.cache.size() + buffered + self.db.trees.iter().map(pinned).sum::<u64>())
    }
}

#[cfg(test)]
mod tests;
