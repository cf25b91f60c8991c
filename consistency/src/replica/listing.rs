//! Lists the stored rows of one page of an index query or of a scan.
//!
//! A row's *position* determines its place in the page. In a scan, the position is the row's storage key. `listing/entries.rs` has
//! the listing of an index query.

mod entries;

use std::ops::ControlFlow;

use bytes::Bytes;

use super::Replica;
use super::dead_runs::{Run, Skips};
use super::replies::found;
use super::step::{Step, damaged};
use crate::clock::Hlc;
use crate::codec::{Encode, shared_copy};
use crate::index::{IndexQuery, IndexedRow};
use crate::key::{Row, ShardId, skip_internal_rows};
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::request::{Found, Scan, ScannedRow};
use crate::session::Context;
use crate::value::State;

/// All stored rows before the position `next`, in order. It includes deleted and expired rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct Listing {
    pub(crate) rows: Vec<ListedRow>,
    /// The skipped runs and the retired rows of a scan, each with the number of listed rows before it.
    pub(crate) unlisted: Vec<(usize, Run)>,
    /// `None` at the end of the range.
    pub(crate) next: Option<Bytes>,
}

#[derive(Clone, Debug)]
pub(crate) struct ListedRow {
    pub(crate) position: Bytes,
    pub(crate) row: Row,
    pub(crate) record: Record,
}

/// The next part of a scan's range.
#[allow(clippy::large_enum_variant, reason = "it is only passed to a visitor")]
pub(crate) enum Visited<'a> {
    Row(Row, Record),
    /// Deleted and expired rows that the scan does not read.
    Run(&'a Run),
}

impl Replica {
    /// Lists rows until the scan's limit or about `bytes_max` bytes. Rows that have expired by `at` do not count against the limit.
    pub(crate) fn list_scan(
        &self,
        step: &Step<'_>,
        scan: &Scan,
        bytes_max: usize,
        at: Hlc,
        skips: Option<Skips<'_>>,
    ) -> Result<Listing, Damaged> {
        let (mut rows, mut unlisted) = (Vec::new(), Vec::new());
        let visit = |visited: Visited<'_>| match visited {
            Visited::Run(run) => {
                unlisted.push((rows.len(), run.clone()));
                false
            }
            Visited::Row(row, record) if record.retired => {
                unlisted.extend(self.run_of(&row, &record, at).map(|it| (rows.len(), it)));
                false
            }
            Visited::Row(row, record) => {
                let (position, is_shown) = (row.as_bytes().clone(), record.state.is_found(at));
                rows.push(ListedRow {
                    position,
                    row,
                    record,
                });
                is_shown
            }
        };
        let unvisited = visit_page(
            step,
            scan,
            self.batches.listed_rows,
            bytes_max,
            skips,
            visit,
        )?;
        let next = unvisited.map(|key| scan.order.position_of(&key));
        Ok(Listing {
            rows,
            unlisted,
            next,
        })
    }

    /// The row as a page shows it at the time `at`. Adds it to `seen`, even if the page omits it.
    pub(crate) fn show_listed(
        &self,
        listed: ListedRow,
        at: Hlc,
        seen: &mut Context,
    ) -> Option<IndexedRow> {
        let ListedRow {
            position,
            row,
            record,
        } = listed;
        seen.join(&self.context_of(&record));
        self.add_expiry_to_token(seen, Some(&record.state), at);
        let row = shown_row(row, &record.state, at)?;
        Some(IndexedRow { position, row })
    }

    /// A context that covers the rows that have left the part of an index query before the position `next`.
    pub(crate) fn removals_before(&self, query: &IndexQuery, next: Option<&Bytes>) -> Context {
        let Some(stored) = self.indexes.get(query.index) else {
            return Context::new();
        };
        let positions = query.selection.range.passed(query.order, next);
        self.removals_in(
            query.index.keyspace,
            &stored.entries_at(&query.selection.matched, &positions),
        )
    }
}

