//! Makes all replicas differ in many places at once, and checks that they end with the merge of their rows.
//!
//! 1. In most runs, one node stops permanently, so it cannot announce or send its writes again. If it is the only replica of its region,
//!    it first writes to every shard, and each shard's entry reaches only one other node.
//! 2. Each remaining replica silently loses rows, gets earlier versions of rows from the same run, and has a few damaged rows.
//! 3. In half of the runs, anti-entropy alone must then spread the stopped node's entries. In the others, repair starts while the log
//!    positions differ.
//! 4. One node leads a limited number of sweeps. Afterwards, each replica must have the merge of the rows that were readable in step 2.
//!
//! Quotas are left out, because nodes write them in the background.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::event::Event;
use hansa_consistency::key::{NodeId, Row, ShardId};
use hansa_consistency::record::Record;
use hansa_consistency::replica::Standing;
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::value::State;
use hansa_jepsen_check::nemesis::{Action, Wire};
use hansa_jepsen_check::random::Random;

use super::{LOOK_US, WITHIN_US};
use crate::sim::caps;
use crate::sim::clients::REGISTERS;
use crate::sim::network::CUT;
use crate::sim::world::World;

/// The damaged rows of one replica. Each sweep replaces at least one of them, however small the queue of damaged rows is.
const DAMAGED_ROWS: usize = 3;

/// The sweeps that merge readable rows. The first brings all writes to the leader, and the last distributes them. The second brings the
/// removals of set elements, which a comparison notices only once the leader has the removed add.
const MERGING_SWEEPS: usize = 3;

/// A time in which every message arrives, in microseconds.
pub const DELIVERED_US: u64 = 1_000_000;

/// The rows that a violation describes.
const ROWS_SHOWN: usize = 4;

/// Rows by their storage keys.
type Rows = BTreeMap<Bytes, Record>;

/// The versions that each row has had on any node.
pub type Versions = BTreeMap<Bytes, Vec<Record>>;

/// Runs the world until the clients stop, and collects versions of the rows. Versions from different nodes can be concurrent.
pub fn run_load(world: &mut World) -> Versions {
    let mut versions = Versions::new();
    while world.now_us + LOOK_US <= world.profile.load_us {
        world.run_until(world.now_us + LOOK_US);
        // A crash can undo an unsynced write, and the node may then give its name to another write.
        for node in world.nodes.values().filter(|it| it.disk.is_clean()) {
            for (key, record) in node.disk.records() {
                let known = versions.entry(key).or_default();
                if known.iter().all(|it| it.state != record.state) {
                    known.push(record);
                }
            }
        }
    }
    versions
}

/// Runs the check after the replicas have converged, and returns the violation. It skips runs in which not every node holds every row
/// and votes.
pub fn check(world: &mut World, versions: &Versions, seed: u64) -> Option<String> {
    let random = &mut Random::new(seed ^ 0xd1ff);
    let is_voting = world
        .statuses()
        .iter()
        .all(|it| it.standing == Standing::Voting);
    if !is_voting || world.profile.move_us > 0 || world.nodes.len() < 2 || may_collect(world) {
        return None;
    }
    // Work in progress could bring back a version that the check removes from all replicas.
    let is_idle = |world: &World| world.converged() && is_repair_idle(world);
    let violation = if await_that(world, is_idle) {
        world.run_until(world.now_us + DELIVERED_US);
        let scene = Scene::create(world, versions, random);
        scene.await_merge(world, random).err()?
    } else {
        "the cluster did not become idle before the check".to_owned()
    };
    let sizes = world.sizes();
    let mut text = format!(
        "{violation}\n{} shards, {} rows per step, {}",
        sizes.shards,
        sizes.batches.repair_rows,
        caps::describe(sizes.batches)
    );
    for status in world.statuses() {
        text += &format!("\nnode {}: {:?}", status.node.0, status.repair);
    }
    Some(text)
}

/// Whether the oldest tombstones may be due for collection, which removes rows from the merge. The margin covers the skew of the clocks.
fn may_collect(world: &World) -> bool {
    let age = Duration::from_micros(world.now_us) + Duration::from_secs(5);
    age >= world.profile.retention.deleted || world.profile.faults.astray > 0
}

fn is_repair_idle(world: &World) -> bool {
    let statuses = world.statuses();
    statuses
        .iter()
        .all(|it| !it.repair.running && it.repair.damaged == 0)
}

/// Runs the world until a condition holds. Returns `false` if the time limit passes first.
pub fn await_that(world: &mut World, holds: impl Fn(&World) -> bool) -> bool {
    let deadline_us = world.now_us + world.sizes().time_limit_us(WITHIN_US);
    while !holds(world) {
        if world.now_us >= deadline_us {
            return false;
        }
        world.run_until(world.now_us + LOOK_US);
    }
    true
}

/// The readable rows of a node, except quotas.
fn rows_at(world: &World, node: NodeId) -> Rows {
    let mut rows = world.nodes[&node].disk.records();
    rows.retain(|_, it| !matches!(it.state, State::Quota(_)));
    rows
}

