//! Checks the performance targets of transactions. Each part starts its own clusters of three regions.
//!
//! The parts `throughput` and `plain` use `turns.rs` and `versions.rs`. The other parts are in `transactions/`, where they share the
//! clients of `outcomes.rs` and the checkouts of `shop.rs`.

mod bulk_job;
mod checkout;
mod dead_region;
mod fairness;
mod latency;
mod outcomes;
mod overload;
mod recovery;
mod sale;
mod shop;
mod slow_function;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::ValueEnum;
use hansa_client::Consistency;
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::cluster::Spec;
use serde::Serialize;
use tokio::runtime::Handle;

use self::bulk_job::BulkJob;
use self::checkout::Checkouts;
use self::dead_region::DeadRegion;
use self::fairness::Contest;
use self::latency::{BesideEtcd, Latency};
use self::overload::Step;
use self::recovery::Recovery;
use self::sale::Sale;
use self::slow_function::SlowFunction;
use super::bars::Bar;
use super::document::Facts;
use super::parts::{Document, PartResults};
use super::peer::Setup;
use super::turns::{self, Action, Cluster, Load, Operation, Samples, stop};
use super::versions::{Comparison, THROUGHPUT_RATIO_MIN, Workload, compare};

/// The minimum number of two-key transactions per second, relative to strong puts.
const TRANSACTIONS_PER_PUT_MIN: f64 = 0.1;
/// The most server CPU time of a two-key transaction, in strong puts.
const CPU_IN_PUTS_MAX: f64 = 4.0;
/// The rounds of the throughput part. They are few and long, because each turn ends by waiting for its locks.
const THROUGHPUT_ROUNDS: u32 = 3;

/// A part of the benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The latency of transactions, compared with a strong put.
    Latency,
    /// The latency of a two-key transaction, compared with etcd's Txn.
    Etcd,
    /// The rate and CPU time of two-key transactions, compared with strong puts.
    Throughput,
    /// Each region's share of the commits on the same keys.
    Fairness,
    /// The time until keys are writable after their coordinator is killed.
    Recovery,
    /// The success rate, throughput and regional shares of 30 buyers of three products.
    Checkout,
    /// The throughput of 300 buyers of one product, and a limited stock that sells out.
    Sale,
    /// The time until a function that waits 400 ms commits among faster buyers.
    SlowFunction,
    /// The throughput and the recoveries with 8, 64 and 512 clients per node.
    Overload,
    /// The latency of a small transaction while another user runs 240 large transactions.
    BulkJob,
    /// The time until other regions can sell again after a region dies during checkouts.
    DeadRegion,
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
    /// Whether the parts `overload` and `bulk-job` run without network delay.
    pub(crate) has_no_delay: bool,
}

impl Plan {
    /// The cluster of the parts `overload` and `bulk-job`.
    fn overloaded_spec(&self, setup: &Setup) -> Spec {
        match self.has_no_delay {
            true => setup.spec().with_round_trip(Duration::ZERO),
            false => setup.spec(),
        }
    }
}

/// The figures of each part.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Results {
    latency: Vec<Latency>,
    etcd: Vec<BesideEtcd>,
    throughput: Option<turns::Document>,
    fairness: Vec<Contest>,
    recovery: Vec<Recovery>,
    checkout: Option<Checkouts>,
    sale: Option<Sale>,
    slow_function: Vec<SlowFunction>,
    overload: Vec<Step>,
    bulk_job: Option<BulkJob>,
    dead_region: Option<DeadRegion>,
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
        text.extend(self.checkout.iter().map(Checkouts::text));
        text.extend(self.sale.iter().map(Sale::text));
        text.extend(self.slow_function.iter().map(SlowFunction::line));
        text.extend(self.overload.iter().map(Step::line));
        text.extend(self.bulk_job.iter().map(BulkJob::text));
        text.extend(self.dead_region.iter().map(DeadRegion::line));
        text.extend(self.plain.iter().map(Comparison::text));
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
            (Part::Checkout, _) => {
                let measured = checkout::measure(setup, plan.time).await?;
                results.checkout.insert(measured).bars()
            }
            (Part::Sale, _) => {
                let measured = sale::measure(setup, plan.time).await?;
                vec![results.sale.insert(measured).bar()]
            }
            (Part::SlowFunction, _) => {
                results.slow_function = slow_function::measure(setup, plan.time).await?;
                slow_function::bars(&results.slow_function)
            }
            (Part::Overload, _) => {
                let spec = plan.overloaded_spec(setup);
                results.overload = overload::measure(spec, plan.time).await?;
                overload::bars(&results.overload)
            }
            (Part::BulkJob, _) => {
                let spec = plan.overloaded_spec(setup);
                let measured = bulk_job::measure(spec, plan.time, generator).await?;
                vec![results.bulk_job.insert(measured).bar()]
            }
            (Part::DeadRegion, _) => {
                let measured = dead_region::measure(setup, plan.time).await?;
                vec![results.dead_region.insert(measured).bar()]
            }
            (Part::Plain, Some(baseline)) => {
                let mut loads = Workload::value_variants().to_vec();
                loads.retain(|load| !load.is_delayed());
                let time = Duration::from_secs(1);
                let measured = compare(setup, facts, baseline, &loads, plan.rounds, time).await?;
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

/// Runs the selected parts. `generator` is a second runtime, for background load.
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
    document.add_bar("server CPU", |it| it.cpu_us, names, CPU_IN_PUTS_MAX);
    Ok(document)
}
