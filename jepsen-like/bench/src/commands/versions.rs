//! `hansa-jepsen bench versions`: compares a `hansa` binary with an earlier binary.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, run_measurement};
use crate::bench::parts::select;
use crate::bench::versions::{Workload, compare};

/// Options of `bench versions`.
#[derive(Args, Clone, Debug)]
pub struct VersionsArgs {
    /// Path of the earlier `hansa` binary, built with the same profile and features.
    before: PathBuf,
    /// Loads to run, separated by commas (default: all).
    #[arg(long, value_enum, value_delimiter = ',')]
    loads: Vec<Workload>,
    /// Number of times to run each load on each cluster, alternating between the clusters.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Duration of each load in each round, in seconds.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=600))]
    time: u64,
    /// Number of nodes per region; every node holds all shards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the comparison and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started, or rejects an operation.
pub fn versions(args: &VersionsArgs) -> Result<bool> {
    let (mut setup, facts) = args.common.prepare();
    setup.layout.nodes_per_region = args.nodes.into();
    let loads = select(&args.loads);
    let time = Duration::from_secs(args.time);
    let comparison =
        run_measurement(|_| compare(&setup, facts, &args.before, &loads, args.rounds, time))?;
    let (text, bars) = (comparison.text(), &comparison.document.bars);
    args.common.print(&comparison, &text, bars)
}
