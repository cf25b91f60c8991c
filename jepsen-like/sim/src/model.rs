//! A model of the strong register, tested under random schedules.
//!
//! The strong register is the consensus protocol behind strong operations; `docs/internals/strong-register.md` explains
//! it and its terms. This model runs only the ballots of one row, so it quickly reaches interleavings that are very
//! rare in the simulator. It calls the product's `hansa_consistency::register`, `quorum`, `record` and `value`. It
//! reimplements the coordinator of `hansa_consistency::replica` in a minimal form, so a protocol change there needs a
//! matching change here.
//!
//! A *schedule* is one run, determined by a seed. It has three regions with one or three acceptors each, or five
//! regions with one each. There are three proposers, four clients with up to eleven strong calls, and up to five
//! eventual writes. The network drops 6% of messages, duplicates 4% and reorders them. Nodes crash, clients retry on
//! other nodes with the same request ID, and acceptors lose their data and are readmitted in a new epoch. Finally the
//! faults stop and one client reads again.
//!
//! In some schedules, the acceptors are the replicas of one region of a regional keyspace. The eventual writes then stand for the writes
//! of other regions, and can have any timestamp.
//!
//! The model stores every promise before it replies. The product can send a promise earlier, and replaces a lost record with a higher
//! promise at startup. To the protocol, that is a stored promise followed by the prepare request of a proposer that crashed, which
//! the schedules already contain. The simulator checks the replacement (`sim/early_messages.rs`).
//!
//! # Invariants
//!
//! - S1: a ballot carries only one value.
//! - S3: chosen values form a chain.
//! - S4 and S5: the calls are linearizable. Eventual writes may join the order, and failed conditions count as reads.
//! - S6: each call takes effect at most once.
//! - S7: the eventual view never shows a value that was not chosen.
//! - S8: a read is answered once the faults stop.
//! - E1: a reply includes every eventual write that its session's coordinator had applied. The last read includes all
//!   eventual writes.
//! - The context of a reply covers the causes of its value, and etags never decrease.
//!
//! # Reading order
//!
//! The files are in `model/`:
//!
//! - `world.rs` and `schedule.rs`: the state, and the random steps of a schedule.
//! - `client.rs` and `calls.rs`: the clients and their results.
//! - `voter.rs`, `proposer.rs` and `reading.rs`: the acceptor, strong writes and strong reads.
//! - `kept.rs`, `delegation.rs` and `combining.rs`: optimizations of strong writes.
//! - `logs.rs`: the replication logs and the eventual view.
//! - `epochs.rs`: readmission after data loss.
//! - `ledger.rs`, `linear.rs` and `causes.rs`: the checks.
//! - `trace.rs`: the record of a schedule.
//! - `mutants.rs` and `script.rs`: deliberate bugs, and fixed schedules that expose the rare ones.
//!
//! [`seal`] is a separate model, of log sealing.

mod calls;
mod causes;
mod client;
mod combining;
mod delegation;
mod epochs;
mod kept;
mod ledger;
mod linear;
mod logs;
mod mutants;
mod proposer;
mod reading;
mod schedule;
pub mod script;
pub mod seal;
#[cfg(test)]
mod tests;
mod trace;
mod voter;
mod world;

use std::fmt;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};

use hansa_consistency::mutants::Rules;
use hansa_jepsen_check::parallel::in_parallel;
use xxhash_rust::xxh3::Xxh3;

#[cfg(feature = "mutants")]
pub use mutants::catch;
#[cfg(feature = "mutants")]
pub(crate) use mutants::has_mutant;
pub use mutants::mutants;

/// The options of a model run.
#[derive(Clone, Copy, Debug)]
pub struct ModelOptions {
    /// How many schedules.
    pub schedules: u64,
    /// The seed of the first schedule. Later schedules use consecutive seeds, so `schedules: 1, seed: seed + k` replays schedule `k`.
    pub seed: u64,
    /// The rules in force: [`Rules::default`] for all of them.
    pub rules: Rules,
    /// The number of failing schedules after which to stop.
    pub violations_max: usize,
}

impl Default for ModelOptions {
    fn default() -> ModelOptions {
        ModelOptions {
            schedules: 100_000,
            seed: 1,
            rules: Rules::default(),
            violations_max: 5,
        }
    }
}

/// A schedule that broke an invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ModelViolation {
    /// The schedule's seed.
    pub seed: u64,
    /// The violated invariant and the observed behavior.
    pub what: String,
    /// One line for each event of the schedule, followed by the clients' history.
    pub trace: Vec<String>,
}

