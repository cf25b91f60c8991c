//! The gates, their order and their commands.
//!
//! To add a gate, add a [`Gate`] to [`GATES`]. A gate may write only to the target directory and to temporary directories.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use anyhow::{Context, ensure};

use super::rotation::Rotation;
use super::{debian_package, earlier_release, new_seeds};
use crate::test_build::{self, CORE_MUTANTS, binary, target};
use crate::{documented, tidy};
use GateAction::{Call, Cargo, Harness, Script};
use Lane::{Build, Idle, IdleBuilds, Programs, Release, Tests};

/// Where `cargo xtask ci` runs a gate. The gates of one lane run in sequence, and the lanes run concurrently.
///
/// Tests and real processes wait for much of their time, but need the CPU promptly when they wake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// Builds the programs that the other gates run. All other lanes wait for it.
    Build,
    /// The Rust tests, which run on all cores.
    Tests,
    /// The harness on real processes, and the scripts. Each needs about one core. More lanes would starve timing-sensitive tests.
    Programs,
    /// Does not depend on timing, so it uses the remaining CPU time, at the lowest priority.
    Idle,
    /// Like [`Idle`], for the gates that compile. Cargo runs one build at a time, so other gates in this lane would leave a core unused.
    IdleBuilds,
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
    pub(super) lane: Lane,
    /// An earlier gate in another lane that must end first.
    needs: Option<&'static str>,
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

const fn gate(name: &'static str, lane: Lane, action: GateAction) -> Gate {
    Gate {
        name,
        lane,
        needs: None,
        action,
    }
}

/// All gates, in order.
///
/// The builds after `sink-build` often use only one core, so some gates wait for that time. The release check ends
/// with the gates that replace the binaries.
pub(super) const GATES: &[Gate] = &[
    gate("build", Build, Call(build)),
    gate("test", Tests, Call(test)),
    gate("end-to-end", Tests, Call(slow_tests)),
    gate("fmt", Idle, Cargo(FMT)),
    gate("tidy", Idle, Call(check_rules)),
    gate("sink-build", IdleBuilds, Script("sink/ci", &["--build"])),
    gate("lint", Idle, Script(".ci/lint/run", &[])).after("sink-build"),
    gate("sim", Idle, Call(simulate)),
    gate("model", Idle, Call(model)),
    gate("clippy", IdleBuilds, Call(clippy)),
    gate("check", IdleBuilds, Cargo(CHECK)),
    gate("doc", IdleBuilds, Call(doc)),
    gate("protobuf", IdleBuilds, Cargo(PROTOBUF)),
    gate("run", Programs, Harness(RUN)),
    gate("features", Programs, Harness(FEATURES)),
    gate("sdk", Programs, Harness(SDK)),
    gate("sites", Programs, Call(sites)),
    gate("transactions", Programs, Call(transactions)),
    gate("indexes", Programs, Call(indexes)),
    gate("dynamodb", Programs, Call(dynamodb)),
    gate("bad-day", Programs, Call(bad_day)),
    gate("memory", Programs, Call(memory)),
    gate("matrix", Programs, Call(matrix)),
    gate("boto3", Programs, Call(boto3)),
    gate("python", Programs, Call(python)),
    gate("client", Programs, Call(client)),
    gate(
        "deploy",
        Programs,
        Script("deploy/test-manifests.sh", BINARY),
    ),
    gate("typescript", Programs, Call(typescript)).after("sink-build"),
    gate("sink", Tests, Call(sink)).after("sink-build"),
    gate("new-seeds", Release, Call(search_new_seeds)),
    gate("documented", Release, Call(documented_commands)),
    gate("damage-sweep", Release, Call(damage_sweep)),
    gate("restores", Release, Call(restores)),
    gate("recovery", Release, Call(recovery)),
    gate("upgrade", Release, Call(upgrade)),
    gate("compose", Release, Call(compose)),
    gate("kubernetes", Release, Call(kubernetes)),
    gate("systemd", Release, Call(systemd)),
    gate("units", Release, Script("deploy/test-units.sh", REQUIRED)),
    gate("journey", Release, Call(journey)),
    gate("packages", Programs, Call(packages)).after("sink-build"),
    gate("sink-small", Release, Cargo(SINK_WITHOUT_DELTA)),
    gate("test-mutants", Release, Cargo(TEST_MUTANTS)),
    gate("mutants", Release, Call(search_mutants)),
    gate("node-mutants", Release, Call(node_mutants)),
    gate("alarms", Release, Call(alarms)),
];

