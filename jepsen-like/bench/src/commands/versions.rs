//! `hansa-jepsen bench versions`: compares the throughput of a `hansa` binary with an earlier binary.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::bench::{command, run_measurement, say, three_regions};
use crate::bench::Database;
use crate::bench::document::Facts;
use crate::bench::versions::compare;

/// Options of `bench versions`.
#[derive(Args, Clone, Debug)]
pub struct VersionsArgs {
    /// Path of the earlier `hansa` binary, built with the same profile and features.
    before: PathBuf,
    /// Number of times to run each load on each cluster, alternating between the clusters.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Duration of each load in seconds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    time: u64,
    /// Number of nodes per region; every node holds all shards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Path of the `hansa` binary (default: the binary in the same directory as this program).
    #[arg(long)]
    bin: Option<PathBuf>,
    /// Print the results as one JSON object.
    #[arg(long)]
    json: bool,
}

/// Measures, prints, and says whether no bar was missed.
///
/// # Errors
/// When a cluster can not be started, or refuses an operation.
pub fn versions(args: &VersionsArgs) -> Result<bool> {
    let mut setup = three_regions(args.bin.clone());
    setup.layout.nodes_per_region = args.nodes.into();
    let facts = Facts::gather(command(), &[Database::Hansa], &setup);
    let rounds = (args.rounds, Duration::from_secs(args.time));
    let document = run_measurement(|_| compare(&setup, facts, &args.before, rounds))?;
    say(args.json, &document, &document.text(), &document.bars)
}
