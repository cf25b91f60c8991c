//! Schedules the maintenance of a table, which runs concurrently with the appends.
//!
//! A *pass* applies `keep`, compacts the finished days and deletes unused files. It derives its work from the table, so any
//! sink can continue after another was killed. A failed pass does not stop the appends.
//!
//! A pass runs only while this machine's clock is not ahead of the cluster, and data expires only by the trusted time (`trusted.rs`).

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail};
use hansa_client::Client;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::cluster::{self, CLOCK_TOLERANCE, ConfirmedTime};
use super::columns::DAY_MS;
use super::compact::{FILE_BYTES, Target};
use super::table::{Table, is_temporary};
use super::{Lake, trusted};
use crate::backoff::Backoff;
use crate::clock::{format_time, now_ms};
use crate::connect::ConnectionOptions;
use crate::follow::Source;

/// The time between passes. It also limits how often late changes make the sink rewrite a day.
const PASS_INTERVAL_MS: u64 = 3600 * 1000;

/// How far the table's cursor must be past the end of a day before that day is finished. The time of a cursor is an estimate.
const FINISH_MARGIN_MS: i64 = 600 * 1000;

/// How often the schedule is checked.
const TICK: Duration = Duration::from_secs(1);

/// The approximate Unix time up to which the table has all changes. `None` until the table exists and is known to belong to this
/// sink. The channel closes when the sink ends.
pub(super) type Progress = watch::Receiver<Option<i64>>;

/// The parameters of one pass.
struct Pass {
    source: Source,
    table: Table,
    /// The directory of a local table.
    folder: Option<PathBuf>,
    progress: Progress,
    confirmed: ConfirmedTime,
    trusted_ms: i64,
    keep: Option<Duration>,
    first_unfinished: i32,
    target: Target,
}

/// The first day that is not finished, if the table has the changes up to `time_ms`.
fn first_unfinished(time_ms: i64) -> i32 {
    ((time_ms.min(now_ms() as i64) - FINISH_MARGIN_MS) / DAY_MS) as i32
}

/// The first day that can have a change younger than `keep`, even if the clock is ahead by the whole tolerance.
fn first_kept(now_ms: i64, keep: Duration) -> i32 {
    (now_ms - (keep + CLOCK_TOLERANCE).as_millis() as i64).div_euclid(DAY_MS) as i32
}

/// Maintains the table. Returns when `progress` has closed and no pass is running.
pub(super) async fn run(
    client: &Client,
    connection: &ConnectionOptions,
    source: &Source,
    lake: &Lake,
    table: &Table,
    progress: Progress,
) {
    let (sender, trusted_time) = watch::channel(None::<i64>);
    let is_confirmed = AtomicBool::new(false);
    // The clock runs concurrently with the passes, so that the time of a long pass is saved too.
    let clock = async {
        while progress.borrow().is_none() {
            sleep(TICK / 10).await;
        }
        trusted::run(table, &source.health, &is_confirmed, sender).await;
    };
    tokio::join!(
        unless_closed(&progress, clock),
        run_passes(
            client,
            connection,
            source,
            lake,
            table,
            progress.clone(),
            trusted_time,
            &is_confirmed
        ),
    );
}

/// Runs a pass at startup, when a day has finished, when the trusted time has followed a step, and once an hour.
async fn run_passes(
    client: &Client,
    connection: &ConnectionOptions,
    source: &Source,
    lake: &Lake,
    table: &Table,
    progress: Progress,
    trusted_time: watch::Receiver<Option<i64>>,
    is_confirmed: &AtomicBool,
) {
    // The wall-clock time and the trusted time of the last pass, and its first unfinished day.
    let mut last = None::<(u64, i64, i32)>;
    let (mut has_checked_ttl, mut backoff) = (false, Backoff::default());
    let mut pause = TICK;
    loop {
        if unless_closed(&progress, sleep(pause)).await.is_none() {
            return;
        }
        pause = TICK;
        let time_ms = *progress.borrow();
        let trusted_ms = *trusted_time.borrow();
        let Some((first_unfinished, trusted_ms)) = time_ms.map(first_unfinished).zip(trusted_ms)
        else {
            continue;
        };
        // Days follow the wall clock, so the interval does too.
        let started_ms = now_ms();
        if last.is_some_and(|(at_ms, at_trusted_ms, day)| {
            started_ms.abs_diff(at_ms) < PASS_INTERVAL_MS
                && trusted_ms.abs_diff(at_trusted_ms) < PASS_INTERVAL_MS
                && first_unfinished <= day
        }) {
            continue;
        }
        let prepare = async {
            if !std::mem::replace(&mut has_checked_ttl, true) {
                cluster::warn_about_ttl(connection, source, lake.keep).await;
            }
            let confirmed = cluster::confirmed_time(client, source).await;
            is_confirmed.store(confirmed.is_ok(), Ordering::Relaxed);
            let confirmed = confirmed?;
            if confirmed.is_behind {
                source.health.warn(
                    "this machine's clock is behind the cluster's time, so days are compacted and \
                     removed late: check the clocks with `hansa check`",
                );
            }
            anyhow::Ok(Pass {
                source: source.clone(),
                table: table.clone(),
                folder: lake.location.folder()?,
                progress: progress.clone(),
                confirmed,
                trusted_ms,
                keep: lake.keep,
                first_unfinished,
                target: Target {
                    storage_class: lake.storage_class,
                    file_bytes: FILE_BYTES,
                },
            })
        };
        let prepared = unless_closed(&progress, prepare).await;
        match prepared {
            None => return,
            Some(Ok(pass)) => {
                let has_succeeded = spawn_blocking(move || pass.run()).await.unwrap_or(false);
                source.health.set_maintenance_failing(!has_succeeded);
                last = Some((started_ms, trusted_ms, first_unfinished));
                backoff = Backoff::default();
            }
            Some(Err(error)) => {
                source.health.set_maintenance_failing(true);
                source
                    .health
                    .warn(&format!("table maintenance is paused: {error:#}"));
                pause = backoff.next_delay();
            }
        }
    }
}

