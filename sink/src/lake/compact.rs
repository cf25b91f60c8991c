//! Rewrites the small files of a finished day into large files, which S3 can move to a cheaper storage class.
//!
//! One commit with `dataChange = false` removes the inputs and adds the outputs. It is made only on a version of the table
//! that still has every input, so the rows of the table stay the same whichever sink is first and whenever it is killed.
//!
//! The sink holds one output file and about one row group of the input in memory.

use std::collections::{BTreeMap, HashSet};

use anyhow::{Context as _, bail, ensure};
use delta_kernel::arrow::array::RecordBatch;
use delta_kernel::arrow::compute::concat_batches;
use delta_kernel::engine::arrow_data::{ArrowEngineData, EngineDataArrowExt as _};
use delta_kernel::scan::Scan;
use delta_kernel::scan::state::{ScanFile, transform_to_logical};
use delta_kernel::transaction::{BoundWriteContext, UpdateTableOperation};
use delta_kernel::{FileMeta, SnapshotRef};
use delta_kernel_default_engine::stats::FileStatsAccumulator;
use parquet::arrow::ArrowWriter;
use url::Url;
use uuid::Uuid;

use super::files::{date_of, file_name};
use super::table::{Table, is_temporary, partition_context};
use super::upload::parquet_writer;

/// The size limit of a compacted file.
pub(super) const FILE_BYTES: usize = 128 << 20;

/// A row group ends when its rows take this fraction of the file size in memory, which is 16 MiB.
const ROW_GROUPS_PER_FILE: usize = 8;

/// The start of the name of a compacted file in the default storage class.
const COMPACTED: &str = "compacted-";

/// The start of the name of a compacted file that was uploaded with `storage_class`.
const TIERED: &str = "tiered-";

/// The way in which a sink has written a data file. The log does not record the storage class, so the name does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    Appended,
    Compacted,
    Tiered,
}

impl Origin {
    /// Returns `None` if no release of the sink gives a file this name.
    pub(super) fn of(name: &str) -> Option<Origin> {
        let stem = name.strip_suffix(".parquet")?;
        let id_start = stem.len().checked_sub(uuid::fmt::Hyphenated::LENGTH)?;
        let (prefix, id) = stem.split_at_checked(id_start)?;
        Uuid::try_parse(id).ok()?;
        // Version 0.1.0 started the name with the version of the commit.
        let is_version = |it: &str| it.len() == 20 && it.bytes().all(|it| it.is_ascii_digit());
        match prefix {
            "" => Some(Origin::Appended),
            COMPACTED => Some(Origin::Compacted),
            TIERED => Some(Origin::Tiered),
            _ if prefix.strip_suffix('-').is_some_and(is_version) => Some(Origin::Appended),
            _ => None,
        }
    }
}

/// The files that compaction produces.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) storage_class: Option<&'static str>,
    pub(super) file_bytes: usize,
}

impl Target {
    /// Returns `None` if compaction must leave the file alone. Otherwise, returns whether the file needs a rewrite even if
    /// it is the only input.
    fn assess(self, file: &ScanFile) -> Option<bool> {
        // The store cannot resolve an absolute path.
        let is_absolute = file.path.starts_with('/') || Url::parse(&file.path).is_ok();
        if is_absolute || file.dv_info.has_vector() {
            return None;
        }
        let origin = Origin::of(file_name(&file.path));
        let lacks_class = self.storage_class.is_some() && origin != Some(Origin::Tiered);
        // All outputs except the last have at least half of the limit, so compaction does not repeat itself.
        let is_small = file.size < (self.file_bytes / 2) as i64;
        (is_small || (lacks_class && origin.is_some())).then_some(lacks_class)
    }
}

/// An output file in memory.
struct Output {
    writer: ArrowWriter<Vec<u8>>,
    statistics: FileStatsAccumulator,
}

/// Writes the rows of one day to new files.
struct Rewrite<'a> {
    table: &'a Table,
    context: BoundWriteContext,
    target: Target,
    /// The rows that are not in the output yet. Statistics take memory for each batch, so small batches are joined first.
    pending: Vec<RecordBatch>,
    pending_bytes: usize,
    output: Option<Output>,
    /// The location and the `add` action of each finished file.
    uploaded: Vec<(Url, RecordBatch)>,
}

