//! The median latency of recent requests and syncs, from which `hansa tune` makes its predictions.
//!
//! A histogram covers all time since startup, so it shows neither the start nor the end of contention.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::lock::lock;

/// A median covers the current window and the one before it.
const WINDOW: Duration = Duration::from_secs(30);

/// The size of the uniform sample of each window.
const SAMPLES_MAX: usize = 128;

/// When a duration was measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    pub(super) at: Instant,
    /// The number of times that a peer link has gone up or down. Requests take other paths afterward, so older samples are dropped.
    pub(super) link_changes: u64,
}

/// A bounded sample of recent durations.
#[derive(Default)]
pub(super) struct RecentDurations(Mutex<Windows>);

#[derive(Default)]
struct Windows {
    began: Option<Moment>,
    current: Reservoir,
    previous: Reservoir,
}

#[derive(Default)]
struct Reservoir {
    count: u64,
    micros: Vec<u32>,
}

impl RecentDurations {
    pub(super) fn record(&self, took: Duration, now: Moment) {
        // Losing a sample is better than making a request wait.
        let Ok(mut windows) = self.0.try_lock() else {
            return;
        };
        windows.advance(now);
        let Reservoir { count, micros } = &mut windows.current;
        let sample = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        *count += 1;
        if micros.len() < SAMPLES_MAX {
            micros.push(sample);
        } else if let Some(slot) = micros.get_mut(rand::random_range(0..*count) as usize) {
            *slot = sample;
        }
    }

    /// The number of recent durations, and their median in microseconds.
    pub(super) fn median(&self, now: Moment) -> Option<(u64, u32)> {
        let mut windows = lock(&self.0);
        windows.advance(now);
        let mut micros = [&windows.previous.micros[..], &windows.current.micros].concat();
        micros.sort_unstable();
        let count = windows.previous.count + windows.current.count;
        Some((count, *micros.get(micros.len() / 2)?))
    }
}

impl Windows {
    fn advance(&mut self, now: Moment) {
        let began = self
            .began
            .as_mut()
            .filter(|it| it.link_changes == now.link_changes);
        match began {
            Some(began) if now.at < began.at + WINDOW => {}
            Some(began) if now.at < began.at + WINDOW * 2 => {
                began.at += WINDOW;
                self.previous = std::mem::take(&mut self.current);
            }
            _ => {
                *self = Windows {
                    began: Some(now),
                    ..Windows::default()
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_forgets_old_windows_and_earlier_links() {
        let (recent, start) = (RecentDurations::default(), Instant::now());
        let at = |windows: u32, link_changes| Moment {
            at: start + WINDOW * windows,
            link_changes,
        };
        (0..1000).for_each(|_| recent.record(Duration::from_micros(90), at(0, 0)));
        assert_eq!(recent.0.lock().unwrap().current.micros.len(), SAMPLES_MAX);
        recent.record(Duration::from_micros(300), at(1, 0));
        assert_eq!(recent.median(at(1, 0)), Some((1001, 90)));
        assert_eq!(recent.median(at(2, 0)), Some((1, 300)));
        assert_eq!(recent.median(at(2, 1)), None);
    }
}
