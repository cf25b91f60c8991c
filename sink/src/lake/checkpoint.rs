//! Writes checkpoints. A checkpoint is a Parquet file with the table's whole state, so that readers can skip the commits up to it.

use std::num::NonZero;
use std::sync::Arc;

use anyhow::Context as _;
use delta_kernel::checkpoint::LastCheckpointHintStats;
use delta_kernel::engine::arrow_data::EngineDataArrowExt as _;
use delta_kernel::{ActionReconciliationIterator, Snapshot, SnapshotRef};

use super::table::Table;
use super::upload::parquet_writer;

/// The number of commits between checkpoints, unless the table sets `delta.checkpointInterval`. A checkpoint lists
/// every file of the table, so frequent checkpoints take much space.
const CHECKPOINT_INTERVAL: u64 = 100;

/// The size at which a row group ends. The kernel downloads a row group at once, so this bounds the requests that read a checkpoint.
const ROW_GROUP_BYTES: usize = 2 << 20;

pub(super) fn is_checkpoint_due(snapshot: &Snapshot) -> bool {
    let interval = snapshot.table_properties().checkpoint_interval;
    let checkpoint = snapshot.log_segment().checkpoint_version.unwrap_or(0);
    snapshot.version() - checkpoint >= interval.map_or(CHECKPOINT_INTERVAL, NonZero::get)
}

impl Table {
    /// Writes a checkpoint if enough commits have been made since the last one.
    pub(super) fn checkpoint_if_due(&self, snapshot: &SnapshotRef) -> anyhow::Result<()> {
        if is_checkpoint_due(snapshot) {
            self.write_checkpoint(snapshot)?;
            self.delete_old_cursors(snapshot)?;
        }
        Ok(())
    }

    /// Writes the checkpoint, and then the file `_last_checkpoint` that points to it.
    pub(super) fn write_checkpoint(&self, snapshot: &SnapshotRef) -> anyhow::Result<()> {
        let checkpoint = Arc::clone(snapshot).create_checkpoint_writer(&*self.engine)?;
        let actions = checkpoint.checkpoint_data(&*self.engine)?;
        let counts = actions.state();
        let bytes = encode(actions)?;
        let counts = Arc::into_inner(counts)
            .context("internal error: the checkpoint's actions are still in use")?;
        let hint =
            LastCheckpointHintStats::from_reconciliation_state(counts, bytes.len() as u64, 0)?;
        self.uploader.put(&checkpoint.checkpoint_path()?, bytes)?;
        Ok(checkpoint.finalize(&*self.engine, &hint)?)
    }
}

fn encode(mut actions: ActionReconciliationIterator) -> anyhow::Result<Vec<u8>> {
    let first = actions.next();
    let first = first.context("internal error: the table's log has no actions")??;
    let first = first.apply_selection_vector()?.try_into_record_batch()?;
    let mut writer = parquet_writer(first.schema())?;
    writer.write(&first)?;
    for batch in actions {
        if writer.in_progress_size() >= ROW_GROUP_BYTES {
            writer.flush()?;
        }
        writer.write(&batch?.apply_selection_vector()?.try_into_record_batch()?)?;
    }
    Ok(writer.into_inner()?)
}
