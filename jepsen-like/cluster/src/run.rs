//! A test run on real processes: applies load and faults, heals the faults, and checks the result.
//!
//! A run is a sequence of *rounds*. Each round has a [`Cell`] (a workload, consistency levels and kinds of fault), a
//! fault plan drawn from its seed, and its own keys. Rounds do not share keys, so each round's history is checked
//! separately. Up to six rounds share a cluster. A round that fails or destroys a disk is the last on its cluster.
//!
//! A round has two phases. First, clients send operations while faults are injected, which tests safety. Then all
//! faults heal, which tests liveness: within a time limit, every operation must end, replication lag must reach zero,
//! and all replicas must be equal. A *finding* is a failed check.
//!
//! The files in `run/`, in reading order:
//!
//! - `round.rs`: executes one round.
//! - `cell.rs` and `pace.rs`: choose each round's cell and duration.
//! - `load.rs`: the clients.
//! - `strikes.rs`: injects and records the faults.
//! - `gauge.rs`: samples the nodes' resource use.
//! - `afterwards.rs`: checks that the cluster serves requests after healing.
//! - `forgive.rs` and `shipping.rs`: identify the writes that a destroyed disk is allowed to lose.
//! - `outcome.rs` and `progress.rs`: write `verdict.json` and the terminal output.
//! - `mutants.rs`: rounds that must detect deliberate bugs.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Levels, Workload};
use tokio::time::Instant;

use crate::target::Target;

mod afterwards;
mod cell;
mod forgive;
mod gauge;
mod load;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod outcome;
mod pace;
pub mod progress;
mod round;
mod shipping;
mod strikes;
#[cfg(test)]
mod tests;

pub use cell::{Cell, Deck};
pub use outcome::{Outcome, Round};

use outcome::Finding;
use pace::Pace;
use strikes::InjectedFaults;

/// The number of rounds after which the cluster is replaced.
const ROUNDS_PER_CLUSTER: u32 = 6;
/// How long a new cluster may take to become ready.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed for all random choices.
    pub seed: u64,
    /// The workloads to choose from. Each round uses one.
    pub workloads: Vec<Workload>,
    /// The consistency levels to choose from. Each round uses one entry.
    pub levels: Vec<Levels>,
    /// The kinds of fault to choose from. Each round uses one or more.
    pub nemeses: Vec<Nemesis>,
    /// The total duration. A round in progress always finishes.
    pub time: Duration,
    /// The maximum duration of a round's load.
    pub round: Duration,
    /// The number of rounds to fit into `time`, or 0 for no target. Loads are shortened to as little as a quarter to fit.
    pub rounds: u32,
    /// The number of clients that start at each node.
    pub clients_per_node: usize,
    /// The maximum pause between two operations of a client.
    pub think: Duration,
    /// The timeout of an operation.
    pub deadline: Duration,
    /// How long after healing the replicas may take to become idle and converge.
    pub settle_within: Duration,
    /// The output directory for the histories and the verdict.
    pub folder: PathBuf,
    /// The prefix of all keys. Runs that share a cluster need different prefixes.
    pub prefix: String,
    /// The number of recent histories of clean rounds to keep. Histories of failed rounds are always kept.
    pub keep: usize,
    /// The command-line options by name. They are stored in the verdict, and must match when the run is resumed.
    pub asked: BTreeMap<String, String>,
    /// The outcome of the interrupted run to resume, which has the same directory, seed and options.
    pub done: Option<Outcome>,
}

/// Runs rounds until the time is up. `start` starts a new cluster that supports the given kinds of fault.
///
/// Histories are written as `history-NNNN.jsonl`, the verdict so far as `verdict.json`, as each round ends.
///
/// # Errors
/// Fails if the resumed run had different options, the first cluster cannot be started, or a file cannot be written. If a
/// later cluster cannot be started, the run ends with a failed round. Failed checks are reported in the outcome.
pub async fn run<T: Target>(
    options: &Options,
    mut start: impl AsyncFnMut(&[Nemesis]) -> anyhow::Result<T>,
    mut told: impl FnMut(&Round),
) -> anyhow::Result<Outcome> {
    fs::create_dir_all(&options.folder)
        .with_context(|| format!("cannot create the directory {}", options.folder.display()))?;
    if let Some(done) = &options.done {
        done.is_continued_by(&options.asked)?;
    }
    let mut deck = Deck::new(options);
    let mut course = RunState::new(options);
    for _ in &course.outcome.rounds {
        deck.draw();
    }
    while course.goes_on() {
        let cells = deck.upcoming(ROUNDS_PER_CLUSTER as usize);
        let kinds: Vec<Nemesis> = cells.iter().flat_map(|cell| cell.nemeses.clone()).collect();
        let mut target = match ready(start(&kinds).await).await {
            Ok(target) => target,
            // If the first cluster does not start, nothing was tested.
            Err(error) if course.played == 0 => return Err(error),
            Err(error) => {
                // `cells` is never empty.
                course.took(course.failed_start_round(&cells[0], &error), &mut told)?;
                break;
            }
        };
        let mut cells = cells.into_iter().peekable();
        while let Some(cell) = cells.next() {
            deck.draw();
            let load = course.pace.load(course.begun.elapsed());
            let number = course.number();
            let mut round = match round::play(options, number, &cell, load, &mut target).await {
                Ok(round) => round,
                Err(error) => {
                    target.stop().await;
                    return Err(error);
                }
            };
            course.pace.played(load);
            let spent = !round.is_clean() || cell.destroys();
            if spent || cells.peek().is_none() || !course.goes_on() {
                course.outcome.probes(target.probes().await);
                // Shutdown errors count against the cluster's last round.
                round.ended(target.stop().await);
                course.took(round, &mut told)?;
                break;
            }
            course.took(round, &mut told)?;
        }
    }
    course.outcome.write(&options.folder)?;
    Ok(course.outcome)
}

