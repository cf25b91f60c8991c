//! The load generator and the individual benchmarks.
//!
//! One generator drives Hansa, etcd and Redis, so that their results are comparable. It records no history.
//!
//! # Terms
//!
//! - A [`Load`] describes the operations, keys and clients. A [`Run`] is the result of one load on one cluster.
//! - In a *closed loop*, each client sends its next operation after the previous reply. In an *open loop*, operations
//!   are scheduled at a given rate, and latency counts from the scheduled time, so that it includes stalls.
//! - A *bar* is a performance target.
//! - A *peer* is a database that is measured.
//!
//! # Reading order
//!
//! The generator, in `bench/`:
//!
//! - `mix.rs`, `keys.rs` and `schedule.rs`: choose each operation, its key and its start time.
//! - `json_values.rs`: the values that indexes read.
//! - `peer.rs` and `redis.rs`: start and call the databases.
//! - `load.rs`: runs one load.
//! - `figures.rs`, `machine.rs` and `driver_cpu.rs`: record latencies, CPU time and disk speed.
//! - `slow_syncs.rs` and `compiler.rs`: the injected sync latency.
//! - `turns.rs`: compares clusters in alternating rounds.
//! - `parts.rs`: runs the named parts of a benchmark, and collects their failures.
//! - `table.rs` and `document.rs`: text and JSON output.
//!
//! The benchmarks:
//!
//! - [`bars`]: the performance targets and their loads.
//! - [`sweep`]: one load at several sizes.
//! - [`gaps`]: the pause after a region fails.
//! - [`cut`]: catch-up traffic after a partition.
//! - `links.rs`: small writes beside bulk transfers, overload and idle traffic, on links with limited bandwidth.
//! - [`grow`]: the cost of rebalancing.
//! - [`space`]: disk usage.
//! - `large.rs`: data that is larger than the cache, compared with MongoDB. It has its own servers and clients.
//! - `idle.rs`: the CPU time of a cluster that is idle or nearly idle.
//! - [`age`]: the overhead of many restarts and deletions.
//! - [`security`]: the cost of TLS, access rules and encryption.
//! - [`streams`]: change stream latency and replay rate.
//! - `sites.rs`: the cost of edge sites at the hub, on the link and at a site.
//! - `transactions.rs`: the latency, throughput, fairness and recovery time of transactions, also on popular rows and under overload.
//! - `indexes.rs`: the cost of secondary indexes and of strong range queries.
//! - `dynamodb.rs`: the latency, throughput and fairness of the DynamoDB endpoint.
//! - `regional.rs`: the latency of regional operations.
//! - `tune.rs`: the accuracy of the predictions of `hansa tune`.
//! - [`versions`]: throughput, CPU time and latency compared with an earlier binary.
//! - [`repair`]: the cost of comparing two replicas. It does not start a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use hansa_jepsen_cluster::target::Usage;
use serde::Serialize;
use tempfile::TempDir;
use tokio::runtime::{Builder, Handle, Runtime};

pub mod age;
pub mod bars;
mod compiler;
pub mod cut;
pub mod document;
pub mod driver_cpu;
pub(crate) mod dynamodb;
mod figures;
pub mod gaps;
pub mod grow;
pub(crate) mod idle;
pub(crate) mod indexes;
mod json_values;
pub mod keys;
pub(crate) mod large;
pub(crate) mod links;
mod load;
mod machine;
pub mod mix;
pub(crate) mod parts;
mod peer;
mod redis;
pub(crate) mod regional;
pub mod repair;
mod schedule;
pub mod security;
pub(crate) mod sites;
pub(crate) mod slow_syncs;
pub mod space;
pub mod streams;
pub mod sweep;
pub mod table;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod transactions;
pub(crate) mod tune;
pub mod turns;
pub mod versions;

pub use figures::Row;
pub use load::{CLIENTS_MAX, Load, VALUE_BYTES_MAX};
pub use peer::{Database, Setup};
pub use schedule::Schedule;

use driver_cpu::DriverCpu;
use figures::Tally;
use load::Measured;
use peer::{Connection, Peer};

