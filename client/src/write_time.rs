//! Estimates of how long a write takes.
//!
//! A write that is sent just before its deadline usually ends with an unknown outcome. If the client
//! keeps the write back instead, the caller knows that it was not applied.

use std::time::Duration;

use crate::consistency::Consistency;

/// Added to every estimate. It covers scheduling delays and the margin by which the server's
/// deadline precedes the caller's.
const MARGIN: Duration = Duration::from_millis(20);

/// An estimate exceeds the peak by half, but by no more than this. During a bulk load, writes take
/// seconds because they queue at the node, and a larger headroom would reject writes that can finish.
const HEADROOM_MAX: Duration = Duration::from_millis(250);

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

/// The recent peak write time at one endpoint, for each class.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteTimes([Duration; 3]);

impl WriteTimes {
    /// A slower write raises the peak at once. Each faster write lowers it by at most one eighth.
    pub(crate) fn record(&mut self, class: WriteClass, took: Duration) {
        let peak = &mut self.0[class as usize];
        *peak = took.max(*peak * 7 / 8);
    }

    /// Returns the time that must be left of a call's `total` time for its write to be sent.
    ///
    /// The result is at most half of `total`, so a call that has not waited is always sent.
    /// Otherwise one slow period could block all writes, and no new sample would correct that.
    pub(crate) fn needed(
        &self,
        class: WriteClass,
        round_trip: Duration,
        total: Duration,
    ) -> Duration {
        let peak = self.0[class as usize].max(round_trip);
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
}
