//! Schedules the operations of an open loop at the requested rate, regardless of earlier replies.
//!
//! The runtime's timer has a resolution of one millisecond, which would dominate a local latency. One thread per region
//! therefore waits for the scheduled times and dispatches the operations.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use hansa_jepsen_check::random::Random;
use tokio::sync::{Mutex, mpsc};

use super::keys::unit;
use super::machine::GENERATOR_THREAD;

/// The maximum number of queued operations that no client has started. The dispatcher thread holds later operations,
/// with their scheduled times.
const WAITING_MAX: usize = 1024;

/// Arrivals at random with a mean rate: the gaps are exponential.
#[derive(Debug)]
pub struct Schedule {
    random: Random,
    rate: f64,
    after: f64,
}

impl Schedule {
    /// A schedule with `rate` operations per second, which must be positive.
    #[must_use]
    pub fn new(rate: f64, seed: u64) -> Schedule {
        Schedule {
            random: Random::new(seed),
            rate,
            after: 0.0,
        }
    }
}

impl Iterator for Schedule {
    type Item = Duration;

    /// The time of the next operation, relative to the start.
    fn next(&mut self) -> Option<Duration> {
        let gap = -(1.0 - unit(&mut self.random)).ln() / self.rate;
        self.after += gap;
        Some(Duration::from_secs_f64(self.after))
    }
}

/// The queue of one region's scheduled operations. Clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct DueQueue(Arc<Mutex<mpsc::Receiver<Instant>>>);

impl DueQueue {
    /// Waits for the next scheduled operation; `None` after the last.
    pub(super) async fn next(&self) -> Option<Instant> {
        self.0.lock().await.recv().await
    }
}

/// Dispatches scheduled operations until the schedule ends or the queue is closed.
#[derive(Debug)]
pub(super) struct Dispatcher {
    thread: JoinHandle<()>,
    refused: Arc<AtomicU64>,
}

impl Dispatcher {
    /// Starts dispatching the operations that are scheduled between `begin` and `end`.
    ///
    /// # Errors
    /// When the thread cannot be started.
    pub(super) fn start(
        schedule: Schedule,
        begin: Instant,
        end: Instant,
    ) -> Result<(Dispatcher, DueQueue)> {
        let (give, take) = mpsc::channel(WAITING_MAX);
        let refused = Arc::new(AtomicU64::new(0));
        let counted = refused.clone();
        let hand_out = move || {
            let due = schedule.map(|after| begin + after);
            for due in due.take_while(|due| *due < end) {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                if give.blocking_send(due).is_err() {
                    counted.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        let thread = Builder::new()
            .name(format!("{GENERATOR_THREAD}-due"))
            .spawn(hand_out)
            .context("cannot start the scheduler thread")?;
        let due = DueQueue(Arc::new(Mutex::new(take)));
        Ok((Dispatcher { thread, refused }, due))
    }

    /// The number of operations that no client started. Call this after the end, when all clients have finished.
    pub(super) async fn left(self, due: DueQueue) -> u64 {
        let mut left = 0;
        let mut waiting = due.0.lock().await;
        waiting.close();
        while waiting.recv().await.is_some() {
            left += 1;
        }
        // The queue is closed, so the thread finishes immediately. If it panicked, it dispatched nothing more, and the
        // count so far is still valid.
        let ended = tokio::task::spawn_blocking(|| self.thread.join()).await;
        drop(ended);
        left + self.refused.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_open_loop_keeps_its_rate_with_exponential_gaps() {
        let rate = 500.0;
        let due: Vec<Duration> = Schedule::new(rate, 3).take(50_000).collect();
        assert!(due.is_sorted());
        let seconds = due[due.len() - 1].as_secs_f64();
        assert!((due.len() as f64 / seconds / rate - 1.0).abs() < 0.03);
        // A fraction of 1 - 1/e of exponential gaps is shorter than the mean.
        let short = due
            .windows(2)
            .filter(|it| (it[1] - it[0]).as_secs_f64() < 1.0 / rate);
        let share = short.count() as f64 / due.len() as f64;
        assert!((share - 0.632).abs() < 0.02, "{share}");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn operations_are_dispatched_once_and_unstarted_ones_are_counted() {
        let begin = Instant::now();
        let end = begin + Duration::from_millis(300);
        let planned: Vec<Instant> = Schedule::new(1000.0, 5)
            .map(|after| begin + after)
            .take_while(|due| *due < end)
            .collect();
        let schedule = Schedule::new(1000.0, 5);
        let (dispatcher, due) = Dispatcher::start(schedule, begin, end).unwrap();
        let mut taken = Vec::new();
        for _ in 0..planned.len() / 2 {
            let at = due.next().await.unwrap();
            assert!(Instant::now() >= at, "handed out too early");
            taken.push(at);
        }
        assert_eq!(taken, planned[..planned.len() / 2]);
        let all = taken.len() as u64 + dispatcher.left(due).await;
        assert_eq!(all, planned.len() as u64);
    }
}
