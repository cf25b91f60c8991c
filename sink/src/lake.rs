//! The Delta table sink: stores changes as Parquet files for analytics.
//!
//! A Delta table consists of data files and a log of numbered *commits*. A data file becomes part of the table only
//! when a commit lists it. This sink stores a *mark* in the same commit, which contains its cursor, so the data and the
//! position advance atomically. Each change therefore appears in the table exactly once, even if a sink crashes or
//! several copies of it run.
//!
//! For example, two processes resume from commit 7, and both write data files. Only one of them can create commit 8.
//! The other process discards the changes that it has read, and resumes from the cursor in commit 8. No commit lists
//! its data files, so readers ignore them.
//!
//! Reading order:
//!
//! 1. This file: buffers changes and decides when to commit.
//! 2. `table.rs`: appends to the table, using `delta_kernel`. `checkpoint.rs` writes its checkpoints.
//! 3. `mark.rs`: stores and finds the mark, and detects missing changes.
//! 4. `protocol.rs`: checks that the table's protocol and schema allow the sink to write.
//! 5. `columns.rs`: the table's schema, and the conversion of changes to rows.
//! 6. `location.rs`: opens the directory or bucket that stores the table.
//! 7. `upload.rs`: stores data files and checkpoints in small requests.
//! 8. `maintenance.rs`: schedules `expire.rs`, `compact.rs` and `vacuum.rs`, which share `files.rs`. `cluster.rs` and
//!    `trusted.rs` check the clock on which they rely.
//! 9. `restore.rs`: continues the table after a restore of its keyspace.

mod checkpoint;
mod cluster;
mod columns;
mod compact;
mod expire;
mod files;
mod location;
mod maintenance;
mod mark;
mod protocol;
mod restore;
mod table;
#[cfg(test)]
mod tests;
mod trusted;
mod upload;
mod vacuum;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use hansa_client::{Change, ChangeKind, Client, Cursor, Start};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout_at};

use crate::clock::{format_time, now_ms};
use crate::connect::ConnectionOptions;
use crate::follow::{
    HistoryProbe, PAUSE, Restore, Restores, Source, cursor_time_ms, is_caught_up, is_restored,
    is_too_old, is_unrelated,
};
use crate::health::Dependency;
use columns::Day;
pub(crate) use location::TableLocation;
use mark::Mark;
use table::Table;

/// The size of the buffered changes at which the sink commits early. It bounds memory, and gives files of a good size.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// How often the sink commits while nothing changes. Each commit also checks what other programs did to the table.
const IDLE_COMMIT_INTERVAL: Duration = Duration::from_secs(600);

/// How often an idle sink writes the cursor file, unless the change history is too short for that interval.
const CURSOR_SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The longest wait for a page before the sink checks again whether to commit or to save its cursor.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of deletes in one commit after a restore. With keys of 4 KiB, a commit stays far below the 2 GiB that a column can hold.
const DELETES_PER_COMMIT: usize = 50_000;

/// The location of a table, and its settings.
pub(crate) struct Lake {
    pub(crate) location: TableLocation,
    pub(crate) every: Duration,
    /// The age at which a day is removed. `None` keeps all days.
    pub(crate) keep: Option<Duration>,
    /// The S3 storage class of compacted files.
    pub(crate) storage_class: Option<&'static str>,
    /// Whether this process has seen the table. It outlives restarts of the sink, so that they do not replace a deleted
    /// table with a new one.
    pub(crate) has_existed: AtomicBool,
}

/// Feeds and maintains the table until a permanent error occurs.
pub(crate) async fn run(
    client: &Client,
    connection: &ConnectionOptions,
    source: &Source,
    lake: &Lake,
) -> anyhow::Result<()> {
    source.health.set_commit_interval(lake.every);
    let (store, root) = lake.location.open()?;
    let table = Table::new(store, root);
    let (sender, progress) = watch::channel(None);
    let (outcome, ()) = tokio::join!(
        feed_until_error(client, connection, source, lake, &table, sender),
        maintenance::run(client, connection, source, lake, &table, progress),
    );
    outcome
}

