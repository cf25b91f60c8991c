//! The node's local storage: ordered, checksummed records that change in atomic batches.
//!
//! A *record* is a key and a value in one of several column *families*. The core defines their contents
//! (`docs/internals/architecture.md`). [`open`] returns a [`Store`] on top of an [`Engine`]. The engine only stores raw
//! bytes. A shared layer above it adds a format version and a checksum to every value, encrypts values if the node has
//! keys, enforces size limits, and keeps a reserve of free disk space.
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
//! 5. `store/fjall.rs`: the default engine. `store/sled.rs` is an alternative, and `store/memory.rs` is for tests.
//! 6. `store/overlay.rs`: the core's view, which includes writes that are not yet durable.
//! 7. `store/warm.rs`: a cache of recently used rows.
//! 8. `store/directory.rs`: creating and locking the directory.
//! 9. `store/verify.rs`: the check of all records at startup.
//! 10. `store/sequence.rs`: the file that reveals a truncated store.
//! 11. `store/forgotten.rs`: key ranges that compaction may drop.
//! 12. `store/keyring.rs`: the keys for encryption at rest.
//! 13. `store/damage.rs` and `store/salvage.rs`: finding and replacing damaged files, and reading a damaged store.

mod checked;
pub(crate) mod damage;
pub(crate) mod directory;
mod error;
mod fjall;
mod forgotten;
pub(crate) mod keyring;
mod memory;
pub mod overlay;
mod raw;
mod record;
pub(crate) mod salvage;
pub mod sequence;
mod sled;
pub mod verify;
pub(crate) mod warm;

use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::key::Order;
use hansa_consistency::port::{Family, Write};

pub use self::error::StoreError;

use self::checked::Checked;
use self::directory::Directory;
use self::fjall::FjallStore;
use self::keyring::Keyring;
use self::memory::MemoryStore;
use self::sled::SledStore;

/// Longest key, bytes. A row's name is at most 12 301 bytes: 4096 of key, each perhaps escaped to two, and an
/// element of 4096.
pub const KEY_BYTES_MAX: usize = 13 * 1024;

/// Longest value, bytes. Sixteen times the longest user value, so that grouped records fit.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// About how many bytes go into one batch of a checkpoint.
const CHECKPOINT_BATCH_BYTES: usize = 1 << 20;

/// Names [`Store::erase_deleted`] in errors.
const ERASING: &str = "erase deleted values from its files";

/// Takes each pair of a scan: the key, and its value or why that one value can not be had.
pub type VisitEach<'a> = dyn FnMut(&[u8], Result<Bytes, StoreError>) -> ControlFlow<()> + 'a;

/// Something to read from: the store as it is now, or a snapshot of it.
pub trait View: Send + Sync {
    /// The value under `key`, or `None` when absent.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] or [`StoreError::NewerFormat`] for this record;
    /// [`StoreError::Io`] or [`StoreError::Broken`] when the engine can not read.
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreError>;

    /// Visits the pairs with `from <= key < to` (no upper bound when `to` is `None`) in byte order of the
    /// keys, until `visit` breaks. A record that fails its checksum is visited as an error, and the scan
    /// goes on. The pairs are those of one moment: batches applied meanwhile are not seen. Of a batch that is being
    /// applied at that moment a store may show a part; a snapshot never does.
    ///
    /// # Errors
    /// [`StoreError::Io`], [`StoreError::Damaged`] or [`StoreError::Broken`] when the engine can not go on;
    /// pairs before that point were visited.
    fn scan_each(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitEach<'_>,
    ) -> Result<(), StoreError>;

    /// Visits the same pairs as [`View::scan_each`], in the given order.
    ///
    /// The default implementation reads the whole range before a descending scan visits its first pair. Every store that [`open`]
    /// returns overrides it.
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
    ) -> Result<(), StoreError> {
        if !order.is_descending() {
            return self.scan_each(family, from, to, visit);
        }
        let mut pairs = Vec::new();
        self.scan_each(family, from, to, &mut |key, value| {
            pairs.push((key.to_vec(), value));
            ControlFlow::Continue(())
        })?;
        let mut pairs = pairs.into_iter().rev();
        let _ = pairs.try_for_each(|(key, value)| visit(&key, value));
        Ok(())
    }

    /// As [`View::scan_each`], but ends at the first record that can not be had.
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

