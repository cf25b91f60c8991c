//! The SDK run: clients with short and long deadlines and random cancellation, during faults and planned changes.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`plan`] | The steps and the requests that a seed selects |
//! | [`load`] | The clients, which run in the background and record every call |
//! | [`scenario`] | Executes a step, and then checks the calls that began during it |
//! | [`checks`] | The properties, as pure functions |

use std::fs;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::Handle;

use super::plan::{CLUSTER, LAYOUT};
use super::{Options, finish};
use crate::target::hansa::HansaTarget;

mod checks;
mod load;
mod plan;
mod scenario;

use load::Log;
use scenario::Scenario;

/// The file that lists every call, fault and stall.
const CALLS: &str = "calls.txt";

/// Runs all steps and prints a line for each. Returns whether the run passed.
///
/// Nothing else may use `client_runtime`, because the run counts its tasks.
///
/// # Errors
/// Fails if the output directory cannot be used or the cluster does not start.
pub(crate) async fn run(options: &Options, client_runtime: &Handle) -> Result<bool> {
    options.prepare_folder()?;
    let started = options.start_cluster(CLUSTER, LAYOUT, plan::KEYSPACES);
    let mut target = started.await?;
    let log = Arc::new(Log::new());
    let played = play(options, &mut target, client_runtime, &log).await;
    let passed = finish(options, target, played).await;
    fs::write(options.folder.join(CALLS), log.listing())?;
    Ok(passed)
}

/// Continues after a violation, so that one run reports all of them. Stops if a step cannot be executed.
async fn play(
    options: &Options,
    target: &mut HansaTarget,
    client_runtime: &Handle,
    log: &Arc<Log>,
) -> Result<()> {
    let scenario = Scenario::set_up(target, options, client_runtime, Arc::clone(log)).await;
    let mut scenario = scenario.context("Setup")?;
    let mut failed = Vec::new();
    for step in plan::steps(options.seed, options.random_steps) {
        let (began, since) = (Instant::now(), log.now());
        let played = scenario.play(step).await;
        let (seconds, summary) = (began.elapsed().as_secs_f64(), log.summary(since));
        let passed = played.as_ref().is_ok_and(Vec::is_empty);
        let verdict = if passed { "ok" } else { "FAILED" };
        println!("{verdict} {seconds:>6.1} s  {summary}  {step:?}");
        if !passed {
            println!("{}{}", log.events(since), scenario.endpoints());
            failed.push(format!("{step:?}"));
        }
        for violation in played.with_context(|| format!("{step:?}"))? {
            println!("{violation}");
        }
    }
    ensure!(
        failed.is_empty(),
        "{}; {CALLS} lists all calls",
        failed.join(", ")
    );
    Ok(())
}
