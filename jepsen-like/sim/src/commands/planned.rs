//! `hansa-jepsen sim` with a chosen workload, levels and faults, or with a fault plan from a file.

use std::collections::BTreeMap;
use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::Context;
#[cfg(not(feature = "mutants"))]
use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::commands::invocation;
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::parallel;

use super::Totals;
use crate::shrink::{self, Shrunk};
use crate::sim::scenario::{Choice, Scenario};
use crate::sim::{self, Run};

/// The options of simulations with a fault plan.
#[derive(Clone, Debug)]
pub struct PlannedRuns {
    /// The parameters of the random scenarios. Ignored if `plan` is set.
    pub choice: Choice,
    /// A file with a scenario to run instead of random scenarios.
    pub plan: Option<PathBuf>,
    /// The first seed.
    pub first: u64,
    /// The number of consecutive seeds.
    pub count: u64,
    /// The file for the smallest plan that still fails, or `None` for a file in the temporary directory.
    pub shrunk: Option<PathBuf>,
    /// The mutant to enable.
    pub mutant: Option<String>,
}

/// Runs the scenarios on all cores, prints the results, and shrinks the first failing scenario. Returns `true` if no
/// property was violated.
///
/// Writes the history of the shrunk run, or of the last run if none fails.
///
/// # Errors
/// Fails if the plan cannot be read, a file cannot be written, or the mutant does not exist. Also fails if no property
/// was violated, but the simulator could not inject one of the chosen faults.
pub fn planned(runs: &PlannedRuns, history: Option<File>) -> anyhow::Result<bool> {
    let begun = Instant::now();
    sim::quiet_panics();
    let read = runs.plan.as_deref().map(read).transpose()?;
    let count = if read.is_some() { 1 } else { runs.count };
    let run_one = runner(runs.mutant.as_deref())?;
    let (choice, first) = (runs.choice.clone(), runs.first);
    let make = {
        let (run_one, read) = (run_one.clone(), read.clone());
        move |place: u64| {
            let scenario = match &read {
                Some(scenario) => scenario.clone(),
                None => choice.draw(first + place),
            };
            let run = run_one(&scenario);
            (scenario, run)
        }
    };
    let mut totals = Totals::default();
    let mut kept: Option<Run> = None;
    let mut refused: BTreeMap<Nemesis, String> = BTreeMap::new();
    for (place, (scenario, run)) in (0..).zip(parallel::in_order(count, make)) {
        totals.add(&run);
        refused.extend(run.refused.clone());
        let failed_before = kept
            .as_ref()
            .is_some_and(|kept| !kept.violations.is_empty());
        if count == 1 {
            describe(&scenario, &run);
        }
        if !run.violations.is_empty() {
            println!("seed {}:", first + place);
            print_violations(&run);
            let replay = match &runs.plan {
                Some(path) => format!("{} sim --plan {}", invocation(), path.display()),
                None => replay(&runs.choice, first + place),
            };
            println!("  replay: {replay}{}", mutant_option(runs));
        }
        if !run.violations.is_empty() && !failed_before {
            let left = ShrinkOutput {
                plan: runs.shrunk.as_deref(),
                options: &mutant_option(runs),
            };
            let shrunk = shrink_and_print(&scenario, &run, &run_one, left)?;
            kept = Some(shrunk.unwrap_or(run));
        } else if !failed_before {
            kept = Some(run);
        }
    }
    if let (Some(run), Some(file)) = (kept, history) {
        run.history.write(file)?;
    }
    totals.print(begun.elapsed().as_secs_f64());
    // A violation is the more important result, and a plan file does not name its faults on the command line.
    if totals.violated == 0 && runs.plan.is_none() && !refused.is_empty() {
        let faults: Vec<String> = refused
            .iter()
            .map(|(nemesis, why)| format!("{} ({why})", nemesis.name()))
            .collect();
        anyhow::bail!(
            "the simulator cannot inject {}: choose other faults with --nemesis, or use `hansa-jepsen run`",
            faults.join(", ")
        );
    }
    Ok(totals.violated == 0)
}

fn mutant_option(runs: &PlannedRuns) -> String {
    let name = runs.mutant.as_ref();
    name.map_or_else(String::new, |name| format!(" --mutant {name}"))
}

