//! Decides from the duration of recent reads whether the store is answering from memory or from the disk.
//!
//! The engines cannot report whether a read would block. If all data is in the engine's cache or in the page cache, a read takes less time
//! than a *handoff*, which passes the read to the pool of prefetch threads and back. The driver thread, which runs the replica, then reads
//! the store itself.
//!
//! The meter keeps a *debt*. A slow read adds its duration, and a fast read subtracts the cost of a handoff. The store
//! counts as slow from the moment that the debt reaches a threshold until the debt is zero again. A single slow read
//! does not reach the threshold, because it may only mean that the thread was preempted.

use std::time::Duration;

use crate::driver::ReadStats;

/// A read that takes longer has probably waited for the disk.
const FAST_READ: Duration = Duration::from_micros(100);

/// The additional time that a fast scan may take for each record, including the replica's processing of the record.
const FAST_RECORD: Duration = Duration::from_micros(10);

/// The approximate cost of passing a read to the pool and back.
const HANDOFF: Duration = Duration::from_micros(25);

/// The most that one read adds to the debt.
const READ_DEBT_MAX: Duration = Duration::from_millis(2);

/// The debt at which the store counts as slow.
const SLOW_DEBT: Duration = Duration::from_millis(5);

/// The upper limit of the debt. From this limit, 800 fast reads bring the debt back to zero.
const DEBT_MAX: Duration = Duration::from_millis(20);

/// Measures the store's reads.
#[derive(Debug, Default)]
pub(in crate::driver) struct Meter {
    debt: Duration,
    is_slow: bool,
    /// Whether measurements are ignored, so that a test does not depend on timing.
    is_fixed: bool,
    /// The reads since the last report.
    pub(super) stats: ReadStats,
}

impl Meter {
    /// Creates a meter. A store that has data initially counts as slow, because the caches may be empty.
    pub(in crate::driver) fn new(has_data: bool) -> Meter {
        Meter {
            debt: if has_data { SLOW_DEBT } else { Duration::ZERO },
            is_slow: has_data,
            ..Meter::default()
        }
    }

    /// Creates a meter that always reports the store as slow or always as fast, whatever it measures.
    #[cfg(test)]
    pub(in crate::driver) fn fixed(is_slow: bool) -> Meter {
        Meter {
            is_slow,
            is_fixed: true,
            ..Meter::default()
        }
    }

    /// Whether reads for requests and messages go to the pool.
    pub(super) fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Counts a read of the driver thread.
    pub(super) fn on_driver_read(&mut self, took: Duration, records: usize) {
        self.stats.direct += 1;
        if self.measure(took, records) {
            self.stats.blocking += 1;
        }
    }

    /// Updates the debt, and returns whether the read was slow.
    pub(super) fn measure(&mut self, took: Duration, records: usize) -> bool {
        let records = u32::try_from(records).unwrap_or(u32::MAX);
        let was_slow = took > FAST_READ + FAST_RECORD * records;
        self.debt = match was_slow {
            true => (self.debt + took.min(READ_DEBT_MAX)).min(DEBT_MAX),
            false => self.debt.saturating_sub(HANDOFF),
        };
        if !self.is_fixed {
            self.is_slow = self.debt >= SLOW_DEBT || (self.is_slow && !self.debt.is_zero());
        }
        was_slow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: Duration = Duration::from_micros(5);
    const DISK: Duration = Duration::from_millis(2);

    #[test]
    fn rare_slow_reads_do_not_mark_the_store_as_slow() {
        let mut meter = Meter::new(false);
        for read in 0..10_000 {
            let paused = read % 200 == 0;
            meter.on_driver_read(if paused { DISK * 50 } else { MEMORY }, 1);
            assert!(!meter.is_slow());
        }
        assert_eq!((meter.stats.direct, meter.stats.blocking), (10_000, 50));
    }

    #[test]
    fn a_store_is_slow_after_three_disk_reads_and_until_such_reads_are_rare() {
        let mut meter = Meter::new(false);
        for _ in 0..3 {
            meter.measure(DISK, 1);
        }
        for read in 0..10_000 {
            meter.measure(if read % 50 == 0 { DISK } else { MEMORY }, 1);
            assert!(meter.is_slow());
        }
        for _ in 0..800 {
            meter.measure(MEMORY, 1);
        }
        assert!(!meter.is_slow());
    }
}
