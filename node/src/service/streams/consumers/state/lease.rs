//! The length of a member's lease. Other members take over the slices of a failed member when its lease ends, so a lease should be short.
//! It must still outlast the next renewal, so it grows with the pause between two saves and with the time that recent saves have taken.

use std::time::Duration;

use crate::limits::{CONSUMER_LEASE, CONSUMER_RENEWED_EVERY, CONSUMER_SAVED_EVERY};

/// The age of its lease from which a member without acknowledgments renews it.
pub(crate) const IDLE_RENEWAL_AFTER: Duration = Duration::from_millis(1500);

/// The part of a lease that covers a sudden delay, such as a strong operation that waits for a failed node.
const SLACK: Duration = Duration::from_secs(6);

/// The longest pause between two saves of a member. All members write the same register. This pause keeps the total near one write per
/// second, and makes collisions rare.
pub(crate) fn pause_between_saves(members: usize) -> Duration {
    (CONSUMER_SAVED_EVERY * members.max(1) as u32).min(CONSUMER_RENEWED_EVERY)
}

/// The duration of a member's slowest recent save.
#[derive(Clone, Copy, Default)]
pub(crate) struct SaveTime(Duration);

impl SaveTime {
    /// Adds a save, whether or not it has succeeded. The weight of a slow save halves within 14 further saves.
    pub(crate) fn record(&mut self, took: Duration) {
        self.0 = took.max(self.0 - self.0 / 20);
    }

    /// The length of the next lease. `elapsed` is the time that the current save has taken so far.
    pub(crate) fn lease(self, members: usize, elapsed: Duration) -> Duration {
        (pause_between_saves(members) + SLACK + 2 * self.0.max(elapsed)).min(CONSUMER_LEASE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn lease_is_short_while_saves_are_fast_and_grows_after_a_slow_save() {
        let mut time = SaveTime::default();
        let leases = [1, 3, 32].map(|it| time.lease(it, Duration::ZERO).as_secs());
        assert_eq!(leases, [7, 9, 11]);
        assert_eq!(time.lease(1, SECOND), 9 * SECOND);
        time.record(5 * SECOND);
        time.record(Duration::ZERO);
        assert_eq!(time.lease(1, Duration::ZERO), CONSUMER_LEASE);
        for _ in 0..60 {
            time.record(Duration::ZERO);
        }
        assert!(time.lease(1, Duration::ZERO) < 8 * SECOND);
    }

    #[test]
    fn lease_outlasts_the_next_renewal_even_if_that_takes_three_seconds_longer() {
        for members in 1..=32 {
            for took in [0, 300, 1500, 2500].map(Duration::from_millis) {
                let mut time = SaveTime::default();
                time.record(took);
                // A lease begins before the write of its save, and the member stops delivering shortly before the end.
                let pause = pause_between_saves(members).max(2 * SECOND);
                let needed = took + pause + took + 3 * SECOND + CONSUMER_SAVED_EVERY;
                assert!(time.lease(members, Duration::ZERO) >= needed);
            }
        }
    }
}
