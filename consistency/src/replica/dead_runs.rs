//! Remembers ranges without a live row, so that a scan need not read their tombstones again. Decision 0062 gives the argument.
//!
//! A row is *dead* if it is deleted or has expired. A *run* is a range of storage keys whose rows are all dead. Scans find the runs, and
//! every write of a row removes the row's key from its run. The runs are only in memory, and any of them may be discarded.
//!
//! Index queries find runs of the entries of dead rows in the same way. A write of a row also removes its entries from their runs.

mod spans;

use bytes::Bytes;

use self::spans::{Span, Spans};
use super::Replica;
use super::summaries::{StoredRows, SummaryAudit};
use crate::clock::Hlc;
use crate::key::{Order, Row};
use crate::record::Record;
use crate::session::Context;

/// Before it skips a run, a scan reads this fraction of the rows of the shortest run. It thus passes the small parts of a split run
/// without a seek.
const PROBED_FRACTION: usize = 8;

pub(crate) type Run = Span<DeadRows>;

/// A summary of the rows of a run. It may also cover rows that have left the run.
#[derive(Clone, Debug)]
pub(crate) struct DeadRows {
    /// Covers the context that a session gains by reading each row.
    pub(crate) context: Context,
    /// The time from which all rows are dead.
    since: Hlc,
    /// An upper bound of the number of rows.
    rows: usize,
}

impl DeadRows {
    fn merge(&mut self, other: &DeadRows) {
        self.context.join(&other.context);
        self.since = self.since.max(other.since);
        self.rows = self.rows.saturating_add(other.rows);
    }
}

/// The runs that a kind of scan may skip.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RunKind {
    /// For eventual and session scans.
    Local,
    /// For strong scans. The state of each row is also known to be chosen, unless the row is retired.
    Chosen,
}

#[derive(Debug, Default)]
pub(crate) struct DeadRuns([Spans<DeadRows>; 2]);

impl DeadRuns {
    pub(crate) fn clear(&mut self, kind: RunKind) {
        self.0[kind as usize] = Spans::default();
    }
}

/// The runs that one scan may skip.
#[derive(Clone, Copy)]
pub(crate) struct Skips<'a> {
    runs: &'a Spans<DeadRows>,
    /// The time at which the scan evaluates expiry.
    at: Hlc,
    probed_rows: usize,
}

impl<'a> Skips<'a> {
    /// The run to skip at a key that follows `dead_rows` dead rows.
    pub(crate) fn run_at(self, key: &[u8], dead_rows: usize) -> Option<&'a Run> {
        if dead_rows < self.probed_rows {
            return None;
        }
        self.run_of_entry(key)
    }

    /// The run to skip at an index entry. Each entry costs the lookup of its row, so even a short run is worth a seek.
    pub(crate) fn run_of_entry(self, key: &[u8]) -> Option<&'a Run> {
        self.runs.get(key).filter(|it| it.value.since <= self.at)
    }
}

/// Finds the runs in the rows that a scan passes. The scan must report every row, in order.
#[derive(Debug, Default)]
pub(crate) struct RunFinder {
    runs: Vec<Run>,
    /// Whether the last run reaches the scan's position.
    is_open: bool,
}

impl RunFinder {
    /// Adds a skipped run or a dead row. `None` stands for a row that ends a run.
    pub(crate) fn pass(&mut self, passed: Option<&Run>) {
        match (passed, self.runs.last_mut()) {
            (Some(passed), Some(last)) if self.is_open => {
                last.widen(&passed.keys);
                last.value.merge(&passed.value);
            }
            _ => self.runs.extend(passed.cloned()),
        }
        self.is_open = passed.is_some();
    }

    /// Covers the contexts of all rows in the runs.
    pub(crate) fn context(&self) -> Context {
        let mut context = Context::new();
        for run in &self.runs {
            context.join(&run.value.context);
        }
        context
    }
}

impl Replica {
    /// The run that consists of one row, if the row is dead at the time `at`.
    pub(crate) fn run_of(&self, row: &Row, record: &Record, at: Hlc) -> Option<Run> {
        if record.state.is_found(at) {
            return None;
        }
        let mut context = self.context_of(record);
        self.add_expiry_to_token(&mut context, Some(&record.state), at);
        let since = match record.state.is_expired(at) {
            true => record.state.expires_at(),
            false => Hlc::ZERO,
        };
        let key: &Bytes = row.as_bytes();
        Some(Span {
            keys: key.clone()..Order::Descending.position_of(key),
            value: DeadRows {
                context,
                since,
                rows: 1,
            },
        })
    }

    pub(crate) fn skips(&self, kind: RunKind, at: Hlc) -> Skips<'_> {
        Skips {
            runs: &self.dead_runs.0[kind as usize],
            at,
            probed_rows: self.batches.dead_run_rows / PROBED_FRACTION,
        }
    }

    /// Remembers the long runs of a scan. No row may have been written since that scan.
    pub(crate) fn remember_runs(&mut self, kind: RunKind, found: RunFinder) {
        let bytes_max = self.batches.dead_run_bytes;
        for run in found.runs {
            if run.value.rows >= self.batches.dead_run_rows {
                self.dead_runs.0[kind as usize].insert(run, bytes_max, DeadRows::merge);
            }
        }
    }

    /// Removes the key of a written row, or of one of its entries, from its runs. `record` is the row, if the caller has it. Removing a
    /// stored row or an entry needs no such call.
    pub(super) fn split_runs(&mut self, key: &[u8], record: Option<&Record>) {
        let bytes_max = self.batches.dead_run_bytes;
        for runs in &mut self.dead_runs.0 {
            let Some(run) = runs.get(key) else {
                continue;
            };
            // Tombstone collection retires every row of a run, and must not break it into pieces.
            if let Some(record) =
                record.filter(|it| it.retired && !it.state.is_found(run.value.since))
            {
                let mut run = run.clone();
                run.value.context.join(&record.context());
                runs.insert(run, bytes_max, |_, _| {});
            } else {
                runs.split(key, bytes_max);
            }
        }
    }

    /// Requires that skipping a run has the same result as reading its rows.
    pub(super) fn audit_dead_runs(&self, stored: &StoredRows, audit: &mut SummaryAudit) {
        for kind in [RunKind::Local, RunKind::Chosen] {
            let runs = &self.dead_runs.0[kind as usize];
            if runs.is_empty() {
                continue;
            }
            for (row, record) in &stored.records {
                if row.is_internal() || (kind == RunKind::Chosen && record.retired) {
                    continue;
                }
                let entries = self.indexes.queried_entries(row, record);
                let keys = entries.iter().chain([row.as_bytes()]);
                for run in keys.filter_map(|it| runs.get(it)) {
                    let context = record.context();
                    let is_covered = context.iter().all(|it| it.1 <= run.value.context.get(it.0));
                    let accepted = stored.accepted.get(row);
                    let is_unchosen = kind == RunKind::Chosen
                        && accepted.is_some_and(|it| {
                            it.ballot == record.chosen && it.value.lacks(&record.state)
                        })
                        && !record.is_chosen_write();
                    let holds =
                        !record.state.is_found(run.value.since) && is_covered && !is_unchosen;
                    audit.require("dead runs", holds, || {
                        format!("the {kind:?} run {run:?} contains {row:?} with {record:?}")
                    });
                }
            }
        }
    }
}
