//! The zones of nodes. A zone is a group of nodes in one region that can fail together.
//!
//! Replica placement depends only on which nodes share a zone, so renaming a zone moves no data.

use std::collections::BTreeMap;

use super::{RegionSettings, TopologySettings, name_problem};
use crate::settings::problem::Problem;

/// The zone of each node that has one, by node name.
pub type Zones = BTreeMap<String, String>;

/// Returns the invalid zone names, and the regions in which only some nodes have a zone.
pub(super) fn problems(topology: &TopologySettings, zones: &Zones) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (at, region) in topology.regions.iter().enumerate() {
        let has_zones = region.nodes.iter().any(|it| zones.contains_key(&it.name));
        for (position, node) in region.nodes.iter().enumerate() {
            let field = format!("regions[{at}].nodes[{position}]");
            match zones.get(&node.name) {
                Some(zone) => problems.extend(name_problem(&format!("{field}.zone"), zone)),
                None if has_zones => problems.push(Problem::new(
                    field,
                    format!(
                        "node `{}` has no zone, but other nodes of region `{}` have one",
                        node.name, region.name
                    ),
                    "set `zone` for all nodes of the region or for none",
                )),
                None => {}
            }
        }
    }
    for name in zones.keys() {
        if topology.nodes().all(|(_, node)| node.name != *name) {
            problems.push(Problem::new(
                "regions",
                format!("node `{name}` has a zone, but is not in the topology"),
                "use a node name from the topology",
            ));
        }
    }
    problems
}

/// For each node of a region, the position of the first node in the same zone. Empty if the region has a single zone.
pub(super) fn grouping(region: &RegionSettings, zones: &Zones) -> Vec<usize> {
    let mut firsts = BTreeMap::new();
    let mut grouping = Vec::new();
    for (at, node) in region.nodes.iter().enumerate() {
        grouping.push(*firsts.entry(zones.get(&node.name)).or_insert(at));
    }
    if firsts.len() < 2 {
        grouping.clear();
    }
    grouping
}

#[cfg(test)]
mod tests;
