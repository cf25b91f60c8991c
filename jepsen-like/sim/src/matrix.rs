//! The test matrix: one simulated run for each *cell*, which is a combination of workload, levels and fault.
//!
//! Random seeds do not show which combinations were covered. The matrix reports which cells passed, which were not run,
//! and which the simulator does not support and why. `matrix/directed.rs` adds runs for code paths that no cell
//! reaches.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use hansa_consistency::effect::Note;
use hansa_jepsen_check::history::Status;
use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::parallel;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Levels, Workload};
use serde::Serialize;

use crate::part::Part;
use crate::sim::Run;
use crate::sim::scenario::{Choice, Scenario};

mod directed;

/// A cell's coordinates in the matrix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct Place {
    /// The clients' workload.
    pub workload: Workload,
    /// The consistency levels.
    pub levels: Levels,
    /// The fault to inject.
    pub nemesis: Nemesis,
}

impl Place {
    /// All places, row by row.
    #[must_use]
    pub fn all() -> Vec<Place> {
        let mut all = Vec::new();
        for &workload in Workload::value_variants() {
            let levels = Levels::value_variants().iter();
            // Workloads for a single data type run only with mixed levels. The other workloads cover each level.
            for &levels in
                levels.filter(|it| !Workload::FURTHER.contains(&workload) || **it == Levels::Mixed)
            {
                for &nemesis in Nemesis::value_variants() {
                    all.push(Place {
                        workload,
                        levels,
                        nemesis,
                    });
                }
            }
        }
        all
    }

    /// `WORKLOAD LEVELS NEMESIS`.
    #[must_use]
    pub fn name(&self) -> String {
        let (workload, levels) = (self.workload.name(), self.levels.name());
        format!("{workload} {levels} {}", self.nemesis.name())
    }

    /// Returns the parameters from which the cell's scenario is drawn.
    #[must_use]
    pub fn choice(&self, load_ms: u64) -> Choice {
        Choice {
            workload: self.workload,
            levels: self.levels,
            nemeses: vec![self.nemesis],
            load_ms,
        }
    }
}

/// The result of a cell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "kebab-case")]
pub enum State {
    /// All properties held, and at least one operation succeeded.
    Green,
    /// A property was violated, or no operation succeeded.
    Red {
        /// Property and explanation.
        violations: Vec<(String, String)>,
    },
    /// The time budget ended before the cell was run, or the cell belongs to another part.
    NotRun,
    /// The combination is not supported.
    NotApplicable {
        /// The feature that the product or the simulator lacks.
        reason: String,
    },
}

impl State {
    /// One character for the table.
    #[must_use]
    pub fn sign(&self) -> char {
        match self {
            State::Green => '.',
            State::Red { .. } => 'R',
            State::NotRun => '-',
            State::NotApplicable { .. } => '/',
        }
    }
}

/// A cell.
#[derive(Clone, Debug, Serialize)]
pub struct Cell {
    /// The cell's coordinates.
    #[serde(flatten)]
    pub place: Place,
    /// The cell's result.
    #[serde(flatten)]
    pub state: State,
    /// The numbers of successful, failed and unknown client operations.
    pub operations: [u64; 3],
    /// The number of faults in the plan.
    pub faults: usize,
}

/// An extra run that does not belong to a cell.
#[derive(Debug, Serialize)]
pub struct Directed {
    /// The name of the run.
    pub name: String,
    /// The violated properties, each with an explanation.
    pub violations: Vec<(String, String)>,
}

/// The whole matrix.
#[derive(Debug, Serialize)]
pub struct Matrix {
    /// The seed of all cells.
    pub seed: u64,
    /// The duration of each cell's load, in virtual milliseconds.
    pub load_ms: u64,
    /// The cells, row by row.
    pub cells: Vec<Cell>,
    /// The extra runs, for code paths that no cell reaches.
    pub directed: Vec<Directed>,
    /// How often each rare path of the core was taken, by name.
    pub probes: BTreeMap<&'static str, u64>,
    /// Virtual time that passed in all runs, seconds.
    pub virtual_seconds: f64,
    /// The elapsed real time, in seconds.
    pub seconds: f64,
}

