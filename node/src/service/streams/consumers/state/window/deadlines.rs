//! The deadlines of deliveries. A delivery that misses its deadline is *late*. Its change is due again at once, but the worker can still
//! acknowledge or extend the delivery until another pull has received the change.
//!
//! A worker that crashes or stalls misses the deadlines of all changes that it holds, and the node cannot tell which change was the cause.
//! So the first two timeouts of a change do not use up a try. One timeout usually means that a worker was killed, so the change returns in
//! an ordinary batch. After the second, it is delivered *alone*, as the only change of its pull, and every timeout counts.

use std::time::Duration;

use super::{DeliveryState, Follower, Handle, OpenChange, Window};
use crate::limits::CONSUMER_LATE_MAX;

/// The number of timeouts after which a change is delivered alone.
const FREE_TIMEOUTS: u32 = 2;

impl OpenChange {
    pub(super) fn is_alone(&self) -> bool {
        self.timeouts >= FREE_TIMEOUTS
    }

    /// The attempts that count as tries, including one that is still out.
    pub(super) fn tries(&self) -> u32 {
        self.attempt
            .saturating_sub(self.timeouts.min(FREE_TIMEOUTS))
    }
}

impl Window {
    /// Marks the deliveries that were not acknowledged in time. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Duration) -> bool {
        let late = self.turns.iter();
        let late = late.filter(|it| matches!(it.1, DeliveryState::Out(until) if *until <= now));
        let late: Vec<u64> = late.map(|it| *it.0).collect();
        for number in &late {
            if let Some(open) = self.open.get_mut(number) {
                open.timeouts = open.timeouts.saturating_add(1);
            }
            self.failed_at = now;
            if self.is_out_of_tries(*number) {
                self.fail(*number, now, "the change was not acknowledged in time");
            } else {
                self.turns.insert(*number, DeliveryState::Late(now));
            }
        }
        self.read.late += late.len() as u64;
        !late.is_empty()
    }

    /// Recalls the followers of a late change. Their attempt counts as timed out, so that they do not form the same batch again.
    pub(super) fn time_out_followers(&mut self, number: u64) {
        for later in self.delivered_after(number) {
            if let Some(open) = self.open.get_mut(&later) {
                open.follower = Some(Follower::Recalled);
                open.timeouts = open.timeouts.saturating_add(1);
            }
        }
    }

    /// Whether a worker may still acknowledge a late delivery.
    pub(crate) fn expects_late_answer(&self, now: Duration) -> bool {
        let mut turns = self.turns.values();
        turns.any(|it| matches!(it, DeliveryState::Late(at) if now < *at + CONSUMER_LATE_MAX))
    }

    /// Sets a new deadline for a delivery. Its followers wait for it, so they get at least as long. Returns `false` if the delivery has
    /// been acknowledged, released or superseded.
    pub(crate) fn extend(&mut self, handle: Handle, until: Duration) -> bool {
        let open = self.open.get_mut(&handle.number);
        let Some(open) = open.filter(|it| it.delivery == handle.delivery) else {
            return false;
        };
        match (self.turns.get_mut(&handle.number), &mut open.follower) {
            (Some(DeliveryState::Out(deadline)), _) | (None, Some(Follower::Out(deadline))) => {
                *deadline = until;
            }
            (Some(turn @ DeliveryState::Late(_)), _) => {
                // The attempt continues, and must not count twice if it times out again.
                open.timeouts = open.timeouts.saturating_sub(1);
                *turn = DeliveryState::Out(until);
            }
            _ => return false,
        }
        for later in self.delivered_after(handle.number) {
            let follower = self
                .open
                .get_mut(&later)
                .and_then(|it| it.follower.as_mut());
            if let Some(Follower::Out(deadline)) = follower {
                *deadline = until.max(*deadline);
            }
        }
        true
    }
}
