//! The rules of counters and quotas: the value is the sum of the increments that count.
//!
//! An increment of a counter counts until a delete has seen it, or until the counter expires. Each increment has an interval of one time
//! to live, and overlapping intervals form a *run*. An increment counts at least for its own interval, and at most until its run ends.

use std::collections::BTreeSet;

use hansa_consistency::clock::Hlc;

use super::{Expected, Values, View};
use crate::sim::reference::call::{Call, Span, Truth};
use crate::sim::reference::history::{Change, Write};

/// With more uncertain increments than this, the model permits every total between the extremes, which takes less time.
const ENUMERATED_MAX: usize = 8;

pub(super) fn expected(view: &View<'_>) -> Expected {
    let counter = Counter::new(view);
    let expires = counter.expires();
    let sums = Sums::of(&counter.increments, |increment| {
        let has_expired = match expires {
            Truth::No => Truth::No,
            Truth::Maybe => view.is_after(increment.expiry()).min(Truth::Maybe),
            Truth::Yes => counter.has_expired(increment),
        };
        view.has_undeleted(increment).min(has_expired.negated())
    });
    let expiry = match expires {
        Truth::No => Span::NEVER,
        Truth::Maybe => Span {
            low: Hlc::ZERO,
            ..Span::NEVER
        },
        Truth::Yes => counter.expiry(),
    };
    let may_be_absent = sums.required.is_empty();
    let may_be_deleted = !view.select(|it| matches!(it, Change::Delete)).is_empty();
    Expected {
        may_be_absent,
        may_read_zero: may_be_absent && may_be_deleted,
        values: Values::Totals(sums.totals().into_iter().collect(), expiry),
    }
}

/// A quota is never negative. It shows 0 if a replica has received a decrement or shares before the increment that covers them.
pub(super) fn expected_quota(view: &View<'_>) -> Expected {
    let sums = Sums::of(&view.writes, |it| view.has(it));
    let mut totals = sums.totals();
    let may_be_absent = sums.required.is_empty();
    let may_be_negative = totals.first().is_some_and(|it| *it < 0);
    if !sums.optional.is_empty() && (may_be_absent || may_be_negative) {
        totals.insert(0);
    }
    let totals = totals.into_iter().filter(|it| *it >= 0).collect();
    Expected::new(may_be_absent, Values::Totals(totals, Span::NEVER))
}

/// The amounts of the increments that must count, and of those that may count.
#[derive(Default)]
struct Sums {
    required: Vec<i64>,
    optional: Vec<i64>,
}

impl Sums {
    fn of(writes: &[&Write], counts: impl Fn(&Write) -> Truth) -> Sums {
        let mut sums = Sums::default();
        for write in writes.iter().copied() {
            match (&write.change, counts(write)) {
                (Change::Increment(amount), Truth::Yes) => sums.required.push(*amount),
                (Change::Increment(amount), Truth::Maybe) => sums.optional.push(*amount),
                _ => {}
            }
        }
        sums
    }

    /// The possible totals if at least one increment counts.
    fn totals(&self) -> BTreeSet<i64> {
        let base: i64 = self.required.iter().sum();
        if self.optional.len() > ENUMERATED_MAX {
            let down: i64 = self.optional.iter().filter(|it| **it < 0).sum();
            let up: i64 = self.optional.iter().filter(|it| **it > 0).sum();
            return (base + down..=base + up).collect();
        }
        let mut totals = BTreeSet::new();
        if !self.required.is_empty() {
            totals.insert(base);
        }
        for amount in &self.optional {
            let with_it: Vec<i64> = totals.iter().map(|total: &i64| total + amount).collect();
            totals.extend(with_it);
            totals.insert(base + amount);
        }
        totals
    }
}

/// The increments that a read of a counter may have seen.
struct Counter<'a> {
    view: &'a View<'a>,
    /// The increments, ordered by the lower bounds of their timestamps.
    increments: Vec<&'a Write>,
    /// Whether some of them were made before the keyspace had a time to live.
    has_permanent: bool,
    /// If so, the deletes after which the counter starts again with a time to live. No increment is concurrent with such a delete.
    restarts: Vec<&'a Write>,
}

