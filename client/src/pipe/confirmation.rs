//! Checks that a stream still works before a request is sent on it.
//!
//! While a process is frozen, as a serverless function is between two invocations, its node or a firewall may close its connections.
//! The process learns that only when it reads or writes, and a write that was already sent then has an unknown outcome.
//!
//! A stream is *confirmed* at the time at which its newest answered request was sent. The arrival of a reply proves less, because the
//! reply may have waited in a buffer during the pause.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use tokio::time::Instant;

use super::{Stream, connection_broke};
use crate::error::Error;

/// A confirmation is valid for this long plus one round trip. Pings renew that of an idle stream every second.
const VALID_FOR: Duration = Duration::from_secs(3);

/// A time by both clocks, because the monotonic clock stops while a machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    monotonic: Instant,
    wall: SystemTime,
}

impl Moment {
    pub(super) fn now() -> Moment {
        Moment {
            monotonic: Instant::now(),
            wall: SystemTime::now(),
        }
    }

    fn since(self, earlier: Moment) -> Duration {
        let wall = self.wall.duration_since(earlier.wall).unwrap_or_default();
        wall.max(self.monotonic.saturating_duration_since(earlier.monotonic))
    }
}

#[derive(Debug)]
pub(super) struct Confirmation {
    at: Mutex<Moment>,
    /// Held while a ping is awaited, so that concurrent calls share one ping.
    pinging: tokio::sync::Mutex<()>,
}

impl Confirmation {
    pub(super) fn new(at: Moment) -> Confirmation {
        Confirmation {
            at: Mutex::new(at),
            pinging: tokio::sync::Mutex::new(()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Moment> {
        self.at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the reply to a request that was sent at this time.
    pub(super) fn record(&self, sent: Moment) {
        let mut at = self.lock();
        if sent.monotonic >= at.monotonic {
            *at = sent;
        }
    }
}

impl Stream {
    fn is_confirmed_at(&self, time: Moment) -> bool {
        time.since(*self.calls.confirmation.lock()) <= VALID_FOR + self.handshake_time
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.is_confirmed_at(Moment::now())
    }

    /// Pings the node and waits for its reply, unless another call's ping confirms the stream.
    ///
    /// # Errors
    /// Fails if the stream breaks first.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        let began = Moment::now();
        let _pinging = self.calls.confirmation.pinging.lock().await;
        if self.is_confirmed_at(began) {
            return Ok(());
        }
        // A stream that the node ends in an orderly way answers its open requests with an error.
        match self.calls.ping().await.is_ok() && self.is_open() {
            true => Ok(()),
            false => Err(connection_broke()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_of_a_confirmation_is_the_longer_time_of_both_clocks() {
        let (start, hour) = (Moment::now(), Duration::from_secs(3600));
        let suspended = Moment {
            wall: start.wall + hour,
            ..start
        };
        let set_back = Moment {
            monotonic: start.monotonic + hour,
            wall: start.wall - hour,
        };
        assert_eq!(
            (suspended.since(start), set_back.since(start)),
            (hour, hour)
        );
    }
}
