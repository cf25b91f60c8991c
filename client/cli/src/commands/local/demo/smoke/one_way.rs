//! Simulates a one-way network partition, in which a region receives messages but its own messages are not delivered.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_client::Consistency::Eventual;
use hdrhistogram::Histogram;
use tokio::time::Instant;

use super::super::board::{count, histogram};
use super::super::cluster::Cluster;
use super::super::links::CutDirection;
use super::super::shape::REGIONS;
use super::actor::{Actor, SharedRunState};
use super::{CUT_REGION, SmokeResults, milliseconds};

/// The timeout of an operation that must succeed.
const DEADLINE: Duration = Duration::from_secs(5);

/// The number of puts, and of gets, that each region runs sequentially.
const ROUNDS: usize = 200;

/// Blocks the outbound traffic of `CUT_REGION`, measures the latency of eventual operations in every region, and unblocks the traffic.
pub(super) async fn run(
    cluster: &Cluster,
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    let region = REGIONS[CUT_REGION];
    run_state
        .history
        .nemesis(&format!("cut {region} (outbound)"));
    cluster
        .links
        .set(CUT_REGION, None, CutDirection::Outbound, true);
    let (mut puts, mut gets) = (Vec::new(), Vec::new());
    for (region, name) in REGIONS.iter().enumerate() {
        let measured = measure(run_state, region).await;
        let (put, get) = measured.with_context(|| {
            format!("testing eventual operations in {name} during a one-way partition")
        })?;
        puts.push(milliseconds(Duration::from_micros(
            put.value_at_quantile(0.5),
        )));
        gets.push(milliseconds(Duration::from_micros(
            get.value_at_quantile(0.5),
        )));
    }
    run_state
        .history
        .nemesis(&format!("heal {region} (outbound)"));
    cluster
        .links
        .set(CUT_REGION, None, CutDirection::Outbound, false);
    figures.insert("one_way_cut_put_p50_ms".to_owned(), puts.into());
    figures.insert("one_way_cut_get_p50_ms".to_owned(), gets.into());
    Ok(())
}

/// Measures the client-side latency of eventual puts and gets, in microseconds.
async fn measure(
    run_state: &Arc<SharedRunState>,
    region: usize,
) -> Result<(Histogram<u64>, Histogram<u64>)> {
    let mut actor = Actor::new(run_state, region, DEADLINE);
    let key = format!("{}/one way/{}", run_state.history.run(), REGIONS[region]);
    let (mut puts, mut gets) = (histogram(3), histogram(3));
    for _ in 0..ROUNDS {
        let started = Instant::now();
        actor.put(Eventual, &key).await?;
        count(&mut puts, started.elapsed());
        let started = Instant::now();
        actor.get(Eventual, &key).await?;
        count(&mut gets, started.elapsed());
    }
    Ok((puts, gets))
}
