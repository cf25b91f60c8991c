//! Creates and drops indexes, and brings each version of their list to the nodes at different times.

use std::collections::BTreeMap;
use std::sync::Arc;

use hansa_consistency::event::Event;
use hansa_consistency::index::{Index, IndexList};
use hansa_consistency::key::NodeId;
use hansa_jepsen_check::random::Random;

use super::oracle::{DEFINITIONS, Definition};
use crate::sim::world::World;

/// An index is dropped only while the list has more indexes than this.
const KEPT_MIN: usize = 2;

/// The list of indexes, which the replicated configuration holds in a real cluster.
#[derive(Debug)]
pub(super) struct Catalog {
    /// A list's position is its version.
    lists: Vec<Vec<Index>>,
    /// The version that each node got last.
    sent: BTreeMap<NodeId, usize>,
}

impl Catalog {
    pub(super) fn new(random: &mut Random) -> Catalog {
        let mut catalog = Catalog {
            lists: vec![Vec::new(), vec![Definition::index(0)]],
            sent: BTreeMap::new(),
        };
        (0..KEPT_MIN).for_each(|_| catalog.change(random));
        catalog
    }

    fn version(&self) -> usize {
        self.lists.len() - 1
    }

    /// The newest list, which is never empty.
    pub(super) fn indexes(&self) -> &[Index] {
        &self.lists[self.version()]
    }

    /// Creates an index with a random definition, or drops the index that has this definition.
    pub(super) fn change(&mut self, random: &mut Random) {
        let kind = random.below(DEFINITIONS.len() as u64) as usize;
        let mut list = self.indexes().to_vec();
        let has_kind = |it: &Index| Definition::kind_of(it.id.number) == kind;
        match list.iter().position(has_kind) {
            Some(_) if list.len() <= KEPT_MIN => return,
            Some(at) => drop(list.remove(at)),
            None => {
                let number = self.lists.len() * DEFINITIONS.len() + kind;
                list.push(Definition::index(number as u32));
            }
        }
        self.lists.push(list);
    }

    /// The list for a replica that was just opened. Sometimes it is older than the list in the store.
    pub(super) fn at_startup(&mut self, node: NodeId, random: &mut Random) -> Event {
        let known = self.sent.get(&node).copied().unwrap_or(self.version());
        let version = match random.chance(150) {
            true => random.between(0, known as u64) as usize,
            false => known,
        };
        self.send(node, version, random)
    }

    /// The newest list for some of the running nodes that lack it.
    pub(super) fn spread(&mut self, world: &World, random: &mut Random) -> Vec<(NodeId, Event)> {
        let (mut events, newest) = (Vec::new(), self.version());
        for (id, node) in &world.nodes {
            let is_running = node.replica.is_some() && !node.paused;
            if is_running && self.sent.get(id) != Some(&newest) && random.chance(600) {
                events.push((*id, self.send(*id, newest, random)));
            }
        }
        events
    }

    fn send(&mut self, node: NodeId, version: usize, random: &mut Random) -> Event {
        self.sent.insert(node, version);
        Event::Indexes(Arc::new(IndexList {
            version: version as u64,
            indexes: self.lists[version].clone(),
            secret: (random.below(u64::MAX), random.below(u64::MAX)),
        }))
    }
}
