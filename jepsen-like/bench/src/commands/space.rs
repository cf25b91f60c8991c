//! `hansa-jepsen bench space`: measures the nodes' disk usage.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, bytes, run_measurement};
use crate::bench::keys::{KEYS_MAX, Share};
use crate::bench::mix::{self, Mix};
use crate::bench::{Bench, Database, Load};

/// The maximum number of overwrites of each key.
const OVERWRITES_MAX: u64 = 100;

/// Options of `bench space`.
#[derive(Args, Clone, Debug)]
pub struct SpaceArgs {
    /// Number of keys to write at the eventual level.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    keys: u64,
    /// Number of times to overwrite each key.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=OVERWRITES_MAX))]
    overwrites: u64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100, value_parser = |text: &str| bytes(text))]
    value_bytes: usize,
    /// Maximum time to wait for compaction, in seconds.
    #[arg(long, default_value_t = 1800, value_parser = clap::value_parser!(u64).range(300..=86_400))]
    within: u64,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started, exits under load, or does not become idle.
pub fn space(args: &SpaceArgs) -> Result<bool> {
    let (mut setup, facts) = args.common.prepare();
    // The change history fills its own budget regardless of the data size, so exclude it.
    setup.history = false;
    let load = args.load(setup.layout.regions)?;
    let within = Duration::from_secs(args.within);
    let document = run_measurement(|generator| async move {
        let mut bench = Bench::start(Database::Hansa, &setup, &generator).await?;
        let document = bench.fill_disks(facts, &load, args.overwrites, within);
        let document = document.await;
        bench.stop().await.and(document)
    })?;
    args.common
        .print(&document, &document.text(), &document.bars)
}

impl SpaceArgs {
    /// Only its keys and values are used: nothing is measured while they are written.
    fn load(&self, regions: usize) -> Result<Load> {
        let wrong = anyhow::Error::msg;
        Ok(Load {
            clients: vec![1; regions],
            rate: None,
            warm_up: Duration::ZERO,
            time: Duration::ZERO,
            seed: 1,
            mix: Mix::parse("put=100").map_err(wrong)?,
            levels: mix::levels("eventual").map_err(wrong)?,
            keys: self.keys,
            skew: 0.0,
            share: Share::All,
            value_bytes: self.value_bytes,
        })
    }
}
