//! Distinguishes an outage from an event that the receiver can never process.
//!
//! A timeout, a closed connection, 502 and 504 usually mean an outage, which must not use up tries. But an event that crashes or
//! hangs the receiver has the same effects, and must eventually become a dead letter. The difference is that such an event keeps
//! losing its response while the receiver accepts other requests in between. Its neighbors in a batch lose their responses too, so
//! only a request with a single event can show which event is the cause.

use std::collections::HashMap;

use uuid::Uuid;

/// The number of times that an event must lose its response again, each time after the receiver has accepted another request,
/// before this counts as a failure. Once is not enough, because two short outages can hit the same event.
const STRIKES: u32 = 2;

/// The maximum number of tracked events. Events that become dead letters or go to another sink are never reported as done.
const EVENTS_MAX: usize = 10_000;

/// Times are ticks of a logical clock that advances with each request.
#[derive(Default)]
pub(super) struct Suspects {
    now: u64,
    /// The start of the newest request that the receiver has accepted.
    accepted: u64,
    events: HashMap<Uuid, Suspect>,
}

struct Suspect {
    lost_at: u64,
    strikes: u32,
}

impl Suspects {
    /// Returns the start time for a new request.
    pub(super) fn begin_request(&mut self) -> u64 {
        self.now += 1;
        self.now
    }

    pub(super) fn record_accepted(&mut self, started: u64, events: &[Uuid]) {
        self.accepted = self.accepted.max(started);
        for event in events {
            self.events.remove(event);
        }
    }

    /// Whether the event needs a request of its own, because its next lost response may count as a failure.
    pub(super) fn needs_own_request(&self, event: Uuid) -> bool {
        let suspect = self.events.get(&event);
        suspect.is_some_and(|it| it.strikes >= STRIKES - 1)
    }

    /// Records that the response for this event was lost. Returns whether the event is the likely cause.
    pub(super) fn record_lost(&mut self, event: Uuid) -> bool {
        if self.events.len() >= EVENTS_MAX {
            self.events.clear();
        }
        let suspect = self.events.entry(event).or_insert(Suspect {
            lost_at: self.now,
            strikes: 0,
        });
        let others_succeeded = self.accepted > suspect.lost_at;
        suspect.lost_at = self.now;
        suspect.strikes = suspect.strikes.saturating_add(others_succeeded.into());
        others_succeeded && suspect.strikes >= STRIKES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_blamed_only_if_other_requests_succeed_between_its_losses() {
        let (mut suspects, event) = (Suspects::default(), Uuid::new_v4());
        let before_the_outage = suspects.begin_request();
        for _ in 0..100 {
            suspects.begin_request();
            assert!(!suspects.record_lost(event));
            suspects.record_accepted(before_the_outage, &[]);
        }
        for is_blamed in [false, true, true] {
            let other = suspects.begin_request();
            suspects.record_accepted(other, &[]);
            assert_eq!(suspects.needs_own_request(event), is_blamed);
            assert_eq!(suspects.record_lost(event), is_blamed);
        }
        assert!(!suspects.record_lost(event), "a new outage has begun");
    }
}
