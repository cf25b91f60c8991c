//! Derives *cluster time*, which orders writes and measures durations, and *calendar time*, which a majority of wall clocks shows.
//!
//! A hybrid clock never moves backward, and peers reject timestamps that are far ahead. A node must therefore never use a wrong time,
//! not even for a single step. These rules ensure that:
//!
//! 1. **Cluster time is steady.** It runs on the monotonic clock, and approaches calendar time by running 1% faster or slower. Only while
//!    it equals a right wall clock does it follow the small corrections of that clock.
//! 2. **A jump needs proof.** If calendar time is more than a minute ahead, cluster time keeps its exact rate. It adopts the jump after an
//!    hour, or when an operator confirms it (`time/jump.rs`).
//! 3. **Nodes stay together.** A node that is far ahead of a majority of the others falls back to their time. A node that is far behind
//!    a majority, or behind in a tie, advances. The *agreed time* is the latest cluster time that a majority has reached. Nodes store it
//!    and send it to each other, so one node's observation counts for all. It runs 10% slower between observations, so that one fast
//!    monotonic clock cannot pull it ahead.
//! 4. **After startup or suspension, the time is a guess.** It is *established* by a peer whose time is established, or else by the
//!    guesses of a majority. Until then, the node issues no timestamp from its guess, unless it has to serve a write.
//!
//! Requests and the timestamps of messages never change either time.
//!
//! Safety does not depend on this file. It decides which timestamps writes get, and which remote timestamps are accepted.
//! `time/model.rs` checks the rules alone, under random faults.

mod jump;
mod readings;

use std::ops::Range;
use std::time::Duration;

use crate::clock::{ClockReport, Hlc, Now, TimeStatus};
use crate::key::NodeId;
use crate::limits::{
    CLOCK_AHEAD_MAX_MS, CLOCK_JUMP_MS, CLOCK_RESERVE_MS, CLOCK_SLEW, CLOCK_SLOWED,
    CLOCK_TRUSTED_MS, CLOCKS_HEARD_MS, HEARTBEAT_BUSY_MS, HEARTBEAT_IDLE_MS, ROUND_TRIP_UNKNOWN_MS,
};
use crate::mutants::{Mutant, Rules};
use crate::topology::Topology;

use jump::Jump;
pub(crate) use readings::HeartbeatTime;
use readings::{Bounds, Reading, Readings};

/// How far a time is ahead of this node's monotonic clock, in milliseconds.
type Offset = i64;

/// The largest difference between two clocks at which neither counts as wrong.
const APART_MAX: Offset = CLOCK_AHEAD_MAX_MS as Offset;
const JUMP: Offset = CLOCK_JUMP_MS as Offset;
const TRUSTED: Offset = CLOCK_TRUSTED_MS as Offset;

/// The longest time in which a running node is expected to handle an event and to hear from every reachable peer.
const CONTACT_INTERVAL: Duration = Duration::from_millis(CLOCKS_HEARD_MS);

/// The rounding error between two clocks that count in whole milliseconds. It is subtracted from a peer's agreed time, so that passing
/// the time back and forth does not advance it.
const ROUNDED: Offset = 2;

/// The times that a node stores, besides the upper bound of its hybrid clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoredTime {
    /// The last established time.
    pub(crate) agreed: Hlc,
    /// How far the wall clock had jumped ahead of cluster time, in milliseconds, or 0.
    pub(crate) wall_lead_ms: u64,
    /// The cluster times in the schedule of a pending jump: when it is due, and until when it is held. Both are 0 without a jump.
    pub(crate) schedule_ms: (u64, u64),
}

/// How well a node knows cluster time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The time follows the wall clock, and no timestamp is issued from it. Only the time `floor` has certainly been reached.
    Guess { floor: Offset },
    /// The node uses its guess, but no peer relies on it.
    Committed,
    /// The node shares its time with other nodes.
    Established,
}

/// The conclusions from the recent readings. They are cached, because most steps bring no new reading.
#[derive(Clone, Copy, Debug)]
struct Survey {
    at: Duration,
    /// The wall clocks of a majority, counting this node's clock.
    wall_clocks: Option<Bounds>,
    /// The established time that a majority has reached, or the later time in a tie. A tie is normal while a node reconnects, so this
    /// time is not sent to peers.
    latest: Option<Offset>,
    /// The cluster time that a majority does not exceed, not counting this node.
    others: Option<Bounds>,
}

