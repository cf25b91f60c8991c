//! Generates and runs one schedule from a seed.
//!
//! The region has one to five replicas, and some schedules rebalance to another such set. The network drops,
//! duplicates, reorders and delays messages, and isolates nodes. Nodes crash, stay down and lose their disks, but a
//! majority of each set keeps its disks. Wall clocks differ, and any node can be suspected of having failed at any
//! time. At the end the faults stop, but a minority may stay down.

use std::collections::VecDeque;

use hansa_consistency::key::NodeId;
use hansa_consistency::mutants::Mutant;
use hansa_consistency::quorum::Committers;
use hansa_jepsen_check::random::Random;

use super::ballots::ATTEMPT_STEPS;
use super::ledger::{Ledger, SESSIONS};
use super::world::{Body, Message, PerNode, ReplicaState, Stage, World, place};
use crate::model::trace::Trace;

/// The number of steps with faults.
const STEPS: u64 = 800;

/// After the faults stop, the cluster must recover within this many rounds of every node's background work.
const QUIET_ROUNDS: usize = 10;

/// Pairs of an old and a new replica set. The sets use the lowest node numbers, with the old replicas first.
const SETS: [[&[u16]; 2]; 12] = [
    [&[0, 1], &[0, 1]],
    [&[0, 1, 2], &[0, 1, 2]],
    [&[0, 1, 2], &[0, 1, 2]],
    [&[0, 1, 2], &[0, 1, 2]],
    [&[0, 1, 2, 3], &[0, 1, 2, 3]],
    [&[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4]],
    [&[0, 1, 2, 3, 4], &[0, 1, 2, 3, 4]],
    [&[0, 1, 2], &[0, 1, 3]],
    [&[0, 1, 2], &[1]],
    [&[0, 1, 2], &[3, 4, 5]],
    [&[0], &[0, 1, 2]],
    [&[0, 1, 2, 3, 4], &[0, 1, 2]],
];

struct Schedule {
    world: World,
    random: Random,
    network: VecDeque<Message>,
    /// Messages that are delayed for a long time.
    held_back: Vec<Message>,
    /// Each node's side of the network partition.
    sides: PerNode<bool>,
    is_down: PerNode<bool>,
    /// The latest decided stage of the rebalancing.
    stage: Stage,
    /// The writer that most writes and suspicions target, because rare cases need several of them on one log.
    busy: usize,
    /// The probabilities, in thousandths, that a message is lost or delayed, and that a writer is suspected of having
    /// failed.
    astray: u64,
    suspicion: u64,
}

/// Runs the schedule of a seed until it ends or breaks an invariant.
pub(super) fn run(seed: u64, broken: Option<Mutant>, readable: bool) -> (Ledger, Trace) {
    let mut random = Random::new(seed);
    let sets = SETS[random.below(SETS.len() as u64) as usize];
    let sets = sets.map(|set| set.iter().copied().map(NodeId).collect());
    let mut world = World::new(sets, broken, Trace::new(readable));
    world.skews = world.skews.map(|_| random.below(300));
    let mut schedule = Schedule {
        network: VecDeque::new(),
        held_back: Vec::new(),
        sides: PerNode::default(),
        is_down: PerNode::default(),
        stage: Stage::Learning,
        busy: random.below(world.writers(0) as u64) as usize,
        astray: 20 << random.below(5),
        suspicion: 125 << random.below(4),
        world,
        random,
    };
    let start = format!("replicas {:?}", schedule.world.sets);
    schedule.world.trace.note(0, seed, || start);
    while schedule.world.now < STEPS && schedule.world.ledger.violation.is_none() {
        schedule.step();
    }
    schedule.quiet();
    (schedule.world.ledger, schedule.world.trace)
}

