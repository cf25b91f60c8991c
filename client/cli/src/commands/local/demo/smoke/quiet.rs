//! Measures the traffic between pairs of nodes while the cluster is idle.

use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::time::sleep;

use super::super::cluster::Cluster;
use super::SmokeResults;

/// How long the traffic is measured. This spans several heartbeats.
const WATCHED: Duration = Duration::from_secs(4);

/// The pause before the measurement, which lets the nodes exchange the last acknowledgements of the earlier writes.
const SETTLED: Duration = Duration::from_secs(1);

/// The maximum bytes per second between an idle pair of nodes. A pair has two connections, and the limit covers both directions of
/// both, including framing.
const PAIR_BYTES_MAX: u64 = 1024;

/// Measures the traffic of the busiest pair of nodes in different regions.
pub(super) async fn run(cluster: &Cluster, figures: &mut SmokeResults) -> Result<()> {
    sleep(SETTLED).await;
    let before = cluster.links.bytes_by_pair();
    sleep(WATCHED).await;
    let after = cluster.links.bytes_by_pair();
    let sent = |(pair, bytes): (&(usize, usize), &u64)| bytes - before.get(pair).unwrap_or(&0);
    let busiest = after.iter().map(sent).max().unwrap_or(0) / WATCHED.as_secs();
    figures.insert("quiet_pair_bytes_per_s".to_owned(), busiest.into());
    ensure!(
        busiest <= PAIR_BYTES_MAX,
        "a pair of idle nodes exchanged {busiest} bytes per second, more than the limit of \
         {PAIR_BYTES_MAX}"
    );
    Ok(())
}
