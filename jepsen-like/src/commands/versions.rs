//! `hansa-jepsen bench versions`: the throughput of a `hansa` beside that of an earlier one.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::bench::{command, run_measurement, say, three_regions};
use crate::bench::Database;
use crate::bench::document::Facts;
use crate::bench::versions::compare;

/// What is compared, and for how long.
#[derive(Args, Clone, Debug)]
pub struct VersionsArgs {
    /// The `hansa` to compare with, built in the same way.
    before: PathBuf,
    /// How often each load is put on each cluster, in turn.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Seconds of each load.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=600))]
    time: u64,
    /// Nodes of each region; every one holds all shards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// The `hansa` to start; else the one beside this program.
    #[arg(long)]
    bin: Option<PathBuf>,
    /// One JSON object on standard output.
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
