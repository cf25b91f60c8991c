//! The adapter for `sled` 0.34, an alternative engine. All families share one tree.
//!
//! The adapter compensates for these properties of the engine:
//!
//! - `flush` does not make the file's new length durable, so a power cut can lose everything. [`SledStore::sync`] adds
//!   an `fdatasync` of the file `db`.
//! - A tree node larger than a quarter of a segment goes into a separate blob file that is never synced. The adapter
//!   therefore splits values into chunks, uses the largest segment size, and fails a sync if a blob exists anyway.
//!   [`SEGMENT_BYTES`] has the calculation.
//! - The engine has no snapshots. `sled/snapshot.rs` emulates them.
//! - The engine's backward iterator can loop forever. `sled/descending.rs` replaces it.
//! - The engine panics on damaged files. The adapter catches panics around every call.
//!
//! ```text
//! key:        family u8         | key               ->  00 | value   or   01 | number of chunks u32 BE
//! chunk key:  family u8 + 0x80  | key | index u32 BE ->  chunk
//! ```

mod descending;
mod snapshot;

use std::fs::{self, File};
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::port::{Damaged, Family, Write};
use sled::{Db, IVec};

use self::snapshot::{Overwritten, SledView};
use super::raw::{RawBatch, RawStore, RawView, ShardRange, Visit, guarded};
use super::{Engine, Options, StoreError};

/// The engine's largest segment size. A tree node stays out of `blobs/` while it is below a quarter of this, 4 MiB. Both kinds of tree
/// nodes stay below that limit. A leaf splits above 16 items and merges below 4, so it holds at most 20 items, each with a key of 21 KiB
/// and a chunk of 7 KiB: 560 KiB in total. An inner node splits above 256 keys of less than 15.5 KiB each: 3.9 MiB in total. Only an index
/// could have longer keys, and a node with this engine does not create such an index (`service/indexes/catalog.rs`).
const SEGMENT_BYTES: usize = 16 << 20;

/// The maximum size of a chunk, and of a value in a single item, in bytes. With a short key, an item stays below 8 KiB.
const CHUNK_BYTES_MAX: usize = 7 * 1024;

/// Added to the family in the keys of chunks.
const CHUNK: u8 = 0x80;

/// The tag of an item that contains its value.
const WHOLE: u8 = 0;

/// The tag of an item whose value is stored in chunks.
const CHUNKED: u8 = 1;

/// How long `open` waits for the threads of an earlier store in this process to release the file.
const REOPEN_WAIT_MAX: Duration = Duration::from_secs(10);

/// An open `sled` database.
pub(super) struct SledStore(Arc<SledState>);

/// The state that the store shares with its snapshots.
struct SledState {
    /// `Some` until dropped.
    db: Option<Db>,
    /// The saved values of each open snapshot. The lock also separates reads from batches: it is held for reading while a value is
    /// assembled from its chunks, and for writing while a batch is applied.
    snapshots: RwLock<Vec<Weak<Overwritten>>>,
    /// The engine's file, opened a second time for `fdatasync`.
    file: File,
    blobs: PathBuf,
}

impl SledStore {
    /// Opens or creates the database in `path`.
    pub(super) fn open(path: &Path, options: Options) -> Result<SledStore, StoreError> {
        remove_unfinished(path).map_err(StoreError::io("removing incomplete database files"))?;
        let db = guarded(Engine::Sled, || open_db(path, options))?;
        let file = File::open(path.join("db")).map_err(StoreError::io("opening the database"))?;
        Ok(SledStore(Arc::new(SledState {
            db: Some(db),
            snapshots: RwLock::default(),
            file,
            blobs: path.join("blobs"),
        })))
    }

    fn view(&self) -> SledView {
        self.view_with(Overwritten::default())
    }

    fn view_with(&self, overwritten: Overwritten) -> SledView {
        let overwritten = Arc::new(overwritten);
        let mut snapshots = self
            .0
            .snapshots
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        snapshots.push(Arc::downgrade(&overwritten));
        SledView::new(self.0.clone(), overwritten)
    }
}

