//! Lists the rows of one page of an index query.
//!
//! An expired row keeps its entries until it is collected. Such entries do not count against the query's limit, and they form runs like the
//! rows of a scan (`dead_runs.rs`).

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::{ListedRow, Listing};
use crate::clock::Hlc;
use crate::index::{IndexQuery, StoredIndex};
use crate::key::{Order, Row};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::replica::Replica;
use crate::replica::dead_runs::{Run, RunFinder, Skips};
use crate::replica::step::Step;

struct Entry<'a> {
    key: Bytes,
    /// The run to skip at this entry.
    run: Option<&'a Run>,
    row: Option<Row>,
    /// Whether the row is in one of the query's shards.
    is_wanted: bool,
}

impl Entry<'_> {
    /// The range that has only this entry's key.
    fn keys(&self) -> Range<Bytes> {
        self.key.clone()..Order::Descending.position_of(&self.key)
    }
}

/// The work that a page has taken so far.
#[derive(Default)]
struct Progress {
    /// The entries that count against the query's limit.
    counted: usize,
    /// All entries, and the bytes of their keys. A skipped run counts as one entry.
    visited: usize,
    key_bytes: usize,
    row_bytes: usize,
    absent_rows: usize,
    dead_rows: usize,
    /// Whether the last stored row was dead.
    follows_dead_row: bool,
}

impl Replica {
    /// Lists the rows of the query's shards, and returns the runs of the omitted entries. A row that is dead at the time `at` is omitted if
    /// `may_omit` allows that. The values are not parsed, so the result needs [`Replica::drop_false_entries`].
    pub(crate) fn list_entries(
        &self,
        step: &Step<'_>,
        query: &IndexQuery,
        bytes_max: usize,
        at: Hlc,
        skips: Option<Skips<'_>>,
        may_omit: impl Fn(&Row, &Record) -> Result<bool, Damaged>,
    ) -> Result<(Listing, RunFinder), Damaged> {
        let (mut listing, mut runs) = (Listing::default(), RunFinder::default());
        let Some(stored) = self.indexes.get(query.index) else {
            return Ok((listing, runs));
        };
        let mut shards = query.shards.clone();
        shards.sort_unstable();
        let is_wanted = |row: &Row| match self.rules.broken(Mutant::IndexAssignmentIgnored) {
            true => self.shards.contains_key(&row.shard()),
            false => shards.binary_search(&row.shard()).is_ok(),
        };
        let range = stored.entries_at(&query.selection.matched, &query.selection.range);
        let (mut from, mut to) = (range.start().clone(), range.end().clone());
        let (mut done, mut has_more) = (Progress::default(), true);
        // A scan's visitor cannot read rows, so the entries are read in batches, which grow with the number of dead rows.
        while has_more && from < to {
            let mut left = query.limit.saturating_sub(done.counted).max(done.dead_rows);
            let (mut batch, mut bytes) = (Vec::new(), done.key_bytes);
            has_more = false;
            step.scan_ordered(Family::Data, &from, &to, query.order, &mut |key, _| {
                let run = skips.and_then(|it| it.run_of_entry(key));
                let row = stored.row_of(key);
                let entry = Entry {
                    key: Bytes::copy_from_slice(key),
                    run,
                    is_wanted: row.as_ref().is_some_and(is_wanted),
                    row,
                };
                has_more = run.is_some()
                    || left == 0
                    || done.visited + batch.len() >= self.batches.listed_rows
                    || bytes >= bytes_max;
                left = left.saturating_sub(usize::from(entry.is_wanted));
                bytes += key.len();
                batch.push(entry);
                match has_more {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                }
            })?;
            for entry in batch {
                let position = StoredIndex::position_of(&entry.key);
                if done.counted >= query.limit
                    || done.visited >= self.batches.listed_rows
                    || done.key_bytes.max(done.row_bytes) >= bytes_max
                    || done.absent_rows >= self.batches.absent_rows
                {
                    listing.next = Some(query.order.position_of(position));
                    return Ok((listing, runs));
                }
                done.visited += 1;
                done.key_bytes += entry.key.len();
                let passed = match entry.run {
                    Some(run) => {
                        step.depend_on(Family::Data, &run.keys.start, &run.keys.end);
                        done.follows_dead_row = true;
                        Some(run.clone())
                    }
                    None => {
                        self.pass_entry(step, &entry, at, &may_omit, &mut done, &mut listing)?
                    }
                };
                runs.pass(passed.as_ref());
                let keys = passed.map_or_else(|| entry.keys(), |it| it.keys);
                match query.order {
                    Order::Ascending => from = keys.end,
                    Order::Descending => to = keys.start,
                }
            }
        }
        Ok((listing, runs))
    }

    /// Reads the row of an entry, and lists it or returns the entry as a run.
    fn pass_entry(
        &self,
        step: &Step<'_>,
        entry: &Entry<'_>,
        at: Hlc,
        may_omit: &impl Fn(&Row, &Record) -> Result<bool, Damaged>,
        done: &mut Progress,
        listing: &mut Listing,
    ) -> Result<Option<Run>, Damaged> {
        // A run also needs the rows of the other shards, because the next query may have those shards.
        let is_needed = entry.is_wanted || done.follows_dead_row;
        let Some(row) = entry.row.as_ref().filter(|_| is_needed) else {
            return Ok(None);
        };
        let record = match self.record(step, row) {
            Ok(Some(record)) => record,
            Err(damage) if entry.is_wanted => return Err(damage),
            Ok(None) | Err(_) => {
                // To a prediction, the rows that are not loaded yet are absent. It reads as many further rows as it has found dead.
                done.counted += usize::from(entry.is_wanted && done.absent_rows >= done.dead_rows);
                done.absent_rows += 1;
                return Ok(None);
            }
        };
        let position = StoredIndex::position_of(&entry.key);
        done.row_bytes += position.len() + record.state.size();
        let run = self.run_of(row, &record, at);
        done.follows_dead_row = run.is_some();
        done.dead_rows += usize::from(run.is_some());
        done.counted += usize::from(entry.is_wanted && run.is_none());
        if let Some(run) = run {
            match may_omit(row, &record) {
                Ok(true) => {
                    let keys = entry.keys();
                    return Ok(Some(Run { keys, ..run }));
                }
                Err(damage) if entry.is_wanted => return Err(damage),
                Ok(false) | Err(_) => {}
            }
        }
        if entry.is_wanted && !record.retired {
            listing.rows.push(ListedRow {
                position: Bytes::copy_from_slice(position),
                row: row.clone(),
                record,
            });
        }
        Ok(None)
    }

    /// Removes the rows of stale entries, and those of other `match` fields with the same hash.
    pub(crate) fn drop_false_entries(&self, query: &IndexQuery, listing: &mut Listing) {
        let index = self.indexes.get(query.index).map(|it| &it.index);
        listing.rows.retain(|listed| {
            let value = listed.record.state.bytes();
            let key = value.and_then(|it| index?.key_of(&listed.row, it));
            key.is_some_and(|it| {
                it.position == listed.position && it.matched == query.selection.matched
            })
        });
    }
}
