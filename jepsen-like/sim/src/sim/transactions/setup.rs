//! Draws the parameters of a run with transactions.

use std::time::Duration;

use hansa_consistency::replica::Retention;
use hansa_consistency::topology::{Mixing, Topology, ValueType};
use hansa_consistency::transaction::RECORD_TTL_MS;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Workload;

use super::{creation, queues, unique};
use crate::sim::focus::Setup;
use crate::sim::profile::{Profile, Shape};
use crate::sim::sizes::Sizes;

/// The shapes that consecutive seeds use. The length is prime, because [`Profile::of`] also makes choices by the remainder of the seed.
pub(in crate::sim) const SHAPES: [Shape; 23] = [
    Shape::Busy,
    Shape::Crashing,
    Shape::Moving,
    Shape::TailLosing,
    Shape::Torn,
    Shape::Neighbours,
    Shape::Wide,
    Shape::Forgetting,
    Shape::Flapping,
    Shape::Sealing,
    Shape::Homes,
    Shape::Lossy,
    Shape::Evicting,
    Shape::Busy,
    Shape::Forgetful,
    Shape::Astray,
    Shape::ReadOnly,
    Shape::Away,
    Shape::Pairs,
    Shape::Wandering,
    Shape::Late,
    Shape::Configured,
    Shape::TailLosing,
];

/// A regional keyspace has no read-only regions.
pub(in crate::sim) const REGIONAL_SHAPES: [Shape; 17] = [
    Shape::Neighbours,
    Shape::Moving,
    Shape::TailLosing,
    Shape::Forgetting,
    Shape::Sealing,
    Shape::Torn,
    Shape::Evicting,
    Shape::Crashing,
    Shape::Lossy,
    Shape::Flapping,
    Shape::Away,
    Shape::Pairs,
    Shape::Late,
    Shape::Forgetful,
    Shape::Astray,
    Shape::Wandering,
    Shape::Busy,
];

/// The number of clients that share a node. A group usually needs one running call and two waiting calls.
const SHARING_CLIENTS: usize = 5;
/// The number of clients that send bursts. Some are usually still waiting for an earlier call.
const BURST_CLIENTS: usize = 8;
/// The number of intervals into which bursts divide the load.
const BURST_INTERVALS: u64 = 12;
/// The shortest load of a run with bursts, in microseconds.
const BURST_LOAD_US: u64 = 18_000_000;

/// The parameters of the transactions in a run.
#[derive(Clone, Copy, Debug)]
pub(in crate::sim) struct Settings {
    pub(super) clients: usize,
    /// The longest pause of a client between requests, in microseconds.
    pub(super) think_us: u64,
    /// Whether the workload is the bank instead of list-append.
    pub(super) is_bank: bool,
    /// Present if the workload of unique indexes replaces both.
    pub(super) unique: Option<unique::Settings>,
    /// Present if the run creates a unique index, instead of having any workload.
    pub(super) creation: Option<creation::Settings>,
    /// Present if the clients of long queues replace all others.
    pub(super) queues: Option<queues::Settings>,
    /// Whether the workload of a regional keyspace replaces all others.
    pub(super) is_regional: bool,
    /// The number of accounts, or of lists that are in use at a time.
    pub(super) keys: u64,
    /// The number of keyspaces that the keys alternate between, 1 or 2.
    pub(super) keyspaces: u64,
    pub(super) record_ttl: Duration,
    pub(super) faults: Faults,
    /// Whether the last region does not store the second keyspace, so that its nodes forward steps.
    forwards: bool,
    /// The time at which the first region dies, in microseconds. If present, only that region stores the second keyspace.
    pub(super) narrow_lost_us: Option<u64>,
    /// Whether most requests start at one node, so that groups form.
    pub(super) shares_node: bool,
    /// If present, requests start only at multiples of this interval, in microseconds, and most of them write.
    pub(super) burst_every_us: Option<u64>,
    /// Whether the requests of the second client are runs of a function.
    pub(super) has_function: bool,
    /// Whether the calls of the load have deadlines that are too short to wait for several other transactions.
    pub(super) is_hurried: bool,
}

/// The probabilities of the faults that only transactions have, in permille.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    /// A step or a call is delayed by up to four seconds.
    pub(super) stall: u64,
    /// A step gets an unknown outcome, and is executed later or never.
    pub(super) unknown_outcome: u64,
    /// A coordinator or a recovery stops after it has sent a part of a round.
    pub(super) abandon: u64,
    /// Nodes recover an attempt regardless of its coordinator.
    pub(super) hasty_recovery: u64,
    /// A client retries before the deadline of its call.
    pub(super) impatience: u64,
}

