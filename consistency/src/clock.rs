//! Time in the core, and the hybrid logical clock (Kulkarni et al., 2014).
//!
//! The core never reads a system clock. The caller passes the monotonic time and the wall time into each step as
//! [`Now`].
//!
//! A hybrid clock value ([`Hlc`]) consists of milliseconds and a counter. A node's [`Clock`] follows wall time, never
//! moves backward, and advances past the timestamps that the node receives. Its values order eventual writes, number
//! ballots and make up session tokens. Safety does not depend on accurate wall clocks: a wrong clock can make
//! last-writer-wins unfair, but not inconsistent.
//!
//! Two rules protect the clock:
//!
//! * It rejects a remote timestamp that is more than [`CLOCK_AHEAD_MAX_MS`] ahead ([`ClockAhead`]), so that one wrong
//!   clock cannot pull all nodes into the future. `replica/sessions/time.rs` derives the wall time that a step uses.
//! * The node stores a *reserved* upper bound before values up to that bound leave the node. After a restart, the clock
//!   resumes at the bound, so it never issues a timestamp twice.

mod map;
mod status;

use std::time::Duration;

use crate::limits::{CLOCK_AHEAD_MAX_MS, CLOCK_RESERVE_MS};

pub(crate) use map::ClockMap;
pub use status::{ClockReport, JumpSchedule, TimeStatus};

/// The current time, which the caller provides for each *step* (the handling of one event).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// The time since a fixed point. It never moves backward, and includes time spent suspended (CLOCK_BOOTTIME).
    pub monotonic: Duration,
    /// The machine's wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl Now {
    /// The oldest timestamp within a retention period of `age`.
    pub(crate) fn oldest_kept(self, age: Duration) -> Hlc {
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Hlc::from_ms(self.wall_ms.saturating_sub(age_ms))
    }
}

/// A hybrid clock value: 48 bits of milliseconds, 16 bits of counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Hash)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The lowest timestamp.
    pub const ZERO: Hlc = Hlc(0);

    /// The first value of a millisecond.
    pub fn from_ms(ms: u64) -> Hlc {
        Hlc(ms << 16)
    }

    /// The millisecond part of the value.
    pub fn ms(self) -> u64 {
        self.0 >> 16
    }

    /// The value in milliseconds, rounded up, as clients see an expiration time.
    pub fn ms_rounded_up(self) -> u64 {
        self.0.div_ceil(Hlc::from_ms(1).0)
    }

    /// The value this many milliseconds later.
    pub fn plus_ms(self, ms: u64) -> Hlc {
        Hlc(self.0.saturating_add(ms << 16))
    }

    /// When a write with this timestamp and this time to live expires, or `None` for never.
    pub(crate) fn expiry(self, ttl: Option<Duration>) -> Option<Hlc> {
        ttl.map(|it| self.plus_ms(it.as_millis() as u64))
    }

    fn next(self) -> Hlc {
        Hlc(self.0 + 1)
    }
}

/// A remote timestamp is too far ahead of this node's time. The clock was not advanced.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a timestamp that is {ahead_ms} ms ahead of this node's clock (the limit is {CLOCK_AHEAD_MAX_MS} ms)"
)]
pub struct ClockAhead {
    /// How far the timestamp is ahead, in milliseconds.
    pub ahead_ms: u64,
}

/// One node's hybrid clock, with its durably reserved upper bound.
#[derive(Clone, Debug)]
pub struct Clock {
    last: Hlc,
    /// The newest value issued. `last` can be higher after the clock adopts a remote value.
    issued: Hlc,
    reserved: Hlc,
    /// An upper bound for the present time. Remote values are checked against it.
    present: Now,
    /// Whether the wall clock is ignored because it is not yet known to be right. A wrong wall clock would push this clock ahead
    /// permanently, because this clock never moves back.
    waits: bool,
}

impl Clock {
    /// Creates a clock that resumes at the bound reserved before a restart, which is zero at the first startup.
    pub fn resume(reserved: Hlc) -> Clock {
        Clock {
            last: reserved,
            issued: Hlc::ZERO,
            reserved,
            present: Now {
                monotonic: Duration::ZERO,
                wall_ms: reserved.ms(),
            },
            waits: false,
        }
    }

    /// The newest value issued or adopted.
    pub fn last(&self) -> Hlc {
        self.last
    }

    /// Issues a new value that is above every earlier value.
    pub fn tick(&mut self, now: Now) -> Hlc {
        self.last = self.last.next();
        debug_assert!(
            self.last > self.issued,
            "a tick is above every value issued before"
        );
        self.read(now)
    }

    /// Returns the current value without ticking. Values never decrease, but may repeat.
    pub fn read(&mut self, now: Now) -> Hlc {
        if !self.waits {
            self.last = self.moment(now);
        }
        debug_assert!(self.last >= self.issued, "the clock never moves backward");
        self.issued = self.last;
        self.last
    }

    /// The latest time known to have passed. The value is not issued, so it must not leave the node.
    pub fn moment(&self, now: Now) -> Hlc {
        self.last.max(Hlc::from_ms(now.wall_ms))
    }

    /// A recent value within the reserved bound, which can leave the node without waiting for a new bound to be stored.
    pub(crate) fn within_reserve(&self) -> Hlc {
        self.last.min(self.reserved)
    }

