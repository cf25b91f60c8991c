//! `hansa-jepsen bench cut`: measures a region's catch-up traffic after a partition.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::common::{CommonArgs, bytes, run_measurement};
use crate::bench::keys::Share;
use crate::bench::mix::{self, Mix};
use crate::bench::{Bench, Database, Load};

/// Longest cut, seconds.
const SECONDS_MAX: u64 = 24 * 3600;
/// Clients of each region.
const CLIENTS: usize = 16;
/// The number of keys that are written before the partition.
const KEYS: u64 = 1000;

/// Options of `bench cut`.
#[derive(Args, Clone, Debug)]
pub struct CutArgs {
    /// Duration of the network partition in seconds.
    #[arg(long, default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    time: u64,
    /// New keys written per second across all regions, at the eventual level.
    #[arg(long, default_value_t = 300.0)]
    rate: f64,
    /// Value size in bytes.
    #[arg(long, default_value_t = 100, value_parser = |text: &str| bytes(text))]
    value_bytes: usize,
    #[command(flatten)]
    common: CommonArgs,
}

/// Runs the benchmark and prints the results. Returns false if a target was missed.
///
/// # Errors
/// When a cluster cannot be started, exits under load, or does not converge.
pub fn cut(args: &CutArgs) -> Result<bool> {
    let (setup, facts) = args.common.prepare();
    let load = args.load(setup.layout.regions)?;
    let document = run_measurement(|generator| async move {
        let mut bench = Bench::start(Database::Hansa, &setup, &generator).await?;
        let document = bench.cut_off(facts, &load).await;
        bench.stop().await.and(document)
    })?;
    args.common
        .print(&document, &document.text(), &document.bars)
}

impl CutArgs {
    fn load(&self, regions: usize) -> Result<Load> {
        let wrong = anyhow::Error::msg;
        Ok(Load {
            clients: vec![CLIENTS; regions],
            rate: Some(self.rate),
            warm_up: Duration::ZERO,
            time: Duration::from_secs(self.time),
            seed: 1,
            mix: Mix::parse("insert=100").map_err(wrong)?,
            levels: mix::levels("eventual").map_err(wrong)?,
            keys: KEYS,
            skew: 0.0,
            share: Share::All,
            value_bytes: self.value_bytes,
        })
    }
}