/// Drops `progress` when it returns, which ends the maintenance.
async fn feed_until_error(
    client: &Client,
    connection: &ConnectionOptions,
    source: &Source,
    lake: &Lake,
    table: &Table,
    progress: watch::Sender<Option<i64>>,
) -> anyhow::Result<()> {
    let mut restores = Restores::new(connection, source)?;
    loop {
        match feed(client, &mut restores, source, lake, table, &progress).await {
            Ok(()) => source.health.warn(
                "the table's latest commit is from another writer; resuming from the cursor of \
                 that commit",
            ),
            // The saved cursor gets the same error, which `feed` handles when it resumes.
            Err(error) if is_restored(&error) => sleep(PAUSE).await,
            Err(error) if is_unrelated(&error) => {
                return Err(explain_cursor(error, restores.finished().await));
            }
            Err(error) => return Err(explain_cursor(error, None)),
        }
    }
}

/// Adds advice to a node's rejection of the cursor, because the node's own advice does not apply to a table.
fn explain_cursor(error: anyhow::Error, restore: Option<Restore>) -> anyhow::Error {
    let advice = if is_unrelated(&error) {
        let first = restore.map_or_else(
            || {
                "If the keyspace will be restored, start the sink again after the restore."
                    .to_owned()
            },
            Restore::advice,
        );
        format!(
            "the table was written from another cluster, or from an earlier keyspace with this name, so the sink did not commit. \
             {first} Otherwise, correct `endpoints`, or set `to` to a new location. The cause"
        )
    } else if is_too_old(&error) {
        "the table's cursor has left the change history, so the table cannot be continued: set `to` to a new location. The cause".to_owned()
    } else {
        return error;
    };
    error.context(advice)
}

