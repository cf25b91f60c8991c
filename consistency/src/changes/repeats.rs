//! Keeps a change stream from reporting a version of a row twice if the version appears in several replication logs.
//!
//! A strong write is logged in each region that returned it to a client. An eventual write is logged again if a strong operation merges it
//! into the row's strong value. A transaction's write is logged by each node that publishes it, and again when its lock is removed.
//! The stream reports such a version at the first of these entries that the cursor passes.
//!
//! To detect a repeat, the reader searches the logs up to the cursor, so the result is the same on every replica. It is not enough that the
//! version's own timestamp is below the cursor: its original entry may have been discarded because it was never committed, or lost with a
//! disk. If the retained logs are too short to decide, the version is reported again.

use std::collections::BTreeMap;

use super::chosen::{Version, chosen, supersedes};
use super::{ChangeReader, ChangesError};
use crate::clock::Hlc;
use crate::key::{Row, ShardId};
use crate::mutants::Mutant;
use crate::record::{Change, Entry};
use crate::version::Stamp;

/// The possibly repeated versions of each row of one shard, each with its index in `ChangeReader::changes`.
type RowVersions = BTreeMap<Row, Vec<(Version, usize)>>;

impl ChangeReader<'_> {
    /// Whether an entry at or below the cursor may contain this version. Such an entry cannot be older than the version, because a node
    /// advances its clock past a value's timestamp before it logs the value.
    pub(super) fn may_be_repeat(&self, version: &Stamp) -> bool {
        let newest = self.from.times.newest();
        if self.resolved.rules.broken(Mutant::EqualClockIsNews) {
            return version.hlc < newest;
        }
        version.hlc <= newest
    }

    /// Whether reporting `version` would be a repeat for a reader that has already received this change of `entry`.
    fn makes_repeat(&self, change: &Change, entry: &Entry, version: &Version) -> bool {
        let rules = self.resolved.rules;
        match self.resolved.is_strong {
            true => chosen(change, entry, rules)
                .is_some_and(|it| supersedes(it, entry.hlc, version, rules)),
            false => {
                change.state.stamp() == Some(&version.0) && change.state.expires_at() >= version.1
            }
        }
    }

    /// Removes the possible repeats that already appear in entries up to the cursor.
    pub(super) fn remove_repeats(&mut self) -> Result<(), ChangesError> {
        let mut shards: BTreeMap<ShardId, RowVersions> = BTreeMap::new();
        for (place, stamp) in std::mem::take(&mut self.possible_repeats) {
            let change = &self.changes[place];
            // A later expiry is new to the reader only while the row has the version.
            let expiry = match change.current {
                true => change.expires_at,
                false => Hlc::ZERO,
            };
            let row = change.row.clone();
            let versions = shards.entry(row.shard()).or_default();
            versions
                .entry(row)
                .or_default()
                .push(((stamp, expiry), place));
        }
        if shards.is_empty() {
            return Ok(());
        }
        let mut is_repeat = vec![false; self.changes.len()];
        for mut log in self.logs() {
            let Some(versions) = shards.get_mut(&log.shard) else {
                continue;
            };
            let reported = log.time_in(&self.from.times);
            let oldest = versions.values().flatten().map(|((it, _), _)| it.hlc).min();
            let Some(oldest) = oldest.filter(|it| *it <= reported.min(log.end.1)) else {
                continue;
            };
            log.enter(self.store, Hlc(oldest.0.saturating_sub(1)))?;
            while !versions.is_empty() && log.peek(self.store)?.is_some_and(|it| it <= reported) {
                let Some((entry, _)) = log.take() else {
                    break;
                };
                for change in &entry.changes {
                    let Some(of_row) = versions.get_mut(&change.row) else {
                        continue;
                    };
                    let repeats =
                        of_row.extract_if(.., |it| self.makes_repeat(change, &entry, &it.0));
                    repeats.for_each(|(_, place)| is_repeat[place] = true);
                    if of_row.is_empty() {
                        versions.remove(&change.row);
                    }
                }
            }
        }
        let mut is_repeat = is_repeat.into_iter();
        self.changes.retain(|_| is_repeat.next() == Some(false));
        Ok(())
    }
}
