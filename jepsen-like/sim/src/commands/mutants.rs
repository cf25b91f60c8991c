//! `hansa-jepsen mutants`: enables each mutant in turn, and reports which check detected it.

use std::fs::File;
use std::time::Instant;

use anyhow::bail;
use hansa_consistency::mutants::Mutant;
use hansa_jepsen_check::commands::invocation;
use hansa_jepsen_check::mutant_table::{MutantRow, MutantVerdict, print_summary};

use crate::model;
use crate::sim::mutants::Candidate;
use crate::sim::quiet_panics;

pub(crate) mod sample;

/// The default number of simulated runs per mutant.
pub(crate) const FULL_BUDGET: u64 = 3000;

/// The number of model schedules that count as one simulator run in the budget.
const SCHEDULES_PER_RUN: u64 = 20;

/// Returns the mutant with this name.
///
/// # Errors
/// Fails if the name is unknown. The error lists all mutants.
pub fn named(name: &str) -> anyhow::Result<Candidate> {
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

/// Tests each mutant with the simulator and with the model that covers it, if any. Prints the table of results and
/// writes it to `json`. Returns `true` if every mutant was detected at least once, and no run failed without its mutant.
///
/// # Errors
/// Fails if no mutant's name contains `only`, or the table cannot be written.
pub fn mutants(budget: u64, only: Option<&str>, json: Option<File>) -> anyhow::Result<bool> {
    quiet_panics();
    let mut candidates = Candidate::all();
    let all = names(&candidates);
    candidates.retain(|c| only.is_none_or(|part| c.name.contains(part)));
    if candidates.is_empty() {
        bail!(
            "no mutant name contains {}; available mutants: {all}",
            only.unwrap_or_default()
        );
    }
    print_header();
    let mut rows = Vec::new();
    for candidate in &candidates {
        let row = search(candidate, budget, only == Some(&candidate.name));
        row.print();
        rows.push(row);
    }
    if let Some(file) = json {
        serde_json::to_writer_pretty(file, &rows)?;
    }
    let caught = print_summary(&rows);
    println!("replay: {} sim --mutant RULE --seed RUN", invocation());
    Ok(caught)
}

fn print_header() {
    println!("{:<34} {:<44} simulator", "broken rule", "model");
}

/// Searches for one mutant with the model that knows it, if any, and with the simulator. The simulator skips a mutant that is left to
/// scripts, unless the user has named it.
fn search(candidate: &Candidate, budget: u64, is_named: bool) -> MutantRow {
    MutantRow {
        model: search_models(&candidate.name, budget),
        simulator: (is_named || !candidate.is_scripted())
            .then(|| search_simulator(candidate, budget)),
        processes: None,
        rule: candidate.name.clone(),
    }
}

/// Searches with the model that knows the mutant. Returns `None` if neither model does.
fn search_models(rule: &str, budget: u64) -> Option<MutantVerdict> {
    let known = model::mutants();
    let is_named = |it: &Mutant| format!("{it:?}") == rule;
    let of_register = known.iter().map(|it| it.0).find(is_named);
    let of_seals = model::seal::MUTANTS.iter().copied().find(is_named);
    let model = of_register.map(|it| search_model(it, budget));
    model.or_else(|| of_seals.map(|it| search_seal_model(it, budget)))
}

fn search_simulator(candidate: &Candidate, budget: u64) -> MutantVerdict {
    let begun = Instant::now();
    let found = candidate.catch(budget);
    let seconds = begun.elapsed().as_secs_f64();
    match found {
        Ok(Some(found)) => MutantVerdict {
            caught: true,
            runs: found.after,
            checker: Some(found.by),
            also: found.also,
            seed: Some(found.seed),
            seconds,
            not_here: None,
            equivalent: None,
            control: Vec::new(),
        },
        Ok(None) | Err(_) => MutantVerdict {
            caught: false,
            runs: budget,
            checker: None,
            also: Vec::new(),
            seed: None,
            seconds,
            not_here: None,
            equivalent: None,
            control: Vec::from_iter(found.err()),
        },
    }
}

fn search_model(mutant: Mutant, budget: u64) -> MutantVerdict {
    let begun = Instant::now();
    let found = model::catch(mutant, budget * SCHEDULES_PER_RUN);
    of_model(
        begun,
        budget,
        found.map(|found| (found.schedules, found.what)),
    )
}

/// Searches for a mutant with the model of log sealing.
fn search_seal_model(mutant: Mutant, budget: u64) -> MutantVerdict {
    let begun = Instant::now();
    let report = model::seal::run(budget * SCHEDULES_PER_RUN, 1, Some(mutant));
    let found = report.violation.map(|it| (report.schedules, it.what));
    of_model(begun, budget, found)
}

/// Builds the verdict from a model's number of schedules and violation.
fn of_model(begun: Instant, budget: u64, found: Option<(u64, String)>) -> MutantVerdict {
    let what = |what: &str| what.lines().next().unwrap_or_default().to_owned();
    let schedules = found.as_ref().map(|(schedules, _)| *schedules);
    MutantVerdict {
        caught: found.is_some(),
        runs: schedules.unwrap_or(budget * SCHEDULES_PER_RUN),
        checker: found.map(|(_, found)| what(&found)),
        also: Vec::new(),
        seed: None,
        seconds: begun.elapsed().as_secs_f64(),
        not_here: None,
        equivalent: None,
        control: Vec::new(),
    }
}
