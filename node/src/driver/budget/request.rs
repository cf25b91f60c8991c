//! The charges of one client request.
//!
//! The size of a read's results is not known in advance, and reserving the largest size would allow only a few reads at once. The driver
//! therefore charges each result when the core returns it, and discards a result that does not fit. The service then waits for a charge
//! of the size that it has learned, and repeats the read.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::{Awaited, BudgetPart, Charge};
use crate::limits::{BUDGET_RESERVE_BYTES, IDLE_REQUEST_BYTES_MAX, REQUEST_BASE_BYTES};
use crate::lock::lock;

tokio::task_local! {
    static CURRENT: Arc<RequestMemory>;
}

#[derive(Debug)]
pub(crate) struct RequestMemory(Mutex<Charges>);

#[derive(Debug)]
struct Charges {
    request: Charge,
    results: Option<Charge>,
    /// The memory for the results so far, including the discarded ones.
    needed: usize,
    /// The most memory that the handler needs for results at once. It is 0 while results are not charged.
    needed_max: usize,
    has_discarded: bool,
}

impl Charges {
    fn results(&mut self) -> &mut Charge {
        let budget = &self.request.budget;
        let holder = self.request.holder.awaiting(Awaited::Nothing);
        self.results
            .get_or_insert_with(|| budget.empty_charge(BudgetPart::Replies, holder))
    }

    fn try_cover(&mut self, bytes: usize) -> bool {
        // The request's own charge covers small results.
        if bytes <= REQUEST_BASE_BYTES / 2 {
            return true;
        }
        // Grow in steps, so that most of the small results of a batch do not touch the budget.
        let bytes = bytes.next_multiple_of(REQUEST_BASE_BYTES);
        self.results().try_grow_to(bytes)
    }
}

impl RequestMemory {
    pub(crate) fn new(request: Charge) -> Arc<RequestMemory> {
        Arc::new(RequestMemory(Mutex::new(Charges {
            request,
            results: None,
            needed: 0,
            needed_max: 0,
            has_discarded: false,
        })))
    }

    /// Makes this the memory of the request that `work` serves.
    pub(crate) fn scope<T>(
        self: Arc<RequestMemory>,
        work: impl Future<Output = T>,
    ) -> impl Future<Output = T> {
        CURRENT.scope(self, work)
    }

    /// The memory of the current request, or `None` for the node's own work.
    pub(crate) fn current() -> Option<Arc<RequestMemory>> {
        CURRENT.try_with(Arc::clone).ok()
    }

    /// Moves the request's charge to the share for requests that wait for `awaited`. Returns false if it does not fit now.
    pub(crate) fn try_set_aside(&self, awaited: Awaited) -> bool {
        let mut charges = lock(&self.0);
        let request = &charges.request;
        // Staying in the reserve takes no lock. Its second half remains for the requests that need only this node.
        let reserved = &request.budget.requests.reserved;
        let may_stay =
            request.is_reserved && reserved.load(Ordering::Relaxed) <= BUDGET_RESERVE_BYTES / 2;
        if may_stay || request.bytes == 0 || request.holder.is_remote() {
            return true;
        }
        let (budget, holder) = (&request.budget, request.holder.awaiting(awaited));
        let Some(moved) = budget.try_charge(BudgetPart::Requests, holder, request.bytes) else {
            return false;
        };
        charges.request = moved;
        true
    }

    /// Waits until the request's charge can move, after [`RequestMemory::try_set_aside`] has failed. Returns false if it cannot.
    pub(crate) async fn set_aside(&self, awaited: Awaited, patience: Duration) -> bool {
        let (budget, holder, bytes) = {
            let charges = lock(&self.0);
            let request = &charges.request;
            let holder = request.holder.awaiting(awaited);
            (Arc::clone(&request.budget), holder, request.bytes)
        };
        let Some(moved) = budget.wait_for_remote(holder, bytes, patience).await else {
            return false;
        };
        lock(&self.0).request = moved;
        true
    }

    /// Starts to charge the results of reads, up to a total of `needed_max`. The handler must be able to do without any of them.
    pub(crate) fn charge_results(&self, needed_max: usize) {
        let mut charges = lock(&self.0);
        (charges.needed, charges.needed_max, charges.has_discarded) = (0, needed_max, false);
    }

    /// Charges a result and its copy in the encoded reply. Returns false if the result must be discarded.
    pub(crate) fn add_result(&self, bytes: usize) -> bool {
        let mut charges = lock(&self.0);
        let needed = (charges.needed + 2 * bytes).min(charges.needed_max);
        let fits = charges.try_cover(needed);
        charges.needed = needed;
        charges.has_discarded |= !fits;
        fits
    }

    /// Charges results that do not come from the driver. Returns false if they must be discarded.
    pub(crate) fn try_hold(&self, bytes: usize) -> bool {
        lock(&self.0).try_cover(bytes)
    }

    /// Charges an encoded reply, which may be larger than its results. Returns false if the reply must be discarded.
    pub(crate) fn add_reply(&self, bytes: usize) -> bool {
        let mut charges = lock(&self.0);
        charges.needed_max == 0 || charges.try_cover(bytes)
    }

    /// If a result was discarded, the memory that all results needed.
    pub(crate) fn shortfall(&self) -> Option<usize> {
        let charges = lock(&self.0);
        charges.has_discarded.then_some(charges.needed)
    }

    /// Releases the charge for the results, and waits for a new one. Returns false after `patience`.
    pub(crate) async fn reserve_results(&self, bytes: usize, patience: Duration) -> bool {
        let bytes = bytes.next_multiple_of(REQUEST_BASE_BYTES);
        let waiting = {
            let mut charges = lock(&self.0);
            // Ignore late results of the previous attempt, which would take a new charge.
            charges.needed_max = 0;
            charges.results().release_and_wait(bytes, patience)
        };
        let results = waiting.await;
        let is_granted = results.is_some();
        lock(&self.0).results = results;
        is_granted
    }

    /// Releases the charge of a small request that waits for changes. The number of such requests has its own limit.
    pub(crate) fn release_while_idle(&self) {
        let mut charges = lock(&self.0);
        if charges.request.bytes <= IDLE_REQUEST_BYTES_MAX {
            charges.request.shrink_to(0);
        }
    }
}
