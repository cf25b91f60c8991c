//! The node's local storage: ordered, checksummed records that change in atomic batches.
//!
//! A *record* is a key and a value in one of several column *families*. The *core*, the crate that implements replication, defines their
//! contents (`docs/internals/architecture.md`). [`open`] returns a [`Store`] on top of an [`Engine`]. The engine only stores raw bytes. A
//! shared layer above it adds a format version and a checksum to every value, encrypts values if the node has keys, enforces size limits,
//! and keeps a reserve of free disk space.
//!
//! # Invariants
//!
//! - After [`Store::apply`], a batch is visible to every reader. A crash keeps either the whole batch or none of it.
//! - After [`Store::sync`] returns `Ok`, every batch applied before the call is on stable storage.
//! - A failed engine write or sync *poisons* the store: it rejects all writes until it is reopened, because the disk's
//!   contents are unknown. Reads continue.
//! - A record that fails its checksum is returned as an error, never as a value.
//!
//! # Files on disk
//!
//! ```text
//! DIR/LOCK              held while the store is open
//! DIR/failed            a write or sync failed, so the next startup rewrites data that the disk may lack
//! DIR/current/FORMAT    the engine's name and the version of this layout
//! DIR/current/db/       the engine's own files
//! DIR/creating/         a store under construction, which never holds acknowledged data
//! ```
//!
//! # Reading order
//!
//! 1. This file and `store/error.rs`: the interface and its errors.
//! 2. `store/checked.rs`: the layer that all engines share.
//! 3. `store/record.rs`: the encoding of a value.
//! 4. `store/raw.rs`: the interface of an engine.
//! 5. `store/lsm.rs`: the default engine. `store/sled.rs` is an alternative, and `store/memory.rs` is for tests.
//! 6. `store/overlay.rs`: the core's view, which includes writes that are not yet durable.
//! 7. `store/warm.rs`: a cache of recently used rows.
//! 8. `store/directory.rs`: creating and locking the directory.
//! 9. `store/verify.rs`: the check of all records at startup.
//! 10. `store/sequence.rs`: the file that reveals a truncated store.
//! 11. `store/forgotten.rs`: key ranges that compaction may drop.
//! 12. `store/keyring.rs`: the keys for encryption at rest.
//! 13. `store/damage.rs` and `store/salvage.rs`: finding and replacing damaged files, and reading a damaged store.
//! 14. `store/syncer.rs`: concurrent syncs of one file.

mod checked;
pub(crate) mod damage;
pub(crate) mod directory;
mod error;
mod forgotten;
pub(crate) mod keyring;
mod lsm;
mod memory;
pub mod overlay;
mod raw;
mod record;
pub(crate) mod salvage;
pub(crate) mod secret_file;
pub mod sequence;
mod sled;
mod syncer;
pub mod verify;
pub(crate) mod warm;

use std::fmt;
use std::ops::{ControlFlow, RangeInclusive};
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, ScanRange, Write};

pub use self::error::StoreError;

use self::checked::Checked;
use self::directory::Directory;
use self::keyring::Keyring;
use self::lsm::LsmStore;
use self::memory::MemoryStore;
use self::sled::SledStore;

/// The maximum size of a key, in bytes. A row's stored key takes at most 12,301 bytes: a user key of 4096 bytes, which escaping can double,
/// a set element of 4096 bytes, and a few bytes of overhead. An index entry adds up to 8,217 bytes for its four `order` fields.
pub const KEY_BYTES_MAX: usize = 21 * 1024;

/// The maximum size of a value, in bytes. It is sixteen times the largest user value, so that a record that holds several user values fits.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The description of [`Store::erase_deleted`] in error messages.
const ERASING: &str = "erase deleted values from its files";

/// Receives each key of a scan, with its value or the error from reading that value.
pub type VisitEach<'a> = dyn FnMut(&[u8], Result<Bytes, StoreError>) -> ControlFlow<()> + 'a;

