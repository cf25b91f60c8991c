//! Tests replica placement in a region with availability zones, on topologies that are generated from fixed seeds. The *configuration
//! voters* are the nodes that vote on changes to the cluster's metadata.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::{Moves, deciders};
use hansa_consistency::key::{ClusterId, NodeId, RegionId, ShardId};
use hansa_consistency::topology::{Keyspace, Mixing, Topology, ValueType};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const REGION: RegionId = RegionId(0);
const SEEDS: u64 = 300;

type Zones = Vec<Vec<NodeId>>;

/// Returns 1 to 12 nodes in 1 to 5 zones, and a replication factor from 1 to 5.
fn generate(seed: u64) -> (Zones, u16) {
    let draw = |name: u16, bound: u64| xxh3_64_with_seed(&name.to_be_bytes(), seed) % bound;
    let (nodes, count) = (1 + draw(100, 12) as u16, 1 + draw(101, 5));
    let mut zones = BTreeMap::<u64, Vec<NodeId>>::new();
    for node in 0..nodes {
        zones
            .entry(draw(node, count))
            .or_default()
            .push(NodeId(node));
    }
    (zones.into_values().collect(), 1 + draw(102, 5) as u16)
}

fn topology(zones: Zones, replicas: u16, shards: u16) -> Topology {
    let mut topology = Topology {
        cluster: ClusterId(1),
        regions: BTreeMap::new(),
        keyspaces: vec![Keyspace {
            value_type: ValueType::Register,
            regions: vec![REGION],
            replicas,
            shards,
            mixing: Mixing::StrongWins,
            ttl: None,
            is_regional: false,
        }],
        system: None,
        former: BTreeMap::new(),
        read_only: BTreeSet::new(),
    };
    topology.set_zones(REGION, zones);
    topology
}

fn replicas_of(topology: &Topology, shard: ShardId) -> Vec<NodeId> {
    topology.replicas(shard).remove(&REGION).unwrap_or_default()
}

/// Whether the chosen nodes are spread evenly: the numbers of chosen nodes in any two zones differ by at most one, unless all nodes of
/// the zone with fewer are chosen.
fn is_even(zones: &Zones, chosen: &[NodeId]) -> bool {
    let count = |zone: &Vec<NodeId>| zone.iter().filter(|it| chosen.contains(it)).count();
    let most = zones.iter().map(count).max().unwrap();
    zones
        .iter()
        .all(|it| count(it) == it.len() || count(it) + 1 >= most)
}

#[test]
fn zones_survive_encoding_and_do_not_depend_on_the_order_of_their_nodes() {
    for seed in 0..SEEDS {
        let (zones, replicas) = generate(seed);
        let first = topology(zones.clone(), replicas, 1);
        let decoded = Topology::from_record(&first.to_record()).unwrap();
        let found: BTreeSet<Vec<NodeId>> = decoded.zones(REGION).map(<[NodeId]>::to_vec).collect();
        assert_eq!(found, zones.iter().cloned().collect(), "seed {seed}");
        assert_eq!(first.has_zones(), zones.len() > 1, "seed {seed}");
        let reverse = |zone: Vec<NodeId>| zone.into_iter().rev().collect();
        let reversed: Zones = zones.into_iter().rev().map(reverse).collect();
        assert_eq!(topology(reversed, replicas, 1), first, "seed {seed}");
    }
}

#[test]
fn replicas_and_configuration_voters_spread_evenly_over_zones() {
    for seed in 0..SEEDS {
        let (zones, replicas) = generate(seed);
        let topology = topology(zones.clone(), replicas, 16);
        let expected = topology.nodes().count().min(replicas.into());
        for shard in topology.shards() {
            let chosen = replicas_of(&topology, shard);
            assert!(
                chosen.is_sorted_by(|left, right| left < right),
                "seed {seed}"
            );
            assert_eq!(chosen.len(), expected, "seed {seed}");
            assert!(
                is_even(&zones, &chosen),
                "seed {seed}: {chosen:?} of {zones:?}"
            );
        }
        let voters: Vec<NodeId> = deciders(&topology).nodes().collect();
        assert!(
            is_even(&zones, &voters),
            "seed {seed}: {voters:?} of {zones:?}"
        );
    }
}

