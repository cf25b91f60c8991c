//! A counter that can be deleted: a PN-counter (Shapiro et al., 2011) with observed resets.
//!
//! An *actor* is one writer: a node, or all strong operations together. A node that may have lost data continues as a new actor. Each actor
//! has two totals that only grow, one of its increments and one of its decrements. A delete records the totals that it observed as the
//! counter's *reset*. The value is the part of the totals that lies above the reset.
//!
//! Totals and resets both merge by taking the maximum for each actor. Two deletes that observed the same increment therefore
//! cancel it once, and an increment that no delete observed survives.
//!
//! The reset is never garbage-collected. An actor continues from its old totals, and a backup may contain them, so removing the
//! reset would bring the deleted increments back.
//!
//! Updates with a time to live are stored separately (`expiring/counter.rs`). A counter that has only such updates is
//! garbage-collected after it expires.

use std::collections::BTreeSet;

use crdts::VClock;

use super::expiring::Contributions;
use super::{Actor, Overflow, get_clock, join, put_clock, raise};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};

/// The tag that precedes the reset in the encoding, in place of an actor's tag. It exists from stored format 3 on.
const RESET_TAG: u8 = 2;

/// The tag that precedes the updates that have a time to live, in place of an actor's tag.
const EXPIRING_TAG: u8 = 3;

/// The sums of each actor's increments and decrements.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Totals {
    up: VClock<Actor>,
    down: VClock<Actor>,
}

impl Totals {
    fn sum(&self) -> i128 {
        let sum = |clock: &VClock<Actor>| clock.dots.values().map(|t| i128::from(*t)).sum::<i128>();
        sum(&self.up) - sum(&self.down)
    }

    fn merge(&mut self, other: &Totals) -> bool {
        let up = join(&mut self.up, &other.up);
        join(&mut self.down, &other.down) || up
    }

    fn with_actors(&self, rename: impl Fn(Actor) -> Actor) -> Totals {
        let renamed = |totals: &VClock<Actor>| {
            let mut renamed = VClock::default();
            for (actor, total) in &totals.dots {
                raise(&mut renamed, rename(*actor), *total);
            }
            renamed
        };
        Totals {
            up: renamed(&self.up),
            down: renamed(&self.down),
        }
    }
}

/// A counter: absolute totals per actor, and the part of them that was deleted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Counter {
    totals: Totals,
    /// The totals that deletes have observed, or `None` before the first delete. It never exceeds `totals`.
    reset: Option<Box<Totals>>,
    /// The updates that have a time to live. `totals` and `reset` do not include them.
    pub(super) expiring: Contributions,
}

impl Counter {
    /// One actor's totals of increments and decrements without a time to live, including those that were deleted.
    pub fn totals(&self, actor: Actor) -> (u64, u64) {
        (self.totals.up.get(&actor), self.totals.down.get(&actor))
    }

    /// The actors that have updates without a time to live.
    pub(crate) fn actors(&self) -> BTreeSet<Actor> {
        let Totals { up, down } = &self.totals;
        up.dots.keys().chain(down.dots.keys()).copied().collect()
    }

    /// The totals and resets of the actors that `keeps` selects.
    pub(super) fn part_of(&self, keeps: impl Fn(Actor) -> bool) -> Counter {
        let part = |totals: &Totals| {
            let mut part = totals.clone();
            part.up.dots.retain(|actor, _| keeps(*actor));
            part.down.dots.retain(|actor, _| keeps(*actor));
            part
        };
        Counter {
            totals: part(&self.totals),
            reset: self.reset.as_deref().map(|it| Box::new(part(it))),
            expiring: Contributions::default(),
        }
    }

    /// Creates a counter with the absolute totals of one actor, as a log entry carries it.
    pub fn of(actor: Actor, (up, down): (u64, u64)) -> Counter {
        let mut counter = Counter::default();
        raise(&mut counter.totals.up, actor, up);
        raise(&mut counter.totals.down, actor, down);
        counter
    }

    /// The totals after adding `amount` to `totals`.
    ///
    /// Adding 0 raises both totals by 1. The value stays the same, but a deleted counter exists again.
    ///
    /// # Errors
    /// [`Overflow`] when one of the totals would overflow.
    pub fn plus((up, down): (u64, u64), amount: i64) -> Result<(u64, u64), Overflow> {
        let by = amount.unsigned_abs();
        let (up, down) = match amount {
            0 => (up.checked_add(1), down.checked_add(1)),
            1.. => (up.checked_add(by), Some(down)),
            _ => (Some(up), down.checked_add(by)),
        };
        up.zip(down).ok_or(Overflow)
    }

    /// The change that deletes every increment and decrement that `self` holds.
    ///
    /// The change includes the totals, so it is correct on a replica that receives it before the increments.
    #[must_use]
    pub fn reset_observed(&self) -> Counter {
        Counter {
            totals: self.totals.clone(),
            reset: (!self.is_collectable()).then(|| Box::new(self.totals.clone())),
            expiring: self.expiring.reset_observed(),
        }
    }

    /// Whether the counter has updates without a time to live that no delete has observed. Such a counter does not expire.
    pub(super) fn is_permanent(&self) -> bool {
        match self.reset.as_deref() {
            Some(reset) => *reset != self.totals,
            None => self.totals != Totals::default(),
        }
    }

    /// When the counter expires, or [`Hlc::ZERO`] for never.
    pub(super) fn expires_at(&self) -> Hlc {
        match self.expiring.is_empty() || self.is_permanent() {
            true => Hlc::ZERO,
            false => self.expiring.end(),
        }
    }

    /// Whether all writes to the counter had a time to live.
    pub(super) fn is_collectable(&self) -> bool {
        !self.expiring.is_empty() && self.reset.is_none() && !self.is_permanent()
    }