/// Adds the diagnosis and the fix to the error from reading a data file, unless the store is the cause.
fn explain_read_error(table: &Table, file: &FileMeta, error: anyhow::Error) -> anyhow::Error {
    if is_temporary(&error) {
        return error;
    }
    let problem = match table.uploader.size(&file.location) {
        Ok(None) => "the file is missing".to_owned(),
        Ok(Some(size)) if size != file.size => format!(
            "the file is damaged, because it has {size} bytes but the log lists {}",
            file.size
        ),
        Ok(Some(_)) => "the file cannot be read, and is probably damaged".to_owned(),
        Err(_) => return error,
    };
    error.context(format!(
        "{problem}: restore it from a backup of the table or from an earlier version of the \
         object. Until then, its day is not compacted and queries of that day fail. The cause"
    ))
}

impl Rewrite<'_> {
    fn copy(&mut self, scan: &Scan, file: &ScanFile) -> anyhow::Result<()> {
        let table = self.table;
        let input = FileMeta {
            location: table.root.join(&file.path)?,
            last_modified: file.modification_time,
            size: file.size.try_into()?,
        };
        let (reader, mut count) = (table.engine.parquet_handler(), 0);
        let inputs = [input];
        let explain = |error: anyhow::Error| explain_read_error(table, &inputs[0], error);
        let batches = reader.read_parquet_files(&inputs, scan.physical_schema().clone(), None);
        for rows in batches.map_err(|it| explain(it.into()))? {
            let logical = transform_to_logical(
                &*table.engine,
                rows.map_err(|it| explain(it.into()))?,
                scan.physical_schema(),
                scan.logical_schema(),
                file.transform.clone(),
            )?;
            let rows = table.physical_rows(&self.context, &logical.try_into_record_batch()?)?;
            count += rows.num_rows() as u64;
            self.pending_bytes += rows.get_array_memory_size();
            self.pending.push(rows);
            if self.pending_bytes >= self.target.file_bytes / ROW_GROUPS_PER_FILE {
                self.write_row_group()?;
            }
        }
        let expected = file.stats.as_ref().map_or(count, |it| it.num_records);
        ensure!(
            count == expected,
            "the file has {count} rows, but the log lists {expected}: restore the file"
        );
        Ok(())
    }

    fn write_row_group(&mut self) -> anyhow::Result<()> {
        let pending = std::mem::take(&mut self.pending);
        self.pending_bytes = 0;
        let Some(first) = pending.first() else {
            return Ok(());
        };
        let rows = concat_batches(&first.schema(), &pending)?;
        drop(pending);
        let limit = self.target.file_bytes;
        let written = self
            .output
            .as_ref()
            .map_or(0, |it| it.writer.bytes_written());
        if written >= limit / 2 && written + rows.get_array_memory_size() > limit {
            self.upload()?;
        }
        let mut output = match self.output.take() {
            Some(output) => output,
            None => Output {
                writer: parquet_writer(rows.schema())?,
                statistics: FileStatsAccumulator::new(
                    self.context.stats_columns(),
                    self.context.physical_data_schema(),
                ),
            },
        };
        output.statistics.merge(&rows)?;
        output.writer.write(&rows)?;
        output.writer.flush()?;
        self.output = Some(output);
        Ok(())
    }

    fn upload(&mut self) -> anyhow::Result<()> {
        let Some(Output { writer, statistics }) = self.output.take() else {
            return Ok(());
        };
        let statistics = statistics.finish()?;
        let statistics = statistics.context("internal error: a compacted file has no rows")?;
        let class = self.target.storage_class;
        let prefix = if class.is_some() { TIERED } else { COMPACTED };
        let name = format!("{prefix}{}.parquet", Uuid::new_v4());
        let location = self.context.write_dir().join(&name)?;
        let bytes = writer.into_inner()?;
        let action = self
            .table
            .upload_file(&self.context, &location, bytes, statistics, class)?;
        self.uploaded
            .push((location, action.try_into_record_batch()?));
        Ok(())
    }
}

