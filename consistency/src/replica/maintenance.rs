//! Housekeeping: what keeps a replica small and whole, and has time. It has a timer of its own, because heartbeats go out fifty times
//! a second while somebody waits for a region that is away.
//!
//! | file | what |
//! | --- | --- |
//! | `conflicts` | the conflict log: register values that lost to writes that had not seen them |
//! | `deleted` | which rows were deleted long enough ago |
//! | `repair` | rows that differ though no entry is missing, and damaged ones |
//! | `tombstones` | tombstone collection: deletes that are forgotten, and stay deleted |

pub(super) mod conflicts;
pub(super) mod deleted;
pub(super) mod repair;
pub(super) mod tombstones;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::key::KeyspaceId;
use crate::limits::{UPKEEP_LOST_MS, UPKEEP_MS};
use crate::port::Reader;

use super::step::Turn;
use super::{Replica, Standing, Timer};

/// How far housekeeping has come.
#[derive(Debug)]
pub(super) struct Maintenance {
    repairs: repair::Repairs,
    /// Deleted rows that are being forgotten.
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

    /// The replicas that a collection under way has asked are not those that count any more.
    pub(super) fn abandon_collection(&mut self) {
        self.collection.abandon();
    }

    /// How many conflicts were found in each keyspace since the start.
    pub(super) fn conflicts_found(&self) -> BTreeMap<KeyspaceId, u64> {
        self.conflicts.found.clone()
    }
}

impl Replica {
    /// Sets the timer for the next time.
    pub(crate) fn schedule_maintenance(&mut self, turn: &Turn<'_>) {
        let pause = match self.membership.standing() {
            Standing::Lost => UPKEEP_LOST_MS,
            Standing::Asking { .. } | Standing::Voting => UPKEEP_MS,
        };
        let at = turn.now.monotonic + Duration::from_millis(pause);
        self.set_timer(at, Timer::Maintenance);
    }
}
