//! The parameters of a simulated run: the cluster size, the network and disk faults, and the client load.
//!
//! The seed determines the profile, so many seeds cover many kinds of run. A mutant can request a profile that
//! exercises its rule.

use std::time::Duration;

use clap::ValueEnum;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_consistency::replica::Retention;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Mix, Recipe, Workload};

use super::network::Weather;

/// Two clocks that are off by this in opposite directions are just within the bound that the core accepts.
const SKEW_MS_MAX: u64 = CLOCK_AHEAD_MAX_MS / 2 - 1;

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Profile {
    /// Regions.
    pub regions: u8,
    /// Nodes per region. Each node stores all data.
    pub replicas: u16,
    /// Clients.
    pub processes: u64,
    /// How long clients act, microseconds.
    pub load_us: u64,
    /// Longest pause of a client between operations, microseconds.
    pub think_us: u64,
    /// How often a client moves to another node, permille per operation.
    pub hop: u64,
    /// The clients' workload.
    pub recipe: Recipe,
    /// The mix of consistency levels.
    pub mix: Mix,
    /// The rates of background message faults.
    pub weather: Weather,
    /// The share of messages that arrive a second time seconds later, as if from a broken connection, in permille.
    pub stragglers: u64,
    /// Wall clocks are off by at most this, milliseconds.
    pub skew_ms: u64,
    /// Mean time between faults, microseconds.
    pub fault_every_us: u64,
    /// Chances of the kinds of fault.
    pub faults: Faults,
    /// The maximum downtime after a power cut, in microseconds.
    pub restart_us: u64,
    /// The retention settings of the logs.
    pub retention: Retention,
    /// How often a node compares all rows with its peers while clients act, microseconds; 0 for never.
    pub compare_us: u64,
    /// The number of shards in an extra, unused keyspace, or 0 for no such keyspace.
    pub idle_shards: u16,
    /// The maximum number of regions that store the unused keyspace.
    pub idle_regions: usize,
    /// Whether the run has no partitions and no data loss, so that a starting node always hears from its peers.
    pub stays_connected: bool,
    /// Whether the cluster migrates from stored format 1 in the middle of the load (`world/migration.rs`).
    pub migrates: bool,
    /// The mean interval between configuration proposals in microseconds, or 0 for none. If set, the nodes' files have one keyspace, and
    /// configurations add the others.
    pub configure_us: u64,
    /// The mean interval between proposed topology changes in microseconds, or 0 for none.
    pub move_us: u64,
    /// Whether topology changes alter the nodes of regions with several replicas, and the number of replicas.
    pub seals: bool,
    /// Whether regions also switch between read-only and voting for a keyspace.
    pub read_only: bool,
    /// Whether a region or node is usually unreachable, for long enough that rebalancing continues without it.
    pub absences: bool,
    /// Whether an unreachable region is evicted.
    pub evicts: bool,
    /// Whether the nodes' files have one keyspace, and the others are added with topology changes and during rebalancing.
    pub adds_keyspaces: bool,
    /// Whether readers follow the changes of every keyspace.
    pub readers: bool,
    /// Whether the links have a rate and a finite buffer, and run flow control (`sim/links.rs`).
    pub thin_links: bool,
    /// Syncs have no effect. Only a mutant sets this.
    pub lying_sync: bool,
    /// The sequence file is never written. Only the mutant `VoteBeforeSequence` sets this.
    pub sequence_late: bool,
    /// Reads do not see pending writes. Only a mutant sets this.
    pub hides_pending: bool,
    /// Whether the trace hashes the full contents of every message, which takes a third of the run time. Otherwise it hashes only each
    /// message's endpoints, time, kind and clock value.
    pub whole_trace: bool,
}

