//! Runs in which the second keyspace is *narrow*: only the first region stores it, and that region dies during the load (T11).

use hansa_consistency::key::KeyspaceId;
use hansa_jepsen_check::random::Random;

use super::Transactions;
use super::end::stored_intent;
use super::report::Count;
use crate::sim::focus::Setup;
use crate::sim::network::Weather;
use crate::sim::outages::{self, HEALS_AFTER_US, Outage};
use crate::sim::profile::{Faults, Profile};
use crate::sim::world::World;

const NARROW: KeyspaceId = KeyspaceId(1);
/// The time after the loss within which the rows of the other keyspace must be free, in microseconds.
pub(super) const FREE_WITHIN_US: u64 = 10_000_000;
/// The range of the time of the loss, in microseconds.
const LOST_US: (u64, u64) = (3_000_000, 3_900_000);

/// Like [`super::setup()`], with the loss of the narrow region as the only fault of the nodes.
pub(in crate::sim) fn setup_lost_region(mut profile: Profile, random: &mut Random) -> Setup {
    outages::adapt(&mut profile);
    (
        profile.move_us,
        profile.configure_us,
        profile.adds_keyspaces,
    ) = (0, 0, false);
    (profile.absences, profile.evicts, profile.seals) = (false, false, false);
    let mut setup = super::setup(profile, random);
    let profile = &mut setup.profile;
    // With one replica, each remaining node is in every quorum, so its votes are current.
    (profile.replicas, profile.faults, profile.readers) = (1, Faults::default(), false);
    // The region returns only after the check.
    profile.load_us = LOST_US.1 + FREE_WITHIN_US - HEALS_AFTER_US + 100_000;
    let lost_us = random.between(LOST_US.0, LOST_US.1);
    (setup.outage, setup.interrupts) = (Outage::first_node_down(lost_us), false);
    if let Some(settings) = &mut setup.transactions {
        (settings.narrow_lost_us, settings.keyspaces) = (Some(lost_us), 2);
        // A stalled step could use up much of the time.
        settings.faults.stall = 0;
    }
    setup
}

/// Without a spare voter, each lost message costs a timeout, which doubles. A few losses on one row would use up [`FREE_WITHIN_US`].
pub(super) fn end_message_loss(world: &mut World) {
    world.network.set_weather(Weather {
        loss: 0,
        ..world.profile.weather
    });
}

impl Transactions {
    /// Checks T11. Only the records may still wait for the lost region.
    pub(super) fn check_free_rows(&mut self, world: &World) {
        self.counts.add(Count::LostRegion);
        let ledger = &world.invariants.transactions;
        let mut running = world.nodes.values().filter(|it| it.replica.is_some());
        let intent = running.find_map(|node| {
            stored_intent(world, node, |row, intent| {
                !row.is_internal() && ledger.uses_keyspace(intent.owner.tag.id, NARROW)
            })
        });
        let seconds = FREE_WITHIN_US / 1_000_000;
        let text = |it: String| {
            format!("T11: {seconds} seconds after the loss of the narrow region, {it}")
        };
        self.violations.extend(intent.map(text));
    }
}
