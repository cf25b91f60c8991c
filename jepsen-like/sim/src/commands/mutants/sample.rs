//! `hansa-jepsen mutants --sample`: a bounded search for some of the mutants that have no script.
//!
//! A model is fast enough to search to the end, so a mutant that its model misses fails the sample. The simulator needs
//! hundreds of runs for some mutants, and any change to the core shifts those numbers. A miss within a small budget
//! therefore proves nothing: the sample reports it, and leaves the verdict to the full search.

use std::fs::File;

use hansa_consistency::mutants::{Finder, Mutant};
use hansa_jepsen_check::commands::invocation;
use hansa_jepsen_check::mutant_table::MutantRow;

use super::{FULL_BUDGET, print_header, search_models, search_simulator};
use crate::part::Part;
use crate::sim::mutants::Candidate;
use crate::sim::quiet_panics;

/// Searches for each mutant of the part with its model, or else in at most `budget` simulated runs. Returns `true` unless
/// a model missed a mutant, or a run violated a property without one.
pub(crate) fn run(part: Part, budget: u64, json: Option<File>) -> anyhow::Result<bool> {
    quiet_panics();
    let all = candidates();
    let total = all.len();
    let sample = part.select(all);
    println!(
        "sample {part}: {} of {total} mutants without a script",
        sample.len()
    );
    print_header();
    let (mut rows, mut passed) = (Vec::new(), true);
    for candidate in &sample {
        let row = search(candidate, budget);
        row.print();
        let rule = &row.rule;
        if row.model.as_ref().is_some_and(|it| !it.caught) {
            println!("escaped: {rule}");
            passed = false;
        }
        if row.control_failed() {
            passed = false;
        } else if row.simulator.as_ref().is_some_and(|it| !it.caught) {
            println!(
                "not run: the full search for the mutant {rule}, which {budget} runs did not detect: {} mutants --only {rule}",
                invocation()
            );
        }
        rows.push(row);
    }
    if let Some(file) = json {
        serde_json::to_writer_pretty(file, &rows)?;
    }
    Ok(passed)
}

/// All candidates except those that are left to the core's tests.
fn candidates() -> Vec<Candidate> {
    let omitted = Mutant::ALL.into_iter().filter(|it| !is_sampled(*it));
    let omitted: Vec<String> = omitted.map(|it| format!("{it:?}")).collect();
    let mut all = Candidate::all();
    all.retain(|candidate| !omitted.contains(&candidate.name));
    all
}

/// Whether the mutant has no script, and a model or the simulator is expected to detect it.
fn is_sampled(mutant: Mutant) -> bool {
    let is_engine = |finder: &Finder| matches!(finder, Finder::Model | Finder::Simulator);
    mutant.scripts().next().is_none() && mutant.found_by().iter().any(is_engine)
}

fn search(candidate: &Candidate, budget: u64) -> MutantRow {
    let model = search_models(&candidate.name, FULL_BUDGET);
    let simulator = model.is_none().then(|| search_simulator(candidate, budget));
    MutantRow {
        rule: candidate.name.clone(),
        model,
        simulator,
        processes: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_omit_the_mutants_that_a_script_detects() {
        let candidates = candidates();
        let contains = |name: &str| candidates.iter().any(|it| it.name == name);
        assert!(contains("LyingSync"));
        assert!(contains("DedupFloorNotRaised"));
        assert!(!contains("AtomicHalved"));
    }
}
