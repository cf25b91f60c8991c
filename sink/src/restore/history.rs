//! Reads the history of a keyspace row by row: each row's state in the full backup, and then its changes.
//!
//! The archive stores changes in the order of their arrival, so they are first sorted by row and time. They are then merged with the
//! shards of the full backup, which are already sorted.

#[cfg(test)]
pub(super) mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;

use anyhow::Context as _;
use hansa_backup::log::{LoggedChange, RowState};
use hansa_client::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, Row, RowParts};
use hansa_consistency::value::State;
use hansa_consistency::version::Tag;

use super::progress::Progress;
use super::spool::{Sorted, Sorter};
use crate::archive::{Archive, Full, RestorePoint, RowReader};

/// The writer in the registers that an undo has written (`consistency/src/value/restore.rs`).
const RESTORER_NODE: NodeId = NodeId(u16::MAX);

/// A strong write is normally logged within this time of its timestamp.
const LOGGED_WITHIN_MS: u64 = 1000;

/// Gives a change of a register the time of its write, if the archive may lack the write's own entry. The archive is complete up to
/// `through_ms`.
///
/// A strong read can log a value again. If the first entry is in a missing region, the row would seem to have been created by that read.
pub(super) fn date_by_write(change: &mut LoggedChange, through_ms: u64) {
    let Some(stamp) = change.state.stamp().copied() else {
        return;
    };
    // An undo writes the timestamp at which its window ends, but counts at the time of its entry.
    let is_undo = matches!(stamp.tag, Tag::Entry(dot) if dot.origin.node == RESTORER_NODE);
    let is_recent = stamp.hlc.ms() + LOGGED_WITHIN_MS > through_ms;
    if change.logged.ms() > through_ms && is_recent && !is_undo {
        change.logged = change.logged.min(stamp.hlc);
    }
}

/// The key by which rows are ordered. It starts with the shard.
fn key_of(point: &RestorePoint, row: &RowParts) -> anyhow::Result<Row> {
    let shards = u16::try_from(point.chain.keyspace.shards)?;
    let element = row.element.as_deref();
    let key = Row::new(KeyspaceId(0), shards, &row.partition, &row.sort, element);
    key.context("the archive contains an invalid key")
}

/// Sorts the changes after the full backup and through `until_ms` for which `keep` returns true. `keep` may correct the time of a change.
pub(super) async fn sort_changes(
    archive: &Archive,
    point: &RestorePoint,
    until_ms: u64,
    temporary: &Path,
    mut keep: impl FnMut(&Row, &mut LoggedChange) -> bool,
) -> anyhow::Result<Sorted> {
    let (mut pages, mut sorter) = (archive.changes(point, until_ms)?, Sorter::new(temporary));
    let (mut progress, mut count) = (Progress::new(&point.chain.keyspace.name), 0);
    while let Some((_, mut changes)) = pages.next().await? {
        for change in &mut changes {
            let key = key_of(point, &change.row)?;
            if keep(&key, change) {
                sorter.add(key.as_bytes(), change.logged.0, &change.to_record())?;
            }
        }
        count += changes.len();
        if let Some(last) = changes.last() {
            let reached = last.logged.ms();
            progress.show(|| {
                format!(
                    "read {count} changes, up to {}",
                    archive.catalog().calendar.format(reached)
                )
            });
        }
    }
    sorter.finish()
}

/// One row, as of the changes that were applied to it so far.
pub(super) struct PastRow {
    pub(super) key: Row,
    pub(super) name: RowParts,
    state: Option<RowState>,
}

impl PastRow {
    pub(super) fn state(&self) -> Option<&State> {
        self.state.as_ref().map(RowState::state)
    }

    fn apply(&mut self, change: &LoggedChange, full: &Full) {
        // One region's add can be saved after another region's removal of that element, with the start of the full backup in between. The
        // removal is then not replayed. Its tombstone has no time, so the add must not treat it as collected.
        if matches!(change.state, State::Element(_))
            && change.logged.ms() <= full.passed_ms
            && !change.state.beyond(self.state())
        {
            return;
        }
        match &mut self.state {
            Some(state) => state.apply(change),
            None => self.state = Some(RowState::from_change(change)),
        }
    }
}

pub(super) struct History<'a> {
    point: &'a RestorePoint,
    saved: RowReader,
    page: VecDeque<PastRow>,
    changes: Sorted,
    /// The first change that was not applied, and the key of its row.
    next_change: Option<(Bytes, LoggedChange)>,
}

impl<'a> History<'a> {
    /// Reads only the given shards of the full backup. The states of rows in other shards are therefore incomplete.
    pub(super) async fn open(
        archive: &Archive,
        point: &'a RestorePoint,
        shards: BTreeSet<u32>,
        changes: Sorted,
    ) -> anyhow::Result<History<'a>> {
        let mut history = History {
            point,
            saved: archive.rows(point, shards).await?,
            page: VecDeque::new(),
            changes,
            next_change: None,
        };
        history.read_change()?;
        Ok(history)
    }

    fn read_change(&mut self) -> anyhow::Result<()> {
        self.next_change = match self.changes.pop()? {
            Some((key, _, change)) => Some((key, LoggedChange::from_record(&change)?)),
            None => None,
        };
        Ok(())
    }

    /// Reads until the page has a row, or the full backup has ended.
    async fn fill_page(&mut self) -> anyhow::Result<()> {
        while self.page.is_empty()
            && let Some((_, rows)) = self.saved.next().await?
        {
            let started_ms = self.point.full.started_ms;
            for (name, state) in rows {
                self.page.push_back(PastRow {
                    key: key_of(self.point, &name)?,
                    name,
                    state: Some(RowState::from_full_backup(state, started_ms)),
                });
            }
        }
        Ok(())
    }

    /// Returns the next row, as of the time of the restore point. All changes of the previous row must have been applied or
    /// skipped.
    pub(super) async fn next_row(&mut self) -> anyhow::Result<Option<PastRow>> {
        self.fill_page().await?;
        let saved = self.page.front().map(|row| row.key.as_bytes());
        let mut row = match &self.next_change {
            Some((key, change)) if saved.is_none_or(|saved| key < saved) => PastRow {
                key: key_of(self.point, &change.row)?,
                name: change.row.clone(),
                state: None,
            },
            _ => match self.page.pop_front() {
                Some(row) => row,
                None => return Ok(None),
            },
        };
        while self.apply_next(&mut row, self.point.time_ms)? {}
        Ok(Some(row))
    }

    /// The row's next change, if it has another change through `until_ms`.
    pub(super) fn peek(&self, row: &PastRow, until_ms: u64) -> Option<&LoggedChange> {
        let (key, change) = self.next_change.as_ref()?;
        (key == row.key.as_bytes() && change.logged.ms() <= until_ms).then_some(change)
    }

    /// Applies the row's next change, and returns `false` if it has no more changes through `until_ms`.
    pub(super) fn apply_next(&mut self, row: &mut PastRow, until_ms: u64) -> anyhow::Result<bool> {
        let Some(change) = self.peek(row, until_ms) else {
            return Ok(false);
        };
        row.apply(change, &self.point.full);
        self.read_change()?;
        Ok(true)
    }

    /// Discards the row's remaining changes.
    pub(super) fn skip_changes(&mut self, row: &PastRow) -> anyhow::Result<()> {
        while self.peek(row, u64::MAX).is_some() {
            self.read_change()?;
        }
        Ok(())
    }
}
