//! Estimates of how long a write takes.
//!
//! A write that is sent just before its deadline usually ends with an unknown outcome. If the client
//! keeps the write back instead, the caller knows that it was not applied.
//!
//! In a lasting overload, the writes that wait for a slot would fill their whole deadline, and delay later writes for as long. So once a
//! write has lost its time in that queue, the following writes are kept back if they have waited for a quarter of their time.

use std::time::Duration;

use tokio::time::Instant;

use crate::consistency::Consistency;

/// Added to every estimate. It covers scheduling delays and the margin by which the server's
/// deadline precedes the caller's.
const MARGIN: Duration = Duration::from_millis(20);

/// An estimate exceeds the peak by half, but by no more than this. During a bulk load, writes take
/// seconds because they queue at the node, and a larger headroom would reject writes that can finish.
const HEADROOM_MAX: Duration = Duration::from_millis(250);

/// How long the queue counts as overloaded after it has made a write too late.
const OVERLOAD_LASTS: Duration = Duration::from_secs(1);

/// The times of a call whose write has a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTimes {
    pub(crate) total: Duration,
    /// The wait for the slot.
    pub(crate) queued: Duration,
    pub(crate) left: Duration,
}

/// Writes that take a similar time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WriteClass {
    /// Completes in the node's region.
    Local,
    /// Waits for other regions.
    Remote,
    /// Uses the keyspace's default level, which the client does not know.
    Unknown,
}

impl WriteClass {
    pub(crate) fn of(level: Consistency, ack_regions: u32) -> WriteClass {
        match (level, ack_regions) {
            (Consistency::Strong, _) | (_, 1..) => WriteClass::Remote,
            (Consistency::KeyspaceDefault, _) => WriteClass::Unknown,
            _ => WriteClass::Local,
        }
    }
}

/// The recent writes at one endpoint, for each class.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteTimes {
    peaks: [Duration; 3],
    overloaded_until: [Option<Instant>; 3],
}

impl WriteTimes {
    /// A slower write raises the peak at once. Each faster write lowers it by at most one eighth.
    pub(crate) fn record(&mut self, class: WriteClass, took: Duration) {
        let peak = &mut self.peaks[class as usize];
        *peak = took.max(*peak * 7 / 8);
    }

    /// Decides whether a write is sent.
    pub(crate) fn admits(
        &mut self,
        class: WriteClass,
        round_trip: Duration,
        call: CallTimes,
        now: Instant,
    ) -> bool {
        let is_late = call.left < self.needed(class, round_trip, call.total);
        let until = &mut self.overloaded_until[class as usize];
        let is_overloaded = is_late || until.is_some_and(|it| now < it);
        let is_excess = is_overloaded && call.queued > call.total / 4;
        if is_excess {
            *until = Some(now + OVERLOAD_LASTS);
        }
        !is_late && !is_excess
    }

    /// Returns the time that must be left of a call's `total` time for its write to be sent.
    ///
    /// The result is at most half of `total`, so a call that has not waited is always sent.
    /// Otherwise one slow period could block all writes, and no new sample would correct that.
    fn needed(&self, class: WriteClass, round_trip: Duration, total: Duration) -> Duration {
        let peak = self.peaks[class as usize].max(round_trip);
        (peak + (peak / 2).min(HEADROOM_MAX) + MARGIN).min(total / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_time_follows_the_peak_of_its_class_and_never_blocks_a_fresh_call() {
        let ms = Duration::from_millis;
        let mut times = WriteTimes::default();
        assert_eq!(times.needed(WriteClass::Remote, ms(2), ms(5000)), ms(23));
        times.record(WriteClass::Remote, ms(160));
        times.record(WriteClass::Remote, ms(10));
        assert_eq!(times.needed(WriteClass::Remote, ms(2), ms(5000)), ms(230));
        assert_eq!(times.needed(WriteClass::Local, ms(2), ms(5000)), ms(23));
        assert_eq!(times.needed(WriteClass::Remote, ms(2), ms(50)), ms(25));
        times.record(WriteClass::Local, ms(10_000));
        let needed = times.needed(WriteClass::Local, ms(2), ms(30_000));
        assert_eq!(needed, ms(10_270));
    }

    #[test]
    fn a_long_wait_keeps_a_write_back_only_while_the_queue_makes_writes_late() {
        let (ms, began) = (Duration::from_millis, Instant::now());
        let mut times = WriteTimes::default();
        for (at, queued, left, is_sent) in [
            (0, 4000, 1000, true),
            (0, 0, 10, false),
            (0, 4000, 1000, true),
            (0, 4990, 10, false),
            (900, 1300, 3700, false),
            (1800, 1200, 3800, true),
            (1800, 1300, 3700, false),
            (2800, 1300, 3700, true),
        ] {
            let call = CallTimes {
                total: ms(5000),
                queued: ms(queued),
                left: ms(left),
            };
            let admits = times.admits(WriteClass::Remote, ms(2), call, began + ms(at));
            assert_eq!(admits, is_sent, "{at} {call:?}");
        }
    }
}
