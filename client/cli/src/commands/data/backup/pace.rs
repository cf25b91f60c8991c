//! Fits the requests of a restore to the links between regions.
//!
//! A node merges and reads back all rows of a request at once. Their votes and forwarded requests are small messages, which a link cannot
//! tell from those of applications. So the restore sends each page in *parts*, and a [`Window`] limits their bytes as it does on a link.
//! The time of a request serves as its round trip. A cluster that keeps up soon gets whole pages.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use hansa_consistency::flow::Window;

/// The least size that a row counts, in bytes. The messages for a small row consist mostly of headers.
const ROW_BYTES_MIN: usize = 256;

/// The pace of one keyspace, which the tasks of its shards share.
pub(super) struct Pace(Mutex<State>);

struct State {
    window: Window,
    /// The number and the bytes of the parts in flight.
    parts: usize,
    bytes: usize,
}

/// The rows of one request.
pub(super) struct Part {
    pub(super) rows: usize,
    bytes: usize,
    began: Duration,
    /// The bytes of all parts that were then in flight, including this part.
    in_flight: usize,
}

impl Pace {
    pub(super) fn new(is_in_region: bool) -> Pace {
        Pace(Mutex::new(State {
            window: Window::new(is_in_region),
            parts: 0,
            bytes: 0,
        }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the next part of a page that has these rows and bytes left. The part has at least one row.
    pub(super) fn begin(&self, now: Duration, rows: usize, bytes: usize) -> Part {
        let mut state = self.state();
        state.parts += 1;
        let row_bytes = (bytes / rows).max(ROW_BYTES_MIN);
        let share = (state.window.bytes() / state.parts / row_bytes).max(1);
        // A small remainder is not worth the round trips of another request.
        let rows = if rows <= share + share / 2 {
            rows
        } else {
            share
        };
        let bytes = rows * row_bytes;
        state.bytes += bytes;
        Part {
            rows,
            bytes,
            began: now,
            in_flight: state.bytes,
        }
    }

    pub(super) fn end(&self, now: Duration, part: Part) {
        let mut state = self.state();
        state.parts -= 1;
        state.bytes -= part.bytes;
        state.window.sample(now, part.in_flight, now - part.began);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(90);
    const RUN_FOR: Duration = Duration::from_secs(120);
    const PAGE_ROWS: usize = 1000;
    const ROW_BYTES: usize = 1048;

    /// The task of one shard.
    #[derive(Default)]
    struct Task {
        ready_at: Duration,
        rows_left: usize,
        part: Option<Part>,
        crossings_left: usize,
    }

    /// Restores four shards over a link that each row crosses several times. Returns the used part of the link, and the time for which
    /// each crossing has kept a later message waiting, in ascending order.
    fn restore(mbit: u64, crossings: usize) -> (f64, Vec<Duration>) {
        let (pace, mut tasks) = (Pace::new(false), <[Task; 4]>::default());
        let (mut free_at, mut used, mut waits) = (Duration::ZERO, Duration::ZERO, Vec::new());
        while free_at < RUN_FOR {
            let task = tasks.iter_mut().min_by_key(|it| it.ready_at).unwrap();
            let now = task.ready_at;
            if task.crossings_left == 0 {
                if let Some(part) = task.part.take() {
                    pace.end(now, part);
                }
                if task.rows_left == 0 {
                    task.rows_left = PAGE_ROWS;
                }
                let part = pace.begin(now, task.rows_left, task.rows_left * ROW_BYTES);
                task.rows_left -= part.rows;
                (task.part, task.crossings_left) = (Some(part), crossings);
            }
            let bytes = task.part.as_ref().unwrap().rows * ROW_BYTES;
            let time = Duration::from_micros(8 * bytes as u64 / mbit);
            free_at = free_at.max(now) + time;
            used += time;
            waits.push(free_at - now);
            task.ready_at = free_at + ROUND_TRIP;
            task.crossings_left -= 1;
        }
        waits.sort();
        (used.div_duration_f64(free_at), waits)
    }

    #[test]
    fn a_restore_fills_a_thin_link_with_a_short_queue() {
        for (mbit, crossings) in [(10, 1), (10, 3), (100, 1), (100, 3)] {
            let (used, waits) = restore(mbit, crossings);
            let (usual, longest) = (waits[waits.len() * 3 / 4], waits[waits.len() - 1]);
            assert!(
                used > 0.8 && usual < ROUND_TRIP && longest < 2 * ROUND_TRIP,
                "{mbit}, {crossings}: {used}, {usual:?}, {longest:?}"
            );
        }
    }

    #[test]
    fn a_restore_sends_whole_pages_over_a_fast_link() {
        let mbit = 10_000;
        let page_time = (8 * PAGE_ROWS * ROW_BYTES) as f64 / (mbit as f64 * 1e6);
        for crossings in [1, 3] {
            let whole_pages = 4.0 * page_time / (ROUND_TRIP.as_secs_f64() + page_time);
            let (used, _) = restore(mbit, crossings);
            assert!(used > 0.97 * whole_pages, "{crossings}: {used}");
        }
    }
}
