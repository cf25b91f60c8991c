//! Problems of whole failure domains: a lost region or zone, and a region that has too few zones.

use std::collections::{BTreeMap, BTreeSet};

use hansa_proto::v1::StatusReply;

/// Returns a warning for each problem. `newest` is the reply that has the newest configuration.
pub(super) fn warnings(newest: &StatusReply, replies: &[&StatusReply]) -> Vec<String> {
    let reached = replies
        .iter()
        .flat_map(|it| &it.peers)
        .filter(|it| it.reachable);
    let running: BTreeSet<&String> = replies
        .iter()
        .map(|it| &it.node)
        .chain(reached.map(|it| &it.node))
        .collect();
    let mut regions: BTreeMap<&String, BTreeMap<&String, Vec<&String>>> = BTreeMap::new();
    let peers = newest
        .peers
        .iter()
        .map(|it| (&it.region, &it.zone, &it.node));
    for (region, zone, node) in peers.chain([(&newest.region, &newest.zone, &newest.node)]) {
        regions
            .entry(region)
            .or_default()
            .entry(zone)
            .or_default()
            .push(node);
    }
    let is_lost = |nodes: &Vec<&String>| !nodes.iter().any(|it| running.contains(it));
    let mut warnings = Vec::new();
    for (region, zones) in &regions {
        if zones.values().all(is_lost) {
            warnings.push(format!("region {region} is down or unreachable"));
            continue;
        }
        // The region has no zones.
        if zones.keys().any(|it| it.is_empty()) {
            continue;
        }
        for (zone, _) in zones.iter().filter(|(_, nodes)| is_lost(nodes)) {
            warnings.push(format!(
                "zone {zone} of region {region} is down or unreachable"
            ));
        }
        let nodes: usize = zones.values().map(Vec::len).sum();
        let held = newest
            .keyspaces
            .iter()
            .filter(|it| it.regions.contains(region));
        let crowded = held.filter(|it| nodes.min(it.replicas as usize) > zones.len());
        let crowded: Vec<&str> = crowded.map(|it| it.keyspace.as_str()).collect();
        if !crowded.is_empty() {
            warnings.push(format!(
                "region {region} has fewer zones ({}) than replicas of {}, so the loss of one zone can stop writes there: add \
                 nodes in more zones",
                zones.len(),
                crowded.join(", ")
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::{KeyspaceStatus, PeerStatus};

    use super::*;

    /// The warnings of a node in zone `a` of region `eu`, whose peers have these zones and states.
    fn of(peers: &[(&str, bool)], replicas: u32) -> Vec<String> {
        let peer = |(number, (zone, reachable)): (usize, &(&str, bool))| PeerStatus {
            node: number.to_string(),
            region: "eu".to_owned(),
            zone: (*zone).to_owned(),
            reachable: *reachable,
            ..PeerStatus::default()
        };
        let reply = StatusReply {
            region: "eu".to_owned(),
            zone: "a".to_owned(),
            peers: peers.iter().enumerate().map(peer).collect(),
            keyspaces: vec![KeyspaceStatus {
                keyspace: "carts".to_owned(),
                regions: vec!["eu".to_owned()],
                replicas,
                ..KeyspaceStatus::default()
            }],
            ..StatusReply::default()
        };
        warnings(&reply, &[&reply])
    }

    #[test]
    fn zone_is_lost_only_with_all_of_its_nodes() {
        assert!(of(&[("b", false), ("b", true)], 1).is_empty());
        assert_eq!(
            of(&[("b", false), ("b", false)], 1),
            ["zone b of region eu is down or unreachable"]
        );
    }

    #[test]
    fn region_needs_a_zone_for_each_replica_that_it_stores() {
        assert!(
            of(&[("b", true), ("b", true)], 3)[0]
                .contains("fewer zones (2) than replicas of carts")
        );
        assert!(of(&[("b", true), ("c", true)], 3).is_empty());
        assert!(of(&[("b", true)], 3).is_empty());
        assert!(of(&[("", true), ("", true)], 3).is_empty());
    }
}
