//! Checks that the stable timestamp advances while every region has a working majority (R14). With `writers_only`, read-only regions
//! need none.
//!
//! The check uses the simulator's own faults, and ignores the nodes that store none of a keyspace. Each replica must have been in one of
//! three states for the whole period:
//!
//! - A *working* replica runs, votes, and has open wires to all other working replicas.
//! - A *silent* replica is down or paused, or none of its messages reach another replica.
//! - A *regional* replica runs, votes, has open wires to the other replicas of its region, and none to other regions.
//!
//! A replica between these states may stop the streams. For example, the stable timestamp waits again for a replica that has just restarted.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId};
use hansa_consistency::quorum::is_majority;
use hansa_consistency::replica::{Retention, Standing, Status};
use hansa_consistency::request::ChangeLevel;
use hansa_consistency::topology::Topology;
use hansa_jepsen_check::nemesis::{Disk, Wire};

use super::Surroundings;
use super::facts::has_fixed_topology;
use super::history::true_ms;
use super::stable::awaited_sets;
use crate::sim::network::{CUT, LOSS_MAX, Network};
use crate::sim::node::Node;
use crate::sim::profile::Profile;
use crate::sim::sizes::Sizes;

/// The period for which the majorities must have worked, and the limit for the age of the stable timestamp, in microseconds.
const WITHIN_US: u64 = 20_000_000;

/// The keyspaces and levels whose stable timestamps are checked.
#[derive(Debug, Default)]
pub(in crate::sim) struct StableProgress(BTreeMap<(KeyspaceId, ChangeLevel), Replicas>);

/// The replicas of one keyspace.
#[derive(Debug, Default)]
struct Replicas {
    /// All replicas of the keyspace.
    ids: BTreeSet<NodeId>,
    /// The replica sets of all shards in the regions that the level waits for.
    sets: BTreeSet<Vec<NodeId>>,
    /// `None` unless every set has a working majority, and all other replicas are silent or regional.
    state: Option<Availability>,
    /// When `state` last changed, in microseconds of the run.
    since_us: u64,
}

#[derive(PartialEq, Eq, Debug)]
struct Availability {
    working: BTreeSet<NodeId>,
    /// The `life` of each replica, which reveals a restart between two checks.
    lives: Vec<u64>,
}

impl StableProgress {
    /// Checks all keyspaces if the time limit applies to this run. It needs seals, and production sizes for batches and
    /// heartbeats. It does not cover rebalancing and evictions.
    pub(in crate::sim) fn new(
        profile: &Profile,
        sizes: &Sizes,
        topology: &Topology,
    ) -> StableProgress {
        let applies = has_fixed_topology(profile)
            && !profile.migrates
            && profile.weather.loss <= LOSS_MAX
            && profile.retention.heartbeat_logs >= Retention::default().heartbeat_logs
            && sizes.is_default();
        let mut keyspaces: BTreeMap<_, Replicas> = BTreeMap::new();
        for shard in topology.shards().filter(|_| applies) {
            for level in [ChangeLevel::Stable, ChangeLevel::StableInWriters] {
                let replicas = keyspaces.entry((shard.keyspace, level)).or_default();
                let all = topology.replicas(shard).into_values();
                replicas.ids.extend(all.flatten());
                let awaited = awaited_sets(topology, shard, level);
                replicas.sets.extend(awaited.map(|it| it.1));
            }
        }
        StableProgress(keyspaces)
    }

    /// Records the state of the replicas, and returns the violations.
    pub(super) fn check(
        &mut self,
        world: &Surroundings<'_>,
        network: &Network,
        statuses: &[Status],
    ) -> Vec<String> {
        let mut violations = Vec::new();
        for ((keyspace, level), replicas) in &mut self.0 {
            let state = replicas.availability(world, network, statuses);
            if state != replicas.state {
                (replicas.state, replicas.since_us) = (state, world.now_us);
            }
            if let Some(violation) = replicas.stall(world, *keyspace, *level) {
                violations.push(violation);
                replicas.since_us = world.now_us;
            }
        }
        violations
    }
}

impl Replicas {
    fn availability(
        &self,
        world: &Surroundings<'_>,
        network: &Network,
        statuses: &[Status],
    ) -> Option<Availability> {
        let ids = &self.ids;
        let nodes: Vec<&Node> = ids.iter().filter_map(|it| world.nodes.get(it)).collect();
        let is_heard = |node: &Node| {
            let is_cut = |to: NodeId| [CUT, Wire::Blackhole].contains(&network.wire(node.id, to));
            node.replica.is_some()
                && !node.paused
                && ids.iter().any(|to| *to != node.id && !is_cut(*to))
        };
        let heard: Vec<&Node> = nodes.iter().copied().filter(|it| is_heard(it)).collect();
        let region = |node: NodeId| {
            let status = statuses.iter().find(|it| it.node == node);
            status.map(|it| it.region)
        };
        let is_regional = |node: NodeId| {
            let far = heard.iter().filter(|it| region(it.id) != region(node));
            let mut wires = far.flat_map(|it| [(node, it.id), (it.id, node)]).peekable();
            wires.peek().is_some() && wires.all(|(from, to)| network.wire(from, to) == CUT)
        };
        let heard_ids = heard.iter().map(|it| it.id);
        let working: BTreeSet<NodeId> = heard_ids.filter(|it| !is_regional(*it)).collect();
        let works = |node: &&Node| {
            let votes = |it: &Status| it.node == node.id && it.standing == Standing::Voting;
            let is_needed = |to: &NodeId| {
                region(*to) == region(node.id)
                    || (working.contains(to) && working.contains(&node.id))
            };
            let is_open = |to: NodeId| to == node.id || network.wire(node.id, to) == Wire::Open;
            node.processor == 100
                && node.disk_fault == Disk::Healthy
                && statuses.iter().any(votes)
                && heard.iter().map(|it| it.id).filter(is_needed).all(is_open)
        };
        let has_majority = |set: &Vec<NodeId>| is_majority(set, |it| working.contains(&it));
        let is_available = heard.iter().all(works) && self.sets.iter().all(has_majority);
        let lives = nodes.iter().map(|it| it.life).collect();
        is_available.then_some(Availability { working, lives })
    }

    /// Describes a working replica whose stable timestamp is too old.
    fn stall(
        &self,
        world: &Surroundings<'_>,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Option<String> {
        let is_due = world.now_us >= self.since_us + WITHIN_US;
        let working = &self.state.as_ref().filter(|_| is_due)?.working;
        working.iter().find_map(|id| {
            let node = world.nodes.get(id)?;
            let (replica, now) = (node.replica.as_ref()?, node.now(world.now_us));
            let resolved = replica.resolved_times(now, keyspace, level);
            let time = resolved.as_ref().map_or(Hlc::ZERO, |it| it.times.newest());
            let age_ms = true_ms(world.now_us).saturating_sub(time.ms());
            (age_ms >= WITHIN_US / 1000).then(|| {
                format!(
                    "R14: at {} ms, the timestamp at {level:?} of keyspace {} at node {} is {age_ms} ms old, although {working:?} have worked since {} ms; it waits for {:?}",
                    world.now_us / 1000,
                    keyspace.0,
                    id.0,
                    self.since_us / 1000,
                    resolved.as_ref().map(|it| &it.waits_for)
                )
            })
        })
    }
}
