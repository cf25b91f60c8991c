//! The numbers under which regions and nodes stand in stored data. They begin as the positions in the first topology file. Once nodes
//! have come or gone the configuration lists them: a node's number is never used again, and a region that comes back gets its own.

use std::collections::BTreeSet;

use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::topology::Topology;
use serde::{Deserialize, Serialize};

use super::dropped::Dropped;
use super::{Described, NodeSettings, RegionSettings};

/// All regions and nodes that a cluster ever had, each at the place of its number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Numbers {
    pub(super) regions: Vec<String>,
    pub(super) nodes: Vec<Numbered>,
    /// What [`Names::layout`](super::Names::layout) was when each of its parts was first stored under.
    pub(super) layout: Vec<u64>,
    /// The other keyspaces have the numbers between theirs, in the order of the topology.
    #[serde(default, skip_serializing_if = "Dropped::is_empty")]
    pub(super) dropped: Dropped,
    /// The regions that were witnesses when a topology named them last.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) witnesses: BTreeSet<String>,
}

/// A node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Numbered {
    pub(super) node: NodeSettings,
    pub(super) region: u8,
    /// Whether it has left, or is leaving.
    pub(super) former: bool,
}

impl Numbers {
    /// Those of a file.
    pub(super) fn of(file: &Described) -> Numbers {
        let none = Numbers {
            regions: Vec::new(),
            nodes: Vec::new(),
            layout: Vec::new(),
            dropped: Dropped::default(),
            witnesses: BTreeSet::new(),
        };
        none.followed_by(file, |_| false)
    }

    /// The same where these are the nodes. One that `is_leaving` and is named again stays, with its number.
    pub(super) fn followed_by(
        mut self,
        next: &Described,
        is_leaving: impl Fn(NodeId) -> bool,
    ) -> Numbers {
        let mut stay = Vec::new();
        for RegionSettings { name, nodes } in &next.topology.regions {
            self.witnesses.remove(name);
            self.witnesses.extend(next.witnesses.get(name).cloned());
            if !self.regions.contains(name) {
                self.regions.push(name.clone());
            }
            let region = self
                .regions
                .iter()
                .position(|it| it == name)
                .unwrap_or_default() as u8;
            for node in nodes {
                let known = self.nodes.iter().rposition(|it| it.node.name == node.name);
                let known =
                    known.filter(|at| !self.nodes[*at].former || is_leaving(NodeId(*at as u16)));
                let numbered = Numbered {
                    node: node.clone(),
                    region,
                    former: false,
                };
                stay.push(known.unwrap_or(self.nodes.len()));
                match known {
                    Some(at) => self.nodes[at] = numbered,
                    None => self.nodes.push(numbered),
                }
            }
        }
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.former = !stay.contains(&at);
        }
        self
    }

    /// A file with the nodes of an earlier topology, and its keyspaces where that has them.
    pub(super) fn placed_as(&self, file: &Described, earlier: &Topology) -> Described {
        let name = |region: &RegionId| self.regions.get(usize::from(region.0)).cloned();
        let node = |node: &NodeId| Some(self.nodes.get(usize::from(node.0))?.node.clone());
        let region = |(region, nodes): (&RegionId, &Vec<NodeId>)| {
            let nodes = nodes.iter().filter_map(node).collect();
            Some(RegionSettings {
                name: name(region)?,
                nodes,
            })
        };
        let mut placed = file.clone();
        placed.topology.regions = earlier.regions.iter().filter_map(region).collect();
        // One that had fewer nodes than replicas was a witness, whatever the change has made it.
        let was_small = |(region, nodes): (&RegionId, &Vec<NodeId>)| {
            let mut held = earlier
                .keyspaces
                .iter()
                .filter(|it| it.regions.contains(region));
            name(region).filter(|_| held.any(|it| usize::from(it.replicas) > nodes.len()))
        };
        let regions = placed.topology.regions.iter();
        placed.witnesses = regions
            .filter_map(|it| self.witnesses.get(&it.name).cloned())
            .chain(earlier.regions.iter().filter_map(was_small))
            .collect();
        let named = earlier.keyspaces.iter().enumerate();
        let named = named.filter(|(number, _)| !self.dropped.has(*number));
        for (at, (number, was)) in named.enumerate() {
            let Some(keyspace) = placed.topology.keyspaces.get_mut(at) else {
                break;
            };
            keyspace.regions = was.regions.iter().filter_map(name).collect();
            keyspace.replicas = was.replicas;
            let read_only = earlier.read_only.iter();
            let read_only = read_only.filter(|(id, _)| usize::from(id.0) == number);
            let read_only = read_only.filter_map(|(_, region)| name(region)).collect();
            placed.set_read_only(&file.topology.keyspaces[at].name, &read_only);
        }
        placed
    }
}
