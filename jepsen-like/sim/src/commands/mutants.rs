//! `hansa-jepsen mutants`: enables each mutant in turn, and reports which check detected it.
//!
//! The command replays the seed that last detected a mutant, and searches only if that seed misses. A change to the core can change the
//! run of any seed, so a miss is not a failure.

mod seeds;

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use hansa_jepsen_check::commands::invocation;
use hansa_jepsen_check::mutant_table::{MutantRow, MutantVerdict, print_summary};
use hansa_jepsen_check::parallel::in_order;

use crate::model;
use crate::sim::mutants::{Candidate, Caught};
use crate::sim::quiet_panics;
use seeds::StoredSeeds;

/// The number of model schedules that count as one simulator run in the budget.
const SCHEDULES_PER_RUN: u64 = 20;

/// The number of simulator runs after which a search checks its time limit.
const RUNS_PER_BATCH: u64 = 40;

/// Options of the `mutants` command.
#[derive(Args, Debug)]
#[command(after_help = "Set HANSA_REWRITE=1 to store each seed as soon as a search finds it.")]
pub struct MutantsArgs {
    /// Maximum number of simulated runs in the search for one mutant; models run 20 times as many schedules.
    #[arg(long, default_value_t = 3000, value_parser = clap::value_parser!(u32).range(1..))]
    budget: u32,
    /// First seed of each search.
    #[arg(long, default_value_t = 1)]
    first_seed: u32,
    /// Run only the mutants whose name contains this text. With a full name, the simulator runs even if it is not listed for the mutant.
    #[arg(long)]
    pub only: Option<String>,
    /// Run only the mutants that lack a stored seed.
    #[arg(long)]
    missing: bool,
    /// Stop after this many minutes, and report the remaining mutants as not run.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// File with the stored seeds.
    #[arg(
        long,
        value_name = "FILE",
        default_value = "jepsen-like/sim/mutant-seeds.txt"
    )]
    seed_file: PathBuf,
    /// Write the results to this file as JSON: each mutant, the checker that detected it, and the number of runs.
    #[arg(long)]
    json: Option<PathBuf>,
}

impl MutantsArgs {
    /// Tests the mutants with the models and the simulator, and prints the results. Returns `true` if every tested mutant was detected at
    /// least once, and no run failed without its mutant.
    ///
    /// # Errors
    /// Fails if no mutant matches `--only`, or a file cannot be read or written.
    pub fn run(self) -> anyhow::Result<bool> {
        let trials = Arc::new(self.trials(&seeds::read(&self.seed_file)?)?);
        let json = self.create_json()?;
        let rewrites = std::env::var_os("HANSA_REWRITE").is_some();
        let deadline = self
            .minutes
            .map(|it| Instant::now() + Duration::from_secs(60) * it);
        let has_time = || deadline.is_none_or(|it| Instant::now() < it);
        quiet_panics();
        println!("{:<34} {:<44} simulator", "broken rule", "model");
        let shared = Arc::clone(&trials);
        let replays = in_order(trials.len() as u64, move |at| shared[at as usize].replay());
        let (mut rows, mut outdated) = (Vec::new(), 0);
        'trials: for (trial, replays) in trials.iter().zip(replays).take_while(|_| has_time()) {
            let name = &trial.candidate.name;
            let mut row = MutantRow {
                rule: name.clone(),
                model: None,
                simulator: None,
                processes: None,
            };
            for (engine, mut verdict) in replays {
                if verdict.is_none() {
                    verdict = self.search(engine, &trial.candidate, has_time);
                    let seed = verdict.as_ref().and_then(|it| it.seed);
                    match rewrites {
                        true => seeds::update(&self.seed_file, name, engine, seed)?,
                        false => outdated += u64::from(seed.is_some()),
                    }
                }
                match (engine, verdict) {
                    (_, None) => break 'trials,
                    (Engine::Model, verdict) => row.model = verdict,
                    (Engine::Simulator, verdict) => row.simulator = verdict,
                }
            }
            row.print();
            rows.push(row);
        }
        if let Some(file) = json {
            serde_json::to_writer_pretty(file, &rows)?;
        }
        let passed = print_summary(&rows);
        if rows.len() < trials.len() {
            let count = trials.len() - rows.len();
            println!("not run: {count} mutants, because the time limit was reached");
        }
        if outdated > 0 {
            println!(
                "missing or outdated seeds: {outdated}; set HANSA_REWRITE=1 to store the new seeds"
            );
        }
        println!("replay: {} sim --mutant RULE --seed SEED", invocation());
        Ok(passed)
    }

    /// Creates the file that `--json` names, if any.
    ///
    /// # Errors
    /// Fails if the file cannot be created.
    pub fn create_json(&self) -> anyhow::Result<Option<File>> {
        let create = |path: &PathBuf| {
            File::create(path).with_context(|| format!("cannot write {}", path.display()))
        };
        self.json.as_ref().map(create).transpose()
    }

    /// Returns the mutants that the options select, and that a model or the simulator tests.
    fn trials(&self, stored: &StoredSeeds) -> anyhow::Result<Vec<Trial>> {
        let only = self.only.as_deref().unwrap_or_default();
        let trial = |candidate: Candidate| {
            let seed = |engine| stored.get(&(candidate.name.clone(), engine)).copied();
            let mut engines = Vec::new();
            if candidate.mutant.is_some_and(model::has_mutant) {
                engines.push((Engine::Model, seed(Engine::Model)));
            }
            let simulated = seed(Engine::Simulator);
            if candidate.is_simulated() || simulated.is_some() || candidate.name == only {
                engines.push((Engine::Simulator, simulated));
            }
            (!engines.is_empty()).then_some(Trial { candidate, engines })
        };
        let named = Candidate::all()
            .into_iter()
            .filter(|it| it.name.contains(only));
        let mut trials: Vec<Trial> = named.filter_map(trial).collect();
        ensure!(
            !trials.is_empty(),
            "the models and the simulator test no mutant whose name contains {only}; all mutants: {}",
            names(&Candidate::all())
        );
        trials.retain(|it| !self.missing || it.engines.iter().any(|(_, seed)| seed.is_none()));
        Ok(trials)
    }

    /// Searches for a mutant until the budget is used up. Returns `None` if the time ends first.
    fn search(
        &self,
        engine: Engine,
        candidate: &Candidate,
        has_time: impl Fn() -> bool,
    ) -> Option<MutantVerdict> {
        let scale = match engine {
            Engine::Model => SCHEDULES_PER_RUN,
            Engine::Simulator => 1,
        };
        let (begun, first) = (Instant::now(), u64::from(self.first_seed));
        let (budget, mut runs) = (u64::from(self.budget) * scale, 0);
        let mut found = Ok(None);
        while runs < budget && matches!(found, Ok(None)) {
            if !has_time() {
                return None;
            }
            let count = (RUNS_PER_BATCH * scale).min(budget - runs);
            found = engine.catch(candidate, first + runs, count);
            runs += count;
        }
        if let Ok(Some(caught)) = &found {
            runs = caught.seed - first + 1;
        }
        Some(verdict(found, runs, begun))
    }
}