/// Adapts a profile to transactions. One client keeps the ordinary workload, on other keys.
pub(in crate::sim) fn setup(mut profile: Profile, random: &mut Random) -> Setup {
    let mut pick = |choices: &[u64]| random.pick(choices).copied().unwrap_or(0);
    // Evictions and rebalancing take many seconds, so those runs are longer and their clients are slower.
    profile.load_us = match (profile.absences, profile.move_us > 0) {
        (true, _) => 28_000_000,
        (false, true) => 12_000_000,
        (false, false) => 7_000_000,
    };
    (profile.processes, profile.think_us) = (1, profile.load_us / 10);
    (profile.migrates, profile.whole_trace) = (false, false);
    (profile.idle_shards, profile.stays_connected) = (0, false);
    // Nine nodes cost several times as much as three, so only the shapes that are about replicas get them.
    if !(profile.seals || profile.faults.pause > 0) {
        profile.replicas = 1;
    }
    profile.recipe = Workload::Register.recipe();
    // Transactions need a quorum, which some shapes rarely leave.
    profile.fault_every_us = profile.fault_every_us.max(500_000);
    profile.restart_us = profile
        .restart_us
        .min(1_500_000 * u64::from(profile.replicas));
    if !profile.absences {
        profile.faults.heal += 2 * (profile.faults.one_way + profile.faults.isolate);
    }
    profile.faults.pause += 1;
    // Each transaction adds a record, so pages of one row would make a copy take minutes.
    profile.retention.page_bytes = profile.retention.page_bytes.max(1000);
    if pick(&[0, 1]) == 1 {
        profile.retention.deleted = Duration::from_millis(pick(&[1, 1, 600]));
    }
    let is_bank = pick(&[0, 1]) == 1;
    if is_bank {
        profile.add_readers_with_history(0);
    }
    let mut sizes = Sizes {
        shards: 2,
        ..Sizes::default()
    };
    if pick(&[0, 0, 1]) == 1 {
        sizes.batches.caps.strong_sessions = pick(&[2, 3, 4]) as usize;
    }
    let settings = Settings {
        clients: pick(&[2, 3, 4]) as usize,
        think_us: profile.load_us / pick(&[15, 40, 100]),
        is_bank,
        unique: None,
        creation: None,
        queues: None,
        is_regional: false,
        keys: pick(if is_bank { &[3, 8, 12] } else { &[4, 12, 24] }),
        keyspaces: if is_bank { pick(&[1, 2, 2]) } else { 2 },
        record_ttl: Duration::from_millis(match collects_early(&profile) {
            true => pick(&[1000, 1000, RECORD_TTL_MS]),
            false => pick(&[1000, RECORD_TTL_MS, RECORD_TTL_MS]),
        }),
        faults: Faults {
            stall: pick(&[0, 3, 20]),
            unknown_outcome: pick(&[0, 5, 30]),
            abandon: pick(&[0, 3, 15]),
            hasty_recovery: pick(&[0, 100, 500]),
            impatience: pick(&[20, 200]),
        },
        forwards: profile.regions > 2 && profile.move_us == 0 && pick(&[0, 0, 0, 1]) == 1,
        narrow_lost_us: None,
        shares_node: false,
        burst_every_us: None,
        has_function: false,
        is_hurried: true,
    };
    Setup {
        sizes,
        interrupts: pick(&[0, 0, 0, 1]) == 1,
        transactions: Some(settings),
        ..Setup::from(profile)
    }
}

/// Like [`setup`], with the workload of unique indexes.
pub(in crate::sim) fn setup_unique(profile: Profile, random: &mut Random) -> Setup {
    let mut setup = setup(profile, random);
    if let Some(settings) = &mut setup.transactions {
        (settings.is_bank, settings.clients) = (false, settings.clients + 1);
        settings.unique = Some(unique::Settings::draw(random));
    }
    setup
}

