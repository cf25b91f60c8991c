//! The catalog of a run, which the configuration stores in its default levels, and other facts that a node reads from a configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::configuration::{Change, Configuration, Placement};
use hansa_consistency::index::{IndexId, ListedUnique, UniqueIndex};
use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::topology::Mixing;

use crate::sim::node::Node;
use crate::sim::transactions::unique::{KEYSPACE, definition};

/// The start of an encoded catalog. The number of changes and the indexes follow.
const PREFIX: &str = "unique ";

/// The latest check of an index.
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

    pub(super) fn has_found_duplicates(self) -> bool {
        self.duplicates.is_some_and(|it| it > 0)
    }
}

/// The unique indexes of the keyspace. All of them are on the same field, so they have the same duplicates.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Catalog {
    /// The number of creations and drops so far. It also numbers a new index.
    pub(super) changes: u32,
    /// The check of each index, by the number of the index.
    pub(super) checks: BTreeMap<u32, Check>,
}

impl Catalog {
    pub(super) fn of(known: &Configuration) -> Catalog {
        let decode_index = |word: &str| {
            let mut numbers = word.split(':').map(|it| it.parse::<u32>().ok());
            let (number, round) = (numbers.next()??, numbers.next()??);
            let duplicates = numbers.next()?.map(u64::from);
            Some((number, Check { round, duplicates }))
        };
        let text = str::from_utf8(&known.default_levels).unwrap_or_default();
        let mut words = text.strip_prefix(PREFIX).unwrap_or_default().split(' ');
        Catalog {
            changes: words.next().and_then(|it| it.parse().ok()).unwrap_or(0),
            checks: words.filter_map(decode_index).collect(),
        }
    }

    fn store(&self) -> Change {
        let mut text = format!("{PREFIX}{}", self.changes);
        for (number, check) in &self.checks {
            let duplicates = check.duplicates.map(|it| it.to_string());
            text += &format!(
                " {number}:{}:{}",
                check.round,
                duplicates.unwrap_or_default()
            );
        }
        Change::DefaultLevels(text.into())
    }

    pub(super) fn create_index(mut self) -> Change {
        self.changes += 1;
        self.checks.insert(self.changes, Check::running(0));
        self.store()
    }

    pub(super) fn drop_index(mut self, number: u32) -> Change {
        self.changes += 1;
        self.checks.remove(&number);
        self.store()
    }

    pub(super) fn set_check(mut self, number: u32, check: Check) -> Change {
        self.checks.insert(number, check);
        self.store()
    }

    pub(super) fn check(&self, number: u32) -> Option<Check> {
        self.checks.get(&number).copied()
    }

    pub(super) fn numbers(&self) -> Vec<u32> {
        self.checks.keys().copied().collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.checks.is_empty()
    }

    /// The first index whose check has found duplicates.
    pub(super) fn violated(&self) -> Option<(u32, Check)> {
        let mut checks = self.checks.iter().map(|it| (*it.0, *it.1));
        checks.find(|it| it.1.has_found_duplicates())
    }

    /// The indexes as a node applies them.
    pub(super) fn indexes(&self, shards: u16) -> Vec<UniqueIndex> {
        let index = |(&number, check): (&u32, &Check)| {
            let mut index = definition(1, number.into(), shards);
            index.index.id.number = number;
            index.has_duplicates = check.duplicates.map_or(check.round > 0, |it| it > 0);
            index
        };
        self.checks.iter().map(index).collect()
    }
}

/// The catalog reader of all simulated replicas.
pub(in crate::sim) fn listed_indexes(known: &Configuration) -> Vec<ListedUnique> {
    let listed = |(number, check): (u32, Check)| ListedUnique {
        id: IndexId {
            keyspace: KEYSPACE,
            number,
        },
        key_prefix: Bytes::new(),
        is_checking: check.duplicates.is_none(),
    };
    Catalog::of(known).checks.into_iter().map(listed).collect()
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
