//! `hansa-jepsen features`, `sdk`, `sites`, `transactions`, `indexes`, `dynamodb`, `alarms`, `bad-day`, `recovery`, `memory` and `endurance`:
//! runs that take a cluster through a series of faults or loads.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, ValueEnum as _};
use hansa_consistency::availability::Feature;
use hansa_jepsen_check::random::Random;
use tokio::runtime::{Builder, Runtime};

use super::interruptible;
use crate::features::Options;
use crate::features::bad_day::Selection;
use crate::features::bad_day::case::{Case, Conditions, REPLICAS};
use crate::features::bad_day::table::FEATURES;
use crate::features::recovery::RecoveryPath;
use crate::features::sites::SitesPlan;
use crate::features::transactions::Restores;

/// The number of threads of the clients in an SDK run. With two, a cancellation can race with a reply.
const CLIENT_THREADS: usize = 2;

/// Options of `features`, `sdk`, `transactions`, `indexes` and `dynamodb`.
#[derive(Args, Debug)]
pub struct FeaturesArgs {
    /// Number of random steps to run after the fixed steps.
    #[arg(long, default_value_t = 0)]
    random_steps: u16,
    /// Seed for all random choices (default: a new seed for each run).
    #[arg(long)]
    seed: Option<u64>,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Enable this mutant in the nodes; the binary must be built with the `mutants` feature.
    #[arg(long, requires = "bin")]
    mutant: Option<String>,
    /// Output directory for the nodes' logs and data, and the list of requests (default: jepsen-COMMAND).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Delete the previous run in the output directory first.
    #[arg(long)]
    replace: bool,
}

/// Options of `sites`.
#[derive(Args, Debug)]
pub struct SitesArgs {
    /// Number of sites; half of them are cut off.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u8).range(2..=50))]
    sites: u8,
    /// Remove a node from each region of the hub during the outage, and add it again during the catch-up.
    #[arg(long)]
    rebalance: bool,
    /// Time after the outage within which all copies must equal the hub, in seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=120))]
    converge_within: u64,
    /// Seed for the writes (default: a new seed for each run).
    #[arg(long)]
    seed: Option<u64>,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Output directory for the logs and data, which only a failed run keeps (default: jepsen-sites).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Delete the previous run in the output directory first.
    #[arg(long)]
    replace: bool,
}

/// Options of `transactions`.
#[derive(Args, Debug)]
pub struct TransactionsArgs {
    #[command(flatten)]
    common: FeaturesArgs,
    /// Also run a continuous backup with this `hansa-sink` binary, and check the bank at restored times.
    #[arg(long)]
    sink_bin: Option<PathBuf>,
    /// Number of times to restore.
    #[arg(long, default_value_t = 100, requires = "sink_bin", value_parser = clap::value_parser!(u16).range(1..))]
    restores: u16,
}

/// Options of `bad-day`.
#[derive(Args, Debug)]
pub struct BadDayArgs {
    /// Run only these cases: a condition such as node-down, or a pair such as region-cut+lost-disk@2, where @2 is the second region.
    #[arg(long, value_delimiter = ',', value_parser = Conditions::parse)]
    conditions: Vec<Conditions>,
    /// Use only this number of replicas in each region (default: both).
    #[arg(long, value_parser = PossibleValuesParser::new(["1", "3"]).try_map(|it| it.parse::<usize>()))]
    replicas: Option<usize>,
    /// Probe only these features instead of running all workloads, for example to replay one cell.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(FEATURES.map(|it| it.1)).try_map(feature))]
    features: Vec<Feature>,
    /// Number of random pairs of conditions for each number of replicas.
    #[arg(long, default_value_t = 2, conflicts_with = "conditions", value_parser = clap::value_parser!(u8).range(..=100))]
    pairs: u8,
    /// Instead of the cases, run a rolling upgrade and rollbacks with three replicas, from this `hansa` binary of release 0.5.0.
    #[arg(long, value_name = "BIN", conflicts_with_all = ["conditions", "replicas", "pairs"])]
    upgrade_from: Option<PathBuf>,
    /// Seed for the pairs and the requests.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Path of the `hansa-sink` binary (default: the binary in the same directory as this program, if there is one).
    #[arg(long)]
    sink_bin: Option<PathBuf>,
    /// Output directory for the logs, and for the data of clusters that did not recover (default: jepsen-bad-day).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Delete the previous results of these cases in the output directory first.
    #[arg(long)]
    replace: bool,
}

/// Options of `recovery`.
#[derive(Args, Debug)]
pub struct RecoveryArgs {
    /// Run only these paths (default: all).
    #[arg(long, value_delimiter = ',')]
    paths: Vec<RecoveryPath>,
    /// Seed for the requests.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Path of the `hansa-sink` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    sink_bin: Option<PathBuf>,
    /// Output directory for the logs, data and backups (default: jepsen-recovery).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Delete the previous results of these paths in the output directory first.
    #[arg(long)]
    replace: bool,
}

