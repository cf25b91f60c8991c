//! Starts a cluster, and takes it and its workloads through steps.
//!
//! In each step, the runner starts the load, applies the step's operations, and holds them until the workloads have made progress. It
//! then heals the cluster, waits for progress again, stops the load, lets the nodes catch up, and runs the workloads' checks.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`step`] | The operations on a cluster, and random steps |
//! | [`stage`] | The running cluster, which executes the operations |
//! | [`situation`] | The faults in effect, and the features that must work in spite of them |
//! | [`control`] | Paces and stops the clients, and checks their progress |

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use futures_util::future::{LocalBoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hansa_consistency::availability::Feature;
use tokio::time::{sleep, timeout};
use tonic::async_trait;

use super::cli::{Cli, PATIENCE};
use super::{BACKUP, CLUSTER, LAYOUT, Options, RESTORED};
use crate::cluster::{Cluster, Extras, Spec};
use crate::dynamodb::AccessKey;
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

mod control;
mod situation;
mod stage;
pub(super) mod step;

pub(super) use control::{Activity, Control};
pub(super) use situation::Situation;
pub(super) use stage::{Stage, permanent_nodes};
pub(super) use step::{Op, Step};

/// How long the clients run before the operations of a step.
const LOAD_TIME: Duration = Duration::from_secs(1);

/// The names under which a run reports failures that belong to no workload.
pub(super) const PROGRESS: &str = "progress";
pub(super) const RECOVERY: &str = "recovery";
const QUORUM: &str = "quorum";

/// Clients of some features, and the checks of their results. The constructor sets them up on a [`Stage`].
#[async_trait(?Send)]
pub(super) trait Workload {
    fn name(&self) -> &'static str;

    /// Runs the clients during a step. Returns when `control` has stopped them and their last calls have ended.
    async fn load(&self, _control: &Control) -> Result<()> {
        Ok(())
    }

    /// Is called under load, before the operations of a step.
    async fn before(&self, _stage: &Stage, _step: &Step) -> Result<()> {
        Ok(())
    }

    /// Executes an [`Op::Own`], and describes the result.
    async fn act(&self, _stage: &mut Stage, _name: &str) -> Result<String> {
        Ok(String::new())
    }

    /// Is called as soon as the operations are in effect. They last at least until it returns.
    async fn during(&self, _stage: &Stage, _step: &Step) -> Result<()> {
        Ok(())
    }

    /// Checks the properties after a step, when the nodes have caught up. Describes the step's requests.
    async fn check(&self, stage: &Stage, step: &Step) -> Result<String>;

    /// Connects to a new cluster into which all of the workload's writes were restored, with the stage's token and this access key.
    /// The record of the requests continues.
    async fn resume(&mut self, _stage: &Stage, _key: &AccessKey) -> Result<()> {
        Ok(())
    }

    /// Checks the properties after the last step.
    async fn finish(&self, _stage: &Stage) -> Result<String> {
        Ok(String::new())
    }

    /// Writes the recorded requests into the output directory, also after a failure.
    fn save(&self, _folder: &Path) -> Result<()> {
        Ok(())
    }

    /// Ends the clients. Returns the check of a restore, which runs after the cluster has stopped.
    fn into_restore(self: Box<Self>, _options: Options) -> Option<Restore> {
        None
    }
}

/// Restores a backup into a new cluster, and returns whether the result is correct.
pub(super) type Restore = LocalBoxFuture<'static, Result<bool>>;

/// The cluster of a run, and the limits of its progress check.
pub(super) struct Plan {
    pub(super) spec: Spec,
    /// The keyspaces have `replicas = 1`, which the runner replaces.
    pub(super) extras: Extras,
    pub(super) replicas: usize,
    /// Access rules besides those of the user `app`.
    pub(super) rules: String,
    /// The factor by which the clients lengthen their pauses.
    pub(super) slowdown: u32,
    /// Whether the progress of paced clients counts. With longer pauses, their requests are too rare to prove a stall.
    pub(super) checks_paced: bool,
    /// The longest time without progress while a fault lasts.
    pub(super) stall_max: Duration,
    /// The longest time without progress after all faults have ended.
    pub(super) recovery_max: Duration,
}

impl Plan {
    /// Returns the plan for a workload that runs alone. Its clients can saturate the machine, so the limits are generous.
    pub(super) fn new(options: &Options, keyspaces: impl Into<String>) -> Plan {
        Plan {
            spec: options.spec(CLUSTER, LAYOUT),
            extras: Extras::with_keyspaces(keyspaces),
            replicas: 1,
            rules: String::new(),
            slowdown: 1,
            checks_paced: true,
            stall_max: PATIENCE,
            recovery_max: PATIENCE,
        }
    }
}

/// The part of a run that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    /// The progress of a feature.
    Feature(Feature),
    /// The name of a workload whose check has failed, [`PROGRESS`], [`RECOVERY`] or [`QUORUM`].
    Check(&'static str),
}

#[derive(Debug)]
pub(super) struct Finding {
    pub(super) subject: Subject,
    /// Whether this is a lack of availability during a fault, which leaves the cluster usable.
    pub(super) is_during_fault: bool,
    pub(super) evidence: String,
}

/// The result of a step.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// The features that had to work during the fault, and the checks that have run.
    pub(super) checked: BTreeSet<Subject>,
    pub(super) findings: Vec<Finding>,
    summary: String,
}

