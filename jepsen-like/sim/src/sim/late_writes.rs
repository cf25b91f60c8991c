//! Adjusts a history for the anomalies that an eviction allows.
//!
//! A write is *late* if only the evicted region had it when one of that region's nodes set its store aside. Late writes
//! were acknowledged, so the final state must include them. Only these exceptions apply:
//!
//! - Late writes are invisible until they are merged, and return without their causal dependencies. They, and earlier
//!   reads that may have shown them, are removed from their sessions. Staleness bounds do not cover them until the
//!   merge.
//! - They return row by row, as from a backup, so a page may temporarily show part of an atomic write.
//! - A register write returns with a different version, so the history is rewritten to use one version for it. Only a
//!   late write may rise above a collected tombstone in this way; for any other write, that would resurrect a deleted
//!   row.

use std::collections::BTreeMap;

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row};
use hansa_consistency::port::Write;
use hansa_consistency::record::{Change, Entry};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Stamp, Tag};
use hansa_jepsen_check::history::History;

use super::forgotten::{Forgotten, replace_version};
use super::loss::Losses;

/// A register write that was submitted for merging.
#[derive(Debug)]
struct RegisterWrite {
    /// `None` for a deletion.
    value: Option<Bytes>,
    /// The write's version when it was submitted.
    first: Stamp,
    /// The versions that it received later, each with its time in nanoseconds of run time.
    later: Vec<(Stamp, u64)>,
}

/// The tracker of late writes.
#[derive(Debug, Default)]
pub struct Late {
    /// The log entries that were set aside and that no other region had.
    pub entries: Losses,
    /// When each node finished merging its late rows, in nanoseconds of run time.
    merged: Vec<(NodeId, u64)>,
    registers: BTreeMap<Row, Vec<RegisterWrite>>,
}

impl Late {
    /// Records that a row of an outdated store was submitted for merging.
    pub fn handed_in(&mut self, row: &Row, state: &State) {
        let Some(stamp) = state.stamp() else { return };
        let writes = self.registers.entry(row.clone()).or_default();
        let is_same = |it: &RegisterWrite| {
            it.value.as_ref() == state.bytes() && (it.value.is_some() || it.first.hlc == stamp.hlc)
        };
        if !writes.iter().any(is_same) {
            writes.push(RegisterWrite {
                value: state.bytes().cloned(),
                first: *stamp,
                later: Vec::new(),
            });
        }
    }

    /// Records that a node has finished merging.
    pub fn merged(&mut self, node: NodeId, at_ns: u64) {
        self.merged.push((node, at_ns));
    }

    /// Records new log entries, which may assign a new version to a submitted write.
    pub fn logged(&mut self, at_ns: u64, writes: &[Write]) {
        let writes = writes.iter().filter(|_| !self.registers.is_empty());
        let entries = writes.filter_map(|it| Entry::from_record(it.value.as_ref()?).ok());
        let entries = entries.filter(|it| it.transaction().is_none());
        for entry in entries.collect::<Vec<_>>() {
            // A client's write has the same clock value as its entry, unlike a merged write.
            let is_merged = |it: &&Change| {
                let logged = entry.hlc_of(it);
                it.chosen == Ballot::ZERO && it.state.stamp().is_some_and(|it| it.hlc != logged)
            };
            for change in entry.changes.iter().filter(is_merged) {
                // Values are unique, so they identify a put. For a deletion, match the latest one that is not newer.
                let hlc = change.state.stamp().map(|it| it.hlc);
                let named = self.registers.get_mut(&change.row).into_iter().flatten();
                let named = named.filter(|it| {
                    it.value.as_ref() == change.state.bytes() && Some(it.first.hlc) <= hlc
                });
                if let Some(named) = named.max_by_key(|it| it.first.hlc)
                    && let Some(stamp) = change.state.stamp()
                    && *stamp != named.first
                    && named.later.iter().all(|it| it.0 != *stamp)
                {
                    named.later.push((*stamp, at_ns));
                }
            }
        }
    }

    /// Removes from a history the claims that an eviction voids. `losses` provides the contexts of the replies.
    pub fn excuse(&self, losses: &Losses, forgotten: &Forgotten, history: &mut History) {
        self.entries.excuse_absence(losses, &self.merged, history);
        // Maps an original version, which the rows of an atomic write share, to its replacement and all versions to
        // replace.
        let mut versions: BTreeMap<Stamp, (Stamp, Vec<Stamp>)> = BTreeMap::new();
        for (row, writes) in &self.registers {
            for RegisterWrite { first, later, .. } in writes {
                let is_late =
                    matches!(first.tag, Tag::Entry(dot) if self.entries.has(row.shard(), dot));
                let (given, all) = versions.entry(*first).or_insert((*first, vec![*first]));
                for (stamp, at_ns) in later.iter().filter(|it| is_late || it.0.hlc == first.hlc) {
                    all.push(*stamp);
                    if (stamp.strong_version, stamp.hlc) != (first.strong_version, first.hlc) {
                        let strong_version =
                            stamp.strong_version.max(forgotten.version(row, *at_ns));
                        *given = Stamp {
                            strong_version,
                            ..*stamp
                        }
                        .max(*given);
                    }
                }
            }
        }
        for (given, all) in versions.values() {
            for stamp in all.iter().filter(|it| *it != given) {
                replace_version(history, &text(stamp), &text(given));
            }
        }
    }
}

fn text(stamp: &Stamp) -> String {
    super::clients::etag(&State::etag_of(stamp, false)).unwrap_or_default()
}
