//! Draws the parameters of a run with indexes.

use std::time::Duration;

use hansa_consistency::key::NodeId;
use hansa_consistency::replica::BatchSizes;
use hansa_consistency::topology::{Topology, ValueType};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Mix, Workload};

use super::damage::DiskFault;
use crate::sim::focus::Setup;
use crate::sim::profile::{Faults, Profile, Shape};
use crate::sim::sizes::Sizes;
use crate::sim::transactions;

/// The shapes that consecutive seeds use. The length is prime, because [`Profile::of`] also makes choices by the remainder of the seed.
pub(in crate::sim) const SHAPES: [Shape; 23] = [
    Shape::Torn,
    Shape::Busy,
    Shape::Away,
    Shape::Moving,
    Shape::Crashing,
    Shape::Forgetting,
    Shape::TailLosing,
    Shape::Sealing,
    Shape::Neighbours,
    Shape::Flapping,
    Shape::Evicting,
    Shape::Torn,
    Shape::Wandering,
    Shape::Moving,
    Shape::Away,
    Shape::Astray,
    Shape::Lossy,
    Shape::ReadOnly,
    Shape::Wide,
    Shape::Forgetful,
    Shape::Pairs,
    Shape::Busy,
    Shape::Absent,
];

/// The shares of the levels eventual and session, in permille. The rest is strong.
const WRITE_MIXES: [(u64, u64); 4] = [(0, 0), (300, 300), (300, 300), (700, 250)];
const READ_MIXES: [(u64, u64); 3] = [(150, 150), (300, 400), (150, 750)];

/// The parameters of the indexes and their clients.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Settings {
    pub(super) clients: usize,
    /// The longest pause of a client between operations, in microseconds.
    pub(super) think_us: u64,
    pub(super) writes: Mix,
    /// Half of the eventual reads have a staleness bound.
    pub(super) reads: Mix,
    /// The share of puts that have a time to live.
    pub(super) ttl_permille: u64,
    /// The chance that a turn of the catalog creates or drops an index.
    pub(super) change_permille: u64,
    /// The longest delay of a step of a backfill or a sweep, in microseconds.
    pub(super) pass_delay_us: u64,
    pub(super) disk_fault: DiskFault,
    /// The number of regions that have one node more than a shard has replicas.
    sparse_regions: usize,
}

fn pick<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len() as u64) as usize]
}

/// Adapts a profile to indexes. One client keeps the ordinary workload, on other keys, and some runs also have transactions.
pub(in crate::sim) fn setup(mut profile: Profile, random: &mut Random) -> Setup {
    (profile.configure_us, profile.adds_keyspaces) = (0, false);
    let mut setup = match random.chance(200) {
        true => transactions::setup(profile, random),
        false => without_transactions(profile, random),
    };
    shrink_batches(&mut setup.sizes.batches, random);
    // The checks of change streams do not know the expiring values of these clients.
    setup.profile.readers = false;
    let is_plain = setup.transactions.is_none();
    let disk_fault = match is_plain {
        true => draw_disk_fault(&mut setup.profile, random),
        false => DiskFault::Random,
    };
    setup.interrupts &= !matches!(disk_fault, DiskFault::OldCopy(_));
    let profile = &setup.profile;
    // Rebalancing adds such nodes anyway.
    let may_be_sparse = is_plain && profile.move_us == 0 && setup.sizes.shards > 2;
    let mix = |(eventual, session)| Mix { eventual, session };
    setup.indexes = Some(Settings {
        clients: pick(random, &[4, 6, 8]),
        think_us: profile.load_us / pick(random, &[60, 150]),
        writes: mix(pick(random, &WRITE_MIXES)),
        reads: mix(pick(random, &READ_MIXES)),
        ttl_permille: pick(random, &[0, 0, 300]),
        change_permille: pick(random, &[30, 100, 300]),
        pass_delay_us: pick(random, &[0, 30_000, 200_000]),
        disk_fault,
        sparse_regions: match (may_be_sparse, profile.replicas) {
            (false, _) => 0,
            (true, 1) => pick(random, &[0, 1, 2, 3]),
            (true, _) => pick(random, &[0, 1]),
        },
    });
    setup
}