/// The options of a matrix run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of all cells.
    pub seed: u64,
    /// The duration of each cell's load, in virtual milliseconds.
    pub load_ms: u64,
    /// The time after which no further cell is started.
    pub budget: Option<Duration>,
    /// Only cells whose name contains this.
    pub only: Option<String>,
}

/// Runs each cell of a part with `run_one`, on all cores. Calls `red` for every failing cell as it is found.
///
/// Cells are run in an order that the seed shuffles, so that a matrix cut short is a sample of the whole. Every part includes all directed
/// runs.
pub fn run(
    options: &Options,
    part: Part,
    run_one: impl Fn(&Scenario) -> Run + Clone + Send + 'static,
    mut red: impl FnMut(&Place, &Scenario, &Run),
) -> Matrix {
    let begun = Instant::now();
    let mut places = Place::all();
    if let Some(text) = &options.only {
        places.retain(|place| place.name().contains(text.as_str()));
    }
    let mut cells: BTreeMap<Place, Cell> = BTreeMap::new();
    for place in &places {
        cells.insert(*place, Cell::unrun(*place));
    }
    let mut todo: Vec<Place> = places.clone();
    shuffle(&mut todo, options.seed);
    let todo = part.select(todo);
    let mut matrix = Matrix {
        seed: options.seed,
        load_ms: options.load_ms,
        cells: Vec::new(),
        directed: Vec::new(),
        probes: Note::ALL.iter().map(|note| (note.name(), 0)).collect(),
        virtual_seconds: 0.0,
        seconds: 0.0,
    };
    let (seed, load_ms) = (options.seed, options.load_ms);
    let make = {
        let todo = todo.clone();
        move |at: u64| {
            let scenario = todo[at as usize].choice(load_ms).draw(seed);
            let run = run_one(&scenario);
            (scenario, run)
        }
    };
    for (place, (scenario, run)) in todo.iter().zip(parallel::in_order(todo.len() as u64, make)) {
        matrix.count_run(&run);
        let cell = Cell::judged(*place, &scenario, &run);
        if matches!(cell.state, State::Red { .. }) {
            red(place, &scenario, &run);
        }
        cells.insert(*place, cell);
        if options.budget.is_some_and(|most| begun.elapsed() > most) {
            break;
        }
    }
    matrix.cells = cells.into_values().collect();
    if options.only.is_none() && matrix.count('-') == places.len() - todo.len() {
        matrix.run_directed();
    }
    matrix.seconds = begun.elapsed().as_secs_f64();
    matrix
}

fn shuffle(places: &mut [Place], seed: u64) {
    let mut random = Random::new(seed);
    for at in (1..places.len()).rev() {
        places.swap(at, random.below(at as u64 + 1) as usize);
    }
}

impl Cell {
    fn unrun(place: Place) -> Cell {
        Cell {
            place,
            state: State::NotRun,
            operations: [0; 3],
            faults: 0,
        }
    }

    fn judged(place: Place, scenario: &Scenario, run: &Run) -> Cell {
        let mut operations = [0; 3];
        for record in run.history.records.iter().filter(|r| r.op.is_client()) {
            let kind = match record.status {
                Status::Ok => 0,
                Status::Fail => 1,
                Status::Info => 2,
            };
            operations[kind] += 1;
        }
        let mut violations = run.violations.clone();
        if operations[0] == 0 {
            let nothing = "no operation succeeded, so nothing was tested".to_owned();
            violations.push(("floor".to_owned(), nothing));
        }
        let state = match run.refused.values().next() {
            _ if !violations.is_empty() => State::Red { violations },
            Some(reason) => State::NotApplicable {
                reason: reason.clone(),
            },
            None => State::Green,
        };
        Cell {
            place,
            state,
            operations,
            faults: scenario.faults().len(),
        }
    }
}

