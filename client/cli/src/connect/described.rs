//! Converts the *topology* (the cluster's regions, nodes and keyspaces) from a node's reply to the `TopologySpec` type,
//! which also represents a parsed topology file.

use hansa_client::admin::{KeyspaceInfo, RegionInfo, TopologyReply};
use hansa_node::settings::{
    Fleet, KEYS_TYPE, KeyspaceSettings, NodePool, NodeSettings, Protection, RegionSettings,
    TopologySettings, TopologySpec, Zones,
};

use crate::terminal::text::span;

/// Reconstructs a node's topology file from its reply.
pub(crate) fn described(reply: &TopologyReply) -> TopologySpec {
    let named = |name: &String| Some(name.clone()).filter(|it| !it.is_empty());
    let protection = |it: &KeyspaceInfo| Protection {
        restricted: it.restricted && it.r#type != KEYS_TYPE,
        part_of: named(&it.part_of),
        prefix: it.prefix.clone(),
        encrypted_by: named(&it.encrypted_by),
        read_only: it.read_only.iter().cloned().collect(),
    };
    let protections = reply
        .keyspaces
        .iter()
        .map(|it| (it.name.clone(), protection(it)));
    let witnesses = reply.regions.iter().filter(|it| it.witness);
    let mut spec = TopologySpec::from(TopologySettings {
        cluster_id: reply.cluster_id.clone(),
        epoch: reply.epoch,
        regions: reply.regions.iter().map(region_settings).collect(),
        keyspaces: reply.keyspaces.iter().map(keyspace_settings).collect(),
    });
    spec.witnesses = witnesses.map(|it| it.name.clone()).collect();
    spec.protections = protections
        .filter(|(_, it)| *it != Protection::default())
        .collect();
    spec.zones = zones(&reply.regions);
    let regional = reply.keyspaces.iter().filter(|it| it.regional);
    spec.regional = regional.map(|it| it.name.clone()).collect();
    spec
}

/// The nodes in the topology, and the nodes that are waiting to join.
pub(crate) fn fleet(reply: &TopologyReply) -> NodePool {
    let fleet = Fleet {
        running: reply.regions.iter().map(region_settings).collect(),
        joining: reply.joining.iter().map(region_settings).collect(),
        leaving: Vec::new(),
    };
    NodePool::new(fleet, zones(reply.regions.iter().chain(&reply.joining)))
}

/// The zones of the nodes in these regions.
pub(crate) fn zones<'a>(regions: impl IntoIterator<Item = &'a RegionInfo>) -> Zones {
    let nodes = regions.into_iter().flat_map(|it| &it.nodes);
    let zoned = nodes.filter(|it| !it.zone.is_empty());
    zoned.map(|it| (it.name.clone(), it.zone.clone())).collect()
}

pub(crate) fn region_settings(region: &RegionInfo) -> RegionSettings {
    let nodes = region.nodes.iter().map(|node| NodeSettings {
        name: node.name.clone(),
        peer_address: node.peer_address.clone(),
        client_address: node.client_address.clone(),
    });
    RegionSettings {
        name: region.name.clone(),
        nodes: nodes.collect(),
    }
}

pub(crate) fn keyspace_settings(keyspace: &KeyspaceInfo) -> KeyspaceSettings {
    KeyspaceSettings {
        name: keyspace.name.clone(),
        value_type: keyspace.r#type.clone(),
        regions: keyspace.regions.clone(),
        replicas: keyspace.replicas as u16,
        shards: keyspace.shards as u16,
        default_level: keyspace.topology_level.clone(),
        mixing: keyspace.mixing.clone(),
        ttl: (keyspace.ttl_ms > 0).then(|| span(keyspace.ttl_ms)),
    }
}
