//! `hansa-jepsen bench indexes`: checks the performance targets of secondary indexes and of strong range queries.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use hansa_jepsen_cluster::cluster::process::in_path;

use super::common::{
    command, optional_program, print_parts, run_measurement, single_threaded_runtime,
    text_with_bars, three_regions, until_interrupted,
};
use super::large::{MIB_MAX, MONGODB_CACHE_MIB_MIN, row_count};
use crate::bench::Database;
use crate::bench::document::Facts;
use crate::bench::indexes::{Part, Plan, measure_clusters};
use crate::bench::parts::{PartResults as _, select};

/// Options of `bench indexes`.
#[derive(Args, Clone, Debug)]
pub struct IndexesArgs {
    /// Parts to run, separated by commas (default: all).
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Path of a `hansa` binary from before indexes for the part `puts`, built with the same profile and features (default: compare with
    /// --bin without an index).
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Number of rounds of each load.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Duration of each load in each round, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=600))]
    time: u64,
    /// Number of clients per node in the parts `puts` and `traffic`.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    clients: u16,
    /// Number of clients per node for the throughput of the part `unique`.
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    unique_clients: u16,
    /// Number of latency samples for each request and region in the parts `strong-range` and `unique`.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u16).range(1..=1000))]
    samples: u16,
    /// Number of rows in the parts `backfill` and `queries`; must be a multiple of 100.
    #[arg(long, default_value_t = 1_000_000, value_parser = row_count)]
    rows: u64,
    /// Number of measured queries of each kind in the part `queries`.
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    queries: u32,
    /// Cache size of each database in the parts `backfill` and `queries`, in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = clap::value_parser!(u64).range(MONGODB_CACHE_MIB_MIN..=MIB_MAX))]
    cache_mib: u64,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Path of the `mongod` binary (default: the one in PATH; without one, MongoDB is not measured).
    #[arg(long)]
    mongod: Option<PathBuf>,
    /// Print the results as one JSON object; the text goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a program is missing, or a part fails. The results of the other parts are printed first.
pub fn indexes(args: &IndexesArgs) -> Result<bool> {
    let setup = three_regions(args.bin.clone());
    let mongod = args.mongod.clone().or_else(|| in_path("mongod"));
    let plan = Plan {
        parts: select(&args.parts),
        hansa: Database::Hansa.program(&setup)?,
        baseline: optional_program("--baseline", args.baseline.as_deref())?,
        mongod: optional_program("--mongod", mongod.as_deref())?,
        rounds: args.rounds,
        seconds: args.time,
        clients: args.clients.into(),
        unique_clients: args.unique_clients.into(),
        samples: args.samples.into(),
        rows: args.rows,
        queries: args.queries as usize,
        cache_mib: args.cache_mib,
    };
    let facts = Facts::gather(command(), &[Database::Hansa], &setup);
    let mut document =
        run_measurement(|_| async { Ok(measure_clusters(&setup, facts, &plan).await) })?;
    // Hansa's SDK uses background tasks. On several threads, each of its requests would pay for more wake-ups than MongoDB's.
    let one_thread = single_threaded_runtime()?;
    one_thread.block_on(until_interrupted(async {
        document.measure_one_node(&plan).await;
        Ok(())
    }))?;

    if args.json {
        let text = document.results.text();
        eprint!("{}", text_with_bars(&text, &document.bars));
    }
    print_parts(args.json, &document)
}
