//! Detects that a saved cursor is about to leave the cluster's change history.
//!
//! A sink that has read past its saved cursor cannot restart once the nodes have discarded the changes after that
//! cursor. The length of the history depends on the write rate, so no fixed interval is safe.
//!
//! All times are cluster times, which can differ from this machine's clock by any amount.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use hansa_client::{ChangeKind, ChangePage, Client, Error, Start};
use hansa_consistency::changes::Cursor;

use super::Source;
use crate::clock::milliseconds;

/// The time between two probes, and the time limit of each call. Nodes always keep this much history.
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
                let probe = async {
                    let age_ms = milliseconds(cluster_time(client, source).await?) - saved_ms;
                    let start = Duration::from_millis((saved_ms - age_ms).max(0) as u64);
                    first_page(client, source, Start::Time(UNIX_EPOCH + start)).await
                };
                matches!(probe.await, Some(Err(error)) if is_cursor_too_old(&error))
            }
        };
        self.probed_at = Instant::now();
        is_running_out
    }
}

/// Returns `None` if the cluster does not respond in time.
async fn first_page(
    client: &Client,
    source: &Source,
    start: Start,
) -> Option<Result<ChangePage, Error>> {
    let mut changes = source.changes_of_keys(client).keys_only().from(start);
    let page = tokio::time::timeout(PROBE_INTERVAL, changes.next()).await;
    page.ok().flatten()
}

/// The cluster's present time, or `None` if it does not respond. Unlike a node's status, this needs no further permission.
pub(crate) async fn cluster_time(client: &Client, source: &Source) -> Option<SystemTime> {
    newest_time(&first_page(client, source, Start::Now).await?.ok()?)
}

/// The newest time in a page's cursor.
fn newest_time(page: &ChangePage) -> Option<SystemTime> {
    let cursor = BASE64.decode(page.cursor.to_string()).ok()?;
    Some(UNIX_EPOCH + Duration::from_millis(Cursor::time_of(&cursor)?.ms()))
}

/// Whether a stream at level `stable` is at most [`STABLE_LAG`] behind after this page. Such pages report no staleness.
pub(crate) fn is_caught_up(page: &ChangePage) -> bool {
    !page.more && page.waits_for.is_empty()
}

/// Estimates the Unix time of the cursor of a page that has just arrived. `previous` is the time of the cursor before it.
pub(crate) fn cursor_time_ms(page: &ChangePage, previous: Option<i64>) -> Option<i64> {
    let recent = newest_time(page).map(|it| it - STABLE_LAG);
    let time = match page.changes.last() {
        _ if is_caught_up(page) => recent,
        Some(change) if change.kind != ChangeKind::Row => Some(change.written_at),
        // The cursor keeps up with the stream during the initial scan, however old the rows are.
        Some(_) if page.waits_for.is_empty() => recent,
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