/// The checks that only the release check runs. The harness reports its own omissions.
pub(super) const RELEASE_ONLY: &[&str] = &[
    "the tests in a build without mutants",
    "the slow tests with boto3",
    "the longest tests at their full size",
    "the mutant tests of the canaries, the harness and the node",
    "the search for mutants with the models, the simulator and real processes",
    "the benchmark tests, and the checkers on very long histories",
    "the commands on the pages about the harness and the benchmarks",
    "500 new seeds of each focus of the simulator, and the other schedules of the models",
    "the site run with 20 sites",
    "the transaction run with random steps and restored times",
    "the index run with random steps",
    "the other cells of the bad-day test",
    "the recovery test",
    "the rolling upgrade from the previous release",
    "the deployments with Compose, Kubernetes and systemd",
    "the journey of one application, from its first test to production and back",
    "the other calls of the memory test, and its floods at full size",
    "the self-check during faults and against mutants",
    "the damage sweep beyond its fixed sample",
    "rustdoc for crates other than the SDK and the core",
];

/// Stands for the path of `hansa` in the arguments of a script.
const HANSA: &str = "HANSA";
const BINARY: &[&str] = &["--binary", HANSA];
/// Also makes the script fail if it cannot run.
const REQUIRED: &[&str] = &["--binary", HANSA, "--require"];

/// Also compiles the node's mutants, and lets `hansa` enable a mutant.
const ALL_MUTANTS: &str = "--features=hansa-test-build/mutants,hansa/mutants";

/// Includes the targets that need libraries of their own. All gates that only check code use it, so that they share the checked libraries.
const TOOLS: &str = "--features=hansa-tools/benchmark,hansa-tools/protobuf";

/// Skips the mutant tests of the canaries and the harness, which take minutes.
const SKIP_MUTANT_TESTS: &[&str] = &[
    "--skip=canaries::canaries_notice_that_a_rule_is_broken",
    "--skip=model::every_mutant_is_detected",
    "--skip=sim::mutants::",
    "--skip=run::mutants::",
    "--skip=planned::broken::",
];

/// The longest tests of `cargo test`, which mostly search many seeds or kill processes. A commit runs one of these groups.
const LONG_TESTS: [&[&str]; 3] = [
    &[
        "writes_get_no_errors_while_a_unique_index_is_created_and_dropped",
        "running_a_script_twice_gives_the_same_output",
        "sled_on_disk::twenty_power_cuts_lose_and_tear_nothing",
        "reference_runs_are_clean_and_compare_every_type_and_listing",
        "a_new_region_with_three_replicas_receives_the_data_over_the_wan_only_once",
        "streams::simulation::every_mutant_violates_an_invariant",
    ],
    &[
        "clients_send_every_accepted_combination",
        "a_running_cluster_switches_to_tls_and_back_without_a_failed_call",
        "disks_stay_small_while_a_region_is_away_for_a_long_time",
        "sled_on_disk::twenty_kills_cause_no_lost_or_torn_batch",
        "progress_has_no_expected_failure_that_is_fixed",
        "a_node_that_answers_with_heartbeats_all_the_time_is_vouched_for",
        "differences_focus_reaches_every_cap_of_repair",
        "rebalancing_skips_unreachable_nodes_which_catch_up_later",
    ],
    &[
        "catalog::lease::simulation::",
        "caps_focus_reaches_every_cap_of_the_load",
        "no_region_starves_on_a_contended_key",
        "sim_crashes_nodes_in_the_middle_of_background_work",
        "no_strong_write_fails_or_takes_much_longer_while_regions_of_three_replicas_scale",
        "sled_on_disk::damaged_files_never_give_wrong_bytes",
        "evicted_regions_rejoin_from_scratch",
    ],
];

