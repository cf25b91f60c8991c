//! The time that a node goes by: its own wall clock, unless that was set back, or a majority of regions contradicts it.
//!
//! Heartbeats tell what their sender's clock shows. How long such a word was on its way is not known, only that it was no
//! longer than the round trip: so it says what that clock shows at least, and at most. From there on the monotonic clock
//! carries it. Everything here counts in how far a wall clock is ahead of this node's monotonic one.
//!
//! * A clock is overruled only by what a majority of regions says without this node: behind what theirs surely show it
//!   follows them, far ahead of them it is not believed. Where there is no such majority everybody goes by its own clock.
//! * Who was ahead and is set back goes on from where it was, a little slower, until its clock has caught up. Nodes that
//!   were ahead together so stay together, and what ends by itself does so when it should.
//! * Told is the own clock, never what was taken over from others: so one wrong clock can not creep away with all others.
//!
//! Nothing safe rests on this. It decides which stamps writes get, and which of others are believed.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::{Hlc, Now};
use crate::key::NodeId;
use crate::limits::{
    CLOCK_AHEAD_MAX_MS, CLOCK_RESERVE_MS, CLOCK_SLOWED, CLOCK_TRUSTED_MS, CLOCK_WAITED_MS,
    CLOCKS_HEARD_MS,
};
use crate::quorum::majority;
use crate::rules::{Mutant, Rules};
use crate::topology::Topology;

use super::Replica;

/// How far a wall clock is ahead of this node's monotonic one, milliseconds.
type Offset = i64;

/// How far two clocks may be apart before one of them is taken for wrong.
const APART_MAX: Offset = CLOCK_AHEAD_MAX_MS as Offset;

/// What a clock shows, as far as its words tell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Reading {
    least: Offset,
    most: Offset,
}

impl Reading {
    /// What both say together. If they contradict each other the clock was set in between, and the newer one counts.
    fn then(self, newer: Reading) -> Reading {
        let both = Reading {
            least: self.least.max(newer.least),
            most: self.most.min(newer.most),
        };
        match both.least <= both.most {
            true => both,
            false => newer,
        }
    }
}

/// What the clocks of a majority of regions show, whatever this node's does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Others {
    /// They show at least this.
    least: Option<Offset>,
    /// They show no more than this, if their words took no time, and than this in any case.
    most: Option<(Offset, Offset)>,
}

/// The clocks of a cluster as one node knows them.
#[derive(Clone, Debug)]
pub(super) struct Time {
    me: NodeId,
    rules: Rules,
    /// The nodes of each region.
    regions: Vec<Vec<NodeId>>,
    heard: BTreeMap<NodeId, Reading>,
    others: Others,
    /// When anybody last told its clock; the start before that.
    heard_at: Duration,
    opened: Duration,
    /// How long it waits for them then.
    patience: Duration,
    /// What this node's clock shows.
    shown: Offset,
    /// What was gone by when the clock last was not behind that, and when.
    reached: (Offset, Duration),
    /// The latest that may be the present, as far as this node knows.
    present: Offset,
}

impl Time {
    /// The time of a start whose clock was durably reserved up to here by the one before.
    pub(super) fn new(
        me: NodeId,
        topology: &Topology,
        rules: Rules,
        reserved: Hlc,
        now: Now,
    ) -> Time {
        // What was reserved had not come yet.
        let reached = Now {
            wall_ms: reserved.ms().saturating_sub(CLOCK_RESERVE_MS),
            ..now
        };
        let mut time = Time {
            me,
            rules,
            regions: topology.regions.values().cloned().collect(),
            heard: BTreeMap::new(),
            others: Others::default(),
            heard_at: now.monotonic,
            opened: now.monotonic,
            patience: Duration::ZERO,
            shown: offset(now),
            reached: (offset(reached), now.monotonic),
            present: offset(now).max(offset(reached)),
        };
        let nothing = Reading { least: 0, most: 0 };
        let others = topology.regions.values().flatten();
        time.heard = others.map(|node| (*node, nothing)).collect();
        // A clock that goes on from where it was can not be far off.
        let away_ms = now.wall_ms.abs_diff(reserved.ms());
        if away_ms > CLOCK_TRUSTED_MS && time.agreed(|_| 0).is_some() {
            time.patience = Duration::from_millis(CLOCKS_HEARD_MS);
        }
        time.heard.clear();
        time
    }

    /// A peer tells what its clock showed when its word left, at most `trip` ago. True when it completes the first majority.
    pub(super) fn hear(&mut self, peer: NodeId, clock_ms: u64, trip: Duration, now: Now) -> bool {
        let least = offset(Now {
            wall_ms: clock_ms,
            ..now
        });
        let most = least.saturating_add(millis(trip) + 1);
        let newer = Reading { least, most };
        let known = self.heard.entry(peer).or_insert(newer);
        *known = known.then(newer);
        self.heard_at = now.monotonic;
        let negated = |offset: Offset| -offset;
        let before = self.others;
        self.others = Others {
            least: self.agreed(|clock| clock.least),
            most: self
                .agreed(|clock| -clock.least)
                .map(negated)
                .zip(self.agreed(|clock| -clock.most).map(negated)),
        };
        before.most.is_none() && self.others.most.is_some()
    }

