//! `hansa-jepsen bench links`: checks the targets for busy links and for overload.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use hansa_jepsen_cluster::cluster::Wires;

use super::common::{CommonArgs, print_parts, run_measurement};
use crate::bench::Database;
use crate::bench::links::{Part, Plan, measure};
use crate::bench::parts::select;

/// Options of `bench links`.
#[derive(Args, Clone, Debug)]
pub struct LinksArgs {
    /// Parts to run, separated by commas (default: all).
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Bandwidths of each direction of a link in Mbit/s, separated by commas.
    #[arg(long, value_delimiter = ',', default_value = "10,100", value_parser = clap::value_parser!(u32).range(1..=1000))]
    mbit: Vec<u32>,
    /// Network emulation between the nodes; `hosts` requires root, and does not support the parts idle-tables and copies.
    #[arg(long, value_enum, default_value = "proxies")]
    wires: Wires,
    /// Duration of each overload, and of each bulk transfer at the full bandwidth, in seconds.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=60))]
    time: u64,
    /// Number of idle tables.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    tables: u32,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When the program is missing, or a part fails. The results of the other parts are printed first.
pub fn links(args: &LinksArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    Database::Hansa.program(&setup)?;
    let mut parts = select(&args.parts);
    // The DynamoDB endpoint listens on loopback, which the harness cannot reach in a node's own network namespace.
    let needs_proxies = |it: &Part| matches!(it, Part::IdleTables | Part::Copies);
    if args.wires == Wires::Hosts && parts.iter().any(needs_proxies) {
        eprintln!("not run: idle-tables and copies: they need --wires proxies");
        parts.retain(|it| !needs_proxies(it));
    }
    let plan = Plan {
        parts,
        mbit: args.mbit.clone(),
        wires: args.wires,
        time: Duration::from_secs(args.time),
        tables: args.tables,
    };
    let document =
        run_measurement(
            |generator| async move { Ok(measure(&setup, facts, &plan, &generator).await) },
        )?;
    print_parts(args.common.json, &document)
}
