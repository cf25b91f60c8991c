//! The background passes over an index: the *backfill* adds the entries of older rows, and the *sweep* deletes entries without a row.
//!
//! One step reads a page, and stores its changes together with the new position. No write can come between the two, and a restart resumes
//! at that position. Nodes do not coordinate their passes.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;

use crate::index::{IndexId, StoredIndex};
use crate::key::{Row, ShardId, is_index_entry, key_prefix};
use crate::layout;
use crate::limits::indexes::INDEX_PAUSE_MS;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::replica::listing::decode_row;
use crate::replica::step::Step;
use crate::replica::{Replica, Timer};
use crate::session::Context;
use crate::task::TaskKind;

/// One page of a pass.
struct PassPage {
    index: IndexId,
    is_backfill: bool,
    /// The entries to add in a backfill, or to delete in a sweep.
    entries: Vec<Bytes>,
    /// The number of rows that a backfill has read, and the join of their contexts.
    rows: u64,
    context: Context,
    /// The storage key at which the pass continues.
    next: Option<Bytes>,
    /// The damage that has ended the page.
    damage: Option<Damaged>,
}

impl Replica {
    /// The index on which the next step works. Dropped indexes come first, because a full disk pauses the backfills.
    fn next_index_pass(&self) -> Option<&StoredIndex> {
        let has_work = |it: &&StoredIndex| it.backfill.is_some() || it.sweep.is_some();
        let unfinished = self.indexes.stored.values().filter(has_work);
        unfinished
            .filter(|it| !self.indexes.stalled.contains(&it.index.id))
            .min_by_key(|it| !it.is_dropped)
    }

    pub(super) fn schedule_index_pass(&mut self, at: Duration) {
        if let Some(timer) = self.indexes.timer.take() {
            self.timers.remove(&timer);
        }
        if let Some(stored) = self.next_index_pass() {
            let may_backfill = stored.backfill.is_some();
            let timer = Timer::Task(TaskKind::Index { may_backfill });
            self.indexes.timer = Some((at, timer.clone()));
            self.set_timer(at, timer);
        }
    }

    /// Starts the passes that a restart or damage has left, and folds old markers.
    pub(crate) fn maintain_indexes(&mut self, step: &Step<'_>) {
        self.fold_closed_markers();
        self.indexes.stalled.clear();
        self.schedule_index_pass(step.now.monotonic + Duration::from_millis(INDEX_PAUSE_MS));
    }

    /// Makes the reads of the next step, for a prediction. It omits the entries of a backfill, because parsing is most of the work.
    pub(crate) fn predict_index_pass(&self, step: &Step<'_>, may_backfill: bool) {
        self.read_index_pass(step, may_backfill, false);
    }

    /// Reads the next page of a pass.
    fn read_index_pass(
        &self,
        step: &Step<'_>,
        may_backfill: bool,
        needs_entries: bool,
    ) -> Option<PassPage> {
        let stored = self.next_index_pass();
        let stored = stored.filter(|it| may_backfill || it.backfill.is_none())?;
        let from = stored.backfill.as_ref().or(stored.sweep.as_ref())?;
        let mut page = PassPage {
            index: stored.index.id,
            is_backfill: stored.backfill.is_some(),
            entries: Vec::new(),
            rows: 0,
            context: Context::new(),
            next: None,
            damage: None,
        };
        let read = match page.is_backfill {
            true => self.read_backfill(step, stored, from, needs_entries, &mut page),
            false => self.read_sweep(step, stored, from, &mut page),
        };
        if let Err(damage) = read {
            // A backfill must not pass a damaged row, which may need an entry. A damaged entry is deleted, so a sweep continues after it.
            let after = || [&damage.key[..], &[0]].concat().into();
            let next = if is_index_entry(&damage.key) {
                after()
            } else {
                damage.key.clone()
            };
            page.next = page.next.or(Some(from.clone().max(next)));
            page.damage = Some(damage);
        }
        Some(page)
    }