/// The clocks of a cluster as one node knows them.
#[derive(Clone, Debug)]
pub(crate) struct Time {
    rules: Rules,
    readings: Readings,
    survey: Option<Survey>,
    phase: Phase,
    started_at: Duration,
    /// Whether the guess is so close to the last known time that a wrong guess does little harm.
    is_guess_plausible: bool,
    /// When the node stops waiting for its peers' clocks after startup or suspension.
    wait_ends_at: Duration,
    /// The last interval in which the node handled no event although one was due.
    pause: Range<Duration>,
    /// When `wall` was read.
    read_at: Duration,
    wall: Offset,
    /// See [`StoredTime::wall_lead_ms`].
    wall_lead: Offset,
    calendar: Offset,
    jump: Option<Jump>,
    /// The cluster time that this node had before it fell back by more than a minute.
    abandoned: Option<Offset>,
    /// Cluster time.
    time: Offset,
    /// The moment up to which `time` has been moved toward `calendar`.
    slewed_at: Duration,
    /// The agreed time, as observed at `agreed_at`.
    agreed: Offset,
    agreed_at: Duration,
}

impl Time {
    /// Creates the state at startup. `reserved` is the stored upper bound of the hybrid clock.
    pub(crate) fn new(
        me: NodeId,
        topology: &Topology,
        rules: Rules,
        stored: StoredTime,
        reserved: Hlc,
        now: Now,
    ) -> Time {
        let (wall, now) = (offset(now.wall_ms, now.monotonic), now.monotonic);
        let agreed = offset(stored.agreed.ms(), now);
        let (due_ms, held_ms) = stored.schedule_ms;
        let mut time = Time {
            rules,
            readings: Readings::new(me, topology, rules),
            survey: None,
            phase: Phase::Guess { floor: agreed },
            started_at: now,
            is_guess_plausible: false,
            wait_ends_at: now + CONTACT_INTERVAL,
            pause: now..now,
            read_at: now,
            wall,
            wall_lead: offset(stored.wall_lead_ms, Duration::ZERO),
            calendar: wall,
            jump: (due_ms > 0).then_some(Jump {
                to: wall,
                due_ms,
                held_ms,
            }),
            abandoned: None,
            time: wall,
            slewed_at: now,
            agreed,
            agreed_at: now,
        };
        time.raise_floor(reserved, now);
        time.update(now);
        time
    }

    /// Uses the clocks of these regions from now on.
    pub(crate) fn set_regions(&mut self, regions: Vec<Vec<NodeId>>) {
        self.readings.set_regions(regions);
    }

    /// The transit time to assume for a heartbeat whose round trip cannot be measured. After a pause of this node, the heartbeat may have
    /// waited since the pause began. That delay must not look like a clock that is behind.
    pub(crate) fn assumed_trip(&mut self, now: Now) -> Duration {
        self.read_clocks(now);
        let may_have_waited = !self.pause.is_empty()
            && now.monotonic <= self.pause.end + CONTACT_INTERVAL
            && self.is_established();
        let waited = may_have_waited.then(|| now.monotonic - self.pause.start);
        Duration::from_millis(ROUND_TRIP_UNKNOWN_MS) + waited.unwrap_or_default()
    }

    /// Whether a heartbeat that was sent at most `trip` ago contradicts the known bounds of the peer's clocks.
    pub(crate) fn is_contradicted(
        &self,
        peer: NodeId,
        sent: HeartbeatTime,
        trip: Duration,
        now: Now,
    ) -> bool {
        let reading = Reading::new(sent, trip, now.monotonic);
        self.readings.is_contradicted(peer, reading)
    }

