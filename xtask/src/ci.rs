//! `cargo xtask ci`, `release-check` and `fix`: selects the gates, runs them and reports their times.
//!
//! `ci` runs the checks for every commit, and takes samples of the longest ones. `release-check` runs everything in full.
//! [`gates`] lists the gates, and [`rotation`] selects the samples.

mod cpu_time;
mod gates;
mod rotation;

use std::path::Path;
use std::time::{Duration, Instant};

pub(crate) use gates::target;

use gates::GateKind::{self, Build, Live, Offline, Release, Tests};
use gates::{GATES, Gate, RELEASE_ONLY, Scope, cargo, succeeds};
use rotation::Rotation;

/// The gates that a command line selects.
pub(crate) struct Selection {
    gates: Vec<&'static Gate>,
    is_full: bool,
    /// Whether `--only` names the gates, so that no sample leaves them out.
    runs_named: bool,
}

impl Selection {
    /// Parses a command line that starts with `ci` or `release-check`. Returns `None` for any other command, for an unknown
    /// option, and for a gate that the command does not have.
    pub(crate) fn parse(words: &[&str]) -> Option<Selection> {
        let (kinds, rest): (&[GateKind], &[&str]) = match words {
            ["release-check", rest @ ..] => (&[Build, Tests, Offline, Live, Release], rest),
            ["ci", "--no-tests", rest @ ..] => (&[Build, Offline, Live], rest),
            ["ci", "--offline", rest @ ..] => (&[Offline], rest),
            ["ci", "--live", rest @ ..] => (&[Live], rest),
            ["ci", rest @ ..] => (&[Build, Tests, Offline, Live], rest),
            _ => return None,
        };
        let (runs_named, names) = match rest {
            [] => (false, rest),
            ["--only", names @ ..] if !names.is_empty() => (true, names),
            ["--skip", names @ ..] if !names.is_empty() => (false, names),
            _ => return None,
        };
        let mut gates: Vec<&Gate> = GATES.iter().filter(|it| kinds.contains(&it.kind)).collect();
        let are_known = names
            .iter()
            .all(|name| gates.iter().any(|it| it.name == *name));
        gates.retain(|gate| names.contains(&gate.name) == runs_named);
        let is_full = kinds.contains(&Release);
        are_known.then_some(Selection {
            gates,
            is_full,
            runs_named,
        })
    }
}

/// Runs the selected gates, and continues after a failure so that one run reports everything. Returns true if all passed.
pub(crate) fn run(root: &Path, selection: &Selection) -> anyhow::Result<bool> {
    let scope = if selection.is_full {
        Scope::Full
    } else {
        let rotation = Rotation::find(root)?;
        let (variable, number) = (rotation::VARIABLE, rotation.0);
        println!("xtask: rotation: set {variable}={number} to run the same samples again");
        Scope::Commit(rotation)
    };
    let (mut summary, mut all_passed) = (Vec::new(), true);
    for gate in &selection.gates {
        if !selection.runs_named && gate.is_rotated_out(scope) {
            println!("not run: gate {}: not in this commit's sample", gate.name);
            continue;
        }
        println!("xtask: {}", gate.name);
        let (began, cpu_before) = (Instant::now(), cpu_time::used());
        let passed = gate.run(root, scope)?;
        let cpu = cpu_time::used().zip(cpu_before);
        let cpu = cpu.map(|(after, before)| after.saturating_sub(before));
        summary.push(summary_line(gate.name, passed, began.elapsed(), cpu));
        all_passed &= passed;
    }
    println!("xtask: summary\n{}", summary.join("\n"));
    if !selection.is_full {
        for check in RELEASE_ONLY {
            println!("not run: {check}: left to `cargo xtask release-check`");
        }
    }
    Ok(all_passed)
}

/// Formats the result of a gate. `.ci/run` parses this line.
fn summary_line(name: &str, passed: bool, wall: Duration, cpu: Option<Duration>) -> String {
    let verdict = if passed { "ok" } else { "FAILED" };
    let cpu = cpu.map_or_else(|| "?".to_owned(), |it| format!("{:.1}", it.as_secs_f64()));
    let wall = wall.as_secs_f64();
    format!("  {name:<14} {verdict:<6} {wall:>7.1} s wall {cpu:>7} s CPU")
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
        assert!(selected("ci").unwrap().starts_with("build test fmt "));
        assert!(selected("ci --no-tests").unwrap().starts_with("build fmt "));
        assert_eq!(
            selected("ci --offline").unwrap(),
            "fmt sim model clippy clippy-slow check compat doc tidy mutants"
        );
        assert_eq!(
            selected("ci --live").unwrap(),
            "end-to-end run features sdk sites transactions indexes dynamodb matrix"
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
            selected("ci --live --skip end-to-end").unwrap(),
            "run features sdk sites transactions indexes dynamodb matrix"
        );
        for line in ["ci --only", "ci --only sink", "ci --skip x", "ci x", "fix"] {
            assert_eq!(selected(line), None, "{line}");
        }
    }

    #[test]
    fn the_summary_has_the_wall_time_and_the_cpu_time() {
        let seconds = Duration::from_secs;
        assert_eq!(
            summary_line("sim", false, seconds(12), Some(seconds(20))),
            "  sim            FAILED    12.0 s wall    20.0 s CPU"
        );
    }
}
