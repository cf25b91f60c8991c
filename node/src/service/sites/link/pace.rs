//! Fits the size of pages to the speed of the link.
//!
//! A ping waits behind the page in flight, so a page that takes too long makes a working connection look dead. Pages therefore start small,
//! and grow only to a size that the link has been shown to carry quickly.

use std::time::Duration;

/// The bounds for the size of a page, in bytes of log entries. A single write can be larger.
const PAGE_BYTES_LEAST: u64 = 16 << 10;
const PAGE_BYTES_MOST: u64 = 256 << 10;

/// The time that a page should take. It is a quarter of the usual time limit for a ping.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// The largest factor by which the time limit for a ping grows.
const PATIENCE_MAX: u64 = 64;

/// The pace of one keyspace's uploads.
pub(super) struct Pace {
    page_bytes: u64,
    /// How often the connection has failed during the pending page.
    interruptions: u32,
}

impl Pace {
    pub(super) fn new() -> Pace {
        Pace {
            page_bytes: PAGE_BYTES_LEAST,
            interruptions: 0,
        }
    }

    /// The size of the next page.
    pub(super) fn page_bytes(&self) -> usize {
        self.page_bytes as usize
    }

    /// The factor for the time limit of a ping during a page of this size. It grows for a large single write, and after repeated interruptions.
    pub(super) fn patience(&self, bytes: u64) -> u32 {
        let for_size = bytes / self.page_bytes / 4;
        let for_interruptions = 4u64.saturating_pow(self.interruptions.saturating_sub(1));
        for_size.max(for_interruptions).min(PATIENCE_MAX) as u32
    }

    pub(super) fn record_interruption(&mut self) {
        self.interruptions += 1;
        self.page_bytes = PAGE_BYTES_LEAST.max(self.page_bytes / 2);
    }

    pub(super) fn record_success(&mut self, bytes: u64, took: Duration) {
        let fitting = (bytes as f64 * PAGE_TIME.div_duration_f64(took)) as u64;
        // A small page mostly measures the latency, so only a slow page shrinks the next one.
        let next = match took > 2 * PAGE_TIME {
            true => fitting,
            false => fitting.clamp(self.page_bytes, 2 * self.page_bytes),
        };
        self.page_bytes = next.clamp(PAGE_BYTES_LEAST, PAGE_BYTES_MOST);
        self.interruptions = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_take_less_time_than_a_ping_may_and_grow_on_a_fast_link() {
        for bytes_per_second in [4e3, 32e3, 1e7] {
            let time = |bytes| Duration::from_secs_f64(0.05 + bytes as f64 / bytes_per_second);
            let mut pace = Pace::new();
            for _ in 0..100 {
                pace.record_success(100, time(100));
            }
            for _ in 0..10 {
                let bytes = pace.page_bytes;
                assert!(time(bytes) < 4 * PAGE_TIME && pace.patience(bytes) == 1);
                pace.record_success(bytes, time(bytes));
            }
            assert_eq!(pace.page_bytes == PAGE_BYTES_MOST, bytes_per_second > 1e6);
        }
    }

    #[test]
    fn a_large_write_or_repeated_interruptions_extend_the_time_for_a_ping() {
        let mut pace = Pace::new();
        assert_eq!(pace.patience(1 << 20), 16);
        for expected in [1, 4, 16, 64, 64] {
            pace.record_interruption();
            assert_eq!(pace.patience(100), expected);
        }
    }
}