/// Weights of the kinds of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// One direction between two nodes is cut.
    pub one_way: u64,
    /// A region is cut off.
    pub isolate: u64,
    /// Everything heals.
    pub heal: u64,
    /// A node loses power and comes back.
    pub crash: u64,
    /// Like `crash`, but the disk also loses some synced data. At most once per run.
    pub lost_tail: u64,
    /// Like `crash`, but the disk comes back empty. A run has at most one wiped disk or lost tail.
    pub wiped: u64,
    /// The links between two nodes break and reconnect.
    pub drop: u64,
    /// A node's wall clock jumps.
    pub clock: u64,
    /// A shard's epoch rises.
    pub epoch: u64,
    /// A node pauses for a while.
    pub pause: u64,
    /// Wall clocks are wrong by far more than the bound, sometimes with restarts or a lost disk.
    pub astray: u64,
}

impl Profile {
    /// Returns the profile of a seed. `shape` overrides the shape that the seed selects.
    #[must_use]
    pub fn of(seed: u64, shape: Option<Shape>) -> Profile {
        if shape == Some(Shape::Late) {
            return Profile::late(seed);
        }
        if shape == Some(Shape::Evicting) {
            return Profile::evicting(seed);
        }
        let mut profile = Profile::drawn(&mut Random::new(seed ^ 0x5eed));
        let mut bent = shape.or_else(|| Shape::drawn(seed));
        if shape == Some(Shape::Homes) && seed.is_multiple_of(3) {
            profile.idle_regions = 1;
        }
        if shape == Some(Shape::Types) {
            let further = Workload::FURTHER;
            profile.recipe = further[seed as usize % further.len()].recipe();
            profile.compare_us = 700_000;
            bent = Shape::drawn(seed);
        }
        if shape == Some(Shape::Configured) {
            profile.configure_us = 300_000;
            bent = Shape::drawn(seed);
        }
        let moves = matches!(
            shape,
            Some(Shape::Moving | Shape::Sealing | Shape::ReadOnly | Shape::Absent)
        );
        profile.read_only = shape == Some(Shape::ReadOnly);
        if moves {
            bent = Shape::drawn(seed);
        }
        if let Some(shape) = bent {
            shape.bend(&mut profile);
        }
        if shape == Some(Shape::Sealing) {
            Shape::seal(&mut profile, seed);
        }
        if moves {
            Shape::shift(&mut profile, seed);
        }
        if shape == Some(Shape::Absent) {
            Shape::stay_away(&mut profile, seed);
        }
        let is_fixed = profile.configure_us + profile.move_us == 0;
        profile.migrates = seed.is_multiple_of(4) && is_fixed && !profile.stays_connected;
        profile
    }

    fn late(seed: u64) -> Profile {
        let shapes = [Shape::Neighbours, Shape::Sealing, Shape::Moving];
        let mut profile = Profile::of(seed, Some(shapes[seed as usize % shapes.len()]));
        profile.stragglers = 100;
        profile.faults.drop += 12;
        profile.hop = profile.hop.max(500);
        profile
    }

    /// Returns a profile with many deletes and immediate tombstone collection. No disk is lost, because together with an eviction that
    /// could exceed the guarantees.
    fn evicting(seed: u64) -> Profile {
        let mut profile = Profile::of(seed, Some(Shape::Absent));
        profile.evicts = true;
        profile.retention.deleted = Duration::from_millis(1);
        profile.recipe.deletes = profile.recipe.deletes.max(16);
        (profile.faults.lost_tail, profile.faults.wiped) = (0, 0);
        if seed % 3 == 1 {
            // Keys outlive a region's absence, so both sides write the same keys. Counters are disabled, because they cannot track that
            // many increments.
            let recipe = &mut profile.recipe;
            (recipe.counters, recipe.deletes) = (0, 29);
            (recipe.keys, recipe.rotate_after) = (8, 400);
        }
        profile
    }

