//! Round-trip times to a peer, measured from the echoes of heartbeats.

use std::time::Duration;

/// The measured round trips to one peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Trips {
    average: Option<Duration>,
    /// The last two that were counted, the newer one first.
    last: [Option<Duration>; 2],
    /// When the newer one was; zero before there is one.
    counted_at: Duration,
}

impl Trips {
    /// Takes up what an echo tells that came now. One is on its way at a time: where the network keeps many heartbeats and echoes
    /// back at once, as in a cut, that counts once.
    pub(crate) fn take(&mut self, sent_at: Duration, now: Duration, trip: Duration) {
        if sent_at < self.counted_at {
            return;
        }
        self.counted_at = now;
        self.last = [Some(trip), self.last[0]];
        self.average = Some(match self.average {
            // Slow to go up, fast to go down: queues add to a round trip, nothing takes away from it.
            Some(old) if trip > old => (old * 7 + trip) / 8,
            Some(old) => (old + trip) / 2,
            None => trip,
        });
    }

    /// What one takes, about; `None` before the first echo.
    pub(crate) fn average(&self) -> Option<Duration> {
        self.average
    }

    /// What none takes less than. `None` while one was measured at most: the network may have kept that back.
    pub(crate) fn least(&self) -> Option<Duration> {
        let [newer, older] = self.last;
        newer.zip(older).map(|(newer, older)| newer.min(older))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_kept_back_together_counts_once() {
        let ms = Duration::from_millis;
        let mut trips = Trips::default();
        trips.take(ms(0), ms(80), ms(80));
        // All were on their way when a cut began.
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