/// The store of one node. One thread applies and syncs; any thread reads.
///
/// [`Store::checkpoint`] is part of what an engine must offer and is held by the conformance suite; the node does not call
/// it, as its backups are rows.
pub trait Store: View + 'static {
    /// Which engine this is.
    fn engine(&self) -> Engine;

    /// The store as it is now, untouched by later batches. Short-lived: while it exists the engine keeps
    /// what it needs, and `sled` copies every value overwritten meanwhile into memory.
    ///
    /// # Errors
    /// [`StoreError::Broken`] when the engine refuses.
    fn snapshot(&self) -> Result<Box<dyn View>, StoreError>;

    /// Applies `batch` as a whole: visible when this returns, durable only after [`Store::sync`].
    /// When two writes name one key, the later one counts.
    ///
    /// # Errors
    /// Nothing was applied: [`StoreError::Poisoned`], [`StoreError::Full`], [`StoreError::KeyLength`],
    /// [`StoreError::ValueTooLong`]. Any other error leaves the outcome open and poisons the store.
    fn apply(&self, batch: &[Write]) -> Result<(), StoreError>;

    /// Like [`Store::apply`], but the batch may use half of the reserve of disk space. The caller must keep the store from growing
    /// while there is a [`Store::shortage`].
    #[doc(hidden)]
    fn apply_in_reserve(&self, batch: &[Write]) -> Result<(), StoreError> {
        self.apply(batch)
    }

    /// The free disk space and the reserve in bytes, if the free space was below the reserve at the last check. Does not block.
    #[doc(hidden)]
    fn shortage(&self) -> Option<(u64, u64)> {
        None
    }

    /// An estimate of the bytes in the engine's files that were replaced, deleted or forgotten since the store was opened, as of the
    /// last [`Store::housekeep`].
    #[doc(hidden)]
    fn garbage_bytes(&self) -> u64 {
        0
    }

    /// [`Stats::poisoned`], without the cost of the other statistics.
    #[doc(hidden)]
    fn is_poisoned(&self) -> bool {
        self.stats().poisoned
    }

    /// Whether a read or a compaction has failed since the last call in a way that indicates a damaged file.
    #[doc(hidden)]
    fn take_suspicion(&self) -> bool {
        false
    }

    /// Nobody reads the records of a family with `from <= key < to` any more: they may vanish at once, later or never,
    /// and it costs less than deleting them. Not remembered over a restart. A second call with the same `from` takes
    /// the place of the first; ranges that begin elsewhere must not overlap. Does not block on the disk.
    ///
    /// `fjall` leaves them out of its next compactions; `sled` keeps them.
    fn forget(&self, family: Family, from: Bytes, to: Bytes);

    /// Records are written in this format from now on, one that this process reads ([`crate::format`]); the oldest until
    /// it is said. Those that are there stay as they are.
    fn write_format(&self, format: u8);

    /// Whether there is space for a batch of `bytes` beside the reserve. Writes nothing.
    ///
    /// # Errors
    /// [`StoreError::Full`]; [`StoreError::Io`] when the system does not tell.
    fn room_for(&self, bytes: u64) -> Result<(), StoreError>;

    /// Returns when everything applied before the call is on stable storage. Blocks for as long as the
    /// disk takes.
    ///
    /// # Errors
    /// [`StoreError::Poisoned`], and any error of the engine, which poisons the store: what was applied
    /// since the last successful sync may be gone, and no later call can tell. Reads go on.
    fn sync(&self) -> Result<(), StoreError>;

    /// Writes a copy of the store as it is now into `dir`, which must be absent or empty: a store of the
    /// same engine, durable when this returns. Takes time and space in proportion to the data.
    ///
    /// # Errors
    /// [`StoreError::Unsupported`] from the memory engine; [`StoreError::NotAStore`] when `dir` holds
    /// something; otherwise as reading, opening and writing a store.
    fn checkpoint(&self, dir: &Path) -> Result<(), StoreError>;

    /// Compacts: gives back the space of overwritten and deleted values, soon. Takes long; call it rarely and
    /// not on the commit thread. A no-op where the engine can not.
    ///
    /// # Errors
    /// [`StoreError::Poisoned`] and errors of the engine. No data is lost by a failure.
    fn maintain(&self) -> Result<(), StoreError>;

    /// Returns most of the space of overwritten and deleted values. Unlike [`Store::maintain`], it works in steps whose duration and
    /// temporary disk space do not grow with the store. It calls `proceed` between steps, and returns `false` as soon as `proceed`
    /// does. A later call continues the work. Do not call it on the commit thread.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the disk has no room for a step; otherwise as [`Store::maintain`].
    fn reclaim(&self, proceed: &mut dyn FnMut() -> bool) -> Result<bool, StoreError> {
        if !proceed() {
            return Ok(false);
        }
        self.maintain().map(|()| true)
    }

    /// Frees the memory and files that cost almost nothing to free, and updates the reserve of disk space. Call it about once a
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

    /// About how many bytes [`Store::maintain`] would go through: the engine's files without its journal.
    fn table_bytes(&self) -> u64 {
        self.stats().disk_bytes
    }

    /// What the store costs at the moment.
    fn stats(&self) -> Stats;
}