    fn read_backfill(
        &self,
        step: &Step<'_>,
        stored: &StoredIndex,
        from: &Bytes,
        needs_entries: bool,
        page: &mut PassPage,
    ) -> Result<(), Damaged> {
        let (prefix, mut bytes, mut damage) = (&stored.index.key_prefix, 0, None);
        step.scan(
            Family::Data,
            from,
            stored.rows().end(),
            &mut |key, value| {
                if page.rows >= self.batches.index_rows as u64 || bytes >= self.batches.index_bytes
                {
                    page.next = Some(Bytes::copy_from_slice(key));
                    return ControlFlow::Break(());
                }
                let Ok((row, record)) = decode_row(key, &value).map_err(|it| damage = Some(it))
                else {
                    return ControlFlow::Break(());
                };
                if let Some(next) = next_covered_key(&row, prefix) {
                    page.next = Some(next);
                    return ControlFlow::Break(());
                }
                (page.rows, bytes) = (page.rows + 1, bytes + key.len() + value.len());
                page.context.join(&record.context());
                let value = record.state.bytes().filter(|_| needs_entries);
                page.entries
                    .extend(value.and_then(|it| stored.entry_of(&row, it)));
                ControlFlow::Continue(())
            },
        )?;
        damage.map_or(Ok(()), Err)
    }

    fn read_sweep(
        &self,
        step: &Step<'_>,
        stored: &StoredIndex,
        from: &Bytes,
        page: &mut PassPage,
    ) -> Result<(), Damaged> {
        let mut entries = Vec::new();
        let scanned = step.scan(Family::Data, from, stored.entries().end(), &mut |key, _| {
            if entries.len() >= self.batches.index_rows {
                page.next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            entries.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        });
        let (mut bytes, mut absent) = (0, 0);
        for entry in entries {
            if bytes >= self.batches.index_bytes || absent >= self.batches.absent_rows {
                page.next = Some(entry);
                break;
            }
            let Some(row) = stored.row_of(&entry).filter(|_| !stored.is_dropped) else {
                page.entries.push(entry);
                continue;
            };
            // The repair of a damaged row starts another sweep.
            let Ok(record) = step.decoded_row(&row) else {
                continue;
            };
            let value = record.as_ref().and_then(|it| it.state.bytes());
            bytes += value.map_or(0, Bytes::len);
            absent += usize::from(record.is_none());
            if value.and_then(|it| stored.entry_of(&row, it)).as_ref() != Some(&entry) {
                page.entries.push(entry);
            }
        }
        scanned
    }

    /// Runs one step of a pass.
    pub(crate) fn continue_index_pass(&mut self, step: &mut Step<'_>, may_backfill: bool) {
        let Some(page) = self.read_index_pass(step, may_backfill, true) else {
            return;
        };
        let id = page.index;
        if page.is_backfill {
            for entry in page.entries {
                self.split_runs(&entry, None);
                step.put(Family::Data, entry, Bytes::new());
            }
            *self.indexes.backfilled_rows.entry(id).or_default() += page.rows;
            self.indexes.update(step, id, |it| it.backfill = page.next);
            // The rows may have had other values before the index existed.
            if !self.rules.broken(Mutant::BackfillLeavesIndexFloor) {
                self.raise_index_floor(step, id.keyspace, &page.context);
            }
        } else {
            page.entries
                .into_iter()
                .for_each(|it| step.delete(Family::Data, it));
            self.indexes.update(step, id, |it| it.sweep = page.next);
            self.forget_swept_index(step, id);
        }
        if let Some(damage) = page.damage {
            if !is_index_entry(&damage.key) {
                self.indexes.stalled.insert(id);
            }
            self.handle_damage(step, damage);
        }
        self.schedule_index_pass(step.now.monotonic + Duration::from_millis(INDEX_PAUSE_MS));
    }

    /// Deletes the records of a dropped index that has no more entries.
    fn forget_swept_index(&mut self, step: &mut Step<'_>, id: IndexId) {
        let indexes = &mut self.indexes;
        if !indexes
            .stored
            .get(&id)
            .is_some_and(|it| it.is_dropped && it.sweep.is_none())
        {
            return;
        }
        indexes.stored.remove(&id);
        indexes.backfilled_rows.remove(&id);
        step.delete(Family::Meta, layout::index(id.keyspace, id.number));
        if indexes.of(id.keyspace).next().is_none() {
            indexes.removals.remove(&id.keyspace);
            step.delete(Family::Meta, layout::index_contexts(id.keyspace));
        }
    }
}

/// If a row is internal or its partition key lacks the prefix, returns the next storage key at which indexed rows can start.
fn next_covered_key(row: &Row, prefix: &[u8]) -> Option<Bytes> {
    if prefix.is_empty() {
        return row.is_internal().then(|| row.shard().internal_rows_end());
    }
    let (shard, key) = (row.shard(), row.as_bytes());
    let start = key_prefix(shard, prefix);
    if key.starts_with(&start) {
        return None;
    }
    // No row has the highest shard number.
    let following = ShardId {
        index: shard.index + 1,
        ..shard
    };
    Some(if *key < start {
        start
    } else {
        key_prefix(following, prefix)
    })
}
