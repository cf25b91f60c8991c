//! The DynamoDB run: items, transactions and a stream through the DynamoDB endpoint, during partitions and kills.
//!
//! A stream changes the write path, so every workload runs on a table with a stream and on a table without a stream.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`checks`] | The log of a table, and its properties as pure functions |
//! | [`load`] | The clients and the stream readers |

use std::fs::{self, File};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures_util::future::try_join_all;
use hansa_jepsen_check::random::Random;
use tokio::time::sleep;

use super::cli::{Cli, retry};
use super::clients::lock;
use super::faults::{self, FAULT_TIME, Step};
use super::plan::{CLUSTER, Fault, LAYOUT, fault, node};
use super::{Options, finish};
use crate::cluster::Spec;
use crate::dynamodb::{self, TIMEOUT};
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

mod checks;
mod load;

use load::Table;

/// Runs all steps and prints a line for each. Stops at the first failure. Returns whether the run passed.
///
/// # Errors
/// Fails if the output directory cannot be used or the cluster does not start.
pub(crate) async fn run(options: &Options) -> Result<bool> {
    options.prepare_folder()?;
    let spec = Spec {
        secure: false,
        // Each of the stream's four shards covers two shards of the keyspace.
        shards: Some(8),
        ..options.spec(CLUSTER, LAYOUT)
    };
    let (mut target, nodes) = dynamodb::start(spec, "").await?;
    let played = play_and_save(options, &mut target, &nodes).await;
    Ok(finish(options, target, played).await)
}

async fn play_and_save(
    options: &Options,
    target: &mut HansaTarget,
    nodes: &[SocketAddr],
) -> Result<()> {
    let plain = Table::create("plain", false, nodes).await;
    let streamed = Table::create("streamed", true, nodes).await;
    let tables = [plain.context("Setup")?, streamed.context("Setup")?];
    let played = tokio::select! {
        played = play(options, target, &tables) => played,
        failed = tables[1].follow_stream(options.seed) => failed.context("the stream reader"),
    };
    for table in &tables {
        let log = lock(&table.log);
        let path = |suffix| options.folder.join(format!("{}-{suffix}", table.name));
        log.history.write(File::create(path("history.jsonl"))?)?;
        fs::write(path("log.json"), serde_json::to_vec(&*log)?)?;
    }
    played
}

async fn play(options: &Options, target: &mut HansaTarget, tables: &[Table]) -> Result<()> {
    let mut seeds = Random::new(options.seed);
    let load = try_join_all(
        tables
            .iter()
            .map(|it| it.run_clients(seeds.below(u64::MAX))),
    );
    let steps = async {
        let cli = Cli::new(target.cluster(), &options.folder)?;
        await_progress(tables, false).await.context("Setup")?;
        for (step, time) in steps(options) {
            let (name, began) = (format!("{step:?}"), Instant::now());
            let played = play_step(target, &cli, tables, step, time).await;
            played.context(name.clone())?;
            println!("ok {:>6.1} s  {name}", began.elapsed().as_secs_f64());
        }
        tables.iter().for_each(Table::stop_clients);
        Ok(())
    };
    tokio::try_join!(load, steps)?;
    for table in tables {
        checks::linearizable(&lock(&table.log).history).context(table.name)?;
        // The stream lags, and a request that timed out may still be in progress.
        let checked = retry(async || table.check_final_items().await).await;
        checked.context(table.name)?;
        println!("ok {}: {}", table.name, lock(&table.log).summary());
    }
    Ok(())
}

/// Returns the steps, each with the shortest duration of its fault. The first partition outlasts the server's deadline.
fn steps(options: &Options) -> Vec<(Step, Duration)> {
    let random = &mut Random::new(options.seed);
    let cut = |node| Step::Fault(Fault::Cut(LAYOUT.region_of(node)));
    let mut steps = vec![
        (Step::Fault(Fault::Kill(node(random))), FAULT_TIME),
        (cut(node(random)), TIMEOUT),
        (Step::KillAll, Duration::ZERO),
        (cut(node(random)), FAULT_TIME),
        (Step::Fault(Fault::Kill(node(random))), FAULT_TIME),
    ];
    steps.extend((0..options.random_steps).map(|_| (Step::Fault(fault(random)), FAULT_TIME)));
    steps
}

async fn play_step(
    target: &mut HansaTarget,
    cli: &Cli,
    tables: &[Table],
    step: Step,
    time: Duration,
) -> Result<()> {
    let hold = async {
        let (progress, ()) = tokio::join!(await_progress(tables, true), sleep(time));
        progress.context("during the fault")
    };
    faults::execute(target, cli, step, hold).await?;
    let progress = await_progress(tables, false).await;
    let deaths = target.deaths();
    ensure!(deaths.is_empty(), "{}", deaths.join("\n"));
    progress.context("after the fault")
}

/// Waits until enough new requests have succeeded.
async fn await_progress(tables: &[Table], has_fault: bool) -> Result<()> {
    let since = Instant::now();
    for table in tables {
        let check = async || checks::progress(&lock(&table.log), since, has_fault);
        retry(check).await.context(table.name)?;
    }
    Ok(())
}
