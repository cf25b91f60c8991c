//! Mutation tests on real processes: each *mutant* disables one rule, and a round must detect the resulting bug.
//!
//! The round runs on a fresh cluster, with the same fault plans, load and checkers as `run`. Only the binary differs:
//! it is built with the `mutants` feature and started with the mutant enabled.
//!
//! `mutants/list.rs` assigns a load and faults to each mutant. `mutants/stages.rs` has fixed fault sequences for
//! mutants that random plans rarely expose. See `docs/internals/mutants.md`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use hansa_jepsen_check::nemesis::{Action, Disk, Nemesis, Plan, Planned, Refused};
use hansa_jepsen_check::workload::{Levels, Recipe, Workload};

use super::outcome::Finding;
use super::{Cell, Options, Outcome, Round, round};
use crate::cluster::Spec;
use crate::target::Target;
use crate::target::hansa::HansaTarget;

mod list;
mod stages;

pub use list::all;

/// The duration of a round's load, which allows two or three faults of each kind.
const ROUND: Duration = Duration::from_secs(10);
/// The timeout of an operation.
const DEADLINE: Duration = Duration::from_millis(2_500);
/// How long after healing the replicas may take to converge. A correct cluster needs less than 10 s on a busy machine. A broken
/// cluster may never converge, which costs this time in every round.
const SETTLE_WITHIN: Duration = Duration::from_secs(30);

/// The number of rounds for a mutant that is proved undetectable. They serve as a sanity check of the proof.
const PROVED_ROUNDS_MAX: u32 = 3;

/// A mutant and the kind of round that should detect it.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The mutant's name in the binary.
    pub name: String,
    /// The workload and faults. Every round injects all the listed kinds of fault.
    pub cell: Cell,
    /// A fixed fault sequence and workload, for a mutant that random plans rarely expose. The sequence uses exactly the cell's kinds
    /// of fault.
    pub stage: Option<(Vec<Planned>, Recipe)>,
    /// The number of clients that start at each node.
    pub clients: usize,
    /// The maximum pause between two operations of a client.
    pub think: Duration,
    /// The delay added to every sync, in milliseconds, so that power cuts fall between a write and its sync.
    pub slow_ms: u64,
    /// Whether every kill also cuts the power, even during a sync. If so, every kill in the plan must be part of a power cut.
    pub cuts: bool,
    /// For a mutant that is proved undetectable, the title of the proof in `docs/internals/mutants.md`.
    pub equivalent: Option<&'static str>,
    /// Whether a name on the disks is durable only when its directory is synced, which is all that POSIX promises.
    pub strict_names: bool,
}

/// The settings of a mutation test.
#[derive(Clone, Debug)]
pub struct Trial {
    /// A `hansa` built with feature `mutants`.
    pub program: PathBuf,
    /// The output directory. Histories and verdicts go to its subdirectories `RULE/broken` and `RULE/whole`.
    pub folder: PathBuf,
    /// The seed for all random choices.
    pub seed: u64,
    /// The maximum number of rounds per mutant.
    pub rounds: u32,
}

/// The result of testing one mutant.
#[derive(Clone, Debug, Default)]
pub struct Search {
    /// The number of rounds with the mutant enabled, including the round that detected it.
    pub rounds: u32,
    /// The properties that the detecting round violated. Empty if the mutant was not detected.
    pub by: Vec<String>,
    /// The findings of the control rounds, which run without the mutant.
    pub control: Vec<Finding>,
    /// The reason why this machine cannot run the test, if any.
    pub not_here: Option<String>,
}

enum RoundResult {
    Findings(Vec<Finding>),
    NotHere(String),
}

/// Returns the names of the mutants in a binary.
///
/// # Errors
/// Fails if the binary cannot be run or lacks the `mutants` feature. The error explains how to build it.
pub fn known_to(program: &Path) -> anyhow::Result<Vec<String>> {
    let asked = std::process::Command::new(program)
        .arg("serve")
        .env("HANSA_MUTANT", "")
        .output()
        .map_err(|error| anyhow::anyhow!("cannot run {}: {error}", program.display()))?;
    let Some(names) = listed_mutants(&String::from_utf8_lossy(&asked.stderr)) else {
        anyhow::bail!(
            "{} was built without mutants: build it with `cargo build --release -p hansa --features mutants \
             --target-dir target/mutants`",
            program.display()
        );
    };
    Ok(names)
}

/// Extracts the names from a node's error about an unknown mutant. Relies only on the name of the variable and on the list after the
/// line's last colon, so the wording can change.
fn listed_mutants(stderr: &str) -> Option<Vec<String>> {
    stderr.lines().find_map(|line| {
        let (message, list) = line.rsplit_once(": ")?;
        let names: Vec<String> = list.trim().split(", ").map(str::to_owned).collect();
        let is_name = |name: &String| name.chars().all(|it| it.is_ascii_alphanumeric());
        (message.contains("HANSA_MUTANT") && names.iter().all(is_name)).then_some(names)
    })
}

/// Checks that the binary contains every mutant that has a round. The binary also contains mutants that other tests detect;
/// `cargo xtask tidy` verifies that each mutant has a test.
///
/// # Errors
/// Names the mutants that the binary lacks.
pub fn check(known: &[String]) -> anyhow::Result<()> {
    let tried: Vec<String> = all().into_iter().map(|it| it.name).collect();
    let unknown: Vec<&String> = tried.iter().filter(|it| !known.contains(it)).collect();
    anyhow::ensure!(
        unknown.is_empty(),
        "mutants that the binary does not contain: {unknown:?}"
    );
    Ok(())
}

