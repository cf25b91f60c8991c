//! Rebuilds damaged rows from a peer's copy.
//!
//! The contents of a damaged row are unknown, but the log positions that had been applied to it are known. The peer
//! sends its row together with its own log positions, and this node reapplies the later entries from its local logs.
//! The result includes every write that the row had, regardless of which peer answers.
//!
//! A tombstone is *retired* when the replicas have agreed to remove it, and any incoming write then wins over it. A shard's `retired`
//! watermark is the time up to which a replica has retired tombstones (`tombstones.rs`).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::key::{KeyRange, NodeId, Row, RowMap, ShardId};
use crate::layout;
use crate::limits::{DAMAGED_ROWS_MS, REPAIR_LAG_MAX};
use crate::message::{End, Repair};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::record::{Entry, Record};
use crate::replica::Replica;
use crate::replica::indexes::ReplacedRow;
use crate::replica::step::Step;
use crate::version::{Origin, Seq};

/// The rows whose local records are damaged.
#[derive(Debug, Default)]
pub(super) struct DamagedRows {
    /// Each row, with the number of times that it has been requested.
    rows: RowMap<usize>,
    request_at: Duration,
}

impl DamagedRows {
    pub(super) fn insert(&mut self, row: Row, most: usize) {
        if !self.rows.is_full(most) && !self.rows.contains_key(&row) {
            self.rows.insert(&row, 0);
        }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }
}

impl Replica {
    /// Whether a shard has a row that is known to be damaged. Such a row misses changes until it is repaired.
    pub(crate) fn has_damaged_row(&self, shard: ShardId) -> bool {
        let damaged = &self.maintenance.repairs.damaged.rows;
        let rows = || KeyRange::of_shard(shard).rows();
        !damaged.is_empty() && damaged.range(rows()).next().is_some()
    }

    pub(crate) fn on_damaged_row(&mut self, row: Row) {
        self.maintenance
            .repairs
            .damaged
            .insert(row, self.batches.caps.damaged_rows);
    }

    /// Requests damaged rows. Each retry goes to the next peer.
    pub(super) fn fetch_damaged(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        if self.maintenance.repairs.damaged.rows.is_empty()
            || now < self.maintenance.repairs.damaged.request_at
        {
            return;
        }
        self.maintenance.repairs.damaged.request_at = now + Duration::from_millis(DAMAGED_ROWS_MS);
        // Drop the rows of shards that this node no longer holds, because no peer would respond for them.
        let damaged = &mut self.maintenance.repairs.damaged.rows;
        damaged.retain(|row, _| self.shards.contains_key(&row.shard()));
        let mut requests: BTreeMap<(NodeId, ShardId), Vec<Row>> = BTreeMap::new();
        let mut rows: Vec<(usize, Row)> = Vec::new();
        let damaged = self.maintenance.repairs.damaged.rows.iter();
        rows.extend(damaged.map(|(row, attempts)| (*attempts, row.clone())));
        rows.sort_unstable();
        for (attempts, row) in rows.into_iter().take(self.batches.caps.requested_rows) {
            let shard = row.shard();
            let holds = |(node, peer): (&NodeId, &crate::replica::peer::Peer)| {
                let whole = peer.reachable(now) && !peer.lost;
                (whole && peer.shared.binary_search(&shard).is_ok()).then_some(*node)
            };
            let peers: Vec<NodeId> = self.peers.iter().filter_map(holds).collect();
            if let Some(node) = attempts.checked_rem(peers.len()).map(|at| peers[at]) {
                self.maintenance
                    .repairs
                    .damaged
                    .rows
                    .insert(&row, attempts + 1);
                requests.entry((node, shard)).or_default().push(row);
            }
        }
        for ((node, _), rows) in requests {
            self.send_repair_message(step, node, Repair::Fetch { rows });
        }
    }

    /// Sends this node's copies of these rows to a peer whose own records of them are damaged.
    pub(super) fn on_fetch(&mut self, step: &mut Step<'_>, from: NodeId, rows: Vec<Row>) {
        let Some(shard) = rows.first().map(Row::shard) else {
            return;
        };
        let Some(held) = self.shards.get(&shard) else {
            return;
        };
        if self.is_lost() || self.is_learner(shard) {
            return;
        }
        let ends = held.applied_ends();
        let mut room = self.batches.caps.fetched_bytes;
        let mut sent = Vec::new();
        for row in rows.into_iter().filter(|row| row.shard() == shard) {
            match step.get(Family::Data, row.as_bytes()) {
                Ok(record) => {
                    let record = record.unwrap_or_default();
                    room = room.saturating_sub(record.len());
                    sent.push((row, record));
                }
                Err(damage) => {
                    self.handle_damage(step, damage);
                }
            }
            if room == 0 {
                break;
            }
        }
        let answer = Repair::Fetched {
            rows: sent,
            ends,
            retired: self.retired_in(shard),
        };
        self.send_repair_message(step, from, answer);
    }