/// If the generator uses more than this fraction of one core, a run measures the generator instead of the database.
pub const GENERATOR_BUSY_MAX: f64 = 0.8;

/// The result of one load on one cluster.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    /// The database.
    pub target: Database,
    /// The load, by name.
    pub series: String,
    /// `open` for an open loop, or `closed` for a closed loop.
    pub schedule: &'static str,
    /// The requested operations per second of an open loop.
    pub rate: Option<f64>,
    /// Clients of each region.
    pub clients: Vec<usize>,
    /// The other settings of the load and the cluster.
    pub settings: Settings,
    /// Round trips between the regions, in the order (0, 1), (0, 2), (1, 2) for three.
    pub wan_ms: Vec<f64>,
    /// The length of the measurement.
    pub seconds: f64,
    /// The median of 200 disk syncs, right before the load or right after it, whichever is worse.
    pub sync_p50_ms: f64,
    /// The CPU time of all server processes per operation; `None` if no operation finished.
    pub server_cpu_us_per_op: Option<f64>,
    /// The CPU time of the generator per operation.
    pub generator_cpu_us_per_op: Option<f64>,
    /// The fraction of one core that the generator used.
    pub generator_busy: f64,
    /// Memory of each server process at the end, bytes.
    pub resident_bytes: Vec<u64>,
    /// The disk usage of each server at the end, in bytes.
    pub disk_bytes: Vec<u64>,
    /// The number of scheduled operations that no client started.
    pub not_begun: u64,
    /// By operation, level and region; then the same for all regions together.
    pub rows: Vec<Row>,
}

/// The settings of a load and its cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Settings {
    /// Regions.
    pub regions: usize,
    /// Nodes per region.
    pub nodes_per_region: usize,
    /// The storage engine of Hansa.
    pub engine: String,
    /// The fraction of each kind of operation.
    pub mix: BTreeMap<&'static str, f64>,
    /// The fraction of each consistency level.
    pub levels: BTreeMap<&'static str, f64>,
    /// The number of keys that were written before the load.
    pub keys: u64,
    /// The division of the keys among the regions.
    pub keys_of: keys::Share,
    /// The skew of the key distribution.
    pub skew: f64,
    /// The length of values.
    pub value_bytes: usize,
    /// The length of the warm-up.
    pub warm_up_seconds: f64,
    /// The seed of all random choices.
    pub seed: u64,
}

impl Settings {
    fn of(setup: &Setup, load: &Load) -> Settings {
        Settings {
            regions: setup.layout.regions,
            nodes_per_region: setup.layout.nodes_per_region,
            engine: setup.engine.clone(),
            mix: load.mix.kinds.shares(mix::Kind::name),
            levels: load.levels.shares(mix::level_name),
            keys: load.keys,
            keys_of: load.share,
            skew: load.skew,
            value_bytes: load.value_bytes,
            warm_up_seconds: load.warm_up.as_secs_f64(),
            seed: load.seed,
        }
    }
}

impl Run {
    /// The row of an operation in a region, or in [`ALL_REGIONS`].
    #[must_use]
    pub fn row(&self, operation: mix::Kind, region: &str) -> Option<&Row> {
        let mut rows = self.rows.iter();
        rows.find(|row| row.operation == operation && row.region == region)
    }

    fn of(
        target: Database,
        series: &str,
        setup: &Setup,
        load: &Load,
        measured: &Measured,
        sync_p50: Duration,
        usage: Vec<Usage>,
    ) -> Run {
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        let mut all = Tally::default();
        let mut rows = Vec::new();
        let spec = setup.spec();
        for (region, tally) in measured.tallies.iter().enumerate() {
            let name = spec.region_name(region);
            rows.extend(tally.rows(&name, Some(setup.limit(region)), measured.seconds));
            all.add(tally);
        }
        rows.extend(all.rows(ALL_REGIONS, None, measured.seconds));
        let operations = measured.operations();
        let each = |cpu: f64| (operations > 0).then(|| cpu * 1e6 / operations as f64);
        Run {
            target,
            series: series.to_owned(),
            schedule: if load.rate.is_some() {
                "open"
            } else {
                "closed"
            },
            rate: load.rate,
            clients: load.clients.clone(),
            settings: Settings::of(setup, load),
            wan_ms: setup.pairs().into_iter().map(ms).collect(),
            seconds: measured.seconds,
            sync_p50_ms: ms(sync_p50),
            server_cpu_us_per_op: each(measured.cpu.servers),
            generator_cpu_us_per_op: each(measured.cpu.generator),
            generator_busy: measured.cpu.generator / measured.seconds.max(1e-9),
            resident_bytes: usage.iter().map(|node| node.memory).collect(),
            disk_bytes: usage.iter().map(|node| node.disk).collect(),
            not_begun: measured.not_begun,
            rows,
        }
    }
}

