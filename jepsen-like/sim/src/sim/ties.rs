//! Runs with *ties*: equal values wherever the protocol orders things, so that its tie-breaks decide.
//!
//! With random delays and skewed clocks, two nodes almost never take the same clock value. These runs remove the differences:
//!
//! | Equal | Consequence |
//! | --- | --- |
//! | Wall clocks and monotonic clocks | Events at the same moment get the same millisecond. |
//! | The moments at which clients act, and nodes propose configurations | Timestamps, ballot numbers, batch numbers and priorities are equal across nodes. |
//! | The operations that clients of different nodes start at one moment | Those values compete on the same row. |
//! | The moments at which messages arrive | Competing requests and replies arrive together. |
//! | The distances between regions | Routes and the ranks of proposers differ only in node IDs. |
//! | The nodes' first incarnations | Origins differ only in node IDs. |
//!
//! The checkers of ordinary histories need unique values, so only the runs of `transactions/queues.rs` also write equal values.

use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::Mix;

use super::focus::Setup;
use super::profile::{Profile, Shape};
use super::transactions::ClientEvent;
use super::world::{Scheduled, World};

/// The shapes that consecutive seeds use. The length is prime, because [`Profile::of`] also makes choices by the remainder of the seed.
pub(super) const SHAPES: [Shape; 5] = [
    Shape::Contended,
    Shape::Configured,
    Shape::Types,
    Shape::Neighbours,
    Shape::Wide,
];

/// Messages arrive only at multiples of this time, in microseconds. It exceeds the variation of a sync and a link together.
const ARRIVAL_US: u64 = 5_000;
/// The periods in which ordinary clients act, clients of transactions act, and nodes propose configurations, in microseconds.
const ACTION_US: u64 = 150_000;
const TRANSACTION_ACTION_US: u64 = 50_000;
const PROPOSAL_US: u64 = 400_000;
/// The shortest mean time between faults, in microseconds. After a restart, clocks run ahead for a second and rarely tie.
const FAULT_EVERY_US_MIN: u64 = 1_500_000;
/// The longest load of a run without rebalancing, in microseconds.
const LOAD_US_MAX: u64 = 7_000_000;

/// Sets up a run of the focus `ties`, which has the ordinary workloads.
pub(super) fn setup(mut profile: Profile) -> Setup {
    if profile.move_us == 0 {
        profile.load_us = profile.load_us.min(LOAD_US_MAX);
    }
    (profile.processes, profile.think_us) = (12, ACTION_US / 3);
    profile.hop = profile.hop.min(50);
    profile.migrates = false;
    profile.mix = Mix {
        eventual: 250,
        session: 150,
    };
    profile.recipe.identified = Some(900);
    // Two timestamps can be tied only on the same key.
    profile.recipe.keys = 1;
    // The checkers can search only a few unknown outcomes per key.
    profile.recipe.rotate_after = profile.recipe.rotate_after.min(40);
    let mut setup = Setup {
        has_copies: true,
        ..Setup::from(profile)
    };
    add(&mut setup);
    setup
}

/// Adds ties to a run.
pub(super) fn add(setup: &mut Setup) {
    let profile = &mut setup.profile;
    (profile.skew_ms, profile.faults.clock, profile.faults.astray) = (0, 0, 0);
    profile.fault_every_us = profile.fault_every_us.max(FAULT_EVERY_US_MIN);
    setup.has_ties = true;
}

impl World {
    /// Makes the nodes and links equal. Call it before the run starts.
    pub(super) fn force_ties(&mut self, seed: u64) {
        self.tie_seed = Some(seed);
        self.network.is_equidistant = true;
        for node in self.nodes.values_mut() {
            node.make_uniform();
        }
        if self.profile.configure_us > 0 {
            // Further series of proposals compete with the first.
            for _ in 0..2 {
                self.schedule(self.profile.configure_us, Scheduled::Configure);
            }
        }
    }

    /// In a run with ties, returns the generator of a client's next operation. One client of each node gets an equal generator.
    pub(super) fn shared_random(&self, client: usize) -> Option<Random> {
        let group = (client / self.nodes.len().max(1)) as u64;
        let moment = self.now_us << 8 | group;
        Some(Random::new(self.tie_seed?.rotate_left(40) ^ moment))
    }

    /// The time of an event that is due after a delay, in microseconds.
    pub(super) fn time_of_event(&self, delay_us: u64, event: &Scheduled) -> u64 {
        let due_us = self.now_us + delay_us;
        if self.tie_seed.is_none() || delay_us == 0 || due_us >= self.profile.load_us {
            return due_us;
        }
        // Each kind of event has its own millisecond, in which no other event has advanced a clock's counter.
        let (period_us, offset_us) = match event {
            Scheduled::Arrive(..) => (ARRIVAL_US, 0),
            Scheduled::Act(_) => (ACTION_US, 1_000),
            Scheduled::Client(ClientEvent::Act(_)) => (TRANSACTION_ACTION_US, 2_000),
            Scheduled::Host(..) => (ARRIVAL_US, 3_000),
            Scheduled::Configure => (PROPOSAL_US, 4_000),
            _ => return due_us,
        };
        due_us.saturating_sub(offset_us).next_multiple_of(period_us) + offset_us
    }
}
