//! The transaction run: the list-append and bank workloads through the SDK, during faults and rebalancing.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`plan`] | The rows, and the steps that a seed selects |
//! | [`log`] | The history that the clients record, and its counts of commits |
//! | [`load`] | The clients, which run in the background |
//! | [`scenario`] | Executes the steps, and checks the final state |
//! | [`ledger`] | Compares the bank's rows with the history |
//! | [`backup`] | Runs a continuous backup, and checks the bank at restored times |

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};

use super::plan::{CLUSTER, LAYOUT};
use super::{Options, finish};
use crate::cluster::{Cluster, Spec};
use crate::target::hansa::HansaTarget;

mod backup;
mod ledger;
mod load;
mod log;
mod plan;
mod scenario;

use backup::Backup;
use log::Log;
use scenario::Scenario;

/// The history file, inside the output directory.
const HISTORY: &str = "history.jsonl";

/// The options of the point-in-time restores.
#[derive(Debug)]
pub(crate) struct Restores {
    /// The absolute path of `hansa-sink`.
    pub(crate) program: PathBuf,
    /// The number of times to restore.
    pub(crate) count: usize,
}

/// Runs all steps and prints a line for each. Stops at the first failure. Returns whether the run passed.
///
/// # Errors
/// Fails if the output directory cannot be used, `libfaketime` is not installed, or a cluster does not start.
pub(crate) async fn run(options: &Options, restores: Option<&Restores>) -> Result<bool> {
    options.prepare_folder()?;
    let spec = Spec {
        clocks: true,
        ..options.spec(CLUSTER, LAYOUT)
    };
    let cluster = Cluster::start_with(spec, Some(plan::TOPOLOGY_KEYSPACES)).await?;
    let mut target = HansaTarget::attach(cluster).await?;
    let log = Arc::new(Log::new());
    let backup = restores.map(|it| Backup::new(options, it, &log));
    let played = play(options, &mut target, &log, backup.as_ref()).await;
    let passed = finish(options, target, played).await;
    log.history()
        .write(File::create(options.folder.join(HISTORY))?)?;
    match backup {
        Some(backup) if passed => backup.check_restores().await,
        _ => Ok(passed),
    }
}

async fn play(
    options: &Options,
    target: &mut HansaTarget,
    log: &Arc<Log>,
    backup: Option<&Backup<'_>>,
) -> Result<()> {
    let mut scenario = Scenario::set_up(target, options, log)
        .await
        .context("Setup")?;
    // Dropping the process kills it.
    let _sink = match backup {
        Some(backup) => Some(backup.start(scenario.cluster()).await.context("Backup")?),
        None => None,
    };
    scenario.start_load(options.seed);
    for step in plan::steps(options.seed, options.random_steps) {
        let (began, first) = (Instant::now(), log.begun());
        let played = scenario.play(step).await;
        // An anomaly comes first, because it may be the reason why the step failed.
        let context = || format!("{step:?}, which began at line {} of {HISTORY}", first + 1);
        log.check().and(played).with_context(context)?;
        let seconds = began.elapsed().as_secs_f64();
        println!("ok {seconds:>6.1} s  {}  {step:?}", log.counts(first));
    }
    if let Some(backup) = backup {
        backup.catch_up().await.context("Backup")?;
    }
    Ok(())
}