    /// Records the times in a peer's heartbeat, which was sent at most `trip` ago. They take effect with the next call of `step`.
    pub(crate) fn record_peer_time(
        &mut self,
        peer: NodeId,
        sent: HeartbeatTime,
        trip: Duration,
        now: Now,
    ) {
        self.read_clocks(now);
        let now = now.monotonic;
        // A heartbeat that may have waited through a suspension says nothing about the present.
        if millis(trip) <= JUMP {
            self.readings.record(peer, Reading::new(sent, trip, now));
        }
        if let Some(schedule) = sent.report.jump {
            self.merge_schedule(schedule, now);
        }
        self.survey = None;
        self.agree(offset(sent.agreed_ms, now) - ROUNDED, now);
    }

    /// Takes the clock readings of a step, and returns the cluster time that the step uses.
    pub(crate) fn step(&mut self, now: Now) -> Now {
        self.read_clocks(now);
        self.update(now.monotonic);
        at(now.monotonic, self.time)
    }

    /// Schedules the adoption of calendar time, if a majority of wall clocks shows about the time that an operator has confirmed.
    /// The adoption waits for the durations that hold the jump.
    pub(crate) fn confirm(&mut self, calendar_ms: u64, now: Now) {
        let now = self.step(now).monotonic;
        if let Some(shown) = self.survey.and_then(|it| it.wall_clocks)
            && (shown.least - offset(calendar_ms, now)).abs() <= JUMP
            && self.is_established()
        {
            let present_ms = self.cluster_ms(now);
            match &mut self.jump {
                Some(jump) => jump.due_ms = jump.due_ms.min(present_ms + jump::NOTICE_MS),
                None => self.agree(shown.least, now),
            }
        }
    }

    /// Starts to issue timestamps from the guess.
    pub(crate) fn commit(&mut self) {
        if self.is_guess() {
            self.phase = Phase::Committed;
        }
    }

    /// Notes that the hybrid clock has reached a value. After a restart, that clock can be up to `CLOCK_RESERVE_MS` ahead.
    pub(crate) fn raise_floor(&mut self, reached: Hlc, now: Duration) {
        if let Phase::Guess { floor } = &mut self.phase {
            *floor = offset(reached.ms().saturating_sub(CLOCK_RESERVE_MS), now).max(*floor);
        }
    }

    fn read_clocks(&mut self, now: Now) {
        let (wall, now) = (offset(now.wall_ms, now.monotonic), now.monotonic);
        let gap = now.saturating_sub(std::mem::replace(&mut self.read_at, now));
        if gap > Duration::from_millis(HEARTBEAT_IDLE_MS + HEARTBEAT_BUSY_MS) {
            self.pause = now - gap..now;
        }
        let moved = (wall - self.wall).abs();
        let is_on_wall = self.time == self.wall && self.calendar == self.wall;
        if is_on_wall && moved <= APART_MAX {
            self.time = wall;
        }
        self.wall = wall;
        let is_old = |it: &Survey| now >= it.at + Duration::from_millis(HEARTBEAT_IDLE_MS);
        self.survey.take_if(|it| moved > ROUNDED || is_old(it));
        // A long interval without a step may be a jump of the monotonic clock, for example when a machine resumes with a wrong clock.
        if gap > CONTACT_INTERVAL {
            self.agreed = self.agreed(now - gap) - millis(gap);
            self.agreed_at = now;
            if millis(gap) > JUMP {
                let floor = self.floor() - millis(gap);
                self.phase = Phase::Guess { floor };
                self.wait_ends_at = now + CONTACT_INTERVAL;
            }
        }
    }

    fn update(&mut self, now: Duration) {
        self.update_guess();
        let wait_has_ended = |it: Survey| it.at < self.wait_ends_at && self.wait_ends_at <= now;
        if self.survey.is_none_or(wait_has_ended) {
            self.establish(now);
            self.survey = Some(self.take_survey(now));
        }
        self.update_calendar(now);
        self.slew(now);
        self.stay_together(now);
        if !self.is_guess() {
            let lead = self.wall - self.time;
            self.wall_lead = if lead > JUMP { lead } else { 0 };
        }
        if self.rules.broken(Mutant::OwnClockRules) {
            self.time = self.wall;
        }
        if self.rules.broken(Mutant::TimeSetBack) && self.calendar < self.time - APART_MAX {
            (self.time, self.agreed) = (self.calendar, self.calendar);
        }
    }

