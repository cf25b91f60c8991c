//! Finds the rows that were deleted long enough ago for tombstone collection (`tombstones.rs`).
//!
//! A shard is scanned only when one of its rows is due. The scan runs in small steps, so a concurrent read waits for at
//! most one of them.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow};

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
use crate::replica::step::{Turn, damaged};
use crate::replica::stored::range_behind;

/// Where a replica looks for deleted rows.
#[derive(Clone, Debug, Default)]
pub(crate) struct TombstoneSearch {
    /// Shards with rows that are deleted or end by themselves, by the moment since which the first of them may hold nothing.
    deleted: BTreeSet<(Hlc, ShardId)>,
    /// The last of those that was looked at.
    passed: Option<(Hlc, ShardId)>,
    /// The last row looked at.
    pub(crate) seen: Option<(ShardId, Bytes)>,
    /// Behind which row it found the last ones, and how often it has gone back there.
    batch: (Option<(ShardId, Bytes)>, u8),
    /// Votes on some of those were brought in order since: they are worth another look.
    pub(crate) helped: bool,
}

pub(crate) type DeletedRows = Vec<(Row, Record)>;

/// Deleted rows of a shard.
type DeletedInShard = (ShardId, DeletedRows);

/// Deleted rows among those looked at, and the last of these; `None` at the end.
type DeletedRowsPage = (DeletedRows, Option<Bytes>);

impl Maintenance {
    /// The first deletion in a shard is an earlier one than `before`.
    pub(crate) fn note_deleted(&mut self, shard: ShardId, before: Option<Hlc>, since: Hlc) {
        let deleted = &mut self.collection.search.deleted;
        if let Some(before) = before {
            deleted.remove(&(before, shard));
        }
        deleted.insert((since, shard));
    }
}

impl Replica {
    /// Goes back to the rows found last, if they can be forgotten now.
    pub(crate) fn look_again(&mut self) {
        let TombstoneSearch {
            seen,
            batch: (batch, tries),
            helped,
            ..
        } = &mut self.maintenance.collection.search;
        *tries = match std::mem::take(helped) && *tries < COLLECT_TRIES_MAX {
            true => *tries + 1,
            false => 0,
        };
        if *tries > 0 {
            seen.clone_from(batch);
        }
    }

    /// Looks at the next rows of the shards that have deleted ones, until some were deleted long enough ago.
    pub(crate) fn find_tombstones(
        &mut self,
        turn: &Turn<'_>,
    ) -> Result<Option<DeletedInShard>, Damaged> {
        let mut room = self.batches.tombstone_search_bytes;
        while room > 0 {
            let seen = self.maintenance.collection.search.seen.take();
            let Some((shard, after)) = seen.or_else(|| self.next_deleted(turn)) else {
                break;
            };
            let (rows, last) = self.find_in(turn, shard, after.clone(), &mut room)?;
            // Also a shard without rows takes a search of the store, and after a start all that were ever written are due.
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

    /// The shards that the next search passes, each with the key after which the search starts.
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
        search.seen.clone().into_iter().chain(next).collect()
    }

    /// The next shard in which something was deleted long enough ago, if it is this replica's turn to lead there.
    fn next_deleted(&mut self, turn: &Turn<'_>) -> Option<(ShardId, Bytes)> {
        let before = turn.now.oldest_kept(self.retention.deleted);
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
            if self.may_collect(turn.now, shard) && self.leads(turn.now, shard) {
                return Some((shard, Bytes::new()));
            }
        }
        None
    }

    /// Looks at the rows of one shard behind `after`: the tombstones among them, and the last row, or `None` at the end.
    fn find_in(
        &mut self,
        turn: &Turn<'_>,
        shard: ShardId,
        after: Bytes,
        room: &mut usize,
    ) -> Result<DeletedRowsPage, Damaged> {
        let mut rows = Vec::new();
        if !self.may_collect(turn.now, shard) {
            // Somebody went away. The rest of the shard is for another time.
            self.note_deleted(shard, Hlc::ZERO);
            return Ok((rows, None));
        }
        if after.is_empty() {
            // Those that are found, or are too young, note it again.
            self.forget_deleted(shard);
        }
        let before = turn.now.oldest_kept(self.retention.deleted);
        let mut first: Option<Hlc> = None;
        let looked = look_at_rows(turn, shard, &after, room, &mut |row, record| {
            if let Some(since) = record.ends()
                && record.state.strong_version() <= COLLECTED_VERSION_MAX
            {
                first = Some(first.map_or(since, |first| first.min(since)));
                if since < before {
                    rows.push((row, record));
                }
            }
            rows.len() < self.batches.collected_rows
        });
        // Behind a damaged row there may be more of them.
        let first = first.or(looked.is_err().then_some(Hlc::ZERO));
        if let Some(first) = first {
            self.note_deleted(shard, first);
        }
        Ok((rows, looked?))
    }

    /// Whether all replicas of a shard are there and stay, so that something can be forgotten.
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
        let enough = held.voters().reached(|node| !outdated(node));
        self.is_at_rest(shard) && enough && held.holders().nodes().all(votes)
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

    /// Whether it is this replica's turn to lead: one after the other, by their clocks. Where those differ two lead, which does no
    /// harm, but takes longer.
    fn leads(&self, now: Now, shard: ShardId) -> bool {
        let nodes = self.shards.get(&shard).into_iter();
        let nodes = nodes.flat_map(|held| held.holders().nodes());
        let nodes: Vec<NodeId> = nodes.filter(|node| !self.is_outdated(*node)).collect();
        let turns = now.wall_ms / COLLECT_TURN_MS + u64::from(shard.index);
        let next = nodes.get((turns % nodes.len().max(1) as u64) as usize);
        next == Some(&self.me.node)
    }
}

/// Shows a shard's rows behind `after` while there is room and `go_on` says so; the last one shown, or `None` at the end.
fn look_at_rows(
    turn: &Turn<'_>,
    shard: ShardId,
    after: &Bytes,
    room: &mut usize,
    go_on: &mut dyn FnMut(Row, Record) -> bool,
) -> Result<Option<Bytes>, Damaged> {
    let Some((from, to)) = range_behind(shard, after) else {
        return Ok(None);
    };
    let (mut last, mut failed) = (None, None);
    turn.scan(Family::Data, &from, &to, &mut |key, value| {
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
