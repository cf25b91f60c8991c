//! Schedules fault actions deterministically from the seed, the cluster layout and the time.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Action, Clock, Data, Disk, Layout, Nemesis, NodeIndex, Program, Wire, between};
use crate::random::Random;

/// The largest wall clock jump. Two clocks that jump in opposite directions stay within the skew that Hansa accepts.
const JUMP_MS_MAX: u64 = 240;
/// Shortest and longest time that a fault lasts, milliseconds.
const LASTS_MS: (u64, u64) = (1_500, 5_000);
/// Shortest and longest time between two faults of a kind, milliseconds.
const PAUSE_MS: (u64, u64) = (800, 3_000);
/// The shortest and longest lost tail of a disk, in milliseconds: less than the lag of the sequence file, and much
/// more.
const TAIL_MS: (u64, u64) = (20, 1_000);

/// The time after startup by which all other nodes know that a node votes, unless a fault interferes.
const VOTE_HEARD: Duration = Duration::from_millis(800);

/// An action and when it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Planned {
    /// Time since the load began.
    pub at: Duration,
    /// The action.
    pub action: Action,
    /// Which kind of fault it belongs to.
    pub of: Nemesis,
    /// Whether this action begins a fault.
    pub begins: bool,
}

/// The fault actions of a run. Faults may still be active at its end, and the engine then heals them.
#[derive(Clone, Debug)]
pub struct Plan {
    layout: Layout,
    kinds: Vec<Nemesis>,
    until: Duration,
    victim: NodeIndex,
    planned: Vec<Planned>,
}

impl Plan {
    /// Plans a load that lasts for `until`. Each kind of fault is injected repeatedly, independently of the others.
    ///
    /// Each kind that destroys data is injected once, and all of them hit the same node. An old copy is made before any other fault,
    /// because a cluster is guaranteed to survive it only if the responding nodes know of a later startup.
    #[must_use]
    pub fn new(layout: Layout, kinds: &[Nemesis], until: Duration, random: &mut Random) -> Plan {
        let mut plan = Plan {
            layout,
            kinds: kinds.to_vec(),
            until,
            victim: random.below(layout.nodes() as u64) as usize,
            planned: Vec::new(),
        };
        let (first, others): (Vec<_>, Vec<_>) =
            kinds.iter().partition(|it| **it == Nemesis::OldCopy);
        for kind in first.into_iter().chain(others) {
            plan.add(kind, random);
        }
        plan.planned.sort_by_key(|planned| planned.at);
        plan
    }

    /// A fixed plan that consists of exactly these actions, in order.
    #[must_use]
    pub fn staged(layout: Layout, planned: Vec<Planned>) -> Plan {
        let kinds = planned.iter().map(|it| it.of);
        let kinds: std::collections::BTreeSet<Nemesis> = kinds.collect();
        Plan {
            layout,
            kinds: kinds.into_iter().collect(),
            until: planned.last().map_or(Duration::ZERO, |it| it.at),
            victim: 0,
            planned,
        }
    }

    /// The requested kinds that this plan never injects, because the layout has too few nodes or the load is too short.
    pub fn idle(&self) -> impl Iterator<Item = Nemesis> {
        let able = |kind: &&Nemesis| **kind != Nemesis::Calm;
        let idle = |kind: &Nemesis| self.planned.iter().all(|planned| planned.of != *kind);
        self.kinds.iter().filter(able).copied().filter(idle)
    }

    /// The actions in order of time.
    #[must_use]
    pub fn planned(&self) -> &[Planned] {
        &self.planned
    }