/// The phase with faults.
impl Schedule {
    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }

    fn note(&mut self, me: usize, what: &str) {
        let describe = || format!("node {me} {what}");
        self.world.trace.note(self.world.now, me, describe);
    }

    fn step(&mut self) {
        self.world.now += 1;
        let delivers = self.network.len() > 12 || self.random.chance(750);
        let next = self.random.first_or_any(self.network.len());
        let next = next.filter(|_| delivers);
        match next.and_then(|it| self.network.remove(it)) {
            Some(message) => self.deliver(message),
            None => self.act(),
        }
        while let Some(message) = self.world.sent.pop() {
            let is_cut = self.sides[message.from] != self.sides[message.to];
            if !is_cut && !self.random.chance(self.astray) {
                self.network.push_back(message.clone());
                if !self.random.chance(40) {
                    continue;
                }
            }
            // Delay fewer heartbeats, because they would crowd out the other messages.
            let is_heartbeat = matches!(message.body, Body::Heartbeat(_));
            if self.random.chance(if is_heartbeat { 100 } else { 500 }) {
                self.held_back.push(message);
            }
        }
    }

    fn deliver(&mut self, message: Message) {
        if !self.is_down[message.to] {
            self.world.deliver(message);
        }
    }

    fn act(&mut self) {
        let nodes = self.world.nodes.len();
        let [me, other, any] = [(); 3].map(|()| self.below(nodes));
        let is_busy = self.random.chance(800);
        let writer = if is_busy { self.busy } else { any };
        match self.below(100) {
            0..8 => self.fault(me),
            8..16 if !self.held_back.is_empty() => {
                let late = self.below(self.held_back.len());
                self.network.push_back(self.held_back.swap_remove(late));
            }
            16..28 if !self.is_down[writer] => self.world.write(writer),
            28..34 if !self.is_down[writer] => self.world.push(writer),
            34..46 if !self.is_down[writer] => self.world.seal_if_needed((writer, writer), false),
            _ if self.is_down[me] => self.is_down[me] = self.random.chance(800),
            46..68 => {
                let is_gone = self.random.chance(self.suspicion);
                self.world.seal_if_needed((me, writer), is_gone);
            }
            68..76 => self.world.beat(me),
            76..82 => self.world.send((me, writer), other, Body::Pull),
            82..88 => self.world.read(me, other % SESSIONS),
            _ => {
                self.world.come_back(me);
                self.world.seal_if_needed((me, me), false);
                for node in 0..nodes {
                    if !self.is_down[node] && self.random.chance(600) {
                        self.advance_move(node);
                    }
                }
            }
        }
    }

    /// Returns whether the nodes that have their data and are not `lacking` form a majority of both sets.
    fn can_spare(&self, lacking: impl Fn(usize) -> bool) -> bool {
        let is_there = |it| !lacking(place(it)) && self.world.votes(place(it));
        Committers::new(self.world.sets.clone()).reached(is_there)
    }

    fn fault(&mut self, me: usize) {
        match self.below(10) {
            0..2 => {
                self.note(me, "crashes");
                self.world.crash(me);
                self.is_down[me] = self.random.chance(300);
            }
            2 if self.can_spare(|it| it == me) => {
                self.note(me, "loses its disk");
                // Keep the clock, so that `come_back` knows how far the lost store's clock had advanced.
                let node = &mut self.world.nodes[me];
                let lost = std::mem::take(node);
                (node.clock, node.standing) = (lost.clock, ReplicaState::Lost);
                self.world.learn_stage(me, self.stage);
            }
            3..5 => self.sides = self.sides.map(|_| self.random.chance(300)),
            5..7 => self.sides = std::array::from_fn(|it| it == self.busy),
            _ => self.sides = PerNode::default(),
        }
    }

    /// Lets a node learn the current stage and report its completion. The next stage begins when all nodes have
    /// reported.
    fn advance_move(&mut self, me: usize) {
        let world = &mut self.world;
        world.learn_stage(me, self.stage);
        let is_sealed = !world.lacks_joint_seal((me, me)) || world.breaks(Mutant::MoveEndsUnsealed);
        if self.stage == Stage::Joint && world.votes(me) && is_sealed {
            world.joint_ends[me].get_or_insert(world.nodes[me].logs[me].applied);
        }
        let (reader, writers) = (world.nodes.len() - 1, world.writers(me));
        let moves = world.sets[0] != world.sets[1];
        let have_all = world.nodes[reader].stage == Stage::Joint
            && world.joint_ends[..writers].iter().all(Option::is_some);
        if self.stage == Stage::Joint && have_all {
            self.stage = Stage::Moved;
            world.ledger.count("moves");
        } else if self.stage == Stage::Learning && moves && self.random.chance(50) {
            self.stage = Stage::Joint;
        }
    }
}

/// The fault-free phase.
impl Schedule {
    fn quiet(&mut self) {
        if !self.can_spare(|it| self.is_down[it]) {
            self.is_down = PerNode::default();
        }
        let live = (0..self.world.nodes.len()).filter(|it| !self.is_down[*it]);
        let live: Vec<usize> = live.collect();
        let token = self.world.latest_clock();
        self.drain();
        let mut amiss = None;
        for _ in 0..QUIET_ROUNDS {
            if self.world.ledger.violation.is_some() {
                return;
            }
            self.world.now = self.world.now.max(token) + ATTEMPT_STEPS;
            live.iter()
                .for_each(|me| self.run_background_work(*me, &live));
            amiss = live.iter().find_map(|me| self.pending_recovery(*me, token));
            if amiss.is_none() {
                return;
            }
        }
        self.world.ledger.violation = self.world.ledger.violation.take().or(amiss);
    }

    /// Delivers messages until none remain.
    fn drain(&mut self) {
        self.network.extend(self.world.sent.drain(..));
        while let Some(message) = self.network.pop_front() {
            self.deliver(message);
            self.network.extend(self.world.sent.drain(..));
        }
    }

    /// Runs a node's background work. It pulls missing entries from peers, and suspects only writers that are down or
    /// have lost data.
    fn run_background_work(&mut self, me: usize, live: &[usize]) {
        self.world.learn_stage(me, self.stage);
        self.world.come_back(me);
        for writer in 0..self.world.writers(me) {
            let applied = |node: usize| self.world.nodes[node].logs[writer].applied;
            if let Some(ahead) = live.iter().find(|it| applied(**it) > applied(me)) {
                self.world.send((me, writer), *ahead, Body::Pull);
            }
            let is_gone = self.is_down[writer] || !self.world.votes(writer);
            self.world.seal_if_needed((me, writer), is_gone);
        }
        self.world.push(me);
        self.world.beat(me);
        self.drain();
    }

    /// Describes why a node has not recovered yet, for a session with this token.
    fn pending_recovery(&mut self, me: usize, token: u64) -> Option<String> {
        let (writers, world) = (self.world.writers(me), &mut self.world);
        let (node, committed) = (&world.nodes[me], &world.ledger.committed);
        let what = if !world.votes(me) {
            "does not vote"
        } else if (0..writers).any(|it| node.logs[it].applied < committed[it].len()) {
            "lacks an entry that was shown"
        } else if !node.waiting.is_empty() {
            "has not answered a write"
        } else if (0..writers).any(|it| world.closed_timestamp((me, it)) < token) {
            "lets sessions wait"
        } else {
            return None;
        };
        Some(format!("quiet: node {me} {what}"))
    }
}
