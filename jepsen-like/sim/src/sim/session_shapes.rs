//! The profiles in which sessions often observe deletes, or depend on writes that a disk loses.

use std::time::Duration;

use hansa_jepsen_check::workload::{Mix, Recipe, Workload};

use super::profile::{Faults, Profile};

/// Sessions list rows that other clients delete, and move to another region before the delete arrives there.
pub(super) fn absence(mut profile: Profile) -> Profile {
    profile.recipe = Recipe {
        sets: 2,
        whole: 400,
        deletes: 14,
        rotate_after: 120,
        acked: 0,
        ..Workload::Scan.recipe()
    };
    profile.mix = Mix {
        eventual: 250,
        session: 720,
    };
    (profile.replicas, profile.processes, profile.hop) = (1, 9, 700);
    (profile.think_us, profile.load_us) = (15_000, 6_000_000);
    profile.faults = Faults {
        one_way: 2,
        heal: 3,
        crash: 1,
        ..Faults::default()
    };
    profile.restart_us = 300_000;
    profile
}

/// The only replica of a region loses its disk while the network drops many messages. Each shard then ends at a different time,
/// because the other regions have received later writes to some shards but lack earlier writes to other shards.
pub(super) fn losses(mut profile: Profile) -> Profile {
    profile.weather.loss = 450;
    // Clients must keep writing, so few operations wait for another region.
    profile.recipe.acked = 0;
    profile.mix = Mix {
        eventual: 900,
        session: 100,
    };
    (profile.replicas, profile.processes, profile.hop) = (1, 9, 10);
    (profile.think_us, profile.load_us) = (20_000, 5_000_000);
    profile.faults = Faults {
        wiped: 4,
        lost_tail: 1,
        one_way: 1,
        ..Faults::default()
    };
    (profile.fault_every_us, profile.restart_us) = (1_000_000, 300_000);
    // Without a change history, nodes serve no streams that could report the loss.
    profile.retention.history = Duration::from_secs(3600);
    profile
}
