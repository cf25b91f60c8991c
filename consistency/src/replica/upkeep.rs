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

use std::time::Duration;

use crate::limits::{UPKEEP_LOST_MS, UPKEEP_MS};

use super::turn::Turn;
use super::{Replica, Standing, Timer};

impl Replica {
    /// Sets the timer for the next time.
    pub(crate) fn schedule_upkeep(&mut self, turn: &Turn<'_>) {
        let pause = match self.standing {
            Standing::Lost => UPKEEP_LOST_MS,
            Standing::Asking { .. } | Standing::Voting => UPKEEP_MS,
        };
        let at = turn.now.monotonic + Duration::from_millis(pause);
        self.set_timer(at, Timer::Upkeep);
    }

    pub(crate) fn on_upkeep_timer(&mut self, turn: &mut Turn<'_>) {
        self.refill_some(turn);
        self.readmit_some(turn);
        self.settle_some(turn);
        self.drop_some(turn);
        self.look_after_repairs(turn);
        self.look_after_chain(turn);
        self.schedule_upkeep(turn);
    }
}
