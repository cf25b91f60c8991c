//! Checks the targets for busy links and for overload. Each part gets a new cluster for each bandwidth.
//!
//! The files in `links/`:
//!
//! - `writer.rs`: sends puts of new keys, and keeps the result of each.
//! - `bulk.rs`: small strong puts beside a bulk transfer.
//! - `overload.rs`: three times the capacity of the links or of the CPU.
//! - `copies.rs`: the bytes between regions for each byte of a value.
//! - `idle_tables.rs`: the traffic of DynamoDB tables that have a time to live.

mod bulk;
mod copies;
mod idle_tables;
mod overload;
mod writer;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use hansa_jepsen_check::nemesis::{Action, NodeIndex, Wire};
use hansa_jepsen_cluster::cluster::{Spec, Wires};
use hansa_jepsen_cluster::dynamodb::start;
use hansa_jepsen_cluster::target::Target as _;
use hansa_jepsen_cluster::target::hansa::HansaTarget;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::time::sleep;

use self::bulk::{Source, Transfer};
use self::copies::Copies;
use self::idle_tables::IdleTraffic;
use self::overload::Overload;
use super::document::Facts;
use super::parts::{Document, PartResults, name_of};
use super::peer::Setup;

/// The round trip between any two regions.
const ROUND_TRIP: Duration = Duration::from_millis(90);
/// The node that gets the writes. It is alone in its region.
const HOME: NodeIndex = 0;
/// The keyspaces of the strong and of the eventual puts.
const ORDERS: &str = "orders";
const BULK: &str = "bulk";
/// The sizes of values.
const SMALL_BYTES: usize = 100;
const LARGE_BYTES: usize = 32 << 10;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Small strong puts beside an import of eventual writes.
    Import,
    /// Small strong puts while the other regions catch up after a cut.
    CatchUp,
    /// Small strong puts at a node that sends its shards to a peer that has lost its disk.
    Copy,
    /// Large strong puts at three times the bandwidth.
    LinkOverload,
    /// Small strong puts at three times the capacity of one core, without a bandwidth limit; requires taskset and two cores.
    CpuOverload,
    /// The traffic of idle DynamoDB tables that have a time to live, without a bandwidth limit.
    IdleTables,
    /// The copies of a value that each strong operation sends between regions, without a bandwidth limit.
    Copies,
}

/// The parameters of the benchmark.
pub(crate) struct Plan {
    pub(crate) parts: Vec<Part>,
    pub(crate) mbit: Vec<u32>,
    pub(crate) wires: Wires,
    pub(crate) time: Duration,
    pub(crate) tables: u32,
}

/// The figures of each part.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    transfers: Vec<Transfer>,
    overloads: Vec<Overload>,
    idle_tables: Option<IdleTraffic>,
    copies: Vec<Copies>,
}

impl PartResults for Results {
    fn text(&self) -> String {
        let mut text = String::new();
        text.extend(self.transfers.iter().map(Transfer::line));
        text.extend(self.overloads.iter().map(Overload::line));
        text.extend(self.idle_tables.iter().map(IdleTraffic::line));
        text
    }
}

/// One part at one bandwidth, with its cluster.
struct Case<'a> {
    name: &'a str,
    target: HansaTarget,
    /// The bandwidth in bytes per second, or `None` for no limit.
    bandwidth: Option<u64>,
    time: Duration,
    generator: &'a Handle,
}

