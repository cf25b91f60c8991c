//! Focused runs, which adapt a simulation profile to one kind of behavior that ordinary runs rarely reach.
//!
//! A focus is independent of the [`Shape`]. Unless a shape is given, consecutive seeds cycle through the shapes that suit the focus.
//! A focus makes its choices with its own generator, so it does not change the run of any seed without a focus.

use std::time::Duration;

use clap::ValueEnum;
use hansa_consistency::replica::Retention;
use hansa_jepsen_check::random::Random;

use super::backup_shapes;
use super::caps;
use super::indexes;
use super::links::bulk::{self, Load};
use super::outages::{self, Outage};
use super::profile::{Profile, Shape};
use super::reference;
use super::sequences::{self, Sequence};
use super::session_shapes;
use super::sizes::Sizes;
use super::ties;
use super::transactions;
use super::world::Upgrade;

/// The behavior that a run concentrates on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Focus {
    /// Slow change stream readers meet tombstone collection, evictions and the limits of the change history.
    Streams,
    /// Sessions list rows that other clients delete, and then read those rows in another region.
    Absence,
    /// The only replica of a region loses its disk while its shards have replicated unevenly.
    Losses,
    /// Pages and batches are as small as one row, and nodes crash in the middle of rebalancing, clean-up and recovery.
    Background,
    /// Clients write to between 17 and 130 shards of each keyspace, and nodes crash in the middle of background work.
    Shards,
    /// Counters and set elements expire, and clients clear whole partition keys.
    Lifetimes,
    /// Queues and tables hold only a few items, and clients often retry their writes.
    Caps,
    /// Repair has small limits, and at the end all replicas differ in many rows whose writer may never return.
    Differences,
    /// Every type, expiry, clears and paged listings are compared with a model of the documented rules.
    Reference,
    /// One fault lasts for more than 20 seconds, while every feature whose replicas are available must make progress.
    Outages,
    /// Continuous backups meet tombstone collection and lost strong writes, and idle regions are evicted.
    Backups,
    /// Clients run list-append or bank transactions, while steps stall and recoveries compete with live coordinators.
    Transactions,
    /// Clients query indexes and scan at every level, while indexes are created and dropped, and rows and entries are damaged.
    Indexes,
    /// Clients put, delete and swap a few values under unique indexes, with the faults of `transactions`, while old rows are registered.
    Unique,
    /// All regions compare-and-set, delete and transact the same rows of a regional keyspace, with the faults of `transactions`.
    Regional,
    /// Each session uses every value type, conditional writes and atomic writes.
    Mixed,
    /// An operator creates a unique index while eventual writes and strong writes are in flight, with the faults of `transactions`.
    UniqueCreation,
    /// One client follows a fixed sequence of faults, such as an old disk image, an eviction or full disks.
    Sequences,
    /// Edge sites upload and download during crashes, lost messages, withdrawn grants, copied directories and restores of the hub.
    Sites,
    /// Users in all regions share rows and fail over from a lost region or node, while new sessions arrive.
    Failover,
    /// All regions keep long queues of every command on one row, also among transactions, while copies of answered requests arrive.
    Queues,
    /// Clocks, distances and arrival times are equal, so that tie-breaks decide, while copies of answered requests arrive.
    Ties,
    /// Thin links carry an import, a catch-up or a shard copy beside small strong writes, or are overloaded with large strong writes.
    Bulk,
}

/// Everything that determines a run besides its seed and its rules.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The cluster, the load and the faults.
    pub profile: Profile,
    /// The number of shards, and the limits of batches and queues.
    pub sizes: Sizes,
    /// Whether nodes crash in the middle of background work.
    pub(super) interrupts: bool,
    /// Whether the run ends with the check of `repair/differences.rs`, instead of damage to one node.
    pub(super) differs: bool,
    /// Whether the run has the equal values of `sim/ties.rs`.
    pub(super) has_ties: bool,
    /// Whether copies of answered requests arrive. Only these runs count the cases of `sim/rare.rs` in messages.
    pub(super) has_copies: bool,
    /// Faults that begin early in the run, and last until everything heals.
    pub(super) outage: Outage,
    /// `None` if the run does not follow a fixed sequence.
    pub(super) sequence: Option<Sequence>,
    /// `None` if the run does not have the focus `bulk`.
    pub(super) bulk: Option<Load>,
    /// `None` if the run has no transactions.
    pub(super) transactions: Option<transactions::Settings>,
    /// `None` if the run has no indexes.
    pub(super) indexes: Option<indexes::Settings>,
    /// `None` if the nodes do not switch their stored format while they run.
    pub(super) upgrade: Option<Upgrade>,
}

