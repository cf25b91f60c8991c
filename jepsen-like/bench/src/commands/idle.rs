//! `hansa-jepsen bench idle`: measures the CPU time of a cluster that is idle or nearly idle.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, print_parts, run_measurement};
use crate::bench::Database;
use crate::bench::idle::{Part, Plan, measure};
use crate::bench::parts::select;

/// Options of `bench idle`.
#[derive(Args, Clone, Debug)]
pub struct IdleArgs {
    /// Parts to run, separated by commas (default: all).
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Strong operations per second in all regions together.
    #[arg(long, default_value_t = 220, value_parser = clap::value_parser!(u32).range(1..=500))]
    rate: u32,
    /// Number of keys to write before the gets and the puts.
    #[arg(long, default_value_t = 9000, value_parser = clap::value_parser!(u64).range(3..=1_000_000))]
    keys: u64,
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=3600))]
    time: u64,
    /// Duration of the unmeasured warm-up of each part, in seconds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(0..=3600))]
    warm_up: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. It has no targets, so it returns true.
///
/// # Errors
/// When the program is missing, or a part fails. The results of the other parts are printed first.
pub fn idle(args: &IdleArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    Database::Hansa.program(&setup)?;
    let plan = Plan {
        parts: select(&args.parts),
        rate: args.rate,
        keys: args.keys,
        warm_up: Duration::from_secs(args.warm_up),
        time: Duration::from_secs(args.time),
    };
    let document =
        run_measurement(
            |generator| async move { Ok(measure(&setup, facts, &plan, &generator).await) },
        )?;
    print_parts(args.common.json, &document)
}