    fn add(&mut self, kind: Nemesis, random: &mut Random) {
        let awaits = |it: &&Planned| matches!(it.action, Action::AwaitVote(_));
        let awaited = self.planned.iter().find(awaits);
        let earliest = awaited.map_or(Duration::ZERO, |it| it.at);
        let pause = between(random, PAUSE_MS.0, PAUSE_MS.1);
        let mut at = earliest + pause.min(self.until.saturating_sub(earliest) / 4);
        loop {
            let left = self.until.saturating_sub(at);
            let lasts = between(random, LASTS_MS.0, LASTS_MS.1).min(left / 2);
            // Skip a fault that is too short to matter, unless the load has no room for a longer fault.
            if lasts < Duration::from_millis(LASTS_MS.0).min(self.until / 4) {
                return;
            }
            let mut strike = Strike {
                plan: self,
                kind,
                at,
                begins: true,
            };
            strike.draw(lasts, random);
            at += lasts + between(random, PAUSE_MS.0, PAUSE_MS.1);
            if kind.destroys() || matches!(kind, Nemesis::RollingRestart | Nemesis::Upgrade) {
                return;
            }
        }
    }
}

/// One fault of a kind, being planned.
struct Strike<'a> {
    plan: &'a mut Plan,
    kind: Nemesis,
    at: Duration,
    begins: bool,
}