    /// Guesses the time from the wall clock. A jump from before the restart is subtracted, unless the clock has been corrected since. The
    /// node commits to a guess that the hybrid clock has already reached.
    fn update_guess(&mut self) {
        let Phase::Guess { floor } = self.phase else {
            return;
        };
        let unjumped = Some(self.wall - self.wall_lead).filter(|it| *it >= floor - TRUSTED);
        let guess = unjumped.unwrap_or(self.wall);
        self.time = self.prefer_wall(guess.max(floor));
        self.is_guess_plausible = (guess - floor).abs() <= TRUSTED;
        if (guess - floor).abs() <= APART_MAX {
            self.commit();
        }
    }

    /// Takes the time of a running peer. Such a peer may be ignoring a jump, so the guesses of a majority count only if no such peer is
    /// likely to report.
    fn establish(&mut self, now: Duration) {
        if self.is_established() {
            return;
        }
        let running = self.readings.latest_established(now);
        let has_waited = now >= self.wait_ends_at || self.readings.is_complete(now);
        let guessed = || self.majority_guess(now).filter(|_| has_waited);
        let Some(found) = running.or_else(guessed) else {
            return;
        };
        let transit = (found.most - found.least).clamp(APART_MAX, millis(CONTACT_INTERVAL));
        if !(found.least - APART_MAX..=found.least + transit).contains(&self.time) {
            self.time = self.prefer_wall(found.least);
            self.calendar = self.calendar.min(self.time);
        }
        self.agreed = self.agreed(now);
        (self.phase, self.agreed_at) = (Phase::Established, now);
    }

    /// The time that a majority has guessed. A tie is decided by the node with the later guess, because it may have used that guess. It
    /// then waits for another node, or for the wall clocks to agree. Otherwise it takes the earlier guess.
    fn majority_guess(&self, now: Duration) -> Option<Bounds> {
        let (readings, own) = (&self.readings, Some(self.time));
        let earlier = Bounds {
            least: readings.majority_floor(now, own, |it| Some(it.time.least))?,
            most: readings.majority_floor(now, own, |it| Some(it.time.most))?,
        };
        let later = readings.majority_ceiling(now, own, |it| Some(it.time.least))?;
        if later <= earlier.most + APART_MAX {
            return Some(earlier);
        }
        let shown = readings.wall_clocks(now, Some(self.wall));
        let shown = shown.filter(|_| self.time >= later)?;
        if self.is_guess() || shown.most < self.time - APART_MAX {
            return Some(earlier);
        }
        let (least, most) = (self.time, self.time);
        (shown.least >= self.time - APART_MAX).then_some(Bounds { least, most })
    }

    /// Evaluates the readings, and advances the agreed time.
    fn take_survey(&mut self, now: Duration) -> Survey {
        let ceiling = |value: fn(&Reading) -> Option<Offset>| {
            self.readings.majority_ceiling(now, None, value)
        };
        let reached = |it: &Reading| Some(it.established()?.least);
        let others = ceiling(reached)
            .zip(ceiling(|it| Some(it.established()?.most)))
            .map(|(least, most)| Bounds { least, most });
        let own = self.is_established().then_some(self.time);
        let latest = self.readings.majority_ceiling(now, own, reached);
        if let Some(reached) = self.readings.majority_floor(now, own, reached) {
            self.agree(reached, now);
        }
        Survey {
            at: now,
            wall_clocks: self.readings.wall_clocks(now, Some(self.wall)),
            latest,
            others,
        }
    }

    /// Follows the wall clocks of a majority, and adopts a jump that has lasted. If the known clocks do not decide between this node's
    /// clock and the last calendar time, the one that is closer to cluster time wins.
    fn update_calendar(&mut self, now: Duration) {
        let shown = self.survey.and_then(|it| it.wall_clocks);
        let is_own_closer = (self.wall - self.time).abs() <= (self.calendar - self.time).abs();
        let likely = match is_own_closer || (self.is_guess() && shown.is_none()) {
            true => self.wall,
            false => self.calendar,
        };
        self.calendar = self.prefer_wall(shown.map_or(likely, |it| it.nearest(likely)));
        if self.calendar <= self.time + JUMP {
            self.jump = None;
        } else if let Some(Bounds { least: to, .. }) = shown.filter(|_| self.is_established())
            && self.follow_jump(to, now)
        {
            self.agree(to, now);
        }
    }

