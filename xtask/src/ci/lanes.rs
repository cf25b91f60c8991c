//! Runs gates concurrently. A *lane* is a sequence of gates that run one at a time.
//!
//! Each gate runs in a child process of this program, which gives it its own output file, CPU time, priority and time limit.

use std::fs::{self, File};
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::Context;

use super::gates::{Gate, Lane};
use super::report::{self, Outcome, Verdict};
use super::rotation::{self, Rotation};
use crate::test_build;

/// The exit code of `timeout` when the time limit is reached.
const TIMED_OUT: i32 = 124;

/// Runs the gates, and prints the output of each when it ends. A gate that has not ended at the deadline fails.
pub(super) fn run(
    root: &Path,
    gates: &[&'static Gate],
    rotation: Rotation,
    deadline: Option<Instant>,
) -> anyhow::Result<Vec<Outcome>> {
    let program = env::current_exe().context("cannot find the path of xtask")?;
    let logs = test_build::target(root).join("ci");
    fs::create_dir_all(&logs)?;
    let began = Instant::now();
    Ok(schedule(gates, |gate| {
        let log = logs.join(format!("{}.log", gate.name));
        let at = began.elapsed().as_secs();
        println!("xtask: {} starts at {at} s", gate.name);
        let left = deadline.map(|it| it.saturating_duration_since(Instant::now()));
        let mut command = wrapped(&program, gate.lane, left);
        command.args(["gate", gate.name]);
        command.env(rotation::VARIABLE, rotation.0.to_string());
        let outcome = run_logged(gate.name, &mut command, &log);
        println!("xtask: output of {}:\n{}", gate.name, outcome.output);
        outcome
    }))
}

/// Calls `run` for each gate once the gates that it waits for have ended. Returns the outcomes in the order of the gates.
fn schedule(
    gates: &[&'static Gate],
    run: impl Fn(&'static Gate) -> Outcome + Sync,
) -> Vec<Outcome> {
    let results: Vec<OnceLock<Outcome>> = gates.iter().map(|_| OnceLock::new()).collect();
    thread::scope(|scope| {
        for (index, gate) in gates.iter().enumerate() {
            let (results, run) = (&results, &run);
            scope.spawn(move || {
                // A gate waits only for earlier gates, so there is no deadlock.
                for (earlier, result) in gates[..index].iter().zip(results) {
                    if gate.waits_for(earlier) {
                        result.wait();
                    }
                }
                results[index].get_or_init(|| fail_on_panic(gate.name, || run(gate)));
            });
        }
    });
    let results = results.into_iter();
    results.filter_map(OnceLock::into_inner).collect()
}

/// Turns a panic into a failure of the gate. Without an outcome, the gates that wait for it would never start.
fn fail_on_panic(name: &'static str, run: impl FnOnce() -> Outcome) -> Outcome {
    let began = Instant::now();
    panic::catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|payload| {
        let formatted = payload.downcast_ref::<String>().map(String::as_str);
        let message = formatted.or(payload.downcast_ref::<&str>().copied());
        Outcome {
            name,
            verdict: Verdict::Failed,
            wall: began.elapsed(),
            cpu: None,
            output: format!("xtask panicked: {}", message.unwrap_or("no message")),
        }
    })
}

/// Returns a command that runs `program` with the lane's priority, and ends it and its children after `left`.
fn wrapped(program: &Path, lane: Lane, left: Option<Duration>) -> Command {
    let mut command = Command::new("env");
    if let Some(left) = left {
        // For `timeout`, zero means no limit.
        let seconds = left.as_secs_f64().max(0.001);
        command.args(["timeout", "--kill-after=30", &format!("{seconds:.3}")]);
    }
    if matches!(lane, Lane::Idle | Lane::IdleBuilds) {
        command.args(["chrt", "--idle", "0"]);
    }
    command.arg(program);
    command
}

/// Runs a command with its output in the file `log`.
fn run_logged(name: &'static str, command: &mut Command, log: &Path) -> Outcome {
    let began = Instant::now();
    let mut attempt = || -> std::io::Result<_> {
        let file = File::create(log)?;
        command.stdin(Stdio::null()).stderr(file.try_clone()?);
        Ok((command.stdout(file).status()?, fs::read(log)?))
    };
    let (verdict, output) = match attempt() {
        Ok((status, output)) => {
            let verdict = match status.code() {
                Some(TIMED_OUT) => Verdict::OutOfTime,
                _ => Verdict::of(status.success()),
            };
            (verdict, String::from_utf8_lossy(&output).into_owned())
        }
        Err(error) => (Verdict::Failed, format!("cannot run the gate: {error}")),
    };
    Outcome {
        name,
        verdict,
        wall: began.elapsed(),
        cpu: report::parse_cpu_line(&output),
        output,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Barrier, Mutex, mpsc};

    use super::super::gates::GATES;
    use super::*;

    fn passed(gate: &Gate) -> Outcome {
        Outcome {
            name: gate.name,
            verdict: Verdict::Passed,
            wall: Duration::ZERO,
            cpu: None,
            output: String::new(),
        }
    }

    #[test]
    fn lanes_run_concurrently_after_the_build_and_a_gate_waits_for_what_it_needs() {
        let names = ["build", "test", "sink-build", "clippy", "sink"];
        let gates: Vec<&Gate> = GATES.iter().filter(|it| names.contains(&it.name)).collect();
        let (events, both_lanes) = (Mutex::new(Vec::new()), Barrier::new(2));
        let results = schedule(&gates, |gate| {
            events.lock().unwrap().push(format!("start {}", gate.name));
            if ["test", "sink-build"].contains(&gate.name) {
                both_lanes.wait();
            }
            events.lock().unwrap().push(format!("end {}", gate.name));
            passed(gate)
        });
        let reported = results.iter().map(|it| it.name);
        assert!(reported.eq(gates.iter().map(|it| it.name)));
        let events = events.into_inner().unwrap();
        let at = |event: String| events.iter().position(|it| *it == event).unwrap();
        for (first, second) in [
            ("build", "test"),
            ("build", "sink-build"),
            ("sink-build", "clippy"),
            ("sink-build", "sink"),
        ] {
            let is_ordered = at(format!("end {first}")) < at(format!("start {second}"));
            assert!(is_ordered, "{events:?}");
        }
    }

    #[test]
    fn a_panic_fails_its_gate_and_the_waiting_gates_still_run() {
        let (sender, receiver) = mpsc::channel();
        // With a thread of its own, a schedule that hangs fails the test instead of blocking it.
        thread::spawn(move || {
            let names = ["build", "test"];
            let gates: Vec<&Gate> = GATES.iter().filter(|it| names.contains(&it.name)).collect();
            let outcomes = schedule(&gates, |gate| {
                assert!(gate.name != "build", "cannot run {}", gate.name);
                passed(gate)
            });
            sender.send(outcomes).unwrap();
        });
        let outcomes = receiver.recv_timeout(Duration::from_secs(60)).unwrap();
        let verdicts: Vec<Verdict> = outcomes.iter().map(|it| it.verdict).collect();
        assert_eq!(verdicts, [Verdict::Failed, Verdict::Passed]);
        assert_eq!(outcomes[0].output, "xtask panicked: cannot run build");
    }

    #[test]
    fn a_gate_fails_if_its_command_fails_or_its_time_is_used_up() {
        let folder = tempfile::tempdir().unwrap();
        let outcome = |script: &str, left: Option<Duration>| {
            let mut command = wrapped(Path::new("sh"), Lane::Tests, left);
            run_logged("a", command.args(["-c", script]), &folder.path().join("a"))
        };
        let passed = outcome("echo out; echo error >&2", Some(Duration::from_secs(600)));
        assert_eq!(passed.verdict, Verdict::Passed);
        assert_eq!(passed.output, "out\nerror\n");
        assert_eq!(outcome("exit 1", None).verdict, Verdict::Failed);
        let late = outcome("sleep 600", Some(Duration::ZERO));
        assert_eq!(late.verdict, Verdict::OutOfTime);
    }
}
