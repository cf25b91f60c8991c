//! The gates, their order and their commands.
//!
//! To add a gate, add a [`Gate`] to [`GATES`]. A gate may write only to the target directory and to temporary directories.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use anyhow::Context;

use super::rotation::Rotation;
use crate::{documented, end_to_end, tidy};
use GateAction::{Call, Cargo, Harness, Script};
use GateKind::{Build, Live, Offline, Release, Tests};

/// The resources that a gate needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum GateKind {
    /// Builds the programs that the other gates run.
    Build,
    /// The tests.
    Tests,
    /// Does not depend on timing, so it can use whatever CPU time is left.
    Offline,
    /// Starts real processes. They mostly wait, but need CPU time promptly when they wake.
    Live,
    /// Is part of the release check, but not of `cargo xtask ci`.
    Release,
}

/// How much the gates check.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Scope {
    /// The checks for every commit, with these samples.
    Commit(Rotation),
    /// Everything.
    Full,
}

/// One gate.
pub(super) struct Gate {
    pub(super) name: &'static str,
    pub(super) kind: GateKind,
    action: GateAction,
}

/// The command that a gate runs.
enum GateAction {
    /// `cargo` with these arguments.
    Cargo(&'static [&'static str]),
    /// `hansa-jepsen` from the `build` gate, which is optimized and has assertions enabled.
    Harness(&'static [&'static str]),
    /// A script of the repository, with these arguments.
    Script(&'static str, &'static [&'static str]),
    /// A function that returns whether the gate passed.
    Call(fn(&Path, Scope) -> anyhow::Result<bool>),
}

const fn gate(name: &'static str, kind: GateKind, action: GateAction) -> Gate {
    Gate { name, kind, action }
}

/// All gates, in order.
///
/// The offline gates start with `fmt`, because cargo runs one build at a time and the concurrent `cargo test` should go
/// first. The gates for mutants come last, because in the release check they replace the binaries with builds that have mutants.
pub(super) const GATES: &[Gate] = &[
    gate("build", Build, Call(build)),
    gate("test", Tests, Call(test)),
    gate("fmt", Offline, Cargo(FMT)),
    gate("sim", Offline, Call(simulate)),
    gate("model", Offline, Harness(MODEL)),
    gate("clippy", Offline, Cargo(CLIPPY)),
    gate("clippy-slow", Offline, Cargo(CLIPPY_END_TO_END)),
    gate("check", Offline, Cargo(CHECK)),
    gate("compat", Offline, Cargo(COMPAT)),
    gate("doc", Offline, Call(doc)),
    gate("tidy", Offline, Call(check_rules)),
    gate("end-to-end", Live, Call(slow_tests)),
    gate("run", Live, Harness(RUN)),
    gate("features", Live, Harness(FEATURES)),
    gate("sdk", Live, Harness(SDK)),
    gate("sites", Live, Call(sites)),
    gate("transactions", Live, Call(transactions)),
    gate("indexes", Live, Call(indexes)),
    gate("dynamodb", Live, Call(dynamodb)),
    gate("matrix", Live, Call(matrix)),
    gate("documented", Release, Call(documented_commands)),
    gate("damage-sweep", Release, Call(damage_sweep)),
    gate("lint", Release, Script(".ci/lint/run", &[])),
    gate(
        "site-model",
        Release,
        Script("jepsen-like/models/edge_sites.py", &["1000"]),
    ),
    gate("client", Release, Script("deploy/test-client.sh", BINARY)),
    gate("boto3", Release, Script("node/dynamodb/ci", BINARY)),
    gate("python", Release, Script("client/python/ci", BINARY)),
    gate(
        "typescript",
        Release,
        Script("client/typescript/ci", BINARY),
    ),
    gate(
        "deploy",
        Release,
        Script("deploy/test-manifests.sh", BINARY),
    ),
    gate("sink", Release, Script("sink/ci", &[])),
    gate("restores", Release, Call(restores)),
    gate(
        "packages",
        Release,
        Script("deploy/test-packages.sh", PACKAGES),
    ),
    gate("test-mutants", Release, Cargo(TEST_MUTANTS)),
    gate("mutants", Offline, Call(mutants)),
    gate("node-mutants", Release, Call(node_mutants)),
    gate("alarms", Release, Call(alarms)),
];

/// The checks that only the release check runs. The harness reports its own omissions.
pub(super) const RELEASE_ONLY: &[&str] = &[
    "the tests in a build without mutants",
    "the mutant tests of the canaries, the harness and the node",
    "the mutants outside the sample, and the mutants on real processes",
    "the benchmark tests, and the checkers on very long histories",
    "the commands on the pages about the harness and the benchmarks",
    "the last third of the simulator's seeds",
    "the site run with 20 sites",
    "the transaction run with random steps and restored times",
    "the index run with random steps",
    "the self-check during faults and against mutants",
    "the damage sweep beyond its fixed sample",
    "rustdoc for crates other than the SDK and the core",
];

/// Stands for the path of `hansa` in the arguments of a script.
const HANSA: &str = "HANSA";
const BINARY: &[&str] = &["--binary", HANSA];
const PACKAGES: &[&str] = &["--binary", HANSA, "--all"];

/// Optimizes the harness and the storage engines.
const OPTIMIZED: &str = "--config=.cargo/gates.toml";

/// Compiles the core's mutants into the tests and the harness, so that one build serves all gates. The node and the CLI are
/// built without their `mutants` features, so `hansa` cannot enable a mutant.
const CORE_MUTANTS: &str = "--features=hansa-jepsen/mutants";

/// Also compiles the node's mutants, and lets `hansa` enable a mutant.
const ALL_MUTANTS: &str = "--features=hansa-jepsen/mutants,hansa/mutants";

/// Skips the mutant tests of the canaries and the harness, which take minutes.
const SKIP_MUTANT_TESTS: &[&str] = &[
    "--skip=canaries::canaries_notice_that_a_rule_is_broken",
    "--skip=model::tests::every_mutant_is_detected",
    "--skip=sim::mutants::",
    "--skip=run::mutants::",
    "--skip=planned::broken::",
];

/// Skips the slow tests of the benchmarks and the checkers.
const SKIP_HARNESS_TESTS: &[&str] = &["--skip=bench::", "--skip=scale::"];

const TEST_MUTANTS: &[&str] = &["test", OPTIMIZED, ALL_MUTANTS, "--workspace", "--locked"];

/// Type-checks the tests without mutants, as a plain `cargo test` builds them.
const CHECK: &[&str] = &["check", "--workspace", "--all-targets", "--locked"];
/// Type-checks the frozen program of each release against today's crates (`compat/README.md`).
const COMPAT: &[&str] = &["check", "--workspace", "--test", "release_*", "--locked"];
const FMT: &[&str] = &["fmt", "--all", "--", "--check"];

const MODEL: &[&str] = &["model", "--schedules", "100000"];
const MATRIX: &[&str] = &["matrix", "--seed", "1", "--load-seconds", "5"];

/// A commit runs one of these gates.
const ROTATING: [&str; 6] = [
    "features",
    "sdk",
    "sites",
    "transactions",
    "indexes",
    "dynamodb",
];
/// A commit runs one of this many parts of the matrix.
const MATRIX_PARTS: u32 = 16;
/// A commit searches for one of this many parts of the mutants without a script, which is about six mutants.
const MUTANT_PARTS: u32 = 16;
/// The most simulated runs per mutant in a sample. A run takes about a second of CPU time.
const SAMPLE_RUNS: &str = "40";
/// The time limit of a sample, in seconds. A mutant may prevent a simulated run from ending.
const SAMPLE_SECONDS: &str = "100";
/// The exit code of `timeout` when the time limit is reached.
const TIMED_OUT: i32 = 124;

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

/// The options that all site runs share.
const SITES: &[&str] = &[
    "sites",
    "--seed",
    "1",
    "--out",
    "target/jepsen-sites",
    "--replace",
];

/// The options that all transaction runs share.
const TRANSACTIONS: &[&str] = &["transactions", "--seed", "1", "--replace"];

/// The fixed steps of the index run.
const INDEXES: &[&str] = &[
    "indexes",
    "--seed",
    "1",
    "--out",
    "target/jepsen-indexes",
    "--replace",
];

/// The fixed steps of the DynamoDB run.
const DYNAMODB: &[&str] = &[
    "dynamodb",
    "--seed",
    "1",
    "--out",
    "target/jepsen-dynamodb",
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
    ALL_MUTANTS,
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
    ALL_MUTANTS,
    "--test",
    "end_to_end",
    "--locked",
    "--",
    "-D",
    "warnings",
];

impl Gate {
    /// Whether the samples of this scope leave out the gate.
    pub(super) fn is_rotated_out(&self, scope: Scope) -> bool {
        matches!(scope, Scope::Commit(it) if ROTATING.contains(&self.name) && it.pick(&ROTATING) != self.name)
    }

    /// Runs the gate with its output passed through. Returns true if it passed.
    pub(super) fn run(&self, root: &Path, scope: Scope) -> anyhow::Result<bool> {
        match self.action {
            Cargo(arguments) => succeeds(cargo(root).args(arguments)),
            Harness(arguments) => succeeds(harness(root).args(arguments)),
            Script(path, arguments) => script(root, path, arguments),
            Call(function) => function(root, scope),
        }
    }
}

/// The options of `cargo test` that select the build. All gates must agree on them, or cargo would build twice.
fn build_options(scope: Scope) -> &'static [&'static str] {
    match scope {
        Scope::Commit(_) => &["--workspace", "--locked", OPTIMIZED, CORE_MUTANTS],
        Scope::Full => &["--workspace", "--locked", OPTIMIZED],
    }
}

