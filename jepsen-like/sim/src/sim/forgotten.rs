//! Adjusts the versions in a history after tombstone collection.
//!
//! The checkers assume that a register's versions only increase. After a tombstone is collected, however, the next
//! non-strong write finds no row and restarts at strong version 0. This module gives such a write the strong version of
//! the delete, which it would have had just before the collection. A write that was invoked before any replica
//! collected the tombstone is not changed.
//!
//! A replica that still has the tombstone gives its writes that strong version too. They win over every restarted write, whatever the
//! clocks show, so a restarted write with a later clock value also gets an earlier one.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::effect::{Effect, Note};
use hansa_consistency::key::Row;
use hansa_consistency::port::{Family, Reader, Write};
use hansa_consistency::record::Record as Stored;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Stamp, Tag};
use hansa_jepsen_check::history::{History, Record};

use super::clients::is_written_by;

/// The number of leading hexadecimal digits in a register's version that hold its strong version.
const STRONG_DIGITS: usize = 8;

/// Reduces the stamps of tombstones to their strong versions.
pub(super) fn strong_versions(tombstones: &[(Row, Stamp)]) -> Vec<(Row, u32)> {
    let versions = tombstones
        .iter()
        .map(|it| (it.0.clone(), it.1.strong_version));
    versions.collect()
}

/// Returns the registers whose tombstones a step collects, with their stamps. `disk` must not include the step's writes yet.
pub(super) fn stamps_collected_by(effects: &[Effect], disk: &dyn Reader) -> Vec<(Row, Stamp)> {
    if !effects
        .iter()
        .any(|it| matches!(it, Effect::Note(Note::DeletionForgotten)))
    {
        return Vec::new();
    }
    let writes = effects.iter().flat_map(|it| match it {
        Effect::Persist(writes) => &writes[..],
        _ => &[],
    });
    let register = |write: &Write| {
        // The key of an index entry is not a row.
        let row = Row::from_bytes(write.key.clone())?;
        let stored = Stored::from_record(&disk.get(Family::Data, &write.key).ok()??).ok()?;
        stored.state.stamp().map(|stamp| (row, *stamp))
    };
    let deletions = writes.filter(|it| it.family == Family::Data && it.value.is_none());
    deletions.filter_map(register).collect()
}

/// Returns the registers whose tombstones these writes store as retired, with their stamps.
pub(super) fn retired_by(writes: &[Write]) -> Vec<(Row, Stamp)> {
    let register = |write: &Write| {
        let row = Row::from_bytes(write.key.clone())?;
        let stored = Stored::from_record(write.value.as_ref()?).ok()?;
        let stamp = *stored.state.stamp()?;
        stored.retired.then_some((row, stamp))
    };
    let rows = writes.iter().filter(|it| it.family == Family::Data);
    rows.filter_map(register).collect()
}

/// Replaces a version everywhere in a history.
pub fn replace_version(history: &mut History, was: &str, is: &str) {
    for record in &mut history.records {
        let text = serde_json::to_string(record).unwrap_or_default();
        if text.contains(was)
            && let Ok(changed) = serde_json::from_str(&text.replace(was, is))
        {
            *record = changed;
        }
    }
}

fn etag(stamp: Stamp) -> String {
    format!("{:x}", State::register(stamp, None).etag())
}

/// For each row, the times at which a replica collected its tombstone, in nanoseconds of run time, and the tombstones' stamps.
#[derive(Debug, Default)]
pub struct Forgotten(BTreeMap<Row, Vec<(u64, Stamp)>>);

impl Forgotten {
    /// Records that a replica has collected the tombstones of these rows, which had these strong versions.
    pub fn note(&mut self, at_ns: u64, rows: Vec<(Row, u32)>) {
        for (row, strong_version) in rows {
            let lowest = Stamp {
                strong_version,
                hlc: Hlc(0),
                tag: Tag::Strong(Ballot::ZERO, 0),
            };
            self.note_stamps(at_ns, &[(row, lowest)]);
        }
    }

    pub(super) fn note_stamps(&mut self, at_ns: u64, tombstones: &[(Row, Stamp)]) {
        for (row, stamp) in tombstones {
            self.0.entry(row.clone()).or_default().push((at_ns, *stamp));
        }
    }

    fn collections(&self, row: &Row) -> impl Iterator<Item = &(u64, Stamp)> {
        self.0.get(row).into_iter().flatten()
    }

    /// Whether no version can have restarted.
    pub(super) fn is_empty(&self) -> bool {
        !self.0.keys().any(|it| self.was_collected_since(it, 0))
    }

