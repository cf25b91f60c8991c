//! Frees disk space and memory that the engine would otherwise keep until much later.
//!
//! The engine can compact a whole tree, but that needs free space for a second copy and blocks the tree's other compactions, which
//! eventually stops writes. Each column *family* is one tree, and only small families are compacted in that way. A large family is
//! *drained*: the engine's leveled strategy runs with tiny level sizes, so each call merges a few tables into the next level, until the
//! upper levels are nearly empty. The last level then holds no overwritten or deleted values.
//!
//! Draining is not exhaustive. The strategy never picks a table that extends beyond the key range of the next level, and never rewrites a
//! table that no newer table overlaps. Erasing deleted values and rotating encryption keys must reach every table, so they use
//! `Store::maintain`, which compacts whole trees.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, AnyTree, Keyspace};
use hansa_consistency::port::Family;
use lsm_tree::compaction::CompactionStrategy;

use super::{FLUSH_WAIT_MAX, FjallStore, failure, flush, read_failure};
use crate::store::StoreError;
use crate::store::raw::Room;

/// A family up to this size is compacted as a whole, in bytes. That removes all of its garbage and ends within about a minute.
pub(super) const WHOLE_BYTES_MAX: u64 = 4 << 30;

/// The most tables that one step of draining merges: up to 50 tables of the lower level, which is the engine's limit
/// (`compaction/leveled`), plus the overlapping tables of the upper level.
const STEP_TABLES_MAX: u64 = 64;

/// If many deletions remain after draining, the family is drained again with steps that are this many times larger. Deletions are small, so
/// one table of deletions can overlap more of the next level than a normal step may merge.
const DELETIONS_STEP_FACTOR: u64 = 8;

/// A family is drained again, in larger steps, if it still has more than one deletion per this many records.
const DELETIONS_DIVISOR: u64 = 20;

/// An upper estimate of the bytes that a table needs for each record besides its key and value.
const RECORD_OVERHEAD_BYTES: u64 = 32;

/// The levels between level 0 and the last level.
const MIDDLE_LEVELS: usize = 5;

/// A ratio of level sizes that no level reaches.
const UNLIMITED: f32 = 1e9;

/// The pause while the engine's own compaction of a family is running.
const RECHECK_AFTER: Duration = Duration::from_millis(50);

/// The number of runs in level 0 at which the engine stops writes (`keyspace/mod.rs`).
pub(super) const HALT_RUNS: usize = 30;

fn is_compacting(keyspace: &Keyspace) -> bool {
    matches!(&keyspace.tree, AnyTree::Standard(tree) if tree.is_compacting())
}

