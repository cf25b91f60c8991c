//! Reports where shards are stored, so that operators can see what the loss of some nodes affects.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::configuration::{Stage, deciders};
use hansa_consistency::key::{KeyspaceId, NodeId, ShardId};
use hansa_consistency::quorum::Voters;
use hansa_consistency::replica::Status;
use hansa_consistency::topology::Topology;
use hansa_proto::v1;

use crate::health::spare;
use crate::settings::Names;

/// The topologies whose quorums requests need now. Only the joint stage of rebalancing needs two.
fn topologies_in_force(names: &Names) -> Vec<&Topology> {
    match names.under_way() {
        Some(it) if it.stage == Stage::Learning => vec![&it.from],
        Some(it) if it.stage == Stage::Joint => vec![&it.from, names.topology()],
        _ => vec![names.topology()],
    }
}

fn shards(topology: &Topology, keyspace: KeyspaceId) -> impl Iterator<Item = ShardId> + use<> {
    let count = topology.keyspace(keyspace).map_or(0, |it| it.shards);
    (0..count).map(move |index| ShardId { keyspace, index })
}

/// Describes the replicas of all shards, and the broken links between nodes.
pub(super) fn cluster_placement(
    names: &Names,
    status: &Status,
    reports: &[v1::NodeReport],
) -> v1::ClusterPlacement {
    let topologies = topologies_in_force(names);
    let numbers = |nodes: &Voters| nodes.nodes().map(|it| u32::from(it.0)).collect::<Vec<_>>();
    let layouts = |shard: ShardId| {
        let layout = |topology: &&Topology| {
            let all = Voters::new(topology.replicas(shard));
            let voters = all.within(topology.voting_regions(shard.keyspace));
            (numbers(&all), numbers(&voters))
        };
        topologies
            .iter()
            .map(layout)
            .filter(|it| !it.0.is_empty())
            .collect::<BTreeSet<_>>()
    };
    let group = |(layouts, shards): (BTreeSet<_>, u32)| v1::ShardGroup {
        shards,
        layouts: layouts
            .into_iter()
            .map(|(replicas, voters)| v1::ShardLayout { replicas, voters })
            .collect(),
    };
    let keyspaces = names.named_keyspaces().map(|(id, keyspace)| {
        let mut counts = BTreeMap::new();
        for shard in shards(names.topology(), id) {
            *counts.entry(layouts(shard)).or_default() += 1;
        }
        v1::KeyspacePlacement {
            keyspace: keyspace.name.clone(),
            groups: counts.into_iter().map(group).collect(),
        }
    });
    let unreachable = |id: NodeId| {
        let report = reports.iter().find(|it| it.node == names.node_name(id));
        let peers = report
            .into_iter()
            .flat_map(|it| &it.status)
            .flat_map(|it| &it.peers);
        peers
            .filter(|it| !it.reachable)
            .filter_map(|it| Some(u32::from(names.node(&it.node)?.0)))
            .collect()
    };
    let nodes = names.members().map(|(id, _)| v1::PlacedNode {
        number: id.0.into(),
        evicted: status.peers.iter().any(|it| it.node == id && it.evicted),
        unreachable: unreachable(id),
        name: names.node_name(id).to_owned(),
        region: names.region_name(names.region_of(id)).to_owned(),
        zone: names.zone(id).unwrap_or_default().to_owned(),
    });
    let system = ShardId {
        keyspace: KeyspaceId::SYSTEM,
        index: 0,
    };
    v1::ClusterPlacement {
        nodes: nodes.collect(),
        keyspaces: keyspaces.collect(),
        system: Some(group((layouts(system), 1))),
        needs_all_voters: status.configuration.is_none(),
        configuration_voters: numbers(&deciders(names.topology())),
    }
}

/// Counts the voting regions of a keyspace, and those that still have a majority of the replicas of its worst shard.
pub(super) fn keyspace_quorum(
    names: &Names,
    id: KeyspaceId,
    down: &BTreeSet<NodeId>,
) -> Option<v1::KeyspaceQuorum> {
    let count = |topology: &Topology| {
        let regions = topology.voting_regions(id).count();
        let affected = shards(topology, id).take_while(|_| !down.is_empty());
        let up = affected.map(|shard| {
            topology
                .voters(shard)
                .regions_reached(|it| !down.contains(&it))
                .len()
        });
        v1::KeyspaceQuorum {
            regions: regions as u32,
            regions_up: up.min().unwrap_or(regions) as u32,
        }
    };
    let topologies = topologies_in_force(names)
        .into_iter()
        .filter(|it| !it.is_regional(id));
    let counts = topologies.map(count).filter(|it| it.regions > 0);
    counts.min_by_key(|it| spare(it.regions as usize, it.regions_up as usize))
}