    fn slew(&mut self, now: Duration) {
        let most = millis(now.saturating_sub(self.slewed_at)) / CLOCK_SLEW;
        self.slewed_at += Duration::from_millis((most * CLOCK_SLEW).unsigned_abs());
        let behind = self.calendar - self.time;
        if let Phase::Guess { floor } = &mut self.phase {
            *floor -= (*floor - self.calendar).clamp(0, most);
        } else if behind.abs() <= ROUNDED {
            self.time = self.calendar;
        } else if behind <= JUMP {
            self.time += behind.clamp(-most, most);
        }
    }

    fn stay_together(&mut self, now: Duration) {
        let reached = self.reached_by_peers(now);
        if let Some(others) = self.survey.and_then(|it| it.others)
            && self.time > others.least.max(reached) + APART_MAX
        {
            let own = Some(self.time).filter(|_| self.is_established());
            self.time = self.time.min(others.most.max(reached));
            self.abandoned = self.abandoned.max(own);
        }
        if self.time < reached - APART_MAX {
            self.time = self.prefer_wall(reached);
            // The jump must not extend the durations of the step that adopts it.
            self.jump.take_if(|it| it.to <= self.time + JUMP);
        }
        self.abandoned.take_if(|it| *it <= self.time + JUMP);
    }

    /// The latest time whose timestamps this node must accept.
    fn reached_by_peers(&self, now: Duration) -> Offset {
        let latest = self.survey.and_then(|it| it.latest);
        latest.unwrap_or(Offset::MIN).max(self.agreed(now))
    }

    /// This node's wall clock if it is close to `time`, because it is then the more precise value. Otherwise `time`.
    fn prefer_wall(&self, time: Offset) -> Offset {
        match (self.wall - time).abs() <= APART_MAX {
            true => self.wall,
            false => time,
        }
    }

    /// The agreed time. Until the time is established, it is the only record of the cluster's time, so it runs as slowly as cluster time
    /// can, but not more slowly.
    fn agreed(&self, now: Duration) -> Offset {
        let divisor = match self.is_established() {
            true => CLOCK_SLOWED,
            false => CLOCK_SLEW,
        };
        self.agreed - millis(now.saturating_sub(self.agreed_at)) / divisor
    }

    fn agree(&mut self, reached: Offset, now: Duration) {
        if reached > self.agreed(now) {
            (self.agreed, self.agreed_at) = (reached, now);
        }
    }

    /// The cluster time that has certainly been reached.
    fn floor(&self) -> Offset {
        match self.phase {
            Phase::Guess { floor } => floor,
            Phase::Committed | Phase::Established => self.time,
        }
    }

    /// The latest value that the hybrid clock may take while the time is a guess.
    pub(crate) fn certain(&self, now: Duration) -> Hlc {
        Hlc::from_ms(at(now, self.floor()).wall_ms)
    }

    /// Cluster time just before this node's startup.
    pub(crate) fn at_startup(&self) -> Hlc {
        Hlc::from_ms(at(self.started_at, self.time - ROUNDED).wall_ms)
    }

    pub(crate) fn is_established(&self) -> bool {
        self.phase == Phase::Established
    }

    /// Whether the time may be far off. The node must then not issue a timestamp from it, or delete anything because of its age.
    pub(crate) fn is_guess(&self) -> bool {
        matches!(self.phase, Phase::Guess { .. })
    }

    /// Whether writes should wait for the clocks of peers, which may still arrive.
    pub(crate) fn is_unsure(&self, now: Duration) -> bool {
        self.is_guess() && !self.is_guess_plausible && now < self.wait_ends_at
    }

    /// When this node stops waiting for its peers' clocks.
    pub(crate) fn clock_wait_ends_at(&self) -> Duration {
        self.wait_ends_at
    }

    /// The upper bound of cluster time in the last step.
    pub(crate) fn present_ms(&self) -> Offset {
        match self.rules.broken(Mutant::OwnClockRules) {
            true => self.time,
            false => self.time.max(self.reached_by_peers(self.read_at)),
        }
    }

