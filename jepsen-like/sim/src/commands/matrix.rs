//! `hansa-jepsen matrix`: every workload at every level under every fault, in simulation.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;

use super::planned;
use crate::matrix::{self, Options};
use crate::part::Part;
use crate::sim;

/// The options of the `matrix` command.
#[derive(Clone, Debug)]
pub struct MatrixOptions {
    /// The time after which no further cell is started.
    pub budget: Option<Duration>,
    /// The seed of all cells.
    pub seed: u64,
    /// The duration of each cell's load, in virtual milliseconds.
    pub load_ms: u64,
    /// Only cells whose name contains this.
    pub only: Option<String>,
    /// The file to which the results are written as JSON.
    pub json: Option<PathBuf>,
}

/// Runs and prints one part of the matrix, and shrinks the first failing cell. Returns `true` if no cell failed. A complete run
/// must also reach the core's rare code paths.
///
/// # Errors
/// Fails if no cell matches `only`, or a file cannot be written.
pub(crate) fn matrix(options: &MatrixOptions, part: Part) -> anyhow::Result<bool> {
    sim::quiet_panics();
    let run_one = planned::runner(None)?;
    let asked = Options {
        seed: options.seed,
        load_ms: options.load_ms,
        budget: options.budget,
        only: options.only.clone(),
    };
    let mut first_red = None;
    let mut violations = Vec::new();
    let matrix = matrix::run(&asked, part, run_one.clone(), |place, scenario, run| {
        let by = run
            .violations
            .first()
            .map_or("floor", |(by, _)| by.as_str());
        let replay = planned::replay(&place.choice(options.load_ms), options.seed);
        violations.push(format!("RED {}: {by}\n  replay: {replay}", place.name()));
        if !run.violations.is_empty() && first_red.is_none() {
            first_red = Some(scenario.clone());
        }
    });
    if matrix.cells.is_empty() {
        let text = options.only.as_deref().unwrap_or_default();
        anyhow::bail!("no cell's name contains {text:?}; names look like `register strong kill`");
    }
    print!("{}", matrix.table());
    for red in &violations {
        println!("{red}");
    }
    if let Some(scenario) = &first_red {
        let run = run_one(scenario);
        planned::shrink_and_print(scenario, &run, &run_one, planned::ShrinkOutput::default())?;
    }
    println!(
        "{} cells: {} green, {} red, {} not run, {} n/a; {:.0} virtual seconds in {:.1} s ({:.0} times real time)",
        matrix.cells.len(),
        matrix.count('.'),
        matrix.count('R'),
        matrix.count('-'),
        matrix.count('/'),
        matrix.virtual_seconds,
        matrix.seconds,
        matrix.virtual_seconds / matrix.seconds.max(1e-9),
    );
    for directed in &matrix.directed {
        for (property, explanation) in &directed.violations {
            println!("RED {}: {property}: {explanation}", directed.name);
        }
    }
    super::print_probes(|name| matrix.probes.get(name).copied().unwrap_or(0));
    if part != Part::WHOLE {
        println!(
            "not run: the matrix cells outside part {part}, and the check that all rare paths are reached: omit --part to run them"
        );
    }
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(&matrix)?;
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    let whole = options.only.is_none() && matrix.count('-') == 0;
    Ok(matrix.is_clean() && (!whole || matrix.never_hit().is_empty()))
}
