//! Schedules the adoption of a jump of the wall clocks, so that it ends no duration that has started since the jump.
//!
//! Expiry times are in cluster time, which skips the whole jump when it adopts it. A duration that starts while the jump is pending is
//! treated in one of two ways:
//!
//! * If it ends before the adoption, it keeps its length, and *holds* the jump: not even an operator's confirmation adopts the jump before
//!   the duration has ended.
//! * Otherwise, it is extended by the size of the jump. If the clocks are then set back, it lasts that much longer.
//!
//! Nodes store the schedule, and merge it with those of their peers.

use std::time::Duration;

use super::{JUMP, Offset, Time, at, offset};
use crate::clock::JumpSchedule;
use crate::limits::{CLOCK_JUMP_ADOPTED_MS, CLOCKS_HEARD_MS, HEARTBEAT_IDLE_MS};

/// The end of a hold is rounded up to this many milliseconds, so that it rarely has to be stored.
const HOLD_PRECISION_MS: u64 = 1000;

/// The time between a confirmation and the adoption, in which the peers learn of the confirmation and report their holds.
pub(super) const NOTICE_MS: u64 = HEARTBEAT_IDLE_MS + CLOCKS_HEARD_MS;

/// A calendar time far ahead of cluster time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Jump {
    pub(super) to: Offset,
    /// The cluster time from which the jump counts as proven.
    pub(super) due_ms: u64,
    /// The cluster time by which all durations that hold the jump have ended.
    pub(super) held_ms: u64,
}

impl Jump {
    /// The cluster time of the adoption.
    pub(super) fn adopted_ms(self) -> u64 {
        self.due_ms.max(self.held_ms)
    }

    fn reaches(self, time: Offset) -> bool {
        (self.to - time).abs() <= JUMP
    }
}

impl Time {
    /// Notes that the wall clocks of a majority show the time `to`, far ahead of cluster time, and adopts it if the schedule allows.
    pub(super) fn follow_jump(&mut self, to: Offset, now: Duration) -> bool {
        let present_ms = self.cluster_ms(now);
        let mut jump = self.jump.filter(|it| it.reaches(to)).unwrap_or(Jump {
            to,
            due_ms: present_ms + CLOCK_JUMP_ADOPTED_MS,
            held_ms: 0,
        });
        // This node's monotonic clock has counted up to the same time, so the clocks that it fell back to had been paused.
        if self.abandoned.is_some_and(|it| jump.reaches(it)) {
            jump.due_ms = jump.due_ms.min(present_ms);
        }
        self.jump = Some(jump);
        present_ms >= jump.adopted_ms()
    }

    /// The schedule of the pending jump.
    pub(crate) fn jump_schedule(&self, now: Duration) -> Option<JumpSchedule> {
        self.jump.map(|it| JumpSchedule {
            calendar_ms: at(now, it.to).wall_ms,
            due_ms: it.due_ms,
            held_ms: it.held_ms,
        })
    }

    /// Merges a peer's schedule, if it describes the same jump.
    pub(super) fn merge_schedule(&mut self, peers: JumpSchedule, now: Duration) {
        let to = offset(peers.calendar_ms, now);
        if let Some(jump) = self.jump.as_mut().filter(|it| it.reaches(to)) {
            jump.due_ms = jump.due_ms.min(peers.due_ms);
            jump.held_ms = jump.held_ms.max(peers.held_ms);
        }
    }

    /// How much cluster time a value that is written now must last, so that it lives for `ttl`.
    pub(crate) fn lifetime(&self, ttl: Duration) -> Duration {
        let spanned = self.jump.filter(|it| self.hold_for(ttl) > it.adopted_ms());
        let skipped = spanned.map_or(0, |it| it.to.max(self.calendar) - self.time);
        ttl + Duration::from_millis(u64::try_from(skipped).unwrap_or(0))
    }

    /// Holds a pending jump for a duration that starts now, unless the duration is extended.
    pub(crate) fn start_duration(&mut self, ttl: Duration) {
        let end_ms = self.hold_for(ttl);
        if let Some(jump) = self.jump.as_mut().filter(|it| end_ms <= it.adopted_ms()) {
            jump.held_ms = jump.held_ms.max(end_ms);
        }
    }

    /// The end of the hold for a duration that starts in this step, or a moment later.
    fn hold_for(&self, ttl: Duration) -> u64 {
        let end_ms = self.cluster_ms(self.read_at) + ttl.as_millis() as u64;
        (end_ms + HOLD_PRECISION_MS).next_multiple_of(HOLD_PRECISION_MS)
    }
}
