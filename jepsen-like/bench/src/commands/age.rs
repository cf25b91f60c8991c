//! `hansa-jepsen bench age`: compares an aged cluster with a new cluster.

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, run_measurement};
use crate::bench::age::{Age, grow_old};

/// Options of `bench age`.
#[derive(Args, Clone, Debug)]
pub struct AgeArgs {
    /// Number of shards in each of the three keyspaces.
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(1..=4096))]
    shards: u32,
    /// Number of nodes per region; every node holds all shards.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Number of node restarts; every second restart kills the process.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u64).range(..=100_000))]
    restarts: u64,
    /// Number of keys to write and delete.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(..=100_000_000))]
    deletions: u64,
    /// Idle time afterward, in seconds; collecting a million tombstones between continents takes over half an hour.
    #[arg(long, default_value_t = 2700, value_parser = clap::value_parser!(u64).range(..=86_400))]
    rest: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started, exits, or does not converge.
pub fn age(args: &AgeArgs) -> Result<bool> {
    let (mut setup, facts) = args.common.prepare();
    setup.layout.nodes_per_region = args.nodes.into();
    let age = Age {
        shards: args.shards,
        restarts: args.restarts as usize,
        deletions: args.deletions,
        rest: args.rest,
    };
    let document = run_measurement(|_| async move { grow_old(&setup, facts, age).await })?;
    args.common
        .print(&document, &document.text(), &document.bars)
}
