//! The SDK run: clients with short and long deadlines and random cancellation, during faults and planned changes.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`plan`] | The steps and the requests that a seed selects |
//! | [`load`] | The clients, which run in the background and record every call |
//! | [`scenario`] | The workload, which checks the calls that began during each step |
//! | [`checks`] | The properties, as pure functions |

use std::fs;
use std::sync::Arc;

use anyhow::Result;
use tokio::runtime::Handle;

use super::Options;
use super::runner::{self, Plan, Stage};

mod checks;
mod load;
mod plan;
mod scenario;

use load::Log;
use scenario::Scenario;

/// The file that lists every call, fault and stall.
const CALLS: &str = "calls.txt";

/// Runs all steps, as [`runner::run`] describes. Nothing else may use `client_runtime`, because the run counts its tasks.
pub(crate) async fn run(options: &Options, client_runtime: &Handle) -> Result<bool> {
    let mut plan = Plan::new(options, plan::keyspaces());
    plan.rules = super::METRICS_RULES.to_owned();
    let steps = plan::steps(options.seed, options.random_steps);
    let log = Arc::new(Log::new());
    let set_up = async |stage: &Stage| Scenario::set_up(stage, client_runtime, &log).await;
    let passed = runner::run(options, plan, steps, set_up).await?;
    // The list also explains a failed setup, after which the runner has no workload to save.
    fs::write(options.folder.join(CALLS), log.listing())?;
    if !passed {
        println!("{CALLS} lists all calls");
    }
    Ok(passed)
}
