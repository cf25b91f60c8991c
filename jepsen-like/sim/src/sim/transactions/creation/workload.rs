//! The clients, and the two faults that are aimed at the barrier: a partition during the creation, and an empty disk afterwards.

use std::ops::Range;

use hansa_consistency::key::NodeId;
use hansa_jepsen_check::nemesis::{Action, Data};

use super::Creation;
use super::catalog::{Catalog, configuration_of, is_strong_only};
use super::monitor::{Method, stored_field};
use super::operations::Kind;
use crate::sim::transactions::hosts::Host;
use crate::sim::world::{Scheduled, World};

/// The rows that clients write before the partition, and from then on.
const EARLY_ROWS: Range<usize> = 0..3;
pub(super) const SHARED_ROWS: Range<usize> = 0..6;
/// The rows of the strong writes that the partition interrupts. Other writes would replace their votes.
const BURST_ROWS: Range<usize> = 6..8;
/// The row that only a node with an empty disk writes. That node's write would lose to any strong write.
const NEW_ROW: usize = 8;
pub(super) const ROWS: usize = NEW_ROW + 1;

/// The number of common values. Every other value is used only once.
const COMMON_VALUES: u64 = 2;
/// The share of writes under the index that use a common value.
const INDEXED_COLLISION_PERMILLE: u64 = 400;
/// The chance per tick of a snapshot, once the index has been ready.
const SNAPSHOT_PERMILLE: u64 = 60;
/// The chance per tick of an additional write at a node that is cut off, or that has not applied a change of the indexes yet.
const EXTRA_WRITE_PERMILLE: u64 = 250;
/// The duration of the burst of strong writes before and after the cut, in microseconds.
const BURST_US: (u64, u64) = (600_000, 300_000);
/// The times after a wipe at which the node starts and its links heal, in microseconds.
const WIPED_DOWN_US: u64 = 100_000;
const WIPED_ISOLATED_US: u64 = 3_000_000;

#[derive(Debug, Default)]
pub(super) struct AimedFaults {
    /// The node of the burst, whose region is cut off.
    pub(super) victim: Option<NodeId>,
    is_cut: bool,
    wiped: Option<WipedNode>,
}

#[derive(Clone, Copy, Debug)]
struct WipedNode {
    node: NodeId,
    /// A value that another row has.
    field: u64,
    until_us: u64,
}

fn isolate(world: &mut World, node: NodeId, duration_us: u64) {
    world.note_drawn(format!("the region of n{} is cut off", node.0));
    for (_, action) in world.isolation(node) {
        world.do_drawn(action);
    }
    world.schedule(duration_us, Scheduled::Drawn(Action::HealWires));
}

impl Creation {
    /// A value that no other write uses.
    pub(super) fn fresh_value(&self) -> u64 {
        COMMON_VALUES + self.operations.len() as u64
    }

    fn put(&mut self, world: &mut World, host: Host, rows: Range<usize>, method: Method) {
        let Some(row) = self.random.pick(&self.rows[rows]).cloned() else {
            return;
        };
        let permille = match self.applied_catalog(host).is_empty() {
            true => self.settings.collision_permille,
            false => INDEXED_COLLISION_PERMILLE,
        };
        let field = match self.random.chance(permille) {
            true => self.random.below(COMMON_VALUES),
            false => self.fresh_value(),
        };
        self.start(world, host, Kind::Put(row, field, method));
    }

