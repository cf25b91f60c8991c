//! The updates of a counter that has a time to live.
//!
//! Each actor (writer) has one [`Contribution`]: its totals, and the interval from its first update until its last update expires.
//! Overlapping intervals form a *run*. Only the last run counts, and the counter expires at the end of that run.
//!
//! For example, with a time to live of 10, A adds 5 at time 0 and B adds 1 at time 8. The value is 6 until time 18. If C adds 2 at
//! time 30, the value is 2, whether or not C had received the earlier updates.
//!
//! An actor keeps adding to its contribution as long as the contribution belongs to the last run and the run has not expired. Otherwise
//! it starts a new contribution from zero, which replaces the old one in a merge. A removed row therefore does not have to remember any
//! totals.

use std::collections::BTreeMap;

use super::Writer;
use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::mutants::Mutant;
use crate::value::{Actor, Counter, Overflow};

/// The updates that one actor has made since `start`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Contribution {
    /// The timestamp of the first update. It identifies the contribution among those of its actor.
    start: Hlc,
    /// When the updates expire, unless the run continues.
    end: Hlc,
    /// The sums of the increments and of the decrements.
    totals: (u64, u64),
    /// The part of `totals` that was deleted. A delete cancels only the updates that its writer had seen.
    reset: (u64, u64),
}

fn max_of_each(a: (u64, u64), b: (u64, u64)) -> (u64, u64) {
    (a.0.max(b.0), a.1.max(b.1))
}

impl Contribution {
    fn empty(start: Hlc) -> Contribution {
        Contribution {
            start,
            end: start,
            totals: (0, 0),
            reset: (0, 0),
        }
    }

    fn sum(&self) -> i128 {
        i128::from(self.totals.0 - self.reset.0) - i128::from(self.totals.1 - self.reset.1)
    }

    fn merge(&mut self, other: &Contribution) {
        if other.start > self.start {
            *self = *other;
        } else if other.start == self.start {
            self.end = self.end.max(other.end);
            self.totals = max_of_each(self.totals, other.totals);
            self.reset = max_of_each(self.reset, other.reset);
        }
    }
}

/// The latest contribution of each actor.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(in crate::value) struct Contributions(BTreeMap<Actor, Contribution>);

impl Contributions {
    pub(in crate::value) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the last run ends, or [`Hlc::ZERO`] if there are no contributions.
    pub(in crate::value) fn end(&self) -> Hlc {
        self.0.values().map(|it| it.end).max().unwrap_or(Hlc::ZERO)
    }

    pub(super) fn latest_start(&self) -> Hlc {
        let starts = self.0.values().map(|it| it.start);
        starts.max().unwrap_or(Hlc::ZERO)
    }

    /// When the last run starts.
    fn run_start(&self) -> Hlc {
        let mut run_start = self.latest_start();
        let overlapping = |at: Hlc| {
            let spanning = self.0.values().filter(|it| it.start < at && at < it.end);
            spanning.map(|it| it.start).min()
        };
        while let Some(earlier) = overlapping(run_start) {
            run_start = earlier;
        }
        run_start
    }

    fn counted(&self) -> impl Iterator<Item = (&Actor, &Contribution)> {
        let run_start = self.run_start();
        self.0.iter().filter(move |(_, it)| it.start >= run_start)
    }

    /// The contributions of the last run.
    pub(in crate::value) fn last_run(&self) -> Contributions {
        Contributions(self.counted().map(|(actor, it)| (*actor, *it)).collect())
    }

    /// The value of the last run.
    pub(in crate::value) fn sum(&self) -> i128 {
        self.counted().map(|(_, it)| it.sum()).sum()
    }

    /// Whether every update of the last run was deleted.
    pub(in crate::value) fn is_deleted(&self) -> bool {
        self.counted().all(|(_, it)| it.reset == it.totals)
    }

    /// The same contributions with all of their updates deleted.
    pub(in crate::value) fn reset_observed(&self) -> Contributions {
        let mut deleted = self.clone();
        for contribution in deleted.0.values_mut() {
            contribution.reset = contribution.totals;
        }
        deleted
    }

    pub(in crate::value) fn with_actors(&self, rename: impl Fn(Actor) -> Actor) -> Contributions {
        let mut renamed = Contributions::default();
        for (actor, contribution) in &self.0 {
            renamed.insert(rename(*actor), contribution);
        }
        renamed
    }

    /// Replaces each time. `map` must keep the order of times.
    pub(in crate::value) fn map_times(&mut self, map: impl Fn(Hlc) -> Hlc) {
        for contribution in self.0.values_mut() {
            contribution.start = map(contribution.start);
            contribution.end = map(contribution.end);
        }
    }