fn open_db(path: &Path, options: Options) -> Result<Db, StoreError> {
    let deadline = Instant::now() + REOPEN_WAIT_MAX;
    let config = sled::Config::new()
        .path(path)
        .cache_capacity(options.cache_bytes)
        .segment_size(SEGMENT_BYTES)
        // The node syncs explicitly, so the engine's timer would only add load.
        .flush_every_ms(None);
    loop {
        match config.open() {
            Ok(db) => return Ok(db),
            // Retry if the engine's file is locked. This process holds the directory lock, so the file's lock can only belong to a thread
            // of an earlier store in this process, which is about to end.
            Err(sled::Error::Io(error))
                if error.to_string().contains("could not acquire lock")
                    && Instant::now() < deadline =>
            {
                std::thread::sleep(Duration::from_millis(5));
            }
            Err(error) => return Err(failure("opening the database", error)),
        }
    }
}

/// Removes index snapshots that were being written when the process died, because the engine would fail on them.
fn remove_unfinished(path: &Path) -> std::io::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            fs::remove_file(path.join(&*name))?;
        }
    }
    Ok(())
}

fn failure(what: &'static str, error: sled::Error) -> StoreError {
    match error {
        sled::Error::Io(source) => StoreError::Io { what, source },
        error => StoreError::Broken {
            engine: Engine::Sled,
            what: format!("{what}: {error}"),
        },
    }
}

/// Damage of the engine's own structure, found while a record of `family` was read.
fn damaged(family: Family, what: &str) -> StoreError {
    StoreError::Damaged(Damaged {
        family,
        key: Bytes::new(),
        what: what.to_owned(),
    })
}

fn item_key(family: Family, key: &[u8]) -> Vec<u8> {
    [&[family as u8], key].concat()
}

fn chunk_key(family: Family, key: &[u8], index: u32) -> Vec<u8> {
    [&[family as u8 + CHUNK], key, &index.to_be_bytes()].concat()
}

/// The number of chunks that an item refers to, or 0 if the item contains its value.
fn chunk_count(family: Family, item: &[u8]) -> Result<u32, StoreError> {
    match item {
        [WHOLE, ..] => Ok(0),
        [CHUNKED, count @ ..] => count
            .try_into()
            .map(u32::from_be_bytes)
            .map_err(|_| damaged(family, "a chunk count is not four bytes long")),
        _ => Err(damaged(family, "an item has an unknown type")),
    }
}

impl SledState {
    /// The engine, which exists until `drop`.
    fn db(&self) -> Result<&Db, StoreError> {
        self.db.as_ref().ok_or_else(|| StoreError::Broken {
            engine: Engine::Sled,
            what: "the database is closed".into(),
        })
    }

    /// Blocks batches while the guard lives. Lock poisoning is ignored, because only the engine can panic under the lock, and such a panic
    /// already makes the store reject writes.
    fn hold(&self) -> RwLockReadGuard<'_, Vec<Weak<Overwritten>>> {
        self.snapshots
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The current value under `key`. The caller holds the lock.
    fn current(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self.item(item_key(family, key))? {
            Some(item) => self.value(family, key, &item).map(Some),
            None => Ok(None),
        }
    }

    fn item(&self, key: Vec<u8>) -> Result<Option<IVec>, StoreError> {
        let item = self.db()?.get(key);
        item.map_err(|error| failure("reading a record", error))
    }

    /// The value of `item`, which is stored under `key`. The caller holds the lock.
    fn value(&self, family: Family, key: &[u8], item: &[u8]) -> Result<Bytes, StoreError> {
        let chunks = chunk_count(family, item)?;
        if chunks == 0 {
            return Ok(Bytes::copy_from_slice(&item[1..]));
        }
        let mut value = Vec::new();
        for index in 0..chunks {
            let chunk = self.item(chunk_key(family, key, index))?;
            let chunk = chunk.ok_or_else(|| damaged(family, "a chunk is missing"))?;
            value.extend_from_slice(&chunk);
        }
        Ok(value.into())
    }