impl fmt::Display for ModelViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.what)?;
        for line in &self.trace {
            writeln!(f, "  {line}")?;
        }
        write!(
            f,
            "replay: hansa-jepsen model --schedules 1 --seed {}",
            self.seed
        )
    }
}

/// The totals of a model run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ModelReport {
    /// Schedules run.
    pub schedules: u64,
    /// Strong calls made.
    pub calls: u64,
    /// Strong calls answered.
    pub completed: u64,
    /// Replies that the outcome is unknown (the request id is older than what is remembered).
    pub unknown: u64,
    /// Ballots chosen.
    pub chosen: u64,
    /// Groups that a delegate executed in one round trip.
    pub delegated: u64,
    /// Groups that another proposer combined with its own.
    pub combined: u64,
    /// Groups proposed under a reserved ballot, which was promised together with the previous accept.
    pub kept: u64,
    /// Strong reads that took one round trip.
    pub reads_one_round_trip: u64,
    /// Strong reads that sent an unproven ballot again.
    pub reads_helped: u64,
    /// Strong reads that were proposed, as a rule to absorb eventual state.
    pub reads_absorbed: u64,
    /// Acceptors that lost everything and were readmitted in a new epoch.
    pub readmitted: u64,
    /// A fingerprint of all traces: equal for equal options and code.
    pub trace_hash: u64,
    /// Schedules that broke an invariant, at most [`ModelOptions::violations_max`].
    pub violations: Vec<ModelViolation>,
}

impl fmt::Display for ModelReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "model: {} schedules, {} of {} calls completed ({} unknown outcomes), {} ballots chosen, \
             {} groups delegated, {} combined, {} under kept ballots, reads: {} in one round trip, {} helped, {} absorbed, {} acceptors readmitted, \
             trace {:016x}, {} violations",
            self.schedules,
            self.completed,
            self.calls,
            self.unknown,
            self.chosen,
            self.delegated,
            self.combined,
            self.kept,
            self.reads_one_round_trip,
            self.reads_helped,
            self.reads_absorbed,
            self.readmitted,
            self.trace_hash,
            self.violations.len()
        )
    }
}

/// Runs all schedules, or until `violations_max` have failed. The same options always give the same report.
///
/// A panic in the product's code (a failed assertion) is a violation too.
#[must_use]
pub fn run(options: ModelOptions) -> ModelReport {
    let mut report = ModelReport::default();
    let mut fingerprint = Xxh3::new();
    let run = move |seed| guarded(seed, options.rules, false);
    let outcomes = in_parallel(options.seed, options.schedules, run);
    for (outcome, seed) in outcomes.zip(options.seed..) {
        outcome.fingerprint.hash(&mut fingerprint);
        report.add(&outcome);
        if let Some(what) = outcome.violation {
            report.violations.push(ModelViolation {
                seed,
                what,
                trace: trace(seed, options.rules),
            });
            if report.violations.len() >= options.violations_max {
                break;
            }
        }
    }
    report.trace_hash = fingerprint.finish();
    report
}

/// Returns the readable trace of one schedule, followed by the clients' history. Returns nothing if the schedule panics.
#[must_use]
pub fn trace(seed: u64, rules: Rules) -> Vec<String> {
    guarded(seed, rules, true).lines
}

/// Runs one schedule; a panic becomes its violation.
fn guarded(seed: u64, rules: Rules, readable: bool) -> schedule::Outcome {
    let run = catch_unwind(AssertUnwindSafe(|| schedule::run(seed, rules, readable)));
    let what = match run {
        Ok(Some(outcome)) => return outcome,
        Ok(None) => "the model's row has no valid name".to_owned(),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
            format!("assertion: {}", text.unwrap_or_default())
        }
    };
    schedule::Outcome {
        fingerprint: seed,
        calls: 0,
        completed: 0,
        chosen: 0,
        counts: world::Counts::default(),
        violation: Some(what),
        lines: Vec::new(),
    }
}

impl ModelReport {
    fn add(&mut self, outcome: &schedule::Outcome) {
        self.schedules += 1;
        self.calls += outcome.calls;
        self.completed += outcome.completed;
        self.chosen += outcome.chosen;
        self.unknown += outcome.counts.unknown;
        self.reads_one_round_trip += outcome.counts.one_round_trip;
        self.reads_helped += outcome.counts.helped;
        self.reads_absorbed += outcome.counts.absorbed;
        self.delegated += outcome.counts.delegated;
        self.combined += outcome.counts.combined;
        self.kept += outcome.counts.kept;
        self.readmitted += outcome.counts.readmitted;
    }
}
