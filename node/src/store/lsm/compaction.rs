//! Runs one compaction within the disk space that it has claimed (`space.rs`), and removes its output if it fails.
//!
//! A tree has one compaction at a time. That makes the input predictable, and tells the output of a failed compaction from other tables.

use std::fs;
use std::io::ErrorKind;
use std::sync::Arc;

use hansa_consistency::port::Family;
use lsm_tree::compaction::{Choice, CompactionStrategy as _, Leveled};
use lsm_tree::{AbstractTree as _, AnyTree, SeqNo, TableId};

use super::manifest::tree_path;
use super::space::{Claim, TreeNeeds};
use super::tuning::TABLE_BYTES;
use super::workers::HALT_RUNS;
use super::{Db, failure};
use crate::lock::lock;
use crate::store::StoreError;

/// The most runs in level 0 while its compaction waits for disk space. A tree's manifest cannot store more than 255.
const POSTPONED_RUNS_MAX: usize = 4 * HALT_RUNS;

/// The size of the tables that the next compaction would rewrite, or `None` if there is nothing to do.
fn input_bytes(tree: &AnyTree, strategy: &Leveled) -> Option<u64> {
    let version = tree.current_version();
    // The engine does not export the type of the last argument, which lists the tables of running compactions.
    match strategy.choose(&version, tree.tree_config(), &Default::default()) {
        Choice::DoNothing => None,
        Choice::Move(_) | Choice::Drop(_) => Some(0),
        Choice::Merge(input) => {
            let merged = version
                .iter_tables()
                .filter(|it| input.table_ids.contains(&it.id()));
            Some(merged.map(|it| it.metadata.file_size).sum())
        }
    }
}

impl Db {
    /// Updates the headroom that writes leave, after the tables have changed.
    pub(super) fn measure_needs(&self) {
        for family in Family::ALL {
            let tree = self.tree(family);
            let needs = TreeNeeds {
                table_bytes: tree.disk_space(),
                due_bytes: input_bytes(tree, &self.tuning.strategy(family)).unwrap_or(0),
                is_at_limit: tree.l0_run_count() >= POSTPONED_RUNS_MAX,
            };
            self.space.set_needs(family, needs);
        }
    }

    /// Runs the compaction that `strategy` picks, and returns whether it has picked one.
    ///
    /// # Errors
    /// After [`StoreError::Full`], the tree and its files are unchanged.
    pub(super) fn compact(&self, family: Family, strategy: Leveled) -> Result<bool, StoreError> {
        let _turn = lock(&self.compacting[family as usize]);
        let Some(bytes) = input_bytes(self.tree(family), &strategy) else {
            return Ok(false);
        };
        let claim = self.space.for_merge(family, bytes);
        self.run_compaction(family, bytes, claim, |tree, oldest| {
            tree.compact(Arc::new(strategy), oldest)
        })?;
        Ok(true)
    }

    /// Rewrites every table of a family.
    pub(super) fn compact_whole(&self, family: Family) -> Result<(), StoreError> {
        let bytes = self.tree(family).disk_space();
        self.compact_whole_within(family, self.space.for_compaction(bytes))
    }

    pub(super) fn compact_whole_within(
        &self,
        family: Family,
        claim: Claim,
    ) -> Result<(), StoreError> {
        let _turn = lock(&self.compacting[family as usize]);
        let bytes = self.tree(family).disk_space();
        let compacted = self.run_compaction(family, bytes, claim, |tree, oldest| {
            tree.major_compact(TABLE_BYTES, oldest)
        });
        self.wake_compactors();
        compacted
    }

    fn run_compaction(
        &self,
        family: Family,
        input_bytes: u64,
        claim: Claim,
        compact: impl FnOnce(&AnyTree, SeqNo) -> lsm_tree::Result<()>,
    ) -> Result<(), StoreError> {
        self.space.begin(family, claim)?;
        let tree = self.tree(family);
        let first = tree.next_table_id();
        let outcome = match compact(tree, self.snapshots.oldest_seqno()) {
            Ok(()) => self.release().map(drop),
            // The manifest on the disk may list the output. If it does not, the next startup removes the output.
            Err(error) if !self.space.is_writing(family) => Err(failure("compacting", error)),
            Err(error) => self.remove_output(family, first).and_then(|written| {
                Err(match error {
                    lsm_tree::Error::Io(it)
                        if matches!(
                            it.kind(),
                            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                        ) =>
                    {
                        self.space.note_exceeded(family, input_bytes, written)
                    }
                    error => failure("compacting", error),
                })
            }),
        };
        self.space.end(family);
        outcome
    }

    /// Removes the tables from the number `first` on that the tree does not list. Returns their size.
    fn remove_output(&self, family: Family, first: TableId) -> Result<u64, StoreError> {
        let tree = self.tree(family);
        // A running flush has tables that are not listed yet.
        let _no_flush = tree.get_flush_lock();
        let (version, mut bytes) = (tree.current_version(), 0);
        let folder = tree_path(&self.path, family).join(lsm_tree::file::TABLES_FOLDER);
        for id in first..tree.next_table_id() {
            if version.iter_tables().any(|it| it.id() == id) {
                continue;
            }
            let path = folder.join(id.to_string());
            bytes += fs::metadata(&path).map_or(0, |it| it.len());
            match fs::remove_file(path) {
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(
                        StoreError::io("removing the output of a failed compaction")(error),
                    );
                }
                _ => {}
            }
        }
        Ok(bytes)
    }
}