    /// The highest value that a majority of regions reaches without this node, each with a majority of its nodes.
    fn agreed(&self, value: impl Fn(&Reading) -> Offset) -> Option<Offset> {
        let of = |node: &NodeId| {
            self.heard
                .get(node)
                .filter(|_| *node != self.me)
                .map(&value)
        };
        let region = |nodes: &Vec<NodeId>| reached_by_most(nodes.iter().map(of).collect());
        match self.rules.broken(Mutant::FastestClockRules) {
            true => self.regions.iter().flatten().filter_map(of).max(),
            false => reached_by_most(self.regions.iter().map(region).collect()),
        }
    }

    /// What this node's clock shows, or would if it had not been set back: this is what others are told. What is left within the
    /// bound is made up for at once: hybrid clocks stand still for so long.
    fn own(&self, now: Duration) -> Offset {
        let (reached, since) = self.reached;
        let kept = reached - slowed(since, now);
        match kept > self.shown + APART_MAX && !self.rules.broken(Mutant::TimeSetBack) {
            true => kept,
            false => self.shown,
        }
    }

    /// The time of a step at which the wall clock shows this, and the latest that may be the present.
    pub(super) fn go_by(&mut self, now: Now) -> (Now, Now) {
        self.shown = offset(now);
        let own = self.own(now.monotonic);
        let others = match self.rules.broken(Mutant::OwnClockRules) {
            true => Others::default(),
            false => self.others,
        };
        // Clocks that were not heard of since may have been set back.
        let least = others.least;
        let least = least.map(|it| it - slowed(self.heard_at, now.monotonic));
        let gone = match (least, others.most) {
            (Some(least), _) if self.shown < least - APART_MAX => own.max(least),
            (_, Some((soonest, most))) if own > soonest + APART_MAX => own.min(most),
            _ => own,
        };
        if own == self.shown || gone < own {
            self.reached = (own.min(gone), now.monotonic);
        }
        self.present = gone.max(self.reached.0).max(least.unwrap_or(gone));
        (at(now.monotonic, gone), at(now.monotonic, self.present))
    }

    /// The latest time that this node takes for the present.
    pub(super) fn present_ms(&self) -> Offset {
        self.present
    }

    /// What others are told of this node's clock.
    pub(super) fn told(&self, now: Duration) -> u64 {
        at(now, self.own(now)).wall_ms
    }

    /// Whether others may be about to contradict this node's clock: it has just started and has not heard a majority. What is
    /// written by a clock that was wrong since the machine booted would lie in the future for as long as that was ahead.
    pub(super) fn is_unsure(&self, now: Duration) -> bool {
        self.others.most.is_none() && now < self.sure_at()
    }

    /// From then on this node goes by its own clock, whoever was heard.
    pub(super) fn sure_at(&self) -> Duration {
        self.opened + self.patience
    }

    /// How far this node's wall clock surely is ahead of those of a majority, milliseconds, negative when it is behind.
    /// `None` where there is no majority without this node.
    pub(super) fn off_ms(&self) -> Option<i64> {
        let (least, (_, most)) = self.others.least.zip(self.others.most)?;
        Some(self.shown - self.shown.clamp(least.min(most), most))
    }
}

impl Replica {
    /// Whether writes are refused because this node's clock is so far ahead that they would have to wait for long.
    pub(super) fn is_far_ahead(&self) -> bool {
        self.clock.ahead() > Duration::from_millis(CLOCK_WAITED_MS)
    }

