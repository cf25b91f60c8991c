//! `cargo xtask ci` and `cargo xtask fix`: the steps and their order.
//!
//! To add a gate, add a [`Step`] to [`STEPS`]. A gate only reads: it may write the target folder and nothing else.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::Context;

use crate::{documented, end_to_end, tidy};

/// The resources that a gate needs. The build machine runs the last two kinds concurrently.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GateKind {
    /// Builds the programs that the other gates run.
    Build,
    /// The tests.
    Tests,
    /// Does not depend on timing, so it can use whatever CPU time is left.
    Offline,
    /// Starts real processes. They mostly wait, but need CPU time promptly when they wake.
    Live,
}

/// One gate.
struct Step(&'static str, GateKind, GateAction);

/// The command that a gate runs.
enum GateAction {
    /// `cargo` with these arguments.
    Cargo(&'static [&'static str]),
    /// `hansa-jepsen` from the `build` gate, which is optimized and has assertions enabled.
    Harness(&'static [&'static str]),
    /// The harness commands that the documentation shows.
    Documented,
    /// The slow tests.
    EndToEnd,
    /// The repository rules, checked in this process.
    Tidy,
}

/// The gates that every change must pass, in order. The offline gates start with the harness, because cargo runs one build at
/// a time and the concurrent `cargo test` should go first.
const STEPS: &[Step] = &[
    Step("build", GateKind::Build, GateAction::Cargo(BUILD)),
    Step("test", GateKind::Tests, GateAction::Cargo(TEST)),
    Step("fmt", GateKind::Offline, GateAction::Cargo(FMT)),
    Step("sim", GateKind::Offline, GateAction::Harness(SIM)),
    Step("model", GateKind::Offline, GateAction::Harness(MODEL)),
    Step("clippy", GateKind::Offline, GateAction::Cargo(CLIPPY)),
    Step(
        "clippy-slow",
        GateKind::Offline,
        GateAction::Cargo(CLIPPY_END_TO_END),
    ),
    Step("compat", GateKind::Offline, GateAction::Cargo(COMPAT)),
    Step("doc", GateKind::Offline, GateAction::Cargo(DOC)),
    Step("tidy", GateKind::Offline, GateAction::Tidy),
    Step(
        "test-mutants",
        GateKind::Offline,
        GateAction::Cargo(TEST_MUTANTS),
    ),
    Step("end-to-end", GateKind::Live, GateAction::EndToEnd),
    Step("run", GateKind::Live, GateAction::Harness(RUN)),
    Step("features", GateKind::Live, GateAction::Harness(FEATURES)),
    Step("sdk", GateKind::Live, GateAction::Harness(SDK)),
    Step("matrix", GateKind::Live, GateAction::Harness(MATRIX)),
    Step("documented", GateKind::Live, GateAction::Documented),
];

/// Optimizes the harness and the storage engines.
const OPTIMIZED: &str = "--config=.cargo/gates.toml";

/// Builds the tests, the harness and the product that it starts.
const BUILD: &[&str] = &["test", OPTIMIZED, "--workspace", "--no-run", "--locked"];
const TEST: &[&str] = &["test", OPTIMIZED, "--workspace", "--locked"];
/// Type-checks the frozen program of each release against today's crates (`compat/README.md`).
const COMPAT: &[&str] = &["check", "--workspace", "--test", "release_*", "--locked"];
const FMT: &[&str] = &["fmt", "--all", "--", "--check"];
const DOC: &[&str] = &["doc", "--workspace", "--no-deps", "--locked"];

/// With this number of seeds, `sim` adds enough runs to reach every profile at least three times.
const SIM: &[&str] = &["sim", "--seeds", "120"];
const MODEL: &[&str] = &["model", "--schedules", "100000"];
const MATRIX: &[&str] = &["matrix", "--seed", "1", "--load-seconds", "5"];

/// The fixed steps of the feature run.
const FEATURES: &[&str] = &[
    "features",
    "--seed",
    "1",
    "--out",
    "target/jepsen-features",
    "--replace",
];

/// The fixed steps of the SDK run.
const SDK: &[&str] = &[
    "sdk",
    "--seed",
    "1",
    "--out",
    "target/jepsen-sdk",
    "--replace",
];

/// Real processes for one minute.
const RUN: &[&str] = &[
    "run",
    "--time",
    "60",
    "--seed",
    "1",
    "--out",
    "target/jepsen-run",
    "--replace",
];

/// Clippy, with warnings as errors. With mutants enabled, it sees all code except the few stubs that replace them.
const CLIPPY: &[&str] = &[
    "clippy",
    "--workspace",
    "--features",
    "hansa-jepsen/mutants,hansa/mutants",
    "--all-targets",
    "--locked",
    "--",
    "-D",
    "warnings",
];

