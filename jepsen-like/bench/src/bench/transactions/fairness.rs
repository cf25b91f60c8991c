//! Each region's share of the commits while all regions increment the same two keys.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::{Applied, Client, Error, Transaction};
use hansa_jepsen_check::workload::REGISTERS;
use serde::Serialize;

use crate::bench::bars::Bar;
use crate::bench::peer::{DEADLINE, Setup};
use crate::bench::turns::{Cluster, stop};

/// The smallest share of the commits that a region may get, in percent.
const SHARE_MIN: f64 = 20.0;

/// The way in which the clients increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Method {
    Add,
    Function,
}

impl Method {
    fn label(self) -> &'static str {
        match self {
            Method::Add => "transact with add",
            Method::Function => "transaction(function)",
        }
    }

    fn keys(self) -> [&'static str; 2] {
        match self {
            Method::Add => ["add/a", "add/b"],
            Method::Function => ["function/a", "function/b"],
        }
    }

    async fn increment(self, client: &Client) -> Result<()> {
        let [one, other] = self.keys();
        if self == Method::Add {
            let call = client
                .transact()
                .add(REGISTERS, one, 1)
                .add(REGISTERS, other, 1);
            call.deadline(DEADLINE).await?;
            return Ok(());
        }
        let function = |tx: Transaction| async move {
            for key in [one, other] {
                let before = number(tx.get(REGISTERS, key).await?.as_ref())?;
                tx.put(REGISTERS, key, (before + 1).to_string());
            }
            Ok(())
        };
        client.transaction(function).deadline(DEADLINE).await
    }
}

/// The outcomes of one region's client.
#[derive(Debug, Default, Serialize)]
struct Outcomes {
    region: String,
    commits: u64,
    /// The commit that ended after the load. It does not count, because the other clients may have stopped.
    late_commits: u64,
    /// The failures that may have committed.
    unknown: u64,
    /// All failures, by reason.
    failures: BTreeMap<String, u64>,
}

/// The result of one method.
#[derive(Debug, Serialize)]
pub(super) struct Contest {
    method: Method,
    seconds: f64,
    regions: Vec<Outcomes>,
}

impl Contest {
    fn share(&self, region: &Outcomes) -> f64 {
        let all: u64 = self.regions.iter().map(|it| it.commits).sum();
        100.0 * region.commits as f64 / all.max(1) as f64
    }

    pub(super) fn text(&self) -> String {
        let line = |it: &Outcomes| {
            let failures = it
                .failures
                .iter()
                .map(|(reason, count)| format!(", {count} {reason}"));
            format!(
                "{:<13} {}: {} commits in {} s ({:.0}%){}\n",
                it.region,
                self.method.label(),
                it.commits,
                self.seconds,
                self.share(it),
                failures.collect::<String>()
            )
        };
        self.regions.iter().map(line).collect()
    }

    /// Functions have no target.
    pub(super) fn bar(&self) -> Option<Bar> {
        let smallest = self
            .regions
            .iter()
            .map(|it| self.share(it))
            .reduce(f64::min);
        let name = "smallest share of the commits on the same keys";
        (self.method == Method::Add).then(|| Bar::at_least(name, SHARE_MIN, "%", smallest))
    }
}

pub(super) async fn measure(setup: &Setup, time: Duration) -> Result<Vec<Contest>> {
    let cluster = Cluster::start(setup.spec(), None).await?;
    let mut contests = Vec::new();
    for method in [Method::Add, Method::Function] {
        let until = Instant::now() + time;
        let clients = cluster.clients.iter().enumerate();
        let clients = clients.map(|(region, client)| {
            compete(client, setup.spec().region_name(region), method, until)
        });
        let regions = try_join_all(clients).await?;
        check_values(&cluster.clients[0], method, &regions).await?;
        contests.push(Contest {
            method,
            seconds: time.as_secs_f64(),
            regions,
        });
    }
    stop(vec![cluster]).await?;
    Ok(contests)
}

async fn compete(
    client: &Client,
    region: String,
    method: Method,
    until: Instant,
) -> Result<Outcomes> {
    let mut outcomes = Outcomes {
        region,
        ..Outcomes::default()
    };
    while Instant::now() < until {
        match method.increment(client).await {
            Ok(()) if Instant::now() < until => outcomes.commits += 1,
            Ok(()) => outcomes.late_commits += 1,
            Err(error) => {
                let error: Error = error.downcast()?;
                outcomes.unknown += u64::from(error.applied() == Applied::Maybe);
                *outcomes
                    .failures
                    .entry(error.reason().to_owned())
                    .or_default() += 1;
            }
        }
    }
    Ok(outcomes)
}

/// Checks that both keys have counted the reported commits.
async fn check_values(client: &Client, method: Method, regions: &[Outcomes]) -> Result<()> {
    let [one, other] = method.keys();
    let reply = client
        .transact()
        .read(REGISTERS, one)
        .read(REGISTERS, other)
        .await?;
    let (one, other) = (
        number(reply.row(0)?.bytes())?,
        number(reply.row(1)?.bytes())?,
    );
    let commits: u64 = regions.iter().map(|it| it.commits + it.late_commits).sum();
    let unknown: u64 = regions.iter().map(|it| it.unknown).sum();
    ensure!(
        one == other && (commits..=commits + unknown).contains(&one),
        "the keys are {one} and {other} after {commits} commits and {unknown} unknown outcomes"
    );
    Ok(())
}

fn number(value: Option<&Bytes>) -> Result<u64> {
    value.map_or(Ok(0), |digits| Ok(str::from_utf8(digits)?.parse()?))
}