/// Options of `memory`.
#[derive(Args, Debug)]
pub struct MemoryArgs {
    /// Test only the calls whose names start with these prefixes, such as grpc:Kv.Put, http:kv/ or dynamodb (default: all).
    #[arg(long, value_delimiter = ',')]
    calls: Vec<String>,
    /// Limit the generated floods to this size in KiB, for an unoptimized node (default: the body limit of each API).
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    flood_kib: Option<u16>,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Output directory for the node's log and data (default: jepsen-memory).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Delete the previous run in the output directory first.
    #[arg(long)]
    replace: bool,
}

/// Options of `endurance`.
#[derive(Args, Debug)]
pub struct EnduranceArgs {
    /// Duration of the load, such as 90s, 45m or 2h; a run of less than 30m reports its figures, but does not pass.
    #[arg(long, default_value = "1h", value_parser = duration)]
    duration: Duration,
    /// Requests per second of all clients together.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=2000))]
    rate: u32,
    /// Seed for the requests.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Output directory for the samples, logs and data (default: jepsen-endurance).
    #[arg(long)]
    out: Option<PathBuf>,
    /// Delete the previous run in the output directory first.
    #[arg(long)]
    replace: bool,
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    let parse = |(suffix, seconds): (char, u64)| {
        let count: u32 = text.strip_suffix(suffix)?.parse().ok()?;
        (count > 0).then_some(Duration::from_secs(u64::from(count) * seconds))
    };
    let parsed = [('s', 1), ('m', 60), ('h', 3600)]
        .into_iter()
        .find_map(parse);
    parsed.ok_or("expected a positive whole number followed by s, m or h, such as 45m")
}

fn feature(name: String) -> Result<Feature, &'static str> {
    let found = FEATURES.iter().find(|it| it.1 == name);
    found.map(|it| it.0).ok_or("unknown feature")
}

fn sink_program(path: &Path) -> anyhow::Result<PathBuf> {
    let program = path.canonicalize().ok().filter(|it| it.is_file());
    program.with_context(|| {
        format!(
            "{} is not a file: pass the path of hansa-sink to --sink-bin",
            path.display()
        )
    })
}

fn earlier_program(path: &Path) -> anyhow::Result<PathBuf> {
    let program = path.canonicalize().ok().filter(|it| it.is_file());
    program.with_context(|| {
        format!(
            "{} is not a file: pass the `hansa` binary of release 0.5.0 to --upgrade-from",
            path.display()
        )
    })
}

/// Executes a feature run and returns whether it passed.
///
/// # Errors
/// Fails if the output directory cannot be used, the first cluster does not start, or the run is interrupted.
pub fn features(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-features", crate::features::streams::run)
}

/// Executes an SDK run and returns whether it passed.
///
/// # Errors
/// Fails like [`features`].
pub fn sdk(args: FeaturesArgs) -> anyhow::Result<bool> {
    let clients = Builder::new_multi_thread()
        .worker_threads(CLIENT_THREADS)
        .enable_all()
        .build()
        .context("cannot start the clients' runtime")?;
    execute(args, "jepsen-sdk", async |options: &Options| {
        crate::features::sdk::run(options, clients.handle()).await
    })
}

/// Executes a site run and returns whether it passed.
///
/// # Errors
/// Fails like [`features`], and also if `libfaketime` is not installed.
pub fn sites(args: SitesArgs) -> anyhow::Result<bool> {
    let plan = SitesPlan {
        sites: args.sites.into(),
        rebalance: args.rebalance,
        converge_within: Duration::from_secs(args.converge_within),
    };
    let common = FeaturesArgs {
        random_steps: 0,
        seed: args.seed,
        bin: args.bin,
        mutant: None,
        out: args.out,
        replace: args.replace,
    };
    execute(common, "jepsen-sites", async |options: &Options| {
        crate::features::sites::run(options, plan).await
    })
}

/// Executes a transaction run and returns whether it passed.
///
/// # Errors
/// Fails like [`features`], and also if `libfaketime` or the given `hansa-sink` binary is missing.
pub fn transactions(args: TransactionsArgs) -> anyhow::Result<bool> {
    let mut restores = None;
    if let Some(path) = &args.sink_bin {
        restores = Some(Restores {
            program: sink_program(path)?,
            count: args.restores.into(),
        });
    }
    execute(
        args.common,
        "jepsen-transactions",
        async |options: &Options| {
            crate::features::transactions::run(options, restores.as_ref()).await
        },
    )
}

/// Executes an index run and returns whether it passed.
///
/// # Errors
/// Fails like [`features`], and also if there are random steps and `libfaketime` is not installed.
pub fn indexes(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-indexes", crate::features::indexes::run)
}

/// Executes a DynamoDB run and returns whether it passed.
///
/// # Errors
/// Fails like [`features`].
pub fn dynamodb(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-dynamodb", crate::features::dynamodb::run)
}

/// Executes an alarm run and returns whether it passed.
///
/// # Errors
/// Fails like [`indexes`].
pub fn alarms(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-alarms", crate::features::alarms::run)
}

