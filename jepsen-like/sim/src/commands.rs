//! The simulator's commands and their output.
//!
//! This file runs random seeds and the protocol models. [`mod@planned`] simulates a chosen workload and fault plan, and
//! [`mod@matrix`] simulates all combinations, and `commands/search.rs` looks for failing seeds. With the `mutants` feature, `commands/mutants.rs` verifies that
//! deliberate bugs are detected.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::Instant;

use clap::ValueEnum;
use hansa_consistency::effect::Note;
use hansa_jepsen_check::commands::invocation;
use hansa_jepsen_check::history::{Level, Status};
use hansa_jepsen_check::parallel;
use hansa_jepsen_check::workload::name_of;

use crate::matrix::is_led_to;
use crate::model::{self, ModelOptions};
use crate::sim::focus::Focus;
use crate::sim::profile::Shape;
use crate::sim::{self, Reports, Run, indexes, rare, transactions};

pub mod matrix;
#[cfg(feature = "mutants")]
pub mod mutants;
pub mod planned;
pub(crate) mod search;

/// A range of seeds to simulate, with their options.
#[derive(Clone, Debug)]
pub struct Seeds {
    /// The first seed.
    pub first: u64,
    /// The number of consecutive seeds.
    pub count: u64,
    /// The shape for every run, instead of the shape that each seed selects.
    pub shape: Option<Shape>,
    /// Whether to add change stream readers.
    pub readers: bool,
    /// Whether the links have a rate and a finite buffer.
    pub thin_links: bool,
    /// The mutant to enable.
    #[cfg(feature = "mutants")]
    pub mutant: Option<String>,
}

/// The runs that `sim` adds when it is given neither a shape nor a focus: a shape, a focus, and the number of seeds per added run.
const EXTRA_RUNS: &[(Option<Shape>, Option<Focus>, u64)] = &[
    (Some(Shape::Types), None, 4),
    (Some(Shape::Configured), None, 12),
    (Some(Shape::Homes), None, 10),
    (Some(Shape::Moving), None, 15),
    (Some(Shape::Sealing), None, 15),
    (Some(Shape::Astray), None, 15),
    (None, Some(Focus::Absence), 30),
    (None, Some(Focus::Losses), 25),
    (None, Some(Focus::Background), 4),
    (None, Some(Focus::Streams), 15),
    (None, Some(Focus::Shards), 6),
    (None, Some(Focus::Caps), 8),
    (None, Some(Focus::Differences), 15),
    (None, Some(Focus::Lifetimes), 24),
    (None, Some(Focus::Reference), 2),
    (None, Some(Focus::Outages), 10),
    (None, Some(Focus::Backups), 30),
    (None, Some(Focus::Transactions), 2),
    (None, Some(Focus::Indexes), 12),
    (None, Some(Focus::Unique), 12),
    (None, Some(Focus::UniqueCreation), 20),
    (None, Some(Focus::Regional), 7),
    (None, Some(Focus::Mixed), 10),
    (None, Some(Focus::Sequences), 10),
    (None, Some(Focus::Sites), 2),
    (None, Some(Focus::Failover), 5),
    (None, Some(Focus::Queues), 5),
    (None, Some(Focus::Ties), 10),
    (None, Some(Focus::Bulk), 10),
];

/// Every shape gets at least one run per this number of seeds.
const EVERY_SHAPE: u64 = 40;

/// One in this many seeds of each shape runs again with change stream readers.
const WITH_READERS: u64 = 6;

/// One in this many runs is repeated with thin links, so that about a quarter of all runs have them.
const WITH_THIN_LINKS: u64 = 3;

/// Consecutive seeds that run with the same options.
#[derive(Clone, Debug)]
struct Series {
    seeds: Seeds,
    focus: Option<Focus>,
}

impl Series {
    /// The options that select this series, each after a space.
    fn options(&self) -> String {
        let mut options = String::new();
        if let Some(shape) = &self.seeds.shape {
            options += &format!(" --shape {}", name_of(shape));
        }
        if let Some(focus) = &self.focus {
            options += &format!(" --focus {}", name_of(focus));
        }
        if self.seeds.readers {
            options += " --readers";
        }
        if self.seeds.thin_links {
            options += " --thin-links";
        }
        #[cfg(feature = "mutants")]
        if let Some(mutant) = &self.seeds.mutant {
            options += &format!(" --mutant {mutant}");
        }
        options
    }

    /// The number of runs that have this shape and no focus.
    fn runs_of(&self, shape: Shape) -> u64 {
        let Seeds { first, count, .. } = self.seeds;
        let seeds = (first..first.saturating_add(count)).filter(|_| self.focus.is_none());
        let shapes = seeds.map(|seed| self.seeds.shape.or_else(|| Shape::drawn(seed)));
        shapes.filter(|it| *it == Some(shape)).count() as u64
    }
}

