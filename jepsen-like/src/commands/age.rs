//! `hansa-jepsen bench age`: what an old cluster costs beside a new one.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use super::bench::{command, run_measurement, say, three_regions};
use crate::bench::Database;
use crate::bench::age::{Age, grow_old};
use crate::bench::document::Facts;

/// How the cluster grows old.
#[derive(Args, Clone, Debug)]
pub struct AgeArgs {
    /// Shards of each of three keyspaces.
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(1..=4096))]
    shards: u32,
    /// Nodes of each region; every one holds all shards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Restarts of nodes; every second one is a kill.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(..=100_000))]
    restarts: u64,
    /// Keys that are written and deleted.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(..=100_000_000))]
    deletions: u64,
    /// How long the cluster is left alone then, seconds: across oceans, forgetting a million deleted keys takes over half an hour.
    #[arg(long, default_value_t = 2700, value_parser = clap::value_parser!(u64).range(..=86_400))]
    rest: u64,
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
/// When a cluster can not be started, ends, or does not settle.
pub fn age(args: &AgeArgs) -> Result<bool> {
    let mut setup = three_regions(args.bin.clone());
    setup.layout.nodes_per_region = args.nodes.into();
    let facts = Facts::gather(command(), &[Database::Hansa], &setup);
    let age = Age {
        shards: args.shards,
        restarts: args.restarts as usize,
        deletions: args.deletions,
        rest: args.rest,
    };
    let document = run_measurement(|_| async move { grow_old(&setup, facts, age).await })?;
    say(args.json, &document, &document.text(), &document.bars)
}
