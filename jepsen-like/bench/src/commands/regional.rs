//! `hansa-jepsen bench regional`: compares the latency of regional operations with that of an eventual put.

use anyhow::Result;
use clap::Args;
use serde_json::json;

use super::common::{CommonArgs, run_measurement};
use crate::bench::Database;
use crate::bench::document::VERSION;
use crate::bench::regional::{Medians, bars, measure};

/// Options of `bench regional`.
#[derive(Args, Clone, Debug)]
pub struct RegionalArgs {
    /// Number of samples of each operation.
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    samples: u16,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When the program is missing, or a request fails.
pub fn regional(args: &RegionalArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    Database::Hansa.program(&setup)?;
    let all = run_measurement(|_| measure(&setup, args.samples))?;
    let text: String = all.iter().map(Medians::line).collect();
    let bars = bars(&all);
    let document = json!({"version": VERSION, "facts": facts, "medians": all, "bars": bars});
    args.common.print(&document, &text, &bars)
}
