//! Applies `keep`: removes the days that are too old from the table. `vacuum.rs` deletes their files later.

use std::sync::Arc;

use delta_kernel::SnapshotRef;
use delta_kernel::expressions::{Expression, lit};
use delta_kernel::scan::state::ScanFile;
use delta_kernel::transaction::UpdateTableOperation;

use super::columns::POSITION;
use super::files::date_of;
use super::mark::EXPIRED_APP_ID;
use super::table::Table;

impl Table {
    /// Removes the days before `first_kept` in one commit. Returns the number of removed files.
    pub(super) fn expire(&self, first_kept: i32) -> anyhow::Result<usize> {
        let is_old = |file: &ScanFile| date_of(file).is_some_and(|it| it < first_kept);
        let mut count = 0;
        self.commit_on_latest(|snapshot: &SnapshotRef| {
            // Whole files are removed, so the change data feed needs no files, and no row gets a new ID.
            let mut transaction = self.begin(snapshot, UpdateTableOperation::Delete, true)?;
            transaction.ack_row_tracking_preservation();
            count = self.remove_files(snapshot, &mut transaction, is_old)?;
            if count == 0 {
                return Ok(None);
            }
            // Without this record, the loss of the newest change would look like a restore of the table.
            let position = self.find_mark(snapshot, 1)?.position;
            let newest = Expression::column([POSITION]).ge(lit(position));
            let mut removes_newest = false;
            self.visit_files(snapshot, Some(Arc::new(newest)), |file| {
                removes_newest |= is_old(&file);
            })?;
            if removes_newest {
                transaction = transaction.with_transaction_id(EXPIRED_APP_ID.to_owned(), position);
            }
            Ok(Some(transaction))
        })?;
        Ok(count)
    }
}
