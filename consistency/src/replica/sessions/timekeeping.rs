//! Applies the rules of `time.rs` to a replica: gives each step its time, bounds the hybrid clock, and stores the times.

use std::time::Duration;

use crate::clock::{Now, TimeStatus};
use crate::codec::Encode;
use crate::event::Event;
use crate::key::NodeId;
use crate::layout;
use crate::limits::{CLOCK_AHEAD_MAX_MS, CLOCK_WAITED_MS};
use crate::message::{Envelope, Message};
use crate::port::Family;
use crate::register::intent::IntentStep;
use crate::request::{Command, Level, Request};
use crate::transaction::is_record;

use super::time::{self, HeartbeatTime};
use crate::replica::admission::ttl_of;
use crate::replica::pending::JobId;
use crate::replica::step::Step;
use crate::replica::{Replica, Timer};

/// The stored lead of the wall clock is rewritten if it differs by more than this many milliseconds.
const WALL_LEAD_PRECISION_MS: u64 = 50;

impl Replica {
    /// About the time that the next step will use. It can be far from the wall clock.
    pub(crate) fn predicted_time(&self, now: Duration) -> Now {
        time::at(now, self.time.present_ms())
    }

    /// Determines the time of a step, and whether established time has jumped ahead. A peer's clock report is processed first. Otherwise,
    /// a wrong local clock could cause this node to reject the heartbeat that would correct it.
    pub(crate) fn time_of(&mut self, now: Now, event: &Event) -> (Now, bool) {
        let (before, was_established) = (self.time.present_ms(), self.time.is_established());
        self.time.raise_floor(self.clock.last(), now.monotonic);
        match event {
            Event::Received(envelope) => self.record_peer_time(envelope, now),
            Event::ConfirmTime(calendar_ms) => self.time.confirm(*calendar_ms, now),
            _ => {}
        }
        let now = self.time.step(now);
        let moved = self.time.present_ms() - before;
        let has_jumped = moved.unsigned_abs() > CLOCK_AHEAD_MAX_MS;
        if !was_established && has_jumped {
            self.eventual.recent_mut().begin_start(now);
        }
        if !was_established && self.time.is_established() {
            self.set_timer(now.monotonic, Timer::Answered);
        }
        self.bound_clock(now.monotonic);
        (now, was_established && has_jumped && moved > 0)
    }

    fn record_peer_time(&mut self, envelope: &Envelope, now: Now) {
        if let Message::Heartbeat(heartbeat) = &envelope.message
            && let Some((clock_ms, report)) = heartbeat.clock_ms.zip(envelope.clocks)
            && envelope.cluster == self.topology.cluster
            && let Some(peer) = self.peers.get_mut(&envelope.from)
        {
            let number = (envelope.start, heartbeat.ping);
            let is_outdated = number <= peer.newest_clock_report;
            peer.newest_clock_report = number.max(peer.newest_clock_report);
            let trip = (heartbeat.echo)
                .and_then(|it| peer.trip_of(it, now.monotonic))
                .unwrap_or_else(|| self.time.assumed_trip(now));
            let sent = HeartbeatTime {
                clock_ms,
                agreed_ms: heartbeat.agreed_ms,
                report,
            };
            // The echo of an outdated heartbeat is often forgotten, so `trip` can be far too short. The delay would then look like a
            // clock that was set back.
            let is_ignored =
                is_outdated && self.time.is_contradicted(envelope.from, sent, trip, now);
            if !is_ignored {
                self.time.record_peer_time(envelope.from, sent, trip, now);
            }
        }
    }

    /// Counts the clocks of the regions that were there before any current rebalancing, unless a region is evicted.
    pub(crate) fn select_clocks(&mut self) {
        let counts = |node: &NodeId| *node == self.me.node || !self.is_evicted(*node);
        let regions = self.established().regions.values();
        let regions = regions.filter(|nodes| nodes.iter().any(counts));
        let regions: Vec<_> = regions.cloned().collect();
        if !regions.is_empty() {
            self.time.set_regions(regions);
        }
    }

