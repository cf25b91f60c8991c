//! Compares the predictions of `hansa tune` with the latencies that clients measure afterward.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_client::{Client, Consistency};
use hansa_jepsen_check::nemesis::Action;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_cluster::cluster::Spec;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use serde::Serialize;
use serde_json::Value as Json;
use tokio::process::Command;
use tokio::time::sleep;

use super::bars::Bar;
use super::figures::{median, timed};
use super::peer::Setup;

const KEYSPACE: &str = "registers";

/// A prediction may be off by this part of the measurement, or by `TOLERANCE_MS` if that is more.
const TOLERANCE: f64 = 0.2;
const TOLERANCE_MS: f64 = 1.0;

/// The time in which the nodes measure their round trips, or notice a lost region.
const SETTLE: Duration = Duration::from_secs(8);

/// The names of the predictions in the output of `hansa tune`, in the order of the requests in `uncontended`.
const OPERATIONS: [&str; 7] = [
    "eventual_write",
    "eventual",
    "session_write",
    "session",
    "strong_write",
    "strong",
    "transaction",
];

#[derive(Serialize)]
pub(crate) struct Comparison {
    case: String,
    region: String,
    operation: &'static str,
    predicted_ms: f64,
    measured_ms: f64,
}

impl Comparison {
    /// The error as a multiple of the tolerance.
    fn error(&self) -> f64 {
        (self.predicted_ms - self.measured_ms).abs()
            / TOLERANCE_MS.max(self.measured_ms * TOLERANCE)
    }

    pub(crate) fn line(&self) -> String {
        let mark = if self.error() > 1.0 { "  missed" } else { "" };
        format!(
            "{:<30} {:<13} {:<15} predicted {:>7.2} ms, measured {:>7.2} ms{mark}\n",
            self.case, self.region, self.operation, self.predicted_ms, self.measured_ms
        )
    }
}

/// A target for each case.
pub(crate) fn bars(all: &[Comparison]) -> Vec<Bar> {
    let bar = |case: &[Comparison]| {
        let name = format!("largest error, {}", case[0].case);
        let worst = case.iter().map(Comparison::error).reduce(f64::max);
        Bar::at_most(&name, 1.0, "tolerances", worst)
    };
    all.chunk_by(|a, b| a.case == b.case).map(bar).collect()
}

/// Measures three and five regions, without and with a hot key. Each measurement lasts for `time`.
pub(crate) async fn measure(setup: &Setup, time: Duration) -> Result<Vec<Comparison>> {
    let mut all = Vec::new();
    for (regions, is_hot) in [(3, false), (3, true), (5, false), (5, true)] {
        let mut spec = setup.spec();
        spec.layout.regions = regions;
        all.extend(measure_cluster(spec, is_hot, time).await?);
    }
    Ok(all)
}

/// Measures a new cluster, and then the same cluster without its first region. Each prediction precedes its measurement.
async fn measure_cluster(spec: Spec, is_hot: bool, time: Duration) -> Result<Vec<Comparison>> {
    let case = format!(
        "{} regions{}",
        spec.layout.regions,
        if is_hot { ", hot key" } else { "" }
    );
    let mut target = HansaTarget::start(spec).await?;
    sleep(SETTLE).await;
    if is_hot {
        try_join_all(target.clients().map(|it| contended(it, time))).await?;
    }
    let predicted = predict(&target, &[]).await?;
    let mut all = compare(&target, &case, &predicted, is_hot, time).await?;
    let predicted = predict(
        &target,
        &["--what-if", &format!("lose {}", target.region_name(0))],
    )
    .await?;
    target.act(Action::Kill(0)).await?;
    sleep(SETTLE).await;
    all.extend(
        compare(
            &target,
            &format!("{case}, one lost"),
            &predicted,
            is_hot,
            time,
        )
        .await?,
    );
    let problems = target.stop().await;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(all)
}

