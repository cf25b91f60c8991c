//! All log entries of a run, as their writers stored them.
//!
//! A session can rely only on the entries that its token covers, because other replicas wait for nothing else. The entries therefore show
//! what a token is worth, without the timestamps that the core keeps in each row.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, RegionId, Row, ShardId};
use hansa_consistency::layout;
use hansa_consistency::port::Write;
use hansa_consistency::record::{Change, Entry};
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_consistency::version::Dot;

use crate::sim::disk::LostEntry;

/// Whether a token has reached every timestamp of another context, including the time of its latest expiry.
pub(super) fn covers(token: &Context, other: &Context) -> bool {
    token.covers(other) && token.newest() >= other.newest()
}

/// An entry that its writer has logged. It may never be synced or committed.
#[derive(Debug)]
pub(super) struct LoggedEntry {
    pub(super) shard: ShardId,
    pub(super) dot: Dot,
    /// The writer's region.
    pub(super) region: RegionId,
    pub(super) logged_us: u64,
    /// The key and the bytes that every replica stores.
    pub(super) stored: LostEntry,
    pub(super) entry: Entry,
}

impl LoggedEntry {
    pub(super) fn change_of(&self, row: &Row) -> Option<&Change> {
        self.entry.changes.iter().find(|it| it.row == *row)
    }

    /// Whether a token covers the entry and its dependencies.
    pub(super) fn is_covered_by(&self, token: &Context) -> bool {
        self.is_reached_by(token) && covers(token, &self.entry.deps)
    }

    fn is_reached_by(&self, token: &Context) -> bool {
        token.of_node(self.region, self.dot.origin.node) >= self.entry.hlc
    }
}

#[derive(Debug, Default)]
struct RowHistory {
    /// The entries that change the row, in the order in which they were logged.
    entries: Vec<Arc<LoggedEntry>>,
    /// For each writer, the merge of its changes up to each timestamp, in ascending order.
    merged: BTreeMap<(RegionId, NodeId), Vec<(Hlc, State)>>,
}

impl RowHistory {
    fn add(&mut self, logged: &Arc<LoggedEntry>, change: &State) {
        self.entries.push(logged.clone());
        let writer = (logged.region, logged.dot.origin.node);
        let states = self.merged.entry(writer).or_default();
        let position = states.partition_point(|it| it.0 <= logged.entry.hlc);
        let mut state = change.clone();
        if let Some(earlier) = states[..position].last() {
            state.merge(&earlier.1);
        }
        for later in &mut states[position..] {
            later.1.merge(change);
        }
        states.insert(position, (logged.entry.hlc, state));
    }
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    /// A position is not enough to identify an entry, because it is reused after a crash or a seal.
    known: BTreeSet<(ShardId, Dot, Hlc)>,
    shards: BTreeMap<ShardId, Vec<Arc<LoggedEntry>>>,
    rows: BTreeMap<Row, RowHistory>,
}

