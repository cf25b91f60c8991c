//! Runs with one fault that lasts 22 seconds. Random faults end before a stall shows.
//!
//! Two of three seeds cycle through the cases of `conditions.rs`, in which probes and one kind of client must make progress. The other
//! seeds cycle through the faults of `streams.rs`. The first 255 seeds include every case.

pub(super) mod conditions;
pub(super) mod streams;

use hansa_consistency::key::{KeyspaceId, NodeId, RegionId};
use hansa_consistency::replica::Retention;
use hansa_consistency::topology::{Mixing, Topology};
use hansa_jepsen_check::nemesis::Action;
use hansa_jepsen_check::random::Random;

use self::conditions::Case;
use super::focus::Setup;
use super::profile::{Faults, Profile};
use super::progress::probes;
use super::world::{Scheduled, World};

/// The start of the fault, in microseconds of run time. It leaves time to decide the first configuration, which needs all nodes.
const BEGINS_US: u64 = 4_000_000;

/// The duration of the load, in microseconds.
const LOAD_US: u64 = 22_000_000;

/// The time from the end of the load until all faults heal, in microseconds.
pub(super) const HEALS_AFTER_US: u64 = 4_000_000;

/// The number of regions, and the number of replicas in a region that has several.
const SIZE: usize = 3;

/// The first seeds in which clocks are wrong and then corrected, one for each such condition.
pub const CLOCK_OUTAGE_SEEDS: [u64; 3] = [211, 212, 214];

/// The fault of a run. The default is no fault.
#[derive(Clone, Debug, Default)]
pub(super) struct Outage {
    /// The actions, each with its time in microseconds.
    actions: Vec<(u64, Action)>,
    /// The number of regions that have one node more than a shard has replicas.
    sparse_regions: usize,
    /// Whether the last region is read-only for the last keyspace.
    has_read_only_region: bool,
    /// Whether the last keyspace is `strong_only`.
    has_strong_only_keyspace: bool,
    /// The start of the probes in microseconds, if the run has any.
    probes_from_us: Option<u64>,
    /// Whether the run must not lose data, except through its actions.
    limits_loss: bool,
    /// Whether the run has clients whose writes the checks of change streams do not know.
    pub(super) excludes_readers: bool,
}

pub(super) fn setup(profile: Profile, seed: u64, random: &mut Random) -> Setup {
    match seed % 3 {
        0 => streams::setup(profile, seed / 3, random),
        _ => Case::in_turn(turn_of(seed)).setup(profile, random),
    }
}

/// The number of earlier seeds that select a case of `conditions.rs`.
fn turn_of(seed: u64) -> u64 {
    seed - seed / 3 - 1
}

/// Gives a profile a light load, and no random faults.
pub(super) fn adapt(profile: &mut Profile) {
    (profile.regions, profile.processes) = (SIZE as u8, 3);
    (profile.load_us, profile.think_us) = (LOAD_US, 300_000);
    (profile.migrates, profile.stays_connected) = (false, false);
    profile.faults = Faults::default();
    profile.retention = Retention::default();
}

impl Outage {
    /// Kills the first node at this time, in microseconds.
    pub(super) fn first_node_down(at_us: u64) -> Outage {
        Outage {
            actions: vec![(at_us, Action::Kill(0))],
            ..Outage::default()
        }
    }

    /// The outage of a run that injects its own faults and reads its own streams.
    pub(super) fn without_faults(sparse_regions: usize) -> Outage {
        Outage {
            sparse_regions,
            excludes_readers: true,
            ..Outage::default()
        }
    }

    /// Makes the last keyspace `strong_only` from the start of the run.
    pub(super) fn with_strong_only_keyspace(mut self) -> Outage {
        self.has_strong_only_keyspace = true;
        self
    }

    /// Adds the further nodes of the sparse regions, the role of a read-only region, and the `strong_only` setting.
    pub(super) fn add_nodes(&self, topology: &mut Topology) {
        let fresh = (topology.nodes().count() as u16..).map(NodeId);
        let sparse = topology.regions.values_mut().take(self.sparse_regions);
        sparse.zip(fresh).for_each(|(nodes, id)| nodes.push(id));
        if self.has_read_only_region {
            let keyspace = KeyspaceId(topology.keyspaces.len() as u16 - 1);
            let region = RegionId(SIZE as u8 - 1);
            topology.read_only.insert((keyspace, region));
        }
        if self.has_strong_only_keyspace
            && let Some(keyspace) = topology.keyspaces.last_mut()
        {
            keyspace.mixing = Mixing::StrongOnly;
        }
    }

    /// Schedules the actions. Call this before the run starts.
    pub(super) fn schedule(&self, world: &mut World) {
        if !self.actions.is_empty() {
            world.note_drawn(format!("{:?}", self.actions));
        }
        for (at_us, action) in &self.actions {
            world.schedule(*at_us, Scheduled::Drawn(*action));
        }
        // A run loses data at most once, so this also keeps rebalancing from force-removing a node.
        world.drawn.lost_data |= self.limits_loss;
    }

    /// Runs the world until its faults heal, if the outage has probes.
    pub(super) fn run_probes(&self, world: &mut World) {
        if let Some(from_us) = self.probes_from_us {
            // Some probes need log entries in another region, so a backlog on thin links must be shorter than their deadline.
            if let Some(links) = &mut world.links {
                links.scale.shorten_bursts(5);
            }
            let until_us = world.profile.load_us + HEALS_AFTER_US;
            probes::run(world, from_us, until_us);
        }
    }
}
