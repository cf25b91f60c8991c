//! `hansa demo --smoke`: a scripted end-to-end test of a cluster under faults.
//!
//! An *actor* is a client that runs one operation at a time. The *ledger* records which writes were acknowledged. The
//! test fails if an acknowledged write is missing at the end, or if a session ever reads a state older than one it has
//! seen. Progress goes to standard error. The verdict and the measurements go to standard output as one line of JSON.
//!
//! A *cut* blocks a region's traffic to simulate a network partition, and lasts until it is *healed*.
//!
//! Read `actor.rs` and `ledger.rs` first. The test has these parts:
//!
//! * `levels.rs`: uses every consistency level from every region.
//! * `load.rs`: runs background load during the faults.
//! * `burst.rs`: runs many clients at once and counts disk syncs.
//! * `one_way.rs`: cuts one direction of a region's links.
//! * `cut.rs`: isolates a region, and later heals the cut. Both sides must accept eventual writes. The majority must
//!   serve strong operations, and the minority must reject them immediately.
//! * `crash.rs`: kills a node with SIGKILL and restarts it.
//! * `final_state.rs`: checks that the replicas converge and have every acknowledged write.
//! * `quiet.rs`: measures the traffic of the idle cluster.

mod actor;
mod burst;
mod crash;
mod cut;
mod final_state;
mod ledger;
mod levels;
mod load;
mod one_way;
mod quiet;

use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::{Map, Value as Json, json};
use tokio::time::{Instant, sleep, timeout};

use self::actor::SharedRunState;
use self::load::Load;
use super::board::LEVELS;
use super::cluster::Cluster;
use super::history::History;
use super::ready::LOOK_EVERY;
use super::shape::REGIONS;
use crate::terminal::output::note;

/// The region that is isolated.
const CUT_REGION: usize = 2;

/// The node that is killed: the first node of eu-central, on the majority side of the cut.
const KILLED_NODE: usize = 1;

/// The pause between healing the one-way cut and isolating the region. It applies only if regions have several nodes.
const BETWEEN_CUTS: Duration = Duration::from_secs(2);

/// How long the load continues after the heal, so that the two sides reconnect under load.
const LOAD_AFTER_HEAL: Duration = Duration::from_secs(2);

/// How long the cluster may take to be ready again after a heal.
const HEAL_WITHIN: Duration = Duration::from_secs(20);

/// The measurements of a run, in the order of its steps.
pub(crate) type SmokeResults = Map<String, Json>;

/// Runs the test on a cluster that is ready and loaded, and prints one JSON line with the measurements and the verdict. The verdict
/// is either `"ok": true`, or `"ok": false` with an `"error"`.
pub(crate) async fn run(cluster: &mut Cluster, history: Option<&Path>) -> bool {
    let started = Instant::now();
    let mut figures = SmokeResults::new();
    let outcome = run_steps(cluster, history, &mut figures).await;
    let mut line = Map::new();
    line.insert("demo".to_owned(), "smoke".into());
    line.insert("ok".to_owned(), outcome.is_ok().into());
    if let Err(error) = &outcome {
        note(format!("FAILED: {error:#}"));
        line.insert("error".to_owned(), format!("{error:#}").into());
    }
    line.append(&mut figures);
    line.insert("seconds".to_owned(), started.elapsed().as_secs().into());
    let line = format!("{}\n", Json::Object(line));
    // The test fails if its results cannot be printed.
    let shown = std::io::stdout().write_all(line.as_bytes()).is_ok();
    outcome.is_ok() && shown
}

async fn run_steps(
    cluster: &mut Cluster,
    path: Option<&Path>,
    figures: &mut SmokeResults,
) -> Result<()> {
    figures.insert("ready_ms".to_owned(), millis(cluster.ready_after));
    let history = History::begin(path, rand::random())?;
    let run_state = Arc::new(SharedRunState::new(history, cluster.clients.clone()));

    step("testing every consistency level from every region");
    levels::run(&run_state).await?;

    step("starting background load in all regions");
    let load = Load::start(&run_state);
    let outcome = inject_faults(cluster, &run_state, figures).await;
    load.stop().await;
    outcome?;

    step("checking that all replicas converge and no acknowledged write is missing");
    final_state::run(cluster, &run_state, figures).await?;
    step("measuring the network traffic of the idle cluster");
    quiet::run(cluster, figures).await?;
    summarise(&run_state, figures)?;
    step("all checks passed");
    Ok(())
}

