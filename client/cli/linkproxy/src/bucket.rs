//! The bandwidth limit of one direction of a *link* (one simulated network path).

use std::num::NonZeroU64;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The maximum burst after an idle period, as a duration at the current rate. It is long enough that a late timer on a healthy
/// machine does not reduce the bandwidth. It is short enough that the throughput over one second stays close to the limit.
const BURST: Duration = Duration::from_millis(20);

/// The place at which connections compete for a bandwidth limit. Like a router, it sends their bytes in the order of arrival, so one
/// connection's backlog delays the others. Several links can share it ([`Link::start_through`](crate::Link::start_through)).
#[derive(Debug, Default)]
pub struct Bottleneck {
    /// Gives each chunk its turn when it is read.
    queue: Bucket,
    /// Limits the writes. The turns alone would allow a burst after a black hole, or after a change of the rate.
    pub(crate) writes: Bucket,
}

impl Bottleneck {
    /// Queues `bytes`, and returns the time at which the bytes before them have been sent.
    pub(crate) fn enqueue(&self, rate: NonZeroU64, bytes: usize, now: Instant) -> Instant {
        self.queue.grant(rate, bytes, now) - duration(rate, bytes)
    }

    /// Discards the turns that were given, so that they do not apply when the same limit is set again.
    pub(crate) fn clear(&self) {
        *self.queue.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

/// A token bucket. Instead of a token count, it stores the time at which all granted bytes will have been
/// sent. This is exact at every rate and needs no refill.
#[derive(Debug, Default)]
pub(crate) struct Bucket(Mutex<Option<Granted>>);

#[derive(Clone, Copy, Debug)]
struct Granted {
    rate: NonZeroU64,
    until: Instant,
}

impl Bucket {
    /// Reserves bandwidth for `bytes` at `rate` bytes per second, and returns the time at which they may be sent. A change of rate
    /// discards the earlier grants.
    pub(crate) fn grant(&self, rate: NonZeroU64, bytes: usize, now: Instant) -> Instant {
        // Ignore poisoning, because no holder leaves the state half updated.
        let mut granted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let begin = match *granted {
            Some(last) if last.rate == rate => last.until.max(earliest),
            _ => now,
        };
        let until = begin + duration(rate, bytes);
        *granted = Some(Granted { rate, until });
        until
    }
}

/// The maximum number of bytes to request at once: one burst, and at least one byte. A slow link therefore delivers steadily
/// instead of pausing.
pub(crate) fn piece(rate: NonZeroU64) -> usize {
    let bytes = u128::from(rate.get()) * BURST.as_nanos() / 1_000_000_000;
    usize::try_from(bytes).unwrap_or(usize::MAX).max(1)
}

/// The time needed to send these bytes.
fn duration(rate: NonZeroU64, bytes: usize) -> Duration {
    let nanoseconds = bytes as u128 * 1_000_000_000 / u128::from(rate.get());
    // The result fits in a u64: even at the lowest rate, one read takes only hours.
    Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(rate: u64) -> NonZeroU64 {
        NonZeroU64::new(rate).unwrap()
    }

    /// The bytes delivered until `end` for a sender that always has more to send, and whose timer always fires `late` after its
    /// deadline.
    fn carried(
        bucket: &Bucket,
        rate: NonZeroU64,
        start: Instant,
        end: Instant,
        late: Duration,
    ) -> u64 {
        let (mut now, mut bytes) = (start, 0);
        loop {
            let piece = piece(rate).min(16 << 10);
            now = now.max(bucket.grant(rate, piece, now) + late);
            if now > end {
                return bytes;
            }
            bytes += piece as u64;
        }
    }

    #[test]
    fn throughput_over_one_second_matches_the_configured_rate() {
        let start = Instant::now();
        let end = start + Duration::from_secs(1);
        for bytes in [1, 7, 2_048, 20_480, 1_000_000, 100_000_000] {
            for late in [Duration::ZERO, Duration::from_millis(2)] {
                let carried = carried(&Bucket::default(), rate(bytes), start, end, late);
                let most_under = 2 * piece(rate(bytes)) as u64;
                assert!(carried <= bytes, "{carried} of {bytes}");
                // Skip the lower bound for a late timer at the highest rate. One piece then takes less time to send than the timer is
                // late, so the sender may fall behind.
                if late.is_zero() || bytes <= 1_000_000 {
                    assert!(
                        carried + most_under >= bytes,
                        "{carried} of {bytes}, late {late:?}"
                    );
                }
            }
        }
    }

    #[test]
    fn an_idle_period_allows_at_most_one_burst() {
        let (bucket, start) = (Bucket::default(), Instant::now());
        bucket.grant(rate(1000), 1, start);
        let later = start + Duration::from_secs(60);
        assert!(bucket.grant(rate(1000), 20, later) <= later);
        assert_eq!(
            bucket.grant(rate(1000), 1, later),
            later + Duration::from_millis(1)
        );
    }

    #[test]
    fn a_chunk_waits_for_the_backlog_of_its_bottleneck_until_that_is_cleared() {
        let (bottleneck, now) = (Bottleneck::default(), Instant::now());
        assert_eq!(bottleneck.enqueue(rate(1000), 3000, now), now);
        let turn = bottleneck.enqueue(rate(1000), 1, now);
        assert_eq!(turn, now + Duration::from_secs(3));
        bottleneck.clear();
        assert_eq!(bottleneck.enqueue(rate(1000), 1, now), now);
    }

    #[test]
    fn a_rate_change_discards_earlier_grants() {
        let (bucket, now) = (Bucket::default(), Instant::now());
        let slow = bucket.grant(rate(1), 100, now);
        assert_eq!(slow, now + Duration::from_secs(100));
        assert_eq!(
            bucket.grant(rate(1000), 1, now),
            now + Duration::from_millis(1)
        );
    }
}
