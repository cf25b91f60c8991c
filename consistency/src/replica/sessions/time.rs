//! Selects the time that a node uses: its wall clock, unless that was set back or a majority of regions contradicts it.
//!
//! A hybrid clock never moves backward, and peers reject timestamps that are far ahead. A node that uses a future time for a single *step*,
//! the handling of one event, is therefore shut out until that time arrives, unless all other nodes follow it. These rules prevent that:
//!
//! * The *agreed time* is the latest time that the clocks of a majority of regions have shown. Nodes store it and send
//!   it to each other, so one node's observation counts for all. If clocks are set back, the agreed time keeps
//!   advancing, a little more slowly, until they catch up.
//! * A node whose clock is far behind the agreed time uses the agreed time.
//! * A node distrusts its clock if the clock is far ahead of a majority of regions, not counting the node itself.
//! * A node ignores a forward jump of its clock until the agreed time has jumped too. The exception is a node that has
//!   not heard from a majority since startup, which has only its own clock.
//! * A node reports its own clock, never a time adopted from peers, so one wrong clock cannot gradually pull all others
//!   ahead.
//!
//! Heartbeats carry the sender's clock. The transit time is unknown, but at most one round trip, so each heartbeat
//! gives a lower and an upper bound for that clock. This file represents each wall clock as an offset from the local
//! monotonic clock, so a reading remains usable as time passes.
//!
//! Safety does not depend on this file. It decides which timestamps writes get, and which remote timestamps are
//! accepted.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::key::NodeId;
use crate::limits::{
    CLOCK_AHEAD_MAX_MS, CLOCK_RESERVE_MS, CLOCK_SLOWED, CLOCK_TRUSTED_MS, CLOCK_WAITED_MS,
    CLOCKS_HEARD_MS,
};
use crate::mutants::{Mutant, Rules};
use crate::quorum::majority;
use crate::topology::Topology;

use crate::replica::Replica;

/// How far a wall clock is ahead of this node's monotonic clock, in milliseconds.
type Offset = i64;

/// The largest difference between two clocks at which neither counts as wrong.
const APART_MAX: Offset = CLOCK_AHEAD_MAX_MS as Offset;

/// The longest time in which a running node is expected to handle an event and to hear from every reachable peer.
const CONTACT_INTERVAL: Duration = Duration::from_millis(CLOCKS_HEARD_MS);

/// The rounding error between two nodes that count in whole milliseconds. It is subtracted from a peer's agreed time,
/// so that passing the time back and forth does not advance it.
const ROUNDED: Offset = 2;

/// The bounds of a peer's clock, derived from its heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClockReading {
    least: Offset,
    most: Offset,
    /// When the last heartbeat arrived.
    at: Duration,
}

impl ClockReading {
    /// The reading from a heartbeat that was sent at most `trip` ago.
    fn new(told: HeartbeatTime, trip: Duration, now: Now) -> ClockReading {
        let wall_ms = told.clock_ms;
        let least = offset(Now { wall_ms, ..now });
        ClockReading {
            least,
            most: least.saturating_add(millis(trip) + 1),
            at: now.monotonic,
        }
    }

    /// Combines two readings. If they contradict each other, the clock was set in between, and the newer reading wins.
    fn then(self, newer: ClockReading) -> ClockReading {
        let both = ClockReading {
            least: self.least.max(newer.least),
            most: self.most.min(newer.most),
            at: newer.at,
        };
        match both.least <= both.most {
            true => both,
            false => newer,
        }
    }
}

/// The bounds of the clocks of a majority of regions, not counting this node's clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MajorityClocks {
    /// The lower bound.
    least: Offset,
    /// The upper bound, assuming that the heartbeats arrived without delay.
    soonest: Offset,
    /// The upper bound, assuming that the heartbeats took a whole round trip to arrive.
    most: Offset,
}

/// A time that was observed at the monotonic time `at`. From then on, it advances a little more slowly than a clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReachedTime {
    offset: Offset,
    at: Duration,
}

impl ReachedTime {
    fn new(now: Now) -> ReachedTime {
        ReachedTime {
            offset: offset(now),
            at: now.monotonic,
        }
    }

    fn slowed(self, now: Duration) -> Offset {
        self.offset - millis(now.saturating_sub(self.at)) / CLOCK_SLOWED
    }
}

/// The times in a heartbeat, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HeartbeatTime {
    /// The sender's own clock.
    pub(crate) clock_ms: u64,
    /// The agreed time, or 0 if the sender does not know it.
    pub(crate) agreed_ms: u64,
}

