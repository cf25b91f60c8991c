//! Keeps the entries of secondary indexes equal to the rows (`index.rs` defines the entries).
//!
//! Every change of a row goes through [`Replica::store_row`], which replaces the row's entries in the same step. The caller passes the
//! row's previous value, from which the old entries are computed.
//!
//! # Invariants
//!
//! - Every row before an index's backfill position has its entry.
//! - Every entry belongs to a row, unless a sweep has yet to pass it. Queries check each entry against its row, so such an entry is
//!   harmless.
//!
//! | File | Contents |
//! | --- | --- |
//! | `indexes/removals.rs` | The session contexts of rows that have left an index |
//! | `indexes/passes.rs` | The backfill and the sweep |
//! | `indexes/unchecked.rs` | The rows that a unique index has yet to check |

mod passes;
mod removals;
mod unchecked;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use self::removals::Removals;
use self::unchecked::UncheckedRows;
pub(crate) use self::unchecked::{has_unchecked_value, is_unchecked};
use super::step::Step;
use super::stored::read_meta;
use super::summaries::SummaryAudit;
use super::{Replica, Timer};
use crate::clock::Hlc;
use crate::codec::Encode;
use crate::index::{Index, IndexId, IndexList, IndexProgress, StoredIndex};
use crate::key::{KeyspaceId, Row, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;
use crate::value::State;

/// The indexes in this node's store, including dropped indexes that still have entries.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    stored: BTreeMap<IndexId, StoredIndex>,
    /// The version of the newest list.
    version: u64,
    /// Has an item for each keyspace in `stored`.
    removals: BTreeMap<KeyspaceId, Removals>,
    backfilled_rows: BTreeMap<IndexId, u64>,
    /// The indexes whose backfill waits for the repair of a damaged row.
    stalled: BTreeSet<IndexId>,
    /// The timer of the background passes, and when it fires.
    timer: Option<(Duration, Timer)>,
    unchecked: UncheckedRows,
}

/// The value from which a row's entries were computed. It is `None` if the row has no value, or if its keyspace has no index.
#[derive(Default)]
pub(crate) struct IndexedValue(Option<Bytes>);

/// What [`Replica::store_row`] needs to know about the record that it replaces.
#[derive(Default)]
pub(crate) struct ReplacedRow {
    pub(crate) indexed: IndexedValue,
    /// The record's state, if a vote may refer to it.
    voted: Option<State>,
}

impl Indexes {
    pub(crate) fn load(reader: &dyn Reader) -> Result<Indexes, Damaged> {
        let mut indexes = Indexes {
            version: read_meta(reader, layout::INDEXES_VERSION)?.unwrap_or(0),
            unchecked: UncheckedRows::load(reader)?,
            ..Indexes::default()
        };
        for stored in StoredIndex::load_all(reader)? {
            let id = stored.index.id;
            indexes
                .removals
                .insert(id.keyspace, Removals::load(reader, id.keyspace)?);
            indexes.stored.insert(id, stored);
        }
        Ok(indexes)
    }

    /// Compares the progress of each index with its stored record, and the totals over the removal markers with the markers.
    pub(super) fn audit(
        &self,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        for (id, index) in &self.stored {
            let stored = reader.get(Family::Meta, &index.record_key())?;
            audit.compare("index progress", id, Some(index.to_record()), stored);
        }
        let stored = UncheckedRows::load(reader)?;
        audit.compare("unchecked rows", (), self.unchecked.clone(), stored);
        for (keyspace, removals) in &self.removals {
            removals.audit(*keyspace, &Removals::load(reader, *keyspace)?, audit);
        }
        Ok(())
    }

    /// An index, unless it is unknown or dropped.
    pub(crate) fn get(&self, id: IndexId) -> Option<&StoredIndex> {
        self.stored.get(&id).filter(|it| !it.is_dropped)
    }

    fn of(&self, keyspace: KeyspaceId) -> impl Iterator<Item = &StoredIndex> + Clone {
        let id = |number| IndexId { keyspace, number };
        self.stored.range(id(0)..=id(u32::MAX)).map(|(_, it)| it)
    }

    fn covers(&self, row: &Row) -> bool {
        self.removals.contains_key(&row.shard().keyspace)
    }

    /// The value from which the entries of this record are computed.
    pub(crate) fn value_of(&self, row: &Row, record: Option<&Record>) -> IndexedValue {
        let record = record.filter(|_| self.covers(row));
        IndexedValue(record.and_then(|it| it.state.bytes()).cloned())
    }

    /// For each index of the row's keyspace, the storage key of the entry of this value.
    fn entries_of(&self, row: &Row, value: Option<&Bytes>) -> Vec<Option<Bytes>> {
        let indexes = self.of(row.shard().keyspace);
        let keys = Index::keys_of(indexes.clone().map(StoredIndex::live), row, value);
        indexes
            .zip(keys)
            .map(|(index, key)| Some(index.entry(&key?)))
            .collect()
    }

