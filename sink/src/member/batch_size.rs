//! Fits a sink's batches to the speed of its destination.
//!
//! The changes of a batch share one timeout. If the destination cannot process a whole batch in that time, it would receive the same
//! changes again and again. The size therefore halves when a batch stays unanswered, and grows while batches take less than half of the
//! timeout.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use super::{Contact, DeliveryOutcome, Verdict};

pub(super) struct BatchSize {
    current: AtomicU32,
    max: u32,
    /// Half of the sink's timeout.
    slow: Duration,
}

impl BatchSize {
    pub(super) fn new(max: u32, timeout: Duration) -> BatchSize {
        BatchSize {
            current: AtomicU32::new(max),
            max,
            slow: timeout / 2,
        }
    }

    pub(super) fn get(&self) -> u32 {
        self.current.load(Ordering::Relaxed)
    }

    /// Records a delivery that took `time`. Returns whether the size has shrunk.
    pub(super) fn record(&self, outcome: &DeliveryOutcome, time: Duration) -> bool {
        let verdicts = &outcome.verdicts;
        match outcome.contact {
            // Neither a quick error nor an unanswered probe shows that batches are too large.
            Contact::Unavailable { .. } if time >= self.slow && verdicts.len() > 1 => {
                let half = verdicts.len() as u32 / 2;
                return self.current.fetch_min(half, Ordering::Relaxed) > half;
            }
            Contact::Reached if time < self.slow => {
                let sent = verdicts.iter().filter(|it| **it != Verdict::Postponed);
                let factor = self.slow.div_duration_f64(time).min(2.0);
                let size = (sent.count() as f64 * factor).ceil() as u32;
                self.current
                    .fetch_max(size.min(self.max), Ordering::Relaxed);
            }
            _ => {}
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(15);

    fn unavailable(count: usize) -> DeliveryOutcome {
        let (why, retry_after) = (String::new(), None);
        DeliveryOutcome {
            contact: Contact::Unavailable { why, retry_after },
            ..DeliveryOutcome::postponed(count)
        }
    }

    /// Sends 20 full batches, and returns the number that timed out.
    fn send(size: &BatchSize, event_time: Duration) -> u32 {
        let mut timeouts = 0;
        for _ in 0..20 {
            let (mut outcome, time) = (unavailable(size.get() as usize), event_time * size.get());
            if time < TIMEOUT {
                outcome.verdicts.fill(Verdict::Delivered);
                outcome.contact = Contact::Reached;
            }
            timeouts += u32::from(size.record(&outcome, time.min(TIMEOUT)));
        }
        timeouts
    }

    #[test]
    fn size_shrinks_until_a_batch_fits_and_grows_with_a_faster_destination() {
        let size = BatchSize::new(100, TIMEOUT);
        assert_eq!(send(&size, Duration::from_millis(400)), 2);
        assert_eq!(size.get(), 25);
        assert_eq!(send(&size, Duration::from_secs(10)), 4);
        assert_eq!(size.get(), 1);
        assert_eq!(send(&size, Duration::from_millis(1)), 0);
        assert_eq!(size.get(), 100);
    }

    #[test]
    fn outage_does_not_shrink_the_size() {
        let size = BatchSize::new(100, TIMEOUT);
        assert!(!size.record(&unavailable(100), Duration::from_millis(5)));
        assert!(!size.record(&unavailable(1), TIMEOUT));
        assert_eq!(size.get(), 100);
    }
}