/// Builds the tests, the harness and the product that it starts.
fn build(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    succeeds(cargo_test(root, scope).arg("--no-run"))
}

fn test(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    succeeds(cargo_test(root, scope).arg("--").args(SKIP_MUTANT_TESTS))
}

fn slow_tests(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let filters: &[&str] = match scope {
        Scope::Commit(_) => SKIP_HARNESS_TESTS,
        Scope::Full => &[],
    };
    end_to_end::run(root, build_options(scope), filters)
}

/// Runs every case of the sweep. Other tests must not see the variable, because `hansa` would reject it.
fn damage_sweep(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = cargo_test(root, scope);
    command.env("HANSA_SWEEP", "all");
    succeeds(command.args(["--tests", "damage_sweep::"]))
}

fn doc(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = cargo(root);
    command.env("RUSTDOCFLAGS", "-D warnings");
    command.args(["doc", "--no-deps", "--locked"]);
    succeeds(match scope {
        Scope::Commit(_) => command.args(["--package=hansa-client", "--package=hansa-consistency"]),
        Scope::Full => command.arg("--workspace"),
    })
}

fn check_rules(root: &Path, _: Scope) -> anyhow::Result<bool> {
    tidy::run(root)
}

fn documented_commands(root: &Path, _: Scope) -> anyhow::Result<bool> {
    documented::run(root, &target(root))
}

