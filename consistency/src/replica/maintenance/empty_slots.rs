//! Finds the empty slots that are old enough to collect (`tombstones.rs`).
//!
//! A *slot* is an acceptor's state for one row. It is *empty* if its accepted value has neither a state nor a transaction's intent. A
//! failed compare-and-set, a check or an aborted transaction leaves an empty slot if the row is absent. Such a row has no tombstone, so the
//! search for tombstones would never find it.
//!
//! The search keeps one timestamp for each shard that has empty slots, and scans that shard's slots in small steps.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

use bytes::Bytes;

use crate::clock::{Hlc, Now};
use crate::key::{Row, ShardId};
use crate::layout;
use crate::limits::{COLLECT_LOOK_MS, COLLECT_ROW_BYTES};
use crate::port::{Damaged, Family};
use crate::register::StrongValue;
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::tombstone::Tombstone;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::maintenance::Maintenance;
use crate::replica::maintenance::tombstones::{NO_STATE, RoundKind};
use crate::replica::step::{Step, damaged};
use crate::replica::stored::range_after;
use crate::replica::summaries::{StoredRows, SummaryAudit};

/// The rounds for one batch of slots. Three are enough without faults: to propose a value, to resend it, and to collect it.
const ROUNDS_MAX: u8 = 6;

/// The state of the search for empty slots.
#[derive(Clone, Debug, Default)]
pub(super) struct EmptySlotSearch {
    /// The shards that may have empty slots, each with the earliest time at which one of those slots was last used.
    shards: BTreeMap<ShardId, Hlc>,
    /// The shard that was scanned last.
    shard: Option<ShardId>,
    /// The key after which the scan of that shard continues. `None` at the end of the shard.
    after: Option<Bytes>,
    /// The rows that the last step found, until their slots are gone.
    batch: Vec<Row>,
    /// The number of rounds that were started for `batch`.
    rounds: u8,
    /// When the next of those rounds may start.
    retry_at: Duration,
}

impl EmptySlotSearch {
    fn note(&mut self, shard: ShardId, used: Hlc) {
        let earliest = self.shards.entry(shard).or_insert(used);
        *earliest = used.min(*earliest);
    }

    /// Whether the search has begun a shard and not finished it.
    pub(super) fn is_running(&self) -> bool {
        self.after.is_some() || !self.batch.is_empty()
    }

    /// Leaves time for the votes that a round has just requested.
    pub(super) fn delay_retry(&mut self, now: Duration) {
        self.retry_at = now + Duration::from_millis(COLLECT_LOOK_MS);
    }
}

impl Maintenance {
    /// Schedules a search of the row's shard, if this accepted value leaves the row's slot empty.
    pub(crate) fn note_accepted(&mut self, row: &Row, value: &StrongValue) {
        if let Some(used) = empty_since(value) {
            self.collection.empty_slots.note(row.shard(), used);
        }
    }
}

impl Replica {
    /// Starts a round for the slots that remain of the last batch, or else for the next batch.
    pub(super) fn collect_empty_slots(&mut self, step: &mut Step<'_>) -> Result<(), Damaged> {
        if step.now.monotonic < self.maintenance.collection.empty_slots.retry_at
            || self.begin_empty_slot_round(step)
        {
            return Ok(());
        }
        if let Some((shard, after)) = self.next_empty_slot_search(step.now) {
            self.find_empty_slots(step, shard, &after)?;
            self.begin_empty_slot_round(step);
        }
        Ok(())
    }

    /// The shard that the next step scans, and the key after which it starts. The shards take turns.
    pub(crate) fn next_empty_slot_search(&self, now: Now) -> Option<(ShardId, Bytes)> {
        let search = &self.maintenance.collection.empty_slots;
        if self.maintenance.collection.has(RoundKind::EmptySlots) {
            return None;
        }
        if search.after.is_some() {
            return search.shard.zip(search.after.clone());
        }
        let before = now.oldest_kept(self.retention.deleted);
        let behind = search.shard.map_or(Bound::Unbounded, Bound::Excluded);
        let later = search.shards.range((behind, Bound::Unbounded));
        let earlier = search
            .shards
            .iter()
            .take_while(|it| Some(*it.0) <= search.shard);
        let (shard, _) = later.chain(earlier).find(|(shard, used)| {
            **used < before && self.may_collect_slots(now, **shard) && self.leads(now, **shard)
        })?;
        Some((*shard, Bytes::new()))
    }

