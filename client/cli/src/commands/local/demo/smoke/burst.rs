//! Runs many clients in one region at once, and counts the disk syncs that their durable writes need.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_client::Consistency::Eventual;
use tokio::task::JoinSet;

use super::super::cluster::Cluster;
use super::super::scrape::counter;
use super::super::shape::REGIONS;
use super::SmokeResults;
use super::actor::{Actor, SharedRunState};

/// The region whose clients write.
const REGION: usize = 0;

/// Clients that write at the same time, each waiting for its reply.
const CLIENTS: usize = 64;

/// The number of eventual writes that each client makes.
const WRITES: usize = 30;

/// How long a write may take.
const DEADLINE: Duration = Duration::from_secs(10);

/// Runs the clients, and counts the disk syncs of the region's nodes in that time. The count includes the syncs caused by the smoke
/// test's background load, which runs concurrently.
pub(super) async fn run(
    cluster: &Cluster,
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    let before = syncs(cluster).await?;
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let mut actor = Actor::new(run_state, REGION, DEADLINE).uncounted();
        let key = format!("{}/burst/{client}", run_state.history.run());
        clients.spawn(async move {
            for _ in 0..WRITES {
                actor.put(Eventual, &key).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended
            .context("one of the concurrent clients stopped unexpectedly")?
            .with_context(|| {
                format!(
                    "writing from {CLIENTS} concurrent clients in {}",
                    REGIONS[REGION]
                )
            })?;
    }
    let syncs = syncs(cluster).await? - before;
    figures.insert("burst_writes".to_owned(), (CLIENTS * WRITES).into());
    figures.insert("burst_syncs".to_owned(), syncs.into());
    Ok(())
}

/// The total number of syncs that the region's nodes have made.
async fn syncs(cluster: &Cluster) -> Result<u64> {
    let mut sum = 0;
    for node in cluster.shape.nodes_of(REGION) {
        let page = cluster.ports.metrics(node);
        sum += counter(page, "hansa_syncs_total", &[("file", "store")]).await?;
    }
    Ok(sum)
}