/// A readable view: the current store, or a snapshot of it.
pub trait View: Send + Sync {
    /// The value under `key`, or `None` when absent.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] or [`StoreError::NewerFormat`] for this record; [`StoreError::Io`] or [`StoreError::Broken`] if the
    /// engine cannot read.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the pairs with `from <= key < to` in byte order of the keys, until `visit` breaks. There is no upper bound if `to` is
    /// `None`. A record that fails its checksum is visited as an error, and the scan continues. The scan does not see batches that
    /// are applied after it starts. A store may show part of a batch that is being applied at that moment, but a snapshot never
    /// does.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Damaged`] or [`StoreError::Broken`] if the engine cannot continue. The pairs before that
    /// point have been visited.
    fn scan_each(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError> {
        self.scan_each_ordered(family, from, to, Order::Ascending, visit)
    }

    /// Visits the same pairs as [`View::scan_each`], in the given order.
    ///
    /// # Errors
    /// As [`View::scan_each`].
    fn scan_each_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError>;

    /// Like [`View::scan_each`], but ends at the first unreadable record.
    ///
    /// # Errors
    /// As [`View::scan_each`], and that record's error.
    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let mut first = Ok(());
        self.scan_each(family, from, to, &mut |key, value| match value {
            Ok(value) => visit(key, value),
            Err(error) => {
                first = Err(error);
                ControlFlow::Break(())
            }
        })?;
        first
    }
}

