//! This node's knowledge of the switch to stored format 5, which decides whether client tokens still need their markers of format 4.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::limits::{CLIENT_TOKEN_LASTS, REQUEST_WITHIN};
use crate::lock::lock;

/// How long other nodes can lag behind this node's switch to stored format 5.
const FORMAT_SPREADS_WITHIN: Duration = Duration::from_secs(30);

/// The time from the switch until the last request that has only a marker of format 4 has ended, and its token has expired.
const OLD_MARKERS_LAST: Duration = FORMAT_SPREADS_WITHIN
    .saturating_add(REQUEST_WITHIN)
    .saturating_add(CLIENT_TOKEN_LASTS);

/// The state of the markers of stored format 4.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OldMarkers {
    /// Some node may still write them.
    InUse,
    Expiring,
    Expired,
}

#[derive(Default)]
pub(crate) struct FormatHistory {
    /// The last time at which this node had tables in stored format 4.
    format_4_at: Mutex<Option<Instant>>,
    /// A time that is not before the switch. The time of the switch is not stored, so this one is later after a restart.
    format_5_since: OnceLock<Instant>,
}

impl FormatHistory {
    /// Notes the present format of a node that has tables.
    pub(crate) fn note(&self, has_internal_rows: bool) {
        if has_internal_rows {
            self.format_5_since.get_or_init(Instant::now);
        } else {
            *lock(&self.format_4_at) = Some(Instant::now());
        }
    }

    pub(crate) fn old_markers(&self, has_internal_rows: bool) -> OldMarkers {
        let is_recent = |at: Instant| at.elapsed() < FORMAT_SPREADS_WITHIN;
        match self.format_5_since.get() {
            _ if !has_internal_rows => OldMarkers::InUse,
            Some(since) if since.elapsed() >= OLD_MARKERS_LAST => OldMarkers::Expired,
            _ if lock(&self.format_4_at).is_some_and(is_recent) => OldMarkers::InUse,
            _ => OldMarkers::Expiring,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_markers_are_read_until_the_last_one_has_expired() {
        let history = FormatHistory::default();
        assert_eq!(history.old_markers(false), OldMarkers::InUse);
        history.note(false);
        history.note(true);
        assert_eq!(history.old_markers(true), OldMarkers::InUse);
        advance(FORMAT_SPREADS_WITHIN).await;
        assert_eq!(history.old_markers(true), OldMarkers::Expiring);
        advance(CLIENT_TOKEN_LASTS).await;
        history.note(true);
        assert_eq!(history.old_markers(true), OldMarkers::Expiring);
        advance(REQUEST_WITHIN).await;
        assert_eq!(history.old_markers(true), OldMarkers::Expired);
    }

    #[tokio::test(start_paused = true)]
    async fn restarted_node_assumes_that_the_switch_was_recent() {
        let history = FormatHistory::default();
        advance(OLD_MARKERS_LAST).await;
        assert_eq!(history.old_markers(true), OldMarkers::Expiring);
        history.note(true);
        assert_eq!(history.old_markers(true), OldMarkers::Expiring);
    }
}
