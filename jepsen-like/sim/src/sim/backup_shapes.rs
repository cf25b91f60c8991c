//! The profiles in which backups meet collected tombstones and lost log entries, and in which an evicted region has lost no write.

use std::time::Duration;

use hansa_consistency::replica::Retention;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Mix, Recipe, Workload};

use super::profile::{Faults, Profile};
use super::session_shapes;

/// Rows stay deleted until their tombstones are collected, and are then written again. Each key therefore gets few operations per second.
pub(super) fn collections(mut profile: Profile, random: &mut Random) -> Profile {
    // With the longer retention, the replay must also be right about writes that are concurrent with a delete.
    let deleted = Duration::from_millis(if random.chance(500) { 1 } else { 600 });
    profile.retention = Retention {
        deleted,
        ..Retention::default()
    };
    profile.recipe = Recipe {
        counters: 0,
        // With this many keys, a tombstone is often collected before its row is written again.
        keys: 48,
        rotate_after: 3000,
        deletes: 14,
        ..Workload::All.recipe()
    };
    profile.mix = Mix {
        eventual: 650,
        session: 50,
    };
    (profile.think_us, profile.load_us) = (150_000, 16_000_000);
    // A collection needs every replica, and a lost disk would end the backup.
    profile.faults = Faults {
        one_way: 1,
        heal: 4,
        crash: 1,
        ..Faults::default()
    };
    (profile.fault_every_us, profile.restart_us) = (1_500_000, 300_000);
    profile.add_readers_with_history(0);
    profile
}

/// A disk loses the log entries of acknowledged strong writes. There are so many keys that no client touches such a row before another
/// node has logged it.
pub(super) fn lost_entries(profile: Profile) -> Profile {
    let mut profile = session_shapes::losses(profile);
    (profile.weather.loss, profile.processes, profile.migrates) = (300, 15, false);
    profile.recipe = Recipe {
        keys: 200,
        rotate_after: 4000,
        acked: 0,
        ..Workload::Register.recipe()
    };
    profile.mix = Mix {
        eventual: 100,
        session: 50,
    };
    profile.faults = Faults {
        wiped: 1,
        ..Faults::default()
    };
    profile.retention = Retention::default();
    profile.add_readers_with_history(0);
    profile
}

/// One client rarely changes its node, so an evicted region often has no late writes.
pub(super) fn idle_regions(mut profile: Profile) -> Profile {
    (profile.replicas, profile.seals, profile.migrates) = (1, false, false);
    (profile.processes, profile.hop, profile.recipe.hop) = (1, 5, None);
    profile
}