    /// Returns whether the merge changed anything.
    pub(in crate::value) fn merge(&mut self, other: &Contributions) -> bool {
        let mut changed = false;
        for (actor, contribution) in &other.0 {
            changed |= self.insert(*actor, contribution);
        }
        changed
    }

    fn insert(&mut self, actor: Actor, contribution: &Contribution) -> bool {
        let before = self.0.get(&actor).copied();
        let mut merged = before.unwrap_or(*contribution);
        merged.merge(contribution);
        self.0.insert(actor, merged);
        before != Some(merged)
    }

    /// The contribution to which the writer's next update belongs.
    fn current(&self, writer: Writer) -> Contribution {
        let now = writer.now.max(self.latest_start());
        let Some(own) = self.0.get(&writer.actor) else {
            return Contribution::empty(now);
        };
        let is_counted = own.start >= self.run_start() && now < self.end();
        if is_counted || writer.rules.broken(Mutant::ExpiredCounterContinues) {
            return *own;
        }
        Contribution::empty(now.max(Hlc(own.start.0.saturating_add(1))))
    }
}

impl Counter {
    /// The change that adds `amount`.
    pub(super) fn incremented(&self, amount: i64, writer: Writer) -> Result<Counter, Overflow> {
        let expires_at = self.expires_at();
        let is_expired = expires_at != Hlc::ZERO && expires_at <= writer.now;
        if !is_expired {
            self.total()?.checked_add(amount).ok_or(Overflow)?;
        }
        let Some(expiry) = writer.expiry.filter(|_| !self.is_permanent()) else {
            let totals = Counter::plus(self.totals(writer.actor), amount)?;
            let mut change = Counter::of(writer.actor, totals);
            if is_expired {
                // This update makes the counter permanent. Delete the expired run, or it would count again.
                change.expiring = self.expiring.reset_observed();
            }
            return Ok(change);
        };
        let mut own = self.expiring.current(writer);
        own.totals = Counter::plus(own.totals, amount)?;
        own.end = own.end.max(expiry);
        let mut change = Counter::default();
        change.expiring.insert(writer.actor, &own);
        Ok(change)
    }

    /// The change that deletes all observed updates.
    pub(super) fn deleted_by(&self, writer: Writer) -> Counter {
        if *self != Counter::default() {
            return self.reset_observed();
        }
        // The counter was never written, and an ordinary delete has no expiry time, so it would stay on disk permanently. Write an empty
        // contribution instead, which expires immediately and is then garbage-collected.
        let mut change = Counter::default();
        let empty = Contribution::empty(writer.now);
        change.expiring.insert(writer.actor, &empty);
        change
    }
}

impl Encode for Contribution {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.start);
        out.put(&self.end);
        out.put(&self.totals);
        out.put(&self.reset);
    }

    fn decode(input: &mut Decoder) -> Decoded<Contribution> {
        let (start, end): (Hlc, Hlc) = (input.get()?, input.get()?);
        let (totals, reset) = (input.get()?, input.get()?);
        // The input may come from a backup file, so enforce that `end` is at least `start` and that `totals` is at least `reset`.
        Ok(Contribution {
            start,
            end: end.max(start),
            totals: max_of_each(totals, reset),
            reset,
        })
    }
}

impl Encode for Contributions {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.0.iter().map(|(actor, it)| (*actor, *it)));
    }

    fn decode(input: &mut Decoder) -> Decoded<Contributions> {
        let listed = input.list::<(Actor, Contribution)>("contributions")?;
        Ok(Contributions(listed.into_iter().collect()))
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Contribution, Contributions);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::key::NodeId;
    use crate::version::Origin;

    proptest! {
        #[test]
        fn last_run_starts_after_the_last_gap_between_intervals(
            mut intervals in proptest::collection::vec((0_u64..20, 0_u64..6), 0..8),
        ) {
            let mut contributions = Contributions::default();
            for (incarnation, (start, length)) in (0..).zip(&intervals) {
                let actor = Actor::Origin(Origin { node: NodeId(0), incarnation });
                let end = Hlc(start + length);
                contributions.insert(actor, &Contribution { end, ..Contribution::empty(Hlc(*start)) });
            }
            intervals.sort_unstable();
            let (mut run_start, mut run_end) = (0, 0);
            for (start, length) in intervals {
                if start >= run_end {
                    run_start = start;
                }
                run_end = u64::max(run_end, start + length);
            }
            prop_assert_eq!(contributions.run_start(), Hlc(run_start));
        }
    }
}
