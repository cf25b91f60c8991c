//! `hansa-jepsen bench security`: measures the cost of TLS, access rules and encryption.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, run_measurement};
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
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started, or rejects an operation.
pub fn security(args: &SecurityArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    let document =
        run_measurement(|_| compare(&setup, facts, args.rounds, Duration::from_secs(args.time)))?;
    args.common
        .print(&document, &document.text(), &document.bars)
}
