//! The index run: secondary indexes, unique values and strong scans through the SDK, during faults, rebalancing and a restore.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`plan`] | The keyspaces, their indexes, and the steps |
//! | [`checks`] | The properties, as pure functions |
//! | [`load`] | Runs the clients during a step, and writes the items |
//! | [`ranges`] | The clients that check strong range queries and clears |
//! | [`races`] | The clients that compete for unique values |
//! | [`queries`] | Compares the queries of every region with a scan |

use std::fmt::Display;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use hansa_client::Consistency;

use super::cli::Cli;
use super::clients::connect_apps;
use super::faults::{self, Step};
use super::plan::{BACKUP, CLUSTER, LAYOUT};
use super::{Options, check_restore, finish};
use crate::cluster::{Cluster, Spec};
use crate::target::hansa::HansaTarget;

mod checks;
mod load;
mod plan;
mod queries;
mod races;
mod ranges;

use checks::{Claim, Rows};
use load::{Load, persist};
use plan::{BY_COLOR, BY_NAME, INDEXES, KEYSPACES, USERS};

/// The state of the first cluster at the time of its backup.
#[derive(Default)]
struct Saved {
    /// The rows for each of [`INDEXES`].
    rows: Vec<Rows>,
    claims: Vec<Claim>,
}

/// Runs all steps and prints a line for each. Stops at the first failure. Returns whether the run passed.
///
/// # Errors
/// Fails if the output directory cannot be used, the first cluster does not start, or random steps lack `libfaketime`.
pub(crate) async fn run(options: &Options) -> Result<bool> {
    options.prepare_folder()?;
    let spec = Spec {
        clocks: options.random_steps > 0,
        ..options.spec(CLUSTER, LAYOUT)
    };
    let cluster = Cluster::start_with(spec, Some(KEYSPACES)).await?;
    let mut target = HansaTarget::attach(cluster).await?;
    let mut saved = Saved::default();
    let played = play(options, &mut target).await.map(|it| saved = it);
    if !finish(options, target, played).await {
        return Ok(false);
    }
    let began = Instant::now();
    let check = async |target: &HansaTarget| restore(options, target, &saved).await;
    let passed = check_restore(options, KEYSPACES, check).await;
    if passed {
        let rows: usize = saved.rows.iter().map(Rows::len).sum();
        print_step(began, format!("{rows} rows"), "Restore");
    }
    Ok(passed)
}

async fn play(options: &Options, target: &mut HansaTarget) -> Result<Saved> {
    let cli = Cli::new(target.cluster(), &options.folder)?;
    let load = set_up(options, target, &cli).await.context("Setup")?;
    let began = Instant::now();
    let created = async {
        load.during(queries::create(target, &BY_COLOR)).await?;
        queries::check_all(target).await
    };
    created.await.context("CreateIndex")?;
    print_step(began, load.take_counts(), "CreateIndex");
    for step in plan::steps(options.seed, options.random_steps) {
        let (name, began) = (format!("{step:?}"), Instant::now());
        let played = play_step(target, &cli, &load, step).await;
        played.context(name.clone())?;
        print_step(began, load.take_counts(), &name);
    }
    let began = Instant::now();
    let saved = back_up(target, &cli, load.into_claims()).await;
    let saved = saved.context("Finish")?;
    print_step(began, format!("{} claims", saved.claims.len()), "Finish");
    Ok(saved)
}

async fn set_up(options: &Options, target: &HansaTarget, cli: &Cli) -> Result<Load> {
    // The index is ready sooner if the keyspace has had no writes. The restore covers existing rows.
    queries::create(target, &BY_NAME).await?;
    let apps = connect_apps(target.cluster(), cli, &options.folder, USERS).await?;
    let load = Load::new(target.clients().cloned().collect(), apps, options.seed);
    load.put_all_items().await?;
    Ok(load)
}

async fn play_step(target: &mut HansaTarget, cli: &Cli, load: &Load, step: Step) -> Result<()> {
    load.during(faults::execute(target, cli, step, load.hold_fault()))
        .await?;
    faults::await_recovery(target, step).await?;
    queries::check_all(target).await.map(drop)
}

/// Creates the backup, and checks the final state of the unique index.
async fn back_up(target: &HansaTarget, cli: &Cli, claims: Vec<Claim>) -> Result<Saved> {
    checks::claims_are_contested(&claims)?;
    let client = target.clients().next().context("no node")?;
    let mut rows = Vec::new();
    for index in INDEXES {
        let scan = async || queries::scan(client, index, Consistency::Strong).await;
        rows.push(persist(scan).await?);
    }
    cli.succeed(&format!("backup create {BACKUP}")).await?;
    races::check_names(client, &claims).await?;
    Ok(Saved { rows, claims })
}

async fn restore(options: &Options, target: &HansaTarget, saved: &Saved) -> Result<()> {
    let mut cli = Cli::new(target.cluster(), &options.folder)?;
    // The unique index is not checked until the deadlines of the restore's writes have passed.
    cli.timeout = "5s";
    cli.succeed(&format!("backup restore {BACKUP}")).await?;
    for index in INDEXES {
        queries::await_ready(target, index).await?;
    }
    let restored = queries::check_all(target).await?;
    for (restored, saved) in restored.iter().zip(&saved.rows) {
        let difference = checks::difference(saved, restored);
        ensure!(
            difference.is_empty(),
            "VIOLATED backup_is_complete: {difference}"
        );
    }
    let client = target.clients().last().context("no node")?;
    races::check_names(client, &saved.claims).await
}

fn print_step(began: Instant, counts: impl Display, name: &str) {
    let seconds = began.elapsed().as_secs_f64();
    println!("ok {seconds:>6.1} s  {counts}  {name}");
}
