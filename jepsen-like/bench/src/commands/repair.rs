//! `hansa-jepsen bench repair`: measures the cost of finding the rows that differ between two replicas.

use anyhow::Result;
use clap::Args;

use super::common::{command, print_results};
use crate::bench::repair;
use crate::bench::table;

/// The maximum number of rows. Two replicas of this size need a few hundred MB.
const KEYS_MAX: u64 = 10_000_000;

/// Options of `bench repair`.
#[derive(Args, Clone, Copy, Debug)]
pub struct RepairArgs {
    /// Number of rows across the two replicas.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// Seed for the random rows and hashes.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Print the results as one JSON object instead of a table.
    #[arg(long)]
    json: bool,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a method misses a difference or reports a wrong difference.
pub fn repair(args: &RepairArgs) -> Result<bool> {
    let document = repair::measure(command(), args.keys, args.seed)?;
    let text = table::repair(&document);
    print_results(args.json, &document, &text, &document.bars)
}