/// The clocks of a cluster as one node knows them.
#[derive(Clone, Debug)]
pub(crate) struct Time {
    me: NodeId,
    rules: Rules,
    /// The nodes of each region.
    regions: Vec<Vec<NodeId>>,
    readings: BTreeMap<NodeId, ClockReading>,
    others: Option<MajorityClocks>,
    /// Whether a majority, counting this node, has been heard since startup.
    has_seen_majority: bool,
    opened: Duration,
    /// How long after startup writes wait for the peers' clocks.
    patience: Duration,
    /// This node's wall clock, as read at `checked_at`.
    shown: Offset,
    checked_at: Duration,
    /// The time that this node used in the last step in which it trusted its wall clock and that clock had not been set back.
    reached: ReachedTime,
    /// The latest time that a majority has shown.
    agreed: ReachedTime,
    /// The upper bound of the current time, as far as this node knows.
    present: Offset,
    /// How far the time of the last step was behind the wall clock, in milliseconds.
    lag_ms: u64,
}

impl Time {
    /// Creates the state at startup. `reserved` is the upper bound of its clock that the previous process stored, and `agreed` is the
    /// agreed time that it stored.
    pub(crate) fn new(
        me: NodeId,
        topology: &Topology,
        rules: Rules,
        reserved: Hlc,
        agreed: Hlc,
        now: Now,
    ) -> Time {
        let stored = |wall_ms| ReachedTime::new(Now { wall_ms, ..now });
        // The stored bound was up to `CLOCK_RESERVE_MS` ahead of the actual time, so subtract that margin.
        let reached = stored(reserved.ms().saturating_sub(CLOCK_RESERVE_MS));
        let forgets = rules.broken(Mutant::AgreedTimeForgotten);
        let mut time = Time {
            me,
            rules,
            regions: topology.regions.values().cloned().collect(),
            readings: BTreeMap::new(),
            others: None,
            has_seen_majority: false,
            opened: now.monotonic,
            patience: Duration::ZERO,
            shown: offset(now),
            checked_at: now.monotonic,
            reached,
            agreed: stored(if forgets { 0 } else { agreed.ms() }),
            present: offset(now).max(reached.offset),
            lag_ms: 0,
        };
        // Trust a wall clock that is close to its value before the restart. Otherwise, writes wait for the peers' clocks, provided that the
        // peers form a majority that could overrule this clock.
        let away_ms = now.wall_ms.abs_diff(reserved.ms());
        let can_be_overruled = time.of_majority(|node| (node != me).then_some(0)).is_some();
        match away_ms > CLOCK_TRUSTED_MS && can_be_overruled {
            true => time.patience = CONTACT_INTERVAL,
            false => time.reached.offset = time.present,
        }
        time
    }

    /// Uses the clocks of this topology's nodes from now on.
    pub(crate) fn set_regions(&mut self, topology: &Topology) {
        self.regions = topology.regions.values().cloned().collect();
    }

    /// Whether a heartbeat that was sent at most `trip` ago contradicts the known bounds of the peer's clock.
    pub(crate) fn is_contradicted(
        &self,
        peer: NodeId,
        told: HeartbeatTime,
        trip: Duration,
        now: Now,
    ) -> bool {
        let reading = ClockReading::new(told, trip, now);
        let known = self.readings.get(&peer);
        known.is_some_and(|it| reading.most < it.least || it.most < reading.least)
    }

    /// Records the times in a peer's heartbeat, which was sent at most `trip` ago. Returns whether this node now knows
    /// the clocks of a majority for the first time.
    pub(crate) fn record_peer_time(
        &mut self,
        peer: NodeId,
        told: HeartbeatTime,
        trip: Duration,
        now: Now,
    ) -> bool {
        let offset_of = |wall_ms| offset(Now { wall_ms, ..now });
        let newer = ClockReading::new(told, trip, now);
        let known = self.readings.entry(peer).or_insert(newer);
        *known = known.then(newer);
        self.read_clocks(now);
        self.agree(peer, offset_of(told.agreed_ms) - ROUNDED, now.monotonic);
        let of = |value: fn(&ClockReading) -> Offset| {
            self.of_majority(|node| self.readings.get(&node).map(value))
        };
        let others = || {
            Some(MajorityClocks {
                least: of(|clock| clock.least)?,
                soonest: -of(|clock| -clock.least)?,
                most: -of(|clock| -clock.most)?,
            })
        };
        let others = others();
        std::mem::replace(&mut self.others, others).is_none() && others.is_some()
    }