    /// The storage keys of a row's entries in the indexes that are complete for its shard.
    pub(super) fn queried_entries(&self, row: &Row, record: &Record) -> Vec<Bytes> {
        let indexes = self.of(row.shard().keyspace);
        indexes
            .filter(|it| it.is_complete(row.shard()))
            .filter_map(|it| it.entry_of(row, record.state.bytes()?))
            .collect()
    }

    /// The storage keys of the entries that must be deleted together with a stored row.
    pub(crate) fn entries_of_stored(&self, key: &Bytes, stored: &Bytes) -> Vec<Bytes> {
        let Some(row) = Row::from_bytes(key.clone()).filter(|it| self.covers(it)) else {
            return Vec::new();
        };
        let value = self.value_of(&row, Record::from_record(stored).ok().as_ref());
        self.entries_of(&row, value.0.as_ref())
            .into_iter()
            .flatten()
            .collect()
    }

    /// Changes an index's record, and stores it.
    fn update(&mut self, step: &mut Step<'_>, id: IndexId, change: impl FnOnce(&mut StoredIndex)) {
        if let Some(stored) = self.stored.get_mut(&id) {
            change(stored);
            step.store(Family::Meta, stored.record_key(), stored);
        }
    }

    /// Schedules a search for the entries of a row whose previous value is unknown, because its record was damaged.
    pub(crate) fn sweep_after_damage(&mut self, step: &mut Step<'_>, keyspace: KeyspaceId) {
        for id in self.of(keyspace).map(|it| it.index.id).collect::<Vec<_>>() {
            self.update(step, id, StoredIndex::restart_sweep);
        }
    }

    /// Moves the backfills back to a damaged row that has missed a change. They wait there for its repair, so the indexes count as incomplete
    /// even after a restart.
    pub(crate) fn rewind_to(&mut self, step: &mut Step<'_>, row: &Row) {
        let key = row.as_bytes();
        let has_passed = |it: &&StoredIndex| {
            !it.is_dropped && it.backfill.as_ref().is_none_or(|next| next > key)
        };
        let passed = self.of(row.shard().keyspace).filter(has_passed);
        for id in passed.map(|it| it.index.id).collect::<Vec<_>>() {
            self.update(step, id, |it| it.backfill = Some(key.clone()));
        }
    }

    /// Deletes a damaged entry. The entry may have belonged to a row, so the backfill starts again.
    pub(crate) fn drop_damaged_entry(&mut self, step: &mut Step<'_>, key: &Bytes) {
        step.delete(Family::Data, key.clone());
        let owner = self.stored.values().find(|it| it.entries().contains(key));
        if let Some(id) = owner.map(|it| it.index.id) {
            self.update(step, id, StoredIndex::restart_backfill);
        }
    }
}

impl Replica {
    /// The value to pass to [`Replica::store_row`] when this record is replaced.
    pub(crate) fn replaced_row(&self, row: &Row, record: Option<&Record>) -> ReplacedRow {
        let voted = record.filter(|it| self.may_hold_vote(&it.state));
        ReplacedRow {
            indexed: self.indexes.value_of(row, record),
            voted: voted.map(|it| it.state.clone()),
        }
    }

    /// Writes or deletes a row, and replaces its index entries.
    pub(crate) fn store_row(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        before: ReplacedRow,
        record: Option<&Record>,
    ) {
        match record {
            Some(record) => step.store(Family::Data, row.as_bytes().clone(), record),
            None => step.delete(Family::Data, row.as_bytes().clone()),
        }
        self.follow_stored_row(step, row, before, record);
    }

    /// Like [`Replica::store_row`], for a record whose encoding the caller already has.
    pub(crate) fn store_encoded_row(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        before: ReplacedRow,
        record: &Record,
        encoded: Bytes,
    ) {
        debug_assert!(
            Record::from_record(&encoded).as_ref() == Ok(record),
            "the encoding must belong to the record"
        );
        step.put(Family::Data, row.as_bytes().clone(), encoded);
        self.follow_stored_row(step, row, before, Some(record));
    }

    /// Updates the data that is derived from a row, which has just been written or deleted.
    fn follow_stored_row(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        before: ReplacedRow,
        record: Option<&Record>,
    ) {
        if before.voted.is_some() {
            self.move_vote_out_of_row(step, row, before.voted, record);
        }
        let before = before.indexed;
        if let Some(stored) = record {
            self.split_runs(row.as_bytes(), record);
            let (now, queue_max) = (step.now.monotonic, self.batches.caps.spread_queue);
            self.eventual.note_row_changed(row, stored, now, queue_max);
        }
        let after = self.indexes.value_of(row, record);
        if before.0.is_none() && after.0.is_none() {
            return;
        }
        let new = self.indexes.entries_of(row, after.0.as_ref());
        let old = match before.0 == after.0 {
            true => new.clone(),
            false => self.indexes.entries_of(row, before.0.as_ref()),
        };
        // A query that skips a run waits only for the writes of its entries. A write that can expire therefore stores them again.
        let can_expire = record.is_some_and(|it| !it.retired && it.state.expires_at() != Hlc::ZERO);
        let mut removed = Vec::new();
        for (old, new) in old.into_iter().zip(new) {
            let has_changed = old != new;
            if let Some(new) = new {
                self.split_runs(&new, record);
                if has_changed || can_expire {
                    step.put(Family::Data, new, Bytes::new());
                }
            }
            if let Some(old) =
                old.filter(|_| has_changed && !self.rules.broken(Mutant::IndexKeepsOldEntry))
            {
                step.delete(Family::Data, old.clone());
                removed.push(old);
            }
        }
        // A collected row needs no marker, because all replicas have its tombstone.
        if let Some(record) = record.filter(|_| !self.rules.broken(Mutant::OverwriteLeavesNoMarker))
        {
            self.mark_removals(step, row, removed, record);
        }
    }