/// `--all-targets` does not include the test targets that `cargo test` skips.
const CLIPPY_END_TO_END: &[&str] = &[
    "clippy",
    "--workspace",
    "--features",
    "hansa-jepsen/mutants,hansa/mutants",
    "--test",
    "end_to_end",
    "--locked",
    "--",
    "-D",
    "warnings",
];

/// The core's tests that exist only with the `mutants` feature. The other gates do not build them, so a failure would go
/// unnoticed. The mutant tests of the canaries, the harness and the node are run by hand (`docs/internals/mutants.md`).
const TEST_MUTANTS: &[&str] = &[
    "test",
    "--package",
    "hansa-consistency",
    "--features",
    "mutants",
    "--test",
    "integration",
    "--locked",
    "--",
    "broken",
    "noticed",
    "--skip",
    "canaries::",
];

/// Runs every gate of these kinds, and continues after a failure so that one run reports everything. Returns true if all
/// passed.
pub(crate) fn run(root: &Path, kinds: &[GateKind]) -> anyhow::Result<bool> {
    let mut results = Vec::new();
    for Step(name, _, work) in STEPS.iter().filter(|step| kinds.contains(&step.1)) {
        println!("xtask: {name}");
        let began = Instant::now();
        let passed = match work {
            GateAction::Cargo(arguments) => cargo(root, arguments)?,
            GateAction::Harness(arguments) => succeeds(harness(root, arguments))?,
            GateAction::Documented => documented::run(root, &target(root))?,
            GateAction::EndToEnd => end_to_end::run(root, OPTIMIZED)?,
            GateAction::Tidy => tidy::run(root)?,
        };
        results.push((name, passed, began.elapsed()));
    }
    println!("xtask: summary");
    for (name, passed, time) in &results {
        let verdict = if *passed { "ok" } else { "FAILED" };
        println!("  {name:<14} {verdict:<6} {:>7.1} s", time.as_secs_f64());
    }
    println!(
        "not run: xtask mutants: it takes many minutes; run it when you change the protocol (CONTRIBUTING.md)"
    );
    Ok(results.iter().all(|(_, passed, _)| *passed))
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
    let fixed = cargo(root, &clippy)?;
    // Formatting comes last, because clippy's fixes may leave unformatted lines.
    let formatted = cargo(root, &["fmt", "--all"])?;
    Ok(fixed && formatted)
}

/// Runs cargo in `root` with its output passed through. True when it exited with 0.
fn cargo(root: &Path, arguments: &[&str]) -> anyhow::Result<bool> {
    let mut command = Command::new("cargo");
    command.current_dir(root).args(arguments);
    if arguments == DOC {
        command.env("RUSTDOCFLAGS", "-D warnings");
    }
    succeeds(command)
}

/// Returns cargo's target directory.
pub(crate) fn target(root: &Path) -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from)
}

/// Returns a command that runs `hansa-jepsen` in `root`.
fn harness(root: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(target(root).join("debug").join("hansa-jepsen"));
    command.current_dir(root).args(arguments);
    command
}

/// True when the command exited with 0; an error when it could not be started.
fn succeeds(mut command: Command) -> anyhow::Result<bool> {
    let status = command.status();
    let status = status.with_context(|| format!("cannot start {command:?}"))?;
    Ok(status.success())
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;

    use super::*;

    fn names(kind: GateKind) -> Vec<&'static str> {
        let steps = STEPS.iter().filter(|step| step.1 == kind);
        steps.map(|step| step.0).collect()
    }

    #[test]
    fn no_gate_is_missing_and_the_build_comes_first() {
        assert_eq!((STEPS[0].0, STEPS[0].1), ("build", GateKind::Build));
        assert_eq!(names(GateKind::Tests), ["test"]);
        assert_eq!(
            names(GateKind::Offline),
            [
                "fmt",
                "sim",
                "model",
                "clippy",
                "clippy-slow",
                "compat",
                "doc",
                "tidy",
                "test-mutants"
            ]
        );
        assert_eq!(
            names(GateKind::Live),
            [
                "end-to-end",
                "run",
                "features",
                "sdk",
                "matrix",
                "documented"
            ]
        );
    }

    #[test]
    fn a_failing_command_is_reported_as_failed() {
        let quiet = |argument: &str| {
            let mut command = Command::new("cargo");
            command
                .arg(argument)
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            succeeds(command).expect("cargo starts")
        };
        assert!(quiet("--version"));
        assert!(!quiet("--no-such-flag"));
        assert!(succeeds(Command::new("./no/such/program")).is_err());
    }
}