/// The store of one node. Batches are applied by one thread at a time, called the *commit thread*. Any thread may read.
pub trait Store: View + 'static {
    /// The store's engine.
    fn engine(&self) -> Engine;

    /// Takes a snapshot, which later batches do not change. Drop it after one page of bounded size, and do not wait for a client or
    /// a peer meanwhile: the engine keeps later writes in memory while it exists.
    ///
    /// # Errors
    /// [`StoreError::Broken`] if the engine fails.
    fn snapshot(&self) -> Result<Box<dyn View>, StoreError>;

    /// Returns a *frozen view*: the families `Data` and `Slot` of some shards, at one moment during the call. Unlike a snapshot, it may be
    /// held for a long time. Reading any other record from it is a bug. May wait for a flush, so do not call it on the commit thread.
    fn freeze(&self, _shards: &RangeInclusive<ShardId>) -> Result<Box<dyn View>, StoreError> {
        self.snapshot()
    }

    /// Like [`View::scan_each_ordered`]. The engine may use the range's limit on records to size its reads, but `visit` ends the scan.
    fn scan_page(&self, range: &ScanRange, visit: &mut VisitEach<'_>) -> Result<(), StoreError> {
        let (from, to) = (&range.from[..], range.to.as_deref());
        self.scan_each_ordered(range.family, from, to, range.order, visit)
    }

    /// Applies `batch` atomically. It is visible when this returns, but durable only after [`Store::sync`]. If two writes have the
    /// same key, the later write wins.
    ///
    /// # Errors
    /// Nothing was applied after [`StoreError::Poisoned`], [`StoreError::Full`], [`StoreError::KeyLength`] or
    /// [`StoreError::ValueTooLong`]. Any other error leaves the outcome unknown and poisons the store.
    fn apply(&self, batch: &[Write]) -> Result<(), StoreError>;

    /// Like [`Store::apply`], but the batch may use half of the reserve of disk space. The caller must keep the store from growing
    /// while there is a [`Store::shortage`].
    fn apply_in_reserve(&self, batch: &[Write]) -> Result<(), StoreError> {
        self.apply(batch)
    }

    /// A copy of the batch that was applied last, for [`Store::redo`]. It is encrypted like the store. Returns `None` if the copy would
    /// exceed `bytes_max`, if the batch is already synced, if an earlier batch is neither synced nor copied, or if the engine does not
    /// support copies.
    fn redo_record(&self, _bytes_max: usize) -> Option<Bytes> {
        None
    }

    /// Whether to apply and sync further batches while a sync is running: the engine supports it, and syncs are slow.
    fn should_overlap_syncs(&self) -> bool {
        false
    }

    /// Applies a [`Store::redo_record`] if the store ends exactly before that batch, and returns whether it did. The caller must sync.
    fn redo(&self, _record: &[u8]) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// The free disk space and the space that [`Store::apply`] must leave, in bytes, if the last check found too little. Otherwise `None`.
    /// Does not block.
    fn shortage(&self) -> Option<(u64, u64)> {
        None
    }

    /// An estimate of the bytes in the engine's files that were replaced, deleted or passed to `Store::forget` since the store was opened,
    /// as of the last [`Store::housekeep`].
    fn garbage_bytes(&self) -> u64 {
        0
    }

    /// [`Stats::poisoned`], without the cost of the other statistics.
    fn is_poisoned(&self) -> bool {
        self.stats().poisoned
    }

    /// Ends long compactions with an error, so that their callers release the store. No batch may follow.
    fn begin_close(&self) {}

    /// Whether a read or a compaction has failed since the last call in a way that indicates a damaged file.
    fn take_suspicion(&self) -> bool {
        false
    }

    /// Declares that a family's records with `from <= key < to` will never be read again. The engine may drop them at any time or never,
    /// which is cheaper than deleting them. The declaration is not persisted, so it must be repeated after a restart. A second call with
    /// the same `from` replaces the first, and other ranges must not overlap. Does not block on the disk.
    ///
    /// `fjall` drops the records in its next compactions, and `sled` keeps them.
    fn forget(&self, family: Family, from: Bytes, to: Bytes);

    /// Sets the format version in which new records are written. It must be a version that this build can read ([`crate::format`]). The
    /// default is [`OLDEST`](crate::format::OLDEST). Existing records do not change.
    fn write_format(&self, format: u8);

    /// Checks that the disk has space for a batch of `bytes` in addition to the reserve. Writes nothing.
    ///
    /// # Errors
    /// [`StoreError::Full`], or [`StoreError::Io`] if the operating system cannot report the free space.
    fn room_for(&self, bytes: u64) -> Result<(), StoreError>;

    /// Like [`Store::room_for`], for a batch of [`Store::apply_in_reserve`].
    fn room_in_reserve(&self, bytes: u64) -> Result<(), StoreError> {
        self.room_for(bytes)
    }

    /// Returns when everything applied before the call is on stable storage. Blocks for as long as the
    /// disk takes.
    ///
    /// # Errors
    /// [`StoreError::Poisoned`], or an error of the engine, which poisons the store. The batches since the last successful sync may
    /// then be lost, and no later call can detect that. Reads continue.
    fn sync(&self) -> Result<(), StoreError>;

    /// Compacts the store, so that the space of overwritten and deleted values is freed soon. This is slow, so call it rarely and
    /// not on the commit thread. Does nothing if the engine cannot compact on request.
    ///
    /// # Errors
    /// [`StoreError::Poisoned`] and errors of the engine. No data is lost by a failure.
    fn maintain(&self) -> Result<(), StoreError>;

    /// Frees most of the space of overwritten and deleted values. Unlike [`Store::maintain`], it works in steps whose duration and
    /// temporary disk space do not grow with the store. It calls `proceed` between steps, and stops with the result `false` as soon as
    /// `proceed` returns `false`. A later call continues the work. Do not call it on the commit thread.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the disk has no room for a step; otherwise as [`Store::maintain`].
    fn reclaim(&self, proceed: &mut dyn FnMut() -> bool) -> Result<bool, StoreError> {
        if !proceed() {
            return Ok(false);
        }
        self.maintain().map(|()| true)
    }

    /// Does the cheap, periodic cleanup: frees unneeded memory and files, and updates the reserve of disk space. Call it about once a
    /// second, and not on the commit thread.
    ///
    /// # Errors
    /// As [`Store::maintain`].
    fn housekeep(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Removes every value that was deleted or overwritten before the call from the engine's files, including its journal. Takes even
    /// longer than [`Store::maintain`]; do not call it on the commit thread.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] if the engine cannot do this; [`StoreError::Poisoned`] and errors of the engine. No data is lost by
    /// a failure, and the call can be repeated after the next sync.
    fn erase_deleted(&self) -> Result<(), StoreError> {
        Err(StoreError::Unsupported {
            engine: self.engine(),
            what: ERASING,
        })
    }

    /// About how many bytes [`Store::maintain`] would read: the engine's files without the unflushed part of its journal.
    fn table_bytes(&self) -> u64 {
        self.stats().disk_bytes
    }

    /// The store's current resource usage.
    fn stats(&self) -> Stats;
}

/// The stored format on which the cluster has agreed, as the core has recorded it in the store. It is 0 if there is no valid record.
pub(crate) fn agreed_format(store: &dyn Store) -> Result<u64, StoreError> {
    let record = store.get(Family::Meta, layout::FORMAT)?;
    Ok(record.map_or(0, |it| u64::from_record(&it).unwrap_or(0)))
}

/// The part of the reserve that not even [`Store::apply_in_reserve`] uses, so that the engine can still flush.
pub(crate) fn untouchable(reserve_bytes: u64) -> u64 {
    reserve_bytes / 2
}

