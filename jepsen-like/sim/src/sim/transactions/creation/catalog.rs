//! The catalog of a run, which the configuration stores in its default levels, and other facts that a node reads from a configuration.

use std::collections::BTreeSet;
use std::sync::Arc;

use hansa_consistency::configuration::{Change, Configuration, Placement};
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::topology::Mixing;
use hansa_consistency::unstable::index::{IndexId, ListedUnique, UniqueIndex};

use crate::sim::node::Node;
use crate::sim::transactions::unique::{KEYSPACE, definition};

/// The start of a catalog that has the index. The round and the result follow.
const PREFIX: &str = "unique ";

/// The index is the first definition of `unique.rs`.
const INDEX: IndexId = IndexId {
    keyspace: KEYSPACE,
    number: 1,
};

/// The latest check of the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Check {
    pub(super) round: u32,
    /// The result, or `None` while the check is running.
    pub(super) duplicates: Option<u64>,
}

impl Check {
    pub(super) fn running(round: u32) -> Check {
        let duplicates = None;
        Check { round, duplicates }
    }

    /// Returns `None` if the configuration does not have the index.
    pub(super) fn of(known: &Configuration) -> Option<Check> {
        let text = str::from_utf8(&known.default_levels).ok()?;
        let (round, duplicates) = text.strip_prefix(PREFIX)?.split_once(' ')?;
        Some(Check {
            round: round.parse().ok()?,
            duplicates: duplicates.parse().ok(),
        })
    }

    /// The change that stores this check.
    pub(super) fn change(self) -> Change {
        let duplicates = self.duplicates.map(|it| it.to_string()).unwrap_or_default();
        Change::DefaultLevels(format!("{PREFIX}{} {duplicates}", self.round).into())
    }

    pub(super) fn has_found_duplicates(self) -> bool {
        self.duplicates.is_some_and(|it| it > 0)
    }

    /// The index as a node with this check applies it.
    pub(super) fn index(self, shards: u16) -> UniqueIndex {
        UniqueIndex {
            has_duplicates: self.duplicates.map_or(self.round > 0, |it| it > 0),
            ..definition(INDEX.number, 0, shards)
        }
    }
}

/// The catalog reader of all simulated replicas.
pub(in crate::sim) fn listed_indexes(known: &Configuration) -> Vec<ListedUnique> {
    Vec::from_iter(Check::of(known).map(|it| ListedUnique {
        id: INDEX,
        is_checking: it.duplicates.is_none(),
    }))
}

/// The configuration of a running node's replica.
pub(super) fn configuration_of(node: &Node) -> Option<&Arc<Configuration>> {
    node.replica.as_ref()?.configuration()
}

pub(super) fn is_strong_only(known: &Configuration) -> bool {
    let keyspace = known.topology.keyspace(KEYSPACE);
    keyspace.is_some_and(|it| it.mixing == Mixing::StrongOnly)
}

/// Whether a node is force-removed, or has a store from before an eviction.
pub(super) fn is_excluded(known: &Configuration, node: NodeId) -> bool {
    let region = known.topology.region_of(node);
    let eviction = region.and_then(|it| known.evictions.regions.get(&it));
    known.moves.gives_up(node) || eviction.is_some_and(|it| known.evictions.renewed(node) < it.at)
}

pub(super) fn placement(known: &Configuration, shard: ShardId) -> Placement {
    Placement::of(&known.topology, &known.moves, shard)
}

/// The nodes for which the barrier waits.
pub(super) fn holders(known: &Configuration) -> BTreeSet<NodeId> {
    let mut holders = BTreeSet::new();
    for shard in known.topology.shards().filter(|it| it.keyspace == KEYSPACE) {
        holders.extend(placement(known, shard).holders().nodes());
    }
    holders.retain(|it| !is_excluded(known, *it));
    holders
}
