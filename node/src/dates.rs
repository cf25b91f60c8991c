//! Relates the dates that users state or read to the cluster's two times: *cluster time*, which runs steadily and gives all timestamps,
//! and *calendar time*, which the clocks of a majority of regions show.
//!
//! While the two times disagree, either can be the right one. The earlier one is right in both common cases: while the cluster ignores
//! a jump of its clocks, and after clocks that were ahead have been corrected.

use hansa_consistency::clock::{Now, TimeStatus};
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;

use crate::driver::DriverHandle;

/// One reading of both times. All times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub struct Dates {
    now: Now,
    lead_ms: i64,
    is_jump: bool,
}

impl Dates {
    pub(crate) fn of(driver: &DriverHandle) -> Dates {
        Dates::new(driver.now(), driver.time_status())
    }

    /// Ignores a difference that right clocks can have, so that a timestamp normally equals its date.
    fn new(now: Now, time: TimeStatus) -> Dates {
        let differs = time.lead_ms.unsigned_abs() > CLOCK_AHEAD_MAX_MS;
        Dates {
            now,
            lead_ms: if differs { time.lead_ms } else { 0 },
            is_jump: time.jump_adopted_in.is_some(),
        }
    }

    /// How far cluster time is ahead of calendar time. It is negative if cluster time is behind.
    pub(crate) fn lead_ms(self) -> i64 {
        self.lead_ms
    }

    /// The earlier of the two times.
    pub fn earlier_ms(self) -> u64 {
        self.date_of(self.now.wall_ms)
    }

    /// The later of the two times.
    pub fn later_ms(self) -> u64 {
        self.now.wall_ms.saturating_add(self.lag_ms())
    }

    /// The time at which tokens and access keys are checked. It is the earlier time, so that wrong clocks do not lock users out.
    pub(crate) fn for_credentials(self) -> Now {
        Now {
            wall_ms: self.earlier_ms(),
            ..self.now
        }
    }

    /// The date that is as long before [`Self::earlier_ms`] as this timestamp is before cluster time.
    pub fn date_of(self, timestamp_ms: u64) -> u64 {
        timestamp_ms.saturating_sub(self.lead_ms.max(0).unsigned_abs())
    }

    /// The timestamp at which to start a list of everything since `given_ms`. That time is either a date or a timestamp from a reply, so
    /// the result is the earlier of its two meanings.
    ///
    /// The exception is a jump that the cluster ignores: a time that cluster time has reached keeps its meaning from before the jump.
    /// Otherwise a few seconds of wrong clocks would move the start of every reader back by the whole jump.
    pub(crate) fn start_of(self, given_ms: u64) -> u64 {
        if self.is_jump && given_ms <= self.now.wall_ms + CLOCK_AHEAD_MAX_MS {
            return given_ms;
        }
        given_ms.saturating_sub(self.lag_ms())
    }

    fn lag_ms(self) -> u64 {
        self.lead_ms.min(0).unsigned_abs()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOW: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;

    /// The reading at cluster time [`NOW`].
    fn dates(calendar_ms: u64, is_jump: bool) -> Dates {
        let now = Now {
            monotonic: Duration::ZERO,
            wall_ms: NOW,
        };
        let time = TimeStatus {
            lead_ms: NOW as i64 - calendar_ms as i64,
            jump_adopted_in: is_jump.then_some(Duration::from_secs(3600)),
            ..TimeStatus::default()
        };
        Dates::new(now, time)
    }

    #[test]
    fn dates_equal_timestamps_while_clocks_are_right() {
        for calendar_ms in [NOW - 500, NOW, NOW + 500] {
            let it = dates(calendar_ms, false);
            assert_eq!([it.earlier_ms(), it.later_ms()], [NOW; 2]);
            assert_eq!([it.date_of(NOW - 7), it.start_of(NOW - 7)], [NOW - 7; 2]);
        }
    }

    #[test]
    fn dates_follow_the_calendar_in_a_cluster_that_is_in_the_future() {
        let it = dates(NOW - DAY, false);
        assert_eq!([it.earlier_ms(), it.later_ms()], [NOW - DAY, NOW]);
        assert_eq!(it.for_credentials().wall_ms, NOW - DAY);
        assert_eq!(it.date_of(NOW - 7), NOW - DAY - 7);
        // Both can be timestamps, so a later start could skip changes.
        for given_ms in [NOW - 7, NOW - DAY - 7] {
            assert_eq!(it.start_of(given_ms), given_ms);
        }
    }

    #[test]
    fn dates_keep_their_meaning_during_an_ignored_jump() {
        let it = dates(NOW + DAY, true);
        assert_eq!([it.earlier_ms(), it.later_ms()], [NOW, NOW + DAY]);
        assert_eq!(it.for_credentials().wall_ms, NOW);
        assert_eq!([it.date_of(NOW - 7), it.start_of(NOW - 7)], [NOW - 7; 2]);
        assert_eq!(it.start_of(NOW + DAY - 600_000), NOW - 600_000);
    }

    #[test]
    fn dates_start_a_list_earlier_while_cluster_time_catches_up() {
        let it = dates(NOW + 30_000, false);
        assert_eq!(it.start_of(NOW + 30_000), NOW);
        assert_eq!(it.start_of(NOW - 10_000), NOW - 40_000);
    }
}
