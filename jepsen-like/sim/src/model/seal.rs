//! The logs of one region alone, under random schedules: how they are sealed, and who vouches for a silent writer.
//!
//! The protocol stands in `docs/internals/decisions/0030-a-log-is-sealed.md`. The model repeats that part of `hansa_consistency::replica` in its
//! shortest form (`logs`, `ballots`, `vouching`), and counts majorities by the product's own `Committers`. `schedule` has the faults,
//! `ledger` the invariants.
//!
//! It leaves out what the simulator and the scripts of the core run:
//!
//! * Several shards, several logs of one writer, and heartbeats that state only what has changed.
//! * Pieces: a tail comes whole, and a replica that lacks entries need not ask for them.
//! * A store that went back and does not know it: a lost disk is empty, and known to be.
//! * The chain of configurations and the transfer of rows: stages follow each other by decree, and no move is taken back.

mod ballots;
mod ledger;
mod logs;
mod mutants;
mod schedule;
#[cfg(test)]
mod tests;
mod vouching;
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{Hash, Hasher};

use hansa_consistency::mutants::Mutant;
use hansa_jepsen_check::parallel::in_parallel;
use xxhash_rust::xxh3::Xxh3;

use crate::model::ModelViolation;
use crate::model::trace::Trace;

use ledger::Ledger;

pub use mutants::MUTANTS;

/// What a run added up to.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SealReport {
    /// Schedules run.
    pub schedules: u64,
    /// How often each path was taken.
    paths: BTreeMap<&'static str, u64>,
    /// A fingerprint of all traces: equal for equal arguments and code.
    pub trace_hash: u64,
    /// The first schedule that broke an invariant; the run ends with it.
    pub violation: Option<ModelViolation>,
}

impl fmt::Display for SealReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seal model: {} schedules", self.schedules)?;
        for (path, count) in &self.paths {
            write!(f, ", {count} {path}")?;
        }
        write!(f, ", trace {:016x}, ", self.trace_hash)?;
        match &self.violation {
            Some(violation) => write!(f, "1 violation\n{violation}"),
            None => write!(f, "0 violations"),
        }
    }
}

/// Runs so many schedules from a seed on, without the rule `broken`, until one breaks an invariant. Pure: equal arguments, equal report.
#[must_use]
pub fn run(schedules: u64, seed: u64, broken: Option<Mutant>) -> SealReport {
    let (mut report, mut fingerprint) = (SealReport::default(), Xxh3::new());
    let outcomes = in_parallel(seed, schedules, move |it| guarded(it, broken, false));
    for ((ledger, trace), seed) in outcomes.zip(seed..) {
        report.schedules += 1;
        trace.fingerprint().hash(&mut fingerprint);
        for (path, count) in ledger.paths {
            *report.paths.entry(path).or_default() += count;
        }
        if let Some(what) = ledger.violation {
            let trace = guarded(seed, broken, true).1.into_lines();
            report.violation = Some(ModelViolation { seed, what, trace });
            break;
        }
    }
    report.trace_hash = fingerprint.finish();
    report
}

/// Runs one schedule. A panic is its violation: else it would end its thread, and the run would look clean.
fn guarded(seed: u64, broken: Option<Mutant>, readable: bool) -> (Ledger, Trace) {
    std::panic::catch_unwind(|| schedule::run(seed, broken, readable)).unwrap_or_else(|_| {
        let mut ledger = Ledger::default();
        ledger.violated("panic: the model has a fault".to_owned());
        (ledger, Trace::default())
    })
}
