//! `hansa-jepsen bench large`: measures a node whose data is larger than its cache, and compares it with MongoDB.

use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use hansa_jepsen_cluster::cluster::process::in_path;

use super::common::{
    command, print_results, single_threaded_runtime, text_with_bars, three_regions,
};
use crate::bench::keys::KEYS_MAX;
use crate::bench::large::{
    self, Database, Distribution, LoadWith, PARTITION_ROWS, Part, Plan, Workload,
};
use crate::bench::parts::PartResults as _;

/// The smallest cache that MongoDB accepts.
pub(super) const MONGODB_CACHE_MIB_MIN: u64 = 256;
/// With this value size, a partition still fits in one atomic write and in one page of a scan.
const VALUE_BYTES_MAX: i64 = 10_000;
/// The largest cache or history, which is 16 TiB.
pub(super) const MIB_MAX: u64 = 1 << 24;

/// Options of `bench large`.
#[derive(Args, Clone, Debug)]
pub struct LargeArgs {
    /// Databases to measure, separated by commas (default: hansa, and mongodb if it is installed).
    #[arg(long, value_enum, value_delimiter = ',')]
    target: Vec<Database>,
    /// Number of rows in each data set, separated by commas; each must be a multiple of 100.
    #[arg(long, value_delimiter = ',', default_value = "200000,2000000,20000000", value_parser = row_count)]
    rows: Vec<u64>,
    /// Value size in bytes.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u16).range(1..=VALUE_BYTES_MAX))]
    value_bytes: u16,
    /// Parts to run on each data set, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "load,restart,gets,ycsb,copy"
    )]
    parts: Vec<Part>,
    /// Latency to add to each disk read, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 2.0, value_parser = |text: &str| decimal(text, 0.0..=1000.0))]
    read_latency: f64,
    /// Parts during which --read-latency applies, separated by commas.
    #[arg(
        long,
        value_name = "PARTS",
        value_enum,
        value_delimiter = ',',
        default_value = "gets,ycsb"
    )]
    delayed: Vec<Part>,
    /// Cache size of each database in MiB.
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = clap::value_parser!(u64).range(1..=MIB_MAX))]
    cache_mib: u64,
    /// Limit Hansa's change history to this many MiB, to save disk space (default: the node's default).
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=MIB_MAX))]
    history_mib: Option<u64>,
    /// Request that loads the rows into Hansa.
    #[arg(long, value_name = "REQUEST", value_enum, default_value = "batch")]
    load_with: LoadWith,
    /// YCSB workloads to run, in this order, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "c,b,e,a")]
    workloads: Vec<Workload>,
    /// Key distributions of the YCSB workloads, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "uniform,zipfian"
    )]
    distributions: Vec<Distribution>,
    /// Number of concurrent clients.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=1000))]
    clients: u16,
    /// Duration of each measurement in seconds; fractions are allowed.
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0, value_parser = |text: &str| decimal(text, 0.01..=3600.0))]
    time: f64,
    /// Duration of the gets that fill the cache, before the part `gets` and before each key distribution.
    #[arg(long, value_name = "SECONDS", default_value_t = 5.0, value_parser = |text: &str| decimal(text, 0.0..=3600.0))]
    warm_up: f64,
    /// Stop after this many seconds, and list the parts that were not measured.
    #[arg(long, value_name = "SECONDS", default_value_t = 7200, value_parser = clap::value_parser!(u64).range(1..=604_800))]
    within: u64,
    /// Directory on the disk to measure; the run deletes its files at the end (default: the temporary directory).
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Path of the `mongod` binary (default: the one in PATH).
    #[arg(long)]
    mongod: Option<PathBuf>,
    /// Print the results as one JSON object; the text goes to standard error.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark, and returns whether all parts were measured and no target was missed.
///
/// # Errors
/// Fails if a program is missing, or if the disk has too little free space.
pub fn large(args: &LargeArgs) -> Result<bool> {
    let plan = args.plan()?;
    let print = |line: &str| match args.json {
        true => eprintln!("{line}"),
        false => println!("{line}"),
    };
    let runtime = single_threaded_runtime()?;
    let document = runtime.block_on(large::run(plan, command(), &print))?;
    let text = document.results.text();
    if args.json {
        eprint!("{}", text_with_bars(&text, &document.bars));
    }
    let none_missed = print_results(args.json, &document, &text, &document.bars)?;
    Ok(none_missed && document.failures.is_empty())
}

impl LargeArgs {
    fn plan(&self) -> Result<Plan> {
        let mongod = self.mongod.clone().or_else(|| in_path("mongod"));
        let mut databases = self.target.clone();
        if databases.is_empty() {
            databases.push(Database::Hansa);
            databases.extend(mongod.is_some().then_some(Database::Mongodb));
        }
        let mut programs = Vec::new();
        for database in databases {
            let program = match database {
                Database::Hansa => three_regions(self.bin.clone()).spec().binary()?,
                Database::Mongodb => {
                    ensure!(
                        self.cache_mib >= MONGODB_CACHE_MIB_MIN,
                        "MongoDB needs a cache of at least {MONGODB_CACHE_MIB_MIN} MiB: raise --cache-mib, or pass \
                         --target hansa"
                    );
                    std::path::absolute(mongod.as_ref().context(
                        "mongod is not in PATH: install MongoDB, pass its path with --mongod, or remove mongodb \
                         from --target",
                    )?)?
                }
            };
            programs.push((database, program));
        }
        let folder = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        Ok(Plan {
            programs,
            rows: self.rows.clone(),
            value_bytes: self.value_bytes.into(),
            parts: self.parts.clone(),
            delayed: self.delayed.clone(),
            read_latency_ms: self.read_latency,
            cache_mib: self.cache_mib,
            history_mib: self.history_mib,
            load_with: self.load_with,
            workloads: self.workloads.clone(),
            distributions: self.distributions.clone(),
            clients: self.clients.into(),
            seconds: self.time,
            warm_up_seconds: self.warm_up,
            within_seconds: self.within,
            folder: std::path::absolute(folder)?,
        })
    }
}

pub(super) fn row_count(text: &str) -> Result<u64, String> {
    let valid = |rows: &u64| (1..=KEYS_MAX).contains(rows) && rows.is_multiple_of(PARTITION_ROWS);
    let rows = text.parse().ok().filter(valid);
    rows.ok_or_else(|| {
        format!("expected a multiple of {PARTITION_ROWS} from {PARTITION_ROWS} to {KEYS_MAX}")
    })
}

fn decimal(text: &str, range: RangeInclusive<f64>) -> Result<f64, String> {
    let number = text.parse::<f64>().ok().filter(|it| range.contains(it));
    number.ok_or_else(|| {
        format!(
            "expected a number from {} to {}",
            range.start(),
            range.end()
        )
    })
}
