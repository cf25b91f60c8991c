//! Selects the time that a node uses: its wall clock, unless that was set back or a majority of regions contradicts it.
//!
//! A hybrid clock never moves backward, and peers reject timestamps that are far ahead. A node that uses a future time
//! for a single step is therefore shut out until that time arrives, unless all other nodes follow it. These rules
//! prevent that:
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

/// How far a wall clock is ahead of this node's monotonic one, milliseconds.
type Offset = i64;

/// How far two clocks may be apart before one of them is taken for wrong.
const APART_MAX: Offset = CLOCK_AHEAD_MAX_MS as Offset;

/// Within this time a node that runs takes a step, and hears of all that it can reach.
const HEARD: Duration = Duration::from_millis(CLOCKS_HEARD_MS);

/// What two nodes may lose of a time by counting in whole milliseconds. A time that goes to and fro must not gain by it.
const ROUNDED: Offset = 2;

/// What a clock shows, as far as its words tell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClockReading {
    least: Offset,
    most: Offset,
    /// When the last word came.
    at: Duration,
}

impl ClockReading {
    /// What both say together. If they contradict each other the clock was set in between, and the newer one counts.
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

/// What the clocks of a majority of regions show, whatever this node's does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MajorityClocks {
    /// They show at least this.
    least: Offset,
    /// They show no more than this, if their words took no time.
    soonest: Offset,
    /// They show no more than this in any case.
    most: Offset,
}

/// A time that was reached at some moment, and goes on from there a little slower than a clock.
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

/// What a heartbeat tells of the time, milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct HeartbeatTime {
    /// What its sender's own clock shows.
    pub(crate) clock_ms: u64,
    /// The agreed time; 0 from who knows none.
    pub(crate) agreed_ms: u64,
}

/// The clocks of a cluster as one node knows them.
#[derive(Clone, Debug)]
pub(crate) struct Time {
    me: NodeId,
    rules: Rules,
    /// The nodes of each region.
    regions: Vec<Vec<NodeId>>,
    heard: BTreeMap<NodeId, ClockReading>,
    others: Option<MajorityClocks>,
    /// Whether a majority was heard since the start, this node counted in.
    has_company: bool,
    opened: Duration,
    /// How long writes wait for the others then.
    patience: Duration,
    /// What this node's clock shows, and when that was read.
    shown: Offset,
    looked_at: Duration,
    /// What was gone by when the clock last was believed and not behind that.
    reached: ReachedTime,
    /// The latest that a majority has shown.
    agreed: ReachedTime,
    /// The latest that may be the present, as far as this node knows.
    present: Offset,
}

impl Time {
    /// The time of a start. The one before had durably reserved its clock up to `reserved`, and knew of the time `agreed`.
    pub(crate) fn new(
        me: NodeId,
        topology: &Topology,
        rules: Rules,
        reserved: Hlc,
        agreed: Hlc,
        now: Now,
    ) -> Time {
        let stored = |wall_ms| ReachedTime::new(Now { wall_ms, ..now });
        // What was reserved had not come yet.
        let reached = stored(reserved.ms().saturating_sub(CLOCK_RESERVE_MS));
        let forgets = rules.broken(Mutant::AgreedTimeForgotten);
        let mut time = Time {
            me,
            rules,
            regions: topology.regions.values().cloned().collect(),
            heard: BTreeMap::new(),
            others: None,
            has_company: false,
            opened: now.monotonic,
            patience: Duration::ZERO,
            shown: offset(now),
            looked_at: now.monotonic,
            reached,
            agreed: stored(if forgets { 0 } else { agreed.ms() }),
            present: offset(now).max(reached.offset),
        };
        // A clock that goes on from where it was can not be far off.
        let away_ms = now.wall_ms.abs_diff(reserved.ms());
        let can_be_overruled = time.of_majority(|node| (node != me).then_some(0)).is_some();
        match away_ms > CLOCK_TRUSTED_MS && can_be_overruled {
            true => time.patience = HEARD,
            false => time.reached.offset = time.present,
        }
        time
    }

