//! Appends to a Delta table. `delta_kernel` reads the log, and writes commits and statistics.
//!
//! A free commit number does not prove that a writer is at the end of the log, because a clean-up frees old numbers.
//! The sink therefore keeps no version in memory. It reads the log before each commit to check that the table still
//! has the mark that it started from, and after each commit to check that readers see the new mark.
//!
//! All methods block, and all are safe to repeat after an error.

use std::collections::HashMap;
use std::fmt;
use std::num::NonZero;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use delta_kernel::arrow::array::{RecordBatch, StructArray, new_null_array};
use delta_kernel::arrow::datatypes::Schema;
use delta_kernel::committer::FileSystemCommitter;
use delta_kernel::engine::arrow_conversion::TryFromKernel as _;
use delta_kernel::engine::arrow_data::{ArrowEngineData, EngineDataArrowExt as _};
use delta_kernel::expressions::Scalar;
use delta_kernel::transaction::{
    BoundWriteContext, CommitResult, Transaction, UpdateTableOperation,
};
use delta_kernel::{Engine, EngineData, FileMeta, KernelError, Snapshot, SnapshotRef, Version};
use delta_kernel_default_engine::executor::tokio::TokioMultiThreadExecutor;
use delta_kernel_default_engine::parquet::DataFileMetadata;
use delta_kernel_default_engine::stats::collect_stats;
use delta_kernel_default_engine::{DefaultEngineBuilder, build_add_file_metadata};
use hansa_client::Bytes;
use object_store::ObjectStore;
use serde_json::json;
use url::Url;
use uuid::Uuid;

use super::checkpoint::is_checkpoint_due;
use super::columns::{self, Day};
use super::mark::{self, Mark};
use super::upload::{Uploader, parquet_writer};
use super::{location, protocol};
use crate::clock::milliseconds;
use crate::lock::lock;

/// The `engineInfo` of the sink's commits.
pub(super) const ENGINE_INFO: &str = concat!("hansa-sink/", env!("CARGO_PKG_VERSION"));

/// How many of the sink's commits are checked for continuity on every read of the log. All commits since the last
/// checkpoint are checked at startup and before the next checkpoint.
const RECENT_COMMITS: u64 = 3;

/// How many log files are read at the same time. The kernel's default of 1000 can exceed the limit on open files.
const CONCURRENT_READS: NonZero<usize> = NonZero::new(32).unwrap();

/// A table, which may not exist yet.
#[derive(Clone)]
pub(super) struct Table {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) uploader: Uploader,
    pub(super) root: Url,
    /// Held while this process tries to commit. An append that loses to a maintenance commit has to upload its files again.
    pub(super) turn: Arc<Mutex<()>>,
}

/// The store has accepted or rejected a commit, but does not list any commit with that version yet.
#[derive(Debug)]
struct NotListed(Version);

impl fmt::Display for NotListed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the store does not list commit {} yet", self.0)
    }
}

impl std::error::Error for NotListed {}

/// Whether an operation on a table should be repeated after this error.
pub(super) fn is_temporary(error: &anyhow::Error) -> bool {
    error.is::<NotListed>() || location::is_outage(error)
}

/// The context for writing the files of one day.
pub(super) fn partition_context(
    transaction: &Transaction,
    date: i32,
) -> anyhow::Result<BoundWriteContext> {
    let partition = HashMap::from([(columns::DAY.to_owned(), Scalar::Date(date))]);
    let builder = transaction.write_state()?.write_context_builder();
    Ok(builder.with_partition_values(partition).build()?)
}

impl Table {
    /// Must be called in a multi-threaded Tokio runtime, which then runs the table's requests.
    pub(super) fn new(store: Arc<dyn ObjectStore>, root: Url) -> Table {
        let executor = TokioMultiThreadExecutor::new(tokio::runtime::Handle::current());
        let uploader = Uploader::new(Arc::clone(&store));
        let engine = DefaultEngineBuilder::new(store)
            .with_task_executor(Arc::new(executor))
            .with_buffer_size(CONCURRENT_READS)
            .build();
        Table {
            engine: Arc::new(engine),
            uploader,
            root,
            turn: Arc::default(),
        }
    }