/// The differences that the check has created.
pub struct Scene {
    /// The node that never returns.
    departed: Option<NodeId>,
    /// The readable rows of each remaining replica, before any of them could exchange a row or an entry.
    pub before: BTreeMap<NodeId, Rows>,
    /// The rows of the last entries of the departed node.
    last_writes: BTreeSet<Bytes>,
    /// The merge of those rows, which every replica must reach.
    pub merged: BTreeMap<Bytes, State>,
}

impl Scene {
    /// Makes the replicas of a converged world differ in many rows.
    pub fn create(world: &mut World, versions: &Versions, random: &mut Random) -> Scene {
        let mut replicas: Vec<NodeId> = world.nodes.keys().copied().collect();
        let current = rows_at(world, replicas[0]);
        let departs = replicas.len() > 2 && random.chance(750);
        let departed =
            departs.then(|| replicas.remove(random.below(replicas.len() as u64) as usize));
        if let Some(writer) = departed {
            depart(world, writer, &replicas);
        }
        let written = replicas
            .iter()
            .flat_map(|it| rows_at(world, *it).into_keys());
        let last_writes = written.filter(|it| !current.contains_key(it)).collect();
        alter_rows(world, &replicas, &current, versions, random);
        damage_rows(world, &replicas, &current, random);
        let before: BTreeMap<NodeId, Rows> = replicas
            .iter()
            .map(|it| (*it, rows_at(world, *it)))
            .collect();
        let mut merged: BTreeMap<Bytes, State> = BTreeMap::new();
        for (key, record) in before.values().flatten() {
            let state = merged
                .entry(key.clone())
                .or_insert_with(|| record.state.clone());
            state.merge(&record.state);
        }
        world.open_wires();
        Scene {
            departed,
            before,
            last_writes,
            merged,
        }
    }

    /// Lets anti-entropy and repair work, and describes what they have not achieved.
    pub fn await_merge(&self, world: &mut World, random: &mut Random) -> Result<(), String> {
        let replicas: Vec<NodeId> = self.before.keys().copied().collect();
        if random.chance(500) && !await_that(world, |it| self.missing_entry(it).is_none()) {
            let (missing, writer) = (self.missing_entry(world), self.departed);
            return Err(format!(
                "anti-entropy did not spread the last entries of {writer:?}, which has stopped; missing: {missing:?}"
            ));
        }
        let leader = replicas[random.below(replicas.len() as u64) as usize];
        let is_damaged = |world: &World| world.nodes.values().any(|it| it.disk.is_damaged());
        let mut sweeps = 0;
        while is_damaged(world) {
            if sweeps == DAMAGED_ROWS {
                return Err(format!(
                    "rows are still damaged after {sweeps} sweeps of {leader:?}"
                ));
            }
            sweep(world, leader)?;
            sweeps += 1;
        }
        for _ in 0..MERGING_SWEEPS {
            if self.wrong_rows(world).is_empty() {
                break;
            }
            sweep(world, leader)?;
            sweeps += 1;
        }
        let wrong = self.wrong_rows(world);
        if wrong.is_empty() || may_collect(world) {
            return Ok(());
        }
        let mut text = format!(
            "after {sweeps} sweeps of {leader:?}, {} of {} rows are not the merge of the replicas; stopped node: {:?}",
            wrong.len(),
            self.merged.len(),
            self.departed
        );
        for key in wrong.iter().take(ROWS_SHOWN) {
            text += &self.describe_row(world, key);
        }
        Err(text)
    }

    /// A replica that lacks one of the departed node's last writes, and the row of that write.
    pub fn missing_entry(&self, world: &World) -> Option<(NodeId, Row)> {
        self.before.keys().find_map(|node| {
            let rows = rows_at(world, *node);
            let key = self.last_writes.iter().find(|it| !rows.contains_key(*it))?;
            Some((*node, Row::from_bytes(key.clone())?))
        })
    }

    /// The rows in which any replica differs from the merge. Digests omit what replicas do not compare, such as removed adds.
    pub fn wrong_rows(&self, world: &World) -> BTreeSet<Bytes> {
        let mut wrong = BTreeSet::new();
        for node in self.before.keys() {
            let rows = rows_at(world, *node);
            for key in rows.keys().chain(self.merged.keys()) {
                let digest = rows.get(key).map(|it| it.state.digest());
                if digest != self.merged.get(key).map(State::digest) {
                    wrong.insert(key.clone());
                }
            }
        }
        wrong
    }

    fn describe_row(&self, world: &World, key: &Bytes) -> String {
        let (name, merged) = (key.escape_ascii(), self.merged.get(key));
        let mut text = format!("\nrow {name} must be {merged:?}");
        for (node, before) in &self.before {
            let had = before.get(key).map(|it| &it.state);
            let has = rows_at(world, *node).remove(key).map(|it| it.state);
            text += &format!("\n  node {} had {had:?}, and has {has:?}", node.0);
        }
        text
    }
}