    /// Reads this node's clocks. A long interval without a step may be a jump of the monotonic clock, for example when a machine
    /// resumes with a wrong clock. Such an interval does not advance the agreed time, because all other nodes would adopt the result.
    fn read_clocks(&mut self, now: Now) {
        self.shown = offset(now);
        let last = std::mem::replace(&mut self.checked_at, now.monotonic);
        let unseen = now.monotonic.saturating_sub(last + CONTACT_INTERVAL);
        self.agreed.offset -= millis(unseen);
        self.agreed.at += unseen;
    }

    /// Advances the agreed time to the time that a majority now shows, or to the peer's agreed time if that is later.
    fn agree(&mut self, peer: NodeId, of_peer: Offset, now: Duration) {
        // The clock of a node without a recent heartbeat may have been changed since. Count its old reading only up to `borne_out`, a time
        // that both this node's monotonic clock and the clock of `peer` confirm. The clock of a peer in this node's region confirms nothing
        // if there are other regions, because the two nodes may share a time source.
        let is_near = |nodes: &Vec<NodeId>| nodes.contains(&peer) && nodes.contains(&self.me);
        let is_far = self.regions.len() == 1 || !self.regions.iter().any(is_near);
        let borne_out = match self.readings.get(&peer).filter(|_| is_far) {
            Some(clock) => clock.least.min(self.agreed.offset),
            None => self.agreed.slowed(now),
        };
        let shown = self.of_majority(|node| match self.readings.get(&node) {
            Some(clock)
                if now > clock.at + CONTACT_INTERVAL
                    && !self.rules.broken(Mutant::SilentClockCounts) =>
            {
                Some(clock.least.min(borne_out))
            }
            Some(clock) => Some(clock.least),
            None => (node == self.me).then(|| self.own(now)),
        });
        self.has_seen_majority |= shown.is_some();
        let set_back = self.rules.broken(Mutant::TimeSetBack);
        let of_peer = (!set_back && !self.rules.broken(Mutant::AgreedTimeKept)).then_some(of_peer);
        if let Some(offset) = shown.max(of_peer)
            && (offset > self.agreed.slowed(now) || set_back)
        {
            self.agreed = ReachedTime { offset, at: now };
        }
    }

    /// The highest value that a majority of regions reaches, each with a majority of its nodes.
    fn of_majority(&self, value: impl Fn(NodeId) -> Option<Offset>) -> Option<Offset> {
        let of = |node: &NodeId| value(*node);
        let region = |nodes: &Vec<NodeId>| reached_by_most(nodes.iter().map(of).collect());
        if self.rules.broken(Mutant::FastestClockRules) {
            return self.regions.iter().flatten().filter_map(of).max();
        }
        reached_by_most(self.regions.iter().map(region).collect())
    }

    /// The clock that this node reports to its peers: its wall clock, or the value that the wall clock would have if it had not been set
    /// back. Once those two values are within `APART_MAX`, the wall clock is used directly, and the hybrid clock pauses until the wall
    /// clock catches up.
    fn own(&self, now: Duration) -> Offset {
        let kept = self.reached.slowed(now);
        if kept > self.shown + APART_MAX && !self.rules.broken(Mutant::TimeSetBack) {
            return kept;
        }
        self.shown
    }

    /// Takes the clock readings of a step. Returns the time that the step uses, and the upper bound of the current time.
    pub(crate) fn step_time(&mut self, now: Now) -> (Now, Now) {
        self.read_clocks(now);
        let now = now.monotonic;
        let (own, agreed) = (self.own(now), self.agreed.slowed(now));
        let mut gone = match self.others {
            Some(others) if own > others.soonest + APART_MAX => own.min(others.most).max(agreed),
            _ if self.shown < agreed - APART_MAX => own.max(agreed),
            _ => own,
        };
        if self.rules.broken(Mutant::OwnClockRules) {
            gone = own;
        }
        if self.is_unsure(now) {
            // The hybrid clock stands still while the time is uncertain, so `reached` does not advance.
        } else if self.is_leap(gone, now) {
            gone = self.reached.slowed(now).max(agreed);
        } else if own == self.shown || gone < own {
            let offset = own.min(gone);
            self.reached = ReachedTime { offset, at: now };
        }
        self.lag_ms = u64::try_from(self.shown - gone).unwrap_or(0);
        self.present = gone.max(self.reached.offset);
        if !self.rules.broken(Mutant::OwnClockRules) {
            self.present = self.present.max(agreed);
        }
        (at(now, gone), at(now, self.present))
    }