impl From<Profile> for Setup {
    fn from(profile: Profile) -> Setup {
        Setup {
            profile,
            sizes: Sizes::default(),
            interrupts: false,
            differs: false,
            has_ties: false,
            has_copies: false,
            outage: Outage::default(),
            sequence: None,
            bulk: None,
            transactions: None,
            indexes: None,
            upgrade: None,
        }
    }
}

/// The lengths of these lists are prime, because [`Profile::of`] also makes choices by the remainder of the seed.
const BACKGROUND_SHAPES: [Shape; 13] = [
    Shape::Flapping,
    Shape::Moving,
    Shape::Away,
    Shape::Sealing,
    Shape::Moving,
    Shape::Forgetting,
    Shape::Types,
    Shape::ReadOnly,
    Shape::Neighbours,
    Shape::Moving,
    Shape::TailLosing,
    Shape::Evicting,
    Shape::Flapping,
];
const STREAMS_SHAPES: [Shape; 5] = [
    Shape::Forgetting,
    Shape::Evicting,
    Shape::Forgetting,
    Shape::Forgetting,
    Shape::Wandering,
];
const REFERENCE_SHAPES: [Shape; 7] = [
    Shape::Busy,
    Shape::Away,
    Shape::Lossy,
    Shape::Neighbours,
    Shape::Moving,
    Shape::Torn,
    Shape::Crashing,
];
const SHARDS_SHAPES: [Shape; 11] = [
    Shape::Pairs,
    Shape::Crashing,
    Shape::Moving,
    Shape::Away,
    Shape::Neighbours,
    Shape::TailLosing,
    Shape::Forgetting,
    Shape::Sealing,
    Shape::Forgetful,
    Shape::Types,
    Shape::Lossy,
];
const CAPS_SHAPES: [Shape; 11] = [
    Shape::Contended,
    Shape::Types,
    Shape::Torn,
    Shape::Neighbours,
    Shape::Contended,
    Shape::Moving,
    Shape::Wide,
    Shape::Types,
    Shape::Away,
    Shape::Crashing,
    Shape::Lossy,
];
const MIXED_SHAPES: [Shape; 7] = [
    Shape::Busy,
    Shape::Wandering,
    Shape::Torn,
    Shape::Crashing,
    Shape::Neighbours,
    Shape::Lossy,
    Shape::TailLosing,
];
const DIFFERENCES_SHAPES: [Shape; 5] = [
    Shape::Types,
    Shape::Torn,
    Shape::Types,
    Shape::Wide,
    Shape::Neighbours,
];

/// The core stores log positions, and sums up digests, in groups of 16 shards. These counts end in a full or a partial group.
const SHARD_COUNTS: [u16; 5] = [17, 33, 64, 64, 130];

impl Focus {
    /// Whether the runs have the clients and the checker of `sim/reference.rs`.
    pub(crate) fn uses_reference_model(self) -> bool {
        matches!(self, Focus::Lifetimes | Focus::Reference)
    }

    /// Whether the checks of change streams know the writes of the runs' clients.
    pub(crate) fn suits_readers(self) -> bool {
        !self.uses_reference_model()
            && !matches!(
                self,
                Focus::Indexes
                    | Focus::Regional
                    | Focus::UniqueCreation
                    | Focus::Sequences
                    | Focus::Sites
                    | Focus::Failover
                    | Focus::Queues
                    | Focus::Ties
                    | Focus::Bulk
            )
    }

