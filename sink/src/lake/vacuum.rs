//! Deletes the data files that the table has not needed for `delta.deletedFileRetentionDuration`.
//!
//! A file is *unused* if the table does not list it, and either the log has a tombstone for it or it has the name of a
//! sink's file. No other file is ever deleted.
//!
//! The *ledger* records when each unused file was first seen. The times in the log and in the store would not do: they come
//! from the clocks of other machines, and a checkpoint drops a tombstone just when its file is due. Sinks overwrite the
//! ledger without a lock, because a lost entry only delays a deletion.
//!
//! A sink that is paused for days could still commit a file that it has uploaded. The *fence* prevents that. It is a `txn`
//! action with a table version, and says that the uncommitted files which were first seen at or before that version may be
//! gone. It is committed before they are deleted. An append in progress then conflicts, and writes its files again. A
//! compaction that started at or before that version is abandoned.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context as _, ensure};
use delta_kernel::actions::LOG_REMOVE_SCHEMA;
use delta_kernel::arrow::array::{Array as _, AsArray as _};
use delta_kernel::arrow::datatypes::Int64Type;
use delta_kernel::engine::arrow_data::EngineDataArrowExt as _;
use delta_kernel::transaction::UpdateTableOperation;
use delta_kernel::{SnapshotRef, Version};
use serde::{Deserialize, Serialize};

use super::cluster::CLOCK_TOLERANCE;
use super::columns::DAY_MS;
use super::compact::Origin;
use super::files::{decode, file_name, parse_date};
use super::table::Table;

const LEDGER: &str = "_hansa/vacuum/unused.json";

/// The application ID of the fence's `txn` action.
const FENCE_APP_ID: &str = "hansa-sink.vacuum";

const RETENTION_PROPERTY: &str = "delta.deletedFileRetentionDuration";

/// The retention of a table without the property, which is the same in all Delta writers.
const RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// The shortest retention of a file without a tombstone. Another program, which does not know the fence, may be about to commit it.
const UNCOMMITTED_RETENTION_MS: i64 = DAY_MS;

/// The unused files, by their paths below the table's directory.
type Ledger = BTreeMap<String, Unused>;

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Unused {
    since_ms: i64,
    /// A version of the table that was read after the file had been listed.
    version: Version,
    /// The time in the file's tombstone. `None` if no tombstone was seen.
    removed_ms: Option<i64>,
    /// Whether `since_ms` is from a clock that was behind the cluster. The retention starts again when the clock has caught up.
    #[serde(default)]
    is_provisional: bool,
    /// Whether `since_ms` was ahead of the trusted time, and so may be from a jump of the clock.
    #[serde(default)]
    is_untrusted: bool,
}

impl Unused {
    /// Whether a sink with this clock keeps `since_ms`. A sink that is behind the cluster leaves the later times of other sinks alone, or
    /// they would restart each other's retentions forever.
    fn is_start_valid(&self, now_ms: i64, is_behind: bool) -> bool {
        if is_behind {
            self.since_ms <= now_ms || !self.is_untrusted
        } else {
            self.since_ms <= now_ms && !self.is_provisional
        }
    }
}

fn is_day_directory(name: &str) -> bool {
    name.strip_prefix("day=").and_then(parse_date).is_some()
}

/// Whether a path has the form of a sink's data file, or of an incomplete copy of such a file.
fn is_from_sink(path: &str) -> bool {
    let path = match path.rsplit_once('#') {
        Some((target, number)) if number.parse::<u64>().is_ok() => target,
        _ => path,
    };
    let parts = path.split_once('/');
    parts.is_some_and(|(day, name)| is_day_directory(day) && Origin::of(name).is_some())
}

