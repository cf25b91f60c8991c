//! `hansa-jepsen bench streams`: compares change stream latency with etcd and Redis.

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, run_measurement};
use crate::bench::Database;
use crate::bench::streams::{self, Streams};

/// Options of `bench streams`.
#[derive(Args, Clone, Debug)]
pub struct StreamsArgs {
    /// Databases to measure, with one node each.
    #[arg(long, value_delimiter = ',', default_value = "hansa,etcd,redis")]
    target: Vec<Database>,
    /// Number of puts in the single-reader test; the fan-out test uses one fiftieth as many.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    puts: u32,
    /// Number of readers in the fan-out test.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    readers: u32,
    /// Number of 100-byte changes in the replay test.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=300_000))]
    replayed: u32,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a database cannot be started, or does not deliver a change.
pub fn streams(args: &StreamsArgs) -> Result<bool> {
    let (mut setup, facts) = args.common.prepare_for(&args.target);
    setup.layout.regions = 1;
    let streams = Streams {
        puts: args.puts as usize,
        readers: args.readers as usize,
        replayed: args.replayed as usize,
    };
    let document = run_measurement(|_| streams::measure(&setup, facts, &args.target, streams))?;
    args.common
        .print(&document, &document.text(), &document.bars)
}
