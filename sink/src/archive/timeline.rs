//! Measures the age of an archive's contents with three clocks, so that a wrong clock cannot make them expire.
//!
//! * The *cluster's clock* dates all changes and full backups. After it has jumped ahead, it stays ahead.
//! * The *process's clock* is the wall clock of the machine that writes the archive.
//! * The *running time* is the total time for which the archive has had a writer. It comes from a monotonic clock, so it cannot jump.
//!
//! A *mark* records the readings of all three clocks at one moment. The marks translate an age on any clock into a time on the cluster's
//! clock, so the clocks do not have to agree.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::calendar::JUMP_MS;

/// The number of marks in a retention window. After downtime, expiry can be late by the time between two marks.
const MARKS_PER_WINDOW: u64 = 32;

/// The readings of the two wall clocks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clocks {
    pub(crate) cluster_ms: u64,
    pub(crate) process_ms: u64,
}

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
struct Mark {
    cluster_ms: u64,
    process_ms: u64,
    running_ms: u64,
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub(crate) struct Timeline {
    pub(crate) running_ms: u64,
    /// Oldest first.
    marks: Vec<Mark>,
}

impl Timeline {
    /// Creates the timeline of an archive that has reached this time without recording any marks.
    pub(crate) fn starting_at(time_ms: u64) -> Timeline {
        Timeline {
            running_ms: 0,
            marks: vec![Mark {
                cluster_ms: time_ms,
                process_ms: time_ms,
                running_ms: 0,
            }],
        }
    }

    /// Adds running time, records a mark if one is due, and removes the marks that the window no longer needs.
    pub(crate) fn advance(&mut self, now: Clocks, elapsed_ms: u64, keep_ms: u64) {
        self.running_ms += elapsed_ms;
        let running_ms = self.running_ms;
        let is_due = |last: &Mark| last.running_ms + keep_ms / MARKS_PER_WINDOW <= running_ms;
        if self.marks.last().is_none_or(is_due) {
            self.marks.push(Mark {
                cluster_ms: now.cluster_ms,
                process_ms: now.process_ms,
                running_ms,
            });
        }
        let is_old = |mark: &Mark| {
            mark.running_ms + keep_ms <= running_ms && mark.process_ms + keep_ms <= now.process_ms
        };
        let first = self.marks.iter().rposition(is_old).unwrap_or(0);
        self.marks.drain(..first);
    }

    /// The latest time on the cluster's clock that is `keep_ms` old by all three clocks.
    pub(crate) fn cutoff_ms(&self, now: Clocks, keep_ms: u64) -> u64 {
        let by_running_time = self.look_back(self.running_ms, keep_ms, |it| it.running_ms);
        by_running_time.min(self.wall_clock_cutoff_ms(now, keep_ms))
    }

    /// Like [`Timeline::cutoff_ms`], but ignores the running time.
    pub(crate) fn wall_clock_cutoff_ms(&self, now: Clocks, keep_ms: u64) -> u64 {
        let by_process = self.look_back(now.process_ms, keep_ms, |it| it.process_ms);
        by_process.min(now.cluster_ms.saturating_sub(keep_ms))
    }

    /// The dates at which the cluster's clock may have been ahead, according to the marks before `until_ms`. `ahead_at_ms` is a date
    /// after those marks at which it is known to be ahead.
    pub(super) fn doubtful_dates(
        &self,
        until_ms: u64,
        ahead_at_ms: Option<u64>,
    ) -> Option<Range<u64>> {
        let count = self.marks.iter().take_while(|it| it.cluster_ms < until_ms);
        let marks = &self.marks[..count.count()];
        let is_ahead = |it: &Mark| it.cluster_ms > it.process_ms + JUMP_MS.unsigned_abs();
        let first = marks.iter().position(is_ahead);
        let noticed_ms = first.map(|it| marks[it].process_ms).or(ahead_at_ms)?;
        // The process's clock may have jumped together with the cluster's.
        let mut earlier = marks[..first.unwrap_or(marks.len())].iter();
        let last_right = earlier.rfind(|it| it.cluster_ms <= noticed_ms);
        let last = marks.iter().rposition(is_ahead);
        let right_again = last.and_then(|it| marks.get(it + 1));
        let end = right_again.filter(|_| ahead_at_ms.is_none());
        Some(last_right.map_or(0, |it| it.cluster_ms + 1)..end.map_or(u64::MAX, |it| it.cluster_ms))
    }

    /// Estimates the cluster's time at the moment when another clock showed `now_ms - keep_ms`.
    fn look_back(&self, now_ms: u64, keep_ms: u64, clock: fn(&Mark) -> u64) -> u64 {
        let is_old = |mark: &Mark| clock(mark) + keep_ms <= now_ms;
        let index = self.marks.iter().rposition(is_old).unwrap_or(0);
        let Some((mark, later)) = self.marks[index..].split_first() else {
            return 0;
        };
        let estimate = (mark.cluster_ms + now_ms).saturating_sub(clock(mark) + keep_ms);
        // A clock may have been wrong at that mark.
        let later = later.iter().map(|it| it.cluster_ms);
        later.fold(estimate, u64::min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP_MS: u64 = 3200;

    /// Runs from one time to another with correct clocks, and returns the last cutoff.
    fn run(timeline: &mut Timeline, from_ms: u64, to_ms: u64) -> u64 {
        let at = |ms: u64| Clocks {
            cluster_ms: ms,
            process_ms: ms,
        };
        for ms in (from_ms + 10..=to_ms).step_by(10) {
            timeline.advance(at(ms), 10, KEEP_MS);
        }
        timeline.cutoff_ms(at(to_ms), KEEP_MS)
    }

    #[test]
    fn downtime_delays_expiry_for_one_window_only() {
        let mut timeline = Timeline::default();
        assert_eq!(run(&mut timeline, 10_000, 20_000), 20_000 - KEEP_MS);
        assert_eq!(run(&mut timeline, 90_000, 91_000), 21_000 - KEEP_MS);
        assert_eq!(run(&mut timeline, 91_000, 94_000), 94_000 - KEEP_MS);
        assert!(timeline.marks.len() as u64 <= MARKS_PER_WINDOW + 2);
    }
}