/// The requested series, followed by the series that `sim` adds.
fn all_series(seeds: &Seeds, focus: Option<Focus>) -> Vec<Series> {
    let series = |shape, focus, count| Series {
        seeds: Seeds {
            shape,
            count,
            ..seeds.clone()
        },
        focus,
    };
    let mut all = vec![series(seeds.shape, focus, seeds.count)];
    if seeds.shape.is_none() && focus.is_none() {
        for (shape, focus, seeds_per_run) in EXTRA_RUNS {
            all.push(series(*shape, *focus, seeds.count / seeds_per_run));
        }
        for shape in Shape::value_variants() {
            let runs: u64 = all.iter().map(|it| it.runs_of(*shape)).sum();
            all.push(series(
                Some(*shape),
                None,
                (seeds.count / EVERY_SHAPE).saturating_sub(runs),
            ));
        }
    }
    if !seeds.readers {
        let mut repeated = all.clone();
        repeated.retain(|it| it.focus.is_none_or(Focus::suits_readers));
        for mut again in repeated {
            again.seeds.readers = true;
            again.seeds.count /= WITH_READERS;
            all.push(again);
        }
    }
    if seeds.shape.is_none() && focus.is_none() && !seeds.thin_links {
        let mut repeated = all.clone();
        repeated.retain(|it| it.focus.is_none_or(Focus::suits_thin_links));
        #[cfg(feature = "mutants")]
        repeated.retain(|it| it.seeds.mutant.is_none());
        for mut again in repeated {
            again.seeds.thin_links = true;
            again.seeds.count /= WITH_THIN_LINKS;
            all.push(again);
        }
    }
    all.retain(|it| it.seeds.count > 0);
    all
}

/// Simulates seeds on all cores and prints the results. Returns `true` if no property was violated.
///
/// If no shape is given, some seeds run again with each shape and each focus that the seeds rarely or never select.
///
/// Writes the history and the transactions of the first failing run, or of the last run if none fails.
///
/// # Errors
/// Fails if the history cannot be written, or the mutant does not exist.
pub(crate) fn sim(
    seeds: &Seeds,
    focus: Option<Focus>,
    history: Option<File>,
    transactions: Option<File>,
) -> anyhow::Result<bool> {
    let begun = Instant::now();
    sim::quiet_panics();
    let mut totals = Totals::default();
    let mut kept: Option<(Run, Reports)> = None;
    let all = all_series(seeds, focus);
    for series in &all {
        let (Seeds { first, count, .. }, series_begun) = (&series.seeds, Instant::now());
        // The minimums hold for the shapes that a focus selects.
        let rare = rare::Totals::of(series.focus, series.seeds.thin_links);
        let mut rare = rare.filter(|_| series.seeds.shape.is_none());
        for (run, reports) in parallel::in_parallel(*first, *count, runner(series)?) {
            if let Some(rare) = &mut rare {
                rare.add(&reports);
            }
            totals.add(&run);
            totals.coverage.merge(&reports.coverage);
            match (&reports.indexes, &reports.transactions) {
                // The minimums assume links without a limit, on which more requests succeed.
                _ if series.seeds.thin_links => {}
                // The transactions of a run with indexes have no backups, so they cannot reach all minimums.
                (Some(counts), _) => totals.indexes.merge(counts),
                (None, Some(report)) if report.counts.has_unique_indexes() => {
                    totals.unique.merge(&report.counts)
                }
                (None, Some(report)) if report.counts.creates_indexes() => {
                    totals.unique_creation.merge(&report.counts)
                }
                (None, Some(report)) => totals.transactions.merge(&report.counts),
                (None, None) => {}
            }
            if !run.violations.is_empty() {
                print_violations(&run, series);
            }
            if seeds.count == 1 {
                println!("seed {} trace {:016x}", run.seed, run.trace);
            }
            if kept
                .as_ref()
                .is_none_or(|kept| kept.0.violations.is_empty())
            {
                kept = Some((run, reports));
            }
        }
        totals.rare.extend(rare);
        if all.len() > 1 {
            let seconds = series_begun.elapsed().as_secs_f64();
            println!("{seconds:>6.1} s  --seeds {count}{}", series.options());
        }
    }
    if let (Some((run, _)), Some(file)) = (&kept, history) {
        run.history.write(file)?;
    }
    if let (Some(report), Some(file)) = (kept.and_then(|it| it.1.transactions), transactions) {
        report.history.write(file)?;
    }
    totals.print(begun.elapsed().as_secs_f64());
    let idle = totals.idle();
    for complaint in &idle {
        println!("VIOLATED floor: {complaint}");
    }
    Ok(totals.violated == 0 && idle.is_empty())
}

