//! `hansa-jepsen bench security`: measures the cost of TLS, access rules and encryption.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::bench::{command, run_measurement, say, three_regions};
use crate::bench::Database;
use crate::bench::document::Facts;
use crate::bench::security::compare;

/// Options of `bench security`.
#[derive(Args, Clone, Debug)]
pub struct SecurityArgs {
    /// Number of times to run each load on each cluster, alternating between the clusters.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Duration of each load in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    time: u64,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started, or rejects an operation.
pub fn security(args: &SecurityArgs) -> Result<bool> {
    let setup = three_regions(args.bin.clone());
    let facts = Facts::gather(command(), &[Database::Hansa], &setup);
    let document =
        run_measurement(|_| compare(&setup, facts, args.rounds, Duration::from_secs(args.time)))?;
    say(args.json, &document, &document.text(), &document.bars)
}