    /// Checks that the search knows every shard in which an absent row has an empty slot.
    pub(crate) fn audit_empty_slots(&self, stored: &StoredRows, audit: &mut SummaryAudit) {
        let search = &self.maintenance.collection.empty_slots;
        for (row, accepted) in &stored.accepted {
            let shard = row.shard();
            if empty_since(&accepted.value).is_some()
                && !stored.records.contains_key(row)
                && self.has_scanned_slots(shard)
                && !self.may_have_collected(shard)
            {
                let is_scanned = search.shard == Some(shard) && search.is_running();
                audit.require(
                    "empty slots",
                    is_scanned || search.shards.contains_key(&shard),
                    || format!("the search does not know the shard of {row:?}"),
                );
            }
        }
    }

    fn may_collect_slots(&self, now: Now, shard: ShardId) -> bool {
        self.serves(shard) && self.may_collect(now, shard)
    }

    /// Scans a shard's slots after the key `after` for the next batch.
    fn find_empty_slots(
        &mut self,
        step: &Step<'_>,
        shard: ShardId,
        after: &Bytes,
    ) -> Result<(), Damaged> {
        let (now, may_collect) = (
            self.clock.moment(step.now),
            self.may_collect_slots(step.now, shard),
        );
        let before = step.now.oldest_kept(self.retention.deleted);
        let (mut room, rows_max) = (
            self.batches.tombstone_search_bytes,
            self.batches.collected_rows,
        );
        let search = &mut self.maintenance.collection.empty_slots;
        (search.shard, search.after, search.rounds) = (Some(shard), None, 0);
        let Some((from, to)) = range_after(shard, after).filter(|_| may_collect) else {
            search.note(shard, Hlc::ZERO);
            return Ok(());
        };
        if after.is_empty() {
            // The scan notes the shard again if it leaves an empty slot behind.
            search.shards.remove(&shard);
        }
        let mut decoded = Ok(());
        let scanned = step.scan(Family::Slot, &from, &to, &mut |key, record| {
            if let Some((row, layout::ACCEPTED)) = layout::slot_row(key)
                && VoteInRow::of_record(&record).is_none()
            {
                match Accepted::from_slot_record(&record).map(|it| empty_since(&it.value)) {
                    Ok(Some(used)) if used < before => search.batch.push(row),
                    Ok(Some(used)) => search.note(shard, used),
                    Ok(None) => {}
                    Err(error) => {
                        decoded = Err(Damaged {
                            key: Bytes::copy_from_slice(key),
                            ..damaged(Family::Slot, &error)
                        });
                        return ControlFlow::Break(());
                    }
                }
            }
            room = room.saturating_sub(key.len() + record.len() + COLLECT_ROW_BYTES);
            if room > 0 && search.batch.len() < rows_max {
                return ControlFlow::Continue(());
            }
            search.after = Some(Bytes::copy_from_slice(key));
            ControlFlow::Break(())
        });
        scanned
            .and(decoded)
            .inspect_err(|_| search.note(shard, now))
    }

    /// Starts a round for those rows of the batch that are still absent and have an empty slot. Returns whether it did.
    fn begin_empty_slot_round(&mut self, step: &mut Step<'_>) -> bool {
        let (mut slots, mut promised) = (Vec::new(), Ballot::ZERO);
        for row in std::mem::take(&mut self.maintenance.collection.empty_slots.batch) {
            // The slot of a row that exists is collected with that row's tombstone.
            if let Ok((slot, None)) = self.load_row(step, &row)
                && slot.value.as_deref().and_then(empty_since).is_some()
            {
                promised = promised.max(slot.promised);
                slots.push(Tombstone {
                    row,
                    state: NO_STATE,
                    accepted: slot.accepted,
                });
            }
        }
        let Some(shard) = slots.first().map(|it| it.row.shard()) else {
            return false;
        };
        let (now, may_collect) = (
            self.clock.moment(step.now),
            self.may_collect_slots(step.now, shard),
        );
        let search = &mut self.maintenance.collection.empty_slots;
        if search.rounds == ROUNDS_MAX || !may_collect {
            search.note(shard, now);
            return false;
        }
        search.rounds += 1;
        search.batch = slots.iter().map(|it| it.row.clone()).collect();
        self.begin_round(step, RoundKind::EmptySlots, shard, slots, promised);
        true
    }
}

/// When a value without a state and without intents was last used. Its ballot does not show that, because a collection can propose the
/// value again.
fn empty_since(value: &StrongValue) -> Option<Hlc> {
    let is_empty = value.state.is_none() && !value.has_intents();
    let written = || value.last_write().map_or(Hlc::ZERO, |it| it.1);
    is_empty.then(|| written().max(value.watermark(Ballot::ZERO).issued))
}
