//! Runs clients that repeat a transaction, and counts their commits and failures.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use futures_util::future::try_join_all;
use hansa_client::{Applied, Client, Error};
use serde::Serialize;
use tokio::time::sleep;

use crate::bench::turns::Cluster;

/// The smallest share of the commits that a region may get, in percent.
pub(super) const SHARE_MIN: f64 = 20.0;
/// A client's pause after a failure. Without it, immediate rejections would keep the load generator busy.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(10);

/// The outcomes of some transactions.
#[derive(Debug, Default, Serialize)]
pub(super) struct Outcomes {
    pub(super) commits: u64,
    /// The commits that ended after the load. They do not count for rates and shares, because other clients may have stopped.
    late_commits: u64,
    /// The failures that may have committed.
    pub(super) unknown: u64,
    /// All failures, by reason.
    failures: BTreeMap<String, u64>,
}

impl Outcomes {
    /// Counts a result. Returns its error if that is not an error of the SDK.
    pub(super) fn record(&mut self, result: Result<()>, is_late: bool) -> Result<()> {
        match result {
            Ok(()) if is_late => self.late_commits += 1,
            Ok(()) => self.commits += 1,
            Err(error) => {
                let error: Error = error.downcast()?;
                self.unknown += u64::from(error.applied() == Applied::Maybe);
                *self.failures.entry(error.reason().to_owned()).or_default() += 1;
            }
        }
        Ok(())
    }

    fn sum<'a>(all: impl IntoIterator<Item = &'a Outcomes>) -> Outcomes {
        let mut sum = Outcomes::default();
        for it in all {
            sum.commits += it.commits;
            sum.late_commits += it.late_commits;
            sum.unknown += it.unknown;
            for (reason, count) in &it.failures {
                *sum.failures.entry(reason.clone()).or_default() += count;
            }
        }
        sum
    }

    pub(super) fn successes(&self) -> u64 {
        self.commits + self.late_commits
    }

    pub(super) fn success_percent(&self) -> f64 {
        let failures: u64 = self.failures.values().sum();
        percent(self.successes(), self.successes() + failures)
    }

    /// Whether this number of transactions can have been applied.
    pub(super) fn can_have_applied(&self, count: u64) -> bool {
        (self.successes()..=self.successes() + self.unknown).contains(&count)
    }

    /// The number of failures for each reason, each after a comma.
    pub(super) fn failures_text(&self) -> String {
        let failures = self.failures.iter();
        let texts = failures.map(|(reason, count)| format!(", {count} {reason}"));
        texts.collect()
    }
}

/// The outcomes of one region's clients.
#[derive(Debug, Serialize)]
struct RegionOutcomes {
    region: String,
    #[serde(flatten)]
    outcomes: Outcomes,
}

/// The outcomes in each region.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(super) struct Regions(Vec<RegionOutcomes>);

impl Regions {
    pub(super) fn total(&self) -> Outcomes {
        Outcomes::sum(self.0.iter().map(|it| &it.outcomes))
    }

    /// A region's share of the commits, in percent.
    fn share(&self, region: &RegionOutcomes) -> f64 {
        percent(region.outcomes.commits, self.total().commits)
    }

    pub(super) fn smallest_share(&self) -> Option<f64> {
        self.0.iter().map(|it| self.share(it)).reduce(f64::min)
    }

    /// A line for each region.
    pub(super) fn text(&self, label: &str, seconds: f64) -> String {
        let line = |it: &RegionOutcomes| {
            format!(
                "{:<13} {label}: {} commits in {seconds} s ({:.0}%){}\n",
                it.region,
                it.outcomes.commits,
                self.share(it),
                it.outcomes.failures_text()
            )
        };
        self.0.iter().map(line).collect()
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}

/// Runs `per_region` clients in each region of a cluster with one node per region. Each client repeats `transaction` while `is_running`.
pub(super) async fn run_clients(
    cluster: &Cluster,
    per_region: usize,
    is_running: impl Fn() -> bool,
    transaction: impl AsyncFn(&Client) -> Result<()>,
) -> Result<Regions> {
    let mut clients = Vec::new();
    for client in &cluster.clients {
        for _ in 0..per_region {
            clients.push(run_client(client, &is_running, &transaction));
        }
    }
    let outcomes = try_join_all(clients).await?;
    let spec = cluster.target.cluster().spec();
    let regions = outcomes.chunks(per_region).enumerate();
    let regions = regions.map(|(region, clients)| RegionOutcomes {
        region: spec.region_name(region),
        outcomes: Outcomes::sum(clients),
    });
    Ok(Regions(regions.collect()))
}

async fn run_client(
    client: &Client,
    is_running: &impl Fn() -> bool,
    transaction: &impl AsyncFn(&Client) -> Result<()>,
) -> Result<Outcomes> {
    let mut outcomes = Outcomes::default();
    while is_running() {
        let result = transaction(client).await;
        let has_failed = result.is_err();
        outcomes.record(result, !is_running())?;
        if has_failed {
            sleep(FAILURE_PAUSE).await;
        }
    }
    Ok(outcomes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn regions() -> Regions {
        let region = |region: &str, commits| RegionOutcomes {
            region: region.to_owned(),
            outcomes: Outcomes {
                commits,
                late_commits: 1,
                unknown: 1,
                failures: BTreeMap::from([("UNKNOWN_OUTCOME".to_owned(), 1)]),
            },
        };
        Regions(vec![region("us", 3), region("eu", 1)])
    }

    #[test]
    fn outcomes_count_late_commits_as_successes_but_not_for_shares() {
        let total = regions().total();
        assert_eq!(total.success_percent(), 75.0);
        assert_eq!(regions().smallest_share(), Some(25.0));
        let possible = [5, 6, 8, 9].map(|count| total.can_have_applied(count));
        assert_eq!(possible, [false, true, true, false]);
    }

    #[test]
    fn outcomes_have_flat_json_fields() {
        let first = json!({"region": "us", "commits": 3, "late_commits": 1, "unknown": 1, "failures": {"UNKNOWN_OUTCOME": 1}});
        assert_eq!(json!(regions())[0], first);
    }
}
