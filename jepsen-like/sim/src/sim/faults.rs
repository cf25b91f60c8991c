//! Executes fault actions in the simulator, both from a fault plan and from `random_faults.rs`.
//!
//! | Fault | Simulated effect |
//! | --- | --- |
//! | Black hole | Messages are dropped. The first messages after the cut are held, and delivered when it ends. |
//! | Half open | Messages are dropped until the dead connection is detected and reopened. |
//! | Reset | Both ends are notified, and new connections fail. |
//! | Kill | A prefix of the unsynced writes has reached the operating system and survives. |
//! | Stop | All writes are synced. |
//! | Failed sync, full disk | The next sync discards the in-memory replica. The node rejects all requests until it restarts. |
//! | Torn write | A prefix of the unsynced groups survives. A partial group fails its checksum. |
//! | Bit flip | A live record is damaged within seconds, whether or not the node is running. A running node may read it. |
//! | Misdirected block | A record is damaged before startup, and the startup check finds it. |
//!
//! A damaged store is set aside at the next startup, at the latest when all faults heal.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::key::NodeId;
use hansa_consistency::message::Envelope;
use hansa_consistency::request::{Applied, Reason, Refusal};
use hansa_jepsen_check::nemesis::{
    Action, Clock, Data, Disk, Layout, Nemesis, NodeIndex, Planned, Refused, Situation, Wire,
};

use super::node::Node;
use super::world::{CLIENT_US, Scheduled, World};

/// The start time of a plan, in microseconds of run time. All nodes are up by then.
pub const PLAN_BEGINS_US: u64 = 1_000_000;
/// The maximum number of messages that a black hole holds per direction, similar to a socket buffer.
const HELD_MAX: usize = 64;
/// The shortest and longest time to detect a half-open connection, in microseconds.
const NOTICED_US: (u64, u64) = (1_000_000, 3_000_000);
/// The duration of one step at full CPU speed, in microseconds. It applies only to throttled nodes.
const STEP_US: u64 = 100;
/// The maximum delay of a planned bit flip, in microseconds. It is shorter than the time until all faults heal.
const ROT_US_MAX: u64 = 3_900_000;
/// The time from freeing space on a full disk until its node restarts, in microseconds.
const SPACE_NOTICED_US: u64 = 1_000_000;
/// The maximum number of synced groups in a lost tail.
const TAIL_GROUPS_MAX: u64 = 12;

fn not_here(why: &str) -> Result<(), Refused> {
    Err(Refused::NotHere(format!("{why}; real processes try it")))
}

/// The fault plan and the state of its execution.
#[derive(Debug)]
pub struct Faults {
    planned: Vec<Planned>,
    situation: Situation,
    /// The kinds of fault that had an unsupported action, with the reasons.
    pub refused: BTreeMap<Nemesis, String>,
    /// The messages that black holes are holding, by direction.
    held: BTreeMap<(NodeId, NodeId), Vec<Envelope>>,
    /// The events that wait for each paused node to resume, in order.
    postponed: BTreeMap<NodeId, Vec<Scheduled>>,
    /// Whether any node was ever paused or slowed down.
    hinders: bool,
}

impl Faults {
    /// Returns the state for a run without a plan.
    #[must_use]
    pub fn none(layout: Layout) -> Faults {
        Faults {
            planned: Vec::new(),
            situation: Situation::new(layout),
            refused: BTreeMap::new(),
            held: BTreeMap::new(),
            postponed: BTreeMap::new(),
            hinders: false,
        }
    }

    /// Holds a message in a black hole, unless its buffer is full.
    pub(crate) fn withhold(&mut self, direction: (NodeId, NodeId), envelope: Envelope) {
        let held = self.held.entry(direction).or_default();
        if held.len() < HELD_MAX {
            held.push(envelope);
        }
    }
}

/// Returns the error with which a node rejects requests after a disk failure.
pub(crate) fn disk_failure(applied: Applied) -> Refusal {
    let message = "this node's disk failed or is full: ask another node";
    Refusal {
        applied,
        ..Refusal::not_applied(Reason::StoreFailed, message)
    }
}

impl World {
    /// Schedules the actions of a plan. Call this before the run starts.
    pub fn follow(&mut self, planned: &[Planned]) {
        self.faults.planned = planned.to_vec();
        for (place, it) in planned.iter().enumerate() {
            let at = PLAN_BEGINS_US + it.at.as_micros() as u64;
            self.schedule(at, Scheduled::Planned(place));
        }
    }

    /// Executes the planned action with this index.
    pub(super) fn carry_out(&mut self, place: usize) {
        let Some(planned) = self.faults.planned.get(place).copied() else {
            return;
        };
        match self.do_action(planned.action) {
            Ok(()) => self.note_planned(&planned),
            Err(refused) => {
                let why = self.faults.refused.entry(planned.of);
                why.or_insert_with(|| refused.to_string());
            }
        }
    }