    /// Handles a peer's copies of rows that are damaged here.
    pub(super) fn on_fetched(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        rows: Vec<(Row, Bytes)>,
        ends: &[End],
        retired: Hlc,
    ) {
        let ends: BTreeMap<Origin, Seq> = ends.iter().map(|end| (end.origin, end.seq)).collect();
        for (row, record) in rows {
            if !self.maintenance.repairs.damaged.rows.contains_key(&row) {
                continue;
            }
            let held = self.shards.get(&row.shard());
            if held.is_none_or(|held| retired < held.watermarks.gone) {
                // The copy may contain data that this replica has garbage-collected, so wait for another copy.
                continue;
            }
            // Prefer the local record if it is readable after all, for example because an intact copy is still in memory. A vote that
            // refers to the row can show that the record is wrong.
            let vote = self.load_accepted(step, &row);
            let whole = match self.record(step, &row) {
                Ok(mine) if !vote.is_err_and(|it| it.family == Family::Data) => Some(mine),
                _ => self.rebuilt(step, &row, &record, &ends, retired),
            };
            // The next attempt queries another peer.
            let Some(record) = whole else {
                continue;
            };
            self.store_row(step, &row, ReplacedRow::default(), record.as_ref());
            self.move_vote_out_of_row(step, &row, None, record.as_ref());
            if let Some(record) = &record {
                self.note_copied_row(step, &row, record);
                self.note_replaced_row(step, &row, record.chosen);
            }
            if !self.rules.broken(Mutant::DamagedRowKeepsEntry) {
                self.indexes.sweep_after_damage(step, row.shard().keyspace);
            }
            // The peer's row may be older than this node's accepted value.
            self.strong.distrust_unsettled();
            self.maintenance.repairs.damaged.rows.remove(&row);
            self.count_repaired_row(step, from);
        }
    }

    /// Rebuilds a row from a peer's copy and the entries that only this replica has applied. Returns `None` if the
    /// local logs lack the necessary entries.
    fn rebuilt(
        &self,
        step: &Step<'_>,
        row: &Row,
        theirs: &Bytes,
        ends: &BTreeMap<Origin, Seq>,
        their_retired: Hlc,
    ) -> Option<Option<Record>> {
        let (shard, held) = (row.shard(), self.shards.get(&row.shard())?);
        // If this node is copying the shard's rows from another replica, the peer's row must be at least as new as that copy. The local
        // logs lack the writes that the copy has delivered, and the copy will not deliver this row again.
        let mut copied = held.copy.iter().flat_map(|it| &it.ends);
        if copied.any(|(origin, (seq, _))| ends.get(origin) < Some(seq)) {
            return None;
        }
        let retired = held.copy.iter().map(|it| it.retired);
        let retired = retired.fold(held.watermarks.retired, Hlc::max);
        let mut record = match theirs.is_empty() {
            true => None,
            false => Some(Record::from_record(theirs).ok()?),
        };
        if let Some(record) = &mut record {
            record.chosen = self.own_ballot(shard, record.chosen);
            // This replica may have retired the tombstone before the peer did. The tombstone must stay retired, or it
            // would win over a new write to the row.
            let is_old = |since| since < step.now.oldest_kept(self.retention.deleted);
            record.retired |= their_retired < retired && record.ends().is_some_and(is_old);
            // Keep the row retired only if its last change is not after the local `retired` watermark. Otherwise an older write could still
            // arrive here, and would win over the tombstone.
            record.retired &= record.touched.newest() <= retired;
        }
        for (origin, log) in &held.logs {
            let end = ends.get(origin).copied().unwrap_or(0);
            let rest = log.applied.saturating_sub(end);
            if rest > 0 && end < log.dropped || rest > REPAIR_LAG_MAX {
                return None;
            }
            let region = self.topology.region_of(origin.node)?;
            for seq in log.applied - rest + 1..=log.applied {
                let name = layout::entry(shard, *origin, seq);
                let entry: Entry = step.load(Family::Log, &name).ok()??;
                for change in entry.changes.iter().filter(|change| change.row == *row) {
                    if entry.hlc_of(change) <= retired {
                        // Tombstone collection may have retired the row after this entry. The logs do not record that, so replaying them
                        // could give a wrong row.
                        return None;
                    }
                    record = Some(
                        Record::apply_from(
                            record,
                            self.writer(region, origin.node),
                            &entry,
                            &self.with_own_ballot(change),
                            self.rules,
                        )
                        .0,
                    );
                }
            }
        }
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::TABLE_KEY_BYTES;

    #[test]
    fn damaged_rows_with_long_keys_fill_the_queue_sooner() {
        for (bytes, queued) in [(16, 16), (8 * TABLE_KEY_BYTES, 2)] {
            let mut damaged = DamagedRows::default();
            for number in 0..20 {
                damaged.insert(Row::numbered(number, bytes), 16);
            }
            assert_eq!(damaged.len(), queued);
        }
    }
}