/// The name of all regions together.
pub const ALL_REGIONS: &str = "all";

/// Starts the generator's runtime. It has its own thread, which separates its CPU time from that of the link proxies
/// in the same process.
///
/// # Errors
/// When the thread cannot be started.
pub fn generator() -> Result<Runtime> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(machine::GENERATOR_THREAD)
        .enable_all()
        .build();
    runtime.context("cannot start the runtime of the load generator")
}

/// A running cluster and its client connections, on which loads are measured one after another.
pub struct Bench {
    database: Database,
    setup: Setup,
    peer: Peer,
    connections: Vec<Vec<Connection>>,
    generator: Handle,
    /// Holds the cluster's data, so it must be dropped last.
    folder: TempDir,
}

impl Bench {
    /// Starts a cluster and connects to it.
    ///
    /// # Errors
    /// When the cluster cannot be started or reached.
    pub async fn start(database: Database, setup: &Setup, generator: &Handle) -> Result<Bench> {
        let folder = tempfile::Builder::new().prefix("hansa-bench-").tempdir();
        let folder = folder.context("cannot create a temporary directory")?;
        let peer = Peer::start(database, setup, folder.path()).await?;
        match load::connect(&peer, setup, generator).await {
            Ok(connections) => Ok(Bench {
                database,
                setup: setup.clone(),
                peer,
                connections,
                generator: generator.clone(),
                folder,
            }),
            Err(error) => {
                peer.stop().await;
                Err(error)
            }
        }
    }

    /// Writes the keys of a load, waits until all nodes hold them, and measures the load. For Hansa, it also returns the CPU time of the
    /// driver threads.
    ///
    /// # Errors
    /// When the load is invalid, or the keys cannot be written or do not reach every node.
    pub async fn measure(&mut self, series: &str, load: &Load) -> Result<(Run, Option<DriverCpu>)> {
        load.check(self.setup.layout.regions)?;
        self.database.check(&self.setup, &load.mix, &load.levels)?;
        load::fill(load, &self.connections, &self.generator).await?;
        self.peer.settle().await?;
        let sync = machine::sync_p50(self.folder.path())?;
        let processes = self.peer.processes();
        let measured = load::measure(load, &self.connections, &self.generator, &processes).await?;
        if self.peer.processes() != processes {
            bail!("a node exited during the load");
        }
        let usage = self.peer.usage().await;
        let after = machine::sync_p50(self.folder.path())?;
        let sync_p50 = sync.max(after);
        let run = Run::of(
            self.database,
            series,
            &self.setup,
            load,
            &measured,
            sync_p50,
            usage,
        );
        let driver_cpu = (self.database == Database::Hansa).then(|| {
            let drivers = measured.cpu.drivers.as_deref();
            DriverCpu::new(series, drivers, measured.operations(), measured.seconds)
        });
        Ok((run, driver_cpu))
    }

    /// Stops the cluster.
    ///
    /// # Errors
    /// When a node exited early or did not stop cleanly.
    pub async fn stop(self) -> Result<()> {
        // Nodes wait for open streams when they stop, and those end on the generator's runtime.
        drop(self.connections);
        let wrong = self.peer.stop().await;
        match wrong.is_empty() {
            true => Ok(()),
            false => bail!("{}", wrong.join("\n")),
        }
    }
}
