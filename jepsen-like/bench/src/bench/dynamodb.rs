//! Checks the performance targets of the DynamoDB endpoint. Each part has a file in `dynamodb/`, and gets its own cluster.

mod hot;
mod import;
mod latency;
mod native;
mod throughput;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use hansa_jepsen_cluster::dynamodb::{keyspace, start};
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;
use tokio::runtime::Handle;

use self::hot::Contest;
use self::import::Rates;
use self::latency::Latency;
use self::native::{Comparison, PageComparison};
use super::document::Facts;
use super::parts::{Document, PartResults};
use super::peer::Setup;
use super::turns;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The latency of uncontended writes, compared with a native strong put.
    Latency,
    /// GetItem and PutItem per second on one node, compared with dynalite.
    Throughput,
    /// GetItem per second on one node, compared with the native get.
    Native,
    /// Queries of 100 items per second on one node, compared with the native scan.
    Query,
    /// The updates per second of one item, and each region's share.
    Hot,
    /// The rate of an import, compared with the native import.
    Import,
}

/// The parameters of the benchmark.
pub(crate) struct Plan {
    pub(crate) parts: Vec<Part>,
    pub(crate) dynalite: Option<PathBuf>,
    pub(crate) samples: usize,
    pub(crate) rounds: usize,
    pub(crate) clients: usize,
    pub(crate) time: Duration,
    pub(crate) items: u32,
}

/// The figures of each part.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    latency: Vec<Latency>,
    throughput: Option<turns::Document>,
    native: Option<Comparison>,
    query: Option<PageComparison>,
    hot: Vec<Contest>,
    import: Option<Rates>,
}

impl PartResults for Results {
    fn text(&self) -> String {
        let mut text = String::new();
        text.extend(self.latency.iter().map(Latency::line));
        text.extend(self.throughput.iter().map(turns::Document::text));
        text.extend(self.native.iter().map(Comparison::text));
        text.extend(self.query.iter().map(PageComparison::text));
        text.extend(self.hot.iter().map(Contest::line));
        text.extend(self.import.iter().map(Rates::line));
        text
    }
}

impl Document<Results> {
    async fn measure_part(
        &mut self,
        part: Part,
        setup: &Setup,
        plan: &Plan,
        generator: &Handle,
    ) -> Result<()> {
        let (mut spec, mut keyspaces) = (setup.spec(), String::new());
        match part {
            Part::Latency => keyspaces = latency::keyspaces(&spec),
            Part::Throughput => spec.layout.regions = 1,
            Part::Native | Part::Query => {
                spec.layout.regions = 1;
                keyspaces = keyspace(&spec, native::KEYSPACE);
            }
            Part::Import => keyspaces = import::keyspace(),
            Part::Hot => {}
        }
        let (target, nodes) = start(spec.clone(), &keyspaces).await?;
        match part {
            Part::Latency => {
                self.results.latency = latency::measure(&target, &nodes, plan.samples).await?;
                self.bars.extend(latency::bars(&self.results.latency));
            }
            Part::Throughput => {
                let rounds = throughput::measure(&target, nodes[0], plan).await?;
                self.bars.extend(throughput::bars(&rounds));
                let facts = self.facts.clone();
                self.results.throughput = Some(turns::Document::new(facts, rounds));
            }
            Part::Native => {
                let comparison = native::measure(&target, nodes[0], plan, generator).await?;
                self.bars.extend(comparison.bars());
                self.results.native = Some(comparison);
            }
            Part::Query => {
                let comparison = native::measure_pages(&target, nodes[0], plan, generator).await?;
                self.results.query = Some(comparison);
            }
            Part::Hot => {
                let contests = hot::measure(&spec, &nodes, plan.time).await?;
                self.bars.extend(contests.iter().flat_map(Contest::bars));
                self.results.hot = contests;
            }
            Part::Import => {
                let rates = import::measure(&target, nodes[0], plan.items).await?;
                self.bars.push(rates.bar());
                self.results.import = Some(rates);
            }
        }
        let problems = target.stop().await;
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }
}

/// Runs the selected parts.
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
