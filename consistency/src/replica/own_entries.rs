//! The entries that this node has logged in one shard, but that its region has not committed yet.
//!
//! An entry is *committed* once a majority of the shard's replicas in this region has stored it. A node can have several logs in a shard,
//! each identified by an `Origin`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::key::Row;
use crate::record::{Change, Entry};
use crate::value::State;
use crate::version::{Origin, Seq};

use super::summaries::SummaryAudit;

/// An entry of one of this node's logs.
#[derive(Clone, Debug)]
pub(crate) struct OwnEntry {
    pub(crate) seq: Seq,
    pub(crate) entry: Entry,
    /// The encoding of `entry`, which is stored and sent to every replica.
    pub(crate) record: Bytes,
}

/// The log and number of an entry.
type EntryName = (Origin, Seq);

/// Identifies one change: the entry that contains it, and its index in that entry's list of changes.
type ChangeName = (EntryName, usize);

/// The uncommitted entries of one shard. Each log grows at its end, and loses entries only at its start.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnEntries {
    entries: BTreeMap<EntryName, OwnEntry>,
    /// The changes of each counter and quota, oldest first. A change is omitted if a later change in the same log includes it, so
    /// the list of a frequently incremented counter stays short.
    totals: BTreeMap<Row, Vec<ChangeName>>,
}

fn has_totals(change: &Change) -> bool {
    matches!(change.state, State::Counter(_) | State::Quota(_))
}

fn change_at(entries: &BTreeMap<EntryName, OwnEntry>, name: ChangeName) -> Option<&Change> {
    entries.get(&name.0)?.entry.changes.get(name.1)
}

impl OwnEntries {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends an entry to a log.
    pub(crate) fn push(&mut self, origin: Origin, own: OwnEntry) {
        let name = (origin, own.seq);
        let changes = own.entry.changes.iter().enumerate();
        for (position, change) in changes.filter(|(_, it)| has_totals(it)) {
            let is_included = |earlier: &Change| !earlier.state.beyond(Some(&change.state));
            let listed = self.totals.entry(change.row.clone()).or_default();
            listed.retain(|earlier| {
                let ((log, _), _) = *earlier;
                log != origin || !change_at(&self.entries, *earlier).is_some_and(is_included)
            });
            listed.push((name, position));
        }
        self.entries.insert(name, own);
    }

    /// The oldest entry of a log.
    pub(crate) fn first(&self, origin: Origin) -> Option<&OwnEntry> {
        let mut entries = self.entries.range((origin, 0)..=(origin, Seq::MAX));
        entries.next().map(|(_, own)| own)
    }

    /// Removes the oldest entry of a log, if its number is at most `upto`.
    pub(crate) fn pop_first(&mut self, origin: Origin, upto: Seq) -> Option<OwnEntry> {
        let name = (origin, self.first(origin).filter(|it| it.seq <= upto)?.seq);
        let own = self.entries.remove(&name)?;
        for change in own.entry.changes.iter().filter(|it| has_totals(it)) {
            if let Some(listed) = self.totals.get_mut(&change.row) {
                listed.retain(|(entry, _)| *entry != name);
                if listed.is_empty() {
                    self.totals.remove(&change.row);
                }
            }
        }
        Some(own)
    }

    /// The entries in a range, with their numbers.
    pub(crate) fn range(
        &self,
        names: RangeInclusive<EntryName>,
    ) -> impl Iterator<Item = (Seq, &Entry)> {
        self.entries.range(names).map(|(_, it)| (it.seq, &it.entry))
    }

    /// All entries, each with its log.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Origin, &OwnEntry)> {
        self.entries.iter().map(|(name, own)| (name.0, own))
    }

    /// Checks that the listed changes of each counter and quota exist, and include all of its uncommitted changes.
    pub(crate) fn audit_totals(&self, audit: &mut SummaryAudit) {
        const NAME: &str = "uncommitted totals";
        for (row, listed) in &self.totals {
            audit.compare(NAME, row, listed.len(), self.totals_of(row).count());
        }
        let changes = self.entries.values().flat_map(|it| &it.entry.changes);
        for change in changes.filter(|it| has_totals(it)) {
            let mut listed = self.totals_of(&change.row);
            let is_included = listed.any(|it| !change.state.beyond(Some(&it.state)));
            audit.require(NAME, is_included, || {
                format!("no listed change includes {change:?}")
            });
        }
    }

    /// The encodings of the entries in a range.
    pub(crate) fn records(&self, names: RangeInclusive<EntryName>) -> impl Iterator<Item = &Bytes> {
        self.entries.range(names).map(|(_, it)| &it.record)
    }

    /// The uncommitted changes to a counter or a quota, without those that a later change includes.
    pub(crate) fn totals_of<'a>(&'a self, row: &Row) -> impl Iterator<Item = &'a Change> + use<'a> {
        let listed = self.totals.get(row).into_iter().flatten();
        listed.filter_map(move |name| change_at(&self.entries, *name))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::clock::Hlc;
    use crate::key::{KeyspaceId, NodeId};
    use crate::session::Context;
    use crate::value::{Actor, Counter};
    use crate::version::Ballot;

    fn origin(incarnation: u32) -> Origin {
        let node = NodeId(0);
        Origin { node, incarnation }
    }

    fn row(key: u8) -> Row {
        Row::new(KeyspaceId(0), 1, &[key], b"", None).unwrap()
    }

    fn counted(seq: Seq, key: u8, totals: (u64, u64)) -> OwnEntry {
        let change = Change {
            row: row(key),
            state: State::Counter(Counter::of(Actor::Strong, totals)),
            chosen: Ballot::ZERO,
        };
        let entry = Entry {
            hlc: Hlc(seq),
            deps: Context::new(),
            request: None,
            changes: vec![change],
            extension: Bytes::new(),
        };
        let record = Bytes::new();
        OwnEntry { seq, entry, record }
    }

    fn merged<'a>(changes: impl Iterator<Item = &'a Change>) -> State {
        let mut state = State::Counter(Counter::default());
        for change in changes {
            state.merge(&change.state);
        }
        state
    }

    #[test]
    fn own_entries_list_one_change_for_a_series_of_increments() {
        let mut entries = OwnEntries::default();
        for seq in 1..=100 {
            entries.push(origin(1), counted(seq, (seq % 2) as u8, (seq, 0)));
        }
        assert_eq!(entries.totals_of(&row(1)).count(), 1);
        while entries.pop_first(origin(1), 100).is_some() {}
        assert!(entries.is_empty() && entries.totals.is_empty());
    }

    proptest! {
        #[test]
        fn own_entries_totals_equal_the_merge_of_all_uncommitted_changes(
            steps in proptest::collection::vec((1_u32..3, 0_u8..3, (0_u64..5, 0_u64..5)), 0..40),
        ) {
            let mut entries = OwnEntries::default();
            for (seq, (incarnation, key, totals)) in (1_u64..).zip(steps) {
                match key {
                    0 => drop(entries.pop_first(origin(incarnation), seq)),
                    _ => entries.push(origin(incarnation), counted(seq, key, totals)),
                }
                let row = row(1);
                let all = entries.entries.values().flat_map(|it| &it.entry.changes);
                let listed = entries.totals_of(&row);
                prop_assert_eq!(merged(listed), merged(all.filter(|it| it.row == row)));
            }
        }
    }
}
