//! The clients that keep trying during an outage. Ordinary clients try each cell too rarely, and their sessions may depend on any write.
//!
//! In each round, every region tries every level on every shard of one keyspace, and writes to every shard of a regional keyspace. An
//! acknowledged eventual write starts a new session, which then uses the next shard. The change streams of all regions must deliver that
//! write. Each probe has a row of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_consistency::availability::RECOVERY_MAX;
use hansa_consistency::key::{NodeId, RegionId, Row, ShardId};
use hansa_consistency::request::{ChangeLevel, Command, Level, Refusal, Reply, Request};

use super::attempt::{Attempt, Delivery, STALENESS_MIN};
use crate::sim::clients::REGISTERS;
use crate::sim::world::{PATIENCE_US, World};

/// The interval between two rounds, in microseconds.
const ROUND_US: u64 = 2_000_000;
/// The time after the end of all faults in which every cell must have a success, in microseconds.
const RECOVERED_WITHIN_US: u64 = RECOVERY_MAX.as_micros() as u64;

#[derive(Debug, Default)]
pub(super) struct Probes {
    is_active: bool,
    /// The writes that start a session, by operation number.
    openings: BTreeMap<u64, Target>,
    /// The later requests of those sessions, by operation number.
    in_session: BTreeSet<u64>,
}

/// The node and the shard of a probe.
#[derive(Clone, Copy, Debug)]
struct Target {
    region: RegionId,
    node: NodeId,
    shard: ShardId,
}

impl Probes {
    /// Whether a request's session has made only one write, which the client's own node has just acknowledged.
    pub(super) fn is_new_session(&mut self, number: u64) -> bool {
        self.in_session.remove(&number)
    }
}

impl Target {
    /// The row of the probe with this name.
    fn row(self, world: &World, name: &str) -> Row {
        let candidate = |number: u32| {
            let key = format!("probe-{}-{name}-{number}", self.region.0);
            Row::new(
                self.shard.keyspace,
                world.shards(),
                key.as_bytes(),
                b"",
                None,
            )
            .ok()
        };
        let row = (0..u32::MAX)
            .filter_map(candidate)
            .find(|it| it.shard() == self.shard);
        row.unwrap_or_else(|| unreachable!("every shard has keys"))
    }

    fn get(self, world: &World, name: &str, level: Level) -> Request {
        Request::new(Command::Get(self.row(world, name)), level, Duration::ZERO)
    }

    fn put(self, world: &World, name: &str, level: Level) -> Request {
        let value = format!("probe at {} us", world.now_us);
        Request::new(
            Command::Put(self.row(world, name), value.into()),
            level,
            Duration::ZERO,
        )
    }
}

impl World {
    /// Whether probes are running, or will start later in the run.
    pub(in crate::sim) fn has_probes(&self) -> bool {
        self.progress.probes.is_active
    }
}

/// Runs the world until `until_us`, with probes from `from_us` on.
pub(in crate::sim) fn run(world: &mut World, from_us: u64, until_us: u64) {
    world.progress.probes.is_active = true;
    world.run_until(from_us);
    while world.now_us < until_us {
        send_round(world);
        world.run_until(until_us.min(world.now_us + ROUND_US));
    }
}

/// Continues the probes until every cell has had a success, and then stops them. Call this when all faults have just ended.
pub(in crate::sim) fn await_recovery(world: &mut World) {
    if !world.has_probes() {
        return;
    }
    let healed_us = world.now_us;
    loop {
        send_round(world);
        world.run_until(world.now_us + ROUND_US);
        let (now_us, monitor) = (world.now_us, &mut world.progress);
        let failed = monitor
            .cells
            .iter()
            .find(|it| it.1.has_failed_since(healed_us, now_us));
        let Some((cell, trial)) = failed else {
            break;
        };
        if now_us >= healed_us + RECOVERED_WITHIN_US {
            monitor.violations.push(format!(
                "{cell:?} had no success in the {} s after all faults had ended; last error: {:?}",
                RECOVERED_WITHIN_US / 1_000_000,
                trial.error
            ));
            break;
        }
    }
    world.progress.probes = Probes::default();
    // A write that is still waiting could change the replicas after they have converged.
    world.run_until(world.now_us + PATIENCE_US);
}

