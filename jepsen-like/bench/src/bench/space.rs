//! Measures disk usage after the initial writes, and after several overwrites of each key, once automatic compaction
//! has finished.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::Serialize;
use tokio::time::sleep;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::keys::Place;
use super::load::{self, Load};
use super::{Bench, Peer};

/// The maximum space amplification for 14-byte keys with 100-byte values: 200 MB for a million keys.
const TIMES_ONCE_MAX: f64 = 200.0 / 114.0;
/// The maximum space amplification after overwrites.
const TIMES_OVERWRITTEN_MAX: f64 = 3.0;
/// The interval at which disk usage is sampled.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// How long sizes must stay unchanged. A node checks every minute for files to compact, and compacts them if little was
/// written in that minute.
const STEADY_FOR: Duration = Duration::from_secs(150);
/// Sizes that differ by less than this fraction count as equal, because a node always writes a little.
const SAME_WITHIN: f64 = 0.01;

/// The output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// The number of keys.
    pub keys: u64,
    /// The size of one copy of all keys and values, in bytes.
    pub live_bytes: u64,
    /// The number of overwrites of each key.
    pub overwrites: u64,
    /// Disk usage after each key was written once.
    pub written_once: Sizes,
    /// Disk usage after the last overwrite.
    pub overwritten: Sizes,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

/// The disk usage of each node, in bytes.
#[derive(Clone, Debug, Serialize)]
pub struct Sizes {
    /// Right after the last write.
    pub at_once: Vec<u64>,
    /// After the nodes had compacted their files.
    pub merged: Vec<u64>,
    /// The time until the sizes stopped changing, in seconds.
    pub after_seconds: f64,
}

impl Sizes {
    fn largest(&self) -> f64 {
        self.merged.iter().copied().max().unwrap_or(0) as f64
    }

    fn text(&self) -> String {
        let mb = |sizes: &[u64]| {
            let each = sizes.iter().map(|it| format!("{:.0}", *it as f64 / 1e6));
            each.collect::<Vec<_>>().join(", ")
        };
        let (at_once, merged) = (mb(&self.at_once), mb(&self.merged));
        let seconds = self.after_seconds;
        format!("{at_once} MB on each node, compacted to {merged} MB after {seconds:.0} s")
    }
}

impl Document {
    /// A short text summary.
    #[must_use]
    pub fn text(&self) -> String {
        format!(
            "{} keys: {:.0} MB of names and values\nwritten once: {}\noverwritten {} times: {}\n",
            self.keys,
            self.live_bytes as f64 / 1e6,
            self.written_once.text(),
            self.overwrites,
            self.overwritten.text(),
        )
    }
}

impl Bench {
    /// Writes the keys of `load` and then overwrites them. After each phase, measures the disk usage once it is stable.
    ///
    /// # Errors
    /// When the load fails, the cluster does not converge, or disk usage still changes after `within`.
    pub async fn fill_disks(
        &mut self,
        facts: Facts,
        load: &Load,
        overwrites: u64,
        within: Duration,
    ) -> Result<Document> {
        load.check(self.setup.layout.regions)?;
        load::fill(load, &self.connections, &self.generator).await?;
        let written_once = self.peer.merged(within).await?;
        for round in 1..=overwrites {
            load::fill_again(load, round, &self.connections, &self.generator).await?;
        }
        let overwritten = self.peer.merged(within).await?;
        let each = Place::of(0, false).partition.len() + load.value_bytes;
        let live_bytes = load.keys * each as u64;
        let bar = |what: &str, most, sizes: &Sizes| {
            let times = sizes.largest() / live_bytes as f64;
            Bar::at_most(what, most, "times", times)
        };
        Ok(Document {
            version: VERSION,
            facts,
            keys: load.keys,
            live_bytes,
            overwrites,
            bars: vec![
                bar("disk for live data", TIMES_ONCE_MAX, &written_once),
                bar(
                    "disk for live data, overwritten",
                    TIMES_OVERWRITTEN_MAX,
                    &overwritten,
                ),
            ],
            written_once,
            overwritten,
        })
    }
}

impl Peer {
    async fn disks(&mut self) -> Vec<u64> {
        self.usage().await.iter().map(|node| node.disk).collect()
    }

    /// Waits until all nodes converge and their disk usage is stable.
    async fn merged(&mut self, within: Duration) -> Result<Sizes> {
        self.settle().await?;
        let began = Instant::now();
        let at_once = self.disks().await;
        let (mut merged, mut since) = (at_once.clone(), began);
        while since.elapsed() < STEADY_FOR {
            ensure!(
                began.elapsed() < within,
                "disk usage is still changing after {within:?}: {merged:?} bytes"
            );
            sleep(LOOK_EVERY).await;
            let now = self.disks().await;
            if !same(&merged, &now) {
                (merged, since) = (now, Instant::now());
            }
        }
        Ok(Sizes {
            at_once,
            merged,
            after_seconds: (since - began).as_secs_f64(),
        })
    }
}

fn same(before: &[u64], now: &[u64]) -> bool {
    let mut pairs = before.iter().zip(now);
    pairs.all(|(before, now)| before.abs_diff(*now) as f64 <= SAME_WITHIN * *before as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_that_hardly_change_are_the_same() {
        assert!(same(&[1000, 2000], &[1010, 1980]));
        assert!(!same(&[1000, 2000], &[1000, 1979]));
    }
}