/// The resource usage of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Bytes the engine's files take on disk (allocated, not apparent size); 0 in memory.
    pub disk_bytes: u64,
    /// The bytes of keys and values applied since the store was opened.
    pub written_bytes: u64,
    /// Bytes of caches and write buffers, if the engine reports them.
    pub memory_bytes: Option<u64>,
    /// Whether writes are rejected until the store is reopened.
    pub poisoned: bool,
}

/// A storage engine.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Default)]
pub enum Engine {
    /// The default: the log-structured merge trees of the `fjall` project, with Hansa's own journal.
    #[default]
    Fjall,
    /// A log-structured B-tree. The engine omits some syncs that durability needs, so its adapter (`store/sled.rs`) adds them.
    Sled,
    /// An engine for tests, which keeps nothing across a restart.
    Memory,
}

impl Engine {
    /// All engines.
    pub const ALL: [Engine; 3] = [Engine::Fjall, Engine::Sled, Engine::Memory];

    /// Whether the engine's compaction re-encrypts old records after the encryption keys have been rotated.
    pub(crate) fn rewrites(self) -> bool {
        self == Engine::Fjall
    }

    /// The name in settings and in a store's `FORMAT` file.
    pub fn name(self) -> &'static str {
        match self {
            Engine::Fjall => "fjall",
            Engine::Sled => "sled",
            Engine::Memory => "memory",
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The error for an unknown engine name.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("unknown engine {0:?}: expected fjall, sled or memory")]
pub struct UnknownEngine(String);

impl FromStr for Engine {
    type Err = UnknownEngine;

    fn from_str(name: &str) -> Result<Engine, UnknownEngine> {
        Engine::ALL
            .into_iter()
            .find(|engine| engine.name() == name)
            .ok_or_else(|| UnknownEngine(name.to_owned()))
    }
}

/// The options for opening a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Memory for the read cache and the write buffers, in bytes. The smallest write buffers take about 32 MiB in addition.
    pub cache_bytes: u64,
    /// The free disk space below which writes are rejected, in bytes. Most engines do not survive running out of space. The
    /// default engine rejects writes earlier, to leave space for its next flushes and compactions above this reserve.
    pub reserve_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            cache_bytes: 16 << 20,
            reserve_bytes: 128 << 20,
        }
    }
}

/// Opens the store in `dir`, or creates it if there is none. The memory engine ignores `dir`.
///
/// Never panics, whatever the files contain. Does not read all records; use [`verify::verify`] for that.
///
/// # Errors
/// [`StoreError::InUse`], [`StoreError::WrongEngine`], [`StoreError::NewerFormat`], [`StoreError::OlderFormat`],
/// [`StoreError::NotAStore`] or [`StoreError::Io`]; [`StoreError::Broken`] if the engine finds its files damaged. Only the engine's
/// own recovery may have changed the files.
pub fn open(engine: Engine, dir: &Path, options: Options) -> Result<Arc<dyn Store>, StoreError> {
    open_with(engine, dir, options, None)
}

/// Like [`open`], but encrypts records with these keys.
pub(crate) fn open_with(
    engine: Engine,
    dir: &Path,
    options: Options,
    keys: Option<&Arc<Keyring>>,
) -> Result<Arc<dyn Store>, StoreError> {
    match engine {
        Engine::Memory => Ok(Arc::new(Checked::new(
            MemoryStore::default(),
            engine,
            None,
            options,
            keys.cloned(),
        ))),
        Engine::Fjall => open_on_disk(
            engine,
            dir,
            options,
            keys,
            |db| lsm::create(db, options),
            |db| LsmStore::open(db, options, keys),
        ),
        Engine::Sled => {
            let open = |db: &Path| SledStore::open(db, options);
            open_on_disk(engine, dir, options, keys, |db| open(db).map(drop), open)
        }
    }
}

fn open_on_disk<R: raw::RawStore>(
    engine: Engine,
    dir: &Path,
    options: Options,
    keys: Option<&Arc<Keyring>>,
    create: impl FnOnce(&Path) -> Result<(), StoreError>,
    open_raw: impl FnOnce(&Path) -> Result<R, StoreError>,
) -> Result<Arc<dyn Store>, StoreError> {
    let directory = Directory::open(dir, engine, create)?;
    let raw = open_raw(&directory.db()).inspect_err(|error| {
        // Recovery syncs the journal, and that sync can fail like any other.
        if error.is_device_failure() {
            directory.note_failure();
        }
    })?;
    Ok(Arc::new(Checked::new(
        raw,
        engine,
        Some(directory),
        options,
        keys.cloned(),
    )))
}