impl Report {
    fn add(&mut self, name: &'static str, result: Result<String>) {
        let subject = Subject::Check(name);
        match result {
            Ok(summary) if summary.is_empty() => {}
            Ok(summary) => self.summary += &format!("{summary}  "),
            Err(error) => self.findings.push(Finding {
                subject,
                is_during_fault: false,
                evidence: format!("{error:#}"),
            }),
        }
    }

    fn add_check(&mut self, name: &'static str, result: Result<String>) {
        self.checked.insert(Subject::Check(name));
        self.add(name, result);
    }

    pub(super) fn extend(&mut self, later: Report) {
        self.checked.extend(later.checked);
        self.findings.extend(later.findings);
    }

    /// Whether the cluster is fit for another step.
    pub(super) fn has_recovered(&self) -> bool {
        self.findings.iter().all(|it| it.is_during_fault)
    }

    pub(super) fn print(&self, name: &str, began: Instant) -> Result<()> {
        let evidence = Vec::from_iter(self.findings.iter().map(|it| it.evidence.as_str()));
        anyhow::ensure!(evidence.is_empty(), "{name}: {}", evidence.join("\n"));
        print_step(began, &format!("{}{name}", self.summary));
        Ok(())
    }
}

/// Polls a future only when it was woken. All clients share one task, and a join polls each of its futures whenever any of them wakes.
pub(super) async fn isolate<T>(future: impl Future<Output = T>) -> T {
    FuturesUnordered::from_iter([future])
        .select_next_some()
        .await
}

pub(super) fn print_step(began: Instant, text: &str) {
    println!("ok {:>6.1} s  {text}", began.elapsed().as_secs_f64());
}

/// A cluster with its workloads.
pub(super) struct Run {
    pub(super) stage: Stage,
    pub(super) workloads: Vec<Box<dyn Workload>>,
    control: Control,
    plan: Plan,
    has_played: bool,
}

impl Run {
    /// Starts the cluster. The caller then calls [`Stage::grant_access`], and adds the workloads.
    pub(super) async fn start(options: &Options, plan: Plan) -> Result<Run> {
        options.clear(&[CLUSTER, RESTORED, BACKUP])?;
        let stage = Stage::start(options, &plan).await?;
        Ok(Run {
            control: Control::new(
                stage.situation(&[]),
                plan.slowdown,
                plan.checks_paced,
                options.seed,
            ),
            stage,
            workloads: Vec::new(),
            plan,
            has_played: false,
        })
    }

    /// Executes a step under load, and then runs the checks.
    pub(super) async fn play(&mut self, step: &Step) -> Report {
        let mut report = Report::default();
        self.play_under_load(step, &mut report).await;
        self.has_played = true;
        if report.has_recovered() {
            let caught_up = self.stage.target.catch_up(PATIENCE).await;
            report.add_check(
                RECOVERY,
                caught_up.map(|_| String::new()).map_err(anyhow::Error::msg),
            );
        }
        for death in self.stage.target.deaths() {
            report.add(RECOVERY, Err(anyhow!(death)));
        }
        if report.has_recovered() {
            let checks = join_all(self.workloads.iter().map(|it| it.check(&self.stage, step)));
            for (workload, checked) in self.workloads.iter().zip(checks.await) {
                report.add_check(workload.name(), checked);
            }
        }
        report
    }

