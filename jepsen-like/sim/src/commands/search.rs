//! `search`: simulates unused seeds of every focus and shape, or the seeds that have ever failed.

mod progress;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{self, Command};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::{Parser, ValueEnum as _};
use hansa_jepsen_check::parallel;
use hansa_jepsen_check::random::Random;

use super::{Seeds, Series, WITH_READERS, WITH_THIN_LINKS, print_violations, run_without_mutant};
use crate::part::Part;
use crate::sim::focus::Focus;
use crate::sim::profile::Shape;
use crate::sim::quiet_panics;
use progress::Progress;

const FAILED_SEEDS: &str = include_str!("../../failed-seeds.txt");

/// The time between two lines of progress.
const PROGRESS_EVERY: Duration = Duration::from_secs(60);

/// The options of one run.
#[derive(Parser, Clone, Copy, PartialEq, Eq, Debug)]
#[command(no_binary_name = true)]
struct Case {
    #[arg(long)]
    seed: u64,
    #[arg(long)]
    shape: Option<Shape>,
    #[arg(long)]
    focus: Option<Focus>,
    #[arg(long)]
    readers: bool,
    #[arg(long)]
    thin_links: bool,
}

impl Case {
    /// The runs of a seed: one with each focus, one with the shape that the seed selects, and one with the next shape in turn. Some of
    /// them, which change with the seed, run again with thin links.
    fn all_of(seed: u64) -> Vec<Case> {
        let shapes = Shape::value_variants();
        let in_turn = shapes[(seed % shapes.len() as u64) as usize];
        let focused = Focus::value_variants().iter().map(|it| (None, Some(*it)));
        // Profiles depend on the remainders of the seed, so the readers must not.
        let mut random = Random::new(seed);
        let case = |(shape, focus): (Option<Shape>, Option<Focus>)| Case {
            seed,
            shape,
            focus,
            readers: random.below(WITH_READERS) == 0 && focus.is_none_or(Focus::suits_readers),
            thin_links: false,
        };
        let unfocused = [(None, None), (Some(in_turn), None)];
        let mut cases: Vec<Case> = focused.chain(unfocused).map(case).collect();
        let suitable = cases
            .iter()
            .filter(|it| it.focus.is_none_or(Focus::suits_thin_links));
        let suitable: Vec<Case> = suitable.copied().collect();
        // Every seed has the same number of runs.
        let count = suitable.len().div_ceil(WITH_THIN_LINKS as usize);
        let first = (seed % suitable.len() as u64) as usize * count;
        cases.extend((first..first + count).map(|at| Case {
            thin_links: true,
            ..suitable[at % suitable.len()]
        }));
        cases
    }

    fn series(self) -> Series {
        let seeds = Seeds {
            first: self.seed,
            count: 1,
            shape: self.shape,
            readers: self.readers,
            thin_links: self.thin_links,
            #[cfg(feature = "mutants")]
            mutant: None,
        };
        let focus = self.focus;
        Series { seeds, focus }
    }
}

fn failed_cases() -> anyhow::Result<Vec<Case>> {
    let lines = FAILED_SEEDS.lines();
    let parse = |line: &str| {
        let case = Case::try_parse_from(line.split_whitespace());
        case.with_context(|| format!("invalid line `{line}` in failed-seeds.txt"))
    };
    lines
        .filter(|it| !it.is_empty() && !it.starts_with('#'))
        .map(parse)
        .collect()
}

/// Repeats the runs that have ever failed. Returns whether all pass now.
pub(crate) fn repeat_failed(part: Part) -> anyhow::Result<bool> {
    let cases = part.select(failed_cases()?);
    let count = cases.len() as u64;
    run_cases(count, move |at| cases[at as usize], None, |_, _| Ok(()))
}

