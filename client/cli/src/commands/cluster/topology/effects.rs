//! The side effects of a topology change: how much data is copied, whether shards spread evenly over nodes and zones, and which outages the
//! cluster no longer tolerates.

use std::collections::BTreeMap;

use hansa_consistency::quorum::majority;
use hansa_node::limits::COPY_BYTES_PER_SECOND;
use hansa_node::settings::{KeyspaceSettings, NodeSettings, TopologySpec};

/// The recommended minimum of shards per node. With fewer, random placement gives some nodes twice as many shards as others.
const SHARDS_PER_NODE_MIN: usize = 8;

fn nodes_in<'a>(topology: &'a TopologySpec, region: &str) -> &'a [NodeSettings] {
    let mut regions = topology.topology.regions.iter();
    regions
        .find(|it| it.name == region)
        .map_or(&[], |it| &it.nodes)
}

/// The fraction of a keyspace that each node of a region holds.
fn part_held(topology: &TopologySpec, keyspace: &KeyspaceSettings, region: &String) -> f64 {
    match keyspace.regions.contains(region) {
        true => (f64::from(keyspace.replicas) / nodes_in(topology, region).len() as f64).min(1.0),
        false => 0.0,
    }
}

/// The largest fraction of any keyspace that any node copies.
fn part_copied(running: &TopologySpec, next: &TopologySpec) -> f64 {
    let mut most = 0.0;
    for keyspace in &next.topology.keyspaces {
        let mut known = running.topology.keyspaces.iter();
        let Some(before) = known.find(|it| it.name == keyspace.name) else {
            continue;
        };
        for region in &keyspace.regions {
            let was_there = |it: &NodeSettings| {
                nodes_in(running, region)
                    .iter()
                    .any(|old| old.name == it.name)
            };
            let keeps_zone = |it: &NodeSettings| {
                keyspace.replicas == 1 || running.zones.get(&it.name) == next.zones.get(&it.name)
            };
            let held = match nodes_in(next, region)
                .iter()
                .all(|it| was_there(it) && keeps_zone(it))
            {
                true => part_held(running, before, region),
                false => 0.0,
            };
            most = f64::max(most, part_held(next, keyspace, region) - held);
        }
    }
    most
}

/// A line that estimates how much data a node copies, or `None` if nothing is copied. `stored` returns the size of a node's store. The
/// estimate assumes that all stored bytes belong to the keyspace of which the largest fraction is copied.
pub(super) fn of_copies(
    running: &TopologySpec,
    next: &TopologySpec,
    stored: impl Fn(&str) -> Option<u64>,
) -> Option<String> {
    let part = Some(part_copied(running, next)).filter(|it| *it > 0.0)?;
    let mut whole: f64 = 0.0;
    for region in &running.topology.regions {
        let keyspaces = running.topology.keyspaces.iter();
        let parts = keyspaces.map(|it| part_held(running, it, &region.name));
        let least = parts.filter(|it| *it > 0.0).fold(1.0, f64::min);
        let most = region.nodes.iter().filter_map(|it| stored(&it.name)).max();
        whole = whole.max(most.unwrap_or(0) as f64 / least);
    }
    let (bytes, rate) = (whole * part, COPY_BYTES_PER_SECOND.get() as f64);
    Some(format!(
        "A node will copy up to about {:.0} % of a keyspace. Based on the current store sizes, \
         that may be {}, which takes {} min at {}/s.",
        part * 100.0,
        size(bytes),
        (bytes / rate / 60.0).ceil().max(1.0),
        size(rate)
    ))
}

/// Formats an approximate size.
pub(super) fn size(bytes: f64) -> String {
    match bytes < 1e10 {
        true => format!("{:.0} MB", (bytes / 1e6).ceil()),
        false => format!("{:.0} GB", bytes / 1e9),
    }
}

/// Returns a warning that lists the keyspaces with too few shards to spread evenly over the nodes of some region, or `None` if there
/// are no such keyspaces.
pub(super) fn of_shards(next: &TopologySpec) -> Option<String> {
    let is_uneven = |keyspace: &&KeyspaceSettings| {
        let mut parts = keyspace
            .regions
            .iter()
            .map(|it| part_held(next, keyspace, it));
        parts.any(|it| it < 1.0 && f64::from(keyspace.shards) * it < SHARDS_PER_NODE_MIN as f64)
    };
    let uneven = next.topology.keyspaces.iter().filter(is_uneven);
    let names: Vec<&str> = uneven.map(|it| it.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "These keyspaces have fewer than {SHARDS_PER_NODE_MIN} shards per node, so their data \
             will be distributed unevenly: {}. For a new keyspace, set a higher `shards` value. \
             To reshard existing data, back it up and restore it into a keyspace with more shards.",
            names.join(", ")
        )
    })
}