    /// The etag of the row's tombstone, if it was recorded at or after a time.
    pub(super) fn etag_since(&self, row: &Row, since_ns: u64) -> Option<String> {
        let collected = self.collections(row).filter(|it| it.0 >= since_ns);
        collected.map(|it| it.1).max().map(etag)
    }

    /// Renumbers the restarted writes that have lost to an earlier write on top of the tombstone. It must run before the other
    /// writes are renumbered, which would make them win. Each version comes with the time of its first entry, in nanoseconds.
    pub(super) fn renumber_losers<'a>(
        &self,
        history: &mut History,
        logged: impl Iterator<Item = (&'a Row, &'a State, u64)>,
    ) {
        let logged = logged.filter(|it| self.0.contains_key(it.0));
        let writes: Vec<_> = logged
            .filter_map(|(row, state, at_ns)| Some((row, *state.stamp()?, at_ns)))
            .collect();
        let mut losers: BTreeMap<Stamp, BTreeSet<Stamp>> = BTreeMap::new();
        for (row, restarted, at_ns) in &writes {
            let collected = self.collections(row).filter(|it| it.0 <= *at_ns);
            let Some(tombstone) = collected.map(|it| it.1).max().filter(|it| it > restarted) else {
                continue;
            };
            let is_on_top =
                |it: &Stamp| it.strong_version == tombstone.strong_version && *it > tombstone;
            let of_row = writes.iter().filter(|it| it.0 == *row).map(|it| it.1);
            let winner = of_row.filter(is_on_top).min();
            if let Some(winner) = winner.filter(|it| it.hlc <= restarted.hlc) {
                losers.entry(winner).or_default().insert(*restarted);
            }
        }
        for (winner, stamps) in losers {
            for (distance, stamp) in (1..).zip(stamps.into_iter().rev()) {
                let below_winner = Stamp {
                    strong_version: winner.strong_version,
                    hlc: Hlc(winner.hlc.0 - distance),
                    ..stamp
                };
                replace_version(history, &etag(stamp), &etag(below_winner));
            }
        }
    }

    /// Renumbers, throughout the history, the acknowledged writes whose strong version restarted at 0.
    pub fn renumber(&self, history: &mut History) {
        if self.is_empty() {
            return;
        }
        let writes = history.records.iter().filter(|it| it.op.is_write());
        let versions = writes.filter_map(|it| Some((it, it.etag.as_ref()?)));
        let renumbered: Vec<_> = versions.filter_map(|it| self.renumbered(it)).collect();
        for (was, is) in renumbered {
            replace_version(history, &was, &is);
        }
    }

    /// Renumbers the remaining writes, whose versions only their log entries show. Each version comes with the time of its first entry,
    /// in nanoseconds.
    pub(super) fn renumber_logged<'a>(
        &self,
        history: &mut History,
        logged: impl Iterator<Item = (&'a Row, &'a State, u64)>,
    ) {
        for (row, state, at_ns) in logged {
            let was = format!("{:x}", state.etag());
            if let Some(is) = raised(&was, self.version(row, at_ns)) {
                replace_version(history, &was, &is);
            }
        }
    }

    /// Returns the highest strong version of a row's tombstones that were collected by `by_ns`, or 0 if there is none.
    #[must_use]
    pub fn version(&self, row: &Row, by_ns: u64) -> u32 {
        let before = self.collections(row).filter(|it| it.0 <= by_ns);
        before.map(|it| it.1.strong_version).max().unwrap_or(0)
    }

    /// Whether a replica has collected a tombstone of this row with a strong version above 0, at or after a time.
    pub(super) fn was_collected_since(&self, row: &Row, since_ns: u64) -> bool {
        self.collections(row)
            .any(|it| it.0 >= since_ns && it.1.strong_version > 0)
    }

    /// Returns the old and the new version of a write that must be renumbered.
    fn renumbered(&self, (write, etag): (&Record, &String)) -> Option<(String, String)> {
        let is_written = is_written_by(write);
        let rows = self.0.keys().filter(|it| is_written(it));
        let version = rows.map(|it| self.version(it, write.invoke_ns)).max()?;
        Some((etag.clone(), raised(etag, version)?))
    }
}

/// Gives the etag of a non-strong write this strong version, if its own is lower.
fn raised(etag: &str, version: u32) -> Option<String> {
    let (own, rest) = etag.split_at_checked(STRONG_DIGITS)?;
    // The byte after the clock value is 1 for a non-strong write.
    let is_eventual = rest.get(16..18) == Some("01");
    (is_eventual && u32::from_str_radix(own, 16).ok()? < version)
        .then(|| format!("{version:08x}{rest}"))
}