impl Candidate {
    /// Runs rounds with the mutant until a checker detects it. A detection counts only if the same round is clean without the
    /// mutant.
    ///
    /// # Errors
    /// Fails if a file cannot be written, or a cluster without the mutant cannot be started.
    pub async fn search(&self, trial: &Trial) -> anyhow::Result<Search> {
        let mut search = Search::default();
        let mut broken = MutantRunner::new(self, trial, true)?;
        let mut whole = MutantRunner::new(self, trial, false)?;
        let most = match self.equivalent {
            Some(_) => trial.rounds.min(PROVED_ROUNDS_MAX),
            None => trial.rounds,
        };
        while search.rounds < most && search.by.is_empty() {
            let number = search.rounds;
            search.rounds += 1;
            let findings = match broken.play(number).await? {
                RoundResult::Findings(findings) if findings.is_empty() => continue,
                RoundResult::Findings(findings) => findings,
                RoundResult::NotHere(why) => {
                    search.not_here = Some(why);
                    break;
                }
            };
            match whole.play(number).await? {
                RoundResult::Findings(control) if control.is_empty() => {
                    search.by = properties(findings)
                }
                RoundResult::Findings(control) => search.control.extend(control),
                RoundResult::NotHere(why) => search.not_here = Some(why),
            }
        }
        if search.rounds == most && search.by.is_empty() && search.control.is_empty() {
            // Run one control round even for an undetected mutant, to check that the setup works.
            if let RoundResult::Findings(control) = whole.play(0).await? {
                search.control = control;
            }
        }
        Ok(search)
    }
}

/// Returns the distinct violated properties in order. A failure to settle comes last, because it usually follows from another
/// violation.
fn properties(mut findings: Vec<Finding>) -> Vec<String> {
    findings.sort_by_key(|it| it.property == "settles");
    let mut properties: Vec<String> = Vec::new();
    for finding in findings {
        if !properties.contains(&finding.property) {
            properties.push(finding.property);
        }
    }
    properties
}

/// Runs the rounds of one candidate, with or without its mutant.
struct MutantRunner<'a> {
    candidate: &'a Candidate,
    breaks: bool,
    spec: Spec,
    options: Options,
    outcome: Outcome,
}

impl<'a> MutantRunner<'a> {
    fn new(
        candidate: &'a Candidate,
        trial: &Trial,
        breaks: bool,
    ) -> anyhow::Result<MutantRunner<'a>> {
        let which = if breaks { "broken" } else { "whole" };
        let folder = trial.folder.join(&candidate.name).join(which);
        std::fs::create_dir_all(&folder)?;
        super::remove(&folder)?;
        let options = Options {
            seed: trial.seed,
            workloads: vec![candidate.cell.workload],
            levels: vec![candidate.cell.levels],
            nemeses: candidate.cell.nemeses.clone(),
            time: ROUND,
            round: ROUND,
            rounds: 1,
            asked: std::collections::BTreeMap::new(),
            clients_per_node: candidate.clients,
            think: candidate.think,
            deadline: DEADLINE,
            settle_within: SETTLE_WITHIN,
            folder,
            prefix: String::new(),
            keep: usize::MAX,
            done: None,
        };
        let layout = crate::one_node_per_region(3);
        let kinds = &candidate.cell.nemeses;
        let spec = Spec {
            program: Some(trial.program.clone()),
            clocks: kinds.iter().any(|kind| kind.needs_clocks()),
            disks: kinds.iter().any(|kind| kind.needs_disks()),
            strict_names: candidate.strict_names,
            kills_cut_power: candidate.cuts,
            mutant: breaks.then(|| candidate.name.clone()),
            seed: trial.seed,
            ..Spec::new(layout)
        };
        Ok(MutantRunner {
            candidate,
            breaks,
            spec,
            outcome: Outcome::new(&options),
            options,
        })
    }

    async fn play(&mut self, number: u32) -> anyhow::Result<RoundResult> {
        let spec = Spec {
            seed: self.spec.seed.wrapping_add(u64::from(number) << 16),
            ..self.spec.clone()
        };
        let mut target = match HansaTarget::start(spec).await {
            Ok(target) => target,
            Err(error) => return self.not_started(&error),
        };
        let round = self.play_on(number, &mut target).await;
        target.stop().await;
        let round = round?;
        let not_here = round.not_here.values().next().cloned();
        let findings = round.findings.clone();
        self.outcome.add(round);
        self.outcome.write(&self.options.folder)?;
        Ok(match not_here {
            Some(why) => RoundResult::NotHere(why),
            None => RoundResult::Findings(findings),
        })
    }

    async fn play_on(&self, number: u32, target: &mut HansaTarget) -> anyhow::Result<Round> {
        let slow = self.candidate.slow_ms;
        let nodes = 0..if slow > 0 { target.layout().nodes() } else { 0 };
        for node in nodes {
            target.act(Action::Disk(node, Disk::Slow(slow))).await?;
        }
        let (options, cell) = (&self.options, &self.candidate.cell);
        let Some((stage, recipe)) = &self.candidate.stage else {
            return round::play(options, number, cell, ROUND, target).await;
        };
        let plan = Plan::staged(target.layout(), stage.clone());
        let random = super::random_of(options.seed, number);
        round::play_plan(options, number, cell, ROUND, plan, *recipe, random, target).await
    }

    /// Treats a failed startup as a detection if the mutant is enabled, and as an error otherwise.
    fn not_started(&self, error: &anyhow::Error) -> anyhow::Result<RoundResult> {
        if let Some(Refused::NotHere(why)) = error.downcast_ref() {
            return Ok(RoundResult::NotHere(why.clone()));
        }
        if !self.breaks {
            anyhow::bail!("a cluster with no mutant enabled did not start: {error:#}");
        }
        Ok(RoundResult::Findings(vec![Finding::new(
            "starts",
            format!("{error:#}"),
        )]))
    }
}

#[cfg(test)]
mod tests;