/// Resumes from the table's mark. Returns when another writer has replaced the mark.
async fn feed(
    client: &Client,
    restores: &mut Restores<'_>,
    source: &Source,
    lake: &Lake,
    table: &Table,
    progress: &watch::Sender<Option<i64>>,
) -> anyhow::Result<()> {
    let every = lake.every;
    let mark = access(source, table, Table::resume).await?;
    let has_existed = lake.has_existed.fetch_or(mark.is_some(), Ordering::Relaxed);
    ensure!(
        mark.is_some() || !has_existed,
        "the table no longer exists: restore it, or restart hansa-sink to create a new table from \
         the existing rows"
    );
    let mut saved = mark.unwrap_or_else(|| {
        let mut initial = Mark::initial(&source.keyspace, &source.key_prefix);
        initial.pseudonym_scope = source.pseudonym_scope();
        initial
    });
    saved.check_source(source)?;
    // A new table is committed with the first page, so that readers find it at once.
    let (start, mut due) = if saved.is_initial() {
        (Start::Rows, Instant::now())
    } else {
        let cursor = load_cursor(source, &saved.cursor)?;
        (Start::Cursor(cursor), Instant::now() + every)
    };
    let report = |saved: &Mark| {
        let time_ms = saved.time_ms.unwrap_or(0);
        source.health.set_table_position(time_ms.unsigned_abs());
        progress.send_replace((!saved.is_initial()).then_some(time_ms));
    };
    report(&saved);
    if saved.is_initial() {
        restores.finished_unless_merging().await;
    }
    let mut follower = source.follow(client, start);
    let mut page = match follower.next().await {
        Err(error) if is_before_restore(&error, restores, source, &saved).await => {
            if !mark_restore(restores, source, table, &mut saved).await? {
                return Ok(());
            }
            follower = source.follow(client, Start::Rows);
            follower.next().await?
        }
        outcome => outcome?,
    };
    let mut time_ms = cursor_time_ms(&page, saved.time_ms);
    let mut probe = HistoryProbe::default();
    let (mut committed_at, mut saved_at) = (None::<Instant>, Instant::now());
    let (mut buffered, mut bytes) = (Vec::<Change>::new(), 0);
    loop {
        saved.match_fields(page.projection.as_deref())?;
        bytes += page.changes.iter().map(columns::bytes).sum::<usize>();
        buffered.append(&mut page.changes);
        let is_due = Instant::now() >= due;
        // The marker of a restore whose rows have all been read.
        let marker = saved.restore_position.filter(|_| is_caught_up(&page));
        let must_commit = if marker.is_some() {
            true
        } else if buffered.is_empty() {
            is_due && committed_at.is_none_or(|it| it.elapsed() >= IDLE_COMMIT_INTERVAL)
        } else {
            is_due
                || bytes >= BUFFERED_BYTES_MAX
                || probe.is_running_out(client, source, saved.time_ms).await
        };
        let cursor = stored_cursor(source, &page.cursor)?;
        let next = saved.advanced(buffered.len(), cursor, time_ms);
        if must_commit {
            let changes = std::mem::take(&mut buffered);
            if !commit(source, table, saved, next.clone(), changes).await? {
                return Ok(());
            }
            (saved, saved_at, bytes) = (next, Instant::now(), 0);
            committed_at = Some(saved_at);
            lake.has_existed.store(true, Ordering::Relaxed);
        } else if buffered.is_empty()
            && (next.cursor != saved.cursor || next.time_ms != saved.time_ms)
            && (saved_at.elapsed() >= CURSOR_SAVE_INTERVAL
                || probe.is_running_out(client, source, saved.time_ms).await)
        {
            let mark = next.clone();
            access(source, table, move |it| it.save_cursor(&mark)).await?;
            (saved, saved_at) = (next, Instant::now());
        }
        if let Some(marker) = marker
            && !delete_lost_rows(source, table, &mut saved, marker).await?
        {
            return Ok(());
        }
        report(&saved);
        if is_due || must_commit {
            due = Instant::now() + every;
        }
        let wake = due.min(Instant::now() + CHECK_INTERVAL);
        if let Ok(next_page) = timeout_at(wake, follower.next()).await {
            page = next_page?;
            time_ms = cursor_time_ms(&page, time_ms);
        }
    }
}

/// Whether a restore explains that the table's cursor got this error.
async fn is_before_restore(
    error: &anyhow::Error,
    restores: &mut Restores<'_>,
    source: &Source,
    saved: &Mark,
) -> bool {
    if saved.is_initial() {
        return false;
    }
    let explains = |it: Restore| match is_too_old(error) {
        true => it.ended_after(saved.time_ms),
        false => it.is_among(&source.accepted_restores),
    };
    is_restored(error)
        || ((is_too_old(error) || is_unrelated(error))
            && restores.finished().await.is_some_and(explains))
}

/// Waits for the restore to finish, and appends its marker. Returns false if the table has another mark than `saved`.
async fn mark_restore(
    restores: &mut Restores<'_>,
    source: &Source,
    table: &Table,
    saved: &mut Mark,
) -> anyhow::Result<bool> {
    let finished = restores.finished().await.context(
        "the keyspace was restored, but the sink cannot confirm that the restore has finished, so \
         it did not commit: finish the restore if it was abandoned, or give the sink's user the \
         `status` permission, and start the sink again",
    )?;
    source.health.log(&format!(
        "the keyspace was restored to {}, so the table continues with the existing rows",
        format_time(finished.to_ms)
    ));
    // A sink was killed right after it had appended the marker.
    if saved.restore_position == Some(saved.position) {
        return Ok(true);
    }
    let days = vec![restore::marker(saved, finished)?];
    let next = saved.after_restore_marker();
    let base = std::mem::replace(saved, next.clone());
    append(source, table, base, next, days).await
}