/// Runs one sweep, and waits until the damaged rows that it has queued are fetched.
fn sweep(world: &mut World, leader: NodeId) -> Result<(), String> {
    world.deliver(leader, Event::Repair { mend: true });
    // The second wait covers the damaged rows that the sweep's last messages have revealed.
    for _ in 0..2 {
        if !await_that(world, is_repair_idle) {
            return Err(format!(
                "a sweep of {leader:?} did not end, or a damaged row was not fetched"
            ));
        }
        world.run_until(world.now_us + DELIVERED_US);
    }
    Ok(())
}

/// Stops a node permanently, and leaves all wires cut. If its writes need no other node, each replica first receives some of them.
fn depart(world: &mut World, writer: NodeId, replicas: &[NodeId]) {
    let all: Vec<NodeId> = world.nodes.keys().copied().collect();
    for from in &all {
        for to in all.iter().filter(|it| *it != from) {
            world.network.set_wire(*from, *to, CUT);
        }
    }
    let shards = world.shards();
    let names = (0..4 * shards).map(|it| format!("last{it}"));
    let rows = names.filter_map(|it| Row::new(REGISTERS, shards, it.as_bytes(), b"", None).ok());
    // One entry per log is too few for truncation, so no replica needs a copy of rows.
    let rows: BTreeMap<ShardId, Row> = rows.map(|it| (it.shard(), it)).collect();
    if world.profile.replicas == 1 {
        for (index, replica) in replicas.iter().enumerate() {
            world.network.set_wire(writer, *replica, Wire::Open);
            for row in rows.values().skip(index).step_by(replicas.len()) {
                let put = Command::Put(row.clone(), Bytes::from_static(b"last"));
                world.send_request(writer, Request::new(put, Level::Eventual, Duration::ZERO));
            }
            world.run_until(world.now_us + DELIVERED_US / 10);
            world.network.set_wire(writer, *replica, CUT);
        }
    }
    world.do_drawn(Action::Kill(writer.0.into()));
    world.run_until(world.now_us + DELIVERED_US);
}

/// The keys of each shard, in order.
fn keys_by_shard(rows: &Rows) -> BTreeMap<ShardId, Vec<&Bytes>> {
    let mut shards: BTreeMap<ShardId, Vec<&Bytes>> = BTreeMap::new();
    for key in rows.keys() {
        if let Some(row) = Row::from_bytes(key.clone()) {
            shards.entry(row.shard()).or_default().push(key);
        }
    }
    shards
}

/// Removes and reverts rows: a few, many or nearly all. Unless only a few change, they include the first and last row of every shard.
fn alter_rows(
    world: &mut World,
    replicas: &[NodeId],
    current: &Rows,
    versions: &Versions,
    random: &mut Random,
) {
    let permille = [30, 300, 900][random.below(3) as usize];
    for keys in keys_by_shard(current).values() {
        for (index, key) in keys.iter().copied().enumerate() {
            let is_outermost = index == 0 || index + 1 == keys.len();
            if !(random.chance(permille) || (is_outermost && permille > 30)) {
                continue;
            }
            let newest = &current[key];
            // A version that the newest row does not include was lost with a disk.
            let is_earlier =
                |it: &&Record| it.state != newest.state && !it.state.beyond(Some(&newest.state));
            let earlier: Vec<&Record> = versions
                .get(key)
                .into_iter()
                .flatten()
                .filter(is_earlier)
                .collect();
            let only_holder = random.pick(replicas).filter(|_| random.chance(250));
            for id in replicas {
                let record = match (only_holder, random.below(4)) {
                    (Some(holder), _) => (holder == id).then_some(newest),
                    (None, 0) => Some(newest),
                    (None, 1) => None,
                    (None, _) => random.pick(&earlier).copied(),
                };
                if let Some(node) = world.nodes.get_mut(id) {
                    node.disk.replace_row(key, record);
                }
            }
        }
    }
}

/// Damages the first and last row of one shard, and one other row, on each replica. Each row stays undamaged on at least one replica.
fn damage_rows(world: &mut World, replicas: &[NodeId], current: &Rows, random: &mut Random) {
    let mut damaged: BTreeMap<Bytes, usize> = BTreeMap::new();
    for id in replicas {
        let mut rows = rows_at(world, *id);
        rows.retain(|key, _| current.contains_key(key));
        let shards: Vec<Vec<&Bytes>> = keys_by_shard(&rows).into_values().collect();
        let Some(shard) = random.pick(&shards) else {
            continue;
        };
        let other = random.pick(&shards).and_then(|it| random.pick(it));
        let chosen: [Option<&&Bytes>; DAMAGED_ROWS] = [shard.first(), shard.last(), other];
        let chosen: BTreeSet<&Bytes> = chosen.into_iter().flatten().copied().collect();
        for key in chosen {
            let copies = damaged.entry(key.clone()).or_default();
            if *copies + 1 < replicas.len()
                && let Some(node) = world.nodes.get_mut(id)
            {
                *copies += 1;
                node.disk.damage_row(key);
            }
        }
    }
}
