//! Measures one server whose data is larger than its cache and whose disk is slow, for Hansa and MongoDB.
//!
//! A *data set* is one database at one size. It is loaded once, used by all the *parts* of the benchmark, and deleted
//! before the next data set is loaded. A *probe* is a client that sends few requests, to measure their latency while
//! other clients load the server. `docs/internals/benchmarks.md` describes the method.
//!
//! The files in `large/`, in reading order:
//!
//! - `plan.rs` and `limits.rs`: the parameters of a run, and its limits on time and disk space.
//! - `rows.rs`: the keys and values.
//! - `slow_reads.rs`: the injected read latency.
//! - `server.rs`: the server processes. `server/copy.rs` adds a replica.
//! - `connection.rs`, `mongo.rs` and `bson.rs`: the requests.
//! - `clients.rs`: the load and the workloads.
//! - `results.rs` and `targets.rs`: the output.
//!
//! The benchmark of indexes uses the same servers, keys and MongoDB client.

mod bson;
mod clients;
pub(super) mod connection;
mod limits;
pub(super) mod mongo;
mod plan;
mod results;
pub(super) mod rows;
pub(super) mod server;
mod slow_reads;
mod targets;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::ValueEnum as _;
use serde::Serialize;

pub(crate) use self::plan::{Database, Distribution, LoadWith, Part, Plan, Workload};
pub(crate) use self::rows::PARTITION_ROWS;
pub(super) use self::targets::COPY_MB_PER_SECOND_MIN;

use self::clients::{Generator, Traffic};
use self::limits::{Limits, check_space};
use self::results::{Loaded, Restarted, Results};
use self::rows::{Rows, stored_bytes};
use self::server::Server;
use self::slow_reads::SlowReads;
use super::document::{Facts, version_of};
use super::machine;
use super::parts::{Document, PartResults, name_of};

/// How often a load or a copy reports its progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
/// The time for which a server must be quiet is a tenth of the load time, within these bounds.
const QUIET_MIN: Duration = Duration::from_millis(200);
const QUIET_MAX: Duration = Duration::from_secs(3);
/// The number of restarts, of which the median is reported.
const RESTARTS: usize = 3;
/// A restart that takes longer than this is not repeated, because noise hardly affects it.
const RESTART_REPEATED_MAX: Duration = Duration::from_secs(3);
/// The probes need only this long on an idle server.
const UNLOADED_SECONDS_MAX: f64 = 2.0;

/// The figures of all data sets.
#[derive(Debug, Serialize)]
pub(crate) struct DataSets {
    plan: Plan,
    results: Vec<Results>,
    /// The failures of the document.
    not_measured: Vec<String>,
}

impl PartResults for DataSets {
    /// Returns the summary table, and the parts that were not measured.
    fn text(&self) -> String {
        let mut text = results::table(&self.results, self.plan.clients);
        for part in &self.not_measured {
            text += &format!("not measured: {part}\n");
        }
        text
    }
}

/// Measures all data sets, and passes each result to `print` as soon as it is known.
///
/// The generator's CPU time is that of the calling thread, so the runtime must be single-threaded.
///
/// # Errors
/// Fails if the run cannot begin. Later failures are listed in the document.
pub(crate) async fn run(
    plan: Plan,
    command: String,
    print: &dyn Fn(&str),
) -> Result<Document<DataSets>> {
    let mut facts = Facts::of_machine(command);
    for (database, program) in &plan.programs {
        for rows in &plan.rows {
            check_space(&plan, *database, *rows)?;
        }
        let version = version_of(program);
        let version = version.with_context(|| format!("cannot run {}", program.display()))?;
        print(&format!("{}: {version}", database.name()));
        facts.versions.insert(database.name(), version);
    }
    let delayed: Vec<String> = plan.delayed.iter().map(name_of).collect();
    print(&format!(
        "cache: {} MiB; read latency: {} ms during {}",
        plan.cache_mib,
        plan.read_latency_ms,
        delayed.join(", ")
    ));

    let mut limits = Limits::new(&plan.folder, Duration::from_secs(plan.within_seconds))?;
    let folder = tempfile::Builder::new()
        .prefix("hansa-bench-")
        .tempdir_in(&plan.folder)
        .with_context(|| format!("cannot create a directory in {}", plan.folder.display()))?;
    let reads = SlowReads::build(folder.path())?;
    let data_sets = DataSets {
        plan: plan.clone(),
        results: Vec::new(),
        not_measured: Vec::new(),
    };
    let mut document = Document::with_results(facts, data_sets);
    for &count in &plan.rows {
        for (database, program) in &plan.programs {
            let mut data_set = DataSet {
                plan: &plan,
                print,
                rows: Rows::new(count, plan.value_bytes),
                server: Server::new(*database, program, plan.cache_mib, folder.path())?
                    .with_history(plan.history_mib)
                    .with_reads(&reads),
                results: Results::new(*database, count, stored_bytes(count, plan.value_bytes)),
                loading_at: None,
            };
            data_set.measure_parts(&mut limits, &mut document).await;
            data_set.results.peak_memory_bytes = data_set.server.peak_memory_bytes();
            data_set.server.discard().await;
            document.results.results.push(data_set.results);
        }
    }
    document.bars = targets::judge(&plan, &document.results.results);
    document.results.not_measured.clone_from(&document.failures);
    Ok(document)
}

