//! Isolates a region, checks the behavior of both sides of the partition, and reconnects the region (*heals the cut*).

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use hansa_client::Applied;
use hansa_client::Consistency::{Eventual, Session, Strong};
use serde_json::json;
use tokio::time::Instant;

use super::super::cluster::Cluster;
use super::super::links::CutDirection;
use super::super::ready::is_ready;
use super::super::shape::REGIONS;
use super::actor::{Actor, SharedRunState};
use super::{CUT_REGION, HEAL_WITHIN, SmokeResults, millis, until};

/// How long the isolated region may take to detect that it is in the minority.
const NOTICE_WITHIN: Duration = Duration::from_secs(15);

/// The time limit for an immediate rejection, with a margin for a busy machine.
const AT_ONCE: Duration = Duration::from_millis(500);

/// The timeout of an operation that must succeed.
const DEADLINE: Duration = Duration::from_secs(5);

/// How many times each kind of operation is run.
const ROUNDS: usize = 5;

/// Isolates the region, and checks both sides of the partition.
pub(super) async fn run(
    cluster: &Cluster,
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    run_state
        .history
        .nemesis(&format!("cut {}", REGIONS[CUT_REGION]));
    cluster
        .links
        .set(CUT_REGION, None, CutDirection::Both, true);
    let noticed = until(
        "the cut-off region to detect the partition",
        NOTICE_WITHIN,
        || async {
            for node in cluster.shape.nodes_of(CUT_REGION) {
                if cluster
                    .nodes
                    .status(node)
                    .await
                    .is_none_or(|it| it.strong_available)
                {
                    return Some("the region still reports a quorum".to_owned());
                }
            }
            None
        },
    );
    figures.insert("cut_noticed_ms".to_owned(), millis(noticed.await?));
    rejected_in_the_minority(run_state, figures).await?;
    for region in (0..REGIONS.len()).filter(|region| *region != CUT_REGION) {
        served_by_the_majority(run_state, region)
            .await
            .with_context(|| {
                format!(
                    "testing strong operations in {}, on the majority side of the partition",
                    REGIONS[region]
                )
            })?;
    }
    for (region, name) in REGIONS.iter().enumerate() {
        eventual_served(run_state, region).await.with_context(|| {
            format!(
                "testing eventual and session operations in {name} while {} is cut off",
                REGIONS[CUT_REGION]
            )
        })?;
    }
    Ok(())
}

/// Checks that strong reads and writes are rejected immediately with a clear error, and that nothing is applied.
async fn rejected_in_the_minority(
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    let mut actor = Actor::new(run_state, CUT_REGION, DEADLINE);
    let key = shared(run_state);
    let mut slowest = Duration::ZERO;
    for _ in 0..ROUNDS {
        let started = Instant::now();
        let read = actor.get(Strong, &key).await.map(drop);
        let read_after = started.elapsed();
        let write = actor.put(Strong, &key).await.map(drop);
        let write_after = started.elapsed() - read_after;
        for (what, outcome, after) in [("read", read, read_after), ("write", write, write_after)] {
            let Err(error) = outcome else {
                bail!("a strong {what} succeeded in the cut-off region");
            };
            ensure!(
                error.reason() == "QUORUM_UNREACHABLE" && error.applied() == Applied::No,
                "a strong {what} in the cut-off region failed with an unexpected error: {error}"
            );
            ensure!(
                after <= AT_ONCE,
                "a strong {what} should have been rejected immediately, but took {after:?}"
            );
            slowest = slowest.max(after);
        }
    }
    figures.insert("refused_within_ms".to_owned(), millis(slowest));
    Ok(())
}

async fn served_by_the_majority(run_state: &Arc<SharedRunState>, region: usize) -> Result<()> {
    let mut actor = Actor::new(run_state, region, DEADLINE);
    let key = shared(run_state);
    for _ in 0..ROUNDS {
        actor.put(Strong, &key).await?;
        let got = actor.get(Strong, &key).await?;
        let regions = &got.receipt.regions;
        ensure!(
            !regions.iter().any(|it| it == REGIONS[CUT_REGION]),
            "the receipt of a strong read lists the cut-off region: {regions:?}"
        );
    }
    Ok(())
}

/// Checks that eventual and session operations succeed in a region, even on keys that other regions also write.
async fn eventual_served(run_state: &Arc<SharedRunState>, region: usize) -> Result<()> {
    let mut actor = Actor::new(run_state, region, DEADLINE);
    let key = shared(run_state);
    for _ in 0..ROUNDS {
        for level in [Eventual, Session] {
            let (_, receipt) = actor.put(level, &key).await?;
            let regions = receipt.regions;
            let alone = regions.iter().all(|it| it == REGIONS[region]);
            ensure!(
                alone,
                "a write at level {level} should have stayed in its own region, but waited for \
                 {regions:?}"
            );
            actor.get(level, &key).await?;
            actor.increment(level).await?;
            actor.add(level, &key).await?;
        }
    }
    Ok(())
}

fn shared(run_state: &SharedRunState) -> String {
    format!("{}/shared/0", run_state.history.run())
}

/// Heals the cut, and waits until all nodes are ready and the region serves strong operations again.
pub(super) async fn heal(
    cluster: &Cluster,
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    run_state
        .history
        .nemesis(&format!("heal {}", REGIONS[CUT_REGION]));
    cluster
        .links
        .set(CUT_REGION, None, CutDirection::Both, false);
    let healed = until(
        "all nodes to be ready after the partition healed",
        HEAL_WITHIN,
        || async {
            for node in 0..cluster.shape.nodes() {
                if cluster
                    .nodes
                    .status(node)
                    .await
                    .is_none_or(|it| !is_ready(&it))
                {
                    return Some(format!("{} is not ready", cluster.shape.node_name(node)));
                }
            }
            None
        },
    );
    figures.insert("healed_after_ms".to_owned(), millis(healed.await?));
    let mut actor = Actor::new(run_state, CUT_REGION, DEADLINE);
    let (value, _) = actor
        .put(Strong, &format!("{}/healed", run_state.history.run()))
        .await?;
    let got = actor
        .get(Strong, &format!("{}/healed", run_state.history.run()))
        .await?;
    ensure!(
        got.bytes().is_some_and(|it| *it == value),
        "a strong read did not return the preceding strong write"
    );
    figures.insert(
        "strong_after_heal_round_trips".to_owned(),
        json!(got.receipt.wan_round_trips),
    );
    Ok(())
}
