//! Finds the rows that were deleted long enough ago for tombstone collection (`tombstones.rs`).
//!
//! A shard is scanned only when it may have a tombstone that is old enough. The scan runs in small steps, so a
//! concurrent read waits for at most one step.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{Hlc, Now};
use crate::codec::Encode;
use crate::key::{NodeId, Row, ShardId};
use crate::limits::{COLLECT_ROW_BYTES, COLLECT_TRIES_MAX, COLLECT_TURN_MS, COLLECTED_VERSION_MAX};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;

use crate::replica::Replica;
use crate::replica::maintenance::Maintenance;
use crate::replica::step::{Step, damaged};
use crate::replica::stored::range_after;
use crate::replica::summaries::{StoredRows, SummaryAudit};

/// The state of the search for tombstones.
#[derive(Clone, Debug, Default)]
pub(crate) struct TombstoneSearch {
    /// The shards that have deleted or expiring rows, ordered by the earliest time of a deletion or expiry in the shard.
    deleted: BTreeSet<(Hlc, ShardId)>,
    /// The last entry of `deleted` that the search visited.
    passed: Option<(Hlc, ShardId)>,
    /// The last row that the search visited.
    pub(crate) seen: Option<(ShardId, Bytes)>,
    /// The shard and key at which the search that found the last batch of tombstones started, and how often that batch has been retried.
    batch: (Option<(ShardId, Bytes)>, u8),
    /// Whether a retry of the last batch is worthwhile. A tombstone is collected only if all Paxos acceptors have accepted the same
    /// deletion. This flag is set when this node resends or proposes the deletion for a row on which they differed.
    pub(crate) votes_fixed: bool,
    /// The shard whose internal rows each peer is collecting, and until when this node leaves that shard to the peer.
    other_leaders: BTreeMap<NodeId, (ShardId, Duration)>,
}

impl TombstoneSearch {
    /// Whether the search has stopped among this shard's internal rows, which precede all its other rows.
    pub(super) fn is_at_internal_rows(&self, shard: ShardId) -> bool {
        let last = self.seen.clone().and_then(|(_, key)| Row::from_bytes(key));
        last.is_some_and(|row| row.is_internal() && row.shard() == shard)
    }
}

pub(crate) type DeletedRows = Vec<(Row, Record)>;

/// Deleted rows of a shard.
type DeletedInShard = (ShardId, DeletedRows);

/// The deleted rows among the scanned rows, and the key of the last scanned row (`None` at the end of the shard).
type DeletedRowsPage = (DeletedRows, Option<Bytes>);

impl Maintenance {
    /// Records `since` as a shard's earliest deletion time, replacing the previously recorded time `before`.
    pub(crate) fn note_deleted(&mut self, shard: ShardId, before: Option<Hlc>, since: Hlc) {
        let deleted = &mut self.collection.search.deleted;
        if let Some(before) = before {
            deleted.remove(&(before, shard));
        }
        deleted.insert((since, shard));
    }
}

impl Replica {
    /// Rewinds the search to the last batch, if its rows may have become collectable.
    pub(crate) fn retry_tombstone_batch(&mut self) {
        let TombstoneSearch {
            seen,
            batch: (batch, tries),
            votes_fixed,
            ..
        } = &mut self.maintenance.collection.search;
        *tries = match std::mem::take(votes_fixed) && *tries < COLLECT_TRIES_MAX {
            true => *tries + 1,
            false => 0,
        };
        if *tries == 0 {
            return;
        }
        // In a regional keyspace, another region's collection also causes a retry. The search may have moved on since its last batch, and
        // must return to the shard that it leaves unfinished.
        if let Some((shard, after)) = std::mem::replace(seen, batch.clone())
            && !batch
                .as_ref()
                .is_some_and(|it| it.0 == shard && it.1 <= after)
        {
            self.note_deleted(shard, Hlc::ZERO);
        }
    }

    /// Continues to scan the shards that have deleted rows, until it finds tombstones that are old enough or uses up its budget.
    pub(crate) fn find_tombstones(
        &mut self,
        step: &Step<'_>,
    ) -> Result<Option<DeletedInShard>, Damaged> {
        let mut room = self.batches.tombstone_search_bytes;
        while room > 0 {
            let seen = self.maintenance.collection.search.seen.take();
            let Some((shard, after)) = seen.or_else(|| self.next_deleted(step)) else {
                break;
            };
            let (rows, last) = self.find_in(step, shard, after.clone(), &mut room)?;
            // Charge the budget for the shard itself. Even an empty shard costs a store lookup, and after a restart the search visits every
            // shard that was ever written.
            room = room.saturating_sub(COLLECT_ROW_BYTES);
            let last = last.filter(|_| !self.rules.broken(Mutant::TombstoneSearchEndsAfterBatch));
            self.maintenance.collection.search.seen = last.map(|last| (shard, last));
            if !rows.is_empty() {
                self.maintenance.collection.search.batch.0 = Some((shard, after));
                return Ok(Some((shard, rows)));
            }
        }
        Ok(None)
    }