/// Like [`setup`], with the creation of a unique index.
pub(in crate::sim) fn setup_creation(profile: Profile, random: &mut Random) -> Setup {
    let mut setup = setup(profile, random);
    let profile = &mut setup.profile;
    // Competing configurations would replace the catalog.
    (profile.configure_us, profile.adds_keyspaces) = (0, false);
    profile.readers = false;
    // The load must outlast a partition, the barrier and the check.
    profile.load_us = profile.load_us.max(13_000_000);
    // With four regions, two can accept a write without choosing it. Wrong clocks need a majority, so those runs keep an odd number.
    let is_fixed = profile.move_us == 0 && profile.faults.astray == 0;
    if is_fixed && (profile.regions, profile.replicas) == (3, 1) && random.chance(300) {
        profile.regions = 4;
    }
    if let Some(settings) = &mut setup.transactions {
        (settings.is_bank, settings.clients) = (false, 0);
        let creation = creation::Settings::draw(profile, random);
        profile.load_us += u64::from(creation.further_changes) * creation::CHANGE_US;
        settings.creation = Some(creation);
    }
    setup
}

/// Like [`setup`], with the workload of a regional keyspace.
pub(in crate::sim) fn setup_regional(profile: Profile, random: &mut Random) -> Setup {
    let replicas = profile.replicas;
    let mut setup = setup(profile, random);
    let profile = &mut setup.profile;
    (profile.replicas, profile.configure_us) = (replicas, 0);
    (profile.readers, profile.read_only, profile.adds_keyspaces) = (false, false, false);
    if let Some(settings) = &mut setup.transactions {
        (settings.is_regional, settings.is_bank, settings.forwards) = (true, false, false);
        settings.clients = usize::from(profile.regions) * 2;
        (settings.keys, settings.think_us) = (
            2 << random.below(4),
            profile.load_us / random.between(4, 20),
        );
    }
    setup
}

/// Whether tombstones and expired records are collected during the run.
pub(super) fn collects_early(profile: &Profile) -> bool {
    profile.retention.deleted < Retention::default().deleted
}

impl Settings {
    /// Draws the features that the clients use.
    pub(in crate::sim) fn vary_calls(&mut self, random: &mut Random) {
        // This unused draw keeps the runs of the stored seeds.
        random.below(8);
        self.has_function = random.chance(300);
        self.shares_node = random.chance(400) && !self.is_regional && !self.creates_index();
        if self.shares_node {
            // More clients pause longer, so that the run has about as many requests.
            self.think_us = self.think_us * SHARING_CLIENTS as u64 / self.clients as u64;
            (self.clients, self.keys) = (SHARING_CLIENTS, self.keys.min(4));
        }
    }

    /// Makes the clients of one node write the same two rows at the same time, so that their calls wait in its queue and form groups.
    pub(in crate::sim) fn send_in_bursts(&mut self, profile: &mut Profile) {
        // With the usual number of faults, few attempts of a group would reach their commit.
        profile.fault_every_us = profile.fault_every_us.max(3_000_000);
        profile.load_us = profile.load_us.max(BURST_LOAD_US);
        self.burst_every_us = Some(profile.load_us / BURST_INTERVALS);
        (self.shares_node, self.clients, self.keys) = (true, BURST_CLIENTS, 2);
        // A hurried call could use up its deadline in the queue, and the progress check ignores that failure.
        self.is_hurried = false;
    }

    pub(in crate::sim) fn loses_narrow_region(&self) -> bool {
        self.narrow_lost_us.is_some()
    }

    /// Has enough clients that each region keeps trying, and slows them down. The outage is the only fault, because the others stop or abort
    /// attempts in ways that the progress check would not know.
    pub(in crate::sim) fn for_outage(self) -> Settings {
        Settings {
            faults: Faults::default(),
            clients: 6,
            think_us: 1_000_000,
            is_hurried: false,
            ..self
        }
    }

    /// Whether the replicas maintain the entries of an index.
    pub(in crate::sim) fn creates_index(&self) -> bool {
        self.creation.is_some()
    }

    /// Whether a transaction must write the first rows before the workload starts.
    pub(super) fn has_opening(&self) -> bool {
        self.is_bank || self.unique.is_some_and(|it| it.has_old_rows)
    }

    /// Reduces a topology to two keyspaces. The second has maps, or the registers of the other workloads.
    pub(in crate::sim) fn adapt(&self, topology: &mut Topology) {
        topology.keyspaces.truncate(2);
        let second = &mut topology.keyspaces[1];
        (second.value_type, second.mixing) = match self.unique {
            Some(_) => (ValueType::Register, Mixing::StrongOnly),
            None if self.is_regional || self.creates_index() => {
                (ValueType::Register, Mixing::StrongWins)
            }
            None => (ValueType::Map, Mixing::StrongWins),
        };
        if self.loses_narrow_region() {
            second.regions.truncate(1);
        } else if self.forwards {
            second.regions.pop();
        }
        second.is_regional = self.is_regional;
    }
}