    /// Draws a random profile.
    #[must_use]
    pub fn drawn(random: &mut Random) -> Profile {
        let rough = random.chance(600);
        let mut profile = Profile {
            regions: 3,
            replicas: if random.chance(250) { 3 } else { 1 },
            processes: random.between(3, 7),
            load_us: random.between(6, 14) * 1_000_000,
            think_us: random.between(40, 300) * 1000,
            hop: random.between(0, 400),
            recipe: Workload::All.recipe(),
            mix: Mix {
                eventual: random.between(100, 400),
                session: random.between(100, 400),
            },
            weather: Weather {
                loss: if rough { random.between(0, 60) } else { 0 },
                duplication: if rough { random.between(0, 40) } else { 0 },
                reordering: if rough { random.between(0, 300) } else { 20 },
            },
            stragglers: 0,
            skew_ms: random.between(0, SKEW_MS_MAX),
            fault_every_us: random.between(400, 3000) * 1000,
            faults: Faults {
                one_way: random.between(0, 4),
                isolate: random.between(0, 4),
                heal: random.between(2, 6),
                crash: random.between(0, 4),
                lost_tail: random.below(2),
                clock: random.below(2),
                epoch: random.below(3),
                wiped: u64::from(random.chance(250)),
                drop: random.below(3),
                pause: 0,
                astray: 0,
            },
            restart_us: 3_000_000,
            retention: Retention::default(),
            compare_us: 0,
            idle_shards: 0,
            idle_regions: usize::MAX,
            stays_connected: false,
            migrates: false,
            configure_us: 0,
            move_us: 0,
            seals: false,
            read_only: false,
            absences: false,
            evicts: false,
            adds_keyspaces: false,
            readers: false,
            thin_links: false,
            lying_sync: false,
            sequence_late: false,
            hides_pending: false,
            whole_trace: true,
        };
        // Derive this instead of drawing it, so that existing seeds keep their runs.
        profile.retention = retention(profile.load_us ^ profile.think_us << 20);
        profile
    }

    /// Adds change stream readers. In half of the runs, the history is so short that slow readers lose their positions.
    pub fn add_readers(&mut self) {
        if !self.readers {
            let choice = Random::new(self.load_us ^ self.think_us).below(u64::MAX);
            self.add_readers_with_history(choice);
        }
    }

    /// Adds change stream readers. Consecutive values of `choice` select no limit for the history, an age limit, no limit again, and a
    /// size limit.
    pub(super) fn add_readers_with_history(&mut self, choice: u64) {
        self.readers = true;
        self.retention.history = WHOLE_HISTORY;
        match choice % 4 {
            1 => self.retention.history = Duration::from_secs(3 + choice / 4 % 4),
            3 => self.retention.history_bytes = 2_000,
            _ => {}
        }
    }
}

/// A history retention that exceeds any run, even if all clocks are set ahead.
pub const WHOLE_HISTORY: Duration = Duration::from_secs(10 * 365 * 86_400);

/// Draws the log retention. In two of three runs it is so short that a returning node must copy rows, in several pages.
fn retention(seed: u64) -> Retention {
    let mut random = Random::new(seed);
    match random.below(3) {
        0 => Retention::default(),
        tight => Retention {
            lacking: if tight == 1 { 8 } else { 40 },
            page_bytes: 200,
            heartbeat_logs: 1 + random.below(4) as usize,
            ..Retention::default()
        },
    }
}