/// Selects one of these nodes in turn. Like an SDK, a client avoids the nodes that do not respond.
fn select(world: &World, nodes: &[NodeId], turn: u64) -> Option<NodeId> {
    let responds = |id: &NodeId| {
        world
            .nodes
            .get(id)
            .is_some_and(|it| it.replica.is_some() && !it.paused)
    };
    let nodes: Vec<NodeId> = nodes.iter().copied().filter(responds).collect();
    nodes.get(turn as usize % nodes.len().max(1)).copied()
}

fn send_round(world: &mut World) {
    let (topology, round) = (world.topology().clone(), world.now_us / ROUND_US);
    for (region, nodes) in &topology.regions {
        for shard in topology.shards() {
            let Some(node) = select(world, nodes, round + u64::from(shard.index)) else {
                continue;
            };
            let target = Target {
                region: *region,
                node,
                shard,
            };
            let votes = topology
                .voting_regions(shard.keyspace)
                .any(|it| it == *region);
            if shard.keyspace == REGISTERS {
                send_levels(world, target);
            } else if votes && topology.is_regional(shard.keyspace) {
                let put = target.put(world, "regional", Level::Strong);
                world.send_request(node, put);
            }
        }
    }
}

fn send_levels(world: &mut World, target: Target) {
    let opening = target.put(world, "eventual", Level::Eventual);
    let number = world.send_request(target.node, opening);
    world.progress.probes.openings.insert(number, target);
    let requests = [
        target.get(world, "eventual", Level::Eventual),
        Request {
            max_staleness: Some(STALENESS_MIN),
            ..target.get(world, "eventual", Level::Eventual)
        },
        Request {
            ack_regions: 1,
            ..target.put(world, "replicated", Level::Eventual)
        },
        target.get(world, "in-session", Level::Strong),
        target.put(world, "strong", Level::Strong),
    ];
    for request in requests {
        world.send_request(target.node, request);
    }
}

/// Continues the session of an acknowledged opening, and lets the streams wait for its write.
pub(super) fn answered(world: &mut World, number: u64, result: &Result<Reply, Refusal>) {
    let (Some(mut target), Ok(reply)) = (world.progress.probes.openings.remove(&number), result)
    else {
        return;
    };
    await_deliveries(world, target, reply);
    target.shard.index = (target.shard.index + 1) % world.shards();
    let requests = [
        target.get(world, "session", Level::Session),
        target.put(world, "session", Level::Session),
        target.put(world, "in-session", Level::Strong),
    ];
    for mut request in requests {
        request.context = reply.context.clone();
        let number = world.send_request(target.node, request);
        world.progress.probes.in_session.insert(number);
    }
}

fn await_deliveries(world: &mut World, target: Target, reply: &Reply) {
    let writer = reply.receipt.forwarded_to.unwrap_or(target.node);
    let Some(region) = world.topology().region_of(writer) else {
        return;
    };
    let keyspace = target.shard.keyspace;
    for replicas in world.topology().replicas(target.shard).into_values() {
        for level in [ChangeLevel::EventualByKey, ChangeLevel::Stable] {
            let delivery = Delivery {
                keyspace,
                level,
                writer,
                region,
                hlc: reply.context.get(region),
            };
            let reader = select(world, &replicas, world.now_us / ROUND_US);
            if let Some((cell, attempt)) =
                reader.and_then(|it| Attempt::of_delivery(world, it, delivery))
            {
                world.progress.cells.entry(cell).or_default().add(attempt);
            }
        }
    }
}
