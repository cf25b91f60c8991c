//! The holder's view of a lease: how long it is valid, and when to renew it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::error::{Error, ErrorKind};

/// The least time allowed for one renewal, so that a short lease can be renewed between distant regions.
const RENEWAL_TIME_MIN: Duration = Duration::from_secs(1);
/// The longest pause after a failed renewal.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);

/// The part of a lease on which its holder relies. The rest allows for differences between clocks.
pub(super) fn usable_part(lease: Duration) -> Duration {
    lease - lease / 10
}

/// A lease. Times count from before a write was sent, because the server starts the time to live later.
pub(super) struct Lease {
    length: Duration,
    /// `None` once the lease is known to be lost.
    end: watch::Sender<Option<Instant>>,
}

impl Lease {
    pub(super) fn new(length: Duration, sent: Instant) -> Lease {
        Lease {
            length,
            end: watch::Sender::new(Some(sent + usable_part(length))),
        }
    }

    /// Returns the end of the lease, or `None` if the lease is lost.
    pub(super) fn valid_until(&self) -> Option<Instant> {
        // This method and `extend` read the clock under the channel's lock, so a lease never becomes valid again.
        let end = self.end.borrow();
        (*end).filter(|end| Instant::now() < *end)
    }

    /// Records a successful renewal, unless the lease has already ended.
    fn extend(&self, sent: Instant) {
        self.end.send_modify(|end| {
            let is_valid = end.is_some_and(|end| Instant::now() < end);
            *end = is_valid.then(|| sent + usable_part(self.length));
        });
    }

    /// Waits until the lease is lost.
    pub(super) async fn lost(&self) {
        let mut changes = self.end.subscribe();
        while let Some(end) = self.valid_until() {
            // After a change or a timeout, the loop checks the lease again.
            let _ = timeout_at(end, changes.changed()).await;
        }
    }

    /// Renews the lease until it is lost. `renew` makes one attempt within the given time.
    pub(super) async fn keep<F>(
        self: Arc<Lease>,
        sent: Instant,
        mut renew: impl FnMut(Duration) -> F,
    ) where
        F: Future<Output = Result<(), Error>>,
    {
        let interval = self.length / 3;
        sleep_until(sent + interval).await;
        while let Some(end) = self.valid_until() {
            let sent = Instant::now();
            let time = end
                .saturating_duration_since(sent)
                .min(interval.max(RENEWAL_TIME_MIN));
            match renew(time).await {
                Ok(()) => {
                    self.extend(sent);
                    sleep_until(sent + interval).await;
                }
                Err(error) if error.kind() == ErrorKind::Conflict => break,
                // A renewal that is applied after all only lengthens the stored lease.
                Err(error) => {
                    tracing::debug!(%error, "cannot renew a lock's lease");
                    sleep((self.length / 10).min(RETRY_PAUSE_MAX)).await;
                }
            }
        }
        self.end.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Applied;

    /// Runs a lease of 30 s. Each renewal takes the given seconds and then succeeds or fails, and renewals beyond the script have
    /// unknown outcomes. Returns the seconds until the lease is lost.
    async fn lifetime(script: &[(u64, Option<ErrorKind>)]) -> u64 {
        let began = Instant::now();
        let lease = Arc::new(Lease::new(Duration::from_secs(30), began));
        let mut script = script.iter().copied();
        let renew = |_| {
            let (seconds, failure) = script.next().unwrap_or((1, Some(ErrorKind::Indeterminate)));
            async move {
                sleep(Duration::from_secs(seconds)).await;
                failure.map_or(Ok(()), |kind| Err(Error::new(kind, Applied::Maybe, "", "")))
            }
        };
        let lost = async {
            lease.lost().await;
            began.elapsed().as_secs()
        };
        let ((), seconds) = tokio::join!(Arc::clone(&lease).keep(began, renew), lost);
        assert_eq!(lease.valid_until(), None);
        seconds
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_counts_from_before_its_last_successful_renewal() {
        assert_eq!(lifetime(&[]).await, 27);
        assert_eq!(lifetime(&[(4, None), (4, None)]).await, 20 + 27);
        let unavailable = (5, Some(ErrorKind::Unavailable));
        assert_eq!(lifetime(&[unavailable, (1, None)]).await, 15 + 27);
    }

    #[tokio::test(start_paused = true)]
    async fn a_lease_is_lost_at_once_if_the_register_has_changed() {
        assert_eq!(lifetime(&[(1, Some(ErrorKind::Conflict))]).await, 11);
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_renewal_does_not_revive_a_lease() {
        assert_eq!(lifetime(&[(18, None)]).await, 27);
        let lease = Lease::new(Duration::from_secs(30), Instant::now());
        sleep(Duration::from_secs(28)).await;
        lease.extend(Instant::now());
        assert_eq!(lease.valid_until(), None);
    }
}