/// A preset that steers a run's random profile toward an otherwise rare situation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Shape {
    /// Many concurrent operations.
    Busy,
    /// Many strong operations on few keys through one node.
    Contended,
    /// Nodes lose power often.
    Crashing,
    /// Nodes lose power and restart immediately, with clock jumps.
    Flapping,
    /// Sessions move between nodes and regions.
    Wandering,
    /// Sessions move constantly during one-way partitions.
    Torn,
    /// Disks lose their most recently synced data.
    TailLosing,
    /// Sessions move between nodes on a network with heavy message loss.
    Lossy,
    /// Sessions move constantly while a node loses data and restarts immediately.
    Forgetful,
    /// Three nodes per region crash, pause and lose their disks while sessions move between them.
    Neighbours,
    /// Five regions of one node each, and many strong operations.
    Wide,
    /// Regions reconnect after the logs were truncated, while the other regions keep writing.
    Away,
    /// Many deletes with immediate tombstone collection, during one-way partitions.
    Forgetting,
    /// Like `neighbours`, but with two nodes per region, so a majority needs both.
    Pairs,
    /// Any subset of the clocks is wrong by seconds to years, while nodes or the whole cluster restart.
    Astray,
    /// The seed's profile, with one data type other than register, counter or set in each run.
    Types,
    /// Hundreds of restarts and thousands of shards, with most written keys deleted.
    Old,
    /// Nodes lose power often and one loses its disk, with a keyspace that has only two regions.
    Homes,
    /// Three nodes per region restart so slowly that the other nodes end their logs each time.
    OldNeighbours,
    /// Five nodes in one region are partitioned from each other, so some nodes miss decisions.
    Five,
    /// The seed's profile, while nodes propose competing configurations and add keyspaces.
    Configured,
    /// The seed's profile, while nodes and regions are added and removed.
    Moving,
    /// The seed's profile, while a shard's replicas within a region are replaced, added or removed.
    Sealing,
    /// Like `moving`, but regions also switch between read-only and voting for a keyspace.
    ReadOnly,
    /// Like `moving`, `sealing` or `read-only`, but rebalancing continues without an unreachable region or node.
    Absent,
    /// Like `neighbours`, `sealing` or `moving`, but links break often and duplicate messages arrive seconds late.
    Late,
    /// Like `absent`, with many deletes; the unreachable region is evicted and rebuilds its stores when it returns.
    Evicting,
}

/// Seeds select only among this many shapes, from the start of the list. Later shapes must be requested, so that adding a shape does not
/// change the runs of existing seeds.
const DRAWN: usize = 15;

impl Shape {
    /// Returns the shape that a seed selects. About half of the seeds have none.
    #[must_use]
    pub fn drawn(seed: u64) -> Option<Shape> {
        let mut random = Random::new(seed ^ 0x005b_a9e5);
        let bent = random.chance(500);
        let shape = random.pick(&Shape::value_variants()[..DRAWN]).copied();
        shape.filter(|_| bent)
    }

    /// A seal involves only one region, so half of the runs have a single region, which allows more rebalancings.
    fn seal(profile: &mut Profile, seed: u64) {
        profile.seals = true;
        let is_alone = !seed.is_multiple_of(2);
        profile.regions = profile.regions.min(if is_alone { 1 } else { 3 });
        profile.replicas = profile
            .replicas
            .max(if seed.is_multiple_of(10) { 1 } else { 3 });
        profile.processes = profile.processes.max(8);
    }

    /// Enables rebalancing. Each stage waits for every node, so the run is longer and has less frequent faults.
    fn shift(profile: &mut Profile, seed: u64) {
        profile.move_us = 400_000;
        profile.adds_keyspaces = seed % 7 >= 5;
        profile.load_us = 25_000_000;
        profile.think_us = profile.think_us.max(60_000);
        profile.faults.heal *= 3;
        // Topology changes alter which clocks form a majority and which nodes are connected.
        profile.faults.astray = 0;
        profile.stays_connected = false;
        // A new replica reads votes from up to 14 others, one page per round trip. With one vote per page, that would take minutes.
        if profile.replicas > 1 || profile.seals {
            profile.retention.page_bytes = profile.retention.page_bytes.max(1000);
        }
        if seed.is_multiple_of(3) {
            let further = Workload::FURTHER;
            profile.recipe = further[(seed / 3) as usize % further.len()].recipe();
        }
    }

    /// Enables absences. Links heal only when the absent nodes return. Sessions switch nodes often, to reveal the data that those nodes
    /// lack.
    fn stay_away(profile: &mut Profile, seed: u64) {
        profile.absences = true;
        profile.seals = profile.replicas > 1;
        profile.read_only = seed % 4 == 1;
        profile.regions = profile.regions.max(3);
        profile.load_us = 50_000_000;
        profile.think_us = profile.think_us.max(100_000);
        profile.hop = profile.hop.max(200);
        profile.fault_every_us *= 3;
        let faults = &mut profile.faults;
        (faults.heal, faults.isolate, faults.one_way) = (0, 0, faults.one_way.min(1));
        faults.drop += 1;
    }

