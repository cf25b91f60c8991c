//! Hedged reads: a read that gets no reply in time is also sent to a second endpoint.
//!
//! A hung node blocks its callers for several seconds, until its connection is considered broken. A read can safely run
//! twice, so the client also sends it to the next endpoint and uses the first reply (Dean and Barroso, The Tail at
//! Scale, 2013).
//!
//! Hedging must not double the load when all nodes are slow. A budget therefore limits the number of hedged reads,
//! unless the endpoint is known to be the only unresponsive one.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// How long a read waits, in addition to its expected round trips, before it is also sent to another endpoint.
pub(crate) const HEDGE_AFTER: Duration = Duration::from_millis(200);

/// The number of answered reads that earn one hedged read.
const READS_PER_HEDGE: u32 = 10;

/// The maximum number of hedged reads that the budget can hold.
const HEDGES_MAX: u32 = 10;

/// The budget for hedged reads.
#[derive(Debug)]
pub(crate) struct Hedges {
    /// Answered reads that have not been spent on a hedged read.
    reads: AtomicU32,
}

impl Default for Hedges {
    fn default() -> Hedges {
        Hedges {
            reads: AtomicU32::new(HEDGES_MAX * READS_PER_HEDGE),
        }
    }
}

impl Hedges {
    /// Records an answered read.
    pub(crate) fn answered(&self) {
        self.change(|reads| Some(reads + 1).filter(|it| *it <= HEDGES_MAX * READS_PER_HEDGE));
    }

    /// Takes one hedged read from the budget. Returns false if the budget is empty.
    pub(crate) fn take(&self) -> bool {
        self.change(|reads| reads.checked_sub(READS_PER_HEDGE))
    }

    fn change(&self, change: impl FnMut(u32) -> Option<u32>) -> bool {
        let (set, fetch) = (Ordering::Relaxed, Ordering::Relaxed);
        self.reads.fetch_update(set, fetch, change).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_in_ten_is_hedged_when_all_nodes_are_slow() {
        let hedges = Hedges::default();
        let taken = |reads: u32| {
            let slow = |_: &u32| {
                hedges.answered();
                hedges.take()
            };
            (0..reads).filter(slow).count() as u32
        };
        // The saved budget, plus the budget that these reads earn.
        assert_eq!(taken(10_000), HEDGES_MAX + 1000 - 1);
    }
}
