//! A model of log sealing in one region, tested under random schedules.
//!
//! A *seal* is a decision by a majority of a region's replicas about where one writer's logs end. The replicas can then
//! *vouch* that an unresponsive writer has written nothing more. `docs/internals/decisions/0030-a-log-is-sealed.md`
//! describes the protocol. The model reimplements that part of `hansa_consistency::replica` in a minimal form, and
//! counts majorities with the product's `Committers`.
//!
//! Read the files of `seal/` in this order:
//!
//! - `world.rs`: the replicas and their messages.
//! - `logs.rs`: appending, committing and applying entries.
//! - `ballots.rs`: sealing a log.
//! - `vouching.rs`: advancing closed timestamps.
//! - `ledger.rs`: the invariants.
//! - `schedule.rs`: the random steps and faults.
//! - `mutants.rs`: deliberate bugs that the model must detect.
//!
//! The model omits the following, which the simulator and the core's scripted tests cover:
//!
//! - Multiple shards, multiple logs per writer, and heartbeats that contain only changes.
//! - Chunked transfers. A log's tail arrives whole, and a replica does not have to request missing entries.
//! - Undetected rollback of a store. A lost disk is empty, and its node knows that.
//! - Agreement on configurations, and shard transfers. The schedule advances the rebalancing stages directly, and never
//!   rolls back.

mod ballots;
mod ledger;
mod logs;
mod mutants;
mod schedule;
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

/// The totals of a run of the seal model.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SealReport {
    /// Schedules run.
    pub schedules: u64,
    /// How often each path was taken.
    pub paths: BTreeMap<&'static str, u64>,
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

/// Runs schedules with consecutive seeds and the mutant `broken`, until one violates an invariant. The same arguments always give the
/// same report.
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

/// Runs one schedule, and turns a panic into a violation. Otherwise a panic would only end its thread, and the run would appear to pass.
fn guarded(seed: u64, broken: Option<Mutant>, readable: bool) -> (Ledger, Trace) {
    std::panic::catch_unwind(|| schedule::run(seed, broken, readable)).unwrap_or_else(|_| {
        let mut ledger = Ledger::default();
        ledger.violated("panic: the model has a fault".to_owned());
        (ledger, Trace::default())
    })
}
