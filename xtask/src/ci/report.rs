//! The summary at the end of a run: times, omissions, failures and the number of tests.

use std::collections::BTreeSet;
use std::time::Duration;

/// The number of lines that are repeated from the output of a failed gate. CI services often keep only the end of a run.
const EXCERPT_LINES: usize = 80;

/// The start of the line in which a gate's process reports its CPU time in milliseconds.
const CPU_LINE: &str = "xtask: CPU milliseconds: ";

/// How a gate ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Passed,
    Failed,
    /// The run's time limit ended the gate, which counts as a failure.
    OutOfTime,
}

impl Verdict {
    pub(super) fn of(passed: bool) -> Verdict {
        if passed {
            Verdict::Passed
        } else {
            Verdict::Failed
        }
    }
}

/// The result of one gate.
pub(super) struct Outcome {
    pub(super) name: &'static str,
    pub(super) verdict: Verdict,
    pub(super) wall: Duration,
    pub(super) cpu: Option<Duration>,
    /// Empty if the gate wrote directly to the terminal.
    pub(super) output: String,
}

pub(super) fn cpu_line(cpu: Duration) -> String {
    format!("{CPU_LINE}{}", cpu.as_millis())
}

pub(super) fn parse_cpu_line(output: &str) -> Option<Duration> {
    let (_, rest) = output.rsplit_once(CPU_LINE)?;
    let millis = rest.lines().next()?.parse().ok()?;
    Some(Duration::from_millis(millis))
}

/// One line for each gate, with its verdict and times.
pub(super) fn times(outcomes: &[Outcome]) -> Vec<String> {
    let line = |outcome: &Outcome| {
        let verdict = match outcome.verdict {
            Verdict::Passed => "ok",
            Verdict::Failed => "FAILED",
            Verdict::OutOfTime => "OUT OF TIME",
        };
        let cpu = outcome.cpu.map(|it| it.as_secs().to_string());
        let (name, wall) = (outcome.name, outcome.wall.as_secs());
        let cpu = cpu.as_deref().unwrap_or("?");
        format!("  {name:<14} {verdict:<11} {wall:>5} s wall {cpu:>5} s CPU")
    };
    outcomes.iter().map(line).collect()
}

/// The checks that the gates reported as not run, and the ignored tests.
pub(super) fn omissions(outcomes: &[Outcome]) -> BTreeSet<String> {
    let omission = |line: &str| {
        let line = line.trim();
        if line.starts_with("not run: ") {
            return Some(line.to_owned());
        }
        let (test, reason) = line.strip_prefix("test ")?.split_once(" ... ignored, ")?;
        Some(format!("not run: {test}: {reason}"))
    };
    let lines = outcomes.iter().flat_map(|it| it.output.lines());
    lines.filter_map(omission).collect()
}

/// For each failed gate, the output of its failed tests, or else the end of its output.
pub(super) fn failures(outcomes: &[Outcome]) -> Vec<String> {
    let mut lines = Vec::new();
    for outcome in outcomes.iter().filter(|it| it.verdict != Verdict::Passed) {
        lines.push(format!("xtask: gate {} failed:", outcome.name));
        let all: Vec<&str> = outcome.output.lines().collect();
        let mut is_inside = false;
        let of_tests = all.iter().filter(|line| {
            is_inside = **line == "failures:" || is_inside && !line.starts_with("test result: ");
            is_inside
        });
        let of_tests: Vec<&str> = of_tests.copied().collect();
        let excerpt = if of_tests.is_empty() { all } else { of_tests };
        let end = &excerpt[excerpt.len().saturating_sub(EXCERPT_LINES)..];
        lines.extend(end.iter().map(ToString::to_string));
    }
    lines
}

/// The numbers of passed and failed Rust tests. A gate that failed without a failed test counts as one failure.
pub(super) fn totals(outcomes: &[Outcome]) -> (u64, u64) {
    let (mut passed, mut failed) = (0, 0);
    for outcome in outcomes {
        passed += count(&outcome.output, " passed;");
        let least = u64::from(outcome.verdict != Verdict::Passed);
        failed += count(&outcome.output, " failed;").max(least);
    }
    (passed, failed)
}

/// Adds up the numbers before `word` in the result lines of all test executables.
fn count(output: &str, word: &str) -> u64 {
    let number = |line: &str| {
        let (before, _) = line.strip_prefix("test result: ")?.split_once(word)?;
        before.rsplit(' ').next()?.parse::<u64>().ok()
    };
    output.lines().filter_map(number).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TESTS: &str = "\
test slow ... ignored, a measurement
  not run: FUSE is missing
test result: ok. 12 passed; 0 failed; 1 ignored
failures:
it panicked
test result: FAILED. 3 passed; 2 failed; 0 ignored
error: test failed
";

    fn outcome(name: &'static str, verdict: Verdict, output: &str) -> Outcome {
        Outcome {
            name,
            verdict,
            wall: Duration::from_secs(12),
            cpu: parse_cpu_line(output),
            output: output.to_owned(),
        }
    }

    #[test]
    fn the_summary_has_the_wall_time_and_the_cpu_time() {
        let output = format!("a\n{}\n", cpu_line(Duration::from_secs(20)));
        assert_eq!(
            times(&[outcome("sim", Verdict::Failed, &output)]),
            ["  sim            FAILED         12 s wall    20 s CPU"]
        );
    }

    #[test]
    fn failed_tests_failed_gates_and_gates_without_time_all_count() {
        let outcomes = [
            outcome("test", Verdict::Failed, TESTS),
            outcome("fmt", Verdict::Passed, "fine"),
            outcome("sim", Verdict::OutOfTime, "seed 7"),
        ];
        assert_eq!(totals(&outcomes), (15, 3));
        assert_eq!(
            failures(&outcomes).join("|"),
            "xtask: gate test failed:|failures:|it panicked|xtask: gate sim failed:|seed 7"
        );
        assert_eq!(
            Vec::from_iter(omissions(&outcomes)),
            ["not run: FUSE is missing", "not run: slow: a measurement"]
        );
    }
}
