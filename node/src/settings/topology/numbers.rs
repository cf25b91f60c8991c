//! The numbers that identify regions and nodes in stored data.
//!
//! The numbers start as the positions in the first topology file. Once nodes have been added or removed, the *configuration*, the versioned
//! metadata that all nodes agree on, lists the numbers explicitly. A region that returns gets its former number.
//!
//! A new node can get the number of a removed node, so the list does not grow with the number of joins. To the other nodes, the new node
//! looks like a former replica that receives shards again. These conditions make the reuse safe, and `numbers/tests.rs` tests it:
//!
//! - The number stays in its region, because rows and logs derive a write's region from the node number.
//! - The former node handed over all its writes. The number of a *force-removed* node, which was removed without such a handover, is never
//!   reused, because it is unknown where its replication logs end.
//! - Every member knows a configuration without the former node, so no member confuses the two nodes.
//! - The list records when each node joined, and the handshake rejects a node whose number has since been given to a newer node.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::configuration::Moves;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::topology::Topology;
use serde::{Deserialize, Serialize};

use super::defaults::StatedByName;
use super::dropped::Dropped;
use super::history::History;
use super::zones::Zones;
use crate::limits::NODES_MAX;
use crate::settings::{Names, NodeSettings, RegionSettings, TopologySpec};

/// Numbers are reused only once the list has this many nodes. Reuse is delayed because change streams and the log of write conflicts can
/// show the name of a removed node only until its number is reused. The numbers above this limit stay available for regions that have none
/// to reuse.
const NODES_BEFORE_REUSE: usize = 256;

/// The node's status shows a warning when fewer numbers than this are left for new nodes of a region.
const WARN_BELOW: usize = 128;

/// The facts about a running cluster that decide which node and keyspace numbers a change may use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reuse {
    /// The stored format that this node writes.
    pub(crate) format: u8,
    /// The newest configuration version that every member is known to have.
    pub(crate) known_to_all: u64,
    /// The nodes that the change force-removes.
    pub(crate) given_up: BTreeSet<NodeId>,
}

/// Whether the number of a former node can be reused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Release {
    /// The node is a member, or left before stored format 3.
    #[default]
    Unrecorded,
    /// The node was handing over its data at the last topology change. It may have finished since.
    Leaving,
    /// The node has not been a member since this configuration version.
    Since(u64),
    /// The node was force-removed, or may have been.
    Never,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// All regions that a cluster has ever had, and the latest holder of each node number, both indexed by number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Numbers {
    pub(super) regions: Vec<String>,
    pub(super) nodes: Vec<Numbered>,
    /// The digests of [`Names::layout`]. Each keeps the value with which it was first computed, even after nodes or replicas change.
    pub(super) layout: Vec<u64>,
    /// The dropped keyspaces. The other keyspaces take the remaining numbers, in the order of the topology.
    #[serde(default, skip_serializing_if = "Dropped::is_empty")]
    pub(super) dropped: Dropped,
    /// The regions that were witnesses (voters that serve no clients) in the last topology that listed them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) witnesses: BTreeSet<String>,
    /// The zones before the current rebalancing, which a rollback restores. Meaningless if no rebalancing is in progress.
    #[serde(default, skip_serializing_if = "Zones::is_empty")]
    pub(super) previous_zones: Zones,
    /// The bases of topology files. Only the stored configuration uses this field.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) history: History,
    /// The settings that users have stated. Only the stored configuration uses this field, because its text has every setting.
    #[serde(default, skip_serializing_if = "StatedByName::is_empty")]
    pub(super) stated: StatedByName,
}

/// The holder of a node number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Numbered {
    pub(super) node: NodeSettings,
    pub(super) region: u8,
    /// Whether the node has left, or is leaving.
    pub(super) former: bool,
    /// One more than the configuration version to which the node was added, or 0 if the node joined before stored format 3. It orders
    /// the nodes that have had the same number or the same name.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) joined: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    release: Release,
}

impl Numbers {
    /// Numbers the regions and nodes of a file by position.
    pub(super) fn of(file: &TopologySpec) -> Numbers {
        let none = Numbers {
            regions: Vec::new(),
            nodes: Vec::new(),
            layout: Vec::new(),
            dropped: Dropped::default(),
            witnesses: BTreeSet::new(),
            previous_zones: Zones::new(),
            history: History::default(),
            stated: StatedByName::default(),
        };
        none.assigned(file, &|_| false, 0, 0)
    }

    /// Returns the numbers for the topology `next`. `version` and `moves` describe the current configuration. `takes_part`
    /// returns whether a node is a member of that configuration, or is still leaving it.
    pub(super) fn followed_by(
        mut self,
        next: &TopologySpec,
        takes_part: &dyn Fn(NodeId) -> bool,
        version: u64,
        moves: Option<&Moves>,
        reuse: &Reuse,
    ) -> Numbers {
        for (id, it) in (0..).map(NodeId).zip(&mut self.nodes) {
            let had_loss = moves.is_some_and(|all| all.losses.contains_key(&RegionId(it.region)));
            it.release = match it.release {
                release if takes_part(id) => release,
                Release::Unrecorded if had_loss => Release::Never,
                Release::Unrecorded | Release::Leaving => Release::Since(version),
                release => release,
            };
        }
        self = self.assigned(next, takes_part, version + 1, reuse.known_to_all);
        for (id, it) in (0..).map(NodeId).zip(&mut self.nodes) {
            if it.former && takes_part(id) {
                let is_given_up =
                    reuse.given_up.contains(&id) || moves.is_some_and(|all| all.gives_up(id));
                it.release = match is_given_up {
                    true => Release::Never,
                    false => Release::Leaving,
                };
            }
        }
        self
    }

