//! Tracks the active fault on each direction between two nodes.

use std::collections::BTreeMap;

use super::{NodeIndex, Wire};

/// The state of every directed link. All links are open initially.
#[derive(Clone, Debug)]
pub struct Wiring<Node = NodeIndex>(BTreeMap<(Node, Node), Wire>);

impl<Node> Default for Wiring<Node> {
    fn default() -> Self {
        Wiring(BTreeMap::new())
    }
}

impl<Node: Copy + Ord> Wiring<Node> {
    /// The state of the link from `from` to `to`.
    #[must_use]
    pub fn get(&self, from: Node, to: Node) -> Wire {
        self.0.get(&(from, to)).copied().unwrap_or(Wire::Open)
    }

    /// Sets the state of a directed link, and returns its previous state.
    pub fn set(&mut self, from: Node, to: Node, wire: Wire) -> Wire {
        let before = match wire {
            Wire::Open => self.0.remove(&(from, to)),
            _ => self.0.insert((from, to), wire),
        };
        before.unwrap_or(Wire::Open)
    }

    /// The directions that are not open, in order.
    pub fn faulty(&self) -> impl Iterator<Item = (Node, Node)> {
        self.0.keys().copied()
    }
}
