//! Background maintenance: tombstone collection, repair and the conflict log.
//!
//! - A deleted row remains as a *tombstone*, so that an older write that arrives late cannot restore it. *Tombstone
//!   collection* removes the tombstone once all replicas agree that no older write can arrive.
//! - *Repair* compares the rows of two replicas. It finds rows that a disk has lost or damaged, which anti-entropy
//!   cannot detect because no log entry is missing.
//! - The *conflict log* keeps register values that were overwritten by a concurrent write.
//!
//! Neither collection nor repair may bring back a deleted row. Both can be interrupted at any point and repeated. They scan rows in small
//! batches, because client requests wait while a batch is processed.
//!
//! Maintenance has its own timer, which normally fires once per second. It does not share the heartbeat timer, which
//! fires 50 times per second while a request is waiting for an unreachable region.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `tombstones.rs` | The protocol of tombstone collection |
//! | `deleted.rs` | The search for tombstones that are old enough to collect |
//! | `empty_slots.rs` | The search for acceptor state of absent rows |
//! | `missing_votes.rs` | Collecting internal rows that not every voter has accepted |
//! | `repair.rs` | Comparing and repairing rows |
//! | `conflicts.rs` | The conflict log |

pub(super) mod conflicts;
pub(super) mod deleted;
mod empty_slots;
mod missing_votes;
mod regional_votes;
pub(super) mod repair;
pub(super) mod tombstones;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::key::KeyspaceId;
use crate::limits::{UPKEEP_LOST_MS, UPKEEP_MS};
use crate::port::Reader;

use super::step::Step;
use super::{Replica, Standing, Timer};

/// The state of background maintenance.
#[derive(Debug)]
pub(super) struct Maintenance {
    repairs: repair::Repairs,
    /// The state of tombstone collection.
    collection: tombstones::Collection,
    conflicts: conflicts::ConflictLog,
}

impl Maintenance {
    pub(super) fn open(reader: &dyn Reader) -> Maintenance {
        Maintenance {
            repairs: repair::Repairs::default(),
            collection: tombstones::Collection::default(),
            conflicts: conflicts::ConflictLog::load(reader),
        }
    }

    /// Abandons the tombstone collection in progress, because the replicas that it queried have changed.
    pub(super) fn abandon_collection(&mut self) {
        self.collection.abandon();
    }

    /// The number of conflicts found in each keyspace since startup.
    pub(super) fn conflicts_found(&self) -> BTreeMap<KeyspaceId, u64> {
        self.conflicts.found.clone()
    }
}

impl Replica {
    /// Sets the timer for the next round of maintenance.
    pub(crate) fn schedule_maintenance(&mut self, step: &Step<'_>) {
        let pause = match self.membership.standing() {
            Standing::Lost => UPKEEP_LOST_MS,
            Standing::Asking { .. } | Standing::Voting => UPKEEP_MS,
        };
        let at = step.now.monotonic + Duration::from_millis(pause);
        self.set_timer(at, Timer::Maintenance);
    }
}