    /// The shards that the next search visits, each with the key after which the search starts.
    pub(crate) fn next_tombstone_search(&self, now: Now) -> Vec<(ShardId, Bytes)> {
        let search = &self.maintenance.collection.search;
        let before = now.oldest_kept(self.retention.deleted);
        let behind = search.passed.map_or(Bound::Unbounded, Bound::Excluded);
        let next = search.deleted.range((behind, Bound::Unbounded));
        let next = next
            .take(self.batches.tombstone_search_shards)
            .take_while(|(since, _)| *since < before)
            .filter(|(_, shard)| self.may_collect(now, *shard) && self.leads(now, *shard))
            .map(|(_, shard)| (*shard, Bytes::new()));
        let (batch, tries) = &search.batch;
        let is_retried = search.votes_fixed && *tries < COLLECT_TRIES_MAX;
        let first = if is_retried { batch } else { &search.seen };
        first.clone().into_iter().chain(next).collect()
    }

    /// The next shard that has a sufficiently old deletion, and whose collection this replica currently leads.
    fn next_deleted(&mut self, step: &Step<'_>) -> Option<(ShardId, Bytes)> {
        let before = step.now.oldest_kept(self.retention.deleted);
        for _ in 0..self.batches.tombstone_search_shards {
            let behind = self
                .maintenance
                .collection
                .search
                .passed
                .map_or(Bound::Unbounded, Bound::Excluded);
            let mut deleted = self
                .maintenance
                .collection
                .search
                .deleted
                .range((behind, Bound::Unbounded));
            let next = deleted.next().filter(|(since, _)| *since < before);
            self.maintenance.collection.search.passed = next.copied();
            let (_, shard) = self.maintenance.collection.search.passed?;
            if self.may_collect(step.now, shard) && self.leads(step.now, shard) {
                return Some((shard, Bytes::new()));
            }
        }
        None
    }

    /// Scans a shard's rows after the key `after`. Returns the tombstones and the last scanned key, which is `None` at the end.
    fn find_in(
        &mut self,
        step: &Step<'_>,
        shard: ShardId,
        after: Bytes,
        room: &mut usize,
    ) -> Result<DeletedRowsPage, Damaged> {
        let mut rows = Vec::new();
        if !self.may_collect(step.now, shard) {
            // A replica has become unavailable. Add the shard to `deleted` again, so that a later search covers the rest of it.
            self.note_deleted(shard, Hlc::ZERO);
            return Ok((rows, None));
        }
        if after.is_empty() {
            // A scan of the whole shard starts, so remove the shard from `deleted`. The scan adds it again if it finds any tombstone,
            // including one that is too recent.
            self.forget_deleted(shard);
        }
        let before = step.now.oldest_kept(self.retention.deleted);
        let mut first: Option<Hlc> = None;
        let looked = visit_rows(step, shard, &after, room, &mut |row, record| {
            if let Some(since) = record.ends()
                && record.state.strong_version() <= COLLECTED_VERSION_MAX
            {
                first = Some(first.map_or(since, |first| first.min(since)));
                if since < before && !self.guards_against_late_write(shard, &record) {
                    rows.push((row, record));
                }
            }
            rows.len() < self.batches.collected_rows
        });
        // A damaged row ends the scan, and more tombstones may follow it, so add the shard to `deleted` again even if none was found.
        let first = first.or(looked.is_err().then_some(Hlc::ZERO));
        if let Some(first) = first {
            self.note_deleted(shard, first);
        }
        Ok((rows, looked?))
    }

    /// Whether tombstones can be collected in a shard: all its replicas are available, and the shard is not moving.
    pub(super) fn may_collect(&self, now: Now, shard: ShardId) -> bool {
        let Some(held) = self.shards.get(&shard) else {
            return false;
        };
        let now = now.monotonic;
        let outdated = |node| self.is_outdated(node);
        let votes = |node: NodeId| {
            let peer = self.peers.get(&node);
            node == self.me.node || outdated(node) || peer.is_some_and(|it| it.is_voting(now))
        };
        let enough = held.placement.all_voters().reached(|node| !outdated(node));
        self.is_at_rest(shard) && enough && held.holders().nodes().all(votes)
    }

