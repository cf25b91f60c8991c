//! Pauses a whole sink while its destination is unavailable.
//!
//! The gate is open while the destination responds. An outage closes it. After a delay, the sink sends a *probe*, which is a
//! single change. The gate opens if the destination responds to the probe. Otherwise the delay doubles.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::Contact;
use crate::backoff::{self, Backoff};

#[derive(Default)]
pub(super) struct Gate(watch::Sender<Option<Outage>>);

struct Outage {
    probe_at: Instant,
    backoff: Backoff,
}

impl Gate {
    /// Returns the time until the next probe, or `None` if the gate is open.
    pub(super) fn pause(&self) -> Option<Duration> {
        let probe_at = self.0.borrow().as_ref()?.probe_at;
        Some(probe_at.saturating_duration_since(Instant::now()))
    }

    pub(super) async fn opened(&self) {
        // The gate holds the sender, so waiting cannot fail.
        let _ = self.0.subscribe().wait_for(Option::is_none).await;
    }

    /// Keeps the other workers from sending while the sink ends.
    pub(super) fn close(&self) {
        self.0.send_replace(Some(Outage {
            probe_at: Instant::now() + backoff::LONGEST,
            backoff: Backoff::default(),
        }));
    }

    /// Records the result of a delivery. Requests that were in flight when the gate closed neither open it nor raise the backoff.
    pub(super) fn record(&self, contact: &Contact, is_probe: bool) {
        self.0.send_modify(|outage| match contact {
            Contact::Reached if is_probe => *outage = None,
            Contact::Reached | Contact::Unknown => {}
            Contact::Unavailable { retry_after, .. } => {
                let (now, is_new) = (Instant::now(), outage.is_none());
                let outage = outage.get_or_insert_with(|| Outage {
                    probe_at: now,
                    backoff: Backoff::default(),
                });
                if is_new || is_probe {
                    outage.probe_at = outage.probe_at.max(now + outage.backoff.next_delay());
                }
                if let Some(delay) = retry_after {
                    // The jitter only lengthens the delay that the destination has requested.
                    let delay = delay.mul_f64(1.0 + fastrand::f64() / 10.0);
                    outage.probe_at = outage.probe_at.max(now + delay);
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn unavailable(retry_after: Option<Duration>) -> Contact {
        let why = String::new();
        Contact::Unavailable { why, retry_after }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_probe_raises_the_backoff_or_opens_the_gate() {
        let gate = Gate::default();
        for _ in 0..10 {
            gate.record(&unavailable(None), false);
        }
        gate.record(&Contact::Reached, false);
        assert!(gate.pause().unwrap() <= SECOND / 2);
        for _ in 0..4 {
            tokio::time::advance(gate.pause().unwrap()).await;
            assert_eq!(gate.pause(), Some(Duration::ZERO));
            gate.record(&unavailable(None), true);
        }
        assert!((4 * SECOND..=8 * SECOND).contains(&gate.pause().unwrap()));
        gate.record(&unavailable(Some(100 * SECOND)), false);
        gate.record(&Contact::Unknown, true);
        assert!((100 * SECOND..=110 * SECOND).contains(&gate.pause().unwrap()));
        gate.record(&Contact::Reached, true);
        gate.opened().await;
        gate.record(&unavailable(None), false);
        assert!(gate.pause().unwrap() <= SECOND / 2);
    }
}