    /// Adds the engine operations for `write` to `batch`, including the removal of obsolete chunks.
    fn add(&self, batch: &mut sled::Batch, write: &Write) -> Result<(), StoreError> {
        let Write { family, key, value } = write;
        let (family, item_key) = (*family, item_key(*family, key));
        let old = match self.item(item_key.clone())? {
            // If the replaced item is damaged, assume that it has no chunks. At worst, its chunks remain as wasted space.
            Some(item) => chunk_count(family, &item).unwrap_or(0),
            None => 0,
        };
        let mut chunks = 0;
        match value {
            None => batch.remove(item_key),
            Some(value) if value.len() <= CHUNK_BYTES_MAX => {
                batch.insert(item_key, [&[WHOLE], &value[..]].concat());
            }
            Some(value) => {
                for chunk in value.chunks(CHUNK_BYTES_MAX) {
                    batch.insert(chunk_key(family, key, chunks), chunk);
                    chunks += 1;
                }
                let item = [&[CHUNKED], &chunks.to_be_bytes()[..]].concat();
                batch.insert(item_key, item);
            }
        }
        for index in chunks..old {
            batch.remove(chunk_key(family, key, index));
        }
        Ok(())
    }

    fn refuse_blobs(&self) -> Result<(), StoreError> {
        let mut blobs =
            fs::read_dir(&self.blobs).map_err(StoreError::io("checking for blob files"))?;
        match blobs.next() {
            None => Ok(()),
            Some(_) => Err(StoreError::Broken {
                engine: Engine::Sled,
                what: "the engine wrote a blob file, which is not durable because sled never syncs blob files".into(),
            }),
        }
    }
}

impl Drop for SledState {
    fn drop(&mut self) {
        // The engine writes and syncs when it is dropped, and panics if that fails. All required data is already synced, so the
        // failure can be ignored.
        let db = self.db.take();
        let _ = catch_unwind(AssertUnwindSafe(|| drop(db)));
    }
}

impl RawView for SledStore {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        guarded(Engine::Sled, || {
            let _hold = self.0.hold();
            self.0.current(family, key)
        })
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

impl RawStore for SledStore {
    fn snapshot(&self) -> Result<Box<dyn RawView>, StoreError> {
        Ok(Box::new(self.view()))
    }

    fn freeze(
        &self,
        shards: &RangeInclusive<ShardId>,
        _may_flush: bool,
    ) -> Result<Box<dyn RawView>, StoreError> {
        let overwritten = Overwritten::of_shards(ShardRange::of(shards));
        Ok(Box::new(self.view_with(overwritten)))
    }

    fn apply(&self, batch: &RawBatch<'_>) -> Result<(), StoreError> {
        let writes = batch.to_writes();
        guarded(Engine::Sled, || {
            let mut snapshots = self
                .0
                .snapshots
                .write()
                .unwrap_or_else(PoisonError::into_inner);
            snapshots.retain(|snapshot| snapshot.strong_count() > 0);
            for snapshot in snapshots.iter().filter_map(Weak::upgrade) {
                snapshot.keep(&writes, |family, key| self.0.current(family, key))?;
            }
            let mut batch = sled::Batch::default();
            for write in &writes {
                self.0.add(&mut batch, write)?;
            }
            let applied = self.0.db()?.apply_batch(batch);
            applied.map_err(|error| failure("writing a batch", error))
        })
    }

    fn sync(&self) -> Result<(), StoreError> {
        guarded(Engine::Sled, || {
            let flushed = self.0.db()?.flush();
            flushed.map_err(|error| failure("flushing", error))?;
            self.0.refuse_blobs()?;
            let synced = self.0.file.sync_data();
            synced.map_err(StoreError::io("syncing the database"))
        })
    }

    /// The engine cleans segments automatically as it writes, and cannot compact on request.
    fn maintain(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// The engine does not report its memory use.
    fn memory_bytes(&self) -> Option<u64> {
        None
    }
}
