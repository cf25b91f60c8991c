//! `hansa-jepsen features`: tests security, change streams and backups together, during topology changes and faults.

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::Args;

use crate::features::Options;

/// Options of `features`.
#[derive(Args, Debug)]
pub struct FeaturesArgs {
    /// Number of random steps to run after the fixed steps.
    #[arg(long, default_value_t = 0)]
    random_steps: u16,
    /// Seed for the random steps (default: a new seed for each run).
    #[arg(long)]
    seed: Option<u64>,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Enable this mutant in the nodes; the binary must be built with the `mutants` feature.
    #[arg(long, requires = "bin")]
    mutant: Option<String>,
    /// Output directory for the nodes' logs and data, the backup and the list of writes.
    #[arg(long, default_value = "jepsen-features")]
    out: PathBuf,
    /// Delete the previous run in the output directory first.
    #[arg(long)]
    replace: bool,
}

/// Executes a feature run and returns whether it passed.
///
/// # Errors
/// Fails if the output directory cannot be used, the first cluster does not start, or the run is interrupted.
pub fn features(args: FeaturesArgs) -> anyhow::Result<bool> {
    let options = Options {
        seed: args.seed.unwrap_or_else(rand::random),
        random_steps: args.random_steps.into(),
        program: args.bin,
        mutant: args.mutant,
        folder: args.out,
        replace: args.replace,
    };
    let (seed, folder) = (options.seed, options.folder.display());
    println!("seed {seed}; logs in {folder}");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let passed = runtime.block_on(async {
        tokio::select! {
            passed = crate::features::run(&options) => passed,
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
