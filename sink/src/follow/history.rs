//! Detects that a saved cursor is about to leave the cluster's change history.
//!
//! A sink that has read past its saved cursor cannot restart once the nodes have discarded the changes after that
//! cursor. The length of the history depends on the write rate, so no fixed interval is safe.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hansa_client::{ChangeKind, ChangePage, Client, Error, Start};

use super::Source;
use crate::clock::milliseconds;

/// The time between two probes, and the time limit of one. Nodes always keep this much history.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// How far level `stable` can be behind before a page names the replicas that it waits for.
pub(crate) const STABLE_LAG: Duration = Duration::from_secs(3);

/// Checks from time to time how far back the history reaches.
pub(crate) struct HistoryProbe {
    probed_at: Instant,
}

impl Default for HistoryProbe {
    fn default() -> HistoryProbe {
        HistoryProbe {
            probed_at: Instant::now(),
        }
    }
}

impl HistoryProbe {
    /// Returns true if the sink should save a newer cursor, because the history is shorter than twice the age of the
    /// saved cursor, or that age is unknown. Returns false if no probe is due, or if the cluster does not respond.
    pub(crate) async fn is_running_out(
        &mut self,
        client: &Client,
        source: &Source,
        saved_ms: Option<i64>,
    ) -> bool {
        if self.probed_at.elapsed() < PROBE_INTERVAL {
            return false;
        }
        let is_running_out = match saved_ms {
            None => true,
            Some(saved_ms) => {
                let age_ms = milliseconds(SystemTime::now()) - saved_ms;
                let start = Duration::from_millis((saved_ms - age_ms).max(0) as u64);
                let mut changes = client
                    .changes(&source.keyspace)
                    .key_prefix(source.key_prefix.clone())
                    .keys_only()
                    .from(Start::Time(UNIX_EPOCH + start));
                let page = tokio::time::timeout(PROBE_INTERVAL, changes.next()).await;
                matches!(page, Ok(Some(Err(error))) if is_cursor_too_old(&error))
            }
        };
        self.probed_at = Instant::now();
        is_running_out
    }
}

/// Whether a stream at level `stable` is at most [`STABLE_LAG`] behind after this page. Such pages report no staleness.
pub(crate) fn is_caught_up(page: &ChangePage) -> bool {
    !page.more && page.waits_for.is_empty()
}

/// Estimates the Unix time of the cursor of a page that has just arrived. `previous` is the time of the cursor before it.
pub(crate) fn cursor_time_ms(page: &ChangePage, previous: Option<i64>) -> Option<i64> {
    let recent = SystemTime::now() - STABLE_LAG;
    let time = match page.changes.last() {
        _ if is_caught_up(page) => Some(recent),
        Some(change) if change.kind != ChangeKind::Row => Some(change.written_at),
        // The cursor keeps up with the stream during the initial scan, however old the rows are.
        Some(_) if page.waits_for.is_empty() => Some(recent),
        _ => None,
    };
    time.map(milliseconds).max(previous)
}

/// Whether a [`Follower`](super::Follower) failed because its cursor has left the history.
pub(crate) fn is_too_old(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Error>().is_some_and(is_cursor_too_old)
}

fn is_cursor_too_old(error: &Error) -> bool {
    error.reason() == "CURSOR_TOO_OLD"
}