impl<'a> Counter<'a> {
    fn new(view: &'a View<'a>) -> Counter<'a> {
        let mut increments = view.select(|it| matches!(it, Change::Increment(_)));
        increments.sort_by_key(|it| it.call.stamp().low);
        let has_permanent = increments.iter().any(|it| it.ttl.is_none());
        let mut restarts = view.select(|it| has_permanent && matches!(it, Change::Delete));
        restarts.retain(|delete| {
            increments.iter().all(|it| {
                delete.call.saw(&it.call) == Truth::Yes
                    || (it.ttl.is_some() && it.call.saw(&delete.call) == Truth::Yes)
            })
        });
        Counter {
            view,
            increments,
            has_permanent,
            restarts,
        }
    }

    /// Whether a call has certainly found the counter without an increment that never expires.
    fn finds_expiring(&self, call: &Call) -> bool {
        let mut restarts = self.restarts.iter();
        !self.has_permanent || restarts.any(|it| call.observed(&it.call) == Truth::Yes)
    }

    /// Whether the counter has an expiry time. An increment without a time to live keeps it from expiring until it is deleted.
    fn expires(&self) -> Truth {
        let increments = || self.increments.iter().copied();
        let stays = |it: &Write| it.ttl.is_none() && self.view.has_undeleted(it) == Truth::Yes;
        if increments().all(|it| it.ttl.is_none()) || increments().any(stays) {
            Truth::No
        } else if self.finds_expiring(self.view.reader) {
            Truth::Yes
        } else {
            Truth::Maybe
        }
    }

    /// The bounds of the time at which the last run ends. Deleted increments also extend a run.
    fn expiry(&self) -> Span {
        let mut bounds = Span::at(Hlc::ZERO);
        for increment in self.increments.iter().filter(|it| it.ttl.is_some()) {
            bounds.high = bounds.high.max(increment.expiry().high);
            if self.view.has(increment) == Truth::Yes && self.finds_expiring(&increment.call) {
                bounds.low = bounds.low.max(increment.expiry().low);
            }
        }
        bounds
    }

    /// Whether an increment has stopped counting.
    ///
    /// It certainly counts beyond its own interval only if the reader knows that the run continues, and every later writer knew it too.
    /// A writer that has found the counter expired starts again from 0.
    fn has_expired(&self, increment: &Write) -> Truth {
        let (own, now) = (increment.expiry(), self.view.reader.moment());
        if now.high < own.low {
            return Truth::No;
        }
        if self.latest_end_of_run(increment) <= now.low {
            return Truth::Yes;
        }
        let knows_run = |call: &Call| {
            let at = call.moment().high.min(now.high);
            at < own.low || at < self.known_end_of_run(increment, call)
        };
        let mut writers = self.increments.iter().map(|it| &it.call);
        match knows_run(self.view.reader) && writers.all(knows_run) {
            true => Truth::No,
            false => Truth::Maybe,
        }
    }

    /// An upper bound for the end of an increment's run.
    fn latest_end_of_run(&self, increment: &Write) -> Hlc {
        let mut end = increment.expiry().high;
        for other in self.increments.iter().filter(|it| it.ttl.is_some()) {
            if other.call.stamp().low <= end {
                end = end.max(other.expiry().high);
            }
        }
        end
    }

    /// A lower bound for the end of an increment's run, from the other increments that a call has certainly seen.
    fn known_end_of_run(&self, increment: &Write, call: &Call) -> Hlc {
        let mut end = increment.expiry().low;
        for other in &self.increments {
            if other.call.stamp().high < end
                && other.call.request != call.request
                && call.observed(&other.call) == Truth::Yes
                && self.finds_expiring(&other.call)
            {
                end = end.max(other.expiry().low);
            }
        }
        end
    }
}
