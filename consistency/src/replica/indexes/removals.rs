//! Lets the session token of an index query cover the rows that have left its result.
//!
//! A scan meets the tombstones of deleted rows, and adds their contexts to the token. An index has no tombstones. Without a substitute, a
//! session could see a row leave the result, and then find it again on a replica that lags behind.
//!
//! When a row leaves its place in an index, a *marker* in memory keeps the old entry's key with the row's new context. A query joins the
//! markers in its range. Once the closed timestamps cover a marker, it is folded into the keyspace's *floor*, which every query joins.
//! Rows whose earlier values this node has not seen raise the floor directly.
//!
//! Joining all contexts at once would be simpler. However, every query would then make its session wait for the newest writes of all
//! regions, and block it while a region is unreachable.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::key::{KeyRange, KeyspaceId, RegionId, Row, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::read_meta;
use crate::replica::summaries::SummaryAudit;
use crate::session::Context;

/// The memory of a marker, besides its key.
const MARKER_BYTES: usize = 160;

/// The contexts of the removals from one keyspace's indexes.
#[derive(Debug, Default)]
pub(super) struct Removals {
    markers: BTreeMap<Bytes, Context>,
    bytes: usize,
    floor: Context,
    /// The join of the floor and all markers. It is stored, and becomes the floor after a restart.
    bound: Context,
}

impl Removals {
    pub(super) fn load(reader: &dyn Reader, keyspace: KeyspaceId) -> Result<Removals, Damaged> {
        let bound: Context =
            read_meta(reader, &layout::index_contexts(keyspace))?.unwrap_or_default();
        Ok(Removals {
            floor: bound.clone(),
            bound,
            ..Removals::default()
        })
    }

    /// Compares the size and the bound with the markers. `stored` is the state that a restart would load.
    pub(super) fn audit(&self, keyspace: KeyspaceId, stored: &Removals, audit: &mut SummaryAudit) {
        const NAME: &str = "index markers";
        let bytes: usize = self.markers.keys().map(|it| it.len() + MARKER_BYTES).sum();
        audit.compare(NAME, ("the size", keyspace), self.bytes, bytes);
        let mut joined = self.floor.clone();
        self.markers.values().for_each(|it| joined.join(it));
        let times = |context: &Context| context.iter().collect::<Vec<_>>();
        audit.compare(
            NAME,
            ("the bound", keyspace),
            times(&self.bound),
            times(&joined),
        );
        audit.compare(
            NAME,
            ("the stored bound", keyspace),
            times(&stored.bound),
            times(&joined),
        );
    }

    fn raise_bound(&mut self, step: &mut Step<'_>, keyspace: KeyspaceId, context: &Context) {
        let before = self.bound.clone();
        self.bound.join(context);
        if self.bound != before {
            step.store(Family::Meta, layout::index_contexts(keyspace), &self.bound);
        }
    }

    fn fold(&mut self, is_due: impl Fn(&Context) -> bool, is_kept: bool) {
        self.markers.retain(|key, context| {
            if !is_due(context) {
                return true;
            }
            if is_kept {
                self.floor.join(context);
            }
            self.bytes -= key.len() + MARKER_BYTES;
            false
        });
    }
}

impl Replica {
    /// Leaves markers for the entries that a row does not have anymore.
    pub(super) fn mark_removals(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        entries: Vec<Bytes>,
        record: &Record,
    ) {
        let keyspace = row.shard().keyspace;
        let removals = self.indexes.removals.get_mut(&keyspace);
        let Some(removals) = removals.filter(|_| !entries.is_empty()) else {
            return;
        };
        let context = record.context();
        // The bound is stored with every removal, so its list of nodes must stay short.
        self.sessions.confirmed.shorten(&mut removals.bound);
        if !self.rules.broken(Mutant::MarkersLostAtRestart) {
            removals.raise_bound(step, keyspace, &context);
        }
        for entry in entries {
            let bytes = entry.len() + MARKER_BYTES;
            let marker = removals.markers.entry(entry).or_insert_with(|| {
                removals.bytes += bytes;
                Context::new()
            });
            marker.join(&context);
        }
        let most = self.batches.index_marker_bytes;
        if self.marker_bytes() > most {
            self.fold_closed_markers();
            // Free at least half of the memory, so that the next writes do not repeat this work.
            if self.marker_bytes() > most / 2 {
                let is_kept = !self.rules.broken(Mutant::FoldedMarkerForgotten);
                self.indexes
                    .removals
                    .values_mut()
                    .for_each(|it| it.fold(|_| true, is_kept));
            }
        }
    }

    fn marker_bytes(&self) -> usize {
        self.indexes.removals.values().map(|it| it.bytes).sum()
    }

    /// Raises the floor for a row that was copied from another replica, which may have skipped values of the row.
    pub(crate) fn note_copied_row(&mut self, step: &mut Step<'_>, row: &Row, record: &Record) {
        if self.indexes.covers(row) && !self.rules.broken(Mutant::CopyLeavesIndexFloor) {
            self.raise_index_floor(step, row.shard().keyspace, &record.context());
        }
    }

    pub(super) fn raise_index_floor(
        &mut self,
        step: &mut Step<'_>,
        keyspace: KeyspaceId,
        context: &Context,
    ) {
        if let Some(removals) = self.indexes.removals.get_mut(&keyspace) {
            removals.floor.join(context);
            removals.raise_bound(step, keyspace, context);
        }
    }

    /// Folds the markers that would not make a session wait on this node.
    pub(crate) fn fold_closed_markers(&mut self) {
        let marked = self
            .indexes
            .removals
            .iter()
            .filter(|(_, it)| !it.markers.is_empty());
        let closed: Vec<_> = marked
            .map(|(id, _)| (*id, self.closed_in_all_shards(*id)))
            .collect();
        let is_kept = !self.rules.broken(Mutant::FoldedMarkerForgotten);
        for (keyspace, closed) in closed {
            let is_closed = |(region, hlc)| closed.get(&region).is_none_or(|it| hlc <= *it);
            if let Some(removals) = self.indexes.removals.get_mut(&keyspace) {
                removals.fold(|context| context.iter().all(is_closed), is_kept);
            }
        }
    }

    /// For each region that writes a keyspace, the time up to which this node has its writes to all local shards.
    fn closed_in_all_shards(&self, keyspace: KeyspaceId) -> BTreeMap<RegionId, Hlc> {
        let mut closed = BTreeMap::new();
        for (shard, held) in self.shards.range(ShardId::all_of(keyspace)) {
            for (region, nodes) in held.placement.writers().regions() {
                let earliest = closed.entry(*region).or_insert(Hlc(u64::MAX));
                for node in nodes.iter().filter(|it| !held.is_closed(**it)) {
                    *earliest = self.closed_timestamp(*shard, *node).min(*earliest);
                }
            }
        }
        closed
    }

    /// A context that covers the removals of all entries in a range of storage keys.
    pub(crate) fn removals_in(&self, keyspace: KeyspaceId, entries: &KeyRange) -> Context {
        let Some(removals) = self.indexes.removals.get(&keyspace) else {
            return Context::new();
        };
        let mut context = removals.floor.clone();
        let mut markers = removals
            .markers
            .range(entries.start().clone()..entries.end().clone());
        for (_, marker) in markers.by_ref().take(self.batches.listed_rows) {
            context.join(marker);
        }
        if markers.next().is_some() {
            context.join(&removals.bound);
        }
        context
    }
}
