//! `hansa demo --bench-strong`: measures the latency of strong gets and puts from each region. One client runs one
//! operation at a time on an otherwise idle cluster.
//!
//! *Strong* operations are linearizable, and need a quorum of regions. Each reply has a *receipt*, which reports the
//! operation's latency and its number of round trips between regions. The benchmark also checks the latency that
//! `hansa tune` predicts.

use std::io::Write as _;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hansa_client::{Client, Consistency, Receipt};
use hdrhistogram::Histogram;
use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::board::{count, histogram};
use super::cluster::Cluster;
use super::ready::LOOK_EVERY;
use super::shape::REGIONS;
use crate::terminal::output::note;

/// Operations of each kind per region.
const OPERATIONS: u32 = 200;

/// The number of different rows that each region's operations cycle through.
const ROWS: u32 = 20;

/// How long it may take until every node knows that the strong writes are *chosen* (accepted by a quorum).
const SETTLE_WITHIN: Duration = Duration::from_secs(15);

/// The number of cross-region round trips that each receipt is expected to report.
const ROUND_TRIPS: u32 = 1;

/// The measurements of one kind of operation in one region.
struct Series {
    latency: Histogram<u64>,
    /// The number of receipts that show 0, 1, 2, and 3 or more round trips.
    round_trips: [u32; 4],
}

impl Series {
    fn new() -> Series {
        Series {
            latency: histogram(3),
            round_trips: [0; 4],
        }
    }

    fn done(&mut self, receipt: &Receipt) {
        count(&mut self.latency, receipt.elapsed);
        let last = self.round_trips.len() - 1;
        let trips = receipt.wan_round_trips as usize;
        self.round_trips[trips.min(last)] += 1;
    }

    /// The number of receipts whose round-trip count differs from `expected`.
    fn others(&self, expected: u32) -> u32 {
        let all: u32 = self.round_trips.iter().sum();
        all - self.round_trips[expected as usize]
    }

    /// One row of the report. `ideal` is the latency that the simulated network delay alone causes.
    fn row(&self, region: &str, operation: &str, ideal: Duration, expected: u32) -> String {
        let at = |share: f64| self.latency.value_at_quantile(share) as f64 / 1000.0;
        let ideal = ideal.as_secs_f64() * 1000.0;
        let [_, one, two, more] = self.round_trips;
        let verdict = match self.others(expected) {
            0 => "ok".to_owned(),
            others => format!("{others} NOT {expected}"),
        };
        format!(
            "{region:<13} {operation:<5} {:>9.2} {:>9.2} {ideal:>9.0} {:>9.2}   {one:>4} {two:>4} {more:>4}   {verdict}",
            at(0.5),
            at(0.99),
            at(0.5) - ideal,
        )
    }
}

/// The maximum difference between the estimate of `hansa tune` and the measurement, in percent.
const PREDICTED_WITHIN: f64 = 20.0;

/// Runs the benchmark and prints the report to standard output. Returns `Ok(false)` if a receipt does not show exactly one round
/// trip, or if the estimate of `hansa tune` is far from the measurement.
///
/// # Errors
/// When an operation fails, or the nodes do not learn within `SETTLE_WITHIN` that the initial strong writes are chosen.
pub(crate) async fn run(cluster: &Cluster) -> Result<bool> {
    let (mut rows, mut medians) = (Vec::new(), Vec::new());
    let mut good = true;
    for (region, name) in REGIONS.into_iter().enumerate() {
        note(format!(
            "{name}: measuring {OPERATIONS} strong gets and {OPERATIONS} strong puts"
        ));
        let round_trip = cluster.shape.majority_round_trip(region);
        let (gets, puts) = measure(cluster, region).await?;
        for (series, op) in [(gets, "get"), (puts, "put")] {
            good &= series.others(ROUND_TRIPS) == 0;
            medians.push((name, op, series.latency.value_at_quantile(0.5)));
            rows.push(series.row(name, op, round_trip * ROUND_TRIPS, ROUND_TRIPS));
        }
    }
    let mut report = format!(
        "{:<13} {:<5} {:>9} {:>9} {:>9} {:>9}   {:>4} {:>4} {:>4}\n",
        "region", "op", "p50 ms", "p99 ms", "links ms", "over ms", "1 rt", "2 rt", "more"
    );
    for row in rows {
        report += &format!("{row}\n");
    }
    for (line, is_near) in predictions(cluster, &medians).await? {
        report += &line;
        good &= is_near;
    }
    report += "links: latency caused by the simulated WAN delay alone\n\
         over: p50 latency minus the WAN delay\n\
         1 rt, 2 rt, more: number of operations whose receipt reported that many WAN round trips\n";
    std::io::stdout()
        .write_all(report.as_bytes())
        .context("cannot write the report")?;
    Ok(good)
}