/// Injects the faults while the load runs.
async fn inject_faults(
    cluster: &mut Cluster,
    run_state: &Arc<SharedRunState>,
    figures: &mut SmokeResults,
) -> Result<()> {
    step("writing from 64 concurrent clients in one region");
    burst::run(cluster, run_state, figures).await?;

    step(&format!(
        "cutting outbound traffic from {}",
        REGIONS[CUT_REGION]
    ));
    one_way::run(cluster, run_state, figures).await?;
    if cluster.shape.nodes() > REGIONS.len() {
        // With several nodes per region, a session that has seen a write from the last second before a cut can block until the cut is
        // healed (`docs/reference/guarantees.md`). Let the regions catch up before the next cut. With one node per region, no pause is
        // needed.
        sleep(BETWEEN_CUTS).await;
    }

    step(&format!(
        "cutting off {} in both directions",
        REGIONS[CUT_REGION]
    ));
    cut::run(cluster, run_state, figures).await?;

    step(&format!(
        "killing and restarting {}",
        cluster.shape.node_name(KILLED_NODE)
    ));
    crash::run(cluster, run_state, figures).await?;

    step("healing the partition");
    cut::heal(cluster, run_state, figures).await?;
    // Let the load continue for a fixed time after the heal. It runs until it is stopped, so there is no event to wait for.
    sleep(LOAD_AFTER_HEAL).await;
    Ok(())
}

/// Adds the totals of the run, and checks the guarantees that apply to the run as a whole.
fn summarise(run_state: &SharedRunState, figures: &mut SmokeResults) -> Result<()> {
    let broken = run_state.broken();
    ensure!(
        broken.is_empty(),
        "found {} consistency violations; the first is: {}",
        broken.len(),
        broken[0]
    );
    let cells = run_state.board.take();
    for (level, name) in LEVELS.iter().enumerate() {
        let p50s = cells.iter().map(|levels| levels[level].quantile(0.5));
        let p50s: Vec<Json> = p50s
            .map(|time| time.map_or(Json::Null, milliseconds))
            .collect();
        figures.insert(format!("{}_p50_ms", name.name()), p50s.into());
    }
    let operations: u64 = cells.iter().flatten().map(|cell| cell.operations()).sum();
    let failed: u64 = cells.iter().flatten().map(|cell| cell.failed()).sum();
    let merges: u64 = cells.iter().flatten().map(|cell| cell.merges()).sum();
    figures.insert("operations".to_owned(), operations.into());
    figures.insert("failed".to_owned(), failed.into());
    figures.insert("merges".to_owned(), merges.into());
    figures.insert(
        "acknowledged_writes".to_owned(),
        run_state.ledger.acknowledged().into(),
    );
    figures.insert(
        "history_lines".to_owned(),
        run_state.history.finish()?.into(),
    );
    Ok(())
}

fn step(what: &str) {
    note(format!("smoke: {what}"));
}

fn millis(time: Duration) -> Json {
    json!(time.as_millis() as u64)
}

/// Milliseconds with two decimals.
fn milliseconds(time: Duration) -> Json {
    json!((time.as_secs_f64() * 100_000.0).round() / 100.0)
}

/// Polls `missing` until it returns `None`, and returns the elapsed time. `Some` describes the condition that is not yet met.
///
/// # Errors
/// If this takes longer than `within`. The error includes the last description.
async fn until<F>(what: &str, within: Duration, mut missing: impl FnMut() -> F) -> Result<Duration>
where
    F: Future<Output = Option<String>>,
{
    let started = Instant::now();
    let mut last = "no response yet".to_owned();
    let polling = async {
        while let Some(why) = missing().await {
            last = why;
            sleep(LOOK_EVERY).await;
        }
    };
    if timeout(within, polling).await.is_err() {
        bail!(
            "timed out after {} s waiting for {what}: {last}",
            within.as_secs_f64()
        );
    }
    Ok(started.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn until_returns_on_success_or_reports_the_unmet_condition() {
        let mut left = 3;
        let took = until("three", Duration::from_secs(5), || {
            left -= 1;
            let why = (left > 0).then(|| format!("{left} left"));
            async move { why }
        });
        assert!(took.await.unwrap() < Duration::from_secs(1));
        let never = || async { Some("a peer".to_owned()) };
        let error = until("all", Duration::from_secs(5), never)
            .await
            .unwrap_err();
        assert_eq!(
            error.to_string(),
            "timed out after 5 s waiting for all: a peer"
        );
    }
}
