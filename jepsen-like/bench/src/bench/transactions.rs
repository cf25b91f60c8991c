//! Checks the performance targets of transactions. Each part starts its own clusters of three regions.
//!
//! `transactions/` has the parts for latency, fairness and recovery. The throughput parts use `turns.rs` and `versions.rs`.

mod fairness;
mod latency;
mod recovery;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use hansa_client::Consistency;
use hansa_jepsen_check::workload::REGISTERS;
use serde::Serialize;

use self::fairness::Contest;
use self::latency::{BesideEtcd, Latency};
use self::recovery::Recovery;
use super::bars::Bar;
use super::document::Facts;
use super::parts::{Document, PartResults};
use super::peer::Setup;
use super::turns::{self, Action, Cluster, Load, Operation, Samples, stop};
use super::versions::{Comparison, THROUGHPUT_RATIO_MIN, Workload, compare_workloads};

/// The minimum number of two-key transactions per second, relative to strong puts.
const TRANSACTIONS_PER_PUT_MIN: f64 = 0.1;
/// The rounds of the throughput part. They are few and long, because each turn ends by waiting for its locks.
const THROUGHPUT_ROUNDS: u32 = 3;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The latency of transactions, compared with a strong put.
    Latency,
    /// The latency of a two-key transaction, compared with etcd's Txn.
    Etcd,
    /// Two-key transactions per second, compared with strong puts.
    Throughput,
    /// Each region's share of the commits on the same keys.
    Fairness,
    /// The time until keys are writable after their coordinator is killed.
    Recovery,
    /// The throughput of plain operations, compared with --baseline.
    Plain,
}

/// The parameters of the benchmark.
pub(crate) struct Plan {
    pub(crate) parts: Vec<Part>,
    pub(crate) baseline: Option<PathBuf>,
    pub(crate) samples: usize,
    pub(crate) time: Duration,
    pub(crate) clients: usize,
    pub(crate) rounds: u64,
}

/// The figures of each part.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    latency: Vec<Latency>,
    etcd: Vec<BesideEtcd>,
    throughput: Option<turns::Document>,
    fairness: Vec<Contest>,
    recovery: Vec<Recovery>,
    plain: Option<Comparison>,
}

impl PartResults for Results {
    fn text(&self) -> String {
        let mut text = String::new();
        text.extend(self.latency.iter().map(Latency::line));
        text.extend(self.etcd.iter().map(BesideEtcd::line));
        text.extend(self.throughput.iter().map(turns::Document::text));
        text.extend(self.fairness.iter().map(Contest::text));
        text.extend(self.recovery.iter().map(Recovery::line));
        text.extend(self.plain.iter().map(Comparison::text));
        text
    }
}

impl Document<Results> {
    async fn measure_part(&mut self, part: Part, setup: &Setup, plan: &Plan) -> Result<()> {
        let (facts, results) = (self.facts.clone(), &mut self.results);
        let bars: Vec<Bar> = match (part, &plan.baseline) {
            (Part::Latency, _) => {
                results.latency = latency::measure(setup, plan.samples).await?;
                results.latency.iter().flat_map(Latency::bars).collect()
            }
            (Part::Etcd, _) => {
                results.etcd = latency::beside_etcd(setup, plan.samples).await?;
                latency::etcd_bars(&results.etcd)
            }
            (Part::Throughput, _) => {
                let measured = throughput(setup, facts, plan).await?;
                results.throughput.insert(measured).bars.clone()
            }
            (Part::Fairness, _) => {
                results.fairness = fairness::measure(setup, plan.time).await?;
                results.fairness.iter().filter_map(Contest::bar).collect()
            }
            (Part::Recovery, _) => {
                results.recovery = recovery::measure(setup).await?;
                vec![recovery::bar(&results.recovery)]
            }
            (Part::Plain, Some(baseline)) => {
                let mut loads = Workload::value_variants().to_vec();
                loads.retain(|load| !load.is_delayed());
                let time = Duration::from_secs(1);
                let measured =
                    compare_workloads(setup, facts, baseline, &loads, plan.rounds, time).await?;
                results.plain.insert(measured).document.bars.clone()
            }
            (Part::Plain, None) => {
                let name = "throughput of plain operations to --baseline";
                vec![Bar::at_least(name, THROUGHPUT_RATIO_MIN, "times", None)]
            }
        };
        self.bars.extend(bars);
        Ok(())
    }
}

/// Runs the selected parts.
pub(crate) async fn measure(setup: &Setup, facts: Facts, plan: &Plan) -> Document<Results> {
    let mut document = Document::<Results>::new(facts);
    let run = document.run(&plan.parts, async |document, part| {
        document.measure_part(part, setup, plan).await
    });
    run.await;
    document
}

async fn throughput(setup: &Setup, facts: Facts, plan: &Plan) -> Result<turns::Document> {
    let strong = |action| Operation {
        keyspace: REGISTERS,
        level: Consistency::Strong,
        action,
    };
    let loads = [
        Load::new("transaction, two keys", 0, strong(Action::Transact)),
        Load::new("put, strong", 0, strong(Action::Put)),
    ]
    .map(|load| Load {
        clients_per_node: plan.clients,
        ..load
    });
    let spec = setup.spec().with_round_trip(Duration::ZERO);
    let mut clusters = vec![Cluster::start(spec, None).await?];
    let mut samples = Samples::default();
    let (rounds, time) = (THROUGHPUT_ROUNDS.into(), plan.time / THROUGHPUT_ROUNDS);
    samples.measure(&mut clusters, &loads, rounds, time).await?;
    stop(clusters).await?;
    let mut document = turns::Document::new(facts, samples.rounds);
    let names = loads.map(|load| load.name);
    document.add_bar(
        "throughput",
        |it| it.per_second,
        names,
        TRANSACTIONS_PER_PUT_MIN,
    );
    Ok(document)
}