/// Returns the predictions of each region.
async fn predict(target: &HansaTarget, options: &[&str]) -> Result<Vec<Json>> {
    let mut tune = Command::new(target.cluster().spec().binary()?);
    tune.args([
        "tune",
        "--keyspace",
        KEYSPACE,
        "-o",
        "json",
        "--endpoint",
        &target.cluster().url(0),
    ]);
    let output = tune.args(options).env_clear().output().await?;
    ensure!(
        output.status.success(),
        "hansa tune failed: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let mut report: Json = serde_json::from_slice(&output.stdout)?;
    Ok(serde_json::from_value(
        report["keyspaces"][0]["prices"].take(),
    )?)
}

/// Runs one client in each running region.
async fn compare(
    target: &HansaTarget,
    case: &str,
    predicted: &[Json],
    is_hot: bool,
    time: Duration,
) -> Result<Vec<Comparison>> {
    let running = target
        .clients()
        .enumerate()
        .filter(|it| target.cluster().is_running(it.0));
    let regions = running.map(async |(node, client)| {
        let region = target.region_name(node);
        let measured = match is_hot {
            true => vec![("strong_write", contended(client, time).await?)],
            false => OPERATIONS
                .into_iter()
                .zip(uncontended(client, &format!("{case}/{region}"), node as u64, time).await?)
                .collect(),
        };
        let predicted = predicted.iter().find(|it| it["region"] == region);
        let comparison = |(operation, measured_ms)| {
            let micros = predicted.and_then(|it| it[format!("{operation}_us")].as_f64());
            let predicted_ms =
                micros.with_context(|| format!("no prediction for {operation} in {region}"))? / 1e3;
            Ok(Comparison {
                case: case.to_owned(),
                region: region.clone(),
                operation,
                predicted_ms,
                measured_ms,
            })
        };
        measured
            .into_iter()
            .map(comparison)
            .collect::<Result<Vec<_>>>()
    });
    Ok(try_join_all(regions).await?.into_iter().flatten().collect())
}

/// The median of each of the [`OPERATIONS`], on new keys.
async fn uncontended(
    client: &Client,
    prefix: &str,
    seed: u64,
    time: Duration,
) -> Result<[f64; OPERATIONS.len()]> {
    let (mut times, began) = ([const { Vec::new() }; OPERATIONS.len()], Instant::now());
    let session = client.session();
    // All nodes share this machine. Without pauses, the regions run in step, and each request meets the background work of the last one.
    let mut random = Random::new(seed);
    let mut pause = || sleep(Duration::from_millis(random.between(20, 80)));
    for round in (0u32..).take_while(|_| began.elapsed() < time) {
        let key = |name: &str| format!("{prefix}/{round}/{name}");
        for (times, level) in times.chunks_exact_mut(2).zip([
            Consistency::Eventual,
            Consistency::Session,
            Consistency::Strong,
        ]) {
            pause().await;
            timed(
                &mut times[0],
                session
                    .put(KEYSPACE, key(level.name()), "v".repeat(100))
                    .level(level),
            )
            .await?;
            pause().await;
            timed(
                &mut times[1],
                session.get(KEYSPACE, key(level.name())).level(level),
            )
            .await?;
        }
        let [.., transactions] = &mut times;
        timed(
            transactions,
            client
                .transact()
                .add(KEYSPACE, key("from"), -1)
                .add(KEYSPACE, key("to"), 1),
        )
        .await?;
    }
    Ok(times.map(|it| median(it.into_iter())))
}

/// The median of strong puts to the key that all regions write.
async fn contended(client: &Client, time: Duration) -> Result<f64> {
    let (mut times, began) = (Vec::new(), Instant::now());
    while began.elapsed() < time {
        timed(
            &mut times,
            client.put(KEYSPACE, "hot", "v").level(Consistency::Strong),
        )
        .await?;
    }
    Ok(median(times.into_iter()))
}