    async fn play_under_load(&mut self, step: &Step, report: &mut Report) {
        let (control, workloads) = (&self.control, &self.workloads);
        control.resume();
        let failures = std::cell::RefCell::new(Vec::new());
        let mut load = pin!(join_all(workloads.iter().map(async |it| {
            if let Err(error) = isolate(it.load(control)).await {
                failures.borrow_mut().push((it.name(), error));
            }
        })));
        let mut has_load_ended = false;
        let mut operator = Operator {
            stage: &mut self.stage,
            plan: &self.plan,
            workloads,
            control,
            report,
        };
        let executed = tokio::select! {
            biased;
            never = async {
                (&mut load).await;
                has_load_ended = true;
                std::future::pending::<std::convert::Infallible>().await
            } => match never {},
            executed = operator.execute(step, self.has_played) => executed,
        };
        report.add(RECOVERY, executed.map(|()| String::new()));
        control.stop();
        if !has_load_ended && report.has_recovered() && timeout(PATIENCE, load).await.is_err() {
            report.add(RECOVERY, Err(anyhow!("a call has outlived its deadline")));
        }
        for (name, error) in failures.take() {
            report.add(name, Err(error));
        }
    }

    /// Runs the final checks.
    pub(super) async fn finish(&self) -> Report {
        let mut report = Report::default();
        for workload in &self.workloads {
            report.add_check(workload.name(), workload.finish(&self.stage).await);
        }
        report
    }

    /// Saves the records and ends the clients. Returns the cluster, which still runs, and the checks of restores.
    pub(super) fn end_workloads(self) -> Result<(HansaTarget, Vec<Restore>)> {
        let (options, mut restores) = (&self.stage.options, Vec::new());
        for workload in self.workloads {
            workload.save(&options.folder)?;
            restores.extend(workload.into_restore(options.clone()));
        }
        Ok((self.stage.target, restores))
    }
}

/// Executes a step while the clients run.
struct Operator<'a> {
    stage: &'a mut Stage,
    plan: &'a Plan,
    workloads: &'a [Box<dyn Workload>],
    control: &'a Control,
    report: &'a mut Report,
}

impl Operator<'_> {
    async fn execute(&mut self, step: &Step, has_played: bool) -> Result<()> {
        let (control, mut limit) = (self.control, self.plan.recovery_max);
        sleep(LOAD_TIME).await;
        // Otherwise the previous step has ended with the same check.
        if !has_played {
            let ((), stalls) = control
                .await_progress(Duration::ZERO, limit, async {})
                .await;
            self.add_stalls(stalls, "before the fault", false);
        }
        for workload in self.workloads {
            let prepared = workload.before(self.stage, step).await;
            self.report
                .add(workload.name(), prepared.map(|()| String::new()));
        }
        if !self.report.has_recovered() {
            return Ok(());
        }
        let quorum_errors = match &step.ops[..] {
            [op] if op.fills_links() => Some(self.stage.quorum_errors().await?),
            _ => None,
        };
        control.set_situation(self.stage.situation(&step.ops));
        for op in &step.ops {
            self.begin(op).await.with_context(|| format!("{op:?}"))?;
        }
        let features = control.required_features().into_iter();
        self.report.checked.extend(features.map(Subject::Feature));
        let held = join_all(self.workloads.iter().map(|it| it.during(self.stage, step)));
        let (held, stalls) = control
            .await_progress(step.hold, self.plan.stall_max, held)
            .await;
        // An overload may delay any request.
        if !step.ops.iter().any(|it| matches!(it, Op::Overload(_))) {
            self.add_stalls(stalls, "during the fault", true);
        }
        // Nothing has failed, so nothing has to be detected or rebuilt.
        if quorum_errors.is_some() {
            limit = self.plan.stall_max;
        }
        for (workload, held) in self.workloads.iter().zip(held) {
            self.report
                .add(workload.name(), held.map(|()| String::new()));
        }
        self.stage.heal(&step.ops).await?;
        let healed_at = Instant::now();
        control.set_situation(self.stage.situation(&[]));
        let moved = async {
            match step.ops.iter().any(Op::moves_shards) {
                true => self.stage.finish_move().await,
                false => Ok(()),
            }
        };
        let (moved, stalls) = control.await_progress(Duration::ZERO, limit, moved).await;
        self.add_stalls(stalls, "after the fault", false);
        moved?;
        if let Some(before) = quorum_errors {
            self.check_quorum(&before).await?;
        }
        let remaining = step.aftermath.saturating_sub(healed_at.elapsed());
        if !remaining.is_zero() && self.report.has_recovered() {
            let ((), stalls) = control
                .await_progress(remaining, self.plan.stall_max, async {})
                .await;
            self.add_stalls(stalls, "after the recovery", false);
        }
        Ok(())
    }

    async fn begin(&mut self, op: &Op) -> Result<()> {
        let Op::Own(name) = op else {
            return self.stage.begin(op).await;
        };
        for workload in self.workloads {
            let summary = workload.act(self.stage, name).await?;
            self.report.add(workload.name(), Ok(summary));
        }
        Ok(())
    }

    /// Checks that no node has mistaken a busy link for a dead region.
    async fn check_quorum(&mut self, errors_before: &BTreeSet<String>) -> Result<()> {
        let (subject, errors) = (Subject::Check(QUORUM), self.stage.quorum_errors().await?);
        let grown = Vec::from_iter(errors.difference(errors_before).map(String::as_str));
        self.report.checked.insert(subject);
        if !grown.is_empty() {
            self.report.findings.push(Finding {
                subject,
                is_during_fault: true,
                evidence: format!(
                    "VIOLATED quorum: no node has failed, but these counters have grown:\n{}",
                    grown.join("\n")
                ),
            });
        }
        Ok(())
    }

    fn add_stalls(&mut self, stalls: Vec<control::Stall>, when: &str, is_during_fault: bool) {
        let findings = stalls.into_iter().map(|(feature, evidence)| Finding {
            subject: feature.map_or(Subject::Check(PROGRESS), Subject::Feature),
            is_during_fault,
            evidence: format!("VIOLATED progress: {when}, {evidence}"),
        });
        self.report.findings.extend(findings);
    }
}