impl Entries {
    /// Notes a node's write to a log, if it adds a new entry to one of the node's own logs.
    pub(super) fn note(&mut self, node: NodeId, region: RegionId, write: &Write, now_us: u64) {
        let own = layout::entry_of(&write.key).filter(|it| it.1.node == node);
        let (Some((shard, origin, seq)), Some(record)) = (own, &write.value) else {
            return;
        };
        let dot = Dot { origin, seq };
        let entry = Entry::from_record(record).ok();
        let Some(entry) = entry.filter(|it| self.known.insert((shard, dot, it.hlc))) else {
            return;
        };
        let logged = Arc::new(LoggedEntry {
            shard,
            dot,
            region,
            logged_us: now_us,
            stored: LostEntry {
                key: write.key.clone(),
                record: record.clone(),
            },
            entry,
        });
        for change in &logged.entry.changes {
            let history = self.rows.entry(change.row.clone()).or_default();
            history.add(&logged, &change.state);
        }
        self.shards.entry(shard).or_default().push(logged);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &LoggedEntry> {
        self.shards.values().flatten().map(|it| &**it)
    }

    /// The entries of a shard that were logged at or after a time.
    pub(super) fn since(&self, shard: ShardId, since_us: u64) -> &[Arc<LoggedEntry>] {
        let Some(all) = self.shards.get(&shard) else {
            return &[];
        };
        &all[all.partition_point(|it| it.logged_us < since_us)..]
    }

    /// The entries that change a row, oldest first.
    pub(super) fn of_row(&self, row: &Row) -> &[Arc<LoggedEntry>] {
        match self.rows.get(row) {
            Some(history) => &history.entries,
            None => &[],
        }
    }

    /// The merge of a row's changes up to a token's timestamps.
    pub(super) fn covered_state(&self, row: &Row, token: &Context) -> Option<State> {
        let writers = self.rows.get(row)?.merged.iter();
        merge_all(writers.filter_map(|((region, node), states)| {
            let covered = states.partition_point(|it| it.0 <= token.of_node(*region, *node));
            states[..covered].last().map(|it| &it.1)
        }))
    }

    /// Whether the entries up to a token's timestamps contain every write in a state of a row.
    pub(super) fn contain(&self, row: &Row, state: &State, token: &Context) -> bool {
        if !state.beyond(self.covered_state(row, token).as_ref()) {
            return true;
        }
        // An entry that was never committed can have the same ID as a later write, and distort the merge. Repeat the merge without the
        // changes that the state lacks.
        let entries = self.of_row(row).iter();
        let covered = entries.filter(|it| it.is_reached_by(token));
        let changes = covered
            .filter_map(|it| it.change_of(row))
            .map(|it| &it.state);
        let merged = merge_all(changes.filter(|it| !it.beyond(Some(state))));
        !state.beyond(merged.as_ref())
    }
}

fn merge_all<'a>(mut states: impl Iterator<Item = &'a State>) -> Option<State> {
    let mut merged = states.next()?.clone();
    for state in states {
        merged.merge(state);
    }
    Some(merged)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use hansa_consistency::key::KeyspaceId;
    use hansa_consistency::port::Family;
    use hansa_consistency::value::{Actor, Counter};
    use hansa_consistency::version::{Ballot, Origin};

    use super::*;

    fn row() -> Row {
        Row::new(KeyspaceId(0), 1, b"key", b"", None).unwrap()
    }

    /// Logs an increment of a node, and returns its change.
    fn increment(entries: &mut Entries, node: u16, region: u8, hlc: u64) -> State {
        let origin = Origin {
            node: NodeId(node),
            incarnation: 1,
        };
        let state = State::Counter(Counter::of(Actor::Origin(origin), (1, 0)));
        let entry = Entry {
            hlc: Hlc(hlc),
            deps: Context::new(),
            request: None,
            changes: vec![Change {
                row: row(),
                state: state.clone(),
                chosen: Ballot::ZERO,
            }],
            extension: Bytes::new(),
        };
        let write = Write {
            family: Family::Log,
            key: layout::entry(row().shard(), origin, 1),
            value: Some(entry.to_record()),
        };
        entries.note(origin.node, RegionId(region), &write, 0);
        state
    }

    fn token(first: u64, second: u64) -> Context {
        let mut token = Context::of(RegionId(0), Hlc(first));
        token.raise(RegionId(1), Hlc(second));
        token
    }

    #[test]
    fn entries_contain_a_total_only_if_the_token_covers_every_increment() {
        let mut entries = Entries::default();
        let mut total = increment(&mut entries, 0, 0, 20);
        // Another node of the region has a slower clock.
        total.merge(&increment(&mut entries, 1, 0, 10));
        total.merge(&increment(&mut entries, 2, 1, 30));
        assert!(entries.contain(&row(), &total, &token(20, 30)));
        assert!(!entries.contain(&row(), &total, &token(19, 30)));
        assert!(!entries.contain(&row(), &total, &token(20, 29)));
        let covered = |first| entries.covered_state(&row(), &token(first, 1));
        let totals = [9, 10, 20].map(|it| covered(it).map(|state| state.total()));
        assert_eq!(totals, [None, Some(Ok(1)), Some(Ok(2))]);
    }

    #[test]
    fn entries_ignore_a_copy_that_returns_to_its_writer() {
        let mut entries = Entries::default();
        for hlc in [10, 10, 11] {
            increment(&mut entries, 0, 0, hlc);
        }
        assert_eq!(entries.of_row(&row()).len(), 2);
    }
}