fn without_transactions(mut profile: Profile, random: &mut Random) -> Setup {
    // Evictions and rebalancing take many seconds.
    profile.load_us = match (profile.absences, profile.move_us > 0) {
        (true, _) => 28_000_000,
        (false, true) => 14_000_000,
        (false, false) => 8_000_000,
    };
    (profile.processes, profile.think_us) = (1, profile.load_us / 10);
    (profile.migrates, profile.whole_trace) = (false, false);
    (profile.idle_shards, profile.stays_connected) = (0, false);
    profile.recipe = Workload::Register.recipe();
    // Nine nodes cost several times as much as three, so only the shapes that are about replicas get them.
    if !(profile.seals || profile.faults.pause > 0) {
        profile.replicas = 1;
    }
    // Some profiles must not lose a disk. A third of the wiped disks discard only some shards.
    if profile.faults.lost_tail + profile.faults.wiped > 0 {
        profile.faults.wiped += 3;
    }
    if random.chance(250) {
        profile.retention.deleted = Duration::from_millis(1);
    }
    // Row copies and repair change rows without log entries.
    if random.chance(400) {
        profile.retention.lacking = profile.retention.lacking.min(random.between(2, 8));
    }
    if profile.move_us == 0 && random.chance(200) {
        profile.compare_us = 700_000;
    }
    let shards = pick(random, &[1, 3, 4, 4]);
    let sizes = match random.chance(400) {
        true => Sizes::with_small_batches(shards, random),
        false => Sizes {
            shards,
            ..Sizes::default()
        },
    };
    Setup {
        sizes,
        interrupts: random.chance(300),
        ..Setup::from(profile)
    }
}

fn shrink_batches(batches: &mut BatchSizes, random: &mut Random) {
    let mut draw =
        |size: &mut usize, least, more| *size = pick(random, &[least, more, *size]).min(*size);
    draw(&mut batches.index_rows, 1, 3);
    draw(&mut batches.index_marker_bytes, 1, 1000);
    draw(&mut batches.listed_rows, 1, 4);
    draw(&mut batches.range_reads, 1, 3);
    (batches.dead_run_rows, batches.dead_run_bytes) = (2, 1000);
}

/// Selects the run's only loss of data, and disables the faults that the guarantees do not cover together with it.
fn draw_disk_fault(profile: &mut Profile, random: &mut Random) -> DiskFault {
    if profile.evicts || profile.faults.astray > 0 || profile.regions < 3 {
        return DiskFault::Random;
    }
    let node = NodeId(random.below(3) as u16);
    match random.below(10) {
        0..=2 => {
            // With this weight, rebalancing keeps enough replicas for the loss of a disk.
            profile.faults.wiped = profile.faults.wiped.max(1);
            DiskFault::Damage(node)
        }
        // Only the peers can tell that a disk is old, so they must stay up and connected.
        3 if profile.move_us == 0 => {
            profile.faults = Faults {
                drop: profile.faults.drop,
                clock: profile.faults.clock,
                heal: 1,
                ..Faults::default()
            };
            DiskFault::OldCopy(node)
        }
        _ => DiskFault::Random,
    }
}

impl Settings {
    /// Leaves the faults and the nodes to an outage, and slows the clients down because the run is long.
    pub(in crate::sim) fn for_outage(self) -> Settings {
        Settings {
            think_us: 2 * self.think_us,
            disk_fault: DiskFault::Random,
            sparse_regions: 0,
            ..self
        }
    }

    /// Reduces a topology to one keyspace of registers and one of maps, and adds the nodes of the sparse regions.
    pub(in crate::sim) fn adapt(&self, topology: &mut Topology) {
        topology.keyspaces.truncate(2);
        topology.keyspaces[1].value_type = ValueType::Map;
        let fresh = (topology.nodes().count() as u16..).map(NodeId);
        let sparse = topology.regions.values_mut().take(self.sparse_regions);
        sparse.zip(fresh).for_each(|(nodes, id)| nodes.push(id));
    }
}
