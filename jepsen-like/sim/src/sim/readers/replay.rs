//! Replays a backup, and compares the result with the database (R15).
//!
//! The replay may show a write that the cluster has discarded, if the write lost to a delete that was older by at least half of the
//! retention of tombstones (`docs/reference/backup.md`). Rows with such a write are skipped. A write that was made after the tombstone's
//! collection has not lost to it, so the replay must show that write.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::changes::{Cursor, LoggedChange, RowState};
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::Row;
use hansa_consistency::record::Record;
use hansa_consistency::replica::Resolved;
use hansa_consistency::value::State;

use super::backups::{Saved, SavedRows};
use super::facts::Facts;
use crate::sim::node::Node;

/// Describes a row whose replay differs from a node's row. The backup must have read up to the node's `resolved` timestamps.
pub(super) fn difference(
    backup: &SavedRows,
    node: &Node,
    resolved: &Resolved,
    facts: &Facts,
) -> Option<String> {
    let records = node.disk.records().into_iter();
    let records: BTreeMap<Row, Record> = records
        .filter_map(|(key, it)| Some((Row::from_bytes(key)?, it)))
        .filter(|it| it.0.shard().keyspace == resolved.keyspace && !it.0.is_internal())
        .collect();
    let (present, concurrent_ms) = (
        Cursor::now(resolved),
        node.retention.deleted.as_millis() as u64 / 2,
    );
    let rows: BTreeSet<&Row> = records.keys().chain(backup.keys()).collect();
    for row in rows {
        let saved: &[Saved] = backup.get(row).map(Vec::as_slice).unwrap_or_default();
        let record = records.get(row);
        // Background work still writes, for example to spread a quota. Only one side may have such an entry yet.
        let is_changing = record.is_some_and(|it| !present.has_told(&it.touched))
            || saved
                .iter()
                .any(|it| it.entry > resolved.times.get(it.region));
        let replay = Replay::of(row, saved, concurrent_ms, facts);
        if let Some(change) = replay.hidden.as_ref().filter(|_| !replay.has_late_loser) {
            return Some(format!(
                "R15: a collected tombstone hides {change:?} in the replay; the backup has {saved:?}"
            ));
        }
        let replayed = replay.state.as_ref().map(RowState::state);
        let stored = record.map(|it| &it.state);
        if shown(replayed) != shown(stored) && !is_changing && !replay.has_late_loser {
            return Some(format!(
                "R15: the replay of {row:?} is {replayed:?}, but node {} has {stored:?}; the backup has {saved:?}",
                node.id.0
            ));
        }
    }
    None
}

/// The digest of a row, or `None` if the row is absent or deleted.
fn shown(state: Option<&State>) -> Option<u128> {
    state.filter(|it| is_live(it)).map(State::digest)
}

fn is_live(state: &State) -> bool {
    state.is_found(Hlc(u64::MAX))
}

/// The result of replaying one row.
struct Replay {
    state: Option<RowState>,
    /// Whether a change has lost to a delete that was too old to count as concurrent.
    has_late_loser: bool,
    /// A write to a register that followed the collection of a tombstone, but did not replace that tombstone.
    hidden: Option<LoggedChange>,
}

impl Replay {
    fn of(row: &Row, saved: &[Saved], concurrent_ms: u64, facts: &Facts) -> Replay {
        let mut changes: Vec<&LoggedChange> = saved.iter().map(|it| &it.change).collect();
        changes.sort_by_key(|it| it.logged);
        let mut state = changes.first().copied().map(RowState::from_change);
        let mut tombstones: Vec<(State, Hlc)> = Vec::new();
        let (mut has_late_loser, mut hidden) = (false, None);
        for change in changes {
            has_late_loser |= tombstones.iter().any(|(tombstone, at)| {
                at.ms() + concurrent_ms <= change.logged.ms()
                    && has_lost(row, &change.state, tombstone, facts)
            });
            // The first change is applied twice, which has no effect.
            if let Some(state) = &mut state {
                state.apply(change);
                if !is_live(state.state()) {
                    let stamps = state.state().stamp().zip(change.state.stamp());
                    let is_hidden = stamps.is_some_and(|(delete, write)| {
                        write < delete && facts.was_collected_between(row, delete, write)
                    });
                    if is_hidden && is_live(&change.state) {
                        hidden = Some(change.clone());
                    }
                    tombstones.push((state.state().clone(), change.logged));
                }
            }
        }
        Replay {
            state,
            has_late_loser,
            hidden,
        }
    }
}

/// Whether a tombstone has canceled a change in the database.
fn has_lost(row: &Row, change: &State, tombstone: &State, facts: &Facts) -> bool {
    match (change, change.stamp().zip(tombstone.stamp())) {
        (_, Some((write, delete))) => {
            write < delete && !facts.was_collected_between(row, delete, write)
        }
        // The digest of an element covers only its live adds.
        (State::Element(_), _) => {
            let mut merged = change.clone();
            merged.merge(tombstone);
            merged.digest() != change.digest()
        }
        _ => false,
    }
}
