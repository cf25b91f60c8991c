//! Injects the faults of a sequence, changes the configuration, and waits for results (D3).

use std::time::Duration;

use hansa_consistency::availability::RECOVERY_MAX;
use hansa_consistency::configuration::{Change, Configuration};
use hansa_consistency::key::NodeId;
use hansa_jepsen_check::nemesis::{Action, Wire};
use hansa_jepsen_check::random::Random;

use super::Checked;
use super::session::Acknowledged;
use crate::sim::network::CUT;
use crate::sim::world::World;

/// The pause between two attempts, in microseconds.
pub(super) const POLL_US: u64 = 100_000;
/// The range of a pause in which all connected nodes exchange several heartbeats, in microseconds.
const SETTLE_US: (u64, u64) = (6_000_000, 8_000_000);
/// The time after which a configuration change is requested again, in microseconds. The earlier proposal has expired by then.
const REQUEST_AGAIN_US: u64 = 3_500_000;

/// The state of a sequence.
pub(super) struct Driver<'w> {
    pub(super) world: &'w mut World,
    pub(super) random: Random,
    /// The time limit of D3.
    pub(super) limit: Duration,
    /// The number of keys that have been used.
    pub(super) keys: u64,
    /// The acknowledged puts.
    pub(super) acknowledged: Vec<Acknowledged>,
}

impl<'w> Driver<'w> {
    pub(super) fn new(world: &'w mut World, seed: u64) -> Driver<'w> {
        Driver {
            world,
            random: Random::new(seed ^ 0x5e90),
            limit: RECOVERY_MAX,
            keys: 0,
            acknowledged: Vec::new(),
        }
    }

    /// The nodes of each region. The regions, and the nodes in each, start at a random position.
    pub(super) fn draw_regions(&mut self) -> Vec<Vec<NodeId>> {
        let regions = self.world.topology().regions.values();
        let mut regions: Vec<Vec<NodeId>> = regions.cloned().collect();
        for nodes in &mut regions {
            let first = self.random.below(nodes.len() as u64);
            nodes.rotate_left(first as usize);
        }
        let first = self.random.below(regions.len() as u64);
        regions.rotate_left(first as usize);
        regions
    }

    pub(super) fn wait(&mut self, pause_us: u64) {
        self.world.run_until(self.world.now_us + pause_us);
    }

    /// Waits until the connected nodes know each other's state.
    pub(super) fn settle(&mut self) {
        let pause_us = self.random.between(SETTLE_US.0, SETTLE_US.1);
        self.wait(pause_us);
    }

    /// Repeats an attempt until it returns `true`. Returns `false` if it has not done so in time.
    pub(super) fn repeat(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Checked<bool>,
    ) -> Checked<bool> {
        let deadline_us = self.world.now_us + self.limit.as_micros() as u64;
        while self.world.now_us < deadline_us {
            if attempt(self)? {
                return Ok(true);
            }
            self.wait(POLL_US);
        }
        Ok(false)
    }

    /// Repeats an attempt that must succeed. `goal` names it in the violation.
    pub(super) fn require(
        &mut self,
        goal: &str,
        attempt: impl FnMut(&mut Self) -> Checked<bool>,
    ) -> Checked {
        if self.repeat(attempt)? {
            return Ok(());
        }
        let (seconds, now_ms) = (self.limit.as_secs(), self.world.now_us / 1000);
        Err(format!(
            "D3: {goal} had no success in the {seconds} s up to {now_ms} ms"
        ))
    }

    /// Executes actions, and notes them in the history.
    pub(super) fn inject(&mut self, actions: &[Action]) {
        self.world.note_drawn(format!("{actions:?}"));
        for action in actions {
            self.world.do_drawn(*action);
        }
    }

    /// Drops all messages on the links that `is_cut` selects by their sender and receiver.
    pub(super) fn cut(&mut self, is_cut: impl Fn(NodeId, NodeId) -> bool) {
        self.set_wires(CUT, is_cut);
    }

    /// Injects a fault into the links that `is_hit` selects by their sender and receiver.
    pub(super) fn set_wires(&mut self, wire: Wire, is_hit: impl Fn(NodeId, NodeId) -> bool) {
        let nodes = &self.world.nodes;
        let mut actions = Vec::new();
        for from in nodes.keys() {
            let receivers = nodes.keys().filter(|to| *to != from && is_hit(*from, **to));
            actions.extend(receivers.map(|to| Action::Wire(from.0.into(), to.0.into(), wire)));
        }
        self.inject(&actions);
    }

    /// Cuts these nodes off from all other nodes.
    pub(super) fn isolate(&mut self, nodes: &[NodeId]) {
        self.cut(|from, to| nodes.contains(&from) != nodes.contains(&to));
    }

    pub(super) fn restart(&mut self, node: NodeId) {
        self.inject(&[Action::Stop(node.0.into()), Action::Start(node.0.into())]);
    }

    /// Opens all links, and starts the nodes that are down.
    pub(super) fn heal(&mut self) {
        let down = self.world.nodes.values().filter(|it| it.replica.is_none());
        let mut actions: Vec<Action> = down.map(|it| Action::Start(it.id.0.into())).collect();
        actions.push(Action::HealWires);
        self.inject(&actions);
    }

    /// Requests a change until a node has a configuration for which `is_done` holds.
    pub(super) fn configure(
        &mut self,
        node: NodeId,
        request: impl Fn(&mut World),
        is_done: impl Fn(&Configuration) -> bool,
    ) -> Checked {
        let mut next_us = 0;
        let goal = format!("a configuration change at node {}", node.0);
        self.require(&goal, |driver| {
            let world = &mut *driver.world;
            let replica = world.nodes.get(&node).and_then(|it| it.replica.as_ref());
            let known = replica.and_then(|it| it.configuration());
            if known.is_some_and(|it| is_done(it)) {
                return Ok(true);
            }
            if world.now_us >= next_us {
                next_us = world.now_us + REQUEST_AGAIN_US;
                request(world);
            }
            Ok(false)
        })
    }

    /// Makes sure that all nodes have a configuration. The first configuration needs every node, so it must precede the faults.
    pub(super) fn await_first_configuration(&mut self) -> Checked {
        let node = NodeId(0);
        let propose = |world: &mut World| {
            world.propose_at(node, Change::DefaultLevels("first".into()));
        };
        self.configure(node, propose, |_| true)?;
        self.settle();
        Ok(())
    }
}
