//! Measures the CPU time of a cluster that is idle, and of one that serves few strong operations.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use hansa_jepsen_check::history::Level;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::document::Facts;
use super::keys::Share;
use super::machine::cpu_of;
use super::mix::{Kind, Mix, Weighted};
use super::parts::{Document, PartResults, name_of};
use super::{ALL_REGIONS, Bench, Database, Load, Setup};

/// The most operations in flight in each region. The default rate needs about a third of them.
const CLIENTS: usize = 32;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// No requests.
    Idle,
    /// Strong gets.
    Gets,
    /// Strong puts.
    Puts,
}

/// The parameters of the benchmark.
pub(crate) struct Plan {
    pub(crate) parts: Vec<Part>,
    /// Operations per second in all regions together.
    pub(crate) rate: u32,
    pub(crate) keys: u64,
    pub(crate) warm_up: Duration,
    pub(crate) time: Duration,
}

/// The result of one part.
#[derive(Debug, Serialize)]
struct Usage {
    part: String,
    per_second: f64,
    /// The CPU time of all nodes together, in percent of one core.
    cpu_percent: f64,
}

/// The figures of each part.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    usage: Vec<Usage>,
}

impl PartResults for Results {
    fn text(&self) -> String {
        let line = |it: &Usage| {
            format!(
                "{:5}{:6.0} operations/s  {:5.1}% of a core for all nodes\n",
                it.part, it.per_second, it.cpu_percent
            )
        };
        self.usage.iter().map(line).collect()
    }
}

/// Runs each selected part on a new cluster.
pub(crate) async fn measure(
    setup: &Setup,
    facts: Facts,
    plan: &Plan,
    generator: &Handle,
) -> Document<Results> {
    let mut document = Document::<Results>::new(facts);
    let run = document.run(&plan.parts, async |document, part| {
        document.measure_part(part, setup, plan, generator).await
    });
    run.await;
    document
}

impl Document<Results> {
    async fn measure_part(
        &mut self,
        part: Part,
        setup: &Setup,
        plan: &Plan,
        generator: &Handle,
    ) -> Result<()> {
        let mut bench = Bench::start(Database::Hansa, setup, generator).await?;
        let name = name_of(&part);
        let usage = match part {
            Part::Idle => without_load(&mut bench, name, plan).await,
            Part::Gets => with_load(&mut bench, name, plan, Kind::Get).await,
            Part::Puts => with_load(&mut bench, name, plan, Kind::Put).await,
        };
        // A node that has exited uses no CPU time, so only a clean stop makes the figures valid.
        let stopped = bench.stop().await;
        let usage = usage?;
        stopped?;
        self.results.usage.push(usage);
        Ok(())
    }
}

async fn without_load(bench: &mut Bench, part: String, plan: &Plan) -> Result<Usage> {
    bench.peer.settle().await?;
    sleep(plan.warm_up).await;
    let processes = bench.peer.processes();
    let (began, before) = (Instant::now(), cpu_of(&processes));
    sleep(plan.time).await;
    Ok(Usage {
        part,
        per_second: 0.0,
        cpu_percent: (cpu_of(&processes) - before) * 100.0 / began.elapsed().as_secs_f64(),
    })
}

async fn with_load(bench: &mut Bench, part: String, plan: &Plan, kind: Kind) -> Result<Usage> {
    let load = Load {
        clients: vec![CLIENTS; bench.setup.layout.regions],
        rate: Some(plan.rate.into()),
        warm_up: plan.warm_up,
        time: plan.time,
        seed: 1,
        mix: Mix::only(kind),
        levels: Weighted::only(Level::Strong),
        keys: plan.keys,
        skew: 0.0,
        share: Share::Own,
        value_bytes: 100,
    };
    let (run, _) = bench.measure(&part, &load).await?;
    let measured = run.row(kind, ALL_REGIONS).zip(run.server_cpu_us_per_op);
    let (row, cpu_us) = measured.context("no operation finished")?;
    ensure!(row.failed == 0, "operations failed: {:?}", row.reasons);
    Ok(Usage {
        part,
        per_second: row.per_second,
        cpu_percent: cpu_us * row.per_second / 1e6 * 100.0,
    })
}