    /// Chooses the number for a new node of a region: the reusable number that has been free the longest, or else the first unused number.
    fn free_number(&self, region: u8, known_to_all: u64) -> usize {
        let free = |(at, it): (usize, &Numbered)| match it.release {
            Release::Since(version) if it.region == region && version <= known_to_all => {
                Some((version, at))
            }
            _ => None,
        };
        let oldest = self.nodes.iter().enumerate().filter_map(free).min();
        let reused = oldest.filter(|_| self.nodes.len() >= NODES_BEFORE_REUSE);
        reused.map_or(self.nodes.len(), |(_, at)| at)
    }

    /// Assigns numbers to the nodes of `next`. If `next` lists a node that is still leaving, that node stays and keeps its number.
    fn assigned(
        mut self,
        next: &TopologySpec,
        is_leaving: &dyn Fn(NodeId) -> bool,
        joined: u64,
        known_to_all: u64,
    ) -> Numbers {
        let numbered = (0..).map(NodeId).zip(&self.nodes);
        let members: BTreeMap<String, usize> = numbered
            .filter(|(id, it)| !it.former || is_leaving(*id))
            .map(|(id, it)| (it.node.name.clone(), usize::from(id.0)))
            .collect();
        let mut stay = BTreeSet::new();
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
                let known = members.get(&node.name).copied();
                let at = known.unwrap_or_else(|| self.free_number(region, known_to_all));
                let numbered = Numbered {
                    node: node.clone(),
                    region,
                    former: false,
                    joined: known.map_or(joined, |at| self.nodes[at].joined),
                    release: Release::Unrecorded,
                };
                stay.insert(at);
                match self.nodes.get_mut(at) {
                    Some(place) => *place = numbered,
                    None => self.nodes.push(numbered),
                }
            }
        }
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.former = !stay.contains(&at);
        }
        self
    }

    /// The number of the newest node of each name.
    pub(super) fn newest_by_name(&self) -> BTreeMap<String, NodeId> {
        let mut all: Vec<_> = (0..).map(NodeId).zip(&self.nodes).collect();
        all.sort_by_key(|(id, it)| (it.joined, *id));
        let mut newest = BTreeMap::new();
        for (id, it) in all {
            newest.insert(it.node.name.clone(), id);
        }
        newest
    }

    /// Returns `file` with the nodes and the keyspace placement of an earlier topology.
    pub(super) fn placed_as(&self, file: &TopologySpec, earlier: &Topology) -> TopologySpec {
        let name = |region: &RegionId| self.regions.get(usize::from(region.0)).cloned();
        let node = |node: &NodeId| Some(self.nodes.get(usize::from(node.0))?.node.clone());
        let region = |(region, nodes): (&RegionId, &Vec<NodeId>)| {
            // `earlier` orders the nodes of a region by zone, so sort them by number again.
            let numbers: BTreeSet<&NodeId> = nodes.iter().collect();
            let nodes = numbers.into_iter().filter_map(node).collect();
            Some(RegionSettings {
                name: name(region)?,
                nodes,
            })
        };
        let mut placed = file.clone();
        placed.topology.regions = earlier.regions.iter().filter_map(region).collect();
        placed.zones.clone_from(&self.previous_zones);
        // `earlier` does not record which regions were witnesses (voters that serve no clients). But only a witness may have fewer nodes
        // than a keyspace's replication factor, so such a region was a witness, even if the change being undone made it an ordinary region.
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

impl Names {
    /// Looks up the node that received the first attempt of a request, by the name that the client's retry gives.
    ///
    /// The name of a removed node is forgotten when its number is reused. Rejecting the retry as invalid would tell the client that nothing
    /// was applied, although the first attempt may have been. Once numbers can be reused, an unknown name therefore gets a number that no
    /// node has, which is treated like an unreachable node.
    pub(crate) fn first_node_of_retry(&self, name: &str) -> Option<NodeId> {
        let may_be_forgotten = !name.is_empty() && self.nodes().len() >= NODES_BEFORE_REUSE;
        self.node(name)
            .or(may_be_forgotten.then_some(NodeId(NODES_MAX as u16)))
    }

    /// Returns a warning if node numbers are running out.
    pub(crate) fn number_shortage(&self) -> Option<String> {
        let unused = NODES_MAX.saturating_sub(self.nodes().len());
        if unused >= WARN_BELOW {
            return None;
        }
        let numbers = self.numbers();
        let available = |region: &RegionId| {
            let had_loss = self
                .moves()
                .is_some_and(|it| it.losses.contains_key(region));
            let is_reusable = |it: &&Numbered| match it.release {
                _ if !it.former || it.region != region.0 => false,
                Release::Unrecorded => !had_loss,
                Release::Leaving | Release::Since(_) => true,
                Release::Never => false,
            };
            let reusable = numbers.nodes.iter().filter(is_reusable).count();
            (unused + reusable, *region)
        };
        let (left, region) = self.topology().regions.keys().map(available).min()?;
        (left < WARN_BELOW).then(|| {
            format!(
                "only {left} more nodes can join region {}, because a node number is reused only in its region and never \
                 after --accept-loss; replace failed nodes under their own names with empty data directories, and restore a \
                 backup into a new cluster before the numbers run out",
                self.region_name(region)
            )
        })
    }
}

#[cfg(test)]
mod tests;