/// Lists the incomplete files that killed sinks have left in a local table. The store names them `PATH#NUMBER`, and omits them
/// from listings.
fn partial_files(folder: &Path) -> io::Result<Vec<String>> {
    let mut paths = Vec::new();
    for day in fs::read_dir(folder)? {
        let day = day?.file_name().to_string_lossy().into_owned();
        if !is_day_directory(&day) {
            continue;
        }
        for file in fs::read_dir(folder.join(&day))? {
            let path = format!("{day}/{}", file?.file_name().to_string_lossy());
            if path.contains('#') && is_from_sink(&path) {
                paths.push(path);
            }
        }
    }
    Ok(paths)
}

/// The kernel ignores an interval that it cannot parse, and the end of an interval with several units. Both could shorten it.
fn retention(snapshot: &SnapshotRef) -> anyhow::Result<Duration> {
    let mut properties = snapshot
        .table_configuration()
        .metadata()
        .configuration()
        .iter();
    let Some((_, text)) = properties.find(|it| it.0.eq_ignore_ascii_case(RETENTION_PROPERTY))
    else {
        return Ok(RETENTION);
    };
    let parsed = snapshot.table_properties().deleted_file_retention_duration;
    let parsed = parsed.filter(|_| text.split_whitespace().count() == 3);
    parsed.with_context(|| {
        format!(
            "the table property `{RETENTION_PROPERTY}` is {text:?}, which the sink cannot read: \
             use one unit, as in \"interval 7 days\""
        )
    })
}

impl Table {
    /// Updates the ledger, deletes the files that are due, and returns their number. `folder` is the directory of a local table.
    ///
    /// `confirmed_ms` is a time that has certainly passed, and decides which files are due. It can be days old after a long compaction or
    /// a pause, so the retention of a file starts at the current time, which `clock` returns. `is_behind` is set if that clock is behind
    /// the cluster.
    pub(super) fn vacuum(
        &self,
        confirmed_ms: i64,
        clock: impl Fn() -> i64,
        is_behind: bool,
        folder: Option<&Path>,
    ) -> anyhow::Result<usize> {
        let mut stored = self.uploader.list_data_files()?;
        if let Some(folder) = folder {
            stored.extend(partial_files(folder)?);
        }
        let snapshot = self.existing_snapshot()?;
        let retention_ms = i64::try_from(retention(&snapshot)?.as_millis()).unwrap_or(i64::MAX);
        let ledger = self.update_ledger(&snapshot, stored, confirmed_ms, clock, is_behind)?;
        let (mut due, mut needed_fence) = (Vec::<String>::new(), None::<Version>);
        for (path, file) in ledger {
            let age_ms = confirmed_ms - file.since_ms;
            if age_ms >= retention_ms && file.removed_ms.is_some() {
                due.push(path);
            } else if age_ms >= retention_ms.max(UNCOMMITTED_RETENTION_MS) {
                needed_fence = needed_fence.max(Some(file.version));
                due.push(path);
            }
        }
        if due.is_empty() {
            return Ok(0);
        }
        if let Some(version) = needed_fence {
            self.raise_fence(version)?;
        }
        // A file may have been committed or restored since the ledger was updated.
        let snapshot = self.existing_snapshot()?;
        ensure!(
            self.fence(&snapshot)? >= needed_fence,
            "the store does not list the sink's latest commit yet"
        );
        let listed = self.listed_names(&snapshot)?;
        due.retain(|it| !listed.contains(file_name(it)));
        let count = due.len();
        if let Some(folder) = folder {
            for path in due.extract_if(.., |it| it.contains('#')) {
                match fs::remove_file(folder.join(path)) {
                    Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
                    _ => {}
                }
            }
        }
        self.uploader.delete(&due)?;
        Ok(count)
    }

