//! Adds a second Hansa node as a replica, and measures the time until it votes and until it has the change history.
//!
//! The new replica votes when the stage `learning` has ended. Some versions copy the history within that stage, and others after it. The
//! end of the history is therefore taken from the traffic between the nodes, and confirmed by the reach of the replica's history.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hansa_client::admin::ApplyTopologyRequest;
use hansa_client::{Admin, DEADLINE_MAX};
use hansa_jepsen_cluster::cluster::data;
use tokio::time::sleep;

use super::{REPLICA, SHARDS, Server, peak_memory_of, sum_of_samples};
use crate::bench::large::results::Copied;
use crate::bench::large::slow_reads::Reads;

/// The pause between reads of the topology, which is the resolution of the time until the replica votes.
const POLL_STAGE: Duration = Duration::from_millis(20);
/// The pause between reads of the replica's metrics, which is the resolution of the times for the rows and for the history.
const POLL_METRICS: Duration = Duration::from_millis(200);
/// The most that a replica receives between two reads of its metrics when it copies nothing. Heartbeats are far smaller.
const QUIET_BYTES_MAX: f64 = 100_000.0;
/// The copy has ended after this time without traffic. It also lets the replica refresh the reach of its history.
const QUIET_FOR: Duration = Duration::from_secs(3);
/// The same, if a part of the history is missing. The history's size limit may have discarded that part.
const QUIET_FOR_MISSING_HISTORY: Duration = Duration::from_secs(30);

/// A moment of the copy.
#[derive(Clone, Copy)]
struct Milestone {
    at: Instant,
    /// The reads of both nodes since the copy began.
    reads: Reads,
}

/// The metrics of the new replica that show its progress.
#[derive(Debug, PartialEq)]
struct Progress {
    /// The shards whose last page of rows has arrived.
    shards: f64,
    received_bytes: f64,
    /// How far back the change history is complete, rounded down.
    history_seconds: f64,
}

impl Progress {
    fn parse(metrics: &str) -> Result<Progress> {
        let sum = |name: &str, label: &str| {
            let lines = metrics.lines().filter(|it| it.contains(label));
            let samples = lines.filter_map(|it| sum_of_samples(it, name));
            let total = samples.reduce(|total, sample| total + sample);
            total.with_context(|| format!("the new replica has no metric {name}{{{label}}}"))
        };
        Ok(Progress {
            shards: sum("hansa_notes_total", "note=\"snapshot_taken\"")?,
            received_bytes: sum("hansa_peer_bytes_total", "direction=\"received\"")?,
            history_seconds: sum("hansa_history_seconds", "")?,
        })
    }
}

impl Server<'_> {
    /// Copies all shards without a rate limit. `loading_at` is a time during the load, which a complete history reaches.
    pub(in crate::bench::large) async fn copy_to_new_replica(
        &mut self,
        loading_at: Instant,
    ) -> Result<Copied> {
        self.spawn(REPLICA)?;
        self.wait_for_port(REPLICA).await?;
        let admin = Admin::connect_with(&self.url(), None, DEADLINE_MAX).await?;
        let request = ApplyTopologyRequest {
            file: self.topology(REPLICA + 1),
            max_rate: u64::MAX,
            ..ApplyTopologyRequest::default()
        };
        let reads_before = self.reads()?.total()?;
        let began = Instant::now();
        let version = admin.apply_topology(request).await?.configuration_version;
        let (vote, rows_took) = self
            .wait_for_vote(&admin, version, began, reads_before)
            .await?;
        let (end, has_history) = self
            .wait_for_history(vote, reads_before, loading_at)
            .await?;
        Ok(Copied {
            seconds: (end.at - began).as_secs_f64(),
            vote_seconds: (vote.at - began).as_secs_f64(),
            rows_seconds: rows_took.map(|it| it.as_secs_f64()),
            has_history,
            reads: end.reads,
            vote_reads: vote.reads,
            disk_bytes: data::bytes(&self.data(REPLICA)),
            peak_memory_bytes: peak_memory_of(self.id(REPLICA)?)?,
        })
    }

    /// Also returns the time until the last page of rows arrived, unless some shards arrived as log entries.
    async fn wait_for_vote(
        &mut self,
        admin: &Admin,
        version: u64,
        began: Instant,
        reads_before: Reads,
    ) -> Result<(Milestone, Option<Duration>)> {
        let (mut shards, mut rows_took, mut polled) = (0.0, Duration::ZERO, began);
        loop {
            let topology = admin.topology().await?;
            let is_learning = topology.moving.is_some_and(|it| it.stage == "learning");
            let votes = topology.configuration_version >= version && !is_learning;
            let now = self.milestone(reads_before)?;
            if votes || polled.elapsed() >= POLL_METRICS {
                polled = now.at;
                match self.progress().await {
                    Ok(it) if it.shards > shards => {
                        (shards, rows_took) = (it.shards, now.at - began)
                    }
                    Err(error) if votes => return Err(error),
                    // A joining node restarts its listeners when it learns the cluster's configuration.
                    Ok(_) | Err(_) => {}
                }
            }
            if votes {
                return Ok((now, (shards >= f64::from(SHARDS)).then_some(rows_took)));
            }
            self.check_alive()?;
            sleep(POLL_STAGE).await;
        }
    }

    /// Returns the end of the traffic, and whether the replica's history then reaches `loading_at`.
    async fn wait_for_history(
        &self,
        vote: Milestone,
        reads_before: Reads,
        loading_at: Instant,
    ) -> Result<(Milestone, bool)> {
        let (mut end, mut received_bytes) = (vote, self.progress().await?.received_bytes);
        loop {
            sleep(POLL_METRICS).await;
            // The metric is rounded down, and can be slightly out of date.
            let needed_seconds = loading_at.elapsed().as_secs().saturating_sub(1) as f64;
            let progress = self.progress().await?;
            if progress.received_bytes - received_bytes > QUIET_BYTES_MAX {
                end = self.milestone(reads_before)?;
            }
            received_bytes = progress.received_bytes;
            let has_history = progress.history_seconds >= needed_seconds;
            let quiet_for = match has_history {
                true => QUIET_FOR,
                false => QUIET_FOR_MISSING_HISTORY,
            };
            if end.at.elapsed() >= quiet_for {
                return Ok((end, has_history));
            }
        }
    }

    fn milestone(&self, reads_before: Reads) -> Result<Milestone> {
        Ok(Milestone {
            at: Instant::now(),
            reads: self.reads()?.since(reads_before)?,
        })
    }

    async fn progress(&self) -> Result<Progress> {
        Progress::parse(&self.metrics(REPLICA).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_only_its_labels_and_needs_every_metric() {
        let metrics = [
            "hansa_notes_total{note=\"snapshot_begun\"} 9",
            "hansa_notes_total{note=\"snapshot_taken\"} 4",
            "hansa_peer_messages_total{direction=\"received\"} 7",
            "hansa_peer_bytes_total{direction=\"sent\"} 50",
            "hansa_peer_bytes_total{direction=\"received\"} 800",
            "hansa_history_seconds 30",
        ];
        let expected = Progress {
            shards: 4.0,
            received_bytes: 800.0,
            history_seconds: 30.0,
        };
        assert_eq!(Progress::parse(&metrics.join("\n")).unwrap(), expected);
        let error = Progress::parse(&metrics[..5].join("\n")).unwrap_err();
        assert!(error.to_string().contains("hansa_history_seconds"));
    }
}