    fn tear(profile: &mut Profile) {
        profile.replicas = 1;
        profile.processes = 10;
        profile.think_us = 25_000;
        profile.hop = 600;
        profile.mix = Mix {
            eventual: 20,
            session: 900,
        };
        profile.skew_ms = SKEW_MS_MAX;
        profile.faults.one_way = 12;
        profile.faults.heal = 3;
        profile.fault_every_us = 500_000;
    }

    fn flap(profile: &mut Profile) {
        Shape::Torn.bend(profile);
        profile.faults.crash = 10;
        profile.faults.one_way = 0;
        profile.fault_every_us = 120_000;
        profile.restart_us = 60_000;
        profile.faults.clock = 8;
        // Session tokens and messages both advance a clock that has gone backward. Avoid them with eventual writes, which have no token,
        // and with isolated nodes.
        profile.faults.isolate = 8;
        profile.faults.heal = 6;
        profile.mix = Mix {
            eventual: 450,
            session: 450,
        };
    }

    fn leave(profile: &mut Profile) {
        profile.retention = Retention {
            lacking: 4,
            page_bytes: 1,
            heartbeat_logs: 1,
            ..profile.retention
        };
        profile.mix = Mix {
            eventual: 700,
            session: 200,
        };
        profile.think_us = 20_000;
        (profile.faults.isolate, profile.faults.heal) = (12, 12);
        profile.fault_every_us = 500_000;
    }

    fn neighbour(profile: &mut Profile) {
        profile.replicas = 3;
        profile.processes = 9;
        profile.think_us = 40_000;
        profile.hop = 500;
        profile.mix = Mix {
            eventual: 250,
            session: 600,
        };
        profile.load_us = 14_000_000;
        profile.skew_ms = SKEW_MS_MAX;
        // The downtime is long enough for the other nodes to notice. A run loses at most one disk.
        profile.restart_us = 4_000_000;
        profile.fault_every_us = 700_000;
        profile.faults = Faults {
            one_way: 4,
            isolate: 1,
            heal: 4,
            crash: 8,
            pause: 8,
            wiped: 2,
            lost_tail: 0,
            drop: 1,
            clock: 1,
            epoch: 0,
            astray: 0,
        };
    }

    fn forget(profile: &mut Profile) {
        Shape::tear(profile);
        profile.retention.deleted = Duration::from_millis(1);
        profile.recipe.deletes = 16;
        profile.recipe.counters = 0;
        profile.recipe.rotate_after = 30;
        profile.mix = Mix {
            eventual: 500,
            session: 100,
        };
    }

    fn pair(profile: &mut Profile) {
        Shape::neighbour(profile);
        profile.replicas = 2;
        (profile.faults.crash, profile.faults.wiped) = (4, 4);
    }

    fn lose_tails(profile: &mut Profile) {
        Shape::Busy.bend(profile);
        profile.replicas = 1;
        profile.faults.lost_tail = 20;
        profile.faults.crash = 5;
        profile.faults.isolate = 10;
        profile.fault_every_us = 700_000;
        profile.mix = Mix {
            eventual: 100,
            session: 100,
        };
    }

    fn age(profile: &mut Profile) {
        Shape::forget(profile);
        profile.think_us = 100_000;
        profile.processes = 6;
        profile.load_us = 120_000_000;
        (profile.idle_shards, profile.stays_connected) = (2000, true);
        profile.weather = Weather::default();
        (profile.restart_us, profile.fault_every_us) = (60_000, 300_000);
        profile.faults = Faults {
            crash: 1,
            ..Faults::default()
        };
    }

