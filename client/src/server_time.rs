//! The cluster's time as a node has reported it, for programs that must not rely on the local clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::wire::changes::COUNTER_BITS;

/// A reading of a node's clock that continues on the local monotonic clock. For Hansa's own programs; not part of the stable API.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ServerTime {
    time: SystemTime,
    /// How far cluster time is ahead of calendar time, or zero if it is not ahead.
    lead: Duration,
    read_at: Instant,
}

impl ServerTime {
    /// Takes the fields `server_hlc` and `time_lead_ms` of a reply that has just arrived.
    #[must_use]
    pub fn new(server_hlc: u64, lead_ms: i64) -> ServerTime {
        ServerTime {
            time: UNIX_EPOCH + Duration::from_millis(server_hlc >> COUNTER_BITS),
            lead: Duration::from_millis(lead_ms.max(0).unsigned_abs()),
            read_at: Instant::now(),
        }
    }

    /// The current cluster time. Compare it with the timestamps and expiry times in replies.
    #[must_use]
    pub fn timestamp(self) -> SystemTime {
        self.time + self.read_at.elapsed()
    }

    /// The current date: the earlier of cluster time and calendar time.
    #[must_use]
    pub fn date(self) -> SystemTime {
        self.date_of(self.timestamp())
    }

    /// Converts an expiry time in a reply to a date.
    #[must_use]
    pub fn date_of(self, timestamp: SystemTime) -> SystemTime {
        timestamp.checked_sub(self.lead).unwrap_or(UNIX_EPOCH)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn server_time_gives_the_earlier_time_as_the_date() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        for (lead_ms, date) in [(0, 105), (30_000, 75), (-30_000, 105)] {
            let time = ServerTime::new(100_000 << COUNTER_BITS, lead_ms);
            tokio::time::advance(Duration::from_secs(5)).await;
            assert_eq!((time.timestamp(), time.date()), (at(105), at(date)));
            assert_eq!(time.date_of(at(165)), at(date + 60));
        }
    }
}
