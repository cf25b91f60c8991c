//! Chooses the workload, levels and faults of each round.

use std::collections::VecDeque;

use hansa_jepsen_check::nemesis::Nemesis;
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::workload::{Levels, Workload};
use serde::{Deserialize, Serialize};

use super::Options;

/// The maximum number of fault kinds that one round combines.
const COMPOSED_MAX: u64 = 3;

/// The workload, levels and faults of one round.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// The clients' workload.
    pub workload: Workload,
    /// The consistency levels of the operations.
    pub levels: Levels,
    /// The kinds of fault to inject.
    pub nemeses: Vec<Nemesis>,
}

impl Cell {
    /// Returns whether a fault of this cell can destroy synced data.
    #[must_use]
    pub fn destroys(&self) -> bool {
        self.nemeses.iter().any(|nemesis| nemesis.destroys())
    }

    /// Returns a one-line description.
    #[must_use]
    pub fn describe(&self) -> String {
        let nemeses: Vec<String> = self.nemeses.iter().map(|it| it.name()).collect();
        format!(
            "{} x {} x {}",
            self.workload.name(),
            self.levels.name(),
            nemeses.join("+")
        )
    }
}

/// Deals the cells of a run. Every workload, level and kind of fault is used once before any is repeated.
#[derive(Debug)]
pub struct Deck {
    random: Random,
    workloads: ShuffledDeck<Workload>,
    levels: ShuffledDeck<Levels>,
    nemeses: ShuffledDeck<Nemesis>,
    upcoming: VecDeque<Cell>,
}

impl Deck {
    /// The deck of a run.
    #[must_use]
    pub fn new(options: &Options) -> Deck {
        Deck {
            random: Random::new(options.seed ^ 0x6465_636b),
            workloads: ShuffledDeck::new(options.workloads.clone()),
            levels: ShuffledDeck::new(options.levels.clone()),
            nemeses: ShuffledDeck::new(options.nemeses.clone()),
            upcoming: VecDeque::new(),
        }
    }

    /// Returns the next cells without consuming them, up to the first cell that destroys a disk.
    pub fn upcoming(&mut self, count: usize) -> Vec<Cell> {
        while self.upcoming.len() < count {
            let cell = self.make();
            self.upcoming.push_back(cell);
        }
        let last = self.upcoming.iter().position(Cell::destroys);
        let until = last.map_or(count, |last| count.min(last + 1));
        self.upcoming.iter().take(until).cloned().collect()
    }

    /// Takes the next cell.
    pub fn draw(&mut self) -> Cell {
        match self.upcoming.pop_front() {
            Some(cell) => cell,
            None => self.make(),
        }
    }

    fn make(&mut self) -> Cell {
        let random = &mut self.random;
        let workload = self.workloads.next(random).unwrap_or(Workload::All);
        let levels = self.levels.next(random).unwrap_or(Levels::Mixed);
        let count = 1 + random.below(COMPOSED_MAX);
        let mut nemeses: Vec<Nemesis> = (0..count)
            .filter_map(|_| self.nemeses.next(random))
            .collect();
        nemeses.sort();
        nemeses.dedup();
        // Keep at most one destructive fault, because the guarantees do not cover two on the same node.
        let mut destroyed = false;
        nemeses.retain(|it| !it.destroys() || !std::mem::replace(&mut destroyed, true));
        // `Calm` cannot be combined with other faults.
        if nemeses.len() > 1 {
            nemeses.retain(|nemesis| *nemesis != Nemesis::Calm);
        }
        if nemeses.is_empty() {
            nemeses.push(Nemesis::Calm);
        }
        Cell {
            workload,
            levels,
            nemeses,
        }
    }
}

/// Yields items in random order, each once before any is repeated.
#[derive(Debug)]
struct ShuffledDeck<T> {
    all: Vec<T>,
    left: Vec<T>,
}

impl<T: Copy> ShuffledDeck<T> {
    fn new(all: Vec<T>) -> ShuffledDeck<T> {
        ShuffledDeck {
            all,
            left: Vec::new(),
        }
    }

    fn next(&mut self, random: &mut Random) -> Option<T> {
        if self.left.is_empty() {
            self.left.clone_from(&self.all);
        }
        if self.left.is_empty() {
            return None;
        }
        let at = random.below(self.left.len() as u64) as usize;
        Some(self.left.swap_remove(at))
    }
}
