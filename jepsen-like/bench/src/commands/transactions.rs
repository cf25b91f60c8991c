//! `hansa-jepsen bench transactions`: checks the performance targets of transactions.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use hansa_jepsen_cluster::target::etcd;

use super::common::{CommonArgs, optional_program, print_parts, run_measurement};
use crate::bench::Database;
use crate::bench::parts::select;
use crate::bench::transactions::{Part, Plan, measure};

/// Options of `bench transactions`.
#[derive(Args, Clone, Debug)]
pub struct TransactionsArgs {
    /// Parts to run, separated by commas (default: all; `plain` only with --baseline).
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Path of an earlier `hansa` binary for the part `plain`, built with the same profile and features.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Number of latency samples for each request and region.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u16).range(1..=1000))]
    samples: u16,
    /// Duration of a part's load, in seconds. `throughput` and `fairness` run two such loads. `latency`, `etcd`, `recovery` and `plain` ignore it.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..=600))]
    time: u64,
    /// Number of clients per node in the part `throughput`.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024))]
    clients: u16,
    /// Number of one-second rounds of each load of the part `plain`.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Run the parts `overload` and `bulk-job` without delay between the regions.
    #[arg(long)]
    no_delay: bool,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a program is missing, or a part fails. The results of the other parts are printed first.
pub fn transactions(args: &TransactionsArgs) -> Result<bool> {
    let parts = select(&args.parts);
    let baseline = optional_program("--baseline", args.baseline.as_deref())?;
    ensure!(
        baseline.is_some() || !args.parts.contains(&Part::Plain),
        "the part `plain` needs --baseline"
    );
    let mut databases = vec![Database::Hansa];
    if parts.contains(&Part::Etcd) {
        ensure!(
            etcd::installed().is_some(),
            "etcd is not in PATH: install it (Debian: apt-get install etcd-server), or select other --parts"
        );
        databases.push(Database::Etcd);
    }
    let (setup, facts) = args.common.prepare_for(&databases);
    Database::Hansa.program(&setup)?;
    let plan = Plan {
        parts,
        baseline,
        samples: args.samples.into(),
        time: Duration::from_secs(args.time),
        clients: args.clients.into(),
        rounds: args.rounds,
        has_no_delay: args.no_delay,
    };
    let document =
        run_measurement(
            |generator| async move { Ok(measure(&setup, facts, &plan, &generator).await) },
        )?;
    print_parts(args.common.json, &document)
}
