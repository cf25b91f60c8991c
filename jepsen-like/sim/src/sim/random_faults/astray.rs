//! Draws the faults of the weight `astray`: wall clocks that are wrong by a second to two years, on any subset of the nodes.
//!
//! A node that accepts a write alone with a fast clock is rightly rejected until that time arrives, so its run would never converge. These
//! faults therefore leave a starting node without its peers for less time than its writes wait for them.

use hansa_consistency::key::NodeId;
use hansa_consistency::quorum::majority;
use hansa_jepsen_check::nemesis::{Action, Clock, Data};
use hansa_jepsen_check::random::Random;

use super::Fault;
use crate::sim::world::{Scheduled, World};

/// An offset is a second times 2 to the power of at most this number. The largest offset is a little over two years.
const OFFSET_BITS_MAX: u64 = 26;
/// The range of the time after which an operator corrects or confirms wrong clocks, in microseconds. Heartbeats have reported the clocks by
/// then, and the faults of a run have not healed yet.
const REACTION_US: (u64, u64) = (1_200_000, 3_000_000);

impl World {
    /// Draws a fault that involves the node `id`. If that node stops, it restarts after `back_us`.
    pub(super) fn clocks_astray(&mut self, random: &mut Random, id: NodeId, back_us: u64) -> Fault {
        let ahead_ms: i64 = 1000 << random.between(0, OFFSET_BITS_MAX);
        let off_ms = if random.chance(600) {
            ahead_ms
        } else {
            -ahead_ms
        };
        let reaction_us = random.between(REACTION_US.0, REACTION_US.1);
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        let some = self.subset(random, id);
        match random.below(16) {
            0 => {
                let wrong = if random.chance(700) { &all } else { &some };
                let restart = self.restart_cluster(random, self.clocks(wrong, off_ms));
                [restart, correction(wrong, reaction_us)].concat()
            }
            1 => {
                self.schedule(reaction_us, Scheduled::ConfirmTime(id));
                self.clocks(if random.chance(500) { &all } else { &some }, ahead_ms)
            }
            2..=4 => {
                let kinds = [Data::DropUnsynced, Data::Wipe, Data::LoseTail(0)];
                let data = kinds[random.first_or_any(kinds.len()).unwrap_or(0)];
                let power_cut = self.power_cut(id, data, back_us).unwrap_or_default();
                [power_cut, self.clocks(&some, off_ms)].concat()
            }
            5..=7 => [self.clocks(&some, off_ms), correction(&some, reaction_us)].concat(),
            8..=9 => correction(&all, 0),
            10..=11 => correction(&some, 0),
            _ => self.clocks(&some, off_ms),
        }
    }

    /// Corrects all clocks in half of the runs with these faults. The other runs must converge with wrong clocks.
    pub(in crate::sim) fn end_clocks_astray(&mut self) {
        if self.profile.faults.astray > 0 && self.drawn.random.chance(500) {
            let all: Vec<NodeId> = self.nodes.keys().copied().collect();
            self.note_drawn("all clocks are corrected".into());
            for (_, action) in correction(&all, 0) {
                self.do_drawn(action);
            }
        }
    }

    /// Draws a set that contains `id`: that node alone, its region, a majority of the regions, all nodes, or random nodes.
    fn subset(&self, random: &mut Random, id: NodeId) -> Vec<NodeId> {
        let mut regions: Vec<Vec<NodeId>> = self.topology().regions.values().cloned().collect();
        let own = regions.iter().position(|it| it.contains(&id));
        regions.rotate_left(own.unwrap_or(0));
        match random.below(5) {
            0 => vec![id],
            1 => regions[..1].concat(),
            2 => regions[..majority(regions.len())].concat(),
            3 => regions.concat(),
            _ => {
                let mut nodes = regions.concat();
                nodes.retain(|it| *it == id || random.chance(500));
                nodes
            }
        }
    }

    /// Kills all nodes, executes `meanwhile`, and starts the nodes in random order.
    fn restart_cluster(&self, random: &mut Random, meanwhile: Fault) -> Fault {
        let nodes = || self.nodes.keys().map(|it| usize::from(it.0));
        let kills = nodes().map(|it| (0, Action::Kill(it)));
        let mut back_us = || random.between(50_000, self.profile.restart_us);
        let starts = nodes().map(|it| (back_us(), Action::Start(it)));
        kills.chain(meanwhile).chain(starts).collect()
    }
}

/// Corrects the clocks of these nodes after `after_us`.
fn correction(nodes: &[NodeId], after_us: u64) -> Fault {
    let correct = |id: &NodeId| (after_us, Action::Clock(id.0.into(), Clock::True));
    nodes.iter().map(correct).collect()
}
