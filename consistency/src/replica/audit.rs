//! Compares a replica's state in memory with its store.
//!
//! Each step must store everything that a restart needs in the same batch as the change itself. If it does not, the bug shows only when the
//! node crashes before the next write of that record. The audit finds such a bug without a crash. It reads all metadata and all slots (the
//! acceptor state of each row), so only tests call it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use crate::codec::Encode;
use crate::key::ShardId;
use crate::layout;
use crate::port::{Damaged, Reader};
use crate::version::ShardEpoch;

use super::Replica;
use super::seals::Seals;
use super::shard::{LogState, LogStates, RowCopy, Shard, Watermarks};
use super::stored::read_named;

impl Replica {
    /// Describes each difference between this replica's state and the state that it would load from `reader`. Also reports each cached
    /// total (`tally.rs`) that differs from the sum over the shards. `reader` must show the writes of all steps.
    ///
    /// # Errors
    /// [`Damaged`] if a record of metadata or of a slot is damaged.
    pub fn audit(&self, reader: &dyn Reader) -> Result<Vec<String>, Damaged> {
        // Skip a removed node. It keeps the stored records of the shards that it no longer holds, so its store differs from its memory.
        if self.is_removed() {
            return Ok(Vec::new());
        }
        let mut faults = self.audit_tally();
        faults.extend(self.audit_log_positions(reader)?);
        faults.extend(self.audit_request_ids(reader)?);
        let epochs: BTreeMap<_, ShardEpoch> = by_shard(reader, layout::EPOCH, layout::epoch_of)?;
        faults.extend(self.audit_records("epoch", epochs, |it| it.epoch));
        let seals: BTreeMap<_, Seals> = by_shard(reader, layout::SEALS, layout::seals_of)?;
        faults.extend(self.audit_records("seals", seals, |it| it.seals.clone()));
        let watermarks: BTreeMap<_, Watermarks> =
            by_shard(reader, layout::FORGOTTEN, layout::forgotten_of)?;
        faults.extend(self.audit_records("watermarks", watermarks, |it| it.watermarks));

        let copies: BTreeMap<_, RowCopy> = by_shard(reader, layout::SNAPSHOT, layout::snapshot_of)?;
        let copies = copies.into_iter().map(|(shard, it)| (shard, Some(it)));
        // `from`, the sender of the last copied page, exists only in memory, so leave it out of the comparison.
        let copy_of = |held: &Shard| held.copy.clone().map(|it| RowCopy { from: None, ..it });
        faults.extend(self.audit_records("row copy", copies.collect(), copy_of));

        let stored: BTreeMap<_, u64> = by_shard(reader, layout::LEAVING, layout::leaving_of)?;
        let stored: BTreeSet<ShardId> = stored.into_keys().collect();
        let deleting: BTreeSet<ShardId> = self.membership.moving().deleting().collect();
        if stored != deleting {
            faults.push(format!(
                "the node is deleting {deleting:?}, but a restart would resume deleting {stored:?}"
            ));
        }
        Ok(faults)
    }

    /// Compares one kind of record that each shard has. A missing record means the default value.
    fn audit_records<T: Default + PartialEq + Debug>(
        &self,
        name: &str,
        mut stored: BTreeMap<ShardId, T>,
        in_memory: impl Fn(&Shard) -> T,
    ) -> Vec<String> {
        let mut faults = Vec::new();
        for (shard, held) in &self.shards {
            let (memory, store) = (in_memory(held), stored.remove(shard).unwrap_or_default());
            if memory != store {
                faults.push(format!(
                    "{name} of {shard:?}: {memory:?} in memory, but {store:?} in the store"
                ));
            }
        }
        for shard in stored.keys() {
            faults.push(format!(
                "{name} of {shard:?}: stored, but the shard is not held"
            ));
        }
        faults
    }

    fn audit_log_positions(&self, reader: &dyn Reader) -> Result<Vec<String>, Damaged> {
        let mut stored = BTreeMap::new();
        read_named::<LogStates>(reader, layout::LOGS, |key, states| {
            if let Some((first, origin)) = layout::log_states_of(key) {
                for (index, state) in states.0 {
                    stored.insert((ShardId { index, ..first }, origin), state);
                }
            }
        })?;
        let mut faults = Vec::new();
        let positions = |it: &LogState| (it.applied, it.dropped, it.hlc, it.bytes);
        for (shard, held) in &self.shards {
            for (origin, memory) in &held.logs {
                let store = stored.remove(&(*shard, *origin)).unwrap_or_default();
                if self.bookkeeping.is_outdated(*shard, *origin) {
                    continue;
                }
                // After a data loss, startup shortens the node's own logs only in memory.
                let is_shortened = origin.node == self.me.node && memory.logged < store.logged;
                if positions(memory) != positions(&store)
                    || (memory.logged != store.logged && !is_shortened)
                {
                    faults.push(format!("log {origin:?} of {shard:?}: {memory:?} in memory, but {store:?} in the store"));
                }
            }
        }
        stored.retain(|(shard, origin), _| !self.bookkeeping.is_outdated(*shard, *origin));
        for (shard, origin) in stored.keys() {
            faults.push(format!(
                "log {origin:?} of {shard:?}: stored, but not in memory"
            ));
        }
        Ok(faults)
    }
}

/// Reads the records whose keys consist of `prefix` and a shard.
fn by_shard<T: Encode>(
    reader: &dyn Reader,
    prefix: &[u8],
    shard_of: fn(&[u8]) -> Option<ShardId>,
) -> Result<BTreeMap<ShardId, T>, Damaged> {
    let mut records = BTreeMap::new();
    read_named::<T>(reader, prefix, |key, record| {
        records.extend(shard_of(key).map(|shard| (shard, record)));
    })?;
    Ok(records)
}