    /// Returns the counter without the updates that had expired before its current updates began (see `expiring/counter.rs`).
    pub(super) fn without_earlier_runs(&self) -> Counter {
        Counter {
            totals: self.totals.clone(),
            reset: self.reset.clone(),
            expiring: self.expiring.last_run(),
        }
    }

    /// Whether the counter was deleted, and every update was observed by a delete.
    pub fn is_deleted(&self) -> bool {
        let was_written = self.has_reset() || !self.expiring.is_empty();
        was_written && !self.is_permanent() && self.expiring.is_deleted()
    }

    /// Whether the counter holds a reset.
    pub(crate) fn has_reset(&self) -> bool {
        self.reset.is_some()
    }

    /// The value, whether or not the counter has expired.
    ///
    /// # Errors
    /// [`Overflow`] when it is outside 64 bits.
    pub fn total(&self) -> Result<i64, Overflow> {
        let deleted = self.reset.as_deref().map_or(0, Totals::sum);
        i64::try_from(self.totals.sum() - deleted + self.expiring.sum()).map_err(|_| Overflow)
    }

    /// Adds the totals of `other` instead of merging them. This is a deliberate bug, which only tests enable.
    #[cfg(feature = "mutants")]
    pub(crate) fn add_totals(&mut self, other: &Counter) {
        let (Totals { up, down }, other) = (&mut self.totals, &other.totals);
        for (mine, theirs) in [(up, &other.up), (down, &other.down)] {
            for (actor, total) in &theirs.dots {
                let sum = mine.get(actor).saturating_add(*total);
                raise(mine, *actor, sum);
            }
        }
    }

    /// The same counter with its actors renamed.
    pub(super) fn with_actors(&self, rename: impl Fn(Actor) -> Actor) -> Counter {
        let reset = self.reset.as_ref();
        Counter {
            totals: self.totals.with_actors(&rename),
            reset: reset.map(|reset| Box::new(reset.with_actors(&rename))),
            expiring: self.expiring.with_actors(&rename),
        }
    }

    pub(super) fn merge(&mut self, other: &Counter) -> bool {
        let mut changed = self.totals.merge(&other.totals);
        changed |= self.expiring.merge(&other.expiring);
        if let Some(theirs) = &other.reset {
            changed |= self.reset.is_none();
            changed |= self.reset.get_or_insert_default().merge(theirs);
        }
        changed
    }
}

/// The list of increments by actor, then the list of decrements. The reset and the expiring updates are additional items at the
/// end of the first list, so a counter without them has the same bytes in every stored format.
impl Encode for Counter {
    fn encode(&self, out: &mut Encoder) {
        let up = &self.totals.up.dots;
        let has_expiring = !self.expiring.is_empty();
        out.number(up.len() as u64 + u64::from(self.has_reset()) + u64::from(has_expiring));
        for (actor, total) in up {
            out.put(actor);
            out.number(*total);
        }
        if let Some(reset) = &self.reset {
            out.u8(RESET_TAG);
            put_clock(out, &reset.up);
            put_clock(out, &reset.down);
        }
        if has_expiring {
            out.u8(EXPIRING_TAG);
            out.put(&self.expiring);
        }
        put_clock(out, &self.totals.down);
    }

    fn decode(input: &mut Decoder) -> Decoded<Counter> {
        let mut counter = Counter::default();
        let items: u32 = input.small("clock")?;
        for item in 1..=items {
            let tag = input.u8("counter item")?;
            if tag == EXPIRING_TAG && item == items {
                counter.expiring = input.get()?;
            } else if tag > EXPIRING_TAG || counter.has_reset() {
                return Err(DecodeError::Malformed {
                    what: "counter item",
                });
            } else if tag == RESET_TAG && items - item <= 1 {
                let (up, down) = (get_clock(input)?, get_clock(input)?);
                counter.reset = Some(Box::new(Totals { up, down }));
            } else {
                let actor = Actor::decode_tagged(tag, input)?;
                raise(&mut counter.totals.up, actor, input.get()?);
            }
        }
        counter.totals.down = get_clock(input)?;
        // The input may come from a backup file, so it is not trusted to keep the reset within the totals.
        if let Some(reset) = &counter.reset {
            counter.totals.merge(reset);
        }
        Ok(counter)
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Counter);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counter_without_a_reset_keeps_the_encoding_of_format_1() {
        let counter = Counter::of(Actor::Strong, (5, 2));
        assert_eq!(counter.to_record()[..], [1, 1, 0, 5, 1, 0, 2]);
        assert_eq!(Counter::default().to_record()[..], [1, 0, 0]);
    }

    #[test]
    fn counter_with_a_reset_has_a_fixed_encoding() {
        let deleted = Counter::of(Actor::Strong, (5, 0)).reset_observed();
        assert_eq!(deleted.to_record()[..], [1, 2, 0, 5, 2, 1, 0, 5, 0, 0]);
    }

    #[test]
    fn counter_exists_again_after_adding_zero() {
        let mut counter = Counter::default().reset_observed();
        assert!(counter.is_deleted() && !Counter::default().is_deleted());
        let totals = Counter::plus(counter.totals(Actor::Strong), 0).unwrap();
        counter.merge(&Counter::of(Actor::Strong, totals));
        assert_eq!((counter.is_deleted(), counter.total()), (false, Ok(0)));
    }

    #[test]
    fn counter_that_overflowed_can_be_deleted() {
        let mut counter = Counter::of(Actor::Strong, (u64::MAX, 0));
        assert_eq!(counter.total(), Err(Overflow));
        counter.merge(&counter.reset_observed());
        assert_eq!(counter.total(), Ok(0));
    }
}