/// Runs the cases of at most `seeds` seeds from `first` on, for at most `time`. Returns whether all pass.
///
/// If the file `progress` exists, it gives the first seed, and the seeds that have passed are skipped.
pub(crate) fn search(
    first: u64,
    seeds: u64,
    time: Option<Duration>,
    progress: Option<&Path>,
) -> anyhow::Result<bool> {
    let mut progress = progress.map(|it| Progress::open(it, first)).transpose()?;
    let (first, mut passed) = match &progress {
        Some(it) => (it.first, it.passed.clone()),
        None => (first, BTreeSet::new()),
    };
    passed.retain(|it| it.checked_sub(first).is_some_and(|at| at < seeds));
    lower_priority();
    match passed.len() {
        0 => println!("searching from seed {first}"),
        count => println!("searching from seed {first}, without {count} seeds that have passed"),
    }
    let per_seed = Case::all_of(first).len() as u64;
    let count = (seeds - passed.len() as u64).saturating_mul(per_seed);
    let case = move |at: u64| {
        Case::all_of(nth_remaining(first, &passed, at / per_seed))[(at % per_seed) as usize]
    };
    let mut failed_seed = None;
    run_cases(count, case, time, |case, has_passed| {
        if !has_passed {
            failed_seed = Some(case.seed);
        }
        let is_last = Case::all_of(case.seed).last() == Some(&case);
        match &mut progress {
            Some(it) if is_last && failed_seed != Some(case.seed) => it.add(case.seed),
            _ => Ok(()),
        }
    })
}

/// The seed at this position among those from `first` on that have not passed. No seed in `passed` may be below `first`.
fn nth_remaining(first: u64, passed: &BTreeSet<u64>, position: u64) -> u64 {
    let skip = |seed: u64, passed: &u64| seed.wrapping_add(u64::from(*passed <= seed));
    passed.iter().fold(first.wrapping_add(position), skip)
}

/// Lets this thread, and the threads that it starts, run only when the CPU is idle.
fn lower_priority() {
    let mut command = Command::new("chrt");
    command.args(["--idle", "--pid", "0", &process::id().to_string()]);
    if !command.status().is_ok_and(|it| it.success()) {
        eprintln!(
            "warning: running at normal priority, because `chrt` from util-linux is missing or has failed"
        );
    }
}

/// Calls `after_run` in the order of the cases, with whether each has passed.
fn run_cases(
    count: u64,
    case_at: impl Fn(u64) -> Case + Clone + Send + 'static,
    time: Option<Duration>,
    mut after_run: impl FnMut(Case, bool) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    quiet_panics();
    let begun = Instant::now();
    let outcomes = parallel::in_order(count, move |at| {
        let case = case_at(at);
        let (run, _) = run_without_mutant(case.seed, &case.series());
        (case, (!run.violations.is_empty()).then_some(run))
    });
    let (mut runs, mut failures, mut reported) = (0, 0, begun);
    let mut summary = "no run remains".to_owned();
    for (case, failed) in outcomes {
        if let Some(run) = &failed {
            print_violations(run, &case.series());
        }
        after_run(case, failed.is_none())?;
        (runs, failures) = (runs + 1, failures + u64::from(failed.is_some()));
        summary = format!(
            "{failures} of {runs} runs violated a property in {} s; the last seed was {}",
            begun.elapsed().as_secs(),
            case.seed
        );
        if time.is_some_and(|it| begun.elapsed() >= it) {
            break;
        }
        if reported.elapsed() >= PROGRESS_EVERY {
            println!("so far, {summary}");
            reported = Instant::now();
        }
    }
    println!("{summary}");
    Ok(failures == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_reaches_every_focus_with_each_seed_and_every_shape_in_turn() {
        let shapes = Shape::value_variants();
        let seeds = 1000..1000 + shapes.len() as u64;
        let cases: Vec<Case> = seeds.flat_map(Case::all_of).collect();
        for focus in Focus::value_variants() {
            let runs = cases.iter().filter(|it| it.focus == Some(*focus));
            let (thin, plain): (Vec<&Case>, Vec<&Case>) = runs.partition(|it| it.thin_links);
            assert_eq!(plain.len(), shapes.len(), "{focus:?}");
            assert_eq!(!thin.is_empty(), focus.suits_thin_links(), "{focus:?}");
        }
        for shape in shapes {
            assert!(cases.iter().any(|it| it.shape == Some(*shape)), "{shape:?}");
        }
        assert!(cases.iter().any(|it| it.readers));
    }

    #[test]
    fn search_skips_the_seeds_that_have_passed() {
        let passed = BTreeSet::from([10, 12, 13, 16]);
        let seeds = [0, 1, 2, 3].map(|it| nth_remaining(10, &passed, it));
        assert_eq!(seeds, [11, 14, 15, 17]);
    }

    #[test]
    fn search_reads_the_options_that_a_failure_prints() {
        assert!(!failed_cases().unwrap().is_empty());
        for case in (1..20).flat_map(Case::all_of) {
            let line = format!("--seed {}{}", case.seed, case.series().options());
            assert_eq!(Case::try_parse_from(line.split(' ')).unwrap(), case);
        }
    }
}