    /// Until when writes have to wait: this node is not sure of the time yet, or others would not take what it writes now, since
    /// a quick restart left its clock a moment ahead.
    pub(super) fn early_until(&self, now: Duration) -> Option<Duration> {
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

/// How much less a clock that was set back gains in this time.
fn slowed(since: Duration, now: Duration) -> Offset {
    millis(now.saturating_sub(since)) / CLOCK_SLOWED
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
pub(super) fn at(monotonic: Duration, offset: Offset) -> Now {
    let wall_ms = u64::try_from(millis(monotonic) + offset).unwrap_or(0);
    Now { monotonic, wall_ms }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::key::{ClusterId, RegionId};

    const WALL_MS: u64 = 1_700_000_000_000;
    const HOUR: i64 = 3_600_000;

    /// Nodes that tell each other their clocks once a second, over links that take 50 ms.
    struct Clocks {
        nodes: Vec<Time>,
        seconds: u64,
    }

    impl Clocks {
        /// So many nodes in each region.
        fn new(regions: &[u16]) -> Clocks {
            let mut next = 0;
            let regions = (0..).map(RegionId).zip(regions.iter().map(|count| {
                next += count;
                (next - count..next).map(NodeId).collect()
            }));
            let topology = Arc::new(Topology {
                cluster: ClusterId(1),
                regions: regions.collect(),
                system: None,
                keyspaces: Vec::new(),
            });
            let now = at(Duration::ZERO, 0);
            let time = |node| Time::new(NodeId(node), &topology, Rules::default(), Hlc::ZERO, now);
            Clocks {
                nodes: (0..next).map(time).collect(),
                seconds: 0,
            }
        }

        /// For so many seconds the clocks are wrong by this. Returns how wrong the time is that nodes go by then.
        fn run(&mut self, seconds: u64, wrong: impl Fn(usize) -> i64) -> Vec<i64> {
            let mut gone = Vec::new();
            for _ in 0..seconds {
                self.seconds += 1;
                let monotonic = Duration::from_secs(self.seconds);
                let now = |node| at(monotonic, WALL_MS as i64 + wrong(node));
                let step = |(node, time): (usize, &mut Time)| {
                    time.go_by(now(node)).0.wall_ms as i64 - now(node).wall_ms as i64 + wrong(node)
                };
                gone = self.nodes.iter_mut().enumerate().map(step).collect();
                let told: Vec<u64> = self.nodes.iter().map(|time| time.told(monotonic)).collect();
                for (node, time) in self.nodes.iter_mut().enumerate() {
                    for (peer, told) in told.iter().enumerate().filter(|(peer, _)| *peer != node) {
                        let (told, trip) = (told - 50, Duration::from_millis(100));
                        time.hear(NodeId(peer as u16), told, trip, now(node));
                    }
                }
            }
            gone
        }
    }

    #[test]
    fn one_wrong_clock_is_overruled_and_moves_nobody() {
        for regions in [&[1, 1, 1][..], &[3], &[3, 3, 3], &[1, 1, 1, 1, 1]] {
            for wrong in [-HOUR, -2000, 2000, HOUR] {
                let gone = Clocks::new(regions).run(5, |node| if node == 0 { wrong } else { 0 });
                assert!(gone[0].abs() <= 150, "{regions:?} {wrong}: {gone:?}");
                assert!(gone[1..].iter().all(|it| *it == 0), "{gone:?}");
            }
        }
    }

    #[test]
    fn a_region_with_a_wrong_source_of_time_is_overruled() {
        let gone = Clocks::new(&[3, 1, 1]).run(5, |node| if node < 3 { HOUR } else { 0 });
        assert!(gone.iter().all(|it| it.abs() <= 150), "{gone:?}");
    }

    #[test]
    fn without_a_majority_everybody_goes_by_its_own_clock() {
        let gone = Clocks::new(&[1, 1]).run(5, |node| node as i64 * HOUR);
        assert_eq!(gone, [0, HOUR]);
    }

    #[test]
    fn clocks_that_are_set_right_catch_up_with_the_time() {
        let mut clocks = Clocks::new(&[1, 1, 1]);
        assert_eq!(clocks.run(60, |_| HOUR), [HOUR; 3]);
        // One after the other, a minute apart.
        for right in 1..=3 {
            let gone = clocks.run(60, |node| if node < right { 0 } else { HOUR });
            let (least, most) = (gone.iter().min().unwrap(), gone.iter().max().unwrap());
            assert!(most - least <= APART_MAX, "{gone:?}");
            assert!(*least > HOUR - 20_000, "{gone:?}");
        }
        let gone = clocks.run(5 * 3600, |_| 0);
        assert!((HOUR / 3..HOUR * 2 / 3).contains(&gone[0]), "{gone:?}");
        assert_eq!(clocks.run(6 * 3600, |_| 0), [0; 3]);
    }

    #[test]
    fn a_clock_that_creeps_away_goes_alone() {
        let mut clocks = Clocks::new(&[1, 1, 1]);
        for second in 0..100 {
            let gone = clocks.run(1, |node| if node == 0 { second * 100 } else { 0 });
            assert!(gone[0] <= APART_MAX && gone[1..] == [0, 0], "{gone:?}");
        }
    }

    #[test]
    fn who_hears_nobody_keeps_the_time_when_its_clock_jumps() {
        let mut clocks = Clocks::new(&[1, 1, 1]);
        clocks.run(5, |_| 0);
        let alone = &mut clocks.nodes[0];
        for (second, jump) in [(60, HOUR), (120, -HOUR), (180, 0)] {
            let monotonic = Duration::from_secs(second);
            let (gone, _) = alone.go_by(at(monotonic, WALL_MS as i64 + jump));
            let right = at(monotonic, WALL_MS as i64);
            assert!(gone.wall_ms.abs_diff(right.wall_ms) <= 20_000, "{second}");
        }
    }
}
