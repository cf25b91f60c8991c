//! Lists the data files of a table, and makes the commits that remove some of them.

use std::sync::Arc;

use anyhow::{bail, ensure};
use delta_kernel::committer::FileSystemCommitter;
use delta_kernel::scan::state::ScanFile;
use delta_kernel::transaction::{CommitResult, Transaction, UpdateTableOperation};
use delta_kernel::{FilteredEngineData, PredicateRef, SnapshotRef};
use percent_encoding::percent_decode_str;

use super::columns::DAY_MS;
use super::table::{ENGINE_INFO, Table};
use crate::clock::milliseconds;
use crate::lock::lock;

/// How often maintenance tries one commit before it leaves the work to the next pass.
const COMMIT_ATTEMPTS: usize = 20;

/// Converts `YYYY-MM-DD` to days since 1970.
pub(super) fn parse_date(text: &str) -> Option<i32> {
    let start = humantime::parse_rfc3339(&format!("{text}T00:00:00Z")).ok()?;
    Some((milliseconds(start) / DAY_MS) as i32)
}

/// The partition of a file, in days since 1970. `None` if another program has written rows without a valid day.
pub(super) fn date_of(file: &ScanFile) -> Option<i32> {
    // With column mapping, the only partition column has another name.
    parse_date(file.partition_values.values().next()?)
}

/// Decodes a path in the log, which is a URI.
pub(super) fn decode(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |it| it.1)
}

fn push(files: &mut Vec<ScanFile>, file: ScanFile) {
    files.push(file);
}

impl Table {
    /// Visits the files of the table. With a predicate, skips the files whose statistics show that no row matches.
    pub(super) fn visit_files(
        &self,
        snapshot: &SnapshotRef,
        predicate: Option<PredicateRef>,
        mut visit: impl FnMut(ScanFile),
    ) -> anyhow::Result<()> {
        let builder = Arc::clone(snapshot).scan_builder();
        let scan = builder.with_predicate(predicate).build()?;
        for batch in scan.scan_metadata(&*self.engine)? {
            for file in batch?.visit_scan_files(Vec::new(), push)? {
                visit(file);
            }
        }
        Ok(())
    }

    /// Adds a `remove` action for each file that `is_removed` selects, and returns the number of those files.
    pub(super) fn remove_files(
        &self,
        snapshot: &SnapshotRef,
        transaction: &mut Transaction,
        is_removed: impl Fn(&ScanFile) -> bool,
    ) -> anyhow::Result<usize> {
        let scan = Arc::clone(snapshot).scan_builder().build()?;
        let mut count = 0;
        for batch in scan.scan_metadata(&*self.engine)? {
            let batch = batch?;
            let files = batch.visit_scan_files(Vec::new(), push)?;
            let (rows, mut selection) = batch.scan_files.into_parts();
            // The rows after the end of a selection count as selected.
            selection.resize(rows.len(), true);
            ensure!(
                selection.iter().filter(|it| **it).count() == files.len(),
                "internal error: the selected rows of the log do not match the table's files"
            );
            for (is_selected, file) in selection.iter_mut().filter(|it| **it).zip(&files) {
                *is_selected = is_removed(file);
            }
            let selected = selection.iter().filter(|it| **it).count();
            if selected > 0 {
                let rows = rows.apply_selection_vector(selection)?;
                transaction.remove_files(FilteredEngineData::with_all_rows_selected(rows));
                count += selected;
            }
        }
        Ok(count)
    }

    /// Starts a transaction without a mark. Sinks treat its commit like the commit of any other program.
    pub(super) fn begin(
        &self,
        snapshot: &SnapshotRef,
        operation: UpdateTableOperation,
        changes_data: bool,
    ) -> anyhow::Result<Transaction> {
        let builder = Arc::clone(snapshot).update_table(operation, ENGINE_INFO, changes_data);
        Ok(builder.build(&*self.engine, Box::new(FileSystemCommitter::new()))?)
    }

    /// Commits the transaction that `prepare` builds for the latest state of the table, and starts again if another writer
    /// is first. Returns false if `prepare` returns `None`.
    ///
    /// A commit whose response was lost can look like the commit of another writer, so `prepare` must check whether the
    /// work is still to be done.
    pub(super) fn commit_on_latest(
        &self,
        mut prepare: impl FnMut(&SnapshotRef) -> anyhow::Result<Option<Transaction>>,
    ) -> anyhow::Result<bool> {
        for _ in 0..COMMIT_ATTEMPTS {
            let _turn = lock(&self.turn);
            let Some(transaction) = prepare(&self.existing_snapshot()?)? else {
                return Ok(false);
            };
            match transaction.commit(&*self.engine)? {
                CommitResult::Committed(_) => return Ok(true),
                CommitResult::Conflicted(_) => {}
                CommitResult::Retryable(failed) => return Err(failed.error.into()),
            }
        }
        bail!("other writers committed first in {COMMIT_ATTEMPTS} attempts: raise `every`")
    }
}
