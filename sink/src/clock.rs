//! Converts wall-clock times.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last millisecond of the year 9999, which is the latest time that RFC 3339 can express.
const LATEST_MS: u64 = 253_402_300_799_999;

/// Returns the milliseconds since 1970, or 0 for an earlier time.
pub(crate) fn milliseconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |it| it.as_millis() as i64)
}

/// Formats a Unix time in milliseconds as RFC 3339, in UTC.
pub(crate) fn format_time(ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(ms.min(LATEST_MS));
    humantime::format_rfc3339_millis(time).to_string()
}