#[test]
fn a_region_without_zones_has_the_placement_of_plain_rendezvous_hashing() {
    for seed in 0..SEEDS {
        let (zones, replicas) = generate(seed);
        let topology = topology(vec![zones.concat()], replicas, 16);
        let nodes: Vec<NodeId> = (0..zones.concat().len() as u16).map(NodeId).collect();
        assert_eq!(topology.regions[&REGION], nodes);
        assert!(
            deciders(&topology)
                .nodes()
                .eq(nodes.iter().copied().take(3))
        );
        for shard in topology.shards() {
            let mut expected = nodes.clone();
            expected.sort_by_key(|node| {
                Reverse(xxh3_64(
                    &[&shard.prefix()[..], &node.0.to_be_bytes()[..]].concat(),
                ))
            });
            expected.truncate(replicas.into());
            expected.sort_unstable();
            assert_eq!(replicas_of(&topology, shard), expected, "seed {seed}");
        }
    }
}

/// Adding a node is the inverse of removing it, so this test also shows that adding a node moves replicas only to the new node.
#[test]
fn removing_a_node_from_a_zone_moves_only_its_own_replicas() {
    for seed in 0..SEEDS {
        let (zones, replicas) = generate(seed);
        let before = topology(zones.clone(), replicas, 16);
        let leaving = NodeId((seed % before.nodes().count() as u64) as u16);
        let mut remaining = zones;
        for zone in &mut remaining {
            zone.retain(|it| *it != leaving);
        }
        let after = topology(remaining, replicas, 16);
        for shard in before.shards() {
            let (old, new) = (replicas_of(&before, shard), replicas_of(&after, shard));
            assert!(
                old.iter().all(|it| *it == leaving || new.contains(it)),
                "seed {seed}: {old:?} -> {new:?}"
            );
        }
    }
}

#[test]
fn zones_of_equal_size_give_every_node_a_similar_number_of_shards() {
    for (count, replicas) in [(3, 3), (4, 3), (2, 3), (3, 1)] {
        let zone = |zone: u16| (0..3).map(|at| NodeId(at * count + zone)).collect();
        let topology = topology((0..count).map(zone).collect(), replicas, 4096);
        let mut load = BTreeMap::<NodeId, u32>::new();
        for node in topology.shards().flat_map(|it| replicas_of(&topology, it)) {
            *load.entry(node).or_default() += 1;
        }
        let mean = 4096 * u32::from(replicas) / (3 * u32::from(count));
        assert_eq!(load.len(), 3 * usize::from(count));
        assert!(
            load.values().all(|it| it.abs_diff(mean) < mean / 5),
            "{load:?}"
        );
    }
}

#[test]
fn a_change_of_zones_starts_a_rebalancing_that_can_be_rolled_back() {
    let nodes = |numbers: &[u16]| numbers.iter().copied().map(NodeId).collect::<Vec<_>>();
    let before = topology(vec![nodes(&[0, 1, 2, 3])], 3, 16);
    let after = topology(vec![nodes(&[0, 1]), nodes(&[2]), nodes(&[3])], 3, 16);
    let none = BTreeSet::new();
    let moves = Moves::default()
        .followed_by((&before, &after), &none, 1)
        .unwrap();
    let under_way = moves.under_way.as_ref().unwrap();
    assert!(under_way.sealing.contains(&REGION));
    assert_eq!(*under_way.from, before);
    let back = moves.followed_by((&after, &before), &none, 2).unwrap();
    assert_eq!(back.under_way, None);
}
