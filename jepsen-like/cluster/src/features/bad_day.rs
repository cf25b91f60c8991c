//! The bad-day test: all workloads on one cluster, under each condition alone and under seeded pairs of conditions.
//!
//! A *case* is a number of replicas with its conditions. A *cell* is the result of one feature or check in one case. Cases share a cluster
//! until one of them leaves it unfit.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`case`] | The conditions, and the cases of a seed |
//! | [`probes`] | A workload that uses every feature on every shard, and checks that errors are true |
//! | [`expected`] | The cells that are known to fail, with their causes |
//! | [`table`] | The table of results |
//! | [`upgrade`] | A rolling upgrade from release 0.5.0, with rollbacks |
//! | `manual.rs` | Generates the manual's table of available features |

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use hansa_consistency::availability::{Feature, RECOVERY_MAX, STALL_MAX};
use hansa_jepsen_check::nemesis::Layout;

use super::dynamodb::Tables;
use super::indexes::Indexes;
use super::runner::{self, Finding, Plan, RECOVERY, Report, Run, Subject};
use super::streams::Streams;
use super::transactions::Transactions;
use super::{CLUSTER, Options, indexes, streams, transactions};
use crate::cluster::data;
use crate::dynamodb::own_keyspaces;
use crate::target::Target as _;

pub(crate) mod case;
mod expected;
#[cfg(test)]
mod manual;
mod probes;
pub(crate) mod table;
pub(crate) mod upgrade;

use case::{Case, Condition};
use probes::Probes;
use table::Table;

/// Each workload can saturate a small machine on its own, which would look like an outage.
const SLOWDOWN: u32 = 12;

/// The part of the test to run.
pub(crate) struct Selection {
    pub(crate) cases: Vec<Case>,
    /// The only features to probe, or none to run all workloads.
    pub(crate) features: Vec<Feature>,
    /// The absolute path of `hansa-sink`, or `None` to leave out sinks and continuous backups.
    pub(crate) sink: Option<PathBuf>,
}

impl Selection {
    fn report_missing_sink(&self) {
        if self.sink.is_none() && self.features.is_empty() {
            println!(
                "not run: sinks and continuous backups: hansa-sink is not built; pass its path with --sink-bin"
            );
        }
    }
}

/// Runs the cases, and prints a line for each and then the table. Returns whether the results agree with the expected failures.
///
/// # Errors
/// Fails if the output directory cannot be used, or a cluster cannot be set up.
pub(crate) async fn run(options: &Options, mut selection: Selection) -> Result<bool> {
    let names = Vec::from_iter(selection.cases.iter().map(Case::folder));
    clear_folders(options, &names)?;
    selection.report_missing_sink();
    if let Err(why) = crate::disk::possible()
        && selection.cases.iter().any(|it| it.has(Condition::FullDisk))
    {
        println!("not run: the cases with a full disk: {why}");
        selection.cases.retain(|it| !it.has(Condition::FullDisk));
    }
    ensure!(
        !selection.cases.is_empty(),
        "this machine cannot run any of the cases"
    );
    selection.cases.sort_by_key(Case::cluster);
    let (mut table, mut running, began) = (Table::default(), None, Instant::now());
    for (position, case) in selection.cases.iter().enumerate() {
        let case_began = Instant::now();
        let mut run = match running.take() {
            Some(run) => run,
            None => start(options, &selection, case).await.inspect_err(|_| {
                if position > 0 {
                    println!("\n{table}");
                }
            })?,
        };
        let mut report = play(&mut run, case).await;
        let next = selection.cases.get(position + 1);
        let is_reused = report.has_recovered()
            && !case.has(Condition::MajorityClocks)
            && next.is_some_and(|it| it.cluster() == case.cluster());
        let folder = run.stage.options.folder.clone();
        match is_reused {
            true => running = Some(run),
            false => stop(run, &mut report).await?,
        }
        let seconds = case_began.elapsed().as_secs_f64();
        print!("{}", table.add(case, report, seconds, &folder));
    }
    println!("\n{table}\nThe test took {} s.", began.elapsed().as_secs());
    Ok(table.has_passed())
}

