//! The command-line options that `hansa-sim` and `hansa-jepsen` share.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use clap::{ArgGroup, Args};
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::workload::{Levels, Workload};

use crate::commands::matrix::MatrixOptions;
use crate::commands::planned::PlannedRuns;
use crate::commands::{self, Seeds};
use crate::part::Part;
use crate::sim::focus::Focus;
use crate::sim::profile::Shape;
use crate::sim::scenario::Choice;

/// Options of the `sim` command.
#[derive(Args, Debug)]
pub struct SimArgs {
    /// Number of seeds to run (default: 100, or 1 with --seed).
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// First seed to run.
    #[arg(long)]
    seed: Option<u64>,
    /// Use this simulation profile for every run, instead of the profile that each seed selects.
    #[arg(long)]
    shape: Option<Shape>,
    /// Adapt every run to one kind of behavior. Without --shape, the seeds cycle through suitable profiles.
    #[arg(long, conflicts_with_all = ["workload", "levels", "nemesis", "plan"])]
    focus: Option<Focus>,
    /// Add change stream readers that follow every keyspace and switch between nodes.
    #[arg(long)]
    readers: bool,
    /// Give the links a rate and a finite buffer, and enlarge the messages until they fill those links.
    #[arg(long, conflicts_with_all = ["workload", "levels", "nemesis", "plan"])]
    thin_links: bool,
    /// Write the history of the first failing run, or of the last run if none fails, to this file as JSON lines.
    #[arg(long)]
    history: Option<PathBuf>,
    /// Write the transactions of the same run to this file as JSON lines. Requires --focus transactions.
    #[arg(long)]
    transaction_history: Option<PathBuf>,
    /// Enable this mutant, with the simulation profile that exposes it.
    #[cfg(feature = "mutants")]
    #[arg(long, conflicts_with = "thin_links")]
    mutant: Option<String>,
    #[command(flatten)]
    planned: PlannedArgs,
}

impl SimArgs {
    /// Runs the simulations and returns whether all checks passed.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written, or the mutant does not exist.
    pub fn run(self) -> anyhow::Result<bool> {
        anyhow::ensure!(
            self.transaction_history.is_none() || self.focus == Some(Focus::Transactions),
            "--transaction-history needs a run with transactions; add --focus transactions"
        );
        let transactions = self
            .transaction_history
            .as_deref()
            .map(create)
            .transpose()?;
        let file = self.history.as_deref().map(create).transpose()?;
        let default_count = if self.seed.is_some() { 1 } else { 100 };
        let seeds = Seeds {
            first: self.seed.unwrap_or(1),
            count: self.seeds.unwrap_or(default_count),
            shape: self.shape,
            readers: self.readers,
            thin_links: self.thin_links,
            #[cfg(feature = "mutants")]
            mutant: self.mutant,
        };
        anyhow::ensure!(
            seeds.first.checked_add(seeds.count).is_some(),
            "--seed plus --seeds exceeds the largest seed; choose a smaller --seed"
        );
        match self.planned.runs(&seeds) {
            Some(runs) => commands::planned::planned(&runs, file),
            None => commands::sim(&seeds, self.focus, file, transactions),
        }
    }
}

/// Options that select a workload, levels and faults, instead of a fully random simulation.
#[derive(Args, Debug)]
struct PlannedArgs {
    /// Workload that the clients run.
    #[arg(long)]
    workload: Option<Workload>,
    /// Consistency levels that the clients use.
    #[arg(long)]
    levels: Option<Levels>,
    /// Faults to inject together, separated by commas.
    #[arg(long, value_delimiter = ',')]
    nemesis: Vec<Nemesis>,
    /// Duration of the load in virtual seconds (default: 10).
    #[arg(long)]
    load_seconds: Option<u64>,
    /// Replay a plan file that --shrunk wrote.
    #[arg(long, conflicts_with_all = ["workload", "levels", "nemesis", "seeds"])]
    plan: Option<PathBuf>,
    /// Write the smallest plan that still fails to this file.
    #[arg(long)]
    shrunk: Option<PathBuf>,
}

