//! Measures small strong puts beside a bulk transfer, and the share of the link that the transfer gets.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hansa_client::admin::{Standing, StatusReply};
use hansa_client::{Admin, Consistency};
use hansa_jepsen_check::nemesis::{Action, Data, NodeIndex, Wire};
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::writer::{Pace, key, summarize};
use super::{BULK, Case, HOME, LARGE_BYTES, ROUND_TRIP, SMALL_BYTES};
use crate::bench::Row;
use crate::bench::bars::{Bar, MS};
use crate::bench::figures::Window;
use crate::bench::peer::DEADLINE;

/// The node that loses its disk. It rejects strong requests until it has its copy.
const EMPTIED: NodeIndex = HOME + 1;
/// The small puts. They take a few percent of a link of 10 Mbit/s.
const SMALL_PUTS: Pace = Pace::Rate(50.0);
/// The rate of an import, relative to the bandwidth.
const IMPORT_FACTOR: f64 = 1.5;
/// The puts of data that is written before its transfer.
const FILL: Pace = Pace::InFlight(16);
/// The smallest share of the link that a transfer must get, in percent.
const SHARE_MIN: f64 = 80.0;
/// A region has received a transfer when it has this many of the last rows. Each shard is sent in order, and they cover nearly all shards.
const LAST_ROWS: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time limit of a wait, in addition to four times the transfer's duration at the full bandwidth.
const PATIENCE: Duration = Duration::from_secs(30);

/// The cause of a transfer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Import,
    Cut,
    LostDisk,
}

/// The result of one transfer.
#[derive(Debug, Serialize)]
pub(super) struct Transfer {
    case: String,
    /// The small puts before the transfer, and during it.
    idle: Row,
    beside: Row,
    seconds: f64,
    /// The bytes of the values, in percent of the bytes that one link can carry in that time.
    share_percent: f64,
}

impl Transfer {
    pub(super) fn line(&self) -> String {
        let p99 = |it: &Row| it.p99_ms.unwrap_or(f64::NAN);
        format!(
            "{}: {:.1} s, {:.0}% of the link; small puts: p99 {:.0} ms idle and {:.0} ms beside it, {} succeeded, failures {:?}\n",
            self.case,
            self.seconds,
            self.share_percent,
            p99(&self.idle),
            p99(&self.beside),
            self.beside.count,
            self.beside.reasons
        )
    }

    pub(super) fn bars(&self) -> [Bar; 3] {
        let name = |figure| format!("{}: {figure}", self.case);
        let failed = (self.idle.failed + self.beside.failed) as f64;
        let added = self.beside.p99_ms.zip(self.idle.p99_ms).map(|(a, b)| a - b);
        [
            Bar::at_most(&name("failed small puts"), 0.0, "puts", failed),
            Bar::at_most(
                &name("p99 above idle"),
                ROUND_TRIP.as_secs_f64() * 1e3,
                MS,
                added,
            ),
            Bar::at_least(
                &name("share of the link"),
                SHARE_MIN,
                "%",
                self.share_percent,
            ),
        ]
    }
}

impl Case<'_> {
    pub(super) async fn transfer(&mut self, source: Source) -> Result<Transfer> {
        let capacity = self
            .values_per_second()
            .context("a transfer needs a bandwidth")?;
        let rows = (capacity * self.time.as_secs_f64()) as u64;
        let small = self.writer(HOME..HOME + 1, SMALL_BYTES).await?;
        let bulk = self.writer(HOME..HOME + 1, LARGE_BYTES).await?.into_bulk();
        let idle = small.measure(SMALL_PUTS, self.time / 2).await?;
        match source {
            Source::Import => {}
            Source::Cut => {
                // A black hole would keep the writes in the connections' buffers.
                self.set_links(HOME, Wire::Reset).await?;
                bulk.write(FILL, rows).await?;
                self.await_status(HOME, |it| !it.strong_available).await?;
            }
            Source::LostDisk => {
                self.target.heal().await?;
                bulk.write(FILL, rows).await?;
                self.await_rows(rows).await?;
                self.target.act(Action::Kill(EMPTIED)).await?;
                self.target.act(Action::Data(EMPTIED, Data::Wipe)).await?;
            }
        }
        self.limit_links().await?;
        let returning = if source == Source::LostDisk {
            EMPTIED
        } else {
            HOME
        };
        self.target.act(Action::Start(returning)).await?;
        self.await_status(returning, |it| it.peers.iter().all(|peer| peer.reachable))
            .await?;
        let (running, begin) = (small.start(SMALL_PUTS), Instant::now());
        if source == Source::Import {
            bulk.write(Pace::Rate(IMPORT_FACTOR * capacity), rows)
                .await?;
        }
        if source == Source::LostDisk {
            self.await_status(EMPTIED, |it| {
                it.standing() == Standing::Voting && it.shards_refilling == 0
            })
            .await?;
        } else {
            self.await_rows(rows).await?;
        }
        let end = Instant::now();
        let seconds = (end - begin).as_secs_f64();
        Ok(Transfer {
            case: self.name.to_owned(),
            idle,
            beside: summarize(&running.stop().await?, Window { begin, end })?,
            seconds,
            share_percent: 100.0 * rows as f64 / (capacity * seconds),
        })
    }

    /// Waits until the other regions have received this number of bulk rows.
    async fn await_rows(&self, rows: u64) -> Result<()> {
        for node in (0..self.target.layout().nodes()).filter(|it| *it != HOME) {
            let client = self.connect(node).await?;
            for number in rows.saturating_sub(LAST_ROWS)..rows {
                let get = client.get(BULK, key(number)).level(Consistency::Eventual);
                let has_row = async || get.clone().await.is_ok_and(|it| it.bytes().is_some());
                self.poll(has_row)
                    .await
                    .context("the bulk data has not arrived")?;
            }
        }
        Ok(())
    }

    /// Waits until the status of a node meets a condition.
    async fn await_status(
        &self,
        node: NodeIndex,
        condition: impl Fn(&StatusReply) -> bool,
    ) -> Result<()> {
        let url = self.target.cluster().url(node);
        let is_met = async || match Admin::connect_with(&url, None, DEADLINE).await {
            Ok(admin) => admin.status().await.is_ok_and(|it| condition(&it)),
            Err(_) => false,
        };
        let met = self.poll(is_met).await;
        met.context("the node has not noticed the cut, reconnected or finished its copy")
    }

    async fn poll(&self, is_met: impl AsyncFn() -> bool) -> Result<()> {
        let wait = async {
            while !is_met().await {
                sleep(POLL_INTERVAL).await;
            }
        };
        Ok(timeout(PATIENCE + self.time * 4, wait).await?)
    }
}
