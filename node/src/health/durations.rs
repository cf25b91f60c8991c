//! Formats durations for operators, from fractions of a second to centuries.

use std::time::Duration;

const MINUTE: f64 = 60.0;
const HOUR: f64 = 60.0 * MINUTE;
const DAY: f64 = 24.0 * HOUR;
const YEAR: f64 = 365.25 * DAY;

/// Formats a duration approximately, in the largest unit of which it has at least two.
pub fn readable_duration(duration: Duration) -> String {
    match duration.as_secs_f64() {
        seconds if seconds < 10.0 => format!("{seconds:.1} seconds"),
        seconds if seconds < 2.0 * MINUTE => format!("{seconds:.0} seconds"),
        seconds if seconds < 2.0 * HOUR => format!("{:.0} minutes", seconds / MINUTE),
        seconds if seconds < 2.0 * DAY => format!("{:.0} hours", seconds / HOUR),
        seconds if seconds < 2.0 * YEAR => format!("{:.0} days", seconds / DAY),
        seconds => format!("{:.0} years", seconds / YEAR),
    }
}

/// Formats the size of a difference in milliseconds, without its sign.
pub fn readable_difference(ms: i64) -> String {
    readable_duration(Duration::from_millis(ms.unsigned_abs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_to_a_readable_unit() {
        for (ms, expected) in [
            (600, "0.6 seconds"),
            (-61_200, "61 seconds"),
            (3_599_990, "60 minutes"),
            (86_399_990, "24 hours"),
            (365 * 86_400_000, "365 days"),
            (36_500 * 86_400_000, "100 years"),
        ] {
            assert_eq!(readable_difference(ms), expected);
        }
    }
}