    /// While the time is a guess, the hybrid clock ignores it. After the wait for peers, that clock runs on from its stored value.
    fn bound_clock(&mut self, now: Duration) {
        let present = self.predicted_time(now);
        self.clock.set_bounds(present, self.time.is_guess());
        if self.time.is_guess() && !self.time.is_unsure(now) {
            self.clock.raise(self.time.certain(now));
        }
    }

    /// Sends a heartbeat to every peer, so that the peers adopt a jump before they receive a timestamp from after it.
    pub(crate) fn announce_time(&mut self, step: &mut Step<'_>) {
        let connected = self.peers.iter().filter(|(_, peer)| peer.up);
        for node in connected.map(|(node, _)| *node).collect::<Vec<NodeId>>() {
            self.send_heartbeat(step, node);
        }
    }

    /// Commits to the guessed time, unless writes still wait for the clocks of peers.
    pub(crate) fn commit_time(&mut self, now: Duration) {
        if !self.time.is_unsure(now) {
            self.time.commit();
            self.bound_clock(now);
        }
    }

    /// Whether this node would issue a timestamp for a request now.
    pub(crate) fn needs_timestamp(&self, now: Duration, request: &Request) -> bool {
        match request.level {
            Level::Strong => self.voters_reachable(now, request.command.shard()),
            Level::Eventual | Level::Session => !request.command.is_read(),
        }
    }

    /// How much cluster time the value that a request writes must last, or `None` if it does not expire.
    pub(crate) fn lifetime_of(&self, request: &Request) -> Option<Duration> {
        ttl_of(&self.topology, request).map(|it| self.time.lifetime(it))
    }

    /// Keeps a pending jump from ending the values that a job is about to write. The record of a transaction may expire early,
    /// because a retry is then rejected as too old.
    pub(crate) fn start_lifetimes(&mut self, id: JobId) {
        let request = self.jobs.get(&id).map(|it| &it.request);
        let holds = |it: &Command| !it.is_read() && !it.row().is_some_and(is_record);
        let Some(request) = request.filter(|it| holds(&it.command)) else {
            return;
        };
        let versions = match &request.command {
            Command::Intent(_, IntentStep::Prepare(prepare)) => &prepare.versions[..],
            _ => &[],
        };
        let own = versions.iter().filter(|it| it.ttl_ms > 0);
        let own = own.map(|it| Duration::from_millis(it.ttl_ms));
        for ttl in own.chain(ttl_of(&self.topology, request)) {
            self.time.start_duration(ttl);
        }
    }

    /// Stores a new upper bound of the hybrid clock if one is due, and the times with which the node resumes after a restart.
    pub(crate) fn store_time(&mut self, step: &mut Step<'_>, may_issue: bool) {
        let lead_ms = self.time.wall_lead_ms();
        if lead_ms.abs_diff(self.stored_time.wall_lead_ms) > WALL_LEAD_PRECISION_MS {
            self.stored_time.wall_lead_ms = lead_ms;
            step.put(Family::Meta, layout::WALL_LEAD.into(), lead_ms.to_record());
        }
        let schedule_ms = self.time.schedule_ms();
        if schedule_ms != self.stored_time.schedule_ms {
            self.stored_time.schedule_ms = schedule_ms;
            step.store(Family::Meta, layout::JUMP.into(), &schedule_ms);
        }
        let reserved = may_issue.then(|| self.clock.reserve()).flatten();
        // A node that has fallen back to the time of its peers must not offer them its old time after a restart.
        let agreed = self.time.last_established(step.now.monotonic);
        if reserved.is_some() || agreed.plus_ms(CLOCK_AHEAD_MAX_MS) < self.stored_time.agreed {
            self.stored_time.agreed = agreed;
            step.put(Family::Meta, layout::AGREED.into(), agreed.to_record());
        }
        if let Some((bound, urgent)) = reserved {
            step.put(Family::Meta, layout::CLOCK.into(), bound.to_record());
            if urgent {
                step.make_replies_wait();
            }
        }
    }

    /// How cluster time related to calendar time in the last step.
    pub fn time_status(&self) -> TimeStatus {
        self.time.status()
    }

    /// How far the time of the last step was behind the wall clock, in milliseconds. Zero if this node used its wall clock or a later time.
    pub fn time_lag_ms(&self) -> u64 {
        self.time.lag_ms()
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