    /// The clocks of these nodes count from now on.
    pub(crate) fn go_by_regions(&mut self, topology: &Topology) {
        self.regions = topology.regions.values().cloned().collect();
    }

    /// A peer tells the time at which its word left, at most `trip` ago. True when it completes the first majority.
    pub(crate) fn hear(
        &mut self,
        peer: NodeId,
        told: HeartbeatTime,
        trip: Duration,
        now: Now,
    ) -> bool {
        let offset_of = |wall_ms| offset(Now { wall_ms, ..now });
        let least = offset_of(told.clock_ms);
        let newer = ClockReading {
            least,
            most: least.saturating_add(millis(trip) + 1),
            at: now.monotonic,
        };
        let known = self.heard.entry(peer).or_insert(newer);
        *known = known.then(newer);
        self.look(now);
        self.agree(peer, offset_of(told.agreed_ms) - ROUNDED, now.monotonic);
        let of = |value: fn(&ClockReading) -> Offset| {
            self.of_majority(|node| self.heard.get(&node).map(value))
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

    /// Reads this node's clocks. Time in which it took no step may not have passed at all, as when a machine is resumed with a
    /// wrong clock: it does not carry the agreed time on, since all others would believe that.
    fn look(&mut self, now: Now) {
        self.shown = offset(now);
        let last = std::mem::replace(&mut self.looked_at, now.monotonic);
        let unseen = now.monotonic.saturating_sub(last + HEARD);
        self.agreed.offset -= millis(unseen);
        self.agreed.at += unseen;
    }

    /// Moves the agreed time on to what a majority shows now that this peer was heard, or to what the peer knows of it.
    fn agree(&mut self, peer: NodeId, of_peer: Offset, now: Duration) {
        // A clock that was not heard lately may have been set since. It bears out the agreed time only as far as two that do not
        // share a region's source of time have carried it on: this node's monotonic one, and the peer's.
        let is_near = |nodes: &Vec<NodeId>| nodes.contains(&peer) && nodes.contains(&self.me);
        let is_far = self.regions.len() == 1 || !self.regions.iter().any(is_near);
        let borne_out = match self.heard.get(&peer).filter(|_| is_far) {
            Some(clock) => clock.least.min(self.agreed.offset),
            None => self.agreed.slowed(now),
        };
        let shown = self.of_majority(|node| match self.heard.get(&node) {
            Some(clock)
                if now > clock.at + HEARD && !self.rules.broken(Mutant::SilentClockCounts) =>
            {
                Some(clock.least.min(borne_out))
            }
            Some(clock) => Some(clock.least),
            None => (node == self.me).then(|| self.own(now)),
        });
        self.has_company |= shown.is_some();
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
        match self.rules.broken(Mutant::FastestClockRules) {
            true => self.regions.iter().flatten().filter_map(of).max(),
            false => reached_by_most(self.regions.iter().map(region).collect()),
        }
    }

    /// What this node's clock shows, or would if it had not been set back: this is what others are told. What is left within the
    /// bound is made up for at once: hybrid clocks stand still for so long.
    fn own(&self, now: Duration) -> Offset {
        let kept = self.reached.slowed(now);
        match kept > self.shown + APART_MAX && !self.rules.broken(Mutant::TimeSetBack) {
            true => kept,
            false => self.shown,
        }
    }

    /// The time of a step at which the wall clock shows this, and the latest that may be the present.
    pub(crate) fn go_by(&mut self, now: Now) -> (Now, Now) {
        self.look(now);
        let now = now.monotonic;
        let (own, agreed) = (self.own(now), self.agreed.slowed(now));
        let mut gone = match self.others {
            _ if self.rules.broken(Mutant::OwnClockRules) => own,
            Some(others) if own > others.soonest + APART_MAX => own.min(others.most).max(agreed),
            _ if self.shown < agreed - APART_MAX => own.max(agreed),
            _ => own,
        };
        if self.is_unsure(now) {
            // The hybrid clock waits meanwhile, so nothing is reached.
        } else if self.is_leap(gone, now) {
            gone = self.reached.slowed(now).max(agreed);
        } else if own == self.shown || gone < own {
            let offset = own.min(gone);
            self.reached = ReachedTime { offset, at: now };
        }
        self.present = gone.max(self.reached.offset);
        if !self.rules.broken(Mutant::OwnClockRules) {
            self.present = self.present.max(agreed);
        }
        (at(now, gone), at(now, self.present))
    }

    /// Whether a time is far ahead of all that this node went by or knows to be agreed, while a majority could bear it out.
    fn is_leap(&self, time: Offset, now: Duration) -> bool {
        let is_alone = !self.has_company && now >= self.opened + HEARD;
        let is_far = time > self.reached.offset.max(self.agreed.slowed(now)) + APART_MAX;
        let leaps = [Mutant::LeapBelieved, Mutant::OwnClockRules].map(|it| self.rules.broken(it));
        is_far && !is_alone && leaps == [false; 2]
    }

    /// The latest time that this node takes for the present.
    pub(crate) fn present_ms(&self) -> Offset {
        self.present
    }

    /// What others are told.
    pub(crate) fn told(&self, now: Duration) -> HeartbeatTime {
        HeartbeatTime {
            clock_ms: at(now, self.own(now)).wall_ms,
            agreed_ms: at(now, self.agreed.slowed(now)).wall_ms,
        }
    }

    /// Whether others may be about to contradict this node's clock: it has just started and has not heard a majority. What is
    /// written by a clock that was wrong since the machine booted would lie in the future for as long as that was ahead.
    pub(crate) fn is_unsure(&self, now: Duration) -> bool {
        self.others.is_none() && now < self.sure_at()
    }

    /// From then on this node goes by some time, whoever was heard.
    pub(crate) fn sure_at(&self) -> Duration {
        self.opened + self.patience
    }

    /// How far this node's wall clock surely is ahead of those of a majority, milliseconds, negative when it is behind.
    /// `None` where there is no majority without this node, unless it goes by another time than its clock's.
    pub(crate) fn off_ms(&self) -> Option<i64> {
        let Some(MajorityClocks { least, most, .. }) = self.others else {
            let off = self.shown - self.present;
            return (self.has_company && off.abs() > APART_MAX).then_some(off);
        };
        Some(self.shown - self.shown.clamp(least.min(most), most))
    }
}

impl Replica {
    /// Whether writes are refused because this node's clock is so far ahead that they would have to wait for long.
    pub(crate) fn is_far_ahead(&self) -> bool {
        self.clock.ahead() > Duration::from_millis(CLOCK_WAITED_MS)
    }

    /// Until when writes have to wait: this node is not sure of the time yet, or others would not take what it writes now, since
    /// a quick restart left its clock a moment ahead.
    pub(crate) fn early_until(&self, now: Duration) -> Option<Duration> {
        let ahead = self.clock.ahead();
        match self.time.is_unsure(now) {
            true => Some(self.time.sure_at()),
            false => (ahead > Duration::ZERO).then(|| now + ahead),
        }
    }
}

/// The highest value that more than half of them reach; who is not known reaches none.
fn reached_by_most(mut values: Vec<Option<Offset>>) -> Option<Offset> {
    values.sort_unstable_by(|a, b| b.cmp(a));
    values.get(majority(values.len()) - 1).copied().flatten()
}

/// Half the range is plenty: sums stay within it.
fn millis(time: Duration) -> Offset {
    Offset::try_from(time.as_millis()).unwrap_or(Offset::MAX / 4)
}

fn offset(now: Now) -> Offset {
    let wall = Offset::try_from(now.wall_ms).unwrap_or(Offset::MAX);
    wall.min(Offset::MAX / 4) - millis(now.monotonic)
}

/// The moment at which a wall clock that is so far ahead shows what it does.
pub(crate) fn at(monotonic: Duration, offset: Offset) -> Now {
    let wall_ms = u64::try_from(millis(monotonic) + offset).unwrap_or(0);
    Now { monotonic, wall_ms }
}

#[cfg(test)]
mod tests;