/// Compares each measured median with the estimate of `hansa tune`.
async fn predictions(
    cluster: &Cluster,
    medians: &[(&str, &str, u64)],
) -> Result<Vec<(String, bool)>> {
    let nodes = (0..cluster.shape.nodes()).map(|node| cluster.ports.client(node).to_string());
    let nodes = nodes.collect::<Vec<_>>().join(",");
    let program =
        std::env::current_exe().context("cannot determine the path of the hansa executable")?;
    let told = Command::new(program)
        .args([
            "tune",
            "--keyspace",
            "profiles",
            "-o",
            "json",
            "--endpoint",
            &nodes,
        ])
        .stderr(Stdio::inherit())
        .output();
    let told = told.await.context("cannot run `hansa tune`")?.stdout;
    let told: Json =
        serde_json::from_slice(&told).context("`hansa tune` did not print valid JSON")?;
    let prices = told["keyspaces"][0]["prices"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let line = |(region, op, median): &(&str, &str, u64)| {
        let price = prices.iter().find(|it| it["region"] == *region);
        let field = if *op == "put" {
            "strong_write_us"
        } else {
            "strong_us"
        };
        let said = price.and_then(|it| it[field].as_f64());
        let said =
            said.context("`hansa tune` did not predict a strong latency for every region")?;
        let off = (said / *median as f64 - 1.0) * 100.0;
        let said = said / 1000.0;
        let line = format!("{region:<13} {op:<5} hansa tune predicts {said:.2} ms: {off:+.0} %\n");
        Ok((line, off.abs() <= PREDICTED_WITHIN))
    };
    medians.iter().map(line).collect()
}

async fn measure(cluster: &Cluster, region: usize) -> Result<(Series, Series)> {
    let client = &cluster.clients[region];
    let key = |number: u32| format!("bench/{}/{}", REGIONS[region], number % ROWS);
    for number in 0..ROWS {
        put(client, &key(number), number).await?;
    }
    settle(cluster).await?;
    let (mut gets, mut puts) = (Series::new(), Series::new());
    for number in 0..OPERATIONS {
        let get = client
            .get("profiles", key(number))
            .level(Consistency::Strong);
        gets.done(&get.await.context("a strong get failed")?.receipt);
    }
    for number in 0..OPERATIONS {
        puts.done(&put(client, &key(number), number).await?);
    }
    Ok((gets, puts))
}

async fn put(client: &Client, key: &str, number: u32) -> Result<Receipt> {
    let call = client.put("profiles", key, format!("bench {number}"));
    let written = call.level(Consistency::Strong).await;
    Ok(written.context("a strong put failed")?.receipt)
}

/// Waits until every node knows, for each strong write that it has accepted, that a quorum has accepted that write too.
async fn settle(cluster: &Cluster) -> Result<()> {
    let settled = async {
        for node in 0..cluster.shape.nodes() {
            while cluster
                .nodes
                .status(node)
                .await
                .is_none_or(|it| it.unsettled > 0)
            {
                // The nodes do not announce this, so poll them.
                sleep(LOOK_EVERY).await;
            }
        }
    };
    let started = Instant::now();
    if timeout(SETTLE_WITHIN, settled).await.is_err() {
        bail!(
            "some strong writes were still unsettled after {} s",
            started.elapsed().as_secs()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::board::tests::receipt;
    use super::*;

    #[test]
    fn report_counts_unexpected_round_trips() {
        let mut series = Series::new();
        for trips in [1, 1, 2, 9] {
            series.done(&Receipt {
                wan_round_trips: trips,
                ..receipt(92, 0, false)
            });
        }
        assert_eq!((series.others(1), series.others(2)), (2, 3));
        let row = series.row("us-east", "get", Duration::from_millis(90), 1);
        assert!(row.starts_with("us-east       get       92."), "{row}");
        assert!(row.ends_with("2    1    1   2 NOT 1"), "{row}");
    }

    #[test]
    fn overhead_is_the_median_minus_the_link_latency() {
        let mut series = Series::new();
        series.done(&Receipt {
            wan_round_trips: 2,
            ..receipt(184, 0, false)
        });
        let row = series.row("us-east", "put", Duration::from_millis(180), 2);
        let fields: Vec<&str> = row.split_whitespace().collect();
        assert_eq!(fields[4], "180");
        let over: f64 = fields[5].parse().unwrap();
        assert!(
            (4.0..6.0).contains(&over),
            "two digits of precision: {over}"
        );
        assert_eq!(fields.last(), Some(&"ok"));
    }
}
