//! `hansa-jepsen mutants --processes`: tests mutants on real processes, and prints the table of results.

use std::fs::File;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, bail};
use clap::Args;
use hansa_jepsen_check::mutant_table::{MutantRow, MutantVerdict, print_summary};

use super::interruptible;
use crate::run::mutants::{Candidate, Search, Trial, all, check, known_to};

/// Options for running mutants in real processes.
#[derive(Args, Debug)]
pub struct ProcessArgs {
    /// Use real processes instead of the simulator, for the node's mutants and some of the core's mutants.
    #[arg(long, requires = "bin")]
    processes: bool,
    /// With --processes, the path of a `hansa` binary built with the `mutants` feature.
    #[arg(long)]
    bin: Option<PathBuf>,
    /// With --processes, the maximum number of rounds per mutant.
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// With --processes, the seed for all rounds.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// With --processes, the output directory: `RULE/broken` has the mutant's results and `RULE/whole` the control run's.
    #[arg(long, default_value = "jepsen-mutants")]
    out: PathBuf,
}

impl ProcessArgs {
    /// Returns whether `--processes` was given.
    #[must_use]
    pub fn asked(&self) -> bool {
        self.processes
    }

    fn trial(&self) -> anyhow::Result<Trial> {
        let program = self.bin.as_ref();
        let program = program.context(
            "--processes needs --bin: pass a hansa binary built with the mutants feature",
        )?;
        Ok(Trial {
            program: program
                .canonicalize()
                .with_context(|| format!("{} does not exist", program.display()))?,
            folder: self.out.clone(),
            seed: self.seed,
            rounds: self.rounds,
        })
    }
}

/// Tests each mutant on real processes, prints the table of results, and writes it to `json`. Returns `true` if every
/// mutant that this machine can test was detected, and every control round passed.
///
/// # Errors
/// Fails if the binary has no mutants or different mutants, no mutant's name contains `only`, a control cluster does not
/// start, or a file cannot be written.
pub fn on_processes(
    args: &ProcessArgs,
    only: Option<&str>,
    json: Option<File>,
) -> anyhow::Result<bool> {
    let trial = args.trial()?;
    check(&known_to(&trial.program)?)?;
    let mut candidates = all();
    candidates.retain(|it| only.is_none_or(|part| it.name.contains(part)));
    if candidates.is_empty() {
        bail!("no mutant for real processes has a name that contains {only:?}");
    }
    let runtime = tokio::runtime::Runtime::new().context("no runtime")?;
    let rows = runtime.block_on(interruptible(rows(&candidates, &trial), "interrupted"))?;
    if let Some(file) = json {
        serde_json::to_writer_pretty(file, &rows)?;
    }
    println!("histories in {}", trial.folder.display());
    let whole = |row: &MutantRow| row.processes.iter().all(|it| it.control.is_empty());
    Ok(print_summary(&rows) && rows.iter().all(whole))
}

async fn rows(candidates: &[Candidate], trial: &Trial) -> anyhow::Result<Vec<MutantRow>> {
    println!(
        "{:<26} {:<50} real processes",
        "broken rule", "load and faults"
    );
    let mut rows = Vec::new();
    for candidate in candidates {
        let begun = Instant::now();
        let search = candidate.search(trial).await?;
        let verdict = verdict(candidate, search, trial, begun.elapsed().as_secs_f64());
        let cell = candidate.cell.describe();
        println!(
            "{:<26} {cell:<50} {}",
            candidate.name,
            verdict.describe("round")
        );
        rows.push(MutantRow {
            rule: candidate.name.clone(),
            model: None,
            simulator: None,
            processes: Some(verdict),
        });
    }
    Ok(rows)
}

fn verdict(candidate: &Candidate, search: Search, trial: &Trial, seconds: f64) -> MutantVerdict {
    let mut by = search.by.into_iter();
    let checker = by.next();
    let control = search.control.into_iter();
    MutantVerdict {
        caught: checker.is_some(),
        runs: search.rounds.into(),
        checker,
        also: by.collect(),
        seed: Some(trial.seed),
        seconds,
        not_here: search.not_here,
        equivalent: candidate.equivalent.map(str::to_owned),
        control: control
            .map(|it| format!("{}: {}", it.property, it.explanation))
            .collect(),
    }
}