/// Like [`Options::clear`], for directories that each have a cluster.
pub(super) fn clear_folders(options: &Options, names: &[String]) -> Result<()> {
    for folder in names.iter().map(|it| options.folder.join(it)) {
        ensure!(
            !folder.exists() || folder.join(CLUSTER).is_dir(),
            "{} is not the result of an earlier test: move it, or choose another directory with --out",
            folder.display()
        );
    }
    options.clear(names)
}

/// Starts a cluster for a case, in a directory that is named after the case.
async fn start(options: &Options, selection: &Selection, case: &Case) -> Result<Run> {
    let options = Options {
        folder: options.folder.join(case.folder()),
        ..options.clone()
    };
    let (mut plan, cluster) = (plan(&options, case.layout(), case.replicas), case.cluster());
    (plan.spec.clocks, plan.spec.disks) = (cluster.has_clocks, cluster.has_disks);
    let mut run = Run::start(&options, plan).await?;
    let added = add_workloads(&mut run, selection).await;
    added.with_context(|| format!("cannot set up the cluster in {}", options.folder.display()))?;
    Ok(run)
}

/// Returns the plan of a cluster for all workloads.
pub(super) fn plan(options: &Options, layout: Layout, replicas: usize) -> Plan {
    let mut plan = Plan::new(options, "");
    plan.spec.layout = layout;
    plan.spec.shards = Some(probes::SHARDS.into());
    let keyspaces = [
        streams::plan::keyspaces(),
        transactions::plan::keyspaces(),
        indexes::plan::keyspaces(),
        own_keyspaces(&plan.spec),
        probes::keyspaces(),
    ];
    plan.extras.keyspaces = Some(keyspaces.concat());
    (plan.extras.has_dynamodb, plan.extras.has_zones) = (true, true);
    plan.extras.has_region_bottlenecks = true;
    plan.rules = [streams::plan::RULES, probes::RULES].concat();
    // The messages of a write grow with the square of the replicas.
    (plan.replicas, plan.slowdown) = (replicas, SLOWDOWN * replicas.pow(2) as u32);
    plan.checks_paced = false;
    (plan.stall_max, plan.recovery_max) = (STALL_MAX, RECOVERY_MAX);
    plan
}

pub(super) async fn add_workloads(run: &mut Run, selection: &Selection) -> Result<()> {
    run.stage.grant_access().await?;
    let stage = &run.stage;
    let key = stage.cli()?.access_key("app").await?;
    let probes = Probes::set_up(stage, &key, selection);
    if !selection.features.is_empty() {
        run.workloads.push(Box::new(probes.await?));
        return Ok(());
    }
    let (probes, streams, transactions, indexes, ()) = tokio::try_join!(
        probes,
        Streams::set_up(stage),
        Transactions::set_up(stage, None),
        Indexes::set_up(stage),
        Indexes::create_item_index(stage),
    )?;
    let tables = Tables::set_up(stage, &key).await?;
    run.workloads = vec![
        Box::new(probes),
        Box::new(streams),
        Box::new(transactions),
        Box::new(indexes),
        Box::new(tables),
    ];
    Ok(())
}

async fn play(run: &mut Run, case: &Case) -> Report {
    let mut report = Report::default();
    for step in case.steps() {
        if report.has_recovered() {
            report.extend(run.play(&step).await);
        }
    }
    report
}

/// Runs the final checks and stops the cluster. Keeps the nodes' data only after a failure.
async fn stop(run: Run, report: &mut Report) -> Result<()> {
    let (folder, layout) = (run.stage.options.folder.clone(), run.stage.layout());
    if report.has_recovered() {
        report.extend(run.finish().await);
    }
    let (target, _) = run.end_workloads()?;
    if !report.has_recovered() {
        let state = runner::describe(target.cluster(), &folder).await;
        fs::write(folder.join("state.txt"), state)?;
    }
    let names = Vec::from_iter((0..layout.nodes()).map(|it| target.node_name(it)));
    let problems = target.stop().await.into_iter();
    report.findings.extend(problems.map(|evidence| Finding {
        subject: Subject::Check(RECOVERY),
        is_during_fault: false,
        evidence,
    }));
    for name in names.iter().filter(|_| report.has_recovered()) {
        data::wipe(&folder.join(CLUSTER).join(name))?;
    }
    Ok(())
}