/// Runs one workload through all steps, and prints a line for each. Stops at the first failure. Returns whether the run passed.
///
/// # Errors
/// Fails if the output directory cannot be used or a cluster does not start.
pub(super) async fn run<W: Workload + 'static>(
    options: &Options,
    plan: Plan,
    steps: Vec<Step>,
    set_up: impl AsyncFnOnce(&Stage) -> Result<W>,
) -> Result<bool> {
    let mut run = Run::start(options, plan).await?;
    let played = async {
        run.stage.grant_access().await.context("Setup")?;
        let workload = set_up(&run.stage).await.context("Setup")?;
        run.workloads.push(Box::new(workload));
        for step in steps {
            let began = Instant::now();
            run.play(&step).await.print(&step.to_string(), began)?;
        }
        let began = Instant::now();
        run.finish().await.print("Finish", began)
    };
    let played = played.await;
    let (target, restores) = run.end_workloads()?;
    let mut passed = stop_cluster(options, target, played).await;
    for restore in restores {
        passed = passed && restore.await?;
    }
    Ok(passed)
}

/// Runs `check` on an empty cluster with one node per region. Returns whether it passed.
pub(super) async fn check_restore(
    options: &Options,
    regions: usize,
    keyspaces: &str,
    check: impl AsyncFnOnce(&HansaTarget) -> Result<()>,
) -> Result<bool> {
    let layout = crate::one_node_per_region(regions);
    crate::cluster::data::wipe(&options.folder.join(RESTORED))?;
    let (spec, extras) = (
        options.spec(RESTORED, layout),
        Extras::with_keyspaces(keyspaces),
    );
    match HansaTarget::start_with(spec, &extras).await {
        Ok(target) => {
            let checked = check(&target).await.context("Restore");
            Ok(stop_cluster(options, target, checked).await)
        }
        Err(error) => {
            println!("FAILED Restore: {error:#}");
            Ok(false)
        }
    }
}

/// Stops a cluster. After a failure, first prints the error and the state of the nodes. Returns whether nothing failed.
pub(super) async fn stop_cluster(
    options: &Options,
    target: HansaTarget,
    outcome: Result<()>,
) -> bool {
    if let Err(error) = &outcome {
        println!("FAILED {error:#}");
        print!("{}", describe(target.cluster(), &options.folder).await);
    }
    let problems = target.stop().await;
    for problem in &problems {
        println!("FAILED {problem}");
    }
    outcome.is_ok() && problems.is_empty()
}

/// Returns the state of a cluster, and the end of each node's log.
pub(super) async fn describe(cluster: &Cluster, folder: &Path) -> String {
    let mut text = String::new();
    if let Ok(mut cli) = Cli::new(cluster, folder) {
        cli.timeout = "3s";
        for command in ["status", "topology status", "consumer list"] {
            let output = cli.run(command).await;
            let output = output.unwrap_or_else(|error| format!("{error:#}"));
            text += &format!("$ hansa {command}\n{output}\n");
        }
    }
    for node in 0..cluster.layout().nodes() {
        let name = cluster.spec().node_name(node);
        text += &format!("the log of {name} ends with{}\n", cluster.log_end(node));
    }
    text
}
