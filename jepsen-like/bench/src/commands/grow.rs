//! `hansa-jepsen bench grow`: measures the cost of rebalancing.

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, bytes, run_measurement};
use crate::bench::grow::{self, Grow};
use crate::bench::keys::KEYS_MAX;

/// The number of nodes that are added to each region and then removed.
const MORE: usize = 2;

/// Options of `bench grow`.
#[derive(Args, Clone, Debug)]
pub struct GrowArgs {
    /// Initial number of nodes in each of the three regions; two nodes per region are added and then removed.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=14))]
    nodes: u8,
    /// Number of clients per region; each client sends strong writes one after another.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=4096))]
    clients: u16,
    /// Duration of the load before the first rebalancing, in seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=3600))]
    time: u64,
    /// Number of rows that a new replica copies.
    #[arg(long, default_value_t = 400_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 1000, value_parser = |text: &str| bytes(text))]
    value_bytes: usize,
    /// Number of times to repeat the copy.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started or rejects a change, or rebalancing does not finish.
pub fn grow(args: &GrowArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    let nodes = usize::from(args.nodes);
    let grow = Grow {
        nodes: [nodes, nodes + MORE],
        clients: args.clients.into(),
        seconds: args.time,
        keys: args.keys,
        value_bytes: args.value_bytes,
        rounds: args.rounds,
    };
    let document = run_measurement(|_| grow::grow(&setup, facts, grow))?;
    args.common
        .print(&document, &document.text(), &document.bars)
}