impl Strike<'_> {
    fn act(&mut self, action: Action) {
        let planned = Planned {
            at: self.at,
            action,
            of: self.kind,
            begins: std::mem::replace(&mut self.begins, false),
        };
        self.plan.planned.push(planned);
    }

    fn later(&mut self, by: Duration) {
        self.at += by;
    }

    /// Sets both directions between two nodes.
    fn both(&mut self, a: NodeIndex, b: NodeIndex, wire: Wire) {
        self.act(Action::Wire(a, b, wire));
        self.act(Action::Wire(b, a, wire));
    }

    /// Temporarily disconnects each pair of nodes for which `apart` is true. The greater index is its first argument.
    fn cut(&mut self, lasts: Duration, apart: impl Fn(NodeIndex, NodeIndex) -> bool) {
        let nodes = self.plan.layout.nodes();
        let pairs: Vec<_> = (0..nodes)
            .flat_map(|a| (0..a).map(move |b| (a, b)))
            .filter(|(a, b)| apart(*a, *b))
            .collect();
        for (a, b) in &pairs {
            self.both(*a, *b, Wire::Blackhole);
        }
        self.later(lasts);
        for (a, b) in pairs {
            self.both(a, b, Wire::Open);
        }
    }

    /// Temporarily applies a fault to every link between regions.
    fn weather(&mut self, lasts: Duration, wire: Wire) {
        let layout = self.plan.layout;
        let nodes = layout.nodes();
        let far = move |a: NodeIndex, b: NodeIndex| layout.region_of(a) != layout.region_of(b);
        for wire in [wire, Wire::Open] {
            for from in 0..nodes {
                for to in (0..nodes).filter(|to| far(from, *to)) {
                    self.act(Action::Wire(from, to, wire));
                }
            }
            self.later(lasts);
        }
    }

    fn draw(&mut self, lasts: Duration, random: &mut Random) {
        let layout = self.plan.layout;
        let nodes = layout.nodes() as u64;
        let node = random.below(nodes) as usize;
        let other = (node + 1 + random.below(nodes.max(2) - 1) as usize) % nodes as usize;
        match self.kind {
            Nemesis::Calm => {}
            // The victim must stay in the cluster, because its old disk may be restored.
            Nemesis::Topology if node == self.plan.victim => self.operate(lasts, other, random),
            Nemesis::Topology => self.operate(lasts, node, random),
            Nemesis::FullPartition => {
                let side = halves(random, layout.nodes());
                self.cut(lasts, |a, b| side[a] != side[b]);
            }
            Nemesis::OneWayPartition => {
                self.act(Action::Wire(node, other, Wire::Blackhole));
                self.later(lasts);
                self.act(Action::Wire(node, other, Wire::Open));
            }
            Nemesis::PartialPartition => self.link(lasts, node, other, Wire::Blackhole),
            Nemesis::BridgePartition => {
                let side = halves(random, layout.nodes());
                self.cut(lasts, |a, b| a != node && b != node && side[a] != side[b]);
            }
            Nemesis::RingPartition => {
                let nodes = layout.nodes();
                self.cut(lasts, |a, b| a - b != 1 && a - b != nodes - 1);
            }
            Nemesis::RegionIsolation => {
                let region = layout.region_of(node);
                let inside = |node| layout.region_of(node) == region;
                self.cut(lasts, |a, b| inside(a) != inside(b));
            }
            Nemesis::Flapping => self.flap(lasts, node, random),
            Nemesis::Swizzle => self.swizzle(lasts, random),
            Nemesis::Delay => self.weather(lasts, Wire::Delay(random.between(100, 800))),
            Nemesis::Jitter => self.weather(lasts, Wire::Jitter(random.between(50, 400))),
            Nemesis::Loss => self.weather(lasts, Wire::Loss(random.between(10, 300))),
            Nemesis::Duplication => {
                self.weather(lasts, Wire::Duplication(random.between(50, 500)));
            }
            Nemesis::SlowDrip => self.weather(lasts, Wire::Bandwidth(random.between(2, 20) << 10)),
            Nemesis::Reset => self.link(lasts, node, other, Wire::Reset),
            Nemesis::HalfOpen => self.link(lasts, node, other, Wire::HalfOpen),
            Nemesis::Certificates => {
                self.act(Action::RenewCerts);
                self.later(lasts / 2);
                self.link(lasts / 2, node, other, Wire::Reset);
            }
            _ => self.on_node(lasts, node, random),
        }
    }

    fn link(&mut self, lasts: Duration, a: NodeIndex, b: NodeIndex, wire: Wire) {
        self.both(a, b, wire);
        self.later(lasts);
        self.both(a, b, Wire::Open);
    }

    fn operate(&mut self, lasts: Duration, node: NodeIndex, random: &mut Random) {
        let end = self.at + lasts;
        while self.at < end {
            self.act(Action::Topology(node, random.below(256) as u8));
            self.later(between(random, 500, 1000));
        }
    }

    fn flap(&mut self, lasts: Duration, node: NodeIndex, random: &mut Random) {
        let end = self.at + lasts;
        while self.at < end {
            self.cut(between(random, 50, 300), |a, b| a == node || b == node);
            self.later(between(random, 50, 300));
        }
    }

    fn swizzle(&mut self, lasts: Duration, random: &mut Random) {
        let nodes = self.plan.layout.nodes();
        let pause = lasts / (2 * nodes as u32);
        for wire in [Wire::Blackhole, Wire::Open] {
            for node in shuffled(random, nodes) {
                for other in (0..nodes).filter(|other| *other != node) {
                    self.both(node, other, wire);
                }
                self.later(pause);
            }
        }
    }

    /// Faults of processes, clocks and disks.
    fn on_node(&mut self, lasts: Duration, node: NodeIndex, random: &mut Random) {
        match self.kind {
            Nemesis::Kill => self.away(lasts, Action::Kill(node), None, node),
            Nemesis::Restart => self.away(lasts / 4, Action::Stop(node), None, node),
            Nemesis::RollingRestart => {
                for node in 0..self.plan.layout.nodes() {
                    self.away(Duration::from_millis(200), Action::Stop(node), None, node);
                    self.later(lasts / 2);
                }
            }
            Nemesis::Upgrade => self.upgrade(),
            Nemesis::Pause => self.lasting(lasts, Action::Pause(node), Action::Resume(node)),
            Nemesis::SlowCpu => {
                let slow = Action::Processor(node, 5);
                self.lasting(lasts, slow, Action::Processor(node, 100));
            }
            Nemesis::ClockJump => {
                let jump = random.between(0, 2 * JUMP_MS_MAX) as i64 - JUMP_MS_MAX as i64;
                self.clock(lasts, node, Clock::Offset(jump));
            }
            // The total drift must not exceed the largest jump.
            Nemesis::ClockDrift => {
                let rate = if random.chance(500) { 1040 } else { 960 };
                self.clock(lasts, node, Clock::Rate(rate));
            }
            Nemesis::ClockFreeze => {
                let lasts = lasts.min(Duration::from_millis(JUMP_MS_MAX));
                self.clock(lasts, node, Clock::Frozen);
            }
            Nemesis::PowerCut => self.power_cut(lasts, node, Data::DropUnsynced),
            Nemesis::TornWrite => self.power_cut(lasts, node, Data::Tear),
            Nemesis::SlowDisk => {
                let slow = Disk::Slow(random.between(50, 500));
                self.disk(lasts, node, slow);
            }
            Nemesis::DiskFull => self.disk(lasts, node, Disk::Full),
            // After a failed sync, a node rejects writes until it restarts.
            Nemesis::FailedSync => {
                let fails = [Disk::FailSyncs, Disk::FailSync];
                self.disk(lasts, node, fails[random.below(2) as usize]);
                self.power_cut(Duration::from_millis(200), node, Data::DropUnsynced);
            }
            _ => self.destroy(lasts, random),
        }
    }

    /// Upgrades all nodes but the last, one by one, and downgrades them again. Upgrading the last node would prevent a downgrade.
    fn upgrade(&mut self) {
        let away = Duration::from_millis(200);
        let nodes = self.plan.layout.nodes() - 1;
        // Finish during the load, because the requests after it need nodes that stay up.
        let left = self.plan.until.saturating_sub(self.at);
        let pause = (left / (2 * nodes.max(1)) as u32).saturating_sub(away);
        for program in [Program::Next, Program::Current] {
            for node in 0..nodes {
                self.act(Action::Program(node, program));
                self.away(away, Action::Stop(node), None, node);
                self.later(pause);
            }
        }
    }

    fn lasting(&mut self, lasts: Duration, begin: Action, end: Action) {
        self.act(begin);
        self.later(lasts);
        self.act(end);
    }

    fn clock(&mut self, lasts: Duration, node: NodeIndex, clock: Clock) {
        let end = Action::Clock(node, Clock::True);
        self.lasting(lasts, Action::Clock(node, clock), end);
    }

    fn disk(&mut self, lasts: Duration, node: NodeIndex, disk: Disk) {
        let end = Action::Disk(node, Disk::Healthy);
        self.lasting(lasts, Action::Disk(node, disk), end);
    }

    fn power_cut(&mut self, lasts: Duration, node: NodeIndex, data: Data) {
        self.away(lasts, Action::Kill(node), Some(data), node);
    }

    /// Stops a process, optionally changes its data, and restarts it later.
    fn away(&mut self, lasts: Duration, end: Action, data: Option<Data>, node: NodeIndex) {
        self.act(end);
        if let Some(data) = data {
            self.act(Action::Data(node, data));
        }
        self.later(lasts);
        self.act(Action::Start(node));
    }

    /// Destroys synced data on the run's victim.
    fn destroy(&mut self, lasts: Duration, random: &mut Random) {
        let node = self.plan.victim;
        match self.kind {
            Nemesis::BitFlip => self.power_cut(lasts, node, Data::FlipBit),
            Nemesis::MisdirectedBlock => self.power_cut(lasts, node, Data::Misdirect),
            Nemesis::LostTail => {
                let tail_ms = random.between(TAIL_MS.0, TAIL_MS.1);
                self.power_cut(lasts, node, Data::LoseTail(tail_ms));
            }
            Nemesis::WipedNode => self.power_cut(lasts, node, Data::Wipe),
            Nemesis::OldCopy => {
                let short = Duration::from_millis(200);
                self.power_cut(short, node, Data::Keep);
                self.later(VOTE_HEARD);
                self.act(Action::AwaitVote(node));
                self.later(lasts);
                self.power_cut(short, node, Data::Restore);
            }
            _ => self.act(Action::Clone(node)),
        }
    }
}

/// Assigns each node to one of two non-empty sides.
fn halves(random: &mut Random, nodes: usize) -> Vec<bool> {
    let order = shuffled(random, nodes);
    let mut side = vec![false; nodes];
    for node in order.iter().take(nodes.div_ceil(2)) {
        side[*node] = true;
    }
    side
}

fn shuffled(random: &mut Random, nodes: usize) -> Vec<NodeIndex> {
    let mut order: Vec<NodeIndex> = (0..nodes).collect();
    for at in (1..nodes).rev() {
        order.swap(at, random.below(at as u64 + 1) as usize);
    }
    order
}
