//! The topology: a cluster's regions, nodes and keyspaces, and the nodes that store each shard.
//!
//! All nodes have the same topology. It identifies everything by number, and the caller keeps the human-readable names.
//! Within a region, rendezvous hashing (Thaler and Ravishankar, 1998) assigns shards to nodes, so every node computes
//! the same replicas without communication. The replicas of a shard go to different zones of the region
//! (`topology/zones.rs`). During rebalancing, [`Placement`](crate::configuration::Placement) combines the old and the
//! new topology.

mod zones;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::key::{ClusterId, FieldType, KeyspaceId, NodeId, RegionId, Row, ShardId};
use crate::quorum::Voters;

pub(crate) use zones::spread;

/// The type of a keyspace's rows. It is declared per keyspace, so two regions cannot create the same key with different
/// types.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ValueType {
    /// A byte string. The write with the highest version wins.
    Register,
    /// A sum of increments and decrements.
    Counter,
    /// A counter that never goes below zero.
    Quota,
    /// A set of elements. A concurrent add wins over a remove.
    Set,
    /// An estimate of how many different items were added.
    Distinct,
    /// Bytes. A write replaces the values that its client had read, and concurrent writes remain as siblings.
    Multi,
    /// Named fields. Each field has its own type, which is part of its key.
    Map,
    /// The registers under one partition key, stored as one object so that a strong write can change several of them at
    /// once.
    Bundle,
}

impl ValueType {
    /// All variants.
    pub const ALL: [ValueType; 8] = [
        ValueType::Register,
        ValueType::Counter,
        ValueType::Quota,
        ValueType::Set,
        ValueType::Distinct,
        ValueType::Multi,
        ValueType::Map,
        ValueType::Bundle,
    ];
}

/// Whether a keyspace accepts writes at different levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mixing {
    /// All levels are accepted. A strong write wins over every concurrent eventual write.
    StrongWins,
    /// Only strong writes are accepted, so no write can bypass a compare-and-set.
    StrongOnly,
}

/// One keyspace's policy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keyspace {
    /// The type of the keyspace's rows.
    pub value_type: ValueType,
    /// The regions that hold the keyspace, in order. Empty once the keyspace is *purged*, which deletes its data from all nodes.
    pub regions: Vec<RegionId>,
    /// The number of replicas of each shard in each region. A region with fewer nodes has one replica on each node.
    pub replicas: u16,
    /// The number of shards.
    pub shards: u16,
    /// Whether the keyspace accepts writes at levels weaker than `strong`.
    pub mixing: Mixing,
    /// The time to live of registers, counters and set elements; `None` if they do not expire. A register's write can override it.
    pub ttl: Option<Duration>,
    /// Whether each region has its own quorums. Operations at level `strong` are then linearizable only within a region. Such a keyspace
    /// must hold registers.
    pub is_regional: bool,
}

impl Keyspace {
    /// The value type of a row in this keyspace, or `None` if the keyspace cannot contain the row. Never [`ValueType::Map`].
    pub fn holds(&self, row: &Row) -> Option<ValueType> {
        match self.value_type {
            _ if row.is_internal() => Some(ValueType::Register),
            ValueType::Map => row.field().map(|field| match field.field_type {
                FieldType::Register => ValueType::Register,
                FieldType::Counter => ValueType::Counter,
                // A flag is stored like a set with a single element.
                FieldType::Set | FieldType::Flag => ValueType::Set,
            }),
            value_type => {
                let fits = row.has_element() == (value_type == ValueType::Set);
                fits.then_some(value_type)
            }
        }
    }
}

/// The whole cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Topology {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The nodes of each region, in ascending order unless the region has [zones](Topology::set_zones).
    pub regions: BTreeMap<RegionId, Vec<NodeId>>,
    /// The keyspaces; a keyspace's id is its position.
    pub keyspaces: Vec<Keyspace>,
    /// [`KeyspaceId::SYSTEM`], if the cluster has one. Its only shard has the same replicas as the first shard of the
    /// first keyspace.
    pub system: Option<Keyspace>,
    /// Nodes that have left or are leaving, with their regions. Rows and logs still refer to these nodes by number, so a node number
    /// always belongs to the same region.
    ///
    /// A later topology may give such a number to a new node. The node that proposes that topology must ensure
    /// that the former node was not force-removed, that every member knows a configuration without the former node, and that the former
    /// node can no longer connect.
    pub former: BTreeMap<NodeId, RegionId>,
    /// Regions that hold a keyspace and serve its reads, but neither write it nor vote on it.
    pub read_only: BTreeSet<(KeyspaceId, RegionId)>,
}

