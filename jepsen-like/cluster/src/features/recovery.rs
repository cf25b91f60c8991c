//! The recovery test: takes the bad-day cluster through each recovery path of the manual, and then requires every workload to continue.
//!
//! The bad-day workloads pause from shortly before the backup until the end of the recovery. No path may therefore lose any of their
//! writes, and their checks apply unchanged to the whole history. The *journal* keeps writing, and has the writes that a path loses.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`checks`] | The journal's history, the loss that a path allows, and the count of failed checks |
//! | [`journal`] | Writes at the hub and at an edge site |
//! | [`followers`] | A watch, a cache, a consumer, a stored cursor and stored sessions |
//! | [`sinks`] | A webhook and a continuous backup |
//! | [`snapshot`] | All other rows, and the settings |
//! | [`paths`] | The disasters, and the manual's commands |

use std::fmt;
use std::fs;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use serde_json::json;
use tokio::time::sleep;

use super::bad_day::{self, Selection};
use super::cli::{PATIENCE, retry};
use super::runner::{self, Op, Run, Stage, Step};
use super::{LAYOUT, Options};
use crate::dynamodb::{AccessKey, Connection, Failure};

mod checks;
mod followers;
mod journal;
mod paths;
mod sinks;
mod snapshot;

use checks::{Violations, all_pass};
use followers::{Followers, Positions};
use journal::Journal;
use paths::Drill;
use sinks::Sinks;

/// The shortest time for which all workloads run, before and after the recovery.
const LOAD_TIME: Duration = Duration::from_secs(5);

/// The pause of the bad-day workloads before the backup. The nodes finish abandoned transactions in this time.
const QUIET_TIME: Duration = Duration::from_secs(6);

/// The number of lines of a sink's or a site's log that a failure prints.
const LOG_LINES: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecoveryPath {
    /// Lose the cluster, and run `hansa backup restore` in a new one.
    SingleBackup,
    /// Lose the cluster, and run `hansa-sink restore-cluster` in a new one.
    ContinuousBackup,
    /// Reverse the writes of a few seconds with `hansa-sink undo`.
    Undo,
    /// Lose the only replicas of some keyspaces, and restore them in the same cluster.
    LostKeyspace,
    /// Lose two of three regions, and move to a new cluster with `hansa admin recover`.
    AdminRecover,
}

impl RecoveryPath {
    fn replaces_cluster(self) -> bool {
        !matches!(self, RecoveryPath::Undo | RecoveryPath::LostKeyspace)
    }

    /// Only a continuous backup has the tokens.
    fn loses_tokens(self) -> bool {
        self.replaces_cluster() && self != RecoveryPath::ContinuousBackup
    }
}

impl fmt::Display for RecoveryPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

/// Runs each path on a cluster of its own, in a directory that is named after the path. Returns whether all paths passed. `sink` is the
/// absolute path of `hansa-sink`.
///
/// # Errors
/// Fails if the output directory cannot be used, or a path's first cluster does not start.
pub(crate) async fn run(options: &Options, paths: &[RecoveryPath], sink: &Path) -> Result<bool> {
    let names = Vec::from_iter(paths.iter().map(RecoveryPath::to_string));
    bad_day::clear_folders(options, &names)?;
    let mut passed = true;
    for (&path, name) in paths.iter().zip(names) {
        println!("{name}:");
        let options = Options {
            folder: options.folder.join(name),
            ..options.clone()
        };
        let mut plan = bad_day::plan(&options, LAYOUT, 1);
        let keyspaces = plan.extras.keyspaces.get_or_insert_default();
        keyspaces.push_str(&journal::keyspaces(path == RecoveryPath::LostKeyspace));
        keyspaces.push_str(&snapshot::keyspace());
        plan.rules += journal::RULES;
        // The bad-day test checks the time limits, which unoptimized nodes miss.
        (plan.stall_max, plan.recovery_max) = (PATIENCE, PATIENCE);
        let mut run = Run::start(&options, plan).await?;
        let violations = Violations::default();
        let played = play(&mut run, path, sink, &violations).await;
        let played = played.and_then(|()| violations.verdict());
        if played.is_err() {
            print_diagnosis(&run.stage).await;
        }
        let (target, _) = run.end_workloads()?;
        passed &= runner::stop_cluster(&options, target, played).await;
    }
    Ok(passed)
}