/// Returns a function that runs one seed of a series.
#[cfg(not(feature = "mutants"))]
fn runner(
    series: &Series,
) -> anyhow::Result<impl Fn(u64) -> (Run, Reports) + Clone + Send + 'static> {
    let series = series.clone();
    Ok(move |seed| run_without_mutant(seed, &series))
}

/// Returns a function that runs one seed of a series.
#[cfg(feature = "mutants")]
fn runner(
    series: &Series,
) -> anyhow::Result<impl Fn(u64) -> (Run, Reports) + Clone + Send + 'static> {
    let series = series.clone();
    let candidate = match &series.seeds.mutant {
        Some(name) => Some(mutants::named(name)?.with_focus(series.focus)),
        None => None,
    };
    Ok(move |seed| match &candidate {
        Some(candidate) => candidate.run_with_report(seed, series.seeds.shape),
        None => run_without_mutant(seed, &series),
    })
}

/// Runs one seed without a mutant.
fn run_without_mutant(seed: u64, series: &Series) -> (Run, Reports) {
    sim::run_with_upgrades(seed, series.seeds.shape, series.focus, |profile| {
        profile.thin_links |= series.seeds.thin_links;
        if series.seeds.readers {
            profile.add_readers();
        }
    })
}

fn print_violations(run: &Run, series: &Series) {
    println!("seed {}:", run.seed);
    for (property, explanation) in &run.violations {
        println!(
            "  VIOLATED {property}: {}",
            explanation.replace('\n', "\n    ")
        );
    }
    let replay = format!(
        "{} sim --seed {}{}",
        invocation(),
        run.seed,
        series.options()
    );
    println!("  replay: {replay} --history history.jsonl");
}

/// The minimum percentage of each kind of operation that must succeed. The worst shape achieves about a third.
const FLOOR_PERCENT: u64 = 10;
/// The minimum number of operations of a kind for checking the success rate. A minimum number of runs also applies, because faults
/// may dominate a single run.
const FLOOR_JUDGED_FROM: u64 = 100;
/// See [`FLOOR_JUDGED_FROM`].
const FLOOR_RUNS: u64 = 20;

/// The number of runs from which rare code paths that were never reached are reported separately.
const PROBES_JUDGED_FROM: u64 = 500;

/// Prints how often each rare code path of the core was reached, and lists the paths that never were.
fn print_probes(count: impl Fn(&str) -> u64) {
    println!("was this path hit:");
    for note in Note::ALL {
        let count = count(note.name());
        println!("  {:<20} {count}", note.name());
    }
    let missed = Note::ALL.iter().map(|note| note.name());
    let missed = missed.filter(|name| count(name) == 0 && is_led_to(name));
    let missed: Vec<&str> = missed.collect();
    if !missed.is_empty() {
        println!("NEVER HIT: {}", missed.join(", "));
    }
}

/// Sums over runs.
#[derive(Default)]
struct Totals {
    runs: u64,
    violated: u64,
    operations: BTreeMap<&'static str, u64>,
    /// The numbers of successful and attempted operations, by level and by whether they write.
    done: BTreeMap<(Level, bool), (u64, u64)>,
    notes: BTreeMap<Note, u64>,
    virtual_us: u64,
    steps: u64,
    transactions: transactions::Counts,
    indexes: indexes::Counts,
    unique: transactions::Counts,
    unique_creation: transactions::Counts,
    coverage: sim::options::Coverage,
    rare: Vec<rare::Totals>,
}

impl Totals {
    fn add(&mut self, run: &Run) {
        self.runs += 1;
        self.violated += u64::from(!run.violations.is_empty());
        self.virtual_us += run.virtual_us;
        self.steps += run.steps;
        for record in run.history.records.iter().filter(|r| r.op.is_client()) {
            let status = match record.status {
                Status::Ok => "ok",
                Status::Fail => "failed",
                Status::Info => "unknown",
            };
            *self.operations.entry(status).or_default() += 1;
            if let Some(level) = record.level.filter(|_| !record.is_refused()) {
                let kind = (level, record.op.is_write());
                let (done, asked) = self.done.entry(kind).or_default();
                *done += u64::from(record.status == Status::Ok);
                *asked += 1;
            }
        }
        for (note, count) in &run.notes {
            *self.notes.entry(*note).or_default() += count;
        }
    }