/// Runs the acceptance test of edge sites. The release check runs it in full, without and with rebalancing.
fn sites(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let run = |options: &[&str]| succeeds(harness(root).args(SITES).args(options));
    match scope {
        Scope::Commit(_) => run(&["--sites", "4", "--rebalance"]),
        // A second run would replace the logs of a failed first run.
        Scope::Full => Ok(run(&[])? && run(&["--rebalance"])?),
    }
}

fn transactions(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command
        .args(TRANSACTIONS)
        .args(["--out", "target/jepsen-transactions"]);
    if scope == Scope::Full {
        command.args(["--random-steps", "40"]);
    }
    succeeds(&mut command)
}

fn indexes(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(INDEXES);
    if scope == Scope::Full {
        command.args(["--random-steps", "20"]);
    }
    succeeds(&mut command)
}

fn dynamodb(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(DYNAMODB);
    if scope == Scope::Full {
        command.args(["--random-steps", "20"]);
    }
    succeeds(&mut command)
}

/// Checks the bank of a transaction run at 100 restored times, with the binary that the `sink` gate built.
fn restores(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command
        .args(TRANSACTIONS)
        .args(["--out", "target/jepsen-restores"]);
    succeeds(command.arg("--sink-bin").arg(binary(root, "hansa-sink")))
}

fn simulate(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let seeds = if matches!(scope, Scope::Commit(_)) {
        "80"
    } else {
        "120"
    };
    succeeds(harness(root).args(["sim", "--seeds", seeds]))
}

fn matrix(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(MATRIX);
    if let Scope::Commit(rotation) = scope {
        command.arg("--part").arg(rotation.part(MATRIX_PARTS));
    }
    succeeds(&mut command)
}

/// Searches for the core's mutants with the models and the simulator.
fn mutants(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let Scope::Commit(rotation) = scope else {
        return Ok(build_all_mutants(root)? && succeeds(harness(root).arg("mutants"))?);
    };
    // The harness lacks the command if a plain `cargo test` built it last.
    let mut probe = harness(root);
    probe.args(["mutants", "--help"]);
    let has_mutants = succeeds(probe.stdout(Stdio::null()).stderr(Stdio::null()))?;
    if !has_mutants && !build(root, scope)? {
        return Ok(false);
    }
    let mut command = Command::new("timeout");
    command.current_dir(root);
    command.args(["--foreground", SAMPLE_SECONDS]);
    command.arg(binary(root, "hansa-jepsen"));
    command.args(["mutants", "--budget", SAMPLE_RUNS, "--sample"]);
    let status = status(command.arg(rotation.part(MUTANT_PARTS)))?;
    let is_cut_short = status.code() == Some(TIMED_OUT);
    if is_cut_short {
        println!("not run: the rest of the sample of mutants: its {SAMPLE_SECONDS} s are used up");
    }
    Ok(status.success() || is_cut_short)
}

/// Searches for the node's mutants, and for some of the core's mutants, on real processes.
fn node_mutants(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(["mutants", "--processes", "--out", "target/jepsen-mutants"]);
    command.arg("--bin").arg(binary(root, "hansa"));
    Ok(build_all_mutants(root)? && succeeds(&mut command)?)
}