/// Rare code paths that random runs do not reach. Only the shape `evicting` evicts a region, and only `evicting` and `absent`
/// rebalance without a region. The tests of these shapes and the core's scripts (`consistency/tests/scripts`) cover them.
const ELSEWHERE: [Note; 2] = [Note::RegionEvicted, Note::CaughtUp];

/// Returns whether a large set of simulated runs is expected to reach the named code path.
#[must_use]
pub fn is_led_to(name: &str) -> bool {
    ELSEWHERE.iter().all(|note| note.name() != name)
}

impl Matrix {
    fn count_run(&mut self, run: &Run) {
        self.virtual_seconds += run.virtual_us as f64 / 1e6;
        for (note, count) in &run.notes {
            *self.probes.entry(note.name()).or_default() += count;
        }
    }

    fn run_directed(&mut self) {
        let make = |place: u64| directed::run(place);
        for (name, run) in parallel::in_order(directed::COUNT, make) {
            self.count_run(&run);
            self.directed.push(Directed {
                name,
                violations: run.violations,
            });
        }
    }

    /// Returns whether all cells and extra runs are free of violations.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.count('R') == 0 && self.directed.iter().all(|it| it.violations.is_empty())
    }

    /// How many cells have this sign.
    #[must_use]
    pub fn count(&self, sign: char) -> usize {
        let cells = self.cells.iter();
        cells.filter(|cell| cell.state.sign() == sign).count()
    }

    /// Rare paths of the core that no run took.
    #[must_use]
    pub fn never_hit(&self) -> Vec<&'static str> {
        let probes = self.probes.iter().filter(|(_, count)| **count == 0);
        let names = probes.map(|(name, _)| *name);
        // No cell changes the topology. The `sim` command must reach that path instead.
        let is_due = |name: &&str| is_led_to(name) && *name != Note::Configured.name();
        names.filter(is_due).collect()
    }

    /// Formats the table, with a row per workload and level, a column per fault, and a legend.
    #[must_use]
    pub fn table(&self) -> String {
        let mut nemeses: Vec<Nemesis> = self.cells.iter().map(|cell| cell.place.nemesis).collect();
        nemeses.sort_unstable();
        nemeses.dedup();
        let mut rows: BTreeMap<(Workload, Levels), BTreeMap<Nemesis, &Cell>> = BTreeMap::new();
        for cell in &self.cells {
            let row = rows.entry((cell.place.workload, cell.place.levels));
            row.or_default().insert(cell.place.nemesis, cell);
        }
        let mut text = String::new();
        for digit in [10, 1] {
            let heads = (1..=nemeses.len()).map(|number| format!(" {}", number / digit % 10));
            let _ = writeln!(text, "{:<22}{}", "", heads.collect::<String>());
        }
        for ((workload, levels), row) in &rows {
            let name = format!("{} {}", workload.name(), levels.name());
            let _ = write!(text, "{name:<22}");
            for nemesis in &nemeses {
                let sign = row.get(nemesis).map_or(' ', |cell| cell.state.sign());
                let _ = write!(text, " {sign}");
            }
            text.push('\n');
        }
        text += "\n. green  R red  - not run  / n/a\n";
        for (number, nemesis) in (1..).zip(&nemeses) {
            let _ = writeln!(text, "{number:>3} {}", self.column(*nemesis));
        }
        text
    }

    /// Summarizes one column for the legend.
    fn column(&self, nemesis: Nemesis) -> String {
        let cells = || {
            self.cells
                .iter()
                .filter(|cell| cell.place.nemesis == nemesis)
        };
        let count = |sign| cells().filter(|cell| cell.state.sign() == sign).count();
        let mut text = format!("{:<20}", nemesis.name());
        for (sign, word) in [('.', "green"), ('R', "red"), ('-', "not run"), ('/', "n/a")] {
            let count = count(sign);
            if count > 0 {
                let _ = write!(text, " {count} {word}");
            }
        }
        let reason = cells().find_map(|cell| match &cell.state {
            State::NotApplicable { reason } => Some(reason),
            _ => None,
        });
        match reason {
            Some(reason) => text + " (" + reason + ")",
            None => text,
        }
    }
}
