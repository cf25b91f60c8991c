//! Monotonic reads: a read shows everything that earlier reads of its session showed (Terry and others 1994).
//!
//! The checker covers a session's operations at levels `session` and `strong`, on any node. `causality.rs` describes
//! the algorithm and its limits.

use super::Verdict;
use super::causality::{self, Guarantee};
use crate::history::History;

/// Name of the property.
pub const NAME: &str = "monotonic_reads";

/// Decides the property.
#[must_use]
pub fn check(history: &History) -> Verdict {
    causality::check(history, NAME, Guarantee::MonotonicReads)
}