/// Appends a delete for each row that has not reappeared after the position `marker`. Returns false if the table has another mark than
/// `saved`.
async fn delete_lost_rows(
    source: &Source,
    table: &Table,
    saved: &mut Mark,
    marker: i64,
) -> anyhow::Result<bool> {
    let time_ms = saved.time_ms.unwrap_or(0).max(now_ms() as i64);
    let mut lost = access(source, table, move |it| it.lost_rows(marker, time_ms)).await?;
    let count = lost.len();
    while saved.restore_position.is_some() {
        let rows = lost.split_off(lost.len().saturating_sub(DELETES_PER_COMMIT));
        let mut days = Vec::new();
        if !rows.is_empty() {
            days.push(restore::deletes(saved, &rows, time_ms)?);
        }
        let mut next = saved.advanced(rows.len(), saved.cursor.clone(), saved.time_ms);
        next.restore_position = (!lost.is_empty()).then_some(marker);
        let base = std::mem::replace(saved, next.clone());
        if !append(source, table, base, next, days).await? {
            return Ok(false);
        }
    }
    source.health.log(&format!(
        "the table matches the restored keyspace, after deletes for {count} lost row(s)"
    ));
    Ok(true)
}

/// The form in which the table stores a cursor. A cursor can contain a key.
fn stored_cursor(source: &Source, cursor: &Cursor) -> anyhow::Result<String> {
    match &source.pseudonyms {
        Some(pseudonyms) => pseudonyms.encrypt_cursor(&cursor.to_string()),
        None => Ok(cursor.to_string()),
    }
}

fn load_cursor(source: &Source, stored: &str) -> anyhow::Result<Cursor> {
    let text = match &source.pseudonyms {
        Some(pseudonyms) => pseudonyms.decrypt_cursor(stored).context(
            "the table's cursor is damaged: restore the table from a backup, or set `to` to a new \
             location",
        )?,
        None => stored.to_owned(),
    };
    Ok(Cursor::new(text))
}

/// Appends the changes that lead from `base` to `next`. Returns false if the table has neither of these marks.
async fn commit(
    source: &Source,
    table: &Table,
    base: Mark,
    next: Mark,
    changes: Vec<Change>,
) -> anyhow::Result<bool> {
    let (count, first_position) = (changes.len(), base.position + 1);
    let expired = changes
        .iter()
        .filter(|it| it.kind == ChangeKind::End)
        .count();
    let days = spawn_blocking(move || columns::days(first_position, &changes)).await??;
    if !append(source, table, base, next, days).await? {
        return Ok(false);
    }
    source.health.delivered(count);
    source.health.expired(expired);
    if expired > 0 {
        source.health.warn(&format!(
            "{expired} value(s) expired before the sink read them, so the table has rows of kind \
             `end` without their data: keep the sink running, or raise the TTL"
        ));
    }
    Ok(true)
}

/// Like [`commit`], but takes finished rows.
async fn append(
    source: &Source,
    table: &Table,
    base: Mark,
    next: Mark,
    days: Vec<Day>,
) -> anyhow::Result<bool> {
    let Some(snapshot) = access(source, table, move |it| it.append(&base, &next, &days)).await?
    else {
        return Ok(false);
    };
    let table = table.clone();
    if let Err(error) = spawn_blocking(move || table.checkpoint_if_due(&snapshot)).await? {
        source.health.warn(&format!(
            "the commit succeeded, but the checkpoint or its clean-up failed: {error:#}"
        ));
    }
    Ok(true)
}

/// Runs a blocking operation on the table, and repeats it for as long as the object store is unavailable.
async fn access<T: Send + 'static>(
    source: &Source,
    table: &Table,
    operation: impl Fn(&Table) -> anyhow::Result<T> + Send + Sync + 'static,
) -> anyhow::Result<T> {
    let operation = Arc::new(operation);
    let attempt = || {
        let (table, operation) = (table.clone(), Arc::clone(&operation));
        async move { spawn_blocking(move || operation(&table)).await? }
    };
    source
        .health
        .wait_out(Dependency::Destination, table::is_temporary, attempt)
        .await
}