/// Returns `None` if the sink ends first.
async fn unless_closed<T>(progress: &Progress, work: impl Future<Output = T>) -> Option<T> {
    let mut progress = progress.clone();
    let closed = async move { while progress.changed().await.is_ok() {} };
    tokio::select! {
        () = closed => None,
        outcome = work => Some(outcome),
    }
}

impl Pass {
    fn is_cancelled(&self) -> bool {
        self.progress.has_changed().is_err()
    }

    /// The time that decides which days and files are due.
    fn expiry_ms(&self) -> i64 {
        self.confirmed.now_ms.min(self.trusted_ms)
    }

    /// Returns whether every step has succeeded. Each step runs even if an earlier step has failed.
    fn run(&self) -> bool {
        let succeeds = |step: &str, outcome: anyhow::Result<()>| {
            if let Err(error) = &outcome
                && !self.is_cancelled()
            {
                self.source.health.log(&format!(
                    "table maintenance cannot {step}, and retries within an hour: {error:#}"
                ));
            }
            outcome.is_ok()
        };
        if !succeeds("read the table", self.check_table()) {
            return false;
        }
        let is_expired = succeeds("apply `keep`", self.expire());
        let is_compacted = succeeds("compact all finished days", self.compact());
        let is_vacuumed = succeeds("delete unused files", self.vacuum());
        is_expired && is_compacted && is_vacuumed
    }

    /// Fails if the table has been replaced or restored. The files of a restored table may be needed to undo the restore.
    fn check_table(&self) -> anyhow::Result<()> {
        let snapshot = self.table.existing_snapshot()?;
        self.table
            .find_mark(&snapshot, 1)?
            .check_source(&self.source)
    }

    fn expire(&self) -> anyhow::Result<()> {
        let Some(keep) = self.keep else {
            return Ok(());
        };
        let date = first_kept(self.expiry_ms(), keep);
        let count = self.table.expire(date)?;
        if count > 0 {
            let text = format!(
                "removed {count} file(s) of the days before {}",
                format_date(date)
            );
            self.source.health.log(&text);
        }
        Ok(())
    }

    fn compact(&self) -> anyhow::Result<()> {
        let mut dates = self
            .table
            .days_to_compact(self.first_unfinished, self.target)?;
        // Several sinks then rarely work on the same day.
        fastrand::shuffle(&mut dates);
        let mut outcome = Ok(());
        for date in dates {
            match self
                .compact_day(date)
                .with_context(|| format!("day {}", format_date(date)))
            {
                Err(error) if is_temporary(&error) || self.is_cancelled() => return Err(error),
                // A damaged file must not keep the other days from being compacted.
                Err(error) => outcome = Err(error),
                Ok(()) => {}
            }
        }
        outcome
    }

    fn compact_day(&self, date: i32) -> anyhow::Result<()> {
        let is_cancelled = || self.is_cancelled();
        if let Some(compaction) = self.table.rewrite_day(date, self.target, &is_cancelled)?
            && self.table.commit_compaction(&compaction)?
        {
            self.source
                .health
                .log(&format!("compacted the day {}", format_date(date)));
        }
        Ok(())
    }

    fn vacuum(&self) -> anyhow::Result<()> {
        if self.is_cancelled() {
            bail!("the sink is stopping");
        }
        // A backward jump of the clock must not make a retention start early.
        let earliest_ms = self.confirmed.now_ms.max(self.trusted_ms);
        let clock = || (now_ms() as i64).max(earliest_ms);
        let (is_behind, folder) = (self.confirmed.is_behind, self.folder.as_deref());
        let count = self
            .table
            .vacuum(self.expiry_ms(), clock, is_behind, folder)?;
        if count > 0 {
            self.source
                .health
                .log(&format!("deleted {count} unused file(s)"));
        }
        Ok(())
    }
}

/// Formats days since 1970 as `YYYY-MM-DD`.
fn format_date(date: i32) -> String {
    let mut text = format_time((i64::from(date) * DAY_MS).unsigned_abs());
    text.truncate("YYYY-MM-DD".len());
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn day_expires_when_its_last_change_is_older_than_keep() {
        let keep = Duration::from_secs(3 * 24 * 3600);
        let due_ms = 14 * DAY_MS + CLOCK_TOLERANCE.as_millis() as i64;
        assert_eq!(first_kept(due_ms - 1, keep), 10);
        assert_eq!(first_kept(due_ms, keep), 11);
        assert!(first_kept(DAY_MS, keep) < 0);
    }

    #[test]
    fn day_is_finished_after_the_margin_and_never_in_the_future() {
        assert_eq!(first_unfinished(11 * DAY_MS + FINISH_MARGIN_MS - 1), 10);
        assert_eq!(first_unfinished(11 * DAY_MS + FINISH_MARGIN_MS), 11);
        assert!(i64::from(first_unfinished(i64::MAX)) * DAY_MS <= now_ms() as i64);
        assert_eq!(format_date(20_000), "2024-10-04");
    }
}
