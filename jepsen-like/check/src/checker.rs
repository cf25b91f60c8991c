//! Checkers: functions that test a history against one guarantee each.
//!
//! A checker reads a [`History`] and returns a [`Verdict`]. [`ALL`] lists the checkers, and [`check_all`] runs them.
//! Each checker's file begins with the definition of its property and the source of that definition.
//!
//! # Terms
//!
//! - An operation is *invoked* when the client sends it, and *completes* when the client stops waiting.
//! - A write is *acknowledged* if it succeeded. After a timeout its *outcome is unknown*: it may take effect at any
//!   time after its invocation, or never.
//! - An *attempt* is one try of a request. All attempts with the same request ID form one operation.
//! - A *final read* is made after all faults have healed and replication has finished.
//!
//! # Invariants
//!
//! - A checker is pure: the same history always gets the same verdict.
//! - A checker reports only violations that the history proves.
//! - A checker that cannot decide returns [`Verdict::Unknown`], which counts as a failure.
//!
//! # Reading order
//!
//! Start with the checkers that apply to registers, counters and sets:
//!
//! - [`well_formed`]: the history follows the format's rules, which the other checkers assume.
//! - [`durability`]: no acknowledged write is lost.
//! - [`convergence`]: all replicas end in the same state.
//! - [`phantom`]: reads never show failed or nonexistent writes.
//! - [`linearizable`]: strong operations are linearizable per key.
//! - [`read_your_writes`], [`monotonic_reads`], [`monotonic_writes`] and [`writes_follow_reads`]: the session
//!   guarantees, all implemented in `causality.rs`.
//! - [`ranges`]: scans respect their bounds, order and limit.
//! - [`request_ids`]: a retried write takes effect at most once.
//! - [`receipts`] and [`staleness`]: the receipts in replies are accurate.
//! - [`availability`] and [`resources`]: nodes keep serving during faults, and their resource use is bounded.
//!
//! [`counter_bounds`], [`counter_deletes`], [`atomic`], [`quotas`], [`siblings`], [`bundles`] and [`distincts`] each
//! cover one value type or operation. The remaining files are helpers:
//!
//! - `index.rs`: groups operations by key, and joins the attempts of each request.
//! - `spread.rs`: splits multi-key operations into single-key operations.
//! - `finals.rs`: finds missing final reads.
//! - `order.rs`: decides which earlier operations a read must have seen.
//! - `totals.rs`: decides which totals a counter's increments can produce.
//! - `receipt.rs`: parses receipts.
//! - [`edn`]: exports a history for Jepsen's checkers.
//! - `testing.rs`: builds histories for tests.

use crate::history::History;

pub mod atomic;
pub mod availability;
pub mod bundles;
mod causality;
pub mod convergence;
pub mod counter_bounds;
pub mod counter_deletes;
pub mod distincts;
pub mod durability;
pub mod edn;
mod finals;
mod index;
pub mod linearizable;
pub mod monotonic_reads;
pub mod monotonic_writes;
mod order;
pub mod phantom;
pub mod quotas;
pub mod ranges;
pub mod read_your_writes;
mod receipt;
pub mod receipts;
pub mod request_ids;
pub mod resources;
pub mod siblings;
mod spread;
pub mod staleness;
#[cfg(test)]
mod testing;
mod totals;
pub mod well_formed;
pub mod writes_follow_reads;

/// A checker's result for a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The property holds in this history.
    Ok,
    /// The property does not hold.
    Violation(Violation),
    /// The checker could not decide. Counts as a failure.
    Unknown {
        /// The missing information, or the limit that was reached.
        why: String,
    },
}

impl Verdict {
    /// Whether the property was proved to hold in this history.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        matches!(self, Self::Ok)
    }
}

/// A proof that a property does not hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the property, as in [`ALL`].
    pub property: &'static str,
    /// One or two sentences that contrast the observed behavior with the guarantee.
    pub explanation: String,
    /// The operations that prove it, as positions in [`History::records`], by time of invocation.
    pub operations: Vec<usize>,
}

impl Violation {
    /// Renders the explanation, followed by each operation with its line number.
    #[must_use]
    pub fn render(&self, history: &History) -> String {
        let mut text = format!("{}: {}", self.property, self.explanation);
        for &position in &self.operations {
            if let Some(record) = history.records.get(position) {
                text += &format!("\n  line {}: {}", position + 1, record.describe());
            }
        }
        text
    }