    /// Lets a mutant claim that the entries of a copied row already match its new record.
    #[cfg(feature = "mutants")]
    pub(super) fn mutate_copied_value(
        &self,
        mut before: ReplacedRow,
        row: &Row,
        copied: &Record,
    ) -> ReplacedRow {
        if self.rules.broken(Mutant::CopiedRowNotIndexed) {
            before.indexed = self.indexes.value_of(row, Some(copied));
        }
        before
    }

    /// Handles a write of the value `lost` that did not change its row. A session that knows the write would expect its entries.
    pub(crate) fn note_losing_write(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        lost: Option<&Bytes>,
        winner: &Record,
    ) {
        if !self.indexes.covers(row) || lost == winner.state.bytes() {
            return;
        }
        let entries: Vec<Bytes> = self
            .indexes
            .entries_of(row, lost)
            .into_iter()
            .flatten()
            .collect();
        if self.rules.broken(Mutant::IndexesLosingWrite) {
            entries
                .iter()
                .for_each(|it| step.put(Family::Data, it.clone(), Bytes::new()));
        }
        if !self.rules.broken(Mutant::LosingWriteLeavesNoMarker) {
            self.mark_removals(step, row, entries, winner);
        }
    }

    /// Starts to maintain the new indexes of a list, and drops the indexes that it lacks.
    pub(crate) fn adopt_indexes(&mut self, step: &mut Step<'_>, list: &IndexList) {
        let indexes = &mut self.indexes;
        if list.version < indexes.version {
            return;
        }
        indexes.version = list.version;
        let listed: BTreeSet<IndexId> = list.indexes.iter().map(|it| it.id).collect();
        let is_dropped = |id: &IndexId| indexes.get(*id).is_some() && !listed.contains(id);
        let dropped: Vec<IndexId> = indexes.stored.keys().copied().filter(is_dropped).collect();
        let is_new = |it: &&Index| indexes.get(it.id).is_none_or(|known| known.index != **it);
        let added: Vec<&Index> = list.indexes.iter().filter(is_new).collect();
        if !dropped.is_empty() || !added.is_empty() {
            step.store(Family::Meta, layout::INDEXES_VERSION.into(), &list.version);
        }
        for id in dropped {
            indexes.update(step, id, |it| {
                (it.is_dropped, it.backfill) = (true, None);
                it.restart_sweep();
            });
        }
        for index in added {
            let mut stored = StoredIndex::new(index.clone(), list.secret);
            if indexes.stored.contains_key(&index.id) {
                // An outdated list has dropped the index, and some of its entries remain.
                stored.restart_sweep();
            }
            step.store(Family::Meta, stored.record_key(), &stored);
            indexes.stored.insert(index.id, stored);
            indexes.removals.entry(index.id.keyspace).or_default();
        }
        self.schedule_index_pass(step.now.monotonic);
    }

    /// Whether this node has the entries of all rows that it stores in a shard.
    pub(crate) fn has_complete_index(&self, id: IndexId, shard: ShardId) -> bool {
        let is_complete = |it: &StoredIndex| {
            it.is_complete(shard) || self.rules.broken(Mutant::IncompleteIndexQueried)
        };
        self.indexes.get(id).is_some_and(is_complete)
    }

    /// The state of each index on this node.
    pub fn index_progress(&self) -> Vec<IndexProgress> {
        // The driver calls this often, so count each keyspace's shards only once.
        let mut counts = BTreeMap::new();
        let progress = |(id, stored): (&IndexId, &StoredIndex)| {
            let held = || self.shards.range(ShardId::all_of(id.keyspace));
            let shards = *counts.entry(id.keyspace).or_insert_with(|| held().count());
            IndexProgress {
                id: *id,
                shards,
                complete_shards: match stored.backfill.is_none() && !stored.is_dropped {
                    true => shards,
                    false => held().take_while(|it| stored.is_complete(*it.0)).count(),
                },
                backfilled_rows: self.indexes.backfilled_rows.get(id).copied().unwrap_or(0),
                is_dropped: stored.is_dropped,
            }
        };
        self.indexes.stored.iter().map(progress).collect()
    }
}
