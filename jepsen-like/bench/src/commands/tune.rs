//! `hansa-jepsen bench tune`: compares the predictions of `hansa tune` with the latencies that clients measure afterward.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde_json::json;

use super::common::{CommonArgs, run_measurement};
use crate::bench::Database;
use crate::bench::document::VERSION;
use crate::bench::tune::{Comparison, bars, measure};

/// Options of `bench tune`.
#[derive(Args, Clone, Debug)]
pub struct TuneArgs {
    /// Duration of each measurement, in seconds.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(5..=600))]
    seconds: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When the program is missing, or a request fails.
pub fn tune(args: &TuneArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    Database::Hansa.program(&setup)?;
    let all = run_measurement(|_| measure(&setup, Duration::from_secs(args.seconds)))?;
    let text: String = all.iter().map(Comparison::line).collect();
    let bars = bars(&all);
    let document = json!({"version": VERSION, "facts": facts, "comparisons": all, "bars": bars});
    args.common.print(&document, &text, &bars)
}
