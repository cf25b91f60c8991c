//! The unit of time in which transactions wait for each other. Only speed and fairness depend on this file.

use std::time::Duration;

use crate::limits::transactions::{UNIT_MS_MAX, UNIT_MS_MIN};

/// The round trip to a quorum, limited to between 250 ms and one second. A link is *slow* if its unit is above that minimum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TimeUnit {
    round_trip: Duration,
}

impl TimeUnit {
    /// The unit of all links that are not slow. Stored timeouts use it, and the node that applies one adds its own extension.
    pub(crate) const MIN: TimeUnit = TimeUnit {
        round_trip: Duration::ZERO,
    };

    pub(crate) fn new(round_trip: Duration) -> TimeUnit {
        TimeUnit {
            round_trip: round_trip.min(Duration::from_millis(UNIT_MS_MAX)),
        }
    }

    /// The unit without its lower limit, for estimates instead of timeouts.
    pub(crate) fn round_trip(self) -> Duration {
        self.round_trip
    }

    pub(crate) const fn is_slow(self) -> bool {
        self.round_trip.as_millis() > UNIT_MS_MIN as u128
    }

    pub(crate) const fn times(self, count: u32) -> Duration {
        match self.is_slow() {
            true => self.round_trip.saturating_mul(count),
            false => Duration::from_millis(UNIT_MS_MIN * count as u64),
        }
    }

    /// The time that a slow link adds to this many units.
    pub(crate) fn extension(self, count: u32) -> Duration {
        self.times(count) - TimeUnit::MIN.times(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_is_extended_only_on_a_slow_link_and_only_up_to_a_limit() {
        let ms = Duration::from_millis;
        let extension = |trip| TimeUnit::new(ms(trip)).extension(8);
        assert_eq!(
            [0, 250, 700, 9000].map(extension),
            [0, 0, 3600, 6000].map(ms)
        );
    }
}
