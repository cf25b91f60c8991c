//! `hansa-jepsen bench streams`: how soon changes are told, beside etcd and Redis.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;

use super::bench::{command, run_measurement, say, three_regions};
use crate::bench::Database;
use crate::bench::document::Facts;
use crate::bench::streams::{self, Streams};

/// Who is measured, and with how much.
#[derive(Args, Clone, Debug)]
pub struct StreamsArgs {
    /// The databases, one node of each.
    #[arg(long, value_delimiter = ',', default_value = "hansa,etcd,redis")]
    target: Vec<Database>,
    /// Puts that one reader waits for; all readers wait for a fiftieth of them.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    puts: u32,
    /// Readers that wait for the same put.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    readers: u32,
    /// Changes of 100 bytes that are replayed.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..=300_000))]
    replayed: u32,
    /// The `hansa` to start; else the one beside this program.
    #[arg(long)]
    bin: Option<PathBuf>,
    /// One JSON object on standard output.
    #[arg(long)]
    json: bool,
}

/// Measures, prints, and says whether no bar was missed.
///
/// # Errors
/// When a database can not be started, or does not tell a change.
pub fn streams(args: &StreamsArgs) -> Result<bool> {
    let mut setup = three_regions(args.bin.clone());
    setup.layout.regions = 1;
    let facts = Facts::gather(command(), &args.target, &setup);
    let streams = Streams {
        puts: args.puts as usize,
        readers: args.readers as usize,
        replayed: args.replayed as usize,
    };
    let document = run_measurement(|_| streams::measure(&setup, facts, &args.target, streams))?;
    say(args.json, &document, &document.text(), &document.bars)
}