    /// Describes the kinds of operation that almost never succeeded. A core that rejects everything would pass the safety checks.
    fn idle(&self) -> Vec<String> {
        let kinds = self.done.iter().filter(|_| self.runs >= FLOOR_RUNS);
        let idle = kinds.filter(|(_, (done, asked))| {
            *asked >= FLOOR_JUDGED_FROM && *done * 100 < *asked * FLOOR_PERCENT
        });
        let named = idle.map(|((level, writes), (done, asked))| {
            let kind = if *writes { "writes" } else { "reads" };
            format!("only {done} of {asked} {kind} at level {level:?} succeeded")
        });
        let shortfalls = [
            self.transactions.shortfalls(),
            self.indexes.shortfalls(),
            self.unique.shortfalls(),
            self.unique_creation.shortfalls(),
        ];
        let rare = self.rare.iter().flat_map(rare::Totals::shortfalls);
        named.chain(shortfalls.concat()).chain(rare).collect()
    }

    fn print(&self, seconds: f64) {
        let virtual_s = self.virtual_us as f64 / 1e6;
        println!(
            "{} seeds, {:.0} virtual seconds in {seconds:.1} s ({:.0} times real time), {} steps",
            self.runs,
            virtual_s,
            virtual_s / seconds.max(1e-9),
            self.steps
        );
        println!("operations: {:?}", self.operations);
        println!("requests: {}", self.coverage);
        if !self.transactions.is_empty() {
            println!("transactions: {}", self.transactions);
        }
        if !self.indexes.is_empty() {
            println!("indexes: {}", self.indexes);
        }
        if !self.unique.is_empty() {
            println!("unique: {}", self.unique);
        }
        if !self.unique_creation.is_empty() {
            println!("unique-creation: {}", self.unique_creation);
        }
        for rare in &self.rare {
            println!("{rare}");
        }
        let count = |note: &Note| self.notes.get(note).copied().unwrap_or(0);
        if self.runs >= PROBES_JUDGED_FROM {
            let by_name: BTreeMap<&str, u64> =
                Note::ALL.iter().map(|n| (n.name(), count(n))).collect();
            print_probes(|name| by_name.get(name).copied().unwrap_or(0));
        } else {
            let named = Note::ALL
                .iter()
                .map(|n| format!("{} {}", n.name(), count(n)));
            println!("paths: {}", named.collect::<Vec<_>>().join(", "));
        }
        println!(
            "{} of {} seeds violated a property",
            self.violated, self.runs
        );
    }
}

/// Runs the models of the strong register and of log sealing, each with this number of random schedules. Returns `true` if no
/// invariant was violated.
#[must_use]
pub fn model(schedules: u64, seed: u64) -> bool {
    let begun = Instant::now();
    let report = model::run(ModelOptions {
        schedules,
        seed,
        ..ModelOptions::default()
    });
    println!("{report}");
    println!("{:.1} s", begun.elapsed().as_secs_f64());
    let begun = Instant::now();
    let seals = model::seal::run(schedules, seed, None);
    println!("{seals}");
    println!("{:.1} s", begun.elapsed().as_secs_f64());
    report.violations.is_empty() && seals.violation.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(count: u64) -> Seeds {
        Seeds {
            first: 1,
            count,
            shape: None,
            readers: false,
            thin_links: false,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }

    #[test]
    fn sim_reaches_every_shape_and_focus_with_the_seeds_of_the_release_check() {
        let all = all_series(&seeds(120), None);
        let runs: u64 = all.iter().map(|it| it.seeds.count).sum();
        assert!(runs >= 500, "{runs}");
        let thin = all.iter().filter(|it| it.seeds.thin_links);
        assert!(thin.map(|it| it.seeds.count).sum::<u64>() >= runs / 6);
        let without_readers = || all.iter().filter(|it| !it.seeds.readers);
        for shape in Shape::value_variants() {
            let runs: u64 = without_readers().map(|it| it.runs_of(*shape)).sum();
            assert!(runs >= 1, "{shape:?}: {runs}");
        }
        for focus in Focus::value_variants() {
            let focused = without_readers().filter(|it| it.focus == Some(*focus));
            let runs: u64 = focused.map(|it| it.seeds.count).sum();
            assert!(runs >= 2, "{focus:?}: {runs}");
        }
    }

    #[test]
    fn sim_adds_no_runs_to_the_replay_of_one_seed() {
        assert_eq!(all_series(&seeds(1), None).len(), 1);
        let focused = all_series(&seeds(1), Some(Focus::Shards));
        let options: Vec<String> = focused.iter().map(Series::options).collect();
        assert_eq!(options, [" --focus shards"]);
    }
}