    fn age_neighbours(profile: &mut Profile) {
        Shape::age(profile);
        (profile.replicas, profile.idle_shards) = (3, 0);
        profile.retention.deleted = Retention::default().deleted;
        profile.load_us = 60_000_000;
        (profile.restart_us, profile.fault_every_us) = (1_500_000, 1_000_000);
    }

    fn crowd(profile: &mut Profile) {
        Shape::neighbour(profile);
        (profile.regions, profile.replicas) = (1, 5);
        profile.load_us = 25_000_000;
        (profile.restart_us, profile.fault_every_us) = (2_500_000, 300_000);
        profile.faults = Faults {
            one_way: 40,
            heal: 3,
            crash: 4,
            pause: 4,
            wiped: 1,
            lost_tail: 1,
            ..Faults::default()
        };
    }

    fn keep_at_home(profile: &mut Profile) {
        (profile.replicas, profile.idle_shards) = (1, 1);
        profile.idle_regions = profile.idle_regions.min(2);
        (profile.faults.crash, profile.faults.wiped) = (8, 4);
        profile.fault_every_us = 700_000;
    }

    fn stray(profile: &mut Profile) {
        profile.fault_every_us = 700_000;
        // A node that starts with a wrong clock must hear from its peers before it writes, so there are no partitions and restarts are
        // quick.
        profile.restart_us = 300_000;
        profile.faults = Faults {
            one_way: 0,
            isolate: 0,
            heal: 0,
            crash: 2,
            lost_tail: 0,
            wiped: 0,
            drop: 1,
            clock: 1,
            epoch: 0,
            pause: 0,
            astray: 8,
        };
    }

    /// Applies this shape to a profile.
    pub fn bend(self, profile: &mut Profile) {
        match self {
            Shape::Busy => {
                profile.think_us = 30_000;
                profile.processes = 9;
            }
            Shape::Contended => {
                profile.processes = 12;
                profile.think_us = 4_000;
                profile.hop = 0;
                profile.mix = Mix {
                    eventual: 50,
                    session: 50,
                };
            }
            Shape::Crashing => {
                Shape::Busy.bend(profile);
                profile.faults.crash = 8;
                profile.fault_every_us = 400_000;
            }
            Shape::Flapping => Shape::flap(profile),
            Shape::Torn => Shape::tear(profile),
            Shape::Forgetful => {
                Shape::Torn.bend(profile);
                profile.faults.lost_tail = 20;
                profile.faults.one_way = 8;
                profile.faults.crash = 0;
                profile.restart_us = 60_000;
                profile.fault_every_us = 400_000;
            }
            Shape::Neighbours => Shape::neighbour(profile),
            Shape::Away => Shape::leave(profile),
            Shape::Forgetting => Shape::forget(profile),
            Shape::Pairs => Shape::pair(profile),
            Shape::Astray => Shape::stray(profile),
            // These shapes depend on the seed, so `Profile::of` applies them.
            Shape::Types | Shape::Configured | Shape::Late | Shape::Evicting => {}
            Shape::Moving | Shape::Sealing | Shape::ReadOnly | Shape::Absent => {}
            Shape::Old => Shape::age(profile),
            Shape::OldNeighbours => Shape::age_neighbours(profile),
            Shape::Five => Shape::crowd(profile),
            Shape::Homes => Shape::keep_at_home(profile),
            Shape::Wandering => {
                profile.hop = 500;
                profile.mix = Mix {
                    eventual: 100,
                    session: 450,
                };
                profile.think_us = 60_000;
                profile.skew_ms = SKEW_MS_MAX;
            }
            Shape::TailLosing => Shape::lose_tails(profile),
            Shape::Wide => {
                Shape::Contended.bend(profile);
                profile.regions = 5;
                profile.replicas = 1;
                profile.think_us = 60_000;
                profile.hop = 100;
            }
            Shape::Lossy => {
                Shape::Wandering.bend(profile);
                profile.weather.loss = 150;
            }
        }
    }
}
