//! Frees disk space on request, and erases deleted values from all files.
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
use std::sync::atomic::Ordering;
use std::time::Duration;

use hansa_consistency::key::Order;
use hansa_consistency::port::Family;
use lsm_tree::AbstractTree as _;
use lsm_tree::compaction::Leveled;

use super::tuning::block_bytes;
use super::{Db, broken, failure, segment};
use crate::store::StoreError;
use crate::store::directory::sync_names;

/// A family up to this size is compacted as a whole, in bytes. That removes all of its garbage and ends within about a minute.
pub(super) const WHOLE_BYTES_MAX: u64 = 4 << 30;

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

/// How long an erasure waits for open snapshots, and for frozen views.
const SNAPSHOTS_WAIT_MAX: Duration = Duration::from_secs(60);

/// Turns the lack of disk space into `None`.
fn unless_full<T>(outcome: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match outcome {
        Err(StoreError::Full { .. }) => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Db {
    /// Rewrites every record, so that no file from before the call stays in use.
    pub(super) fn rewrite(&self) -> Result<(), StoreError> {
        self.flush()?;
        self.drain_all()?;
        Family::ALL
            .into_iter()
            .try_for_each(|it| self.compact_whole(it))
    }

    /// Removes all deleted and overwritten values from the files.
    pub(super) fn erase(&self) -> Result<(), StoreError> {
        let close_snapshots = || {
            let are_closed = self.await_frozen_views(SNAPSHOTS_WAIT_MAX)
                && self.release_within(SNAPSHOTS_WAIT_MAX)?;
            match are_closed {
                true => Ok(()),
                false => Err(broken("a long read still holds deleted values".into())),
            }
        };
        // A compaction keeps every value that a snapshot can read, and a snapshot keeps the files that a compaction has replaced.
        close_snapshots()?;
        self.rewrite()?;
        close_snapshots()?;
        sync_names(&segment::directory(&self.path)).map_err(StoreError::io("syncing the journal"))
    }

    /// Compacts each family: as a whole if it has at most `whole_bytes_max`, and otherwise in steps that write tables of
    /// `table_bytes`. Returns `false` if `proceed` ended the work early.
    pub(super) fn reclaim_space(
        &self,
        whole_bytes_max: u64,
        table_bytes: u64,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<bool, StoreError> {
        // A flush that runs out of space makes the store reject all further writes.
        self.space.check(self.space.for_freeing(0))?;
        if !self.lacks_space() {
            self.flush()?;
        }
        if !self.drain_wasteful(proceed)? {
            return Ok(false);
        }
        let mut largest_first: Vec<_> = Family::ALL.into_iter().zip(&self.trees).collect();
        // Start with the largest family. If the disk has no space to compact it, the call fails at once, so retries do not compact the
        // small families over and over.
        largest_first.sort_by_key(|it| Reverse(it.1.disk_space()));
        for (family, tree) in largest_first {
            if !proceed() {
                return Ok(false);
            }
            if tree.disk_space() <= whole_bytes_max
                && unless_full(self.reclaim_whole(family))?.is_some()
            {
                continue;
            }
            if !self.drain(family, table_bytes, proceed)? {
                return Ok(false);
            }
            let (records, larger) = (
                tree.approximate_len() as u64,
                DELETIONS_STEP_FACTOR * table_bytes,
            );
            if tree.tombstone_count() > records / DELETIONS_DIVISOR
                && unless_full(self.drain(family, larger, proceed))? == Some(false)
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether a compaction waits for disk space. A flush would then only add a run that cannot be merged.
    fn lacks_space(&self) -> bool {
        Family::ALL
            .into_iter()
            .any(|it| self.space.is_postponed(it))
    }

    /// Compacts a family as a whole, if the disk has space for a copy of its tables or of its remaining records.
    fn reclaim_whole(&self, family: Family) -> Result<(), StoreError> {
        let bytes = self.tree(family).disk_space();
        let mut claim = self.space.for_compaction(bytes);
        if self.space.check(claim).is_err() {
            let live = self.live_bytes(family)?;
            if live < bytes {
                claim = self.space.for_freeing(live);
            }
            self.space.check(claim)?;
        }
        if self.lacks_space() {
            self.flush()?;
        }
        self.compact_whole_within(family, claim)
    }

    /// An estimate of the compressed size of the records that a compaction of a family would keep. Reads them all.
    fn live_bytes(&self, family: Family) -> Result<u64, StoreError> {
        let (mut bytes, mut block) = (0, Vec::new());
        let snapshot = self.snapshots.newest();
        for record in self.range(&snapshot, family, &[], None, Order::Ascending) {
            let (key, value) = record?;
            if self.droppable.forgotten[family as usize]
                .end_at(&key)
                .is_none()
            {
                block.extend_from_slice(&key);
                block.extend_from_slice(&value);
                bytes += RECORD_OVERHEAD_BYTES;
            }
            if block.len() >= block_bytes(family) as usize {
                bytes += lz4_flex::compress(&block).len() as u64;
                block.clear();
            }
        }
        Ok(bytes + block.len() as u64)
    }

    /// Merges the upper levels of a family into its last level. Returns `false` if `proceed` ended the work early.
    fn drain(
        &self,
        family: Family,
        table_bytes: u64,
        proceed: &mut dyn FnMut() -> bool,
    ) -> Result<bool, StoreError> {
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
                let has_compacted = self.compact(family, strategy.clone());
                // This step may have made room for waiting writes.
                self.wake_compactors();
                if !has_compacted? {
                    break;
                }
            }
        }
        Ok(true)
    }

    /// The work of [`Store::housekeep`](crate::store::Store::housekeep).
    pub(super) fn keep_house(&self) -> Result<(), StoreError> {
        if self.take_unflushed_damage() {
            self.flush()?;
            // The scrub can check the segment only now that it is retained.
            self.is_suspect.store(true, Ordering::Relaxed);
        }
        while self.drop_forgotten_tables(Family::Log)? {}
        self.release_within(Duration::ZERO)?;
        self.wake_compactors();
        self.estimate_garbage()
    }

    /// Drops tables that are completely inside one *forgotten* range, without reading them. A range is forgotten if `Store::forget` has
    /// declared that it will never be read again. Returns whether it found such a table.
    ///
    /// Compaction would not remove these tables. New entries of a replication log have higher keys, so no new table overlaps a table that
    /// holds only old entries of one log.
    fn drop_forgotten_tables(&self, family: Family) -> Result<bool, StoreError> {
        let tree = self.tree(family);
        let find = || {
            let version = tree.current_version();
            let mut ranges = version.iter_tables().map(|it| &it.metadata.key_range);
            ranges.find_map(|keys| {
                let from = &keys.min()[..];
                let to = self.droppable.forgotten[family as usize].end_at(from)?;
                (keys.max()[..] < to[..]).then(|| (from.to_vec(), to.to_vec()))
            })
        };
        // Do not wait for a compaction, which can take minutes.
        let Some(Ok(_turn)) = find().map(|_| self.compacting[family as usize].try_lock()) else {
            return Ok(false);
        };
        // A forgotten range can shrink, so check again under the flush lock. The lock keeps records that are written after the
        // check out of the tables.
        let _no_flush = tree.get_flush_lock();
        let Some((from, to)) = find() else {
            return Ok(false);
        };
        let dropped = tree.drop_range::<Vec<u8>, _>(from..to);
        dropped.map_err(|error| failure("dropping forgotten tables", error))?;
        Ok(true)
    }
}