/// One database at one size.
struct DataSet<'a> {
    plan: &'a Plan,
    print: &'a dyn Fn(&str),
    rows: Rows,
    server: Server<'a>,
    results: Results,
    /// The middle of the load, once it has finished.
    loading_at: Option<Instant>,
}

impl DataSet<'_> {
    /// Runs the selected parts, and records their failures. The other parts need the load.
    async fn measure_parts(&mut self, limits: &mut Limits, document: &mut Document<DataSets>) {
        for &part in Part::value_variants() {
            if !self.plan.runs(part, self.server.database) {
                continue;
            }
            let mut outcome = limits.run(self.measure(part)).await;
            if outcome.is_err() {
                // If the server has exited, its log explains more than a client's error.
                outcome = self.server.check_alive().and(outcome);
            }
            if let Err(error) = &outcome {
                self.report(&name_of(&part), &format!("not measured: {error:#}"));
            }
            let name = format!("{} {}", self.results.label(), name_of(&part));
            if document.record(&name, outcome).is_none() && part == Part::Load {
                break;
            }
        }
    }

    async fn measure(&mut self, part: Part) -> Result<()> {
        self.server.reads()?.set_latency(Duration::ZERO)?;
        if !self.server.is_running() {
            self.server.start().await?;
        }
        self.delay_reads(part)?;
        match part {
            Part::Load => self.load().await,
            Part::Restart => self.restart().await,
            Part::Gets => self.gets().await,
            Part::Ycsb => self.ycsb().await,
            Part::Copy => self.copy().await,
        }
    }

    /// Loads the rows, and stops the server so that its buffered writes are counted too.
    async fn load(&mut self) -> Result<()> {
        let written_before = server::written_by_exited_servers()?;
        let (began, cpu_before) = (Instant::now(), machine::cpu_of_thread());
        let server_cpu_before = self.server.cpu_seconds()?;
        let loaded_rows = Cell::new(0);
        let load = clients::load(&self.server, &self.rows, self.plan.load_with, &loaded_rows);
        with_progress(load, |seconds| {
            self.report(
                "load",
                &format!("{} rows after {seconds} s", loaded_rows.get()),
            );
        })
        .await?;
        let took = began.elapsed();
        self.loading_at = Some(began + took / 2);
        let generator_cpu = machine::cpu_of_thread().saturating_sub(cpu_before);
        let server_cpu = self.server.cpu_seconds()? - server_cpu_before;

        let settle = self.server.settle((took / 10).clamp(QUIET_MIN, QUIET_MAX));
        let settled = with_progress(settle, |seconds| {
            let text = format!("took {took:.1?}; still compacting after {seconds} s");
            self.report("load", &text);
        })
        .await?;
        self.server.stop().await?;
        let loaded = Loaded {
            seconds: took.as_secs_f64(),
            settle_seconds: settled.as_secs_f64(),
            written_bytes: server::written_by_exited_servers()?.saturating_sub(written_before),
            disk_bytes: self.server.disk_bytes(),
            history_bytes: self.server.history_bytes(),
            peak_memory_bytes: self.server.peak_memory_bytes(),
            server_busy: server_cpu / took.as_secs_f64(),
            generator_busy: generator_cpu.as_secs_f64() / took.as_secs_f64(),
        };
        self.report("load", &loaded.text(self.results.stored_bytes));
        self.results.load = Some(loaded);
        Ok(())
    }

    async fn restart(&mut self) -> Result<()> {
        let mut restarts = Vec::new();
        for _ in 0..RESTARTS {
            self.server.stop().await?;
            let (began, reads_before) = (Instant::now(), self.server.reads()?.total()?);
            self.server.start().await?;
            let took = began.elapsed();
            restarts.push(Restarted {
                seconds: took.as_secs_f64(),
                reads: self.server.reads()?.since(reads_before)?,
            });
            if took > RESTART_REPEATED_MAX {
                break;
            }
        }
        restarts.sort_by(|a, b| a.seconds.total_cmp(&b.seconds));
        let median = restarts[restarts.len() / 2];
        self.report("restart", &median.text());
        self.results.restart = Some(median);
        Ok(())
    }

    async fn gets(&mut self) -> Result<()> {
        let generator = Generator::new(&self.rows, Distribution::Uniform, 1);
        self.warm_up(&generator, Part::Gets).await?;
        let (clients, seconds) = (self.plan.clients, self.plan.seconds);
        let measure = async |name: &str, clients: usize, probes: bool, seconds: f64| {
            let traffic = Traffic {
                workload: Workload::C,
                clients,
                probes,
                seconds,
            };
            let measurement = generator.measure(&self.server, traffic).await?;
            self.report(name, &measurement.text());
            anyhow::Ok(measurement)
        };
        let one_client = measure("gets, 1 client", 1, false, seconds).await?;
        let name = format!("gets, {clients} clients");
        let all_clients = measure(&name, clients, false, seconds).await?;
        // The strong probes write, so they come after the measurements of gets alone.
        let unloaded = measure("probes", 0, true, seconds.min(UNLOADED_SECONDS_MAX)).await?;
        let probed = measure(&format!("{name} and probes"), clients, true, seconds).await?;
        self.results.one_client = Some(one_client);
        self.results.all_clients = Some(all_clients);
        self.results.unloaded = Some(unloaded);
        self.results.probed = Some(probed);
        Ok(())
    }

    async fn ycsb(&mut self) -> Result<()> {
        for (&distribution, seed) in self.plan.distributions.iter().zip(2..) {
            let generator = Generator::new(&self.rows, distribution, seed);
            self.warm_up(&generator, Part::Ycsb).await?;
            for &workload in &self.plan.workloads {
                let traffic = Traffic {
                    workload,
                    clients: self.plan.clients,
                    probes: false,
                    seconds: self.plan.seconds,
                };
                let measurement = generator.measure(&self.server, traffic).await?;
                self.report(&measurement.name(), &measurement.text());
                self.results.ycsb.push(measurement);
            }
        }
        Ok(())
    }

    /// Fills the server's cache with gets. They are not delayed, because a slow disk would need minutes.
    async fn warm_up(&self, generator: &Generator<'_>, part: Part) -> Result<()> {
        if self.plan.warm_up_seconds > 0.0 {
            self.server.reads()?.set_latency(Duration::ZERO)?;
            let traffic = Traffic {
                workload: Workload::C,
                clients: self.plan.clients,
                probes: false,
                seconds: self.plan.warm_up_seconds,
            };
            let measurement = generator.measure(&self.server, traffic).await?;
            self.report("warm-up without read latency", &measurement.text());
        }
        self.delay_reads(part)
    }

    async fn copy(&mut self) -> Result<()> {
        check_space(self.plan, self.server.database, self.rows.count)?;
        let (print, label) = (self.print, self.results.label());
        let loading_at = self.loading_at.context("the rows were not loaded")?;
        let copied = with_progress(self.server.copy_to_new_replica(loading_at), |seconds| {
            print(&format!("{label} copy: still running after {seconds} s"));
        })
        .await?;
        self.report("copy", &copied.text(self.results.stored_bytes));
        self.results.copy = Some(copied);
        Ok(())
    }

    fn delay_reads(&self, part: Part) -> Result<()> {
        self.server
            .reads()?
            .set_latency(self.plan.read_latency(part))
    }

    fn report(&self, what: &str, text: &str) {
        (self.print)(&format!("{} {what}: {text}", self.results.label()));
    }
}

/// Runs `work`, and calls `progress` with the elapsed seconds at intervals.
async fn with_progress<T>(work: impl Future<Output = T>, progress: impl Fn(u64)) -> T {
    let began = Instant::now();
    let mut work = std::pin::pin!(work);
    loop {
        match tokio::time::timeout(PROGRESS_EVERY, &mut work).await {
            Ok(outcome) => return outcome,
            Err(_) => progress(began.elapsed().as_secs()),
        }
    }
}
