//! `hansa-jepsen features`, `sdk`, `sites`, `transactions`, `indexes` and `dynamodb`: runs that take a cluster through a series of faults.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use tokio::runtime::Builder;

use crate::features::Options;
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

/// Executes a feature run and returns whether it passed.
///
/// # Errors
/// Fails if the output directory cannot be used, the first cluster does not start, or the run is interrupted.
pub fn features(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-features", crate::features::run)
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
/// Fails like [`features`], and also if `libfaketime` is not installed or a site does not start.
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
        let program = path.canonicalize().ok().filter(|it| it.is_file());
        let problem = || {
            format!(
                "{} is not a file: pass the path of hansa-sink to --sink-bin",
                path.display()
            )
        };
        restores = Some(Restores {
            program: program.with_context(problem)?,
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
#[doc(hidden)]
pub fn dynamodb(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-dynamodb", crate::features::dynamodb::run)
}

/// Executes an alarm run and returns whether it passed.
///
/// # Errors
/// Fails like [`indexes`].
#[doc(hidden)]
pub fn alarms(args: FeaturesArgs) -> anyhow::Result<bool> {
    execute(args, "jepsen-alarms", crate::features::alarms::run)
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
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let passed = runtime.block_on(async {
        tokio::select! {
            passed = run(&options) => passed,
            // Dropping the run stops its processes.
            _ = tokio::signal::ctrl_c() => bail!("interrupted"),
        }
    })?;
    match passed {
        true => println!("clean (seed {seed})"),
        false => println!("FAILED (seed {seed}); logs in {folder}"),
    }
    Ok(passed)
}
