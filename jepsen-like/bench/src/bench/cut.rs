//! Measures the bytes that cross a region's boundary while it catches up after a partition, relative to the data that
//! both sides wrote during the partition.

use std::time::Instant;

use anyhow::{Context as _, Result, bail, ensure};
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;

use super::bars::Bar;
use super::document::{Facts, VERSION};
use super::gaps::Fault;
use super::keys::Place;
use super::load::{self, Load};
use super::mix::Kind;
use super::peer::Peer;
use super::{Bench, Run};

/// The maximum number of bytes that may cross the region boundary for each byte that the other side lacks.
const TIMES_MAX: f64 = 2.0;
/// The region that is cut off.
const CUT: usize = 0;

/// The output of `--json`: the cost of catching up after a partition.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    /// The version of this format.
    pub version: u32,
    /// The machine and the program.
    pub facts: Facts,
    /// The isolated region.
    pub region: String,
    /// The length of the partition, in seconds.
    pub seconds: f64,
    /// The number of keys written in the isolated region during the partition, each once.
    pub written_there: u64,
    /// Keys that were written in the other regions.
    pub written_elsewhere: u64,
    /// The size of those keys and values, counted once for each region that lacked them.
    pub missing_bytes: u64,
    /// The bytes that nodes received across the region boundary until all nodes converged.
    pub received_bytes: u64,
    /// The time until all nodes converged, in seconds.
    pub healed_in: f64,
    /// Memory of each node at the end of the cut, bytes.
    pub resident_bytes: Vec<u64>,
    /// The disk usage of each node at the end of the partition, in bytes.
    pub disk_bytes: Vec<u64>,
    /// The performance targets and their verdicts.
    pub bars: Vec<Bar>,
}

impl Document {
    /// A short text summary.
    #[must_use]
    pub fn text(&self) -> String {
        let mb = |bytes: &u64| (*bytes as f64 / 1e6).round();
        format!(
            "{} was cut off for {:.0} s; {} keys were written there meanwhile and {} elsewhere\n{:.1} MB were \
             missing, {:.1} MB crossed the region boundary within {:.1} s\nbefore that, the nodes held {:?} MB \
             in memory and {:?} MB on disk\n",
            self.region,
            self.seconds,
            self.written_there,
            self.written_elsewhere,
            self.missing_bytes as f64 / 1e6,
            self.received_bytes as f64 / 1e6,
            self.healed_in,
            self.resident_bytes.iter().map(mb).collect::<Vec<_>>(),
            self.disk_bytes.iter().map(mb).collect::<Vec<_>>(),
        )
    }
}

impl Bench {
    /// Isolates a region of Hansa, writes new keys on both sides for the duration of `load`, heals the partition, and waits until
    /// all nodes converge.
    ///
    /// # Errors
    /// When the load is not insert-only or fails, or the cluster does not converge before or after it.
    pub async fn cut_off(&mut self, facts: Facts, load: &Load) -> Result<Document> {
        let regions = self.setup.layout.regions;
        load.check(regions)?;
        let only_inserts = Kind::ALL
            .iter()
            .all(|it| load.mix.kinds.has(*it) == (*it == Kind::Insert));
        ensure!(
            only_inserts,
            "the amount of missing data can be calculated only if each key is written once"
        );
        load::fill(load, &self.connections, &self.generator).await?;
        self.peer.settle().await?;
        self.peer.lose(CUT, Fault::BlackHoled).await?;
        let measured = load::measure(load, &self.connections, &self.generator, &[]);
        let run = Run::of(
            self.database,
            "cut",
            &self.setup,
            load,
            &measured.await?,
            std::time::Duration::ZERO,
            self.peer.usage().await,
        );
        let before = self.peer.crossed(CUT).await?;
        let healed = Instant::now();
        self.peer.mend().await?;
        let healed_in = healed.elapsed().as_secs_f64();
        let received_bytes = self.peer.crossed(CUT).await? - before;
        let region = self.setup.spec().region_name(CUT);
        let written = |there| {
            let rows = run
                .rows
                .iter()
                .filter(|row| row.region != super::ALL_REGIONS);
            let rows = rows.filter(|row| (row.region == region) == there);
            rows.map(|row| row.count).sum::<u64>()
        };
        let (written_there, written_elsewhere) = (written(true), written(false));
        let each = Place::of(0, false).partition.len() + load.value_bytes;
        let copies = written_there * (regions as u64 - 1) + written_elsewhere;
        let missing_bytes = copies * each as u64;
        ensure!(missing_bytes > 0, "nothing was written");
        let times = received_bytes as f64 / missing_bytes as f64;
        let name = "bytes over the border for each that was missing";
        Ok(Document {
            version: VERSION,
            facts,
            region,
            seconds: run.seconds,
            written_there,
            written_elsewhere,
            missing_bytes,
            received_bytes,
            healed_in,
            resident_bytes: run.resident_bytes,
            disk_bytes: run.disk_bytes,
            bars: vec![Bar::at_most(name, TIMES_MAX, "times", times)],
        })
    }
}

impl Peer {
    /// The bytes that nodes have received across a region's boundary.
    async fn crossed(&self, region: usize) -> Result<u64> {
        let Peer::Hansa(target) = self else {
            bail!(
                "this benchmark supports only hansa, because other targets do not report the bytes received"
            );
        };
        let layout = target.layout();
        let mut sum = 0.0;
        for node in 0..layout.nodes() {
            let inside = layout.region_of(node) == region;
            for from in (0..layout.regions).filter(|from| (*from == region) != inside) {
                let from = format!("peer_region=\"{}\"", target.region_name(from));
                let labels = ["direction=\"received\"", &from];
                let bytes = target.metric(node, "hansa_peer_bytes_total", &labels).await;
                sum += bytes.context("cannot read the metrics of a node")?;
            }
        }
        Ok(sum as u64)
    }
}
