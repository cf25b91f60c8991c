//! Decides which totals a counter's increments can produce.

use std::collections::BTreeSet;

use super::index::{Increment, Operation, Outcome, split};

/// The maximum number of distinct sums of increments with an unknown outcome.
const MAX_SUMS: usize = 1 << 16;

/// The possible sums of `acked` and any subset of `open`; `None` if there are too many.
pub(super) fn sums(acked: i64, open: impl Iterator<Item = i64>) -> Option<BTreeSet<i64>> {
    let mut sums = BTreeSet::from([acked]);
    for amount in open {
        let more: Vec<i64> = sums.iter().map(|sum| sum + amount).collect();
        sums.extend(more);
        if sums.len() > MAX_SUMS {
            return None;
        }
    }
    Some(sums)
}

/// The increments of one counter, summed up.
#[derive(Debug, Default)]
pub(super) struct Totals {
    acked: u64,
    invoked: u64,
    /// The strong parts that are possible; empty if there are too many.
    strong: BTreeSet<i64>,
}

impl Totals {
    /// Sums up `operations`, whose decoded increments are `increments`.
    pub(super) fn of(operations: &[Operation<'_>], increments: &[Option<Increment>]) -> Self {
        let mut totals = Self::default();
        let mut acked = 0;
        let mut open = Vec::new();
        for (operation, increment) in operations.iter().zip(increments) {
            match (increment, operation.outcome) {
                (Some(Increment::Low(bit)), Outcome::Ok) => totals.acked |= bit,
                (Some(Increment::Low(bit)), Outcome::Unknown) => totals.invoked |= bit,
                (Some(Increment::High(units)), Outcome::Ok) => acked += units,
                (Some(Increment::High(units)), Outcome::Unknown) => open.push(units),
                _ => {}
            }
        }
        totals.invoked |= totals.acked;
        totals.strong = sums(acked, open.into_iter().copied()).unwrap_or_default();
        totals
    }

    /// Checks that `total` is a possible final total: it counts each acknowledged increment once, and each increment
    /// with an unknown outcome at most once. Otherwise returns an explanation.
    ///
    /// # Errors
    /// When too many sums are possible.
    pub(super) fn explain(&self, total: i64) -> Result<Option<String>, String> {
        let (strong, mask) = split(total);
        let lost = self.acked & !mask;
        if lost != 0 {
            return Ok(Some(format!(
                "total {total} lacks acknowledged increments {lost}"
            )));
        }
        let alien = mask & !self.invoked;
        if alien != 0 {
            return Ok(Some(format!(
                "total {total} contains {alien}, which was never added or whose increment failed"
            )));
        }
        if self.strong.is_empty() {
            return Err("too many strong increments of unknown outcome".to_owned());
        }
        Ok((!self.strong.contains(&strong)).then(|| {
            let sums = (self.strong.first(), self.strong.last());
            let (low, high) = (sums.0.unwrap_or(&0), sums.1.unwrap_or(&0));
            format!(
                "the strong part of total {total} is {strong}, which is not a possible sum of the strong \
                 increments (sums range from {low} to {high})"
            )
        }))
    }
}