    /// Builds a violation verdict. Its operations are sorted by time and deduplicated.
    fn verdict(
        history: &History,
        property: &'static str,
        explanation: String,
        mut operations: Vec<usize>,
    ) -> Verdict {
        operations.sort_by_key(|&position| (history.records[position].invoke_ns, position));
        operations.dedup();
        Verdict::Violation(Self {
            property,
            explanation,
            operations,
        })
    }
}

/// A property and the function that decides it.
#[derive(Clone, Copy, Debug)]
pub struct Property {
    /// Its name in verdicts and reports.
    pub name: &'static str,
    /// The checker. It is pure: the same history always gets an identical verdict.
    pub check: fn(&History) -> Verdict,
}

/// Every property, in report order. Well-formedness comes first, because the other checkers assume it.
pub const ALL: &[Property] = &[
    Property {
        name: well_formed::NAME,
        check: well_formed::check,
    },
    Property {
        name: linearizable::NAME,
        check: linearizable::check,
    },
    Property {
        name: read_your_writes::NAME,
        check: read_your_writes::check,
    },
    Property {
        name: monotonic_reads::NAME,
        check: monotonic_reads::check,
    },
    Property {
        name: monotonic_writes::NAME,
        check: monotonic_writes::check,
    },
    Property {
        name: writes_follow_reads::NAME,
        check: writes_follow_reads::check,
    },
    Property {
        name: durability::NAME,
        check: durability::check,
    },
    Property {
        name: convergence::NAME,
        check: convergence::check,
    },
    Property {
        name: phantom::NAME,
        check: phantom::check,
    },
    Property {
        name: request_ids::NAME,
        check: request_ids::check,
    },
    Property {
        name: counter_bounds::NAME,
        check: counter_bounds::check,
    },
    Property {
        name: counter_deletes::NAME,
        check: counter_deletes::check,
    },
    Property {
        name: atomic::NAME,
        check: atomic::check,
    },
    Property {
        name: ranges::NAME,
        check: ranges::check,
    },
    Property {
        name: quotas::NAME,
        check: quotas::check,
    },
    Property {
        name: siblings::NAME,
        check: siblings::check,
    },
    Property {
        name: bundles::NAME,
        check: bundles::check,
    },
    Property {
        name: distincts::NAME,
        check: distincts::check,
    },
    Property {
        name: staleness::NAME,
        check: staleness::check,
    },
    Property {
        name: receipts::NAME,
        check: receipts::check,
    },
    Property {
        name: availability::NAME,
        check: availability::check,
    },
    Property {
        name: resources::NAME,
        check: resources::check,
    },
];

/// Runs every checker of [`ALL`], in its order.
#[must_use]
pub fn check_all(history: &History) -> Vec<(&'static str, Verdict)> {
    ALL.iter()
        .map(|property| (property.name, (property.check)(history)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;
    use crate::history::{Datum, Op};

    #[test]
    fn a_good_run_passes_every_checker_and_violations_are_readable() {
        let put = op(1, Op::Put, Session, 1, 2)
            .text("a")
            .etag("1")
            .session("s");
        let get = op(1, Op::Get, Strong, 5, 6)
            .text("a")
            .etag("1")
            .session("s");
        let end = |region| last(region, Some(Datum::Text("a".into()))).etag("1");
        let good = history([put.clone(), get, end("eu"), end("us")]);
        let verdicts = check_all(&good);
        assert_eq!(verdicts.len(), ALL.len());
        for (name, verdict) in verdicts {
            assert!(verdict.is_ok(), "{name}: {verdict:?}");
        }
        let get = op(1, Op::Get, Strong, 5, 6).session("s");
        let bad = history([put, get]);
        let Verdict::Violation(violation) = read_your_writes::check(&bad) else {
            panic!("a lost write passed");
        };
        assert_eq!(
            violation.render(&bad),
            "read_your_writes: session s: version none is below version 1, which the session itself wrote before\n\
             \x20 line 1: process 1 session s session put t/k a [1..2] ok etag 1\n\
             \x20 line 2: process 1 session s strong get t/k nothing [5..6] ok"
        );
    }
}