/// A kind of run that can detect a mutant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
enum Engine {
    /// The model of the strong register, or else the model of log sealing.
    Model,
    Simulator,
}

impl Engine {
    /// Runs `count` seeds from `first` on, until one detects the mutant. Fails if that seed also violates a property without the mutant.
    fn catch(
        self,
        candidate: &Candidate,
        first: u64,
        count: u64,
    ) -> Result<Option<Caught>, String> {
        if self == Engine::Simulator {
            return candidate.catch(first, count);
        }
        let violation = candidate
            .mutant
            .and_then(|it| model::catch(it, first, count));
        Ok(violation.map(|it| Caught {
            seed: it.seed,
            by: it.what.lines().next().unwrap_or_default().to_owned(),
            also: Vec::new(),
        }))
    }
}

/// A mutant, and the engines that test it, each with its stored seed.
struct Trial {
    candidate: Candidate,
    engines: Vec<(Engine, Option<u64>)>,
}

impl Trial {
    /// Returns each engine's verdict on its stored seed. An engine has none if it lacks a seed, or if the seed misses the mutant.
    fn replay(&self) -> Vec<(Engine, Option<MutantVerdict>)> {
        let replay = |engine: Engine, seed| {
            let begun = Instant::now();
            match engine.catch(&self.candidate, seed, 1) {
                Ok(None) => None,
                found => Some(verdict(found, 1, begun)),
            }
        };
        let engines = self.engines.iter();
        engines
            .map(|&(engine, seed)| (engine, seed.and_then(|it| replay(engine, it))))
            .collect()
    }
}

fn verdict(found: Result<Option<Caught>, String>, runs: u64, begun: Instant) -> MutantVerdict {
    let caught = found.as_ref().ok().and_then(Option::as_ref);
    MutantVerdict {
        caught: caught.is_some(),
        runs,
        checker: caught.map(|it| it.by.clone()),
        also: caught.map(|it| it.also.clone()).unwrap_or_default(),
        seed: caught.map(|it| it.seed),
        seconds: begun.elapsed().as_secs_f64(),
        not_here: None,
        equivalent: None,
        control: Vec::from_iter(found.err()),
    }
}

/// Returns the mutant with this name.
///
/// # Errors
/// Fails if the name is unknown. The error lists all mutants.
pub(super) fn named(name: &str) -> anyhow::Result<Candidate> {
    let mut all = Candidate::all();
    let Some(at) = all.iter().position(|candidate| candidate.name == name) else {
        bail!("unknown mutant {name}; available mutants: {}", names(&all));
    };
    Ok(all.swap_remove(at))
}

fn names(candidates: &[Candidate]) -> String {
    let names: Vec<&str> = candidates.iter().map(|c| c.name.as_str()).collect();
    names.join(", ")
}
