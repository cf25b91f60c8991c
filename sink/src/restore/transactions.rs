//! Keeps a restore or an undo from silently using part of a transaction.
//!
//! The changes of a transaction count at its start, and `Chain::late_ms` makes a restore read far enough ahead to find all that the archive
//! has. Within a keyspace, their tags show whether a row is missing. Nothing shows that a keyspace lacks *all* rows of a transaction, so the
//! archive must also be complete for [`LOGGED_WITHIN_MS`] after the time.

#[cfg(test)]
mod tests;

use std::path::Path;

use anyhow::ensure;
use hansa_consistency::changes::{TransactionCount, TransactionCounter};
use hansa_consistency::clock::Hlc;

use super::spool::Sorter;
use crate::archive::calendar::Calendar;
use crate::archive::{Archive, RestorePoint};
use crate::clock::format_time;

/// The longest call to a node. An acknowledged transaction has logged its writes within this time of its start.
const LOGGED_WITHIN_MS: u64 = 60_000;

/// The margin of `latest` for several keyspaces. It covers a commit and the recovery from a failed coordinator. The full
/// [`LOGGED_WITHIN_MS`] would give up a minute of writes after a disaster.
const LATEST_MARGIN_MS: u64 = 5000;

/// The state of a keyspace's transactions up to a time.
pub(super) struct Findings {
    keyspace: String,
    /// The reasons why a transaction is or may be partial.
    pub(super) problems: Vec<String>,
    /// The date up to which the archive is complete, if transactions may still have been logging their writes then.
    early_end_ms: Option<u64>,
    count: TransactionCount,
}

fn end_of(time_ms: u64) -> Hlc {
    Hlc(Hlc::from_ms(time_ms + 1).0 - 1)
}

async fn count_rows(
    archive: &Archive,
    point: &RestorePoint,
    until_ms: u64,
    temporary: &Path,
) -> anyhow::Result<TransactionCount> {
    let after_ms = point.full.passed_ms.max(point.full.started_ms);
    if point.chain.last_transaction_ms <= after_ms {
        return Ok(TransactionCount::default());
    }
    let mut counter = TransactionCounter::new(end_of(after_ms), end_of(until_ms));
    let (mut pages, mut sorter) = (archive.changes(point, until_ms)?, Sorter::new(temporary));
    while let Some((_, changes)) = pages.next().await? {
        for key in changes.iter().filter_map(|it| counter.key(it)) {
            sorter.add(&key, 0, &[])?;
        }
    }
    let mut keys = sorter.finish()?;
    while let Some((key, ..)) = keys.pop()? {
        counter.add(&key)?;
    }
    Ok(counter.finish())
}

/// Describes the missing and lost writes that can belong to a transaction up to this time.
fn absent_writes(point: &RestorePoint, until_ms: u64, calendar: &Calendar) -> Vec<String> {
    let (chain, full) = (&point.chain, point.full.id);
    // A region that has reached the time, but not the minute after it, causes only a warning.
    let ahead_ms = chain
        .through_ms
        .clamp(until_ms, until_ms + LOGGED_WITHIN_MS);
    let missing = chain.missing_from(full, ahead_ms);
    let mut absent: Vec<String> = missing
        .iter()
        .map(|it| it.dated(calendar).to_string())
        .collect();
    // A loss with a known start is also a hole, so it is already listed.
    for lost in &chain.lost_writes {
        if lost.from_ms == 0 && full < lost.outdated_before {
            absent.push(lost.dated(calendar).to_string());
        }
    }
    absent
}

impl Findings {
    /// Examines all transactions between the point's full backup and `until_ms`.
    pub(super) async fn of(
        archive: &Archive,
        point: &RestorePoint,
        until_ms: u64,
        temporary: &Path,
    ) -> anyhow::Result<Findings> {
        let count = count_rows(archive, point, until_ms, temporary).await?;
        let (chain, mut problems, mut early_end_ms) = (&point.chain, Vec::new(), None);
        let calendar = &archive.catalog().calendar;
        if let Some((tag, found)) = count.first_partial {
            let others = match count.partial - 1 {
                0 => String::new(),
                others => format!(" (later partial transactions: {others})"),
            };
            problems.push(format!(
                "the backup has {found} of the {} rows of transaction {}, which started at {}{others}",
                tag.rows,
                tag.id,
                calendar.format(tag.id.started.ms())
            ));
        }
        if chain.last_transaction_ms > 0 {
            problems.extend(absent_writes(point, until_ms, calendar));
            let last_ms = chain.last_transaction_ms.min(until_ms);
            early_end_ms = Some(chain.through_ms).filter(|it| *it < last_ms + LOGGED_WITHIN_MS);
        }
        Ok(Findings {
            keyspace: chain.keyspace.name.clone(),
            problems,
            early_end_ms: early_end_ms.map(|it| calendar.date_ms(it)),
            count,
        })
    }

    pub(super) fn has_transaction_after(&self, time_ms: u64) -> bool {
        self.count.last_started.is_some_and(|it| it.ms() > time_ms)
    }

    /// Fails if there is a problem that the user has not accepted. Otherwise prints the findings as warnings.
    pub(super) fn report(&self, allow_partial: bool) -> anyhow::Result<()> {
        let keyspace = &self.keyspace;
        if !self.problems.is_empty() {
            let problems = self.problems.join("; ");
            ensure!(
                allow_partial,
                "transactions in `{keyspace}` may be partial at that time: {problems}. Choose another time, wait if the backup is \
                 still catching up, or pass --allow-partial"
            );
            note!("warning: transactions in `{keyspace}` may be partial: {problems}");
        }
        if let Some(end_ms) = self.early_end_ms {
            note!(
                "warning: the backup of `{keyspace}` is complete only up to {}, so a transaction that started after {} may be split \
                 between keyspaces",
                format_time(end_ms),
                format_time(end_ms.saturating_sub(LOGGED_WITHIN_MS))
            );
        }
        Ok(())
    }
}

/// Moves `latest` from the newest restorable time to before the transactions that the end of the archive may have cut.
pub(super) async fn latest_whole(
    archive: &Archive,
    keyspaces: &[String],
    newest_ms: u64,
    temporary: &Path,
) -> anyhow::Result<u64> {
    let (mut time_ms, mut oldest_ms) = (newest_ms, 0);
    for name in keyspaces {
        // The caller reports a keyspace that cannot be restored.
        let Ok(point) = archive.point(name, newest_ms) else {
            continue;
        };
        oldest_ms = oldest_ms.max(point.chain.range().map_or(0, |it| *it.start()));
        let last_ms = point.chain.last_transaction_ms;
        if last_ms == 0 || last_ms + LOGGED_WITHIN_MS < newest_ms {
            continue;
        }
        // The changes of each keyspace end at a different moment.
        if keyspaces.len() > 1 && last_ms + LATEST_MARGIN_MS > newest_ms {
            time_ms = time_ms.min(newest_ms.saturating_sub(LATEST_MARGIN_MS));
        }
        let count = count_rows(archive, &point, newest_ms, temporary).await?;
        let partial_ms = count.first_partial.map(|(tag, _)| tag.id.started.ms());
        if let Some(started_ms) = partial_ms.filter(|it| it + LOGGED_WITHIN_MS >= newest_ms) {
            time_ms = time_ms.min(started_ms - 1);
        }
    }
    let time_ms = time_ms.max(oldest_ms);
    if time_ms < newest_ms {
        note!(
            "`latest` leaves out the last {} ms of the backup, in which transactions were running; --allow-partial includes them",
            newest_ms - time_ms
        );
    }
    Ok(time_ms)
}
