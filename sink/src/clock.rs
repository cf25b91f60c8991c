//! Converts wall-clock times.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999, which is the latest time that RFC 3339 can express.
pub(crate) const LATEST_MS: u64 = 253_402_300_799_999;

/// Returns the milliseconds since 1970, or 0 for an earlier time.
pub(crate) fn milliseconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |it| it.as_millis() as i64)
}

/// This machine's time, in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    milliseconds(SystemTime::now()) as u64
}

/// Formats a duration in the largest unit that divides it, such as `90d`.
pub(crate) fn format_period(ms: u64) -> String {
    let units = [
        (86_400_000, "d"),
        (3_600_000, "h"),
        (60_000, "m"),
        (1000, "s"),
    ];
    let unit = units.into_iter().find(|it| ms.is_multiple_of(it.0));
    let (length, name) = unit.unwrap_or((1, "ms"));
    format!("{}{name}", ms / length)
}

/// Formats a Unix time in milliseconds as RFC 3339, in UTC.
pub(crate) fn format_time(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(LATEST_MS));
    humantime::format_rfc3339_millis(time).to_string()
}
