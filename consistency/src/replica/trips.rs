//! Round-trip times to a peer, measured from *echoes*, the peer's acknowledgements of this node's heartbeats.

use std::time::Duration;

/// The measured round trips to one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trips {
    average: Option<Duration>,
    /// The last two samples, newest first.
    last: [Option<Duration>; 2],
    /// The time of the newest sample, or zero before the first.
    counted_at: Duration,
}

impl Trips {
    /// Adds a sample from an echo, unless its heartbeat was sent before the previous sample arrived. A network partition
    /// that delays many heartbeats at once therefore counts as one sample.
    pub(crate) fn take(&mut self, sent_at: Duration, now: Duration, trip: Duration) {
        if sent_at < self.counted_at {
            return;
        }
        self.counted_at = now;
        self.last = [Some(trip), self.last[0]];
        self.average = Some(match self.average {
            // Rise slowly and fall quickly, because queueing can only lengthen a round trip.
            Some(old) if trip > old => (old * 7 + trip) / 8,
            Some(old) => (old + trip) / 2,
            None => trip,
        });
    }

    /// The smoothed round-trip time, or `None` before the first echo.
    pub(crate) fn average(&self) -> Option<Duration> {
        self.average
    }

    /// The lower of the last two samples. Returns `None` until there are two, because a single sample may have been delayed.
    pub(crate) fn least(&self) -> Option<Duration> {
        let [newer, older] = self.last;
        newer.zip(older).map(|(newer, older)| newer.min(older))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_delayed_together_count_as_one_sample() {
        let ms = Duration::from_millis;
        let mut trips = Trips::default();
        trips.take(ms(0), ms(80), ms(80));
        // All these heartbeats were in flight when a network partition began.
        for sent_at in [100, 120, 140, 160] {
            trips.take(ms(sent_at), ms(980), ms(980 - sent_at));
        }
        assert_eq!(
            (trips.average(), trips.least()),
            (Some(ms(180)), Some(ms(80)))
        );
        let mut trips = Trips::default();
        trips.take(ms(0), ms(900), ms(900));
        trips.take(ms(20), ms(900), ms(880));
        assert_eq!(trips.least(), None);
        trips.take(ms(1000), ms(1100), ms(100));
        assert_eq!(trips.least(), Some(ms(100)));
    }
}