/// Fails if the path cannot continue. Other failures are added to `violations`.
async fn play(
    run: &mut Run,
    path: RecoveryPath,
    sink: &Path,
    violations: &Violations,
) -> Result<()> {
    let began = Instant::now();
    let selection = Selection {
        cases: Vec::new(),
        features: Vec::new(),
        // The webhook of `sinks` keeps a whole copy, and so checks more than the probes' webhook.
        sink: None,
    };
    let added = bad_day::add_workloads(run, &selection).await;
    added.context("Setup")?;
    snapshot::set_up(&run.stage).await.context("Setup")?;
    let journal = Journal::set_up(&run.stage, path == RecoveryPath::LostKeyspace).await;
    let journal = Rc::new(journal.context("Setup")?);
    run.workloads.push(Box::new(Rc::clone(&journal)));
    let covers_all = path == RecoveryPath::ContinuousBackup;
    let (mut followers, mut sinks, mut positions) = tokio::try_join!(
        Followers::set_up(&run.stage, journal.client()),
        Sinks::set_up(&run.stage, sink, covers_all),
        Positions::save(&journal),
    )
    .context("Setup")?;
    runner::print_step(began, "Setup");
    load(run, "Load").await?;

    let began = Instant::now();
    let old_key = run.stage.cli()?.access_key("app").await?;
    let before = journal.while_writing(async {
        sleep(QUIET_TIME).await;
        retry(async || snapshot::take(&run.stage, &old_key).await).await
    });
    let before = before.await.context("Snapshot")?;
    runner::print_step(began, &format!("{} entries  Snapshot", before.len()));

    let began = Instant::now();
    let mut drill = Drill {
        stage: &mut run.stage,
        journal: &journal,
        followers: &followers,
        sinks: &mut sinks,
        positions: &mut positions,
        violations,
    };
    let loss = drill.execute(path).await.context("Recover")?;
    runner::print_step(began, "Recover");

    let (began, stage) = (Instant::now(), &run.stage);
    let key = stage.cli()?.access_key("app").await?;
    let compared = retry(async || {
        let after = snapshot::take(stage, &key).await?;
        checks::same_rows("nothing_else_changes", "the cluster", &before, &after)
    });
    violations.note("Compare", compared.await);
    if path.replaces_cluster() {
        violations.note("Compare", check_key_is_rejected(stage, &old_key).await);
    }
    if path.loses_tokens() {
        journal.renew_tokens(stage).await.context("Compare")?;
    }
    if let Some(lost) = violations.note("Compare", journal.accept_loss(&loss).await) {
        runner::print_step(began, &format!("{lost} writes lost  Compare"));
    }

    let began = Instant::now();
    let resumed = followers.resume(stage, path, journal.client(), violations);
    resumed.await.context("Resume")?;
    // These copies must be right without any new write.
    violations.note("Resume", check_copies(&journal, &followers, &sinks).await);
    violations.note("Resume", positions.check(&journal, path).await);
    violations.note("Resume", journal.reopen_deleted_till().await);
    if path.replaces_cluster() {
        let mut resumed = Vec::new();
        for workload in &mut run.workloads {
            let outcome = workload.resume(stage, &key).await;
            resumed.push(outcome.with_context(|| workload.name()));
        }
        all_pass(resumed).context("Resume")?;
    }
    runner::print_step(began, "Resume");
    violations.note("Load", load(run, "Continue").await);

    let began = Instant::now();
    let (copies, backup) = tokio::join!(
        check_copies(&journal, &followers, &sinks),
        sinks.await_backup()
    );
    violations.note("Finish", copies);
    violations.note("Finish", backup);
    run.finish().await.print("Finish", began)
}

/// Prints what [`runner::stop_cluster`] does not: the cluster's warnings and restore records, and the logs of the sinks and sites.
async fn print_diagnosis(stage: &Stage) {
    if let Ok(mut cli) = stage.cli() {
        cli.timeout = "3s";
        for command in ["check", "keyspace list", "index list"] {
            let output = cli.run(command).await;
            let output = output.unwrap_or_else(|error| format!("{error:#}"));
            println!("$ hansa {command}\n{output}");
        }
    }
    let (cluster, layout) = (stage.cluster(), stage.layout());
    let nodes = Vec::from_iter((0..layout.nodes()).map(|it| cluster.spec().node_name(it)));
    for folder in [stage.options.folder.as_path(), cluster.folder()] {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let file = entry.file_name().to_string_lossy().into_owned();
            let name = file.strip_suffix(".log");
            if name.is_some_and(|name| nodes.iter().all(|it| it != name)) {
                let text = fs::read_to_string(entry.path()).unwrap_or_default();
                println!("{file} ends with");
                let skipped = text.lines().count().saturating_sub(LOG_LINES);
                for line in text.lines().skip(skipped) {
                    println!("  {line}");
                }
            }
        }
    }
}

/// Runs all workloads and their checks, without a fault.
async fn load(run: &mut Run, name: &str) -> Result<()> {
    let (began, step) = (Instant::now(), Step::of(Vec::<Op>::new()));
    run.play(&step.lasting(LOAD_TIME)).await.print(name, began)
}

async fn check_copies(journal: &Journal, followers: &Followers, sinks: &Sinks) -> Result<()> {
    let rows = journal.rows();
    let (site, clients, webhook) = tokio::join!(
        journal.check_site(),
        followers.check(&rows),
        sinks.check(&rows)
    );
    all_pass([site, clients, webhook])
}

/// No backup has the secrets of access keys.
async fn check_key_is_rejected(stage: &Stage, key: &AccessKey) -> Result<()> {
    let mut connection = Connection::signed(stage.cluster().dynamodb_addresses()[0], key);
    let reply = connection.call("ListTables", &json!({})).await;
    ensure!(
        matches!(reply, Err(Failure::Status(400, _))),
        "VIOLATED old_keys_are_rejected: an access key of the lost cluster gets {reply:?}"
    );
    Ok(())
}