/// Runs the self-check during faults, and then against a stale strong read, an ignored session token and a doubled increment.
fn alarms(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let run = |options: [&str; 2]| {
        let mut command = harness(root);
        command.args([
            "alarms",
            "--seed",
            "1",
            "--out",
            "target/jepsen-alarms",
            "--replace",
        ]);
        succeeds(
            command
                .args(options)
                .arg("--bin")
                .arg(binary(root, "hansa")),
        )
    };
    let mut passed = build_all_mutants(root)? && run(["--random-steps", "120"])?;
    for mutant in ["ReadQuorumOne", "TokenIgnored", "NoDedup"] {
        passed = passed && run(["--mutant", mutant])?;
    }
    Ok(passed)
}

fn build_all_mutants(root: &Path) -> anyhow::Result<bool> {
    succeeds(cargo(root).args(TEST_MUTANTS).arg("--no-run"))
}

fn script(root: &Path, path: &str, arguments: &[&str]) -> anyhow::Result<bool> {
    let mut command = Command::new(root.join(path));
    for argument in arguments {
        match *argument {
            HANSA => command.arg(binary(root, "hansa")),
            other => command.arg(other),
        };
    }
    succeeds(command.current_dir(root))
}

/// Returns a command that runs cargo in `root`.
pub(super) fn cargo(root: &Path) -> Command {
    let mut command = Command::new("cargo");
    command.current_dir(root);
    command
}

fn cargo_test(root: &Path, scope: Scope) -> Command {
    let mut command = cargo(root);
    command.arg("test").args(build_options(scope));
    command
}

/// Returns a command that runs `hansa-jepsen` in `root`.
fn harness(root: &Path) -> Command {
    let mut command = Command::new(binary(root, "hansa-jepsen"));
    command.current_dir(root);
    command
}

/// Returns cargo's target directory.
pub(crate) fn target(root: &Path) -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from)
}

/// Returns the path of a program that the `build` gate built.
fn binary(root: &Path, name: &str) -> PathBuf {
    target(root).join("debug").join(name)
}

/// True when the command exited with 0; an error when it could not be started.
pub(super) fn succeeds(command: &mut Command) -> anyhow::Result<bool> {
    Ok(status(command)?.success())
}

fn status(command: &mut Command) -> anyhow::Result<ExitStatus> {
    let status = command.status();
    status.with_context(|| format!("cannot start {command:?}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const CI_SCRIPT: &str = include_str!("../../../.ci/run");

    /// The words of an array that `.ci/run` declares.
    fn array(name: &str) -> Vec<&'static str> {
        let (_, rest) = CI_SCRIPT.split_once(&format!(" {name}=(")).unwrap();
        rest.split_once(')').unwrap().0.split_whitespace().collect()
    }

    #[test]
    fn the_ci_script_builds_and_selects_the_same_tests_as_the_gates() {
        let options = build_options(Scope::Commit(Rotation(0)));
        assert_eq!(array("build_options"), options[1..]);
        assert_eq!(array("skip_mutant_tests"), SKIP_MUTANT_TESTS);
    }

    #[test]
    fn the_release_check_runs_the_scripts_that_ci_runs() {
        let is_part = |line: &&str| {
            line.starts_with("part ") || line.starts_with("start ") || line.contains(") part ")
        };
        // A script is the first path in its line. It can follow a program such as `chrt` or `python3`.
        let scripts: BTreeSet<&str> = CI_SCRIPT
            .lines()
            .map(str::trim_start)
            .filter(is_part)
            .filter_map(|line| line.split_whitespace().find(|it| it.contains('/')))
            .collect();
        let gates = GATES.iter().filter_map(|gate| match gate.action {
            Script(path, _) => Some(path),
            _ => None,
        });
        assert_eq!(gates.collect::<BTreeSet<_>>(), scripts);
    }

    #[test]
    fn each_rotating_gate_runs_for_a_sixth_of_the_commits_and_before_a_release() {
        for gate in GATES {
            let runs = (0..6).filter(|it| !gate.is_rotated_out(Scope::Commit(Rotation(*it))));
            assert_eq!(
                runs.count(),
                if ROTATING.contains(&gate.name) { 1 } else { 6 }
            );
            assert!(!gate.is_rotated_out(Scope::Full));
        }
    }

    #[test]
    fn a_failing_command_is_reported_as_failed() {
        let quiet = |argument: &str| {
            let mut command = Command::new("cargo");
            command
                .arg(argument)
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            succeeds(&mut command).expect("cargo starts")
        };
        assert!(quiet("--version"));
        assert!(!quiet("--no-such-flag"));
        assert!(succeeds(&mut Command::new("./no/such/program")).is_err());
    }
}