/// Waits until a new cluster is ready. Stops its processes if it does not become ready.
async fn ready<T: Target>(started: anyhow::Result<T>) -> anyhow::Result<T> {
    let mut target = started?;
    let Err(missing) = target.settle(READY_WITHIN).await else {
        return Ok(target);
    };
    let ends = target.stop().await;
    let ends = ends
        .iter()
        .map(|end| format!("\n{end}"))
        .collect::<String>();
    anyhow::bail!("the cluster is not ready after {READY_WITHIN:?}: {missing}{ends}")
}

/// The state of a run in progress.
struct RunState<'a> {
    options: &'a Options,
    begun: Instant,
    pace: Pace,
    /// The number of rounds played since the run started or resumed.
    played: u32,
    /// The seconds spent before the run was resumed.
    before: f64,
    outcome: Outcome,
}

impl RunState<'_> {
    fn new(options: &Options) -> RunState<'_> {
        let outcome = Outcome::new(options);
        RunState {
            options,
            begun: Instant::now(),
            pace: Pace::new(options),
            played: 0,
            before: outcome.seconds,
            outcome,
        }
    }

    /// Whether there is time for another round.
    fn goes_on(&self) -> bool {
        self.begun.elapsed() < self.options.time
    }

    /// The number of the next round.
    fn number(&self) -> u32 {
        self.outcome.rounds.len() as u32
    }

    /// Returns the failed round for a cluster that did not start.
    fn failed_start_round(&self, cell: &Cell, error: &anyhow::Error) -> Round {
        // The actual layout is unknown, so use the layout of the previous round, which always exists.
        let layout = self.outcome.rounds.last().map(|round| round.layout);
        let layout = layout.unwrap_or(crate::one_node_per_region(1));
        let mut round = Round::new(self.number(), cell, layout, &InjectedFaults::default());
        let what = format!("the cluster for it cannot be started: {error:#}");
        round.findings.push(Finding::new("cluster_starts", what));
        round
    }

    /// Records a finished round and saves the outcome so far.
    fn took(&mut self, round: Round, told: &mut impl FnMut(&Round)) -> anyhow::Result<()> {
        told(&round);
        self.played += 1;
        self.outcome.add(round);
        self.outcome.seconds = self.before + self.begun.elapsed().as_secs_f64();
        self.outcome.write(&self.options.folder)?;
        prune(self.options, &self.outcome);
        Ok(())
    }
}

/// Removes a run's verdict and histories from a directory, and keeps all other files.
///
/// # Errors
/// Fails if the directory cannot be read or a file cannot be removed.
pub fn remove(folder: &Path) -> anyhow::Result<()> {
    let failed = || format!("cannot empty {}", folder.display());
    let Some(outcome) = Outcome::read(folder)? else {
        return Ok(());
    };
    let histories = outcome.rounds.iter().map(Round::history_name);
    for name in histories.chain([outcome::VERDICT.to_owned()]) {
        match fs::remove_file(folder.join(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(error).with_context(failed);
            }
            _ => {}
        }
    }
    Ok(())
}

/// Removes old histories of clean rounds, so that a long run does not fill the disk.
fn prune(options: &Options, outcome: &Outcome) {
    let mut clean = outcome.rounds.iter().rev().filter(|round| round.is_clean());
    // At most one more history expires per call.
    if let Some(old) = clean.nth(options.keep) {
        // The file may have been removed already.
        let _ = fs::remove_file(options.folder.join(old.history_name()));
    }
}

/// Returns a round's random number generator, which does not depend on earlier rounds.
fn random_of(seed: u64, round: u32) -> Random {
    Random::new(seed ^ (u64::from(round) << 32) ^ 0x726f_756e_6400)
}