impl Topology {
    /// All nodes, in order of regions.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.regions.values().flatten().copied()
    }

    /// Whether a node is in the topology.
    pub fn has(&self, node: NodeId) -> bool {
        self.regions.values().any(|nodes| nodes.contains(&node))
    }

    /// The region of a current or former node.
    pub fn region_of(&self, node: NodeId) -> Option<RegionId> {
        self.regions
            .iter()
            .find(|(_, nodes)| nodes.contains(&node))
            .map(|(region, _)| *region)
            .or_else(|| self.former.get(&node).copied())
    }

    /// The type of a row, or `None` if the topology cannot contain the row.
    pub fn holds(&self, row: &Row) -> Option<ValueType> {
        self.keyspace(row.shard().keyspace)?.holds(row)
    }

    /// A keyspace's policy, or `None` if the keyspace does not exist.
    pub fn keyspace(&self, id: KeyspaceId) -> Option<&Keyspace> {
        match id {
            KeyspaceId::SYSTEM => self.system.as_ref(),
            id => self.keyspaces.get(usize::from(id.0)),
        }
    }

    /// Whether each region of a keyspace has its own quorums.
    pub fn is_regional(&self, id: KeyspaceId) -> bool {
        self.keyspace(id).is_some_and(|it| it.is_regional)
    }

    /// Whether a keyspace is purged. A purged keyspace keeps its position, and its ID is never used again.
    pub(crate) fn is_purged(&self, id: KeyspaceId) -> bool {
        self.keyspace(id).is_some_and(|it| it.regions.is_empty())
    }

    /// The keyspaces that are not purged, in order, without the system keyspace.
    pub fn unpurged_keyspaces(&self) -> impl Iterator<Item = KeyspaceId> + '_ {
        let all = (0..).map(KeyspaceId).zip(&self.keyspaces);
        all.filter(|(_, it)| !it.regions.is_empty())
            .map(|(id, _)| id)
    }

    /// Every shard of every keyspace that is not purged, in order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + '_ {
        let named = (0..).map(KeyspaceId).zip(&self.keyspaces);
        let system = self.system.iter().map(|it| (KeyspaceId::SYSTEM, it));
        let held = named.chain(system).filter(|(_, it)| !it.regions.is_empty());
        held.flat_map(|(keyspace, policy)| {
            (0..policy.shards).map(move |index| ShardId { keyspace, index })
        })
    }

    /// The regions that hold a keyspace and are not read-only for it: they write it, and vote on it.
    pub fn voting_regions(&self, id: KeyspaceId) -> impl Iterator<Item = RegionId> + '_ {
        let id = match id {
            KeyspaceId::SYSTEM => KeyspaceId(0),
            _ => id,
        };
        let holders = self.keyspace(id).into_iter().flat_map(|it| &it.regions);
        holders
            .copied()
            .filter(move |region| !self.read_only.contains(&(id, *region)))
    }

    /// The replicas of a shard in its voting regions.
    pub fn voters(&self, shard: ShardId) -> Voters {
        Voters::new(self.replicas(shard)).within(self.voting_regions(shard.keyspace))
    }

    /// The replicas of a shard, by region.
    pub fn replicas(&self, shard: ShardId) -> BTreeMap<RegionId, Vec<NodeId>> {
        // Place the shard of the system keyspace like the first shard of the first keyspace, so that it never makes a node depend on an
        // additional peer.
        let shard = match shard.keyspace {
            KeyspaceId::SYSTEM => ShardId {
                keyspace: KeyspaceId(0),
                index: 0,
            },
            _ => shard,
        };
        let Some(policy) = self.keyspace(shard.keyspace) else {
            return BTreeMap::new();
        };
        let hold = |region: &RegionId| {
            let nodes = self.regions.get(region)?;
            let chosen = rendezvous(shard, nodes, usize::from(policy.replicas));
            (!chosen.is_empty()).then_some((*region, chosen))
        };
        policy.regions.iter().filter_map(hold).collect()
    }
}

/// The `count` nodes with the highest weight for a shard, spread over the zones, in order of node ids.
fn rendezvous(shard: ShardId, nodes: &[NodeId], count: usize) -> Vec<NodeId> {
    let weight = |node: NodeId| {
        let mut name = [0; 6];
        name[..4].copy_from_slice(&shard.prefix());
        name[4..].copy_from_slice(&node.0.to_be_bytes());
        xxhash_rust::xxh3::xxh3_64(&name)
    };
    spread(nodes, count, |node| Reverse((weight(node), node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(nodes: u16, replicas: u16) -> Topology {
        let regions = (0..3)
            .map(|r| {
                let ids = (0..nodes).map(|n| NodeId(u16::from(r) * nodes + n));
                (RegionId(r), ids.collect())
            })
            .collect();
        Topology {
            cluster: ClusterId(1),
            regions,
            system: None,
            former: BTreeMap::new(),
            read_only: [].into(),
            keyspaces: vec![Keyspace {
                value_type: ValueType::Register,
                regions: vec![RegionId(0), RegionId(1), RegionId(2)],
                replicas,
                shards: 256,
                mixing: Mixing::StrongWins,
                ttl: None,
                is_regional: false,
            }],
        }
    }

    #[test]
    fn system_shard_has_the_same_replicas_as_the_first_shard() {
        let mut topology = topology(5, 3);
        let system = Keyspace {
            shards: 1,
            ..topology.keyspaces[0].clone()
        };
        topology.system = Some(system);
        let shards: Vec<ShardId> = topology.shards().collect();
        let (first, last) = (shards[0], shards[shards.len() - 1]);
        assert_eq!((last.keyspace, last.index), (KeyspaceId::SYSTEM, 0));
        assert_eq!(topology.replicas(last), topology.replicas(first));
    }

    #[test]
    fn shards_are_placed_in_every_region_and_spread_evenly_over_nodes() {
        let topology = topology(5, 3);
        let mut load = BTreeMap::new();
        for shard in topology.shards() {
            let replicas = topology.replicas(shard);
            assert_eq!(replicas.len(), 3);
            for node in replicas.values().flatten() {
                *load.entry(*node).or_insert(0) += 1;
            }
            assert!(replicas.values().all(|nodes| nodes.len() == 3));
        }
        assert!(
            load.values().all(|held| (100..210).contains(held)),
            "{load:?}"
        );
    }

    #[test]
    fn removing_a_node_moves_only_the_shards_that_it_held() {
        let before = topology(5, 3);
        let mut after = before.clone();
        after.regions.get_mut(&RegionId(0)).unwrap().remove(2);
        for shard in before.shards() {
            let (old, new) = (
                &before.replicas(shard)[&RegionId(0)],
                &after.replicas(shard)[&RegionId(0)],
            );
            if !old.contains(&NodeId(2)) {
                assert_eq!(old, new);
            }
        }
    }
}