    /// Whether thin links add anything to the runs. Sites have no cluster, ties need equal arrival times, and `bulk` always has such links.
    pub(crate) fn suits_thin_links(self) -> bool {
        !matches!(self, Focus::Sites | Focus::Ties | Focus::Bulk)
    }

    /// Sets up the run of a seed.
    pub fn setup(self, seed: u64, shape: Option<Shape>) -> Setup {
        let random = &mut Random::new(seed ^ 0xf0c5);
        let profile = |shapes: &[Shape]| {
            let in_turn = shapes[(seed % shapes.len() as u64) as usize];
            Profile::of(seed, shape.or(Some(in_turn)))
        };
        let mut setup = match self {
            Focus::Absence => session_shapes::absence(profile(&[Shape::Busy]), seed).into(),
            Focus::Losses => session_shapes::losses(profile(&[Shape::Busy])).into(),
            Focus::Mixed => session_shapes::mixed(profile(&MIXED_SHAPES)).into(),
            Focus::Streams => streams(profile(&STREAMS_SHAPES), seed).into(),
            Focus::Lifetimes | Focus::Reference => {
                reference::setup(profile(&REFERENCE_SHAPES), random)
            }
            Focus::Background => background(profile(&BACKGROUND_SHAPES), random),
            Focus::Shards => many_shards(profile(&SHARDS_SHAPES), random),
            Focus::Caps => small_caps(profile(&CAPS_SHAPES), random),
            Focus::Differences => differences(profile(&DIFFERENCES_SHAPES), random),
            // Small sizes make some queries fail by design, which the progress check would report.
            Focus::Outages => return outages::setup(profile(&[Shape::Busy]), seed, random),
            Focus::Sequences => sequences::setup(seed),
            Focus::Failover => sequences::setup_of(Sequence::Failover, seed),
            Focus::Queues => {
                return transactions::setup_queues(
                    profile(&transactions::QUEUE_SHAPES),
                    seed,
                    random,
                );
            }
            Focus::Bulk => bulk::setup(seed),
            Focus::Ties => ties::setup(profile(&ties::SHAPES)),
            // These runs have no cluster, and ignore the profile.
            Focus::Sites => profile(&[Shape::Busy]).into(),
            Focus::Transactions if seed % 11 == 5 && shape.is_none_or(|it| it == Shape::Busy) => {
                return transactions::setup_lost_region(profile(&[Shape::Busy]), random);
            }
            Focus::Transactions => transactions::setup(profile(&transactions::SHAPES), random),
            Focus::Unique => transactions::setup_unique(profile(&transactions::SHAPES), random),
            Focus::UniqueCreation => {
                transactions::setup_creation(profile(&transactions::SHAPES), random)
            }
            Focus::Regional => {
                transactions::setup_regional(profile(&transactions::REGIONAL_SHAPES), random)
            }
            Focus::Indexes => indexes::setup(profile(&indexes::SHAPES), random),
            Focus::Backups => match seed % 3 {
                0 => backup_shapes::idle_regions(profile(&[Shape::Evicting])).into(),
                1 => backup_shapes::collections(profile(&[Shape::Forgetting]), random).into(),
                _ => backup_shapes::lost_entries(profile(&[Shape::Busy])).into(),
            },
        };
        if self.uses_reference_model() || setup.indexes.is_some() {
            setup.sizes.shrink_pages(random);
        }
        if setup.indexes.is_some() {
            setup.sizes.shrink_index_work(random);
        }
        if let Some(settings) = &mut setup.transactions {
            setup.sizes.shrink_transaction_work(random);
            settings.vary_calls(random);
            // The period is prime, so this choice is independent of the other choices by the remainder of the seed.
            if self == Focus::Transactions && seed % 29 > 16 {
                settings.send_in_bursts(&mut setup.profile);
            }
        }
        setup
    }
}