/// Passes the stored rows of a scan's page to `visit`, which returns whether the row counts against the scan's limit. Returns the key at
/// which the next page starts, or `None` at the end of the range.
///
/// The number of visited rows is also limited, because most of them may be tombstones, and a long scan delays all other requests. A
/// skipped run counts as one row.
pub(crate) fn visit_page(
    step: &Step<'_>,
    scan: &Scan,
    visited_max: usize,
    bytes_max: usize,
    skips: Option<Skips<'_>>,
    mut visit: impl FnMut(Visited<'_>) -> bool,
) -> Result<Option<Bytes>, Damaged> {
    // Start after the internal rows, which can outnumber the other rows.
    let mut from = scan
        .range
        .start()
        .clone()
        .max(scan.shard().internal_rows_end());
    // An ascending range may extend beyond its shard, but must not reach the index entries that follow the last shard.
    let to = Bytes::copy_from_slice(&ShardId::index_entries(scan.keyspace).prefix());
    let mut to = scan.range.end().clone().min(to);
    let mut dead_rows = 0;
    let (mut shown, mut visited, mut bytes, mut result) = (0, 0, 0, Ok(None));
    loop {
        let (mut seek_to, mut skipped) = (None, None::<&Run>);
        step.scan_ordered(Family::Data, &from, &to, scan.order, &mut |key, value| {
            // A range that extends beyond its shard meets the internal rows of each further shard.
            let after_internal = skip_internal_rows(key).filter(|_| !scan.order.is_descending());
            if shown >= scan.limit || visited >= visited_max || bytes >= bytes_max {
                let next = after_internal.unwrap_or_else(|| Bytes::copy_from_slice(key));
                result = Ok(Some(next));
                return ControlFlow::Break(());
            }
            (visited, bytes) = (visited + 1, bytes + key.len() + value.len());
            if after_internal.is_some() {
                seek_to = after_internal;
                return ControlFlow::Break(());
            }
            skipped = skips.and_then(|it| it.run_at(key, dead_rows));
            if skipped.is_some() {
                return ControlFlow::Break(());
            }
            let Ok((row, record)) = decode_row(key, &value).map_err(|it| result = Err(it)) else {
                return ControlFlow::Break(());
            };
            let is_shown = !row.is_internal() && visit(Visited::Row(row, record));
            shown += usize::from(is_shown);
            dead_rows = if is_shown { 0 } else { dead_rows + 1 };
            ControlFlow::Continue(())
        })?;
        if let Some(run) = skipped {
            step.depend_on(Family::Data, &run.keys.start, &run.keys.end);
            visit(Visited::Run(run));
        }
        match (skipped, seek_to) {
            (Some(run), _) if scan.order.is_descending() => to = run.keys.start.clone(),
            (Some(run), _) => from = run.keys.end.clone(),
            (None, Some(next)) => from = next,
            (None, None) => return result,
        }
    }
}

/// Decodes a row's storage key and its record.
pub(crate) fn decode_row(key: &[u8], value: &Bytes) -> Result<(Row, Record), Damaged> {
    let key = shared_copy(key);
    let record = Record::from_record(value).map_err(|error| Damaged {
        key: key.clone(),
        ..damaged(Family::Data, &error)
    })?;
    let row = Row::from_bytes(key.clone()).ok_or_else(|| Damaged {
        family: Family::Data,
        key,
        what: "the stored key is not a valid row key".into(),
    })?;
    Ok((row, record))
}

/// The row as a page shows it at the time `at`, or `None` if a page omits it.
pub(crate) fn shown_row(row: Row, state: &State, at: Hlc) -> Option<ScannedRow> {
    let found = listed_value(Some(state), at);
    (found != Found::Nothing).then(|| ScannedRow {
        row,
        found,
        etag: state.etag_of_read(at),
        expires_at: state.expires_at(),
    })
}

/// The value that a page shows at the time `at`.
pub(crate) fn listed_value(state: Option<&State>, at: Hlc) -> Found {
    found(state.filter(|it| !it.is_expired(at))).unwrap_or(Found::Nothing)
}
