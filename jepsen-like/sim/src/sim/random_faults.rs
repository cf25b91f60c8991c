//! Chooses faults at random during a run, using the profile's weights. `faults.rs` executes them as ordinary actions.
//! Unlike planned faults, they adapt to topology changes, and do not require any region to stay available.

mod astray;

use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::version::ShardEpoch;
use hansa_jepsen_check::history::{Datum, Op, Record, Status};
use hansa_jepsen_check::nemesis::{Action, Clock, Data, Wire};
use hansa_jepsen_check::random::Random;

use super::network::CUT;
use super::world::{Scheduled, World};

/// The process number under which faults are recorded.
const NEMESIS_PROCESS: u64 = 2_000_000;
/// The earliest time of a fault, in microseconds of run time.
pub const FIRST_FAULT_US: u64 = 1_000_000;

/// Actions, each with the microseconds after which it is due.
type Fault = Vec<(u64, Action)>;

/// The state for drawing random faults.
#[derive(Debug)]
pub struct Drawn {
    /// Separate from the generator for messages, so that an extra message does not change all faults of a seed.
    random: Random,
    /// Whether a node has lost synced data. The guarantees cover at most one such loss.
    pub(super) lost_data: bool,
}

impl Drawn {
    /// Creates the state for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Drawn {
        Drawn {
            random: Random::new(seed ^ 0xfa17),
            lost_data: false,
        }
    }
}

impl World {
    /// Schedules the next fault on any node, after `after_us` plus a random pause.
    pub(super) fn schedule_fault(&mut self, after_us: u64) {
        let mean = self.profile.fault_every_us.max(1);
        let pause = self.drawn.random.between(mean / 4, mean * 2);
        self.schedule(after_us + pause, Scheduled::Strike(None));
    }

    /// Draws and starts a fault: either the next regular fault, or an extra fault `among` some nodes. An extra fault never
    /// heals the network.
    pub(super) fn strike(&mut self, among: Option<Vec<NodeId>>) {
        if self.now_us >= self.profile.load_us {
            return;
        }
        let may_heal = among.is_none();
        let mut nodes = among.unwrap_or_else(|| {
            self.schedule_fault(0);
            self.nodes.keys().copied().collect()
        });
        nodes.retain(|it| self.nodes.contains_key(it));
        let mut random = Random::new(self.drawn.random.below(u64::MAX));
        let mut fault = self.draw(&mut random, &nodes).unwrap_or_default();
        fault.retain(|(_, action)| may_heal || *action != Action::HealWires);
        if !fault.is_empty() {
            self.note_drawn(format!("{fault:?}"));
        }
        for (after_us, action) in fault {
            match after_us {
                0 => self.do_drawn(action),
                _ => self.schedule(after_us, Scheduled::Drawn(action)),
            }
        }
    }

    /// Executes an action of a random fault. Does nothing if its node has left the cluster in the meantime.
    pub(super) fn do_drawn(&mut self, action: Action) {
        let _ = self.do_action(action);
    }

    fn draw(&mut self, random: &mut Random, nodes: &[NodeId]) -> Option<Fault> {
        let (faults, skew_ms) = (self.profile.faults, self.profile.skew_ms);
        let (id, other) = (*random.pick(nodes)?, *random.pick(nodes)?);
        let (node, back) = (id.0.into(), random.between(50_000, self.profile.restart_us));
        let weights = [
            faults.one_way,
            faults.isolate,
            faults.heal,
            faults.crash,
            faults.lost_tail,
            faults.wiped,
            faults.drop,
            faults.pause,
            faults.clock,
            faults.astray,
            faults.epoch,
        ];
        let mut roll = random.below(weights.iter().sum());
        let kind = weights.iter().position(|weight| {
            let hit = roll < *weight;
            roll = roll.saturating_sub(*weight);
            hit
        })?;
        Some(match kind {
            0 => vec![(0, Action::Wire(node, other.0.into(), CUT))],
            1 => self.isolation(id),
            2 => vec![(0, Action::HealWires)],
            3 => self.power_cut(id, Data::DropUnsynced, back)?,
            4 => self.power_cut(id, Data::LoseTail(0), back)?,
            5 => self.power_cut(id, Data::Wipe, back)?,
            6 => self.reset(id, other)?,
            7 => vec![(0, Action::Pause(node)), (back, Action::Resume(node))],
            8 => self.clocks(
                &[id],
                random.between(0, 2 * skew_ms) as i64 - skew_ms as i64,
            ),
            9 => self.clocks_astray(random, id, back),
            _ => {
                self.raise_epoch(id, random);
                return None;
            }
        })
    }

    /// Cuts a node's region off from all other regions.
    pub(super) fn isolation(&self, id: NodeId) -> Fault {
        let region = self.nodes.get(&id).map(|it| it.region);
        let (inside, outside): (Vec<_>, Vec<_>) = self
            .nodes
            .values()
            .partition(|it| Some(it.region) == region);
        let pairs = inside
            .iter()
            .flat_map(|a| outside.iter().flat_map(|b| [(a.id, b.id), (b.id, a.id)]));
        let cut = |(from, to): (NodeId, NodeId)| (0, Action::Wire(from.0.into(), to.0.into(), CUT));
        pairs.map(cut).collect()
    }

    /// Cuts the power of a running node, and restarts it after `back_us`.
    fn power_cut(&mut self, id: NodeId, mut data: Data, back_us: u64) -> Option<Fault> {
        self.nodes.get(&id)?.replica.as_ref()?;
        if data.destroys() && std::mem::replace(&mut self.drawn.lost_data, true) {
            data = Data::DropUnsynced;
        }
        let node = id.0.into();
        Some(vec![
            (0, Action::Kill(node)),
            (0, Action::Data(node, data)),
            (back_us, Action::Start(node)),
        ])
    }

    /// Resets the links between two nodes, which soon reconnect. An existing cut between them remains.
    fn reset(&self, a: NodeId, b: NodeId) -> Option<Fault> {
        let set = |wire| (0, Action::Wire(a.0.into(), b.0.into(), wire));
        (a != b).then(|| vec![set(Wire::Reset), set(self.network.wire(a, b))])
    }

    /// Offsets the wall clocks of these nodes by `off_ms`.
    fn clocks(&self, ids: &[NodeId], off_ms: i64) -> Fault {
        let nodes = self.nodes.values().filter(|it| ids.contains(&it.id));
        let offset = |skew_ms| Clock::Offset(off_ms - skew_ms);
        let set = nodes.map(|it| (0, Action::Clock(it.id.0.into(), offset(it.skew_ms))));
        set.collect()
    }

    /// Makes a node adopt a new epoch for a random shard, as when a peer is readmitted. This is not a machine fault.
    fn raise_epoch(&mut self, id: NodeId, random: &mut Random) {
        let shards: Vec<_> = self.topology().shards().collect();
        let epoch = ShardEpoch {
            n: 1 + self.now_us / 1_000_000,
            proposer: id.0,
        };
        if let Some(shard) = random.pick(&shards).copied() {
            self.note_drawn(format!("{epoch:?} of {shard:?}"));
            self.deliver(id, Event::AdoptEpoch { shard, epoch });
        }
    }

    pub(super) fn note_drawn(&mut self, what: String) {
        let mut record = Record::event(NEMESIS_PROCESS, Op::Nemesis, self.now_ns());
        record.status = Status::Ok;
        record.value = Some(Datum::Text(what));
        record.complete_ns = Some(self.now_ns());
        self.history.records.push(record);
    }
}