/// Gives the longest tests their full size. The name must not start with `HANSA_`, because `hansa` rejects such unknown variables.
const FULL_SIZE: &str = "FULL_SIZE_TESTS";

/// Selects the slow tests, which `cargo test` and `--all-targets` leave out.
const END_TO_END: &[&str] = &["--test", "end_to_end"];

/// With `--show-output`, a test that passes can report what the machine did not permit.
const RUN_ALL: &[&str] = &["--no-fail-fast", "--", "--show-output"];

/// Skips the slow tests of the benchmarks and the checkers.
const SKIP_HARNESS_TESTS: &[&str] = &["--skip=bench::", "--skip=scale::"];

const TEST_MUTANTS: &[&str] = &["test", ALL_MUTANTS, "--workspace", "--locked"];

/// Type-checks the tests without mutants, as a plain `cargo test` builds them. Only these crates have mutants in the test build. The
/// last two packages select the same features as in the other gates.
const CHECK: &[&str] = &[
    "check",
    "--all-targets",
    "--locked",
    TOOLS,
    "--package=hansa-consistency",
    "--package=hansa-jepsen*",
    "--package=hansa-test-build",
    "--package=hansa-tools",
];
/// Compares the generated gRPC code with the `.proto` files.
const PROTOBUF: &[&str] = &[
    "test",
    "--workspace",
    "--test",
    "protobuf",
    "--features=hansa-tools/protobuf",
    "--locked",
];
const SINK_WITHOUT_DELTA: &[&str] = &[
    "clippy",
    "--manifest-path=sink/Cargo.toml",
    "--target-dir=target",
    "--no-default-features",
    "--all-targets",
    "--locked",
    "--",
    "-Dwarnings",
];
const FMT: &[&str] = &["fmt", "--all", "--", "--check"];

const BUILD_SIMULATOR: &[&str] = &[
    "build",
    "--profile=search",
    "--package=hansa-jepsen-sim",
    "--features=mutants",
    "--locked",
];

const MATRIX: &[&str] = &["matrix", "--seed", "1", "--load-seconds", "5"];

/// A commit runs one of these groups of gates. The most expensive group bounds the time of CI, so only the cheap runs have company.
const TURNS: [&[&str]; 7] = [
    &["features"],
    &["sdk", "run", "bad-day", "doc"],
    &["sites"],
    &["transactions", "bad-day"],
    &["indexes", "run"],
    &["dynamodb"],
    &["check", "run", "doc"],
];
/// A commit probes one of these groups of features under one of these conditions. The counts have no common factor.
const BAD_DAY_CONDITIONS: [&str; 3] = ["node-down", "region-down", "region-cut"];
const BAD_DAY_FEATURES: [&str; 4] = [
    "session,eventual-read,ack-regions,regional,site",
    "strong,transaction,unique-write,lock",
    "stream,stable-stream,consumer,bounded,index-query",
    "table-stream,table-read,strong-in-session",
];
/// A commit runs the memory test for one of these groups of calls, which need little stored data.
const MEMORY_CALLS: [&str; 5] = [
    "neighbor:frozen,neighbor:isolated",
    "grpc:Kv.Get,grpc:Kv.Put",
    "grpc:Kv.Atomic,grpc:Kv.Scan",
    "http:kv/update,http:admin/conflicts",
    "dynamodb:DeleteItem,dynamodb:TagResource",
];
/// A commit runs one of this many parts of the slow tests. No executable may have fewer tests.
const END_TO_END_PARTS: u32 = 8;
/// A commit runs one of this many parts of the sink's integration tests.
const SINK_PARTS: u32 = 12;
/// A commit runs one of this many parts of the Python SDK's test files.
const PYTHON_PARTS: u32 = 3;
/// A commit runs one of this many parts of the simulator's seeds that have ever failed.
const FAILED_SEEDS_PARTS: u32 = 4;
/// A commit runs one of this many parts of the matrix.
const MATRIX_PARTS: u32 = 32;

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