    /// Whether a time is an unconfirmed jump: it is far ahead of the agreed time, and of every time that this node has
    /// used. Always false if this node has stopped waiting for its first majority, because it then has only its own clock.
    fn is_leap(&self, time: Offset, now: Duration) -> bool {
        let is_alone = !self.has_seen_majority && now >= self.opened + CONTACT_INTERVAL;
        let is_far = time > self.reached.offset.max(self.agreed.slowed(now)) + APART_MAX;
        is_far
            && !is_alone
            && !self.rules.broken(Mutant::LeapBelieved)
            && !self.rules.broken(Mutant::OwnClockRules)
    }

    /// The upper bound of the current time.
    pub(crate) fn present_ms(&self) -> Offset {
        self.present
    }

    /// The times that this node puts in a heartbeat.
    pub(crate) fn heartbeat_time(&self, now: Duration) -> HeartbeatTime {
        HeartbeatTime {
            clock_ms: at(now, self.own(now)).wall_ms,
            agreed_ms: at(now, self.agreed.slowed(now)).wall_ms,
        }
    }

    /// Whether peers may soon contradict this node's clock, because the node has just started and has not heard from a majority. If
    /// the clock has been ahead since boot, a write would get a timestamp in the future.
    pub(crate) fn is_unsure(&self, now: Duration) -> bool {
        self.others.is_none() && now < self.clock_wait_ends_at()
    }

    /// When this node stops waiting for its peers' clocks.
    pub(crate) fn clock_wait_ends_at(&self) -> Duration {
        self.opened + self.patience
    }

    /// How far this node's wall clock is from the clocks of a majority of regions, in milliseconds: positive if it is ahead, and negative
    /// if it is behind. Those clocks are known only within bounds, so the result is the smallest possible difference.
    ///
    /// If the peers whose clocks are known do not form a majority without this node, compares the wall clock with `present_ms` instead.
    /// The result is then `None` if the difference is at most `APART_MAX`, or if this node has not heard from a majority since startup.
    pub(crate) fn off_ms(&self) -> Option<i64> {
        let Some(MajorityClocks { least, most, .. }) = self.others else {
            let off = self.shown - self.present;
            return (self.has_seen_majority && off.abs() > APART_MAX).then_some(off);
        };
        Some(self.shown - self.shown.clamp(least.min(most), most))
    }
}

impl Replica {
    /// How far the time of the last step was behind the wall clock, in milliseconds. Zero if this node used its wall clock or a later time.
    #[doc(hidden)]
    pub fn time_lag_ms(&self) -> u64 {
        self.time.lag_ms
    }

    /// Whether writes are rejected because this node's clock is so far ahead that they would wait too long.
    pub(crate) fn is_far_ahead(&self) -> bool {
        self.clock.ahead() > Duration::from_millis(CLOCK_WAITED_MS)
    }

    /// The time until which writes must wait. Either this node is not yet sure of the time, or a quick restart has left its clock
    /// slightly ahead, so that peers would reject its writes.
    pub(crate) fn early_until(&self, now: Duration) -> Option<Duration> {
        let ahead = self.clock.ahead();
        match self.time.is_unsure(now) {
            true => Some(self.time.clock_wait_ends_at()),
            false => (ahead > Duration::ZERO).then(|| now + ahead),
        }
    }
}

/// The highest value that more than half of `values` reach. `None` is lower than any value.
fn reached_by_most(mut values: Vec<Option<Offset>>) -> Option<Offset> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(majority(values.len()) - 1).copied().flatten()
}

/// Converts a duration to an offset. An overflow gives a value well below the maximum, so that sums stay in range.
fn millis(time: Duration) -> Offset {
    Offset::try_from(time.as_millis()).unwrap_or(Offset::MAX / 4)
}

fn offset(now: Now) -> Offset {
    let wall = Offset::try_from(now.wall_ms).unwrap_or(Offset::MAX);
    wall.min(Offset::MAX / 4) - millis(now.monotonic)
}

/// The clock readings at time `monotonic` for a wall clock with this offset.
pub(crate) fn at(monotonic: Duration, offset: Offset) -> Now {
    let wall_ms = u64::try_from(millis(monotonic) + offset).unwrap_or(0);
    Now { monotonic, wall_ms }
}

#[cfg(test)]
mod tests;