impl Case<'_> {
    /// Opens all links, with the case's bandwidth.
    async fn limit_links(&mut self) -> Result<()> {
        let wire = self.bandwidth.map_or(Wire::Open, Wire::Bandwidth);
        for node in 0..self.target.layout().nodes() {
            self.set_links(node, wire).await?;
        }
        Ok(())
    }

    async fn set_links(&mut self, node: NodeIndex, wire: Wire) -> Result<()> {
        for other in 0..self.target.layout().nodes() {
            self.target.act(Action::Wire(node, other, wire)).await?;
            self.target.act(Action::Wire(other, node, wire)).await?;
        }
        Ok(())
    }

    /// The number of large values that a link carries in a second.
    fn values_per_second(&self) -> Option<f64> {
        self.bandwidth.map(|it| it as f64 / LARGE_BYTES as f64)
    }

    /// Lets earlier work end for this time, and then measures the bytes per second for as long.
    async fn traffic(&self, time: Duration) -> Result<f64> {
        sleep(time).await;
        let (began, before) = (Instant::now(), self.sent_bytes().await?);
        sleep(time).await;
        let elapsed = began.elapsed();
        Ok((self.sent_bytes().await? - before) / elapsed.as_secs_f64())
    }

    async fn sent_bytes(&self) -> Result<f64> {
        let mut sum = 0.0;
        for node in 0..self.target.layout().nodes() {
            let bytes = self
                .target
                .metric(node, "hansa_peer_bytes_total", &["direction=\"sent\""]);
            sum += bytes.await.context("cannot read the metrics of a node")?;
        }
        Ok(sum)
    }
}

impl Document<Results> {
    async fn measure_case(
        &mut self,
        name: &str,
        part: Part,
        mbit: Option<u32>,
        spec: &Spec,
        plan: &Plan,
        generator: &Handle,
    ) -> Result<()> {
        let keyspace =
            |it| format!("\n[[keyspaces]]\nname = \"{it}\"\ntype = \"register\"\nreplicas = 1\n");
        let (target, endpoints) =
            start(spec.clone(), &[ORDERS, BULK].map(keyspace).concat()).await?;
        let mut case = Case {
            name,
            target,
            bandwidth: mbit.map(|it| u64::from(it) * 1_000_000 / 8),
            time: plan.time,
            generator,
        };
        case.limit_links().await?;
        match part {
            Part::Import => self.add_transfer(case.transfer(Source::Import).await?),
            Part::CatchUp => self.add_transfer(case.transfer(Source::Cut).await?),
            Part::Copy => self.add_transfer(case.transfer(Source::LostDisk).await?),
            Part::LinkOverload | Part::CpuOverload => {
                let overload = case.overload().await?;
                self.bars.extend(overload.bars());
                self.results.overloads.push(overload);
            }
            Part::IdleTables => {
                let traffic = case.idle_traffic(endpoints[HOME], plan.tables).await?;
                self.bars.push(traffic.bar());
                self.results.idle_tables = Some(traffic);
            }
            Part::Copies => {
                self.results.copies = case.copies(endpoints[HOME]).await?;
                self.bars
                    .extend(self.results.copies.iter().map(Copies::bar));
            }
        }
        let problems = case.target.stop().await;
        ensure!(problems.is_empty(), "{}", problems.join("\n"));
        Ok(())
    }

    fn add_transfer(&mut self, transfer: Transfer) {
        self.bars.extend(transfer.bars());
        self.results.transfers.push(transfer);
    }
}

/// Runs the selected parts.
pub(crate) async fn measure(
    setup: &Setup,
    facts: Facts,
    plan: &Plan,
    generator: &Handle,
) -> Document<Results> {
    let mut spec = setup.spec().with_round_trip(ROUND_TRIP);
    spec.wires = plan.wires;
    let mut document = Document::<Results>::new(facts);
    for &part in &plan.parts {
        let limits = match part {
            Part::CpuOverload | Part::IdleTables | Part::Copies => vec![None],
            _ => plan.mbit.iter().copied().map(Some).collect(),
        };
        for mbit in limits {
            let mut name = name_of(&part);
            name.extend(mbit.map(|it| format!(" at {it} Mbit/s")));
            eprintln!("{}: {name}", Results::VERB);
            let outcome = document
                .measure_case(&name, part, mbit, &spec, plan, generator)
                .await;
            document.record(&name, outcome);
        }
    }
    document
}
