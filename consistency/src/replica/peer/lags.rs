//! The lags that the links to and from one peer have reported ([`crate::flow`]).
//!
//! A request whose bytes wait for a busy link is not lost, and a second copy would only add to the load. So a timeout is extended by the
//! time that its request and its response may have spent in queues. The extension ends with the last report: if the peer fails, the
//! reports stop, and the usual timeout runs from there.

use std::collections::VecDeque;
use std::time::Duration;

use crate::flow::{Class, Lags, LinkReport};
use crate::limits::flow::{FIRST_WINDOW_BYTES, LAG_CURRENT, LAG_KEPT, SATURATED_LAG};

/// The lags of one class in one direction.
#[derive(Clone, Debug, Default)]
struct History {
    /// The time and the lag of each report that had a greater lag than all later ones.
    peaks: VecDeque<(Duration, Duration)>,
    /// Whether the newest report had no lag.
    has_ended: bool,
}

impl History {
    fn record(&mut self, now: Duration, lag: Duration) {
        self.has_ended = lag.is_zero();
        if self.has_ended {
            return;
        }
        while self.peaks.back().is_some_and(|it| it.1 <= lag) {
            self.peaks.pop_back();
        }
        while self.peaks.front().is_some_and(|it| it.0 + LAG_KEPT < now) {
            self.peaks.pop_front();
        }
        self.peaks.push_back((now, lag));
    }

    fn peak_since(&self, since: Duration) -> Option<Duration> {
        let first = self.peaks.partition_point(|it| it.0 < since);
        self.peaks.get(first).map(|it| it.1)
    }

    fn reported_at(&self) -> Duration {
        self.peaks.back().map_or(Duration::ZERO, |it| it.0)
    }

    fn current(&self, now: Duration) -> Duration {
        let newest = self.peaks.back().filter(|it| now < it.0 + LAG_CURRENT);
        let newest = newest.filter(|_| !self.has_ended);
        newest.map_or(Duration::ZERO, |it| it.1)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct LinkLags {
    outgoing: [History; 3],
    incoming: [History; 3],
    /// The window of the link to the peer, as last reported.
    pub(crate) window: usize,
    saturated_until: Duration,
    rejects_until: Duration,
}

impl Default for LinkLags {
    fn default() -> LinkLags {
        LinkLags {
            outgoing: Default::default(),
            incoming: Default::default(),
            window: FIRST_WINDOW_BYTES,
            saturated_until: Duration::ZERO,
            rejects_until: Duration::ZERO,
        }
    }
}

impl LinkLags {
    pub(crate) fn record(&mut self, now: Duration, report: LinkReport) {
        let (histories, lags): (_, Lags) = match report {
            LinkReport::Outgoing { lags, window } => {
                self.window = window;
                (&mut self.outgoing, lags)
            }
            LinkReport::Incoming(lags) => (&mut self.incoming, lags),
        };
        for (history, lag) in histories.iter_mut().zip(lags) {
            history.record(now, lag);
        }
        // Admission lowers the lag of a saturated link, so any lag keeps the link saturated.
        let lag = lags[Class::Urgent as usize].max(lags[Class::Value as usize]);
        if lag >= SATURATED_LAG || (!lag.is_zero() && self.is_saturated(now)) {
            self.saturated_until = now + LAG_CURRENT;
        }
    }

    /// Whether requests have to wait for the link in either direction.
    pub(crate) fn is_saturated(&self, now: Duration) -> bool {
        now < self.saturated_until
    }

    /// Records that a write was rejected because of the links. It counts for this link only if it is saturated.
    pub(crate) fn record_rejection(&mut self, now: Duration) {
        self.rejects_until = self.saturated_until.min(now + LAG_CURRENT);
    }

    /// Whether writes were recently rejected while the link was saturated.
    pub(crate) fn rejects_writes(&self, now: Duration) -> bool {
        now < self.rejects_until
    }

    /// The time that a request of this class and its response would now spend in queues.
    pub(crate) fn current(&self, now: Duration, class: Class) -> Duration {
        self.outgoing[class as usize].current(now) + self.incoming[class as usize].current(now)
    }

    /// Whether the peer has bulk data queued for this node.
    pub(crate) fn is_sending_bulk(&self, now: Duration) -> bool {
        let lag = |class: Class| self.incoming[class as usize].current(now);
        lag(Class::Bulk) > lag(Class::Urgent)
    }

    /// The extension of a timeout that began at `since`, for messages of this class or a more urgent one. Each direction that has lagged
    /// also gets `round_trip`, because a link that waits for acknowledgements reports only once in that time.
    pub(crate) fn extension(
        &self,
        since: Duration,
        class: Class,
        round_trip: Duration,
    ) -> Duration {
        let (mut queued, mut reported_at) = (Duration::ZERO, since);
        for histories in [&self.outgoing, &self.incoming] {
            let histories = &histories[..=class as usize];
            let peak = histories.iter().filter_map(|it| it.peak_since(since)).max();
            queued += peak.map_or(Duration::ZERO, |it| it + round_trip);
            reported_at = histories
                .iter()
                .map(History::reported_at)
                .fold(reported_at, Ord::max);
        }
        queued.min(reported_at - since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn values(lag_ms: u64) -> Lags {
        [ms(0), ms(lag_ms), ms(0)]
    }

    #[test]
    fn a_timeout_is_extended_by_both_directions_but_not_beyond_the_last_report() {
        let (mut link, window) = (LinkLags::default(), FIRST_WINDOW_BYTES);
        let lags = values(900);
        link.record(ms(2000), LinkReport::Outgoing { lags, window });
        assert_eq!(link.extension(ms(1500), Class::Value, ms(90)), ms(500));
        link.record(ms(9000), LinkReport::Incoming(values(300)));
        assert_eq!(link.extension(ms(1500), Class::Value, ms(90)), ms(1380));
        assert_eq!(link.extension(ms(3000), Class::Value, ms(90)), ms(390));
        assert_eq!(link.extension(ms(1500), Class::Urgent, ms(90)), ms(0));
        assert_eq!(link.extension(ms(9500), Class::Bulk, ms(90)), ms(0));
    }

    #[test]
    fn a_link_stays_saturated_while_requests_have_any_lag() {
        let mut link = LinkLags::default();
        for (at_ms, lag_ms, is_saturated) in [
            (0, 50, false),
            (1000, 100, true),
            (2500, 10, true),
            (4000, 0, true),
            (5000, 10, false),
        ] {
            link.record(ms(at_ms), LinkReport::Incoming(values(lag_ms)));
            assert_eq!(link.is_saturated(ms(at_ms)), is_saturated, "{at_ms}");
            link.record_rejection(ms(at_ms));
            assert_eq!(link.rejects_writes(ms(at_ms)), is_saturated, "{at_ms}");
        }
    }
}
