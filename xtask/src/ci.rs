//! `cargo xtask ci`, `release-check` and `fix`: selects the gates, runs them and reports their times.
//!
//! `ci` runs the checks for every commit concurrently, and takes samples of the longest ones. `release-check` runs everything in full,
//! one gate at a time. [`gates`] lists the gates, [`rotation`] selects the samples, [`lanes`] schedules and [`report`] summarizes.
//! [`results`] records the results of the release check.

mod cpu_time;
mod debian_package;
mod earlier_release;
mod gates;
mod lanes;
mod new_seeds;
mod report;
mod results;
mod rotation;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use gates::{GATES, Gate, Lane, RELEASE_ONLY, Scope, cargo, succeeds};
use report::{Outcome, Verdict};
use rotation::Rotation;

/// The gates that a command line selects.
pub(crate) struct Selection {
    gates: Vec<&'static Gate>,
    is_full: bool,
    /// Whether `--only` names the gates, so that no sample leaves them out.
    runs_named: bool,
    /// The time after which all unfinished gates fail.
    limit: Option<Duration>,
}

impl Selection {
    /// Parses a command line that starts with `ci` or `release-check`. Returns `None` for any other command, for an unknown
    /// option, and for a gate that the command does not have.
    pub(crate) fn parse(words: &[&str]) -> Option<Selection> {
        let mut limit = None;
        let rest = match words {
            ["ci", "--within", seconds, rest @ ..] => {
                limit = Some(Duration::from_secs(seconds.parse::<u32>().ok()?.into()));
                rest
            }
            ["ci" | "release-check", rest @ ..] => rest,
            _ => return None,
        };
        let (runs_named, names) = match rest {
            [] => (false, rest),
            ["--only", names @ ..] if !names.is_empty() => (true, names),
            ["--skip", names @ ..] if !names.is_empty() => (false, names),
            _ => return None,
        };
        let is_full = words[0] == "release-check";
        let is_offered = |gate: &&Gate| is_full || gate.lane != Lane::Release;
        let mut gates: Vec<&Gate> = GATES.iter().filter(is_offered).collect();
        let are_known = names
            .iter()
            .all(|name| gates.iter().any(|it| it.name == *name));
        gates.retain(|gate| names.contains(&gate.name) == runs_named);
        are_known.then_some(Selection {
            gates,
            is_full,
            runs_named,
            limit,
        })
    }
}

/// Runs the selected gates, and continues after a failure so that one run reports everything. Returns true if all passed.
pub(crate) fn run(root: &Path, selection: &Selection) -> anyhow::Result<bool> {
    if selection.is_full {
        let all_passed = run_in_sequence(root, &selection.gates, Scope::Full)?;
        let names: Vec<&str> = GATES.iter().map(|gate| gate.name).collect();
        print_lines(results::progress(root, &names)?);
        return Ok(all_passed);
    }
    let rotation = Rotation::find(root)?;
    let (variable, number) = (rotation::VARIABLE, rotation.0);
    let repeat = format!("xtask: rotation: set {variable}={number} to run the same samples again");
    println!("{repeat}");
    let scope = Scope::Commit(rotation);
    let is_run = |gate: &&Gate| selection.runs_named || !gate.is_rotated_out(scope);
    let (gates, rotated_out): (Vec<_>, Vec<_>) = selection.gates.iter().copied().partition(is_run);
    if gates.len() == 1 && selection.limit.is_none() {
        return run_in_sequence(root, &gates, scope);
    }
    let began = Instant::now();
    let outcomes = lanes::run(root, &gates, rotation, selection.limit.map(|it| began + it))?;
    print_lines(report::omissions(&outcomes));
    for gate in rotated_out {
        println!("not run: gate {}: not in this commit's sample", gate.name);
    }
    for check in RELEASE_ONLY {
        println!("not run: {check}: left to `cargo xtask release-check`");
    }
    print_lines(report::failures(&outcomes));
    println!("{repeat}");
    let all_passed = summarize(&outcomes, began);
    let (passed, failed) = report::totals(&outcomes);
    println!("ci: {passed} passed, {failed} failed");
    Ok(all_passed)
}

