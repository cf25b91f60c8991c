//! Detects a node that responds but completes no writes, for example because its disk hangs.
//!
//! A write cannot be hedged, so the evidence comes from the application's own writes. Each class of writes is judged separately: a node
//! that cannot reach other regions still completes local writes.

use std::time::Duration;

use tokio::time::Instant;

use crate::write_time::WriteClass;

/// A class is stalled once its writes have had no outcome for this long.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The interval at which a stalled endpoint gets one write, which shows whether it has recovered.
const TRIAL_EVERY: Duration = Duration::from_secs(5);

/// A write that is abandoned sooner than one round trip plus this time shows nothing about the node.
pub(crate) const EVIDENCE_MIN: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, Default)]
struct Stall {
    completed_at: Option<Instant>,
    /// Since when writes have been waiting without any of them completing.
    missed_since: Option<Instant>,
    /// The time of the next trial; `None` unless the class is stalled.
    next_trial: Option<Instant>,
}

/// The state of one endpoint, for each class of writes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Stalls([Stall; 3]);

impl Stalls {
    /// Whether writes of this class should prefer other endpoints.
    pub(crate) fn is_avoided(&self, class: WriteClass, now: Instant) -> bool {
        self.0[class as usize].next_trial.is_some_and(|at| now < at)
    }

    /// Records that a write was sent. If the class is stalled, this write is the trial.
    pub(crate) fn sent(&mut self, class: WriteClass, now: Instant) {
        if let Some(at) = &mut self.0[class as usize].next_trial {
            *at = now + TRIAL_EVERY;
        }
    }

    pub(crate) fn completed(&mut self, class: WriteClass, now: Instant) {
        self.0[class as usize] = Stall {
            completed_at: Some(now),
            ..Stall::default()
        };
    }

    /// Records that a write has had no outcome from `sent_at` until `now`.
    pub(crate) fn missed(&mut self, class: WriteClass, sent_at: Instant, now: Instant) {
        let stall = &mut self.0[class as usize];
        let began = stall.completed_at.map_or(sent_at, |at| at.max(sent_at));
        let since = stall.missed_since.map_or(began, |at| at.min(began));
        stall.missed_since = Some(since);
        if now.saturating_duration_since(since) >= STALLED_AFTER {
            stall.next_trial.get_or_insert(now + TRIAL_EVERY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write_time::WriteClass::{Local, Remote};

    #[test]
    fn stall_needs_a_second_without_outcomes_and_ends_with_a_successful_trial() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut stalls = Stalls::default();
        // One slow write among writes that complete.
        stalls.completed(Remote, at(900));
        stalls.missed(Remote, at(0), at(1000));
        assert!(!stalls.is_avoided(Remote, at(3000)));

        stalls.missed(Remote, at(3000), at(3050));
        assert!(stalls.is_avoided(Remote, at(3050)));
        assert!(!stalls.is_avoided(Local, at(3050)));

        assert!(!stalls.is_avoided(Remote, at(8050)));
        stalls.sent(Remote, at(8050));
        assert!(stalls.is_avoided(Remote, at(8051)));
        stalls.completed(Remote, at(8060));
        stalls.sent(Remote, at(8070));
        assert!(!stalls.is_avoided(Remote, at(8070)));
    }
}
