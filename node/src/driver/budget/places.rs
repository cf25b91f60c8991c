//! Limits the places of a Pipe that requests hold while they wait for other nodes.
//!
//! A request that waits for such a place already counts as open, in the Pipe and in the client. While a peer is unreachable, it therefore
//! waits only while the running requests *advance*, which means that one succeeds or ends quickly. Requests that run into their deadlines do
//! not advance. A shorter pause of a link rejects nothing.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use super::wait_until_stalled;
use crate::limits::{MEMORY_WAIT, PIPE_REMOTE_MAX};
use crate::lock::lock;

/// The places of one Pipe for requests that may wait for other nodes.
pub(crate) struct RemotePlaces {
    free: Semaphore,
    /// The time from which requests no longer wait. It is `None` if no request has waited since the last advance.
    stalls_at: Mutex<Option<Instant>>,
}

/// Dropping a place frees it.
pub(crate) struct RemotePlace<'a> {
    places: &'a RemotePlaces,
    taken_at: Instant,
}

impl Default for RemotePlaces {
    fn default() -> RemotePlaces {
        RemotePlaces {
            free: Semaphore::new(PIPE_REMOTE_MAX),
            stalls_at: Mutex::new(None),
        }
    }
}

impl RemotePlaces {
    fn place(&self, permit: SemaphorePermit<'_>) -> RemotePlace<'_> {
        permit.forget();
        RemotePlace {
            places: self,
            taken_at: Instant::now(),
        }
    }

    pub(crate) fn try_take(&self) -> Option<RemotePlace<'_>> {
        Some(self.place(self.free.try_acquire().ok()?))
    }

    /// Waits for a place. Returns `None` after `patience`, or once the running requests have not advanced for [`MEMORY_WAIT`] and
    /// `lacks_peer` holds.
    pub(crate) async fn take(
        &self,
        patience: Duration,
        lacks_peer: impl Fn() -> bool,
    ) -> Option<RemotePlace<'_>> {
        let waiting = pin!(timeout(patience, self.free.acquire()));
        let stalls_at = move || {
            let postponed = Instant::now() + MEMORY_WAIT;
            let stalls_at = *lock(&self.stalls_at).get_or_insert(postponed);
            if lacks_peer() { stalls_at } else { postponed }
        };
        let permit = wait_until_stalled(waiting, stalls_at).await?;
        Some(self.place(permit.ok()?.ok()?))
    }
}

impl RemotePlace<'_> {
    /// Frees the place of a request that has succeeded.
    pub(crate) fn succeed(self) {
        *lock(&self.places.stalls_at) = None;
    }
}

impl Drop for RemotePlace<'_> {
    fn drop(&mut self) {
        let free = &self.places.free;
        free.add_permits(1);
        let mut stalls_at = lock(&self.places.stalls_at);
        // A stall also ends with its last request.
        if stalls_at.is_some()
            && (self.taken_at.elapsed() < MEMORY_WAIT
                || free.available_permits() == PIPE_REMOTE_MAX)
        {
            *stalls_at = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    #[tokio::test(start_paused = true)]
    async fn request_waits_for_a_place_only_while_the_running_ones_advance() {
        let places = RemotePlaces::default();
        let fill = || std::iter::from_fn(|| places.try_take()).collect::<Vec<_>>();
        let mut running = fill();
        assert_eq!(running.len(), PIPE_REMOTE_MAX);
        let mut waiting = Vec::from([(); 4].map(|()| Box::pin(places.take(LONG, || true))));
        while !waiting.is_empty() {
            assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
            tokio::time::advance(MEMORY_WAIT * 3 / 4).await;
            running.remove(0).succeed();
            running.push(waiting.remove(0).await.unwrap());
        }

        let began = Instant::now();
        assert!(places.take(LONG, || true).await.is_none());
        // A request that fails late passes its place on, but does not end the stall.
        drop(running.remove(0));
        running.push(places.try_take().unwrap());
        assert!(places.take(LONG, || true).await.is_none());
        assert!((MEMORY_WAIT..2 * MEMORY_WAIT).contains(&began.elapsed()));

        tokio::time::advance(MEMORY_WAIT).await;
        drop(running);
        let (_running, began) = (fill(), Instant::now());
        assert!(places.take(LONG, || true).await.is_none());
        assert!(began.elapsed() >= MEMORY_WAIT);
    }

    #[tokio::test(start_paused = true)]
    async fn request_outlasts_a_pause_while_all_peers_are_reachable() {
        let places = RemotePlaces::default();
        let running: Vec<_> = std::iter::from_fn(|| places.try_take()).collect();
        let resume = async {
            tokio::time::sleep(3 * MEMORY_WAIT).await;
            drop(running);
        };
        let (place, ()) = tokio::join!(places.take(LONG, || false), resume);
        assert!(place.is_some());
    }
}
