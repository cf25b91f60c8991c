//! Counts the comparisons of replies, so that a test can show that each rule is applied.

use std::collections::BTreeMap;

const TOKENS: &str = "reply_tokens";
pub(super) const RECEIPTS: &str = "reply_receipts";
const WRITES: &str = "logged_writes";

/// A kind of comparison.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs, reason = "`Count::rule` names the rule of each variant")]
pub enum Count {
    RequestToken,
    ForwardedToken,
    OwnEntry,
    FailedCondition,
    RegisterVersion,
    ReturnedRow,
    OmittedRow,
    Expiry,
    Contributions,
    Level,
    StalenessBound,
    AcknowledgedEntry,
    RequestedRegions,
    DurableRegions,
    Voter,
    Dependencies,
    OwnExpiry,
    KeptExpiry,
    TouchedVersion,
}

impl Count {
    /// The property and the rule to which the comparison belongs.
    pub(super) fn rule(self) -> (&'static str, &'static str) {
        match self {
            Count::RequestToken => (TOKENS, "K1"),
            Count::ForwardedToken => (TOKENS, "K2"),
            Count::OwnEntry | Count::FailedCondition => (TOKENS, "K3"),
            Count::RegisterVersion => (TOKENS, "K4"),
            Count::ReturnedRow | Count::OmittedRow | Count::Expiry => (TOKENS, "K5"),
            Count::Contributions => (TOKENS, "K6"),
            Count::Level | Count::StalenessBound => (RECEIPTS, "P1"),
            Count::AcknowledgedEntry => (RECEIPTS, "P2"),
            Count::RequestedRegions => (RECEIPTS, "P3"),
            Count::DurableRegions => (RECEIPTS, "P4"),
            Count::Voter => (RECEIPTS, "P5"),
            Count::Dependencies => (WRITES, "W1"),
            Count::OwnExpiry => (WRITES, "W2"),
            Count::KeptExpiry => (WRITES, "W3"),
            Count::TouchedVersion => (WRITES, "W4"),
        }
    }
}

/// The comparisons of one or more runs.
#[derive(Clone, Debug, Default)]
pub struct Counts(BTreeMap<Count, u64>);

impl Counts {
    pub(super) fn add(&mut self, kind: Count) {
        *self.0.entry(kind).or_default() += 1;
    }

    /// Returns one count.
    pub fn get(&self, kind: Count) -> u64 {
        self.0.get(&kind).copied().unwrap_or(0)
    }

    /// Adds the counts of other runs.
    pub fn merge(&mut self, other: &Counts) {
        for (kind, count) in &other.0 {
            *self.0.entry(*kind).or_default() += count;
        }
    }
}
