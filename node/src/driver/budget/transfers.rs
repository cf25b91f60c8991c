//! Detects a client that keeps a charge by not sending the rest of a request, or by not reading a reply.
//!
//! Time is divided into periods, and each transfer is counted in the period in which it began. A transfer therefore needs no timer.
//! A connection is *stalled* if a transfer has lasted for a whole period in which the connection has moved almost no bytes.

use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, ready};

use tokio::time::{Instant, Sleep, sleep};

use super::Budget;
use crate::driver::caller::Caller;
use crate::limits::{STALLED_CHECK_EVERY, TRANSFER_PERIOD, TRANSFER_PROGRESS_BYTES_MIN};

/// The unfinished transfers of one connection.
#[derive(Default, Debug)]
pub(crate) struct Transfers {
    /// The transfers that began in the even and in the odd periods.
    unfinished: [AtomicUsize; 2],
    /// The index of the current period in `unfinished`.
    period: AtomicUsize,
    /// The budget to which the transfers are charged. A listener does not know it.
    budget: OnceLock<Weak<Budget>>,
}

/// A body that is arriving, or a part of a reply that has not been written to the socket. Dropping it finishes the transfer.
pub(crate) struct Transfer {
    transfers: Arc<Transfers>,
    period: usize,
}

impl Transfers {
    pub(crate) fn begin(self: &Arc<Transfers>, budget: &Arc<Budget>) -> Transfer {
        self.budget.get_or_init(|| Arc::downgrade(budget));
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

/// Measures the progress of one connection.
pub(crate) struct StallWatch {
    connection: Caller,
    transfers: Arc<Transfers>,
    next_check: Pin<Box<Sleep>>,
    /// The bytes that were read or written since the last check at which the connection was not stalled.
    moved: usize,
}

impl StallWatch {
    pub(crate) fn new(connection: Caller, transfers: &Arc<Transfers>) -> StallWatch {
        StallWatch {
            connection,
            transfers: Arc::clone(transfers),
            next_check: Box::pin(sleep(TRANSFER_PERIOD)),
            moved: 0,
        }
    }

    /// Counts the bytes that the connection has read or written.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.moved = self.moved.saturating_add(bytes);
    }

    /// Completes when the connection must be closed, because it is stalled and keeps memory from another connection.
    pub(crate) fn poll_evicted(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.next_check.as_mut().poll(context));
            let pause = if self.transfers.end_period() && self.moved < TRANSFER_PROGRESS_BYTES_MIN {
                let budget = self.transfers.budget.get().and_then(Weak::upgrade);
                if budget.is_some_and(|it| it.is_in_the_way(self.connection)) {
                    return Poll::Ready(());
                }
                STALLED_CHECK_EVERY
            } else {
                self.moved = 0;
                TRANSFER_PERIOD
            };
            self.next_check.as_mut().reset(Instant::now() + pause);
        }
    }
}