    /// Returns the table's mark with the newest saved cursor, or `None` if the table does not exist.
    pub(super) fn resume(&self) -> anyhow::Result<Option<Mark>> {
        let Some(snapshot) = self.snapshot()? else {
            return Ok(None);
        };
        let mark = self.find_mark(&snapshot, u64::MAX)?;
        self.with_newest_cursor(mark).map(Some)
    }

    /// Commits the rows that lead from the mark `base` to the mark `next`, and returns the table's new state. Returns
    /// `None` if the table has some other mark. The caller must then resume from that mark.
    pub(super) fn append(
        &self,
        base: &Mark,
        next: &Mark,
        days: &[Day],
    ) -> anyhow::Result<Option<SnapshotRef>> {
        let _turn = lock(&self.turn);
        // The version that this call last tried to create, and whether that was the commit of `next`.
        let (mut attempted, mut has_tried_next) = (None::<Version>, false);
        loop {
            let snapshot = self.snapshot()?;
            let latest = snapshot.as_ref().map(|it| it.version());
            if let Some(version) = attempted.filter(|_| latest < attempted) {
                return Err(NotListed(version).into());
            }
            let Some(snapshot) = snapshot else {
                ensure!(
                    base.is_initial(),
                    "the table was deleted while the sink was running, so the sink did not \
                     commit: restore it, or restart hansa-sink to create a new table from the \
                     existing rows"
                );
                self.create(base)?;
                attempted = Some(0);
                continue;
            };
            let commits = match is_checkpoint_due(&snapshot) {
                true => u64::MAX,
                false => RECENT_COMMITS,
            };
            let mark = self.find_mark(&snapshot, commits)?;
            // A commit without rows keeps the ID. An attempt whose response was lost is also found here.
            if mark.id == next.id && (has_tried_next || next.id != base.id) {
                return Ok(Some(snapshot));
            }
            if mark.id != base.id {
                return Ok(None);
            }
            (attempted, has_tried_next) = (Some(snapshot.version() + 1), true);
            self.commit(snapshot, next, days)
                .context("cannot commit to the table")?;
        }
    }

    /// Reads the latest state of the table, and checks that the sink may write to it.
    fn snapshot(&self) -> anyhow::Result<Option<SnapshotRef>> {
        match Snapshot::builder_for(self.root.as_str()).build(&*self.engine) {
            Ok(snapshot) => protocol::writable(&snapshot).map(Some),
            Err(error) if matches!(error.without_backtrace(), KernelError::EmptyLog) => Ok(None),
            Err(error) => Err(error).context("cannot read the table's transaction log"),
        }
    }

    pub(super) fn existing_snapshot(&self) -> anyhow::Result<SnapshotRef> {
        self.snapshot()?.context("the table no longer exists")
    }

    /// Writes version 0, unless another writer is first.
    ///
    /// The kernel only creates tables that require reader version 3, which many query engines do not support. This
    /// table needs none of that version's features.
    fn create(&self, mark: &Mark) -> anyhow::Result<()> {
        let now = milliseconds(SystemTime::now());
        let actions = [
            json!({"commitInfo": {
                "timestamp": now, "operation": "CREATE TABLE", "engineInfo": ENGINE_INFO,
                "hansa": mark,
            }}),
            json!({"protocol": {"minReaderVersion": 1, "minWriterVersion": 2}}),
            json!({"metaData": {
                "id": Uuid::new_v4().to_string(), "format": {"provider": "parquet", "options": {}},
                "schemaString": serde_json::to_string(&columns::schema()?)?,
                "partitionColumns": [columns::DAY], "configuration": {}, "createdTime": now,
            }}),
        ];
        let lines = actions.map(|it| format!("{it}\n")).concat();
        let storage = self.engine.storage_handler();
        match storage.put(&self.commit_url(0)?, lines.into(), false) {
            Ok(()) | Err(KernelError::FileAlreadyExists(_)) => Ok(()),
            Err(error) => Err(error).context("cannot create the table"),
        }
    }

