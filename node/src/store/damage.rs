//! Finds the damaged *tables* (sorted files of the log-structured merge tree) of a store, and replaces each with a table of its intact
//! records.
//!
//! A disk damages blocks of files, not single records. A lost block takes an unknown number of records with it, and uncovers the older
//! versions of their keys in other tables. The caller must therefore discard or distrust every [`LostRange`] before it serves a store
//! whose tables were replaced (`open/heal.rs`). Only the engine `fjall` supports this.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use hansa_consistency::key::ShardId;
use hansa_consistency::port::Family;

use super::directory::{db_of, lock};
use super::{Engine, StoreError, lsm};

/// A callback that throttles the search for damage. It receives the number of bytes of each read, and can sleep or end the search. Once
/// damage has been found, it receives 0 instead, so that the rest of the search is not throttled.
pub(crate) type Pace<'a> = dyn FnMut(u64) -> ControlFlow<()> + 'a;

/// Keys whose newest records may be lost. Both bounds are inclusive, and `None` is unbounded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LostRange {
    pub(crate) family: Family,
    pub(crate) from: Option<Bytes>,
    pub(crate) to: Option<Bytes>,
}

impl LostRange {
    /// Whether the range overlaps a shard, in a family whose keys begin with their shard.
    pub(crate) fn overlaps(&self, shard: ShardId) -> bool {
        let prefix = shard.prefix();
        let starts_in_time = |from: &Bytes| from[..from.len().min(prefix.len())] <= prefix[..];
        self.from.as_ref().is_none_or(starts_in_time)
            && self.to.as_ref().is_none_or(|to| prefix[..] <= to[..])
    }
}

/// A table, or a segment of the journal, whose file is missing or differs from what was written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DamagedTable {
    pub(crate) path: PathBuf,
    /// The key ranges that the table has lost. Empty if all records are intact.
    pub(crate) lost: Vec<LostRange>,
    /// The table's family, or `None` for a segment.
    pub(super) family: Option<Family>,
    pub(super) id: u64,
    /// Whether the file is intact, but contains a different table than the manifest lists.
    pub(crate) is_foreign: bool,
}

/// Verifies every byte of the tables and retained segments of the store in `dir`, which may be open. Returns `None` if `pace` breaks.
///
/// # Errors
/// If the engine's list of tables is damaged, an error for which [`StoreError::condemns`] is true.
pub(crate) fn find(
    engine: Engine,
    dir: &Path,
    pace: &mut Pace<'_>,
) -> Result<Option<Vec<DamagedTable>>, StoreError> {
    match engine {
        Engine::Fjall => lsm::damage::find(&db_of(dir), pace),
        Engine::Sled | Engine::Memory => Ok(Some(Vec::new())),
    }
}

/// The number of bytes that [`find`] reads in the closed store in `dir`.
pub(crate) fn table_bytes(dir: &Path) -> u64 {
    lsm::damage::table_bytes(&db_of(dir))
}

/// Replaces these tables of the closed store in `dir`, and keeps the damaged files in the directory `aside`. Can be repeated after a crash.
pub(crate) fn replace(dir: &Path, tables: &[DamagedTable], aside: &Path) -> Result<(), StoreError> {
    let (_lock, db) = (lock(dir)?, db_of(dir));
    tables
        .iter()
        .try_for_each(|it| lsm::damage::replace(&db, it, aside))
}