    /// Sets the present time against which remote values are checked, and whether `tick` and `read` ignore the wall time that they are
    /// given.
    pub fn set_bounds(&mut self, present: Now, waits: bool) {
        (self.present, self.waits) = (present, waits);
    }

    /// If this clock has run too far ahead, the time for which other nodes will still reject its values. Otherwise zero.
    pub fn ahead(&self) -> Duration {
        let latest = self.present.wall_ms + CLOCK_AHEAD_MAX_MS;
        Duration::from_millis(self.last.ms().saturating_sub(latest))
    }

    /// Checks whether a remote value is acceptable. A value that this clock has already reached is always acceptable.
    ///
    /// # Errors
    /// [`ClockAhead`] if the value is too far ahead.
    pub fn check(&self, remote: Hlc) -> Result<(), ClockAhead> {
        match remote <= self.last {
            true => Ok(()),
            false => check_ahead(self.present, remote),
        }
    }

    /// Advances the clock to a remote value, so that later ticks are above it.
    ///
    /// # Errors
    /// [`ClockAhead`] if the value is too far ahead.
    pub fn adopt(&mut self, remote: Hlc) -> Result<(), ClockAhead> {
        self.check(remote)?;
        self.raise(remote);
        Ok(())
    }

    /// Like [`Clock::adopt`], but checks the value against `now` instead of the time from [`Clock::set_bounds`].
    ///
    /// # Errors
    /// [`ClockAhead`] if the value is more than [`CLOCK_AHEAD_MAX_MS`] ahead of `now`.
    pub fn observe(&mut self, now: Now, remote: Hlc) -> Result<(), ClockAhead> {
        check_ahead(now, remote).map(|()| self.raise(remote))
    }

    /// Advances the clock without checking how far ahead the value is.
    pub(crate) fn raise(&mut self, remote: Hlc) {
        self.last = self.last.max(remote);
    }

    /// Returns a new bound to store durably, or `None` while the reserved bound is at least half of
    /// [`CLOCK_RESERVE_MS`] ahead of the clock.
    ///
    /// The flag is true if the issued values have reached the previous bound. No output of this step may then leave the
    /// node before the new bound is durable.
    pub fn reserve(&mut self) -> Option<(Hlc, bool)> {
        if self.last.plus_ms(CLOCK_RESERVE_MS / 2) <= self.reserved {
            return None;
        }
        let urgent = self.issued >= self.reserved;
        self.reserved = self.last.plus_ms(CLOCK_RESERVE_MS);
        Some((self.reserved, urgent))
    }
}

/// Checks that a remote value is at most [`CLOCK_AHEAD_MAX_MS`] ahead of `now`.
///
/// # Errors
/// [`ClockAhead`] if the value is further ahead.
pub(crate) fn check_ahead(now: Now, remote: Hlc) -> Result<(), ClockAhead> {
    let ahead_ms = remote.ms().saturating_sub(now.wall_ms);
    if ahead_ms > CLOCK_AHEAD_MAX_MS {
        return Err(ClockAhead { ahead_ms });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(wall_ms: u64) -> Now {
        Now {
            monotonic: Duration::from_millis(wall_ms),
            wall_ms,
        }
    }

    #[test]
    fn ticks_increase_when_the_wall_clock_moves_back() {
        let mut clock = Clock::resume(Hlc::ZERO);
        let first = clock.tick(at(1000));
        assert!(clock.tick(at(10)) > first);
        assert!(clock.tick(at(1000)) > first);
    }

    #[test]
    fn clock_rejects_a_timestamp_far_in_the_future() {
        let mut clock = Clock::resume(Hlc::ZERO);
        clock.set_bounds(at(1000), false);
        clock.tick(at(1000));
        let refused = clock.adopt(Hlc::from_ms(601_000));
        assert_eq!(refused, Err(ClockAhead { ahead_ms: 600_000 }));
        assert!(clock.tick(at(1001)).ms() < 1010);
        assert!(clock.adopt(Hlc::from_ms(1500)).is_ok());
        assert!(clock.tick(at(1001)) > Hlc::from_ms(1500));
    }

    #[test]
    fn output_waits_for_a_new_bound_only_if_an_issued_value_reached_the_old_bound() {
        let mut clock = Clock::resume(Hlc::ZERO);
        clock.tick(at(1000));
        assert!(matches!(clock.reserve(), Some((_, true))));
        let durable = clock.within_reserve();
        // A remote value exceeds the bound, but no value above the bound was issued.
        clock.raise(Hlc::from_ms(9100));
        assert!(clock.within_reserve() >= durable);
        assert!(clock.within_reserve() < Hlc::from_ms(1000 + CLOCK_RESERVE_MS + 1));
        assert!(matches!(clock.reserve(), Some((_, false))));
        clock.read(at(12_000));
        assert!(matches!(clock.reserve(), Some((_, true))));
    }

    #[test]
    fn clock_never_issues_a_timestamp_twice_across_restarts() {
        let mut clock = Clock::resume(Hlc::ZERO);
        let mut durable = Hlc::ZERO;
        let mut newest = Hlc::ZERO;
        for ms in 0..5000 {
            newest = clock.tick(at(ms));
            durable = clock.reserve().map_or(durable, |(bound, _)| bound);
            assert!(durable > newest);
        }
        assert!(Clock::resume(durable).tick(at(0)) > newest);
    }
}