    /// Tries to create the version after `snapshot`. The caller reads the log to learn whether that succeeded.
    fn commit(&self, snapshot: SnapshotRef, mark: &Mark, days: &[Day]) -> anyhow::Result<()> {
        let (commit_info, commit_info_schema) = mark.commit_info()?;
        let mut builder = snapshot
            .update_table(UpdateTableOperation::StreamingUpdate, ENGINE_INFO, true)
            .with_commit_info(commit_info, commit_info_schema)
            .with_transaction_id(mark::POSITION_APP_ID, mark.position)
            .with_transaction_id(mark::MARK_APP_ID, mark.id);
        if !days.is_empty() {
            builder = builder.with_blind_append();
        }
        let mut transaction: Transaction =
            builder.build(&*self.engine, Box::new(FileSystemCommitter::new()))?;
        for day in days {
            let context = partition_context(&transaction, day.date)?;
            transaction.add_files(self.write_file(&context, &day.rows)?);
        }
        self.save_cursor(mark)?;
        match transaction.commit(&*self.engine)? {
            CommitResult::Committed(_) | CommitResult::Conflicted(_) => Ok(()),
            CommitResult::Retryable(failed) => Err(failed.error.into()),
        }
    }

    /// Writes a data file, and returns its `add` action.
    fn write_file(
        &self,
        context: &BoundWriteContext,
        rows: &RecordBatch,
    ) -> anyhow::Result<Box<dyn EngineData>> {
        let physical = self.physical_rows(context, rows)?;
        let statistics = collect_stats(
            &physical,
            context.stats_columns(),
            context.physical_data_schema(),
        )?;
        let mut writer = parquet_writer(physical.schema())?;
        writer.write(&physical)?;
        let name = format!("{}.parquet", Uuid::new_v4());
        let location = context.write_dir().join(&name)?;
        self.upload_file(context, &location, writer.into_inner()?, statistics, None)
    }

    /// Converts rows to the columns of a data file.
    pub(super) fn physical_rows(
        &self,
        context: &BoundWriteContext,
        rows: &RecordBatch,
    ) -> anyhow::Result<RecordBatch> {
        // Columns that a user has added to the table are null.
        let schema = Schema::try_from_kernel(context.logical_data_schema().as_ref())?;
        let arrays = schema.fields().iter().map(|field| {
            let array = rows.column_by_name(field.name()).cloned();
            // A user may have added a column with the name of the optional column, but of another type.
            let array = array.filter(|it| {
                field.name() != columns::TRANSACTION_ID || it.data_type() == field.data_type()
            });
            array.unwrap_or_else(|| new_null_array(field.data_type(), rows.num_rows()))
        });
        let arrays = arrays.collect();
        let logical = RecordBatch::try_new(Arc::new(schema), arrays)
            .context("the changes do not fit the table's schema: make all its columns nullable")?;
        let to_physical = self.engine.evaluation_handler().new_expression_evaluator(
            Arc::clone(context.logical_data_schema()),
            context.logical_to_physical(),
            Arc::clone(context.physical_data_schema()).into(),
        )?;
        let physical = to_physical.evaluate(&ArrowEngineData::new(logical))?;
        Ok(physical.try_into_record_batch()?)
    }

    /// Stores an encoded data file, and returns its `add` action.
    pub(super) fn upload_file(
        &self,
        context: &BoundWriteContext,
        location: &Url,
        bytes: Vec<u8>,
        statistics: StructArray,
        storage_class: Option<&'static str>,
    ) -> anyhow::Result<Box<dyn EngineData>> {
        let file = FileMeta {
            location: location.clone(),
            last_modified: milliseconds(SystemTime::now()),
            size: bytes.len() as u64,
        };
        self.uploader.put_in_class(location, bytes, storage_class)?;
        let metadata = DataFileMetadata::new(file, statistics);
        Ok(build_add_file_metadata(metadata, context)?)
    }

    pub(super) fn commit_url(&self, version: Version) -> anyhow::Result<Url> {
        Ok(self.root.join(&format!("_delta_log/{version:020}.json"))?)
    }

    /// Returns the contents of a file, or `None` if it does not exist.
    pub(super) fn read(&self, url: Url) -> anyhow::Result<Option<Bytes>> {
        let storage = self.engine.storage_handler();
        match storage.read_files(vec![(url, None)])?.next().transpose() {
            Err(KernelError::FileNotFound(_)) => Ok(None),
            outcome => Ok(outcome?),
        }
    }
}