/// Returns lines that list the availability zones of each region that has any. Adds warnings if a region has fewer zones than a
/// keyspace has replicas, or if its zones differ in size.
pub(super) fn of_zones(next: &TopologySpec) -> Vec<String> {
    let mut lines = Vec::new();
    for region in &next.topology.regions {
        let mut zones = BTreeMap::<&str, Vec<&str>>::new();
        for node in &region.nodes {
            if let Some(zone) = next.zones.get(&node.name) {
                zones.entry(zone).or_default().push(&node.name);
            }
        }
        if zones.is_empty() {
            continue;
        }
        let listed: Vec<String> = zones
            .iter()
            .map(|(zone, nodes)| format!("{zone} ({})", nodes.join(", ")))
            .collect();
        let name = &region.name;
        lines.push(format!("Zones of {name}: {}.", listed.join(", ")));
        let (mut crowded, mut is_replicated) = (Vec::new(), false);
        for keyspace in next
            .topology
            .keyspaces
            .iter()
            .filter(|it| it.regions.contains(name))
        {
            let replicas = region.nodes.len().min(keyspace.replicas.into());
            is_replicated |= replicas > 1 && replicas < region.nodes.len();
            if replicas > zones.len() {
                crowded.push(keyspace.name.as_str());
            }
        }
        if !crowded.is_empty() {
            lines.push(format!(
                "Warning: {name} has fewer zones than these keyspaces have replicas: {}. The failure of one zone can take \
                 down several replicas of a shard. To avoid this, add nodes in more zones.",
                crowded.join(", ")
            ));
        }
        let sizes = || zones.values().map(Vec::len);
        if is_replicated && sizes().min() != sizes().max() {
            lines.push(format!(
                "Warning: the zones of {name} differ in size, so nodes in the smaller zones will store more data."
            ));
        }
    }
    lines
}

/// Returns warnings about the keyspaces whose *strong* (quorum-based) operations tolerate fewer region outages in `next` than in
/// `running`.
pub(super) fn of_votes(running: &TopologySpec, next: &TopologySpec) -> Vec<String> {
    let voting = |topology: &TopologySpec, keyspace: &KeyspaceSettings| {
        let read_only = topology.protections.get(&keyspace.name);
        keyspace.regions.len() - read_only.map_or(0, |it| it.read_only.len())
    };
    let spare = |regions: usize| regions.saturating_sub(majority(regions));
    let mut worse = BTreeMap::<(usize, usize), Vec<&str>>::new();
    for keyspace in &next.topology.keyspaces {
        let mut known = running.topology.keyspaces.iter();
        let before = known.find(|it| it.name == keyspace.name);
        let counts = before.map(|it| (voting(running, it), voting(next, keyspace)));
        if let Some(counts) = counts.filter(|(was, is)| spare(*is) < spare(*was)) {
            worse.entry(counts).or_default().push(&keyspace.name);
        }
    }
    let line = |((was, is), names): ((usize, usize), Vec<&str>)| {
        format!(
            "Voting regions of {}: {was} -> {is}. Strong operations will tolerate the loss of {} \
             of these regions instead of {}.",
            names.join(", "),
            spare(is),
            spare(was)
        )
    };
    worse.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use hansa_node::settings::TOPOLOGY_EXAMPLE;

    use super::*;

    /// The example topology with `more` additional nodes in one region.
    fn grown(more: usize) -> TopologySpec {
        let node = |it| {
            [
                "region=us-east".to_owned(),
                format!("peer_address=n{it}:1"),
                format!("client_address=n{it}:2"),
            ]
            .map(|value| format!("nodes.n{it}.{value}"))
        };
        let set: Vec<String> = (0..more).flat_map(node).collect();
        let example = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        example.with_values(&set).unwrap()
    }

    #[test]
    fn plan_estimates_how_much_data_is_copied() {
        let told = |from: usize, to: usize| {
            let stored = |node: &str| (node == "us-east-1").then_some(40_000_000_000 / from as u64);
            of_copies(&grown(from - 1), &grown(to - 1), stored)
        };
        let expected = "A node will copy up to about 20 % of a keyspace. Based on the current store sizes, \
             that may be 8000 MB, which takes 5 min at 32 MB/s.";
        assert_eq!(told(2, 5).unwrap(), expected);
        assert!(
            told(2, 1).unwrap().contains(
                "50 % of a keyspace. Based on the current store sizes, that may be 20 GB"
            )
        );
        assert_eq!(told(2, 2), None);
    }

    #[test]
    fn a_plan_lists_zones_and_warns_if_they_are_too_few_or_unequal() {
        let zoned = |zones: &str| {
            let mut spec = grown(zones.len() - 1);
            let nodes: Vec<String> = nodes_in(&spec, "us-east")
                .iter()
                .map(|it| it.name.clone())
                .collect();
            spec.zones = nodes
                .into_iter()
                .zip(zones.chars().map(String::from))
                .collect();
            spec.topology.keyspaces[0].replicas = 3;
            spec
        };
        assert_eq!(of_zones(&grown(2)), [""; 0]);
        assert_eq!(
            of_zones(&zoned("abc")),
            ["Zones of us-east: a (us-east-1), b (n0), c (n1)."]
        );
        for (zones, warning) in [
            ("aabb", "have replicas: profiles."),
            ("aabc", "differ in size"),
        ] {
            let lines = of_zones(&zoned(zones));
            assert!(lines.len() == 2 && lines[1].contains(warning), "{lines:?}");
        }
        assert!(of_copies(&zoned("aabc"), &zoned("abcc"), |_| None).is_some());
    }

    #[test]
    fn plan_warns_about_too_few_shards_per_node() {
        assert_eq!(of_shards(&grown(1)), None);
        assert!(of_shards(&grown(8)).unwrap().contains("profiles"));
    }

    #[test]
    fn plan_warns_if_fewer_region_outages_are_tolerated() {
        let running = TopologySpec::from_text("t".as_ref(), TOPOLOGY_EXAMPLE).unwrap();
        let told = |set: &str| of_votes(&running, &running.with_values(&[set.to_owned()]).unwrap());
        assert_eq!(
            told("keyspaces.stock.read_only=us-east"),
            [
                "Voting regions of stock: 3 -> 2. Strong operations will tolerate the loss of 0 \
                 of these regions instead of 1."
            ]
        );
        assert!(told("regions.us-east=none")[0].contains("profiles, stock, carts, locks: 3 -> 2"));
        assert_eq!(told("regions.us-east.serves=false"), [""; 0]);
    }
}
