//! Logs the beginning and the end of a jump of the clocks.

use hansa_consistency::clock::TimeStatus;
use hansa_consistency::limits::CLOCK_JUMP_MS;

use crate::health::{readable_difference, readable_duration};

/// Logs the change between two consecutive statuses. `stepped_ms` is how far cluster time has moved against the monotonic clock.
pub(super) fn log_change(before: &TimeStatus, after: &TimeStatus, stepped_ms: i64) {
    match (before.jump_adopted_in, after.jump_adopted_in) {
        (None, Some(wait)) => tracing::warn!(
            by = %readable_difference(after.lead_ms),
            adopted_in = %readable_duration(wait),
            "the clocks have jumped ahead, and cluster time does not follow yet; set them back if they are wrong, or else run `hansa \
             admin confirm-time`"
        ),
        // Adopting a jump is a step of about a minute or more, and slewing never comes close to half of that.
        (Some(_), None) if stepped_ms > (CLOCK_JUMP_MS / 2) as i64 => tracing::info!(
            by = %readable_difference(stepped_ms),
            "cluster time has adopted the jump of the clocks"
        ),
        (Some(_), None) => tracing::info!("the jump of the clocks has ended, and was not adopted"),
        (None, None) | (Some(_), Some(_)) => {}
    }
}
