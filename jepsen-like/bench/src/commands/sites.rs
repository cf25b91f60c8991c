//! `hansa-jepsen bench sites`: measures the cost of edge sites at the hub, on the link and at a site.

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, run_measurement};
use crate::bench::sites::{self, Parameters};

/// Options of `bench sites`.
#[derive(Args, Clone, Debug)]
pub struct SitesArgs {
    /// Number of change streams that wait on other prefixes while the hub is written.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    streams: u32,
    /// Duration of the writes without streams, and again with them, in seconds. A stream is renewed every 20 seconds.
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u64).range(1..=3600))]
    time: u64,
    /// Number of 1,000-byte rows that change during an outage.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=3000))]
    rows: u32,
    /// Duration of the measurement of an idle site, in seconds. A site reports to its hub every 30 seconds.
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=3600))]
    idle: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// Fails if a hub or a site does not start, a request is rejected, or a row does not arrive.
pub fn sites(args: &SitesArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    let parameters = Parameters {
        streams: args.streams,
        write_seconds: args.time,
        rows: args.rows as usize,
        idle_seconds: args.idle,
    };
    let document = run_measurement(|_| sites::measure(&setup, facts, parameters))?;
    args.common
        .print(&document, &document.text(), &document.bars)
}