/// The result of a rewrite, which the table does not list yet.
pub(super) struct Compaction {
    /// The state of the table from which the rewrite started.
    base: SnapshotRef,
    inputs: HashSet<String>,
    outputs: Vec<(Url, RecordBatch)>,
}

impl Table {
    /// Returns the days before `first_unfinished` whose files should be rewritten.
    pub(super) fn days_to_compact(
        &self,
        first_unfinished: i32,
        target: Target,
    ) -> anyhow::Result<Vec<i32>> {
        let snapshot = self.existing_snapshot()?;
        // A rewrite would have to preserve the IDs of the rows.
        if snapshot.table_properties().enable_row_tracking == Some(true) {
            return Ok(Vec::new());
        }
        let mut needs_rewrite = BTreeMap::<i32, bool>::new();
        self.visit_files(&snapshot, None, |file| {
            if let Some(date) = date_of(&file).filter(|it| *it < first_unfinished)
                && let Some(even_alone) = target.assess(&file)
            {
                let has_several = needs_rewrite.contains_key(&date);
                needs_rewrite.insert(date, even_alone || has_several);
            }
        })?;
        needs_rewrite.retain(|_, it| *it);
        Ok(needs_rewrite.into_keys().collect())
    }

    /// Uploads the compacted files of one day. Returns `None` if the day no longer needs them.
    pub(super) fn rewrite_day(
        &self,
        date: i32,
        target: Target,
        is_cancelled: &dyn Fn() -> bool,
    ) -> anyhow::Result<Option<Compaction>> {
        let base = self.existing_snapshot()?;
        let mut inputs = Vec::new();
        self.visit_files(&base, None, |file| {
            if date_of(&file) == Some(date) && target.assess(&file).is_some() {
                inputs.push(file);
            }
        })?;
        if inputs.len() < 2 && inputs.iter().all(|it| target.assess(it) == Some(false)) {
            return Ok(None);
        }
        // The rows then stay roughly in the order of their positions, so that queries can skip row groups.
        inputs.sort_by_key(|it| it.modification_time);
        let scan = base.clone().scan_builder().build()?;
        let transaction = self.begin(&base, UpdateTableOperation::Optimize, false)?;
        let mut rewrite = Rewrite {
            table: self,
            context: partition_context(&transaction, date)?,
            target,
            pending: Vec::new(),
            pending_bytes: 0,
            output: None,
            uploaded: Vec::new(),
        };
        for file in &inputs {
            if is_cancelled() {
                bail!("the sink is stopping");
            }
            let context = || format!("cannot copy the rows of {}", file.path);
            rewrite.copy(&scan, file).with_context(context)?;
        }
        rewrite.write_row_group()?;
        rewrite.upload()?;
        Ok(Some(Compaction {
            base,
            inputs: inputs.into_iter().map(|it| it.path).collect(),
            outputs: rewrite.uploaded,
        }))
    }

    /// Replaces the inputs with the outputs. Returns false if another writer has made the compaction obsolete.
    pub(super) fn commit_compaction(&self, compaction: &Compaction) -> anyhow::Result<bool> {
        let Compaction {
            base,
            inputs,
            outputs,
        } = compaction;
        let is_input = |it: &ScanFile| inputs.contains(&it.path) && !it.dv_info.has_vector();
        let mut was_attempted = false;
        let is_committed = self.commit_on_latest(|snapshot: &SnapshotRef| {
            let metadata = snapshot.table_configuration().metadata();
            if metadata != base.table_configuration().metadata()
                || self.fence(snapshot)? >= Some(base.version())
            {
                return Ok(None);
            }
            let mut transaction = self.begin(snapshot, UpdateTableOperation::Optimize, false)?;
            if self.remove_files(snapshot, &mut transaction, is_input)? != inputs.len() {
                return Ok(None);
            }
            for (_, action) in outputs {
                transaction.add_files(Box::new(ArrowEngineData::new(action.clone())));
            }
            was_attempted = true;
            Ok(Some(transaction))
        })?;
        // An attempt may have succeeded although its response said otherwise, so only `vacuum.rs` can judge its outputs.
        if !was_attempted {
            for (location, _) in outputs {
                self.engine.storage_handler().delete(location)?;
            }
        }
        Ok(is_committed)
    }
}