/// Runs one gate for [`lanes`], which reads the CPU time from the output.
pub(crate) fn run_child(root: &Path, name: &str) -> anyhow::Result<bool> {
    let gate = GATES.iter().find(|it| it.name == name);
    let gate = gate.with_context(|| format!("{name} is not a gate"))?;
    let passed = gate.run(root, Scope::Commit(Rotation::find(root)?))?;
    print_lines(cpu_time::used().map(report::cpu_line));
    Ok(passed)
}

/// Runs the gates in this process, with their output passed through.
fn run_in_sequence(root: &Path, gates: &[&'static Gate], scope: Scope) -> anyhow::Result<bool> {
    let (began, mut outcomes) = (Instant::now(), Vec::new());
    for gate in gates {
        println!("xtask: {}", gate.name);
        let commit = results::clean_commit(root);
        let (started, cpu_before) = (Instant::now(), cpu_time::used());
        let passed = gate.run(root, scope).unwrap_or_else(|error| {
            eprintln!("xtask: {error:#}");
            false
        });
        let verdict = Verdict::of(passed);
        let cpu = cpu_time::used().zip(cpu_before);
        let outcome = Outcome {
            name: gate.name,
            verdict,
            wall: started.elapsed(),
            cpu: cpu.map(|(after, before)| after.saturating_sub(before)),
            output: String::new(),
        };
        if scope == Scope::Full && !results::record(root, commit.as_deref(), &outcome)? {
            println!(
                "xtask: the result is not recorded, because the sources did not equal one commit"
            );
        }
        outcomes.push(outcome);
    }
    Ok(summarize(&outcomes, began))
}

/// Prints each gate's times. Returns true if all gates passed.
fn summarize(outcomes: &[Outcome], began: Instant) -> bool {
    println!("xtask: summary after {} s", began.elapsed().as_secs());
    print_lines(report::times(outcomes));
    outcomes.iter().all(|it| it.verdict == Verdict::Passed)
}

fn print_lines(lines: impl IntoIterator<Item = String>) {
    lines.into_iter().for_each(|line| println!("{line}"));
}

/// Applies clippy's automatic fixes, and formats every crate. Modifies source files. Returns true if both steps succeeded.
pub(crate) fn fix(root: &Path) -> anyhow::Result<bool> {
    let clippy = [
        "clippy",
        "--workspace",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ];
    let fixed = succeeds(cargo(root).args(clippy))?;
    // Formatting comes last, because clippy's fixes may leave unformatted lines.
    let formatted = succeeds(cargo(root).args(["fmt", "--all"]))?;
    Ok(fixed && formatted)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The names of the gates that a command line selects.
    fn selected(line: &str) -> Option<String> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let selection = Selection::parse(&words)?;
        let names: Vec<&str> = selection.gates.iter().map(|gate| gate.name).collect();
        Some(names.join(" "))
    }

    #[test]
    fn no_gate_is_missing_and_the_build_comes_first() {
        assert!(
            selected("ci")
                .unwrap()
                .starts_with("build test end-to-end fmt ")
        );
    }

    #[test]
    fn the_release_check_runs_every_gate_and_ends_with_the_mutants() {
        let names = selected("release-check").unwrap();
        assert_eq!(names.split(' ').count(), GATES.len());
        assert!(names.ends_with(" test-mutants mutants node-mutants alarms"));
        assert!(Selection::parse(&["release-check"]).unwrap().is_full);
        assert!(!Selection::parse(&["ci"]).unwrap().is_full);
    }

    #[test]
    fn gates_are_selected_by_name_and_unknown_names_are_rejected() {
        assert_eq!(selected("ci --only tidy fmt").unwrap(), "fmt tidy");
        assert_eq!(
            selected("ci --skip build test").unwrap(),
            selected("ci").unwrap().replacen("build test ", "", 1)
        );
        for line in [
            "ci --only",
            "ci --only alarms",
            "ci --skip x",
            "ci x",
            "fix",
        ] {
            assert_eq!(selected(line), None, "{line}");
        }
    }

    #[test]
    fn a_time_limit_leaves_no_gate_out() {
        assert_eq!(selected("ci --within 1"), selected("ci"));
        let limited = Selection::parse(&["ci", "--within", "60"]).unwrap();
        assert_eq!(limited.limit, Some(Duration::from_secs(60)));
        assert_eq!(selected("ci --within -5"), None);
    }
}
