//! Detects a client that keeps a charge by not sending the rest of a request, or by not reading a reply.
//!
//! Time is divided into periods, and each transfer is counted in the period in which it began. A transfer therefore needs no timer.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The unfinished transfers of one connection.
#[derive(Default, Debug)]
pub(crate) struct Transfers {
    /// The transfers that began in the even and in the odd periods.
    unfinished: [AtomicUsize; 2],
    /// The index of the current period in `unfinished`.
    period: AtomicUsize,
}

/// A body that is arriving, or a part of a reply that has not been written to the socket. Dropping it finishes the transfer.
pub(crate) struct Transfer {
    transfers: Arc<Transfers>,
    period: usize,
}

impl Transfers {
    pub(crate) fn begin(self: &Arc<Transfers>) -> Transfer {
        let period = self.period.load(Ordering::Relaxed);
        self.unfinished[period].fetch_add(1, Ordering::Relaxed);
        Transfer {
            transfers: Arc::clone(self),
            period,
        }
    }

    pub(super) fn has_unfinished(&self) -> bool {
        self.unfinished
            .iter()
            .any(|it| it.load(Ordering::Relaxed) > 0)
    }

    /// Ends a period, and returns whether a transfer has lasted for all of it.
    pub(crate) fn end_period(&self) -> bool {
        let previous = 1 - self.period.load(Ordering::Relaxed);
        let is_stalled = self.unfinished[previous].load(Ordering::Relaxed) > 0;
        if !is_stalled {
            self.period.store(previous, Ordering::Relaxed);
        }
        is_stalled
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.transfers.unfinished[self.period].fetch_sub(1, Ordering::Relaxed);
    }
}