impl Gate {
    const fn after(self, name: &'static str) -> Gate {
        Gate {
            needs: Some(name),
            ..self
        }
    }

    /// Whether this gate may start only after an earlier gate has ended.
    pub(super) fn waits_for(&self, earlier: &Gate) -> bool {
        [Build, self.lane].contains(&earlier.lane) || self.needs == Some(earlier.name)
    }

    /// Whether the samples of this scope leave out the gate.
    pub(super) fn is_rotated_out(&self, scope: Scope) -> bool {
        let takes_turns = TURNS.iter().any(|it| it.contains(&self.name));
        takes_turns && matches!(scope, Scope::Commit(it) if !it.pick(&TURNS).contains(&self.name))
    }

    /// Runs the gate with its output passed through. Returns true if it passed.
    pub(super) fn run(&self, root: &Path, scope: Scope) -> anyhow::Result<bool> {
        let scope = match scope {
            Scope::Commit(rotation) => Scope::Commit(rotation.for_gate(self.name)),
            Scope::Full => Scope::Full,
        };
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
        Scope::Commit(_) => &["--workspace", "--locked", CORE_MUTANTS],
        Scope::Full => &["--workspace", "--locked"],
    }
}

/// Builds the tests, the harness and the product that it starts.
fn build(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let build = |targets: &[&str]| succeeds(cargo_test(root, scope).arg("--no-run").args(targets));
    Ok(build(&[])? && build(END_TO_END)?)
}

fn test(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = cargo_test(root, scope);
    command.args(RUN_ALL).args(SKIP_MUTANT_TESTS);
    let Scope::Commit(rotation) = scope else {
        return succeeds(command.env(FULL_SIZE, "1"));
    };
    let chosen = rotation.pick(&LONG_TESTS);
    let others = LONG_TESTS.iter().filter(|it| **it != chosen);
    println!("not run: two thirds of the longest tests: `cargo xtest --workspace` runs them");
    succeeds(command.args(others.copied().flatten().map(|it| format!("--skip={it}"))))
}

fn slow_tests(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = cargo_test(root, scope);
    command.args(END_TO_END);
    let Scope::Commit(rotation) = scope else {
        return succeeds(command.args(RUN_ALL));
    };
    let part = rotation.part(END_TO_END_PARTS);
    println!(
        "not run: the slow tests outside part {part}: `cargo xtest --workspace --test end_to_end` runs them"
    );
    let runner = format!("target.'cfg(unix)'.runner='.ci/test-part end_to_end {part}'");
    command.args(["--config", &runner]);
    succeeds(command.args(RUN_ALL).args(SKIP_HARNESS_TESTS))
}

/// Runs every case of the sweep. Other tests must not see the variable, because `hansa` would reject it.
fn damage_sweep(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = cargo_test(root, scope);
    command.env("HANSA_SWEEP", "all");
    succeeds(command.args(END_TO_END).arg("damage_sweep::"))
}

fn doc(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = cargo(root);
    command.env("RUSTDOCFLAGS", "-D warnings");
    command.args(["doc", "--no-deps", "--locked"]);
    let packages = [
        "hansa-client",
        "hansa-consistency",
        "hansa-tools",
        test_build::PACKAGE,
    ];
    match scope {
        Scope::Commit(_) => command.args(packages.map(|it| format!("--package={it}"))),
        Scope::Full => command.arg("--workspace"),
    };
    succeeds(command.arg(TOOLS))
}

/// Runs clippy with warnings as errors. With mutants enabled, it sees all code except the few stubs that replace them.
fn clippy(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let run = |targets: &[&str]| {
        let mut command = cargo(root);
        command.args(["clippy", "--workspace", "--locked", ALL_MUTANTS, TOOLS]);
        succeeds(command.args(targets).args(["--", "-Dwarnings"]))
    };
    Ok(run(&["--all-targets"])? & run(END_TO_END)?)
}

