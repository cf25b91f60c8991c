//! New nodes get the numbers of removed nodes, under the conditions that `Topology::former` states.
//!
//! A removed node keeps running until its number is reused. Real nodes reject its connections from then on. The simulator has no
//! handshake, so it stops the removed node and drops the messages that are in flight.

use std::collections::BTreeSet;
use std::time::Duration;

use hansa_consistency::configuration::Configuration;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::topology::Topology;

use crate::sim::node::Node;
use crate::sim::world::{Scheduled, World};

/// How long a number stays unused at least, in microseconds. Real nodes also need time to report their configuration versions.
const REUSED_AFTER_US: u64 = 1_000_000;

/// How long it takes at most until a new node starts, in microseconds.
const STARTS_WITHIN_US: u64 = 500_000;

impl World {
    /// The topology `next`, in which new nodes have the numbers of removed nodes where that is allowed.
    pub(super) fn with_reused_numbers(&self, next: Topology, before: &Topology) -> Topology {
        let version_of = |node: NodeId| self.moves.copies.get(&node).map_or(0, |it| it.version);
        let known_to_all = before.nodes().map(version_of).min().unwrap_or(0);
        let mut free = BTreeSet::new();
        for (node, (version, at_us)) in &self.moves.released {
            if *version <= known_to_all
                && self.now_us >= at_us + REUSED_AFTER_US
                && !self.moves.given_up.contains(node)
            {
                free.insert(*node);
            }
        }
        renumbered(next, before, free)
    }

    /// Replaces the former holders of the numbers that a new configuration reuses, and records the numbers that it releases.
    pub(super) fn follow_numbers(&mut self, known: &Configuration) {
        for (region, ids) in &known.topology.regions {
            for id in ids {
                if self.moves.released.remove(id).is_some() {
                    self.replace_holder(*id, *region);
                }
            }
        }
        if known.moves.under_way.is_none() {
            let since = (known.version, self.now_us);
            for id in known.topology.former.keys() {
                self.moves.released.entry(*id).or_insert(since);
            }
        }
    }

    /// Stops a removed node permanently, unless it is stopped already, and starts a new node with its number.
    fn replace_holder(&mut self, id: NodeId, region: RegionId) {
        self.tell_gone(id);
        self.todos.retain(|_, todo| match todo {
            Scheduled::Arrive(to, envelope) => *to != id && envelope.from != id,
            Scheduled::Frame(channel) => channel.ends.0 != id && channel.ends.1 != id,
            _ => true,
        });
        self.moves.copies.remove(&id);
        self.moves.dialled.retain(|(_, to)| *to != id);
        for process in &mut self.processes {
            process.note_replaced(id);
        }
        let incarnation = self.random.between(1, 1 << 30) as u32;
        let mut node = Node::new(id, region, 0, incarnation, Duration::ZERO);
        node.retention = self.profile.retention;
        // A number that no earlier life had, which invalidates the pending syncs and timers of the former holder.
        node.life = self.next_todo;
        self.nodes.insert(id, node);
        let starts_us = self.random.between(0, STARTS_WITHIN_US);
        self.schedule(starts_us, Scheduled::Restart(id));
    }
}

/// Gives new nodes the `free` numbers of their regions. Goes from the highest number down, so that the numbers in use have no gap.
fn renumbered(mut next: Topology, before: &Topology, mut free: BTreeSet<NodeId>) -> Topology {
    let is_new = |it: &NodeId| before.region_of(*it).is_none();
    let new: BTreeSet<NodeId> = next.nodes().filter(is_new).collect();
    for id in new.into_iter().rev() {
        let Some((region, nodes)) = next.regions.iter_mut().find(|it| it.1.contains(&id)) else {
            break;
        };
        let region = *region;
        let fits = |it: &NodeId| before.former.get(it) == Some(&region);
        let Some(number) = free.iter().copied().find(fits) else {
            break;
        };
        free.remove(&number);
        nodes.retain(|it| *it != id);
        nodes.push(number);
        // A real topology lists the nodes of a region in the order of their numbers.
        nodes.sort_unstable();
    }
    next
}