    pub(super) fn do_action(&mut self, action: Action) -> Result<(), Refused> {
        match action {
            Action::Wire(from, to, wire) => {
                let (from, to) = (self.at(from)?, self.at(to)?);
                self.bend(from, to, wire);
            }
            Action::HealWires => self.open_wires(),
            Action::Kill(node) => {
                let node = self.at(node)?;
                let unsynced = self.node(node).map_or(0, |node| node.disk.unsynced());
                let handed_over = self.random.below(unsynced as u64 + 1) as usize;
                self.end_process(node, handed_over);
            }
            Action::Stop(node) => {
                let node = self.at(node)?;
                self.end_process(node, usize::MAX);
            }
            Action::Start(node) => {
                let node = self.at(node)?;
                self.schedule(0, Scheduled::Restart(node));
            }
            Action::Pause(node) => {
                let node = self.at(node)?;
                self.faults.hinders = true;
                self.with(node, |node| node.paused = true);
            }
            Action::Resume(node) => {
                let node = self.at(node)?;
                self.resume(node);
            }
            Action::Processor(node, percent) => {
                let node = self.at(node)?;
                self.faults.hinders = true;
                self.with(node, |node| node.processor = percent.max(1));
            }
            Action::Clock(node, clock) => {
                let (node, now_us) = (self.at(node)?, self.now_us);
                self.with(node, |node| node.set_clock(clock, now_us));
                self.look_at_clocks();
            }
            Action::Disk(node, disk) => {
                let node = self.at(node)?;
                self.set_disk(node, disk);
            }
            Action::Data(node, data) => {
                let node = self.at(node)?;
                self.change_data(node, data);
            }
            // In virtual time, the plan's pause before this action is long enough.
            Action::AwaitVote(_) => {}
            Action::Program(..) => return not_here("the simulator's nodes write no formats"),
            Action::RenewCerts => return not_here("the simulator has no connections"),
            Action::Clone(_) => return not_here("the simulator has one process per node"),
            Action::Topology(..) => {
                return not_here("a plan has fixed nodes, unlike the shapes moving and sealing");
            }
        }
        Ok(())
    }

    /// Converts a node's index in the layout to its ID, which has the same number.
    fn at(&self, node: NodeIndex) -> Result<NodeId, Refused> {
        let id = u16::try_from(node).ok().map(NodeId);
        let found = id.filter(|it| self.nodes.contains_key(it));
        found.ok_or_else(|| Refused::Failed(format!("the cluster has no node {node}")))
    }

    fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(&id)
    }

    fn with(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) {
        if let Some(node) = self.nodes.get_mut(&id) {
            change(node);
        }
    }

    // --- the network

    fn bend(&mut self, from: NodeId, to: NodeId, wire: Wire) {
        let before = self.network.wire(from, to);
        if before == Wire::HalfOpen {
            // The connection stays half-open until it is detected, regardless of later changes.
            return;
        }
        self.network.set_wire(from, to, wire);
        match wire {
            // The nodes keep trying to reconnect until the wire permits it.
            Wire::Reset => self.drop_link(from, to),
            Wire::HalfOpen => {
                let noticed = self.random.between(NOTICED_US.0, NOTICED_US.1);
                self.schedule(noticed, Scheduled::Noticed(from, to));
            }
            _ => {}
        }
        if before == Wire::Blackhole && wire != Wire::Blackhole {
            self.release_held((from, to));
        }
    }

    fn release_held(&mut self, direction: (NodeId, NodeId)) {
        for envelope in self.faults.held.remove(&direction).unwrap_or_default() {
            let late = self.random.between(1_000, 50_000);
            self.schedule(late, Scheduled::Arrive(direction.1, Box::new(envelope)));
        }
    }

    /// Handles the detection of a half-open connection by closing and reopening it.
    pub(super) fn notice(&mut self, from: NodeId, to: NodeId) {
        if self.network.wire(from, to) == Wire::HalfOpen {
            self.network.set_wire(from, to, Wire::Open);
            self.drop_link(from, to);
        }
    }

    pub(super) fn open_wires(&mut self) {
        for (from, to) in self.network.bent() {
            self.bend(from, to, Wire::Open);
        }
    }

    // --- processes

    fn end_process(&mut self, id: NodeId, handed_over: usize) {
        self.faults.postponed.remove(&id);
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        if node.replica.is_some() {
            node.count_start(self.now_us);
            node.end(handed_over);
            self.tell_gone(id);
        }
        self.with(id, |node| node.stranded = false);
    }

    fn resume(&mut self, id: NodeId) {
        self.with(id, |node| node.paused = false);
        for todo in self.faults.postponed.remove(&id).unwrap_or_default() {
            self.schedule(0, todo);
        }
    }

    /// Postpones an event if its node is paused or its throttled CPU is busy. Otherwise returns the event.
    pub(super) fn postpone_if_blocked(&mut self, todo: Scheduled) -> Option<Scheduled> {
        if !self.faults.hinders {
            return Some(todo);
        }
        let id = match &todo {
            Scheduled::Arrive(node, _)
            | Scheduled::Ask(node, ..)
            | Scheduled::Link(node, ..)
            | Scheduled::Switch(node) => *node,
            Scheduled::Frame(channel) => channel.direction().1,
            Scheduled::Release(node, life, _)
            | Scheduled::Task(node, life, _)
            | Scheduled::Host(node, life, _)
            | Scheduled::Wake(node, life)
            | Scheduled::Tick(node, life) => {
                let current = self.nodes.get(node).is_some_and(|n| n.life == *life);
                current.then_some(*node)?
            }
            _ => return Some(todo),
        };
        let now = self.now_us;
        let node = self.nodes.get_mut(&id)?;
        let waits_us = node.busy_until_us.saturating_sub(now);
        if !node.paused && waits_us == 0 {
            if node.processor < 100 {
                node.busy_until_us = now + STEP_US * 100 / u64::from(node.processor);
            }
            return Some(todo);
        }
        // A `Wake` is valid only at its exact time, so a postponed one becomes a `Tick`.
        let todo = match todo {
            Scheduled::Wake(_, life) if node.wake_us == Some(now) => Scheduled::Tick(id, life),
            Scheduled::Wake(..) => return None,
            todo => todo,
        };
        match node.paused {
            true => self.faults.postponed.entry(id).or_default().push(todo),
            false => self.schedule(waits_us, todo),
        }
        None
    }

    // --- disks

    /// Handles a failed sync by discarding the replica and failing its pending requests.
    pub(super) fn strand(&mut self, id: NodeId) {
        self.with(id, Node::strand);
        self.faults.postponed.remove(&id);
        for (number, writes) in self.asked(id) {
            let applied = match writes {
                true => Applied::Maybe,
                false => Applied::No,
            };
            let refused = Box::new(Err(disk_failure(applied)));
            self.schedule(CLIENT_US, Scheduled::Answer(number, refused));
        }
    }

    fn set_disk(&mut self, id: NodeId, disk: Disk) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let was_full = node.disk_fault == Disk::Full;
        node.disk_fault = disk;
        // A node retries a full disk, but does not trust a failed disk again.
        if was_full && disk == Disk::Healthy && node.stranded {
            self.schedule(SPACE_NOTICED_US, Scheduled::Restart(id));
        }
    }

    fn change_data(&mut self, id: NodeId, data: Data) {
        self.end_process(id, usize::MAX);
        self.observer.data_changed(id, data);
        let place = self.random.below(u64::MAX);
        if data == Data::Wipe && self.discard_shards(id, place) {
            return;
        }
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let lost = match data {
            Data::DropUnsynced => node.disk.crash(0),
            Data::Tear => {
                let unsynced = node.disk.unsynced() as u64;
                node.disk.tear((place % (unsynced + 1)) as usize);
                Vec::new()
            }
            // The simulator measures a lost tail in groups instead of time.
            Data::LoseTail(_) => {
                let tail = 1 + (place % TAIL_GROUPS_MAX) as usize;
                node.crash(super::node::Damage::Tail(tail))
            }
            Data::FlipBit => {
                let after = self.random.below(ROT_US_MAX);
                self.schedule(after, Scheduled::Rot(id, place));
                Vec::new()
            }
            Data::Misdirect => {
                node.disk.crash(0);
                node.disk.damage(place);
                Vec::new()
            }
            Data::Wipe => node.crash(super::node::Damage::Whole),
            Data::Keep => {
                node.keep();
                Vec::new()
            }
            Data::Restore => node.restore(),
        };
        self.lose(id, lost);
    }

    // --- the end

    /// Opens every wire and ends all planned faults. The caller must restart the nodes that are down.
    pub(super) fn end_faults(&mut self) {
        self.open_wires();
        if self.faults.planned.is_empty() {
            return;
        }
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in ids {
            self.resume(id);
            let now_us = self.now_us;
            self.with(id, |node| {
                node.processor = 100;
                node.disk_fault = Disk::Healthy;
                node.set_clock(Clock::True, now_us);
            });
            if self.node(id).is_some_and(|node| node.disk.is_damaged()) {
                // Stop the node so that it is rebuilt from its peers, as its error messages advise.
                self.end_process(id, usize::MAX);
            }
        }
        self.schedule(PLAN_BEGINS_US, Scheduled::Healed);
    }

    // --- the record

    fn note_planned(&mut self, planned: &Planned) {
        let at = Duration::from_micros(self.now_us);
        self.faults.situation.apply(&planned.action, at);
        self.note_situation(Some(planned), false);
    }

    pub(super) fn note_healed(&mut self) {
        self.faults.situation.heal();
        self.note_situation(None, true);
    }

    fn note_situation(&mut self, planned: Option<&Planned>, ended: bool) {
        let regions = self.topology().regions.keys();
        let names: Vec<String> = regions.map(|region| format!("r{}", region.0)).collect();
        let event = self.faults.situation.event(&names, planned, ended);
        let now_ns = self.now_ns();
        self.history.records.push(event.record(now_ns, now_ns));
    }
}