/// Installs and uses the packages. The release check also compiles the packaged crates.
fn packages(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let builds = if scope == Scope::Full {
        "--all"
    } else {
        "--skip-builds"
    };
    script(
        root,
        "deploy/test-packages.sh",
        &["--binary", HANSA, builds],
    )
}

fn check_rules(root: &Path, _: Scope) -> anyhow::Result<bool> {
    tidy::run(root)
}

fn documented_commands(root: &Path, _: Scope) -> anyhow::Result<bool> {
    documented::run(root, &target(root))
}

/// Runs the acceptance test of edge sites. The release check runs it in full, without and with rebalancing.
fn sites(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let run = |options: &[&str]| run_on_nodes(root, scope, harness(root).args(SITES).args(options));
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
    run_on_nodes(root, scope, &mut command)
}

fn indexes(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(INDEXES);
    if scope == Scope::Full {
        command.args(["--random-steps", "20"]);
    }
    run_on_nodes(root, scope, &mut command)
}

fn dynamodb(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(DYNAMODB);
    if scope == Scope::Full {
        command.args(["--random-steps", "20"]);
    }
    run_on_nodes(root, scope, &mut command)
}

/// Runs the bad-day test, or a sample of it. The harness forwards all traffic between up to nine nodes, so the whole test needs an
/// optimized harness.
fn bad_day(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let arguments = ["bad-day", "--out", "target/jepsen-bad-day", "--replace"];
    let Scope::Commit(rotation) = scope else {
        let sink = binary(root, "hansa-sink");
        let sink_option = [OsStr::new("--sink-bin"), sink.as_os_str()];
        let arguments = arguments.map(OsStr::new).into_iter().chain(sink_option);
        return run_optimized(root, arguments);
    };
    let mut command = harness(root);
    command.args(arguments).args([
        "--replicas",
        "1",
        "--conditions",
        rotation.pick(&BAD_DAY_CONDITIONS),
    ]);
    succeeds(command.args(["--features", rotation.pick(&BAD_DAY_FEATURES)]))
}

/// Runs a sample of the memory test. The whole test sends many gigabytes, so it needs an optimized node and an optimized harness.
fn memory(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let arguments = ["memory", "--out", "target/jepsen-memory", "--replace"];
    if let Scope::Commit(rotation) = scope {
        let sample = [
            "--flood-kib",
            "256",
            "--calls",
            rotation.pick(&MEMORY_CALLS),
        ];
        return succeeds(harness(root).args(arguments).args(sample));
    }
    run_optimized(root, arguments)
}

/// Runs all paths of the recovery test, with the binary that the `sink` gate built.
fn recovery(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(["recovery", "--out", "target/jepsen-recovery", "--replace"]);
    command.arg("--sink-bin").arg(binary(root, "hansa-sink"));
    run_on_nodes(root, scope, &mut command)
}

/// Upgrades the bad-day cluster from the previous release, with the binary that the `sink` gate built.
fn upgrade(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(["bad-day", "--out", "target/jepsen-upgrade", "--replace"]);
    command
        .arg("--upgrade-from")
        .arg(earlier_release::build(root)?);
    command.arg("--sink-bin").arg(binary(root, "hansa-sink"));
    run_on_nodes(root, scope, &mut command)
}

fn compose(root: &Path, _: Scope) -> anyhow::Result<bool> {
    succeeds(&mut acceptance(root, "compose")?)
}

fn kubernetes(root: &Path, _: Scope) -> anyhow::Result<bool> {
    succeeds(&mut acceptance(root, "kubernetes")?)
}

