//! Converts the *topology* (the cluster's regions, nodes and keyspaces) from a node's reply to the `TopologySpec` type,
//! which also represents a parsed topology file.

use hansa_client::admin::{KeyspaceInfo, RegionInfo, TopologyReply};
use hansa_node::settings::{
    KEYS_TYPE, KeyspaceSettings, NodePool, NodeSettings, Protection, RegionSettings, Stated,
    TopologySettings, TopologySpec, Zones,
};

use crate::terminal::text::span;

/// Reconstructs a node's topology file from its reply.
pub(crate) fn described(reply: &TopologyReply) -> TopologySpec {
    let mut spec = TopologySpec::from(TopologySettings {
        cluster_id: reply.cluster_id.clone(),
        epoch: reply.epoch,
        regions: Vec::new(),
        keyspaces: Vec::new(),
    });
    set_regions(&mut spec, &reply.regions);
    for keyspace in &reply.keyspaces {
        add_keyspace(&mut spec, keyspace);
    }
    spec
}

/// Replaces the regions of a topology, with their nodes and zones.
pub(crate) fn set_regions(spec: &mut TopologySpec, regions: &[RegionInfo]) {
    spec.topology.regions = regions.iter().map(region_settings).collect();
    let witnesses = regions.iter().filter(|it| it.witness);
    spec.witnesses = witnesses.map(|it| it.name.clone()).collect();
    spec.zones = zones(regions);
}

fn add_keyspace(spec: &mut TopologySpec, keyspace: &KeyspaceInfo) {
    // The pattern names every field, so that a new setting does not compile until it is copied here.
    let KeyspaceInfo {
        name,
        r#type,
        regions,
        replicas,
        shards,
        mixing,
        ttl_ms,
        topology_level,
        restricted,
        part_of,
        prefix,
        encrypted_by,
        read_only,
        regional,
        omits_level,
        omits_replicas,
        // These are not part of a topology file.
        default_level: _,
        number: _,
        restore: _,
    } = keyspace.clone();
    let named = |name: String| Some(name).filter(|it| !it.is_empty());
    let protection = Protection {
        restricted: restricted && r#type != KEYS_TYPE,
        part_of: named(part_of),
        prefix,
        encrypted_by: named(encrypted_by),
        read_only: read_only.into_iter().collect(),
    };
    if protection != Protection::default() {
        spec.protections.insert(name.clone(), protection);
    }
    if regional {
        spec.regional.insert(name.clone());
    }
    spec.topology.keyspaces.push(KeyspaceSettings {
        name,
        value_type: r#type,
        regions,
        replicas: replicas as u16,
        shards: shards as u16,
        default_level: topology_level,
        mixing,
        ttl: (ttl_ms > 0).then(|| span(ttl_ms)),
        stated: Stated {
            level: !omits_level,
            replicas: !omits_replicas,
        },
    });
}

/// The nodes in the topology, and the nodes that are waiting to join.
pub(crate) fn fleet(reply: &TopologyReply) -> NodePool {
    NodePool {
        running: reply.regions.iter().map(region_settings).collect(),
        joining: reply.joining.iter().map(region_settings).collect(),
        leaving: Vec::new(),
        zones: zones(reply.regions.iter().chain(&reply.joining)),
    }
}

/// The zones of the nodes in these regions.
fn zones<'a>(regions: impl IntoIterator<Item = &'a RegionInfo>) -> Zones {
    let nodes = regions.into_iter().flat_map(|it| &it.nodes);
    let zoned = nodes.filter(|it| !it.zone.is_empty());
    zoned.map(|it| (it.name.clone(), it.zone.clone())).collect()
}

fn region_settings(region: &RegionInfo) -> RegionSettings {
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
