//! The profiles in which sessions mix all kinds of write, often observe deletes, or depend on writes that a disk loses.

use std::time::Duration;

use hansa_jepsen_check::workload::{Mix, Recipe, Workload};

use super::profile::{Faults, Profile};

/// Each session uses every value type, conditional writes and atomic writes.
pub(super) fn mixed(mut profile: Profile) -> Profile {
    profile.recipe = Recipe {
        registers: 5,
        counters: 2,
        sets: 2,
        quotas: 2,
        siblings: 2,
        maps: 2,
        bundles: 2,
        distincts: 1,
        together: 3,
        deletes: 12,
        rotate_after: 180,
        ..Workload::All.recipe()
    };
    profile
}

/// Sessions list rows that other clients delete, and move to another region before the delete arrives there.
///
/// That window lasts only tens of milliseconds, so all clients use one key at a time. Most seeds use registers, and the others sets.
pub(super) fn absence(mut profile: Profile, seed: u64) -> Profile {
    let one_key = Recipe {
        keys: 1,
        batches: 0,
        acked: 0,
        ..Workload::Scan.recipe()
    };
    profile.recipe = match seed.is_multiple_of(4) {
        // A history proves that an element has returned only while the element has few adds, so sets are replaced sooner.
        true => Recipe {
            registers: 0,
            whole: 600,
            rotate_after: 40,
            ..one_key
        },
        false => Recipe {
            sets: 0,
            scans: 500,
            deletes: 16,
            ..one_key
        },
    };
    profile.mix = Mix {
        eventual: 300,
        session: 690,
    };
    (profile.replicas, profile.processes, profile.hop) = (1, 12, 700);
    (profile.think_us, profile.load_us) = (10_000, 5_000_000);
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