impl PlannedArgs {
    /// Returns the requested runs, or `None` if no workload, levels, fault or plan was given.
    fn runs(self, seeds: &Seeds) -> Option<PlannedRuns> {
        let drawn = self.workload.is_some() || self.levels.is_some() || !self.nemesis.is_empty();
        if !drawn && self.plan.is_none() {
            return None;
        }
        let choice = Choice {
            workload: self.workload.unwrap_or(Workload::All),
            levels: self.levels.unwrap_or(Levels::Mixed),
            nemeses: self.nemesis,
            load_ms: self.load_seconds.unwrap_or(10) * 1000,
        };
        Some(PlannedRuns {
            choice,
            plan: self.plan,
            first: seeds.first,
            count: seeds.count,
            shrunk: self.shrunk,
            #[cfg(feature = "mutants")]
            mutant: seeds.mutant.clone(),
            #[cfg(not(feature = "mutants"))]
            mutant: None,
        })
    }
}

/// Options of the `search` command.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("extent").required(true).multiple(true))]
pub struct SearchArgs {
    /// Stop after this many minutes.
    #[arg(long, group = "extent", value_parser = clap::value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    /// Stop after this many seeds. Each seed runs once with every focus, and twice without a focus.
    #[arg(long, group = "extent", value_parser = clap::value_parser!(u32).range(1..))]
    seeds: Option<u32>,
    /// First seed (default: the Unix time in milliseconds, which no earlier search has reached).
    #[arg(long, value_parser = clap::value_parser!(u64).range(..1 << 63))]
    seed: Option<u64>,
    /// Record the seeds that pass in this file. If the file exists, resume its search, and repeat the seeds that failed.
    #[arg(long, value_name = "FILE", conflicts_with = "seed")]
    progress: Option<PathBuf>,
    /// Repeat the runs that have ever failed, instead of searching.
    #[arg(long, group = "extent", conflicts_with_all = ["minutes", "seeds", "seed", "progress"])]
    failed: bool,
    /// Repeat only one part of the failed runs, such as 2/4.
    #[arg(long, conflicts_with_all = ["minutes", "seeds", "seed", "progress"])]
    part: Option<Part>,
}

impl SearchArgs {
    /// Runs the search and returns whether all checks passed.
    ///
    /// # Errors
    /// Fails if the list of failed seeds or the progress file is invalid, or the clock is before 1970.
    pub fn run(self) -> anyhow::Result<bool> {
        if self.failed {
            return commands::search::repeat_failed(self.part.unwrap_or(Part::WHOLE));
        }
        let first = match self.seed {
            Some(seed) => seed,
            None => SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64,
        };
        let seeds = self.seeds.unwrap_or(u32::MAX).into();
        let time = self.minutes.map(|it| Duration::from_secs(60) * it);
        commands::search::search(first, seeds, time, self.progress.as_deref())
    }
}

/// Options of the `matrix` command.
#[derive(Args, Debug)]
pub struct MatrixArgs {
    /// Stop starting new combinations after this many seconds, and report the rest as not run.
    #[arg(long)]
    budget_seconds: Option<u64>,
    /// Seed for all combinations.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Duration of the load for each combination, in virtual seconds.
    #[arg(long, default_value_t = 10)]
    load_seconds: u64,
    /// Run only the combinations whose name, `WORKLOAD LEVELS NEMESIS`, contains this text.
    #[arg(long)]
    only: Option<String>,
    /// Run only one part of the combinations, such as 2/4. A part does not have to reach every rare code path.
    #[arg(long, value_name = "NUMBER/COUNT")]
    part: Option<Part>,
    /// Write all results and the code path coverage to this file as JSON.
    #[arg(long)]
    json: Option<PathBuf>,
}

impl MatrixArgs {
    /// Runs the matrix and returns whether all checks passed.
    ///
    /// # Errors
    /// Fails if no combination matches `--only`, or a file cannot be written.
    pub fn run(self) -> anyhow::Result<bool> {
        let options = MatrixOptions {
            budget: self.budget_seconds.map(Duration::from_secs),
            seed: self.seed,
            load_ms: self.load_seconds * 1000,
            only: self.only,
            json: self.json,
        };
        commands::matrix::matrix(&options, self.part.unwrap_or(Part::WHOLE))
    }
}

/// Options of the `model` command.
#[derive(Args, Debug)]
pub struct ModelArgs {
    /// Number of schedules to run.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..))]
    schedules: u64,
    /// Seed of the first schedule.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl ModelArgs {
    /// Runs the models and returns whether all checks passed.
    #[must_use]
    pub fn run(self) -> bool {
        commands::model(self.schedules, self.seed)
    }
}

fn create(path: &Path) -> anyhow::Result<File> {
    File::create(path).with_context(|| format!("cannot write {}", path.display()))
}