fn systemd(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let mut command = acceptance(root, "systemd")?;
    let sink = binary(root, "hansa-sink");
    let current = debian_package::build(root, &target(root), Some(&sink))?;
    let sources = earlier_release::sources(root);
    let earlier = debian_package::build(&sources, &sources.join("target"), None)?;
    command.arg("--package").arg(current);
    succeeds(command.arg("--earlier-package").arg(earlier))
}

fn journey(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let command = Command::new(root.join("deploy/acceptance/journey/run"));
    succeeds(&mut with_acceptance_options(root, command)?)
}

/// Builds the optimized nodes of both releases, and returns the command that runs `deploy/acceptance` on a platform.
fn acceptance(root: &Path, platform: &str) -> anyhow::Result<Command> {
    let mut python = Command::new("python3");
    python.args(["-B", "-m", "deploy.acceptance", platform]);
    let mut command = with_acceptance_options(root, python)?;
    let earlier = earlier_release::build(root)?;
    let files = earlier_release::sources(root).join("deploy");
    command.arg("--earlier-binary").arg(earlier);
    command.arg("--earlier-files").arg(files);
    Ok(command)
}

/// Builds the optimized node, and adds the options of all gates in `deploy/acceptance`. They need the binary that the `sink` gate built.
fn with_acceptance_options(root: &Path, mut command: Command) -> anyhow::Result<Command> {
    ensure!(build_optimized(root, "hansa")?, "cannot build hansa");
    // A gate that cannot run fails, because its message would be lost in the long output of the release check.
    command.current_dir(root).arg("--require");
    let hansa = target(root).join("release/hansa");
    command.arg("--binary").arg(hansa);
    command.arg("--sink-binary").arg(binary(root, "hansa-sink"));
    Ok(command)
}

/// Checks the bank of a transaction run at 100 restored times, with the binary that the `sink` gate built.
fn restores(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command
        .args(TRANSACTIONS)
        .args(["--out", "target/jepsen-restores"]);
    command.arg("--sink-bin").arg(binary(root, "hansa-sink"));
    run_on_nodes(root, scope, &mut command)
}

/// Runs a harness command that starts nodes. The release check gives it optimized nodes, which users run, and which need less
/// CPU time. CI's samples use the test build, which has assertions enabled.
fn run_on_nodes(root: &Path, scope: Scope, command: &mut Command) -> anyhow::Result<bool> {
    if scope != Scope::Full {
        return succeeds(command);
    }
    command.arg("--bin").arg(target(root).join("release/hansa"));
    Ok(build_optimized(root, "hansa")? && succeeds(command)?)
}

