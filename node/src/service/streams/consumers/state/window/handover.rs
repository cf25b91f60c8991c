//! Decides when a member may give a slice to another node. The next holder delivers everything after the saved position again, so the
//! member first waits for its deliveries to end, and for failing changes to be parked.
//!
//! A *surplus* slice exceeds the member's share. It pauses its deliveries, so that a moment comes at which none is out. While a long job
//! runs, a pause would only stall the other keys, so the slice keeps delivering.

use std::time::Duration;

use super::{DeliveryState, Window};

/// A delivery that has been out for this long no longer pauses a surplus slice.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The longest time after a failure or timeout for which a member keeps a slice in order to park changes.
const PARKING_WAIT_MAX: Duration = Duration::from_secs(10);

impl Window {
    /// Whether a delivery is waiting for its acknowledgement, or a dead letter is being written.
    pub(crate) fn is_out(&self) -> bool {
        self.turns.values().any(|it| match it {
            DeliveryState::Out(_) => true,
            DeliveryState::Dead(_) | DeliveryState::Revived => self.read.trouble.is_empty(),
            DeliveryState::Due(_) | DeliveryState::Late(_) => false,
        })
    }

    /// Whether the member may give up the slice.
    pub(crate) fn is_settled(&self, now: Duration) -> bool {
        !self.is_out() && (self.obstacle().is_none() || now >= self.failed_at + PARKING_WAIT_MAX)
    }

    /// The time before which the window delivers nothing.
    pub(super) fn paused_until(&self) -> Duration {
        if !self.is_surplus {
            return Duration::ZERO;
        }
        let turns = self.turns.iter();
        let out = turns.filter(|it| matches!(it.1, DeliveryState::Out(_)));
        let times = out.filter_map(|it| Some(self.open.get(it.0)?.delivered_at));
        times.min().map_or(Duration::MAX, |it| it + PAUSE_MAX)
    }
}
