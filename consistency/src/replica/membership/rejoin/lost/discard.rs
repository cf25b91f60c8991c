//! Limits a data loss to the shards that a damaged file held. The process that hosts the replica applies a `Discard` to
//! the store before it opens the replica.
//!
//! A shard that has lost some records is useless, because its log positions claim writes that its rows lack. The node therefore
//! deletes all records of that shard, and recovers as after any loss. The shard is then copied from a peer. The other shards keep their
//! rows and logs, as in an old disk image, so they only fetch the entries that they lack.
//!
//! A *voter* is a replica that counts toward a shard's Paxos quorums. A shard without another voter cannot be copied, and is never
//! discarded. Its promises and accepted values are intact, so the node keeps them, and serves the shard again once it has recovered the
//! other shards.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::codec::Encode;
use crate::configuration::Configuration;
use crate::index::StoredIndex;
use crate::key::{NodeId, ShardId};
use crate::layout;
use crate::mutants::{Mutant, Rules};
use crate::port::{Damaged, Family, Reader, Write};
use crate::replica::shard::LogStates;
use crate::replica::stored::read_named;
use crate::topology::Topology;

/// The shards of which `node` is the only voter in `topology`. If `configuration` has a rebalancing in progress, also includes such shards
/// of the old topology.
pub fn only_voter_shards(
    node: NodeId,
    topology: &Topology,
    configuration: Option<&Configuration>,
) -> BTreeSet<ShardId> {
    let under_way = configuration.and_then(|it| it.moves.under_way.as_ref());
    let topologies = under_way.map(|it| &*it.from).into_iter().chain([topology]);
    let of = |topology: &Topology| -> Vec<ShardId> {
        let shards = topology.shards();
        let is_only_voter = |shard: &ShardId| topology.voters(*shard).nodes().eq([node]);
        shards.filter(is_only_voter).collect()
    };
    topologies.flat_map(of).collect()
}

/// The damaged parts of a store that a node discards.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Discard {
    /// Shards that lose all records. Each must have another voter.
    pub shards: BTreeSet<ShardId>,
    /// Shards that have no other voter, and lose only their log entries. The rows contain the effects of those entries.
    pub logs: BTreeSet<ShardId>,
}

impl Discard {
    /// The records to delete. Each pair selects all records of one shard in one column family.
    pub fn records(&self) -> impl Iterator<Item = (Family, ShardId)> + '_ {
        let families = |shard| [Family::Data, Family::Slot, Family::Log].map(|it| (it, shard));
        let logs = self.logs.iter().map(|shard| (Family::Log, *shard));
        self.shards.iter().copied().flat_map(families).chain(logs)
    }

    /// The changes to the metadata, which must be written in one batch. The replica may be opened when these changes and the deletion of
    /// [`Discard::records`] are durable. Both steps can be repeated after a crash.
    ///
    /// # Errors
    /// The metadata is damaged.
    pub fn metadata(&self, reader: &dyn Reader, rules: Rules) -> Result<Vec<Write>, Damaged> {
        let write = |key: Bytes, value| Write {
            family: Family::Meta,
            key,
            value,
        };
        let mut writes = Vec::new();
        read_named::<LogStates>(reader, layout::LOGS, |key, before| {
            let Some((first, _)) = layout::log_states_of(key) else {
                return;
            };
            let (mut after, shard) = (before.clone(), |index| ShardId { index, ..first });
            after.0.retain(|(index, _)| {
                !self.shards.contains(&shard(*index))
                    || rules.broken(Mutant::DiscardKeepsLogPositions)
            });
            for (index, log) in &mut after.0 {
                if self.logs.contains(&shard(*index)) {
                    (log.logged, log.dropped, log.bytes) = (log.applied, log.applied, 0);
                }
            }
            if after != before {
                writes.push(write(Bytes::copy_from_slice(key), Some(after.to_record())));
            }
        })?;
        for shard in &self.shards {
            let keys = [
                layout::epoch,
                layout::seals,
                layout::snapshot,
                layout::forgotten,
            ];
            writes.extend(keys.map(|key| write(key(*shard), None)));
        }
        // Delete the record of where each shard's change history begins, because its log entries are gone. The history then begins at the
        // applied positions.
        let histories = self.shards.iter().chain(&self.logs);
        writes.extend(histories.map(|shard| write(layout::history(*shard), None)));
        // The damaged files may have held index entries, and the entries of the discarded rows remain.
        if !rules.broken(Mutant::DiscardKeepsIndexes) {
            for mut index in StoredIndex::load_all(reader)? {
                index.restart_backfill();
                index.restart_sweep();
                writes.push(write(index.record_key(), Some(index.to_record())));
            }
        }
        let was_lost = reader.get(Family::Meta, layout::LOST)?.is_some();
        if !self.shards.is_empty() && !was_lost {
            writes.push(write(layout::LOST.into(), Some(1u64.to_record())));
            writes.push(write(layout::PARTIAL_LOSS.into(), Some(1u64.to_record())));
        }
        Ok(writes)
    }
}