/// Reads a scenario that the shrinker wrote.
fn read(path: &Path) -> anyhow::Result<Scenario> {
    let text = fs::read_to_string(path);
    let text = text.with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text)
        .with_context(|| format!("{} is not a valid plan file", path.display()))
}

/// Returns a function that runs one scenario.
#[cfg(not(feature = "mutants"))]
pub(super) fn runner(
    mutant: Option<&str>,
) -> anyhow::Result<impl Fn(&Scenario) -> Run + Clone + Send + 'static> {
    anyhow::ensure!(
        mutant.is_none(),
        "this build has no mutants: rebuild with --features mutants"
    );
    Ok(move |scenario: &Scenario| sim::run_scenario(scenario, Rules::default(), |_| {}))
}

/// Returns a function that runs one scenario.
#[cfg(feature = "mutants")]
pub(super) fn runner(
    mutant: Option<&str>,
) -> anyhow::Result<impl Fn(&Scenario) -> Run + Clone + Send + 'static> {
    let candidate = match mutant {
        Some(name) => Some(super::mutants::named(name)?),
        None => None,
    };
    Ok(move |scenario: &Scenario| match &candidate {
        Some(candidate) => candidate.run_scenario(scenario),
        None => sim::run_scenario(
            scenario,
            hansa_consistency::mutants::Rules::default(),
            |_| {},
        ),
    })
}

/// Returns the command that replays a random scenario.
pub(super) fn replay(choice: &Choice, seed: u64) -> String {
    let nemeses: Vec<String> = choice.nemeses.iter().map(|it| Nemesis::name(*it)).collect();
    format!(
        "{} sim --workload {} --levels {} --nemesis {} --load-seconds {} --seed {seed}",
        invocation(),
        choice.workload.name(),
        choice.levels.name(),
        nemeses.join(","),
        choice.load_ms / 1000,
    )
}

fn describe(scenario: &Scenario, run: &Run) {
    println!(
        "layout {}x{}, {} clients, {} faults, trace {:016x}",
        scenario.layout.regions,
        scenario.layout.nodes_per_region,
        scenario.processes,
        scenario.faults().len(),
        run.trace
    );
    for (nemesis, why) in &run.refused {
        println!("n/a {}: {why}", nemesis.name());
    }
}

fn print_violations(run: &Run) {
    for (property, explanation) in &run.violations {
        let explanation = explanation.replace('\n', "\n    ");
        println!("  VIOLATED {property}: {explanation}");
    }
}

/// The output options for a shrunk run.
#[derive(Clone, Copy, Default)]
pub(super) struct ShrinkOutput<'a> {
    /// The file for the plan, or `None` for a file in the temporary directory.
    pub(super) plan: Option<&'a Path>,
    /// Further command-line options that the replay needs.
    pub(super) options: &'a str,
}

/// Shrinks a failing run, prints the result and writes its plan. Returns the shrunk run.
///
/// # Errors
/// When the plan cannot be written.
pub(super) fn shrink_and_print(
    scenario: &Scenario,
    run: &Run,
    run_one: impl Fn(&Scenario) -> Run,
    left: ShrinkOutput<'_>,
) -> anyhow::Result<Option<Run>> {
    let Some((property, _)) = run.violations.first() else {
        return Ok(None);
    };
    let Some(shrunk) = shrink::shrink(scenario, property, shrink::RUNS_MAX, run_one) else {
        println!(
            "  not shrunk: a second run did not violate {property}; please report it as a bug"
        );
        return Ok(None);
    };
    let Shrunk {
        scenario: small,
        run,
        runs,
        gave_up,
    } = shrunk;
    println!(
        "shrunk in {runs} runs{}: {} of {} faults, {} of {} clients, {} of {} ms of load",
        if gave_up { " (all there are)" } else { "" },
        small.faults().len(),
        scenario.faults().len(),
        small.processes,
        scenario.processes,
        small.load_ms,
        scenario.load_ms,
    );
    for planned in &small.planned {
        println!("  {:>6} ms {}", planned.at.as_millis(), planned.action);
    }
    print_violations(&run);
    let default = env::temp_dir().join(format!("hansa-jepsen-plan-{}.json", small.seed));
    let path = left.plan.map_or(default, Path::to_owned);
    let text = serde_json::to_string_pretty(&small)?;
    fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    println!(
        "  replay: {} sim --plan {}{}",
        invocation(),
        path.display(),
        left.options
    );
    Ok(Some(run))
}