    /// `stored` must have been listed before `snapshot` was read.
    fn update_ledger(
        &self,
        snapshot: &SnapshotRef,
        stored: Vec<String>,
        confirmed_ms: i64,
        clock: impl Fn() -> i64,
        is_behind: bool,
    ) -> anyhow::Result<Ledger> {
        let url = self.root.join(LEDGER)?;
        let bytes = self.read(url.clone())?.unwrap_or_default();
        // Starting again from a missing or damaged ledger only delays deletions.
        let before: Ledger = serde_json::from_slice(&bytes).unwrap_or_default();
        let (listed, tombstones) = (self.listed_names(snapshot)?, self.tombstones(snapshot)?);
        // The clock is read last, so that a pause cannot make the time older than the snapshot or the ledger.
        let now_ms = clock().max(confirmed_ms);
        let is_untrusted = now_ms - confirmed_ms > CLOCK_TOLERANCE.as_millis() as i64;
        let (version, mut ledger) = (snapshot.version(), Ledger::new());
        for path in stored {
            let (known, tombstone) = (before.get(&path), tombstones.get(&path).copied());
            let removed_ms = tombstone.or(known.and_then(|it| it.removed_ms));
            if listed.contains(file_name(&path)) || (removed_ms.is_none() && !is_from_sink(&path)) {
                continue;
            }
            // A new tombstone means that the file was part of the table in the meantime.
            let known = known.filter(|it| it.removed_ms == removed_ms && it.version <= version);
            let running = known.filter(|it| it.is_start_valid(now_ms, is_behind));
            let unused = Unused {
                since_ms: running.map_or(now_ms, |it| it.since_ms),
                version: known.map_or(version, |it| it.version),
                removed_ms,
                is_provisional: running.map_or(is_behind, |it| it.is_provisional),
                is_untrusted: running.map_or(is_untrusted, |it| it.is_untrusted),
            };
            ledger.insert(path, unused);
        }
        if ledger != before {
            self.uploader.put(&url, serde_json::to_vec(&ledger)?)?;
        }
        Ok(ledger)
    }

    /// The names of the table's files, without their directories. The log can refer to a file by an absolute path, which
    /// would not equal its path in the store.
    fn listed_names(&self, snapshot: &SnapshotRef) -> anyhow::Result<HashSet<String>> {
        let mut names = HashSet::new();
        self.visit_files(snapshot, None, |file| {
            names.insert(file_name(&decode(&file.path)).to_owned());
        })?;
        Ok(names)
    }

    /// The time of the latest `remove` action for each path, or 0 if the action has no time.
    fn tombstones(&self, snapshot: &SnapshotRef) -> anyhow::Result<HashMap<String, i64>> {
        const UNEXPECTED: &str = "internal error: a `remove` action has an unexpected type";
        let (log, mut times) = (snapshot.log_segment(), HashMap::<String, i64>::new());
        for batch in log.read_actions(&*self.engine, LOG_REMOVE_SCHEMA.clone())? {
            let rows = batch?.actions.try_into_record_batch()?;
            let removes = rows.column(0).as_struct_opt().context(UNEXPECTED)?;
            let column = |name: &str| removes.column_by_name(name).context(UNEXPECTED);
            let paths = column("path")?.as_string_opt::<i32>().context(UNEXPECTED)?;
            let stamps = column("deletionTimestamp")?.as_primitive_opt::<Int64Type>();
            for (row, (path, stamp)) in paths.iter().zip(stamps.context(UNEXPECTED)?).enumerate() {
                if let Some(path) = path.filter(|_| removes.is_valid(row)) {
                    let time = times.entry(decode(path)).or_default();
                    *time = stamp.unwrap_or(0).max(*time);
                }
            }
        }
        Ok(times)
    }

    pub(super) fn fence(&self, snapshot: &SnapshotRef) -> anyhow::Result<Option<Version>> {
        let version = snapshot.get_app_id_version(FENCE_APP_ID, &*self.engine)?;
        Ok(version.map(i64::unsigned_abs))
    }

    fn raise_fence(&self, version: Version) -> anyhow::Result<()> {
        self.commit_on_latest(|snapshot: &SnapshotRef| {
            if self.fence(snapshot)? >= Some(version) {
                return Ok(None);
            }
            let operation = UpdateTableOperation::Custom("VACUUM START".to_owned());
            let transaction = self.begin(snapshot, operation, false)?;
            Ok(Some(transaction.with_transaction_id(
                FENCE_APP_ID.to_owned(),
                version as i64,
            )))
        })?;
        Ok(())
    }
}