    pub(super) fn run_clients(&mut self, world: &mut World, hosts: &[Host]) {
        let Some(&host) = self.random.pick(hosts) else {
            return;
        };
        let rows = match world.now_us < self.settings.cut_us {
            true => EARLY_ROWS,
            false => SHARED_ROWS,
        };
        if self.random.chance(self.settings.write_permille) {
            let known = configuration_of(&world.nodes[&host.node]);
            let is_mixed = known.is_none_or(|it| !is_strong_only(it));
            match self.random.below(10) {
                0..4 if is_mixed => self.put(world, host, rows, Method::Weak),
                0..7 => self.put(world, host, rows, Method::Strong),
                7..9 => self.put(world, host, rows, Method::Transaction),
                _ => {
                    let row = self.rows[self.random.below(rows.end as u64) as usize].clone();
                    self.start(world, host, Kind::Delete(row));
                }
            }
        }
        if !world.barriers.ready_us.is_empty() && self.random.chance(SNAPSHOT_PERMILLE) {
            self.start(world, host, Kind::Snapshot);
        }
        let known = configuration_of(&world.nodes[&host.node]);
        let lags = known
            .is_some_and(|it| Catalog::of(it).numbers() != self.applied_catalog(host).numbers());
        if lags && self.random.chance(EXTRA_WRITE_PERMILLE) {
            self.put(world, host, SHARED_ROWS, Method::Strong);
        }
    }

    /// A node can stop here, so this comes last in a tick.
    pub(super) fn aim_faults(&mut self, world: &mut World, hosts: &[Host]) {
        self.cut_off_writes(world, hosts);
        match self.faults.wiped {
            Some(wiped) => self.write_after_wipe(world, hosts, wiped),
            None if self.settings.wipes && !world.barriers.ready_us.is_empty() => {
                self.wipe(world, hosts);
            }
            None => {}
        }
    }

    /// Cuts a region off in a burst of strong writes, so that only a minority accepts some of them. The region then gets weak writes.
    fn cut_off_writes(&mut self, world: &mut World, hosts: &[Host]) {
        let (now_us, cut_us) = (world.now_us, self.settings.cut_us);
        if self.faults.victim.is_none() && now_us + BURST_US.0 >= cut_us {
            self.faults.victim = self.random.pick(hosts).map(|it| it.node);
        }
        let Some(victim) = self.faults.victim else {
            return;
        };
        let partition_us = self.settings.partition_us;
        if let Some(duration_us) = partition_us.filter(|_| now_us >= cut_us && !self.faults.is_cut)
        {
            self.faults.is_cut = true;
            isolate(world, victim, duration_us);
        }
        let Some(&host) = hosts.iter().find(|it| it.node == victim) else {
            return;
        };
        if now_us < cut_us + BURST_US.1 {
            self.put(world, host, BURST_ROWS, Method::Strong);
        } else if now_us < cut_us + partition_us.unwrap_or(0)
            && self.random.chance(EXTRA_WRITE_PERMILLE)
        {
            self.put(world, host, SHARED_ROWS, Method::Weak);
        }
    }

    fn wipe(&mut self, world: &mut World, hosts: &[Host]) {
        // A run loses data at most once.
        let Some(host) = self.random.pick(hosts).filter(|_| !world.drawn.lost_data) else {
            return;
        };
        let node = host.node;
        // The last rows change least often.
        let mut rows = self.rows.iter().rev();
        let field = rows.find_map(|it| stored_field(&world.barriers, &world.nodes[&node], it));
        let Some(field) = field else {
            return;
        };
        world.drawn.lost_data = true;
        isolate(world, node, WIPED_ISOLATED_US);
        world.note_drawn(format!("n{} loses its disk", node.0));
        world.do_drawn(Action::Kill(node.0.into()));
        world.do_drawn(Action::Data(node.0.into(), Data::Wipe));
        let start = Action::Start(node.0.into());
        world.schedule(WIPED_DOWN_US, Scheduled::Drawn(start));
        self.faults.wiped = Some(WipedNode {
            node,
            field,
            until_us: world.now_us + WIPED_ISOLATED_US,
        });
    }

    fn write_after_wipe(&mut self, world: &mut World, hosts: &[Host], wiped: WipedNode) {
        if world.now_us < wiped.until_us
            && let Some(&host) = hosts.iter().find(|it| it.node == wiped.node)
            && self.random.chance(EXTRA_WRITE_PERMILLE)
        {
            let put = Kind::Put(self.rows[NEW_ROW].clone(), wiped.field, Method::Weak);
            self.start(world, host, put);
        }
    }
}
