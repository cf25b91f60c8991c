//! Limits the bytes that connections read ahead of their Pipes.
//!
//! A Pipe is *behind* while it does not wait for bytes, for example because its next request waits for memory. HTTP/2 meanwhile buffers up
//! to a whole window for it, and the server cannot shrink that window. Each connection therefore counts the bytes that it reads while a Pipe
//! is behind. If the node's total reaches [`READ_AHEAD_BYTES_MAX`], such connections pause, and TCP slows their clients down.
//!
//! A Pipe that has caught up always receives bytes. A paused connection also continues if a transfer is stuck, because the socket may hold
//! the window update or the body that the transfer needs.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use super::Transfers;
use crate::limits::{
    READ_AHEAD_BYTES_MAX, READ_PAUSE_CHECK_EVERY, READ_PAUSE_MAX, STREAM_WINDOW_BYTES,
};
use crate::lock::lock;

/// The state of one connection. It is `None` while no Pipe is behind.
#[derive(Default, Debug)]
pub(crate) struct ReadAhead(Mutex<Option<Backlog>>);

#[derive(Debug)]
struct Backlog {
    /// The Pipes that are behind.
    pipes: usize,
    /// An upper bound for the bytes that were buffered for them.
    bytes: usize,
    /// The sum of `bytes` over the node's connections.
    total: Arc<AtomicUsize>,
    pause: Option<Pause>,
}

#[derive(Debug)]
struct Pause {
    checks: Interval,
    began: Instant,
    /// Whether a transfer was unfinished at the last check.
    had_transfer: bool,
    /// Whether the connection may read until the next check.
    is_suspended: bool,
    waker: Waker,
}

/// Marks a Pipe as behind until it is dropped.
pub(crate) struct Behind(Arc<ReadAhead>);

impl ReadAhead {
    pub(crate) fn fall_behind(self: &Arc<ReadAhead>, total: &Arc<AtomicUsize>) -> Behind {
        let empty = || Backlog {
            pipes: 0,
            bytes: 0,
            total: Arc::clone(total),
            pause: None,
        };
        lock(&self.0).get_or_insert_with(empty).pipes += 1;
        Behind(Arc::clone(self))
    }

    /// Completes when the connection may read from its socket.
    pub(crate) fn poll_ready(&self, context: &mut Context<'_>, transfers: &Transfers) -> Poll<()> {
        let mut state = lock(&self.0);
        let Some(backlog) = state.as_mut().filter(|it| it.must_pause()) else {
            return Poll::Ready(());
        };
        let pause = backlog.pause.get_or_insert_with(Pause::new);
        pause.poll_suspended(context, transfers)
    }

    /// Counts the bytes that the connection has read.
    pub(crate) fn count(&self, bytes: usize) {
        if let Some(backlog) = lock(&self.0).as_mut() {
            let added = bytes.min(backlog.uncounted_window());
            backlog.bytes += added;
            backlog.total.fetch_add(added, Ordering::Relaxed);
        }
    }
}

impl Backlog {
    /// The bytes that can still be counted. Beyond them, flow control limits the buffers.
    fn uncounted_window(&self) -> usize {
        (self.pipes * STREAM_WINDOW_BYTES as usize).saturating_sub(self.bytes)
    }

    fn must_pause(&self) -> bool {
        self.uncounted_window() > 0 && self.total.load(Ordering::Relaxed) >= READ_AHEAD_BYTES_MAX
    }
}

impl Pause {
    fn new() -> Pause {
        let began = Instant::now();
        let mut checks = interval_at(began + READ_PAUSE_CHECK_EVERY, READ_PAUSE_CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Pause {
            checks,
            began,
            had_transfer: false,
            is_suspended: false,
            waker: Waker::noop().clone(),
        }
    }

    fn poll_suspended(&mut self, context: &mut Context<'_>, transfers: &Transfers) -> Poll<()> {
        while self.checks.poll_tick(context).is_ready() {
            // Every reply is briefly a transfer, so one check is not enough.
            let has_transfer = transfers.has_unfinished();
            let is_stuck = has_transfer && self.had_transfer;
            self.had_transfer = has_transfer;
            self.is_suspended = is_stuck || self.began.elapsed() >= READ_PAUSE_MAX;
            if self.is_suspended {
                self.began = Instant::now();
            }
        }
        if self.is_suspended {
            return Poll::Ready(());
        }
        self.waker.clone_from(context.waker());
        Poll::Pending
    }
}

impl Drop for Behind {
    fn drop(&mut self) {
        let ended = lock(&self.0.0).take_if(|it| {
            it.pipes -= 1;
            it.pipes == 0
        });
        if let Some(backlog) = ended {
            backlog.total.fetch_sub(backlog.bytes, Ordering::Relaxed);
            if let Some(pause) = backlog.pause {
                pause.waker.wake();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::poll_fn;
    use prometheus_client::metrics::gauge::Gauge;

    use super::*;
    use crate::driver::budget::Budget;

    const WINDOW: usize = STREAM_WINDOW_BYTES as usize;

    /// Returns the time for which the connection pauses.
    async fn pause_of(connection: &ReadAhead, transfers: &Transfers) -> std::time::Duration {
        let began = Instant::now();
        poll_fn(|context| connection.poll_ready(context, transfers)).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn one_pipe_counts_at_most_its_window_and_never_pauses() {
        let (connection, total) = (
            Arc::new(ReadAhead::default()),
            Arc::new(AtomicUsize::new(0)),
        );
        connection.count(WINDOW);
        let behind = connection.fall_behind(&total);
        assert_eq!(total.load(Ordering::Relaxed), 0);
        connection.count(2 * READ_AHEAD_BYTES_MAX);
        assert_eq!(total.load(Ordering::Relaxed), WINDOW);
        assert!(pause_of(&connection, &Transfers::default()).await.is_zero());
        drop(behind);
        assert_eq!(total.load(Ordering::Relaxed), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn pause_ends_when_the_pipe_catches_up_or_a_transfer_is_stuck_or_time_is_up() {
        let (connection, transfers) = (
            Arc::new(ReadAhead::default()),
            Arc::new(Transfers::default()),
        );
        let total = Arc::new(AtomicUsize::new(READ_AHEAD_BYTES_MAX));

        let behind = connection.fall_behind(&total);
        let (pause, ()) = tokio::join!(
            pause_of(&connection, &transfers),
            async move { drop(behind) }
        );
        assert!(pause.is_zero(), "{pause:?}");

        let behind = connection.fall_behind(&total);
        assert!(pause_of(&connection, &transfers).await >= READ_PAUSE_MAX);
        drop(behind);

        let budget = Budget::new(Gauge::default());
        let (_behind, _transfer) = (connection.fall_behind(&total), transfers.begin(&budget));
        let pause = pause_of(&connection, &transfers).await;
        assert!(
            pause > READ_PAUSE_CHECK_EVERY && pause < 3 * READ_PAUSE_CHECK_EVERY,
            "{pause:?}"
        );
    }
}