fn streams(mut profile: Profile, seed: u64) -> Profile {
    profile.add_readers_with_history(seed);
    // A collection needs every replica, so partitions must leave time for it.
    profile.fault_every_us = profile.fault_every_us.max(1_500_000);
    profile.faults.heal *= 4;
    profile.load_us = profile.load_us.max(14_000_000);
    profile.think_us = profile.think_us.max(80_000);
    profile
}

fn background(mut profile: Profile, random: &mut Random) -> Setup {
    multiply_keys(&mut profile, 3);
    let retention = &mut profile.retention;
    retention.lacking = retention.lacking.min(random.between(2, 16));
    retention.heartbeat_logs = random.between(1, 4) as usize;
    // With several replicas per region, a new replica reads so many votes that smaller pages would take minutes.
    let reads_many_votes = profile.move_us > 0 && (profile.replicas > 1 || profile.seals);
    // An atomic write is shown whole only if its rows fit into a page.
    if !reads_many_votes && profile.recipe.together == 0 {
        retention.page_bytes = if random.chance(500) { 1 } else { 200 };
    }
    // Some profiles must not lose a disk.
    if profile.faults.lost_tail + profile.faults.wiped > 0 {
        profile.faults.wiped += 3;
    }
    if random.chance(500) {
        retention.deleted = Duration::from_millis(1);
        profile.recipe.deletes = profile.recipe.deletes.max(16);
    }
    let shards = random.between(1, 4) as u16;
    Setup {
        sizes: Sizes::with_small_batches(shards, random),
        interrupts: true,
        ..Setup::from(profile)
    }
}

fn many_shards(mut profile: Profile, random: &mut Random) -> Setup {
    let shards = SHARD_COUNTS[random.below(SHARD_COUNTS.len() as u64) as usize];
    let sizes = match random.chance(500) {
        true => Sizes::with_small_batches(shards, random),
        false => Sizes {
            shards,
            ..Sizes::default()
        },
    };
    multiply_keys(&mut profile, random.between(8, 24));
    profile.think_us = profile.think_us.min(100_000);
    profile.retention.heartbeat_logs *= sizes.scale();
    Setup {
        sizes,
        interrupts: true,
        ..Setup::from(profile)
    }
}

fn small_caps(mut profile: Profile, random: &mut Random) -> Setup {
    // A rejection takes no time, so clients that hardly pause would fill the history with rejected requests.
    profile.think_us = profile.think_us.max(25_000);
    profile.recipe.identified.get_or_insert(900);
    // Evicted request IDs cause unknown outcomes, and the checkers can search only a few of those per key.
    profile.recipe.rotate_after = profile.recipe.rotate_after.min(60);
    let mut sizes = Sizes::default();
    sizes.batches.request_ids_per_page = random.between(1, 3) as usize;
    caps::lower_some(caps::OF_LOAD, &mut sizes.batches, random);
    sizes.batches.dropped_conflicts = random.between(1, 3) as usize;
    Setup {
        sizes,
        interrupts: true,
        ..Setup::from(profile)
    }
}

fn differences(mut profile: Profile, random: &mut Random) -> Setup {
    multiply_keys(&mut profile, 3);
    // Faster clients write so many rows that a scan in small steps takes a minute. A lost message then costs four times as long.
    profile.think_us = profile.think_us.max(20_000);
    // The merge of the replicas is defined only while no tombstone is collected.
    profile.retention.deleted = Retention::default().deleted;
    profile.faults.astray = 0;
    let mut sizes = Sizes {
        shards: [1, 4, 17][random.below(3) as usize],
        ..Sizes::default()
    };
    profile.retention.heartbeat_logs *= sizes.scale();
    sizes.batches.repair_rows = [3, 8, 32][random.below(3) as usize];
    caps::lower_some(caps::OF_REPAIR, &mut sizes.batches, random);
    Setup {
        sizes,
        differs: true,
        ..Setup::from(profile)
    }
}

/// Spreads the load over more keys. No key gets more operations than before, because the checkers need short histories.
fn multiply_keys(profile: &mut Profile, factor: u64) {
    profile.recipe.keys *= factor;
    profile.recipe.rotate_after *= factor.div_ceil(3);
}
