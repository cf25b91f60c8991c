//! `hansa-jepsen bench chart`: draws the latency chart from saved results.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::Args;

use crate::report;

/// Options of `bench chart`.
#[derive(Args, Clone, Debug)]
pub struct ChartArgs {
    /// File with the output of `bench --json`.
    results: PathBuf,
    /// SVG file to write.
    chart: PathBuf,
}

/// Reads the results and writes the chart.
///
/// # Errors
/// When a file cannot be read or written, or the results have no strong gets or puts.
pub fn chart(args: &ChartArgs) -> Result<()> {
    let name = args.results.display();
    let json =
        std::fs::read_to_string(&args.results).with_context(|| format!("cannot read {name}"))?;
    let chart =
        report::chart::render(&json).with_context(|| format!("cannot draw a chart from {name}"))?;
    report::save(&chart, &args.chart)
}