    /// Checks that the search visits each shard no later than the earliest deletion or expiry among its rows.
    pub(crate) fn audit_tombstone_times(&self, stored: &StoredRows, audit: &mut SummaryAudit) {
        const NAME: &str = "tombstone times";
        let search = &self.maintenance.collection.search;
        let shards = self.shards.iter();
        let queue: BTreeSet<_> = shards
            .filter_map(|(shard, held)| Some((held.deleted?, *shard)))
            .collect();
        audit.compare(NAME, "the queue of shards", search.deleted.clone(), queue);
        // The scan in progress recomputes the time of its shard.
        let scanned = search.seen.as_ref().map(|it| it.0);
        for (row, record) in &stored.records {
            if let Some(ends) = record.ends()
                && let Some(held) = self.shards.get(&row.shard())
                && record.state.strong_version() <= COLLECTED_VERSION_MAX
                && scanned != Some(row.shard())
            {
                audit.require(NAME, held.deleted.is_some_and(|it| it <= ends), || {
                    format!(
                        "{row:?} ends at {ends:?}, but the earliest time of its shard is {:?}",
                        held.deleted
                    )
                });
            }
        }
    }

    pub(crate) fn forget_deleted(&mut self, shard: ShardId) {
        let held = self.shards.get_mut(&shard);
        if let Some(since) = held.and_then(|held| held.deleted.take()) {
            self.maintenance
                .collection
                .search
                .deleted
                .remove(&(since, shard));
        }
    }

    /// Leaves a shard to a peer that is collecting its internal rows. The overlapping rounds of two leaders would overtake each other. If
    /// both have begun, the node with the lower ID continues.
    pub(super) fn yield_collection(&mut self, now: Duration, leader: NodeId, shard: ShardId) {
        let search = &mut self.maintenance.collection.search;
        let until = now + Duration::from_millis(COLLECT_TURN_MS / 2);
        search.other_leaders.insert(leader, (shard, until));
        if leader < self.me.node && search.is_at_internal_rows(shard) {
            search.seen = None;
            self.note_deleted(shard, Hlc::ZERO);
        }
    }

    /// Whether it is this replica's turn to lead tombstone collection in a shard. Replicas take turns by wall time.
    /// With clock skew, two replicas can lead at once, which is safe but slower.
    pub(super) fn leads(&self, now: Now, shard: ShardId) -> bool {
        let nodes = self.shards.get(&shard).into_iter();
        let nodes = nodes.flat_map(|held| held.holders().nodes());
        let nodes: Vec<NodeId> = nodes.filter(|node| !self.is_outdated(*node)).collect();
        let turns = now.wall_ms / COLLECT_TURN_MS + u64::from(shard.index);
        let next = nodes.get((turns % nodes.len().max(1) as u64) as usize);
        let mut others = self.maintenance.collection.search.other_leaders.values();
        next == Some(&self.me.node) && !others.any(|it| it.0 == shard && now.monotonic < it.1)
    }
}

/// Visits a shard's rows after the key `after`, until the budget is used up or the callback returns `false`. Returns the last visited key,
/// or `None` at the end of the shard.
fn visit_rows(
    step: &Step<'_>,
    shard: ShardId,
    after: &Bytes,
    room: &mut usize,
    go_on: &mut dyn FnMut(Row, Record) -> bool,
) -> Result<Option<Bytes>, Damaged> {
    let Some((from, to)) = range_after(shard, after) else {
        return Ok(None);
    };
    let (mut last, mut failed) = (None, None);
    step.scan(Family::Data, &from, &to, &mut |key, value| {
        if *room == 0 || last.as_ref().is_some_and(|(_, more)| !more) {
            return ControlFlow::Break(());
        }
        *room = room.saturating_sub(key.len() + value.len() + COLLECT_ROW_BYTES);
        let key = Bytes::copy_from_slice(key);
        match (Row::from_bytes(key.clone()), Record::from_record(&value)) {
            (Some(row), Ok(record)) => last = Some((key, go_on(row, record))),
            (None, _) => last = Some((key, true)),
            (_, Err(error)) => {
                failed = Some(Damaged {
                    key,
                    ..damaged(Family::Data, &error)
                });
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    })?;
    failed.map_or(Ok(()), Err)?;
    let ended = *room > 0 && last.as_ref().is_none_or(|(_, more)| *more);
    Ok(last.filter(|_| !ended).map(|(key, _)| key))
}