impl FjallStore {
    /// Compacts each family: as a whole if it has at most `whole_bytes_max`, and otherwise in steps that write tables of
    /// `table_bytes`. Returns `false` if `proceed` ended the work early.
    pub(super) fn reclaim_space(
        &self,
        whole_bytes_max: u64,
        table_bytes: u64,
        room: &Room<'_>,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        let step_bytes = STEP_TABLES_MAX * table_bytes;
        let mut largest_first: Vec<_> = Family::ALL.into_iter().zip(&self.families).collect();
        // Start with the largest family. If the disk has no space to compact it, the call fails at once, so retries do not compact the
        // small families over and over.
        largest_first.sort_by_key(|it| Reverse(it.1.disk_space()));
        for (family, keyspace) in largest_first {
            if !proceed() {
                return Ok(false);
            }
            let bytes = keyspace.disk_space();
            if bytes <= whole_bytes_max
                && (room(bytes).is_ok() || self.live_records_fit(family, room)?)
            {
                self.compact_whole(keyspace)?;
                continue;
            }
            if !self.drain(keyspace, table_bytes, room, proceed)? {
                return Ok(false);
            }
            let records = keyspace.approximate_len() as u64;
            if keyspace.tree.tombstone_count() > records / DELETIONS_DIVISOR
                && room(bytes.min(DELETIONS_STEP_FACTOR * step_bytes)).is_ok()
                && !self.drain(keyspace, DELETIONS_STEP_FACTOR * table_bytes, room, proceed)?
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the disk has room for the records that a compaction of a family would keep. Reads them all.
    fn live_records_fit(&self, family: Family, room: &Room<'_>) -> Result<bool, StoreError> {
        let mut bytes = 0;
        for record in self.families[family as usize].iter() {
            let (key, value) = record.into_inner().map_err(|it| read_failure(family, it))?;
            if self.forgotten[family as usize].end_at(&key).is_none() {
                bytes += (key.len() + value.len()) as u64 + RECORD_OVERHEAD_BYTES;
            }
        }
        Ok(room(bytes).is_ok())
    }

    /// Flushes each family that keeps old journals alive although it has nothing to flush.
    ///
    /// The engine deletes a journal only when each family has a table whose sequence number has reached that family's last write in the
    /// journal. A compaction that drops a family's newest deletions lowers the tables' highest sequence number again, so the journal would
    /// stay until that family's next flush (fjall issue 288).
    fn release_journals(&self) -> Result<(), StoreError> {
        for (keyspace, last_write) in self.families.iter().zip(&self.last_writes) {
            let (tree, last_write) = (&keyspace.tree, last_write.load(Ordering::Relaxed));
            if self.db.journal_count() > 1
                && tree.get_highest_memtable_seqno().is_none()
                && tree.get_highest_persisted_seqno().unwrap_or(0) < last_write
            {
                self.force_flush(keyspace)?;
            }
        }
        Ok(())
    }

    /// Rewrites every table of a family.
    pub(super) fn compact_whole(&self, keyspace: &Keyspace) -> Result<(), StoreError> {
        flush(&self.db, keyspace, Instant::now() + FLUSH_WAIT_MAX)?;
        keyspace
            .major_compact()
            .map_err(|error| failure("compacting", error))?;
        // Flush again, because the engine deletes the replaced files only at the next flush of a non-empty write buffer.
        self.force_flush(keyspace)
    }

    /// Merges the upper levels of a family into its last level. Returns `false` if `proceed` ended the work early.
    fn drain(
        &self,
        keyspace: &Keyspace,
        table_bytes: u64,
        room: &Room<'_>,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        // A flush that runs out of space makes the engine reject all further writes.
        room(0)?;
        flush(&self.db, keyspace, Instant::now() + FLUSH_WAIT_MAX)?;
        let leveled = Leveled::default().with_table_target_size(table_bytes);
        // Drain from the top down, so that each level is rewritten once. Each round limits the first `depth` levels to the size of one
        // table and leaves the next level unlimited, which pushes the data down into that level.
        let top_down = (1..=MIDDLE_LEVELS).map(|depth| {
            let mut ratios = vec![1.0; depth - 1];
            ratios.push(UNLIMITED);
            let strategy = leveled.clone().with_l0_threshold(1);
            strategy.with_level_ratio_policy(ratios)
        });
        // A final round pushes the remaining tables into the last level. A threshold of zero makes the target size of every upper level
        // zero.
        let rest = leveled.clone().with_l0_threshold(0);
        for strategy in top_down.chain([rest]) {
            loop {
                if !proceed() {
                    return Ok(false);
                }
                room(keyspace.disk_space().min(STEP_TABLES_MAX * table_bytes))?;
                if !self.step(keyspace, &strategy)? {
                    break;
                }
            }
        }
        Ok(true)
    }

    /// Runs one compaction that `strategy` picks, and deletes the tables that it replaced. Returns whether more may be left.
    fn step(&self, keyspace: &Keyspace, strategy: &Leveled) -> Result<bool, StoreError> {
        let version = || keyspace.tree.current_version().id();
        let before = version();
        self.compact(keyspace, Arc::new(strategy.clone()))?;
        // Check for a running compaction before checking the version. A compaction that ends in between has changed the version.
        let is_busy = is_compacting(keyspace);
        if version() != before {
            // A flush of any family deletes the replaced tables of all families. Flush another family, because a flush of this family would
            // add a table to level 0, which would have to be drained too.
            let [meta, ledger] =
                [Family::Meta, Family::Ledger].map(|it| &self.families[it as usize]);
            self.force_flush(if keyspace == meta { ledger } else { meta })?;
            return Ok(true);
        }
        if is_busy {
            std::thread::sleep(RECHECK_AFTER);
        }
        Ok(is_busy)
    }

    /// Runs the compaction that `strategy` picks, if any, on the calling thread.
    fn compact(
        &self,
        keyspace: &Keyspace,
        strategy: Arc<dyn CompactionStrategy>,
    ) -> Result<(), StoreError> {
        let unneeded = self.db.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let compacted = keyspace.tree.compact(strategy, unneeded);
        compacted.map_err(|error| failure("compacting", error.into()))
    }

    /// Runs one compaction of each family whose writes have stopped and that the engine is not compacting.
    ///
    /// The engine looks for a compaction only after a flush. If level 0 fills up while the next level is busy, writes stop, so no
    /// flush follows and the engine would never look again.
    fn compact_halted(&self) -> Result<(), StoreError> {
        for keyspace in &self.families {
            if keyspace.tree.l0_run_count() >= HALT_RUNS && !is_compacting(keyspace) {
                self.compact(keyspace, keyspace.config.compaction_strategy.clone())?;
            }
        }
        Ok(())
    }

    /// The work of [`Store::housekeep`](crate::store::Store::housekeep).
    pub(super) fn keep_house(&self) -> Result<(), StoreError> {
        let [data, log] = [Family::Data, Family::Log].map(|it| &self.families[it as usize]);
        let needed = data
            .disk_space()
            .min(self.tuning.compaction_bytes(Family::Data))
            + log
                .disk_space()
                .min(self.tuning.compaction_bytes(Family::Log));
        self.compaction_bytes.store(needed, Ordering::Relaxed);
        self.compact_halted()?;
        self.release_journals()?;
        while self.drop_forgotten_tables(Family::Log)? {}
        // Start a new write buffer for `Meta`, whose buffer is small, to free the already flushed buffers of `Data` and `Log`. The engine
        // keeps a flushed buffer in memory until any family starts a new buffer, so those two large buffers would otherwise take twice
        // their size.
        let retains = |keyspace: &Keyspace| keyspace.tree.version_free_list_len() > 0;
        if self.tuning.has_large_buffers() && (retains(data) || retains(log)) {
            let rotated = self.families[Family::Meta as usize].rotate_memtable();
            rotated.map_err(|error| failure("flushing a write buffer", error))?;
        }
        self.estimate_garbage()
    }

    /// Drops tables that are completely inside one *forgotten* range, without reading them. A range is forgotten if `Store::forget` has
    /// declared that it will never be read again. Returns whether it found such a table.
    ///
    /// Compaction would not remove these tables. New entries of a replication log have higher keys, so no new table overlaps a table that
    /// holds only old entries of one log.
    fn drop_forgotten_tables(&self, family: Family) -> Result<bool, StoreError> {
        let keyspace = &self.families[family as usize];
        let find = || {
            let version = keyspace.tree.current_version();
            // Never drop the newest table. The engine needs its sequence number to determine that an old journal can be deleted.
            let newest = version
                .iter_tables()
                .max_by_key(|it| it.get_highest_seqno())?;
            let newest = &newest.metadata.key_range;
            let mut ranges = version.iter_tables().map(|it| &it.metadata.key_range);
            ranges.find_map(|keys| {
                let from = &keys.min()[..];
                let to = self.forgotten[family as usize].end_at(from)?;
                let has_newest = from <= &newest.min()[..] && newest.max()[..] < to[..];
                (keys.max()[..] < to[..] && !has_newest).then(|| (from.to_vec(), to.to_vec()))
            })
        };
        // Do not drop tables during a compaction. The drop would wait for the compaction, and would block flushes meanwhile.
        if find().is_none() || is_compacting(keyspace) {
            return Ok(false);
        }
        // A forgotten range can shrink, so check again under the flush lock. The lock keeps records that are written after the
        // check out of the tables.
        let _no_flush = keyspace.tree.get_flush_lock();
        let Some((from, to)) = find() else {
            return Ok(false);
        };
        let dropped = keyspace.tree.drop_range::<Vec<u8>, _>(from..to);
        dropped.map_err(|error| failure("dropping forgotten tables", error.into()))?;
        Ok(true)
    }
}
