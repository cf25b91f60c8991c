//! Reads the system's clocks. The core, the replication state machine, has no clock of its own and gets all of its time from here.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_consistency::clock::Now;
use rustix::time::{ClockId, clock_gettime};

/// Reads the current time: the wall clock, and `CLOCK_BOOTTIME`, which is monotonic and includes suspended time.
///
/// The wall clock is read through the C library, so that tools such as `faketime` can change it for one process.
/// The monotonic clock is read directly from the kernel, so that those tools do not affect it.
pub(crate) fn now() -> Now {
    // A wall clock before 1970 counts as 1970. The node is then far behind every peer, and rejects the peers'
    // clocks as too far ahead.
    let wall = SystemTime::now().duration_since(UNIX_EPOCH);
    let wall = wall.unwrap_or(Duration::ZERO);
    Now {
        monotonic: boottime(),
        wall_ms: u64::try_from(wall.as_millis()).unwrap_or(u64::MAX),
    }
}

pub(super) fn boottime() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    // The conversions cannot fail: the time since boot is not negative, and the nanoseconds are less than one
    // second.
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanoseconds = u32::try_from(time.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanoseconds)
}

#[cfg(test)]
mod tests {
    use super::now;

    #[test]
    fn time_is_monotonic_and_the_wall_clock_is_in_this_century() {
        let first = now();
        let second = now();
        assert!(second.monotonic >= first.monotonic);
        assert!(first.wall_ms > 946_684_800_000);
    }
}
