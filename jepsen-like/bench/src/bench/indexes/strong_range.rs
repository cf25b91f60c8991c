//! The latency of a strong range query whose rows are not being written, compared with a strong get. One client runs at a time.

use anyhow::Result;
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::Consistency::Strong;
use hansa_jepsen_check::workload::REGISTERS;
use hansa_jepsen_cluster::target::Target as _;
use serde::Serialize;

use super::requests::{check_size, read_rows};
use crate::bench::bars::{Bar, MS};
use crate::bench::figures::{median, timed};
use crate::bench::json_values;
use crate::bench::large::PARTITION_ROWS;
use crate::bench::large::connection::key;
use crate::bench::large::rows::partition_key;
use crate::bench::peer::Setup;
use crate::bench::turns::{Cluster, PATIENCE, stop};

/// The time that the query may take longer than a strong get, in milliseconds.
const EXTRA_MS: f64 = 10.0;

/// The median latencies in one region.
#[derive(Debug, Serialize)]
pub(super) struct StrongRange {
    region: String,
    get_ms: f64,
    range_ms: f64,
}

impl StrongRange {
    pub(super) fn line(&self) -> String {
        format!(
            "{:<13} p50 ms: strong get {:.1}, strong range of {PARTITION_ROWS} rows {:.1}\n",
            self.region, self.get_ms, self.range_ms
        )
    }

    pub(super) fn bar(&self) -> Bar {
        let name = format!("p50 of a strong range over a strong get in {}", self.region);
        let extra = self.range_ms - self.get_ms;
        Bar::at_most(&name, EXTRA_MS, MS, extra)
    }
}

pub(super) async fn measure(setup: &Setup, samples: usize) -> Result<Vec<StrongRange>> {
    let mut cluster = Cluster::start(setup.spec(), None).await?;
    // Rows from weaker writes would each need a strong get in the first query.
    let writer = &cluster.clients[0];
    let puts =
        (0..PARTITION_ROWS).map(|row| writer.put(REGISTERS, key(row), json_values::random()));
    try_join_all(puts.map(|put| put.level(Strong).into_future())).await?;
    let settled = cluster.target.settle(PATIENCE).await;
    settled.map_err(anyhow::Error::msg)?;

    let mut regions = Vec::new();
    for (region, client) in cluster.clients.iter().enumerate() {
        let (mut gets, mut ranges) = (Vec::new(), Vec::new());
        for row in (0..PARTITION_ROWS).cycle().take(samples) {
            let got = timed(&mut gets, client.get(REGISTERS, key(row)).level(Strong)).await?;
            check_size(got.bytes().map_or(0, Bytes::len), 1)?;
            let query = client.query(REGISTERS, partition_key(row)).level(Strong);
            timed(
                &mut ranges,
                read_rows(query.limit(PARTITION_ROWS), PARTITION_ROWS),
            )
            .await?;
        }
        regions.push(StrongRange {
            region: setup.spec().region_name(region),
            get_ms: median(gets.into_iter()),
            range_ms: median(ranges.into_iter()),
        });
    }
    stop(vec![cluster]).await?;
    Ok(regions)
}
