//! Checks the sink's clock and settings against the cluster.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use hansa_client::{Client, Start};

use super::columns::DAY_MS;
use crate::clock::{format_period, format_time, milliseconds};
use crate::connect::ConnectionOptions;
use crate::follow::Source;
use crate::nodes::Nodes;

/// A node rejects a stream whose start is more than this far in its future.
const START_AHEAD_MAX: Duration = Duration::from_secs(60);

/// The largest accepted difference between the clocks of the sink and the cluster.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_secs(300);

/// The default of the node setting `history`.
const HISTORY_MS: u64 = DAY_MS as u64;

/// A reading of this machine's clock that is not ahead of the cluster by more than [`CLOCK_TOLERANCE`].
#[derive(Clone, Copy)]
pub(super) struct ConfirmedTime {
    pub(super) now_ms: i64,
    /// Whether the cluster is ahead by more than the tolerance. That must not pause the maintenance, because the cluster's time stays ahead
    /// for a long time after a wrong clock has been corrected.
    pub(super) is_behind: bool,
}

/// Compares this machine's clock with the cluster's.
///
/// The times of changes cannot confirm the clock, because `keep` must also work while nothing changes.
pub(super) async fn confirmed_time(
    client: &Client,
    source: &Source,
) -> anyhow::Result<ConfirmedTime> {
    let now = SystemTime::now();
    ensure!(
        has_passed(client, source, now - CLOCK_TOLERANCE).await?,
        "this machine's clock shows {}, which is ahead of the cluster's time by more than {}: \
         correct the clock, or run `hansa check` if it is right",
        format_time(milliseconds(now).unsigned_abs()),
        humantime::format_duration(CLOCK_TOLERANCE)
    );
    Ok(ConfirmedTime {
        now_ms: milliseconds(now),
        is_behind: has_passed(client, source, now + CLOCK_TOLERANCE).await?,
    })
}

/// Whether the cluster's agreed time has reached this time. Unlike a node's status, this needs no further permission.
async fn has_passed(client: &Client, source: &Source, time: SystemTime) -> anyhow::Result<bool> {
    let mut changes = source
        .changes_of_keys(client)
        .keys_only()
        .from(Start::Time(time + START_AHEAD_MAX));
    let page = changes.next().await;
    match page.context("the change stream ended unexpectedly")? {
        Ok(_) => Ok(true),
        Err(error) if error.reason() == "CURSOR_TOO_OLD" => Ok(true),
        Err(error) if error.field() == "time_ms" => Ok(false),
        Err(error) => Err(error).context("cannot compare this machine's clock with the cluster's"),
    }
}

/// Logs the ways in which the keyspace's TTL can make the table lose data.
pub(super) async fn warn_about_ttl(
    connection: &ConnectionOptions,
    source: &Source,
    keep: Option<Duration>,
) {
    let nodes = match Nodes::find(connection).await {
        Ok(nodes) => nodes,
        Err(error) => {
            source.health.log(&format!(
                "skipping the check of the keyspace's TTL, which needs the `status` permission: {error:#}"
            ));
            return;
        }
    };
    let Some(keyspace) = nodes.keyspace(&source.keyspace) else {
        return;
    };
    // Nodes report how far their history reaches, but not the setting.
    let mut measured_ms = None;
    if let Some(node) = nodes.responding.first()
        && let Ok(metrics) = node.admin.metrics().await
    {
        measured_ms = reported_history_ms(&metrics);
    }
    let keep_ms = keep.map(|it| it.as_millis() as u64);
    for text in ttl_warnings(keyspace.ttl_ms, keep_ms, measured_ms) {
        source.health.log(&text);
    }
}

fn reported_history_ms(metrics: &str) -> Option<u64> {
    let mut lines = metrics.lines();
    let line = lines.find(|it| it.starts_with("hansa_history_seconds"))?;
    let seconds: f64 = line.rsplit_once(' ')?.1.parse().ok()?;
    Some((seconds * 1000.0) as u64)
}

/// `ttl_ms` is 0 if the keyspace has no TTL. `measured_ms` is the history that a node holds, which may still be growing.
fn ttl_warnings(ttl_ms: u64, keep_ms: Option<u64>, measured_ms: Option<u64>) -> Vec<String> {
    let mut warnings = Vec::new();
    if keep_ms.is_some_and(|it| ttl_ms == 0 || ttl_ms > it) {
        let ttl = match ttl_ms {
            0 => "no TTL".to_owned(),
            _ => format!("a TTL of {}", format_period(ttl_ms)),
        };
        warnings.push(format!(
            "warning: the keyspace has {ttl}, so `keep` also removes the latest value of a key \
             that still exists in the cluster: set a TTL that is not longer than `keep`"
        ));
    }
    if (1..HISTORY_MS.max(measured_ms.unwrap_or(0))).contains(&ttl_ms) {
        let history = match measured_ms {
            Some(ms) => {
                let length = humantime::format_duration(Duration::from_secs(ms / 1000));
                if ms > ttl_ms {
                    format!("is shorter than the change history, which reaches back {length}")
                } else {
                    format!(
                        "may become shorter than the change history, which reaches back {length} \
                         now and grows to the nodes' setting `history`"
                    )
                }
            }
            None => "is shorter than the default change history of 24h".to_owned(),
        };
        warnings.push(format!(
            "warning: the keyspace's TTL of {} {history}. If the sink falls further behind than \
             the TTL, it continues, and the table misses the expired values: raise the TTL, or \
             watch the alert HansaTableMissedValues",
            format_period(ttl_ms)
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_is_compared_with_keep_and_the_history() {
        let day = HISTORY_MS;
        for (ttl_ms, keep_ms, measured_ms, expected) in [
            (0, None, None, None),
            (0, Some(day), None, Some("no TTL")),
            (2 * day, Some(day), None, Some("a TTL of 2d")),
            (day, Some(day), None, None),
            (day - 1, None, None, Some("default change history of 24h")),
            (day, None, Some(3 * day), Some("reaches back 3days.")),
            (day / 2, None, Some(60_000), Some("reaches back 1m now")),
        ] {
            let warnings = ttl_warnings(ttl_ms, keep_ms, measured_ms);
            assert_eq!(warnings.len(), usize::from(expected.is_some()));
            assert!(warnings.concat().contains(expected.unwrap_or_default()));
        }
        let metrics = "# TYPE hansa_history_seconds gauge\nhansa_history_seconds{node=\"n1\"} 90\n";
        assert_eq!(reported_history_ms(metrics), Some(90_000));
    }
}