/// Executes the bad-day test and returns whether its results agree with the expected failures.
///
/// # Errors
/// Fails like [`features`], and also if a cluster cannot be set up, or wrong clocks need `libfaketime` and it is not installed.
pub fn bad_day(args: BadDayArgs) -> anyhow::Result<bool> {
    let needs_sink = [Feature::Sink, Feature::ContinuousBackup]
        .iter()
        .any(|it| args.features.contains(it));
    let sink = match &args.sink_bin {
        Some(path) => Some(sink_program(path)?),
        None if !needs_sink && !args.features.is_empty() => None,
        None => sink_program(&std::env::current_exe()?.with_file_name("hansa-sink")).ok(),
    };
    if needs_sink && sink.is_none() {
        bail!("sinks and backups need hansa-sink: pass its path with --sink-bin");
    }
    let earlier = args
        .upgrade_from
        .as_deref()
        .map(earlier_program)
        .transpose()?;
    let (mut random, mut cases) = (Random::new(args.seed), Vec::new());
    for replicas in REPLICAS {
        let mut all = Conditions::all(&mut random, args.pairs.into());
        if !args.conditions.is_empty() {
            all.clone_from(&args.conditions);
        }
        for conditions in all {
            let case = Case {
                replicas,
                conditions,
            };
            if args.replicas.is_none_or(|it| it == replicas) && !cases.contains(&case) {
                cases.push(case);
            }
        }
    }
    let selection = Selection {
        cases,
        features: args.features,
        sink,
    };
    let common = FeaturesArgs {
        random_steps: 0,
        seed: Some(args.seed),
        bin: args.bin,
        mutant: None,
        out: args.out,
        replace: args.replace,
    };
    execute(
        common,
        "jepsen-bad-day",
        async |options: &Options| match earlier {
            Some(earlier) => {
                crate::features::bad_day::upgrade::run(options, &selection, earlier).await
            }
            None => crate::features::bad_day::run(options, selection).await,
        },
    )
}

/// Executes the recovery test and returns whether all of its paths passed.
///
/// # Errors
/// Fails like [`features`], and also if `hansa-sink` is missing.
pub fn recovery(args: RecoveryArgs) -> anyhow::Result<bool> {
    let beside = std::env::current_exe()?.with_file_name("hansa-sink");
    let sink = sink_program(&args.sink_bin.unwrap_or(beside))?;
    let mut paths = RecoveryPath::value_variants().to_vec();
    paths.retain(|it| args.paths.is_empty() || args.paths.contains(it));
    let common = FeaturesArgs {
        random_steps: 0,
        seed: Some(args.seed),
        bin: args.bin,
        mutant: None,
        out: args.out,
        replace: args.replace,
    };
    execute(common, "jepsen-recovery", async |options: &Options| {
        crate::features::recovery::run(options, &paths, &sink).await
    })
}

/// Executes the memory test and returns whether all selected calls passed.
///
/// # Errors
/// Fails like [`features`].
pub fn memory(args: MemoryArgs) -> anyhow::Result<bool> {
    let selection = crate::features::memory::Selection {
        calls: args.calls,
        flood_bytes: args.flood_kib.map(|it| usize::from(it) << 10),
    };
    let common = FeaturesArgs {
        random_steps: 0,
        seed: Some(1),
        bin: args.bin,
        mutant: None,
        out: args.out,
        replace: args.replace,
    };
    execute(common, "jepsen-memory", async |options: &Options| {
        crate::features::memory::run(options, &selection).await
    })
}

/// Executes the endurance run and returns whether the resources of all nodes leveled off.
///
/// # Errors
/// Fails like [`features`].
pub fn endurance(args: EnduranceArgs) -> anyhow::Result<bool> {
    let (duration, rate) = (args.duration, args.rate);
    let common = FeaturesArgs {
        random_steps: 0,
        seed: Some(args.seed),
        bin: args.bin,
        mutant: None,
        out: args.out,
        replace: args.replace,
    };
    execute(common, "jepsen-endurance", async |options: &Options| {
        crate::features::endurance::run(options, duration, rate).await
    })
}

fn execute(
    args: FeaturesArgs,
    default_folder: &str,
    run: impl AsyncFnOnce(&Options) -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    let options = Options {
        seed: args.seed.unwrap_or_else(rand::random),
        random_steps: args.random_steps.into(),
        program: args.bin,
        mutant: args.mutant,
        folder: args.out.unwrap_or_else(|| default_folder.into()),
        replace: args.replace,
    };
    let (seed, folder) = (options.seed, options.folder.display());
    println!("seed {seed}; logs in {folder}");
    let runtime = Runtime::new().context("cannot start the runtime")?;
    let passed = runtime.block_on(interruptible(run(&options), "interrupted"))?;
    match passed {
        true => println!("clean (seed {seed})"),
        false => println!("FAILED (seed {seed}); logs in {folder}"),
    }
    Ok(passed)
}