    /// How far cluster time was behind the wall clock in the last step, in milliseconds.
    pub(crate) fn lag_ms(&self) -> u64 {
        u64::try_from(self.wall - self.time).unwrap_or(0)
    }

    /// The value for [`HeartbeatTime::clock_ms`].
    pub(crate) fn cluster_ms(&self, now: Duration) -> u64 {
        at(now, self.time).wall_ms
    }

    /// The value for [`HeartbeatTime::agreed_ms`].
    pub(crate) fn agreed_ms(&self, now: Duration) -> u64 {
        at(now, self.agreed(now)).wall_ms
    }

    /// The value for [`HeartbeatTime::report`].
    pub(crate) fn clock_report(&self, now: Duration) -> ClockReport {
        ClockReport {
            wall_ms: at(now, self.wall).wall_ms,
            is_established: self.is_established(),
            jump: self.jump_schedule(now),
        }
    }

    /// The value for [`StoredTime::schedule_ms`].
    pub(crate) fn schedule_ms(&self) -> (u64, u64) {
        self.jump.map_or((0, 0), |it| (it.due_ms, it.held_ms))
    }

    /// The value for [`StoredTime::agreed`].
    pub(crate) fn last_established(&self, now: Duration) -> Hlc {
        let reached = match self.is_established() {
            true => self.present_ms(),
            false => self.agreed(now),
        };
        Hlc::from_ms(at(now, reached).wall_ms)
    }

    /// The value for [`StoredTime::wall_lead_ms`].
    pub(crate) fn wall_lead_ms(&self) -> u64 {
        self.wall_lead.unsigned_abs()
    }

    /// How far this node's wall clock is from the clocks of a majority of regions, in milliseconds: positive if it is ahead, and negative
    /// if it is behind. Those clocks are known only within bounds, so the result is the smallest possible difference.
    ///
    /// If the peers whose clocks are known do not form a majority without this node, compares the wall clock with calendar time instead.
    /// The result is then `None` if the two agree.
    pub(crate) fn off_ms(&self) -> Option<i64> {
        match self.readings.wall_clocks(self.read_at, None) {
            Some(others) => Some(self.wall - others.nearest(self.wall)),
            None => Some(self.wall - self.calendar).filter(|off| *off != 0),
        }
    }

    pub(crate) fn status(&self) -> TimeStatus {
        let wall_clocks = self.survey.and_then(|it| it.wall_clocks);
        let shown = wall_clocks.map_or(self.wall, |it| it.least);
        let passed = self.floor().min(self.calendar).min(shown);
        let lead_ms = self.present_ms() - self.calendar;
        let slewed_ms = lead_ms.saturating_mul(CLOCK_SLEW).unsigned_abs();
        TimeStatus {
            lead_ms,
            unconfirmed_ms: (self.present_ms() - passed).unsigned_abs(),
            jump_adopted_in: (self.jump.filter(|_| -lead_ms > JUMP))
                .map(|it| {
                    it.adopted_ms()
                        .saturating_sub(self.cluster_ms(self.read_at))
                })
                .map(Duration::from_millis),
            is_jump_held: self
                .jump
                .is_some_and(|it| (it.due_ms..it.held_ms).contains(&self.cluster_ms(self.read_at))),
            converges_in: Duration::from_millis(slewed_ms),
            is_established: self.is_established(),
            hears_majority: wall_clocks.is_some(),
        }
    }
}

/// Converts a duration to an offset. An overflow gives a value well below the maximum, so that sums stay in range.
fn millis(time: Duration) -> Offset {
    Offset::try_from(time.as_millis()).unwrap_or(Offset::MAX / 4)
}

/// The offset of a clock that shows `wall_ms` at the time `monotonic`.
fn offset(wall_ms: u64, monotonic: Duration) -> Offset {
    let wall = Offset::try_from(wall_ms).unwrap_or(Offset::MAX);
    wall.min(Offset::MAX / 4) - millis(monotonic)
}

/// The clock readings at time `monotonic` for a wall clock with this offset.
pub(crate) fn at(monotonic: Duration, offset: Offset) -> Now {
    let wall_ms = u64::try_from(millis(monotonic) + offset).unwrap_or(0);
    Now { monotonic, wall_ms }
}

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