/// The part of the reserve that not even [`Store::apply_in_reserve`] uses, so that the engine can still flush and compact.
pub(crate) fn untouchable(reserve_bytes: u64) -> u64 {
    reserve_bytes / 2
}

/// What a store costs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Bytes the engine's files take on disk (allocated, not apparent size); 0 in memory.
    pub disk_bytes: u64,
    /// Keys and values applied since the store was opened, bytes.
    pub written_bytes: u64,
    /// Bytes of caches and write buffers, where the engine tells.
    pub memory_bytes: Option<u64>,
    /// Whether writes are refused until the store is opened again.
    pub poisoned: bool,
}

/// Which engine keeps the bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash, Default)]
pub enum Engine {
    /// A log-structured merge tree with a journal. The default: it lost nothing in any test.
    #[default]
    Fjall,
    /// A log-structured B-tree, with the syncs it leaves out added.
    Sled,
    /// Nothing is kept over a restart. For tests.
    Memory,
}

impl Engine {
    /// All engines.
    pub const ALL: [Engine; 3] = [Engine::Fjall, Engine::Sled, Engine::Memory];

    /// Whether it puts old records under new data keys when it merges its files.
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

/// A name that is no engine.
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

/// How to open a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Memory for the read cache and the write buffers, in bytes. The smallest write buffers, about 40 MiB, come on top.
    pub cache_bytes: u64,
    /// Free disk space below which writes are refused, bytes. Engines need it for their own
    /// flushes and compaction; most of them do not survive running out of space in the middle of one. [`Store::housekeep`] raises
    /// the reserve if the engine's compactions need more.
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

/// Opens the store in `dir`, creating it when there is none. `dir` is not looked at by the memory engine.
///
/// Never panics, whatever the files hold. Does not read all records: that is [`verify::verify`].
///
/// # Errors
/// [`StoreError::InUse`], [`StoreError::WrongEngine`], [`StoreError::NewerFormat`], [`StoreError::OlderFormat`],
/// [`StoreError::NotAStore`]; [`StoreError::Broken`] when the engine finds its files damaged;
/// [`StoreError::Io`]. The files are left as they were, but for what the engine's own recovery does.
pub fn open(engine: Engine, dir: &Path, options: Options) -> Result<Arc<dyn Store>, StoreError> {
    open_with(engine, dir, options, None)
}

/// As [`open`], for records that are encrypted under these keys.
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
        Engine::Fjall => open_on_disk(engine, dir, options, keys, |db| {
            FjallStore::open(db, options, keys)
        }),
        Engine::Sled => open_on_disk(engine, dir, options, keys, |db| {
            SledStore::open(db, options)
        }),
    }
}

fn open_on_disk<R: raw::RawStore>(
    engine: Engine,
    dir: &Path,
    options: Options,
    keys: Option<&Arc<Keyring>>,
    open_raw: impl Fn(&Path) -> Result<R, StoreError>,
) -> Result<Arc<dyn Store>, StoreError> {
    let directory = Directory::open(dir, engine, |db| open_raw(db).map(drop))?;
    let raw = open_raw(&directory.db())?;
    Ok(Arc::new(Checked::new(
        raw,
        engine,
        Some(directory),
        options,
        keys.cloned(),
    )))
}

/// Copies every record of `from` into `to` and makes it durable. Families keep their order.
fn copy(from: &dyn View, to: &dyn Store) -> Result<(), StoreError> {
    for family in Family::ALL {
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut applied = Ok(());
        from.scan(family, &[], None, &mut |key, value| {
            bytes += key.len() + value.len();
            batch.push(Write {
                family,
                key: Bytes::copy_from_slice(key),
                value: Some(value),
            });
            if bytes < CHECKPOINT_BATCH_BYTES {
                return ControlFlow::Continue(());
            }
            bytes = 0;
            applied = to.apply(&std::mem::take(&mut batch));
            match applied {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        applied?;
        to.apply(&batch)?;
    }
    to.sync()
}