/// Builds the optimized node and harness, and runs that harness in `root`. The harness starts the node binary from its own directory.
fn run_optimized(
    root: &Path,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> anyhow::Result<bool> {
    let mut command = Command::new(target(root).join("release/hansa-jepsen"));
    command.current_dir(root).args(arguments);
    Ok(build_optimized(root, "hansa")?
        && build_optimized(root, "hansa-jepsen")?
        && succeeds(&mut command)?)
}

fn simulate(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    // `sim` also requires its runs to reach rare cases, for most of which a sample is too small.
    let (seeds, failed): (&[&str], _) = match scope {
        Scope::Commit(rotation) => (
            &["search", "--seed", "1", "--seeds", "4"],
            rotation.part(FAILED_SEEDS_PARTS),
        ),
        Scope::Full => (&["sim", "--seeds", "120"], "1/1".to_owned()),
    };
    // A few seeds never combine rebalancing with readers. This seed is short, and its feeds pass a late writer and then wait for it again.
    let moving = ["sim", "--shape", "moving", "--readers", "--seed", "1007"];
    // Twelve seeds of these focuses must reach their rare cases. The seeds are fixed, so only a change of behavior can change the counts.
    let strong = |focus| ["sim", "--focus", focus, "--seed", "5", "--seeds", "12"];
    Ok(succeeds(harness(root).args(seeds))?
        && succeeds(harness(root).args(strong("queues")))?
        && succeeds(harness(root).args(strong("ties")))?
        && succeeds(harness(root).args(moving))?
        && succeeds(harness(root).args(["search", "--failed", "--part", &failed]))?)
}

fn search_new_seeds(root: &Path, _: Scope) -> anyhow::Result<bool> {
    new_seeds::search(root, &build_simulator(root)?)
}

fn search_mutants(root: &Path, _: Scope) -> anyhow::Result<bool> {
    let mut command = Command::new(build_simulator(root)?);
    succeeds(command.arg("mutants").current_dir(root))
}

/// Builds `hansa-sim` with mutants, in the profile `search`, and returns its path. The build takes less time than it saves in a long run.
fn build_simulator(root: &Path) -> anyhow::Result<PathBuf> {
    let is_built = succeeds(cargo(root).args(BUILD_SIMULATOR))?;
    ensure!(is_built, "cannot build hansa-sim");
    Ok(target(root).join("search/hansa-sim"))
}

fn model(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let schedules = if scope == Scope::Full {
        "100000"
    } else {
        "5000"
    };
    succeeds(harness(root).args(["model", "--schedules", schedules]))
}

fn sink(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    match scope {
        Scope::Commit(rotation) => script(root, "sink/ci", &["--part", &rotation.part(SINK_PARTS)]),
        Scope::Full => script(root, "sink/ci", &[]),
    }
}

fn boto3(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let arguments = match scope {
        Scope::Commit(_) => &["--binary", HANSA, "--skip", "slow"],
        Scope::Full => BINARY,
    };
    script(root, "node/dynamodb/ci", arguments)
}

fn python(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    sampled_script(root, scope, "client/python/ci", "--part", |it| {
        it.part(PYTHON_PARTS)
    })
}

fn typescript(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    sampled_script(root, scope, "client/typescript/ci", "--skip", |it| {
        it.pick(&["tests", "examples"]).to_owned()
    })
}

fn client(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    sampled_script(root, scope, "deploy/test-client.sh", "--skip", |it| {
        it.pick(&["browser", "security"]).to_owned()
    })
}

fn matrix(root: &Path, scope: Scope) -> anyhow::Result<bool> {
    let mut command = harness(root);
    command.args(MATRIX);
    if let Scope::Commit(rotation) = scope {
        command.arg("--part").arg(rotation.part(MATRIX_PARTS));
    }
    succeeds(&mut command)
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

fn build_optimized(root: &Path, package: &str) -> anyhow::Result<bool> {
    succeeds(cargo(root).args(["build", "--release", "--locked", "--package", package]))
}

fn build_all_mutants(root: &Path) -> anyhow::Result<bool> {
    succeeds(cargo(root).args(TEST_MUTANTS).arg("--no-run"))
}

/// Runs a script with the `hansa` binary. For a commit, `option` and the result of `value` select the script's sample.
fn sampled_script(
    root: &Path,
    scope: Scope,
    path: &str,
    option: &str,
    value: fn(Rotation) -> String,
) -> anyhow::Result<bool> {
    match scope {
        Scope::Commit(it) => script(root, path, &["--binary", HANSA, option, &value(it)]),
        Scope::Full => script(root, path, BINARY),
    }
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
    use std::process::Stdio;

    use super::*;

    #[test]
    fn a_gate_needs_only_an_earlier_gate() {
        for (index, gate) in GATES.iter().enumerate() {
            let is_earlier = |name| GATES[..index].iter().any(|it| it.name == name);
            assert!(gate.needs.is_none_or(is_earlier), "{}", gate.name);
        }
    }

    #[test]
    fn only_the_gates_that_take_turns_are_left_out_and_never_before_a_release() {
        for gate in GATES {
            let runs = (0..7).filter(|it| !gate.is_rotated_out(Scope::Commit(Rotation(*it))));
            let expected = match gate.name {
                "features" | "sdk" | "sites" | "transactions" | "indexes" | "dynamodb"
                | "check" => 1,
                "bad-day" | "doc" => 2,
                "run" => 3,
                _ => 7,
            };
            assert_eq!(runs.count(), expected, "{}", gate.name);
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
