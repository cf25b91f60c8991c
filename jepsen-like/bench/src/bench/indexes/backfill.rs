//! The rate of a backfill, compared with a scan, and the latency of gets while it runs.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::try_join;
use hansa_client::Client;
use hansa_client::Consistency::Eventual;
use serde::Serialize;
use tokio::time::sleep;

use super::data_set::DataSet;
use super::requests::{check_size, read_rows};
use crate::bench::bars::Bar;
use crate::bench::figures::timed;
use crate::bench::large::connection::{KEYSPACE, key};

/// The minimum rate of a backfill, relative to a scan.
const RATE_RATIO_MIN: f64 = 0.5;
/// The maximum p99 latency of gets during a backfill, relative to before.
const P99_RATIO_MAX: f64 = 2.0;
/// The largest page that a node serves.
const PAGE_ROWS: u32 = 1000;
/// The pause between two gets, so that they add little load.
const GET_PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug, Serialize)]
pub(super) struct Backfill {
    rows: u64,
    scan: Phase,
    /// The node serves only the gets.
    before: Phase,
    backfill: Phase,
}

/// The duration of some work, and the gets that ran concurrently.
#[derive(Debug, Serialize)]
struct Phase {
    seconds: f64,
    gets: usize,
    get_p50_ms: f64,
    get_p99_ms: f64,
}

impl Backfill {
    pub(super) fn text(&self) -> String {
        let mut text = format!(
            "rows per second over {} rows: scan {:.0}, backfill {:.0}\n",
            self.rows,
            self.rows as f64 / self.scan.seconds,
            self.rows as f64 / self.backfill.seconds
        );
        for (name, it) in [("before", &self.before), ("during", &self.backfill)] {
            text += &format!(
                "{} gets in {:.1} s {name} the backfill: p50 {:.2} ms, p99 {:.2} ms\n",
                it.gets, it.seconds, it.get_p50_ms, it.get_p99_ms
            );
        }
        text
    }

    pub(super) fn bars(&self) -> [Bar; 2] {
        let rate_name = "rows per second of a backfill to a scan";
        let rate = self.scan.seconds / self.backfill.seconds;
        let p99_name = "p99 of gets during a backfill to before";
        let p99 = self.backfill.get_p99_ms / self.before.get_p99_ms;
        [
            Bar::at_least(rate_name, RATE_RATIO_MIN, "times", rate),
            Bar::at_most(p99_name, P99_RATIO_MAX, "times", p99),
        ]
    }
}

/// Scans the rows, sends only gets for `idle`, and then creates the index.
pub(super) async fn measure(data: &DataSet<'_>, idle: Duration) -> Result<Backfill> {
    let reader = data.connect().await?;
    let scan = data
        .client
        .scan(KEYSPACE)
        .level(Eventual)
        .page_size(PAGE_ROWS);
    let wait = async {
        sleep(idle).await;
        Ok(())
    };
    Ok(Backfill {
        rows: data.rows,
        scan: with_gets(&reader, data.rows, read_rows(scan, data.rows)).await?,
        before: with_gets(&reader, data.rows, wait).await?,
        backfill: with_gets(&reader, data.rows, data.create_index()).await?,
    })
}

/// Runs `work` while one client gets random rows.
async fn with_gets(
    reader: &Client,
    rows: u64,
    work: impl Future<Output = Result<()>>,
) -> Result<Phase> {
    let (began, took) = (Instant::now(), Cell::new(None));
    let work = async {
        work.await?;
        took.set(Some(began.elapsed()));
        anyhow::Ok(())
    };
    let gets = async {
        let mut times = Vec::new();
        loop {
            let get = reader.get(KEYSPACE, key(rand::random_range(0..rows)));
            let got = timed(&mut times, get.level(Eventual)).await?;
            check_size(got.bytes().map_or(0, Bytes::len), 1)?;
            if let Some(took) = took.get() {
                return Ok((times, took));
            }
            sleep(GET_PAUSE).await;
        }
    };
    let ((), (mut times, took)) = try_join(work, gets).await?;
    times.sort_by(f64::total_cmp);
    Ok(Phase {
        seconds: took.as_secs_f64(),
        gets: times.len(),
        get_p50_ms: times[times.len() / 2],
        get_p99_ms: times[times.len() * 99 / 100],
    })
}
