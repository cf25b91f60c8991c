//! The node's memory budget for client requests and replies in flight (`docs/internals/decisions/0060-one-memory-budget.md`).
//!
//! The budget has three *parts*: for requests, for replies, and for the values that transactions read. The holder of a charge may wait
//! only for a later part, so waiting cannot form a cycle.
//!
//! In each part, small charges come from a reserve that needs no lock. All other charges are divided among their holders
//! (`budget/shares.rs`).
//!
//! `budget/request.rs` holds the charges of one request, and `budget/group.rs` the charge of a group of transactions.
//! `budget/transfers.rs` detects clients that keep charges by stalling. `budget/read_ahead.rs` limits the bytes behind the
//! waiting requests of Pipes, and `budget/places.rs` the requests of a Pipe that wait for other nodes.

mod group;
mod places;
mod read_ahead;
mod request;
mod shares;
#[cfg(test)]
mod tests;
mod transfers;

use std::fmt;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

pub(crate) use self::group::GroupMemory;
pub(crate) use self::places::{RemotePlace, RemotePlaces};
pub(crate) use self::read_ahead::{Behind, ReadAhead};
pub(crate) use self::request::RequestMemory;
pub(crate) use self::shares::{Awaited, Holder};
use self::shares::{Ledger, WaitersAhead};
pub(crate) use self::transfers::{StallWatch, Transfer, Transfers};
use super::caller::Caller;
use crate::limits::{
    ADMISSION_STALL_MAX, BUDGET_RESERVE_BYTES, BUDGET_UNREAD_BYTES, CHARGE_BYTES_MAX, MEMORY_WAIT,
    SMALL_CHARGE_BYTES_MAX,
};
use crate::lock::lock;

/// A part of the memory budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BudgetPart {
    /// The bodies of requests. Wait for this part only while holding no charge.
    Requests,
    /// The memory that a request needs later, such as its results. Wait for this part only while holding no charge of it.
    Replies,
    /// The values that transactions read. Wait for this part only while holding no charge of it.
    Transactions,
}

pub(crate) struct Budget {
    requests: Pool,
    replies: Pool,
    transactions: Pool,
    /// One permit for each byte of the bodies of the requests that wait for a charge.
    unread: Semaphore,
    /// The bytes that connections have read ahead of their Pipes.
    pub(crate) read_ahead: Arc<AtomicUsize>,
    /// The total of all charges.
    charged: Gauge,
}

struct Pool {
    /// The bytes of the reserve that are in use.
    reserved: AtomicUsize,
    /// Whether a waiter could use the reserve. Otherwise, releasing reserved bytes takes no lock.
    has_small_waiters: AtomicBool,
    /// Whether forced charges have exceeded the part.
    is_overdrawn: AtomicBool,
    queue: Mutex<Queue>,
}

struct Queue {
    shares: Ledger,
    /// In the order of arrival.
    waiters: Vec<Waiter>,
    /// The number of waiters that have been granted a share so far.
    grants: u64,
}

struct Waiter {
    holder: Holder,
    bytes: usize,
    sender: oneshot::Sender<Charge>,
}

impl Queue {
    /// Takes bytes from the shares, unless a waiter has priority.
    fn take_in_turn(&mut self, holder: Holder, bytes: usize) -> bool {
        let mut ahead = WaitersAhead::default();
        for waiter in &self.waiters {
            ahead.add(waiter.holder, &self.shares);
            if ahead.blocks(holder, bytes, &self.shares) {
                return false;
            }
        }
        self.shares.take(holder, bytes)
    }
}

/// Serves the waiters when it is dropped, because a waiter that leaves may have blocked others.
struct ServeOnDrop<'a>(&'a Arc<Budget>, BudgetPart);

impl Drop for ServeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.serve_waiters(self.1);
    }
}

impl Pool {
    fn new() -> Pool {
        Pool {
            reserved: AtomicUsize::new(0),
            has_small_waiters: AtomicBool::new(false),
            is_overdrawn: AtomicBool::new(false),
            queue: Mutex::new(Queue {
                shares: Ledger::default(),
                waiters: Vec::new(),
                grants: 0,
            }),
        }
    }

    fn try_reserve(&self, holder: Holder, bytes: usize) -> bool {
        let add = |used: usize| (used + bytes <= BUDGET_RESERVE_BYTES).then_some(used + bytes);
        bytes <= SMALL_CHARGE_BYTES_MAX
            && !holder.is_remote()
            && self
                .reserved
                .fetch_update(Ordering::SeqCst, Ordering::SeqCst, add)
                .is_ok()
    }
}

/// Waits in a queue. Returns `None` once the time that `stalls_at` returns has passed without changing. That time must change whenever
/// the queue advances.
async fn wait_until_stalled<T>(
    mut waiting: impl Future<Output = T> + Unpin,
    stalls_at: impl Fn() -> Instant,
) -> Option<T> {
    loop {
        let deadline = stalls_at();
        match timeout_at(deadline, &mut waiting).await {
            Ok(output) => return Some(output),
            Err(_) if stalls_at() == deadline => return None,
            Err(_) => {}
        }
    }
}

impl Budget {
    /// Creates a budget that reports the total of its charges to `charged`.
    pub(crate) fn new(charged: Gauge) -> Arc<Budget> {
        Arc::new(Budget {
            requests: Pool::new(),
            replies: Pool::new(),
            transactions: Pool::new(),
            unread: Semaphore::new(BUDGET_UNREAD_BYTES),
            read_ahead: Arc::default(),
            charged,
        })
    }

    fn pool(&self, part: BudgetPart) -> &Pool {
        match part {
            BudgetPart::Requests => &self.requests,
            BudgetPart::Replies => &self.replies,
            BudgetPart::Transactions => &self.transactions,
        }
    }

    /// Wraps bytes that have been taken from the reserve or the shares.
    fn grant(
        self: &Arc<Budget>,
        part: BudgetPart,
        holder: Holder,
        bytes: usize,
        is_reserved: bool,
    ) -> Charge {
        self.charged.inc_by(bytes as i64);
        Charge {
            budget: Arc::clone(self),
            part,
            holder,
            bytes,
            is_reserved,
        }
    }

    /// A charge of no bytes, which can grow.
    pub(crate) fn empty_charge(self: &Arc<Budget>, part: BudgetPart, holder: Holder) -> Charge {
        Charge {
            budget: Arc::clone(self),
            part,
            holder,
            bytes: 0,
            is_reserved: true,
        }
    }

    pub(crate) fn try_charge(
        self: &Arc<Budget>,
        part: BudgetPart,
        holder: Holder,
        bytes: usize,
    ) -> Option<Charge> {
        let pool = self.pool(part);
        let is_reserved = pool.try_reserve(holder, bytes);
        let fits = is_reserved
            || (bytes <= CHARGE_BYTES_MAX && lock(&pool.queue).take_in_turn(holder, bytes));
        fits.then(|| self.grant(part, holder, bytes, is_reserved))
    }

    /// Charges memory that is already in use, even beyond the budget.
    pub(crate) fn force(
        self: &Arc<Budget>,
        part: BudgetPart,
        holder: Holder,
        bytes: usize,
    ) -> Charge {
        let pool = self.pool(part);
        let is_reserved = pool.try_reserve(holder, bytes);
        if !is_reserved {
            let mut queue = lock(&pool.queue);
            queue.shares.add(holder, bytes);
            pool.is_overdrawn
                .store(queue.shares.is_overdrawn(), Ordering::Relaxed);
        }
        self.grant(part, holder, bytes, is_reserved)
    }

    /// Waits for a charge of `bytes`, or of [`CHARGE_BYTES_MAX`] if that is less. Returns `None` after `patience`.
    pub(crate) async fn wait(
        self: &Arc<Budget>,
        part: BudgetPart,
        holder: Holder,
        bytes: usize,
        patience: Duration,
    ) -> Option<Charge> {
        let bytes = bytes.min(CHARGE_BYTES_MAX);
        let charge = self.try_charge(part, holder, bytes);
        if charge.is_some() || patience.is_zero() {
            return charge;
        }
        // Declared before the receiver, so that it is dropped after it.
        let _leaving = ServeOnDrop(self, part);
        let (pool, (sender, granted)) = (self.pool(part), oneshot::channel());
        {
            let mut queue = lock(&pool.queue);
            queue.waiters.push(Waiter {
                holder,
                bytes,
                sender,
            });
            pool.has_small_waiters
                .fetch_or(bytes <= SMALL_CHARGE_BYTES_MAX, Ordering::SeqCst);
        }
        // Memory may have been released since the first attempt.
        self.serve_waiters(part);
        timeout(patience, granted).await.ok()?.ok()
    }

    /// Whether the user has unsent replies while the budget is exceeded. The reply to a write or a pull cannot be dropped, so its charge
    /// is forced, and a user must not pile up such replies.
    fn has_backlog(&self, holder: Holder) -> bool {
        self.replies.is_overdrawn.load(Ordering::Relaxed)
            && lock(&self.replies.queue).shares.is_held_by_user_of(holder)
    }

    /// Charges a new request if it does not have to wait.
    pub(crate) fn try_admit(self: &Arc<Budget>, holder: Holder, bytes: usize) -> Option<Charge> {
        match self.has_backlog(holder) {
            true => None,
            false => self.try_charge(BudgetPart::Requests, holder, bytes.min(CHARGE_BYTES_MAX)),
        }
    }

    /// Takes memory for the body of a request that has no charge yet.
    pub(crate) fn try_buffer(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.unread.try_acquire_many(bytes as u32).ok()
    }

    /// Waits for the charge of a new request. `unread` is the part of its body that is in memory meanwhile. If that does not fit, the
    /// request cannot wait. It also stops waiting once the queue has not advanced for [`ADMISSION_STALL_MAX`].
    pub(crate) async fn admit(
        self: &Arc<Budget>,
        holder: Holder,
        bytes: usize,
        unread: usize,
        patience: Duration,
    ) -> Option<Charge> {
        if let Some(charge) = self.try_admit(holder, bytes) {
            return Some(charge);
        }
        let _unread = self.try_buffer(unread)?;
        if self.has_backlog(holder) {
            // The amount is too large for the reserve, so it is granted only when the holder is within its share again.
            self.wait(
                BudgetPart::Replies,
                holder,
                SMALL_CHARGE_BYTES_MAX + 1,
                patience.min(MEMORY_WAIT),
            )
            .await?;
        }
        let mut waiting = pin!(self.wait(BudgetPart::Requests, holder, bytes, patience));
        let grants = || lock(&self.requests.queue).grants;
        loop {
            let before = grants();
            match timeout(ADMISSION_STALL_MAX, waiting.as_mut()).await {
                Ok(charge) => return charge,
                Err(_) if grants() == before => return None,
                Err(_) => {}
            }
        }
    }

    /// Waits for the charge of a remote holder, but only while that holder has received a charge in the last [`MEMORY_WAIT`]. The request
    /// keeps its local charge meanwhile, so the requests behind stuck ones must fail at once.
    async fn wait_for_remote(
        self: &Arc<Budget>,
        holder: Holder,
        bytes: usize,
        patience: Duration,
    ) -> Option<Charge> {
        let waiting = pin!(self.wait(BudgetPart::Requests, holder, bytes, patience));
        let began = Instant::now();
        let stalls_at = move || {
            let advanced_at = lock(&self.requests.queue).shares.advanced_at(holder);
            advanced_at.unwrap_or(began) + MEMORY_WAIT
        };
        wait_until_stalled(waiting, stalls_at).await?
    }

    /// Whether a connection holds more of a part than another connection that waits for that part. The bodies of waiting requests have
    /// no holders, so every connection is suspected once they have nearly reached their limit.
    fn is_in_the_way(&self, connection: Caller) -> bool {
        let keeps_from_waiter = |pool: &Pool| {
            let queue = lock(&pool.queue);
            if queue.waiters.is_empty() {
                return false;
            }
            let totals = queue.shares.by_connection();
            let own = totals.get(&connection);
            let mut waiters = queue.waiters.iter();
            waiters.any(|it| totals.get(&it.holder.connection) < own)
        };
        self.unread.available_permits() < BUDGET_UNREAD_BYTES / 8
            || keeps_from_waiter(&self.requests)
            || keeps_from_waiter(&self.replies)
    }

    /// Grants the charges of all waiters that fit and whose turn it is.
    fn serve_waiters(self: &Arc<Budget>, part: BudgetPart) {
        let (pool, mut served) = (self.pool(part), Vec::new());
        let mut queue = lock(&pool.queue);
        let mut ahead = WaitersAhead::default();
        for waiter in std::mem::take(&mut queue.waiters) {
            if waiter.sender.is_closed() {
                continue;
            }
            let is_reserved = pool.try_reserve(waiter.holder, waiter.bytes);
            let is_next = !ahead.blocks(waiter.holder, waiter.bytes, &queue.shares);
            if is_reserved || (is_next && queue.shares.take(waiter.holder, waiter.bytes)) {
                queue.grants += u64::from(!is_reserved);
                served.push((waiter, is_reserved));
            } else {
                ahead.add(waiter.holder, &queue.shares);
                queue.waiters.push(waiter);
            }
        }
        let has_small = queue
            .waiters
            .iter()
            .any(|it| it.bytes <= SMALL_CHARGE_BYTES_MAX);
        pool.has_small_waiters.store(has_small, Ordering::SeqCst);
        pool.is_overdrawn
            .store(queue.shares.is_overdrawn(), Ordering::Relaxed);
        // If a waiter has just left, its charge is dropped below, which takes the lock.
        drop(queue);
        for (waiter, is_reserved) in served {
            let _ = waiter
                .sender
                .send(self.grant(part, waiter.holder, waiter.bytes, is_reserved));
        }
    }
}

/// Bytes of the node's memory budget. Dropping the charge releases them.
pub struct Charge {
    budget: Arc<Budget>,
    part: BudgetPart,
    holder: Holder,
    bytes: usize,
    is_reserved: bool,
}

impl Charge {
    /// The size of the charge.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Grows the charge to at least `bytes` without waiting. Returns false, and keeps the size, if the holder's share or the limit for
    /// one charge does not allow that.
    #[must_use]
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        if self.is_reserved || bytes > CHARGE_BYTES_MAX {
            let Some(larger) = self.budget.try_charge(self.part, self.holder, bytes) else {
                return false;
            };
            *self = larger;
            return true;
        }
        // Decide as for a new charge of the whole size, so that growing in steps reaches the same sizes.
        let mut queue = lock(&self.budget.pool(self.part).queue);
        queue.shares.release(self.holder, self.bytes);
        if !queue.shares.take(self.holder, bytes) {
            queue.shares.add(self.holder, self.bytes);
            return false;
        }
        self.budget.charged.inc_by((bytes - self.bytes) as i64);
        self.bytes = bytes;
        true
    }

    /// Shrinks the charge to at most `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let (pool, released) = (
            self.budget.pool(self.part),
            self.bytes.saturating_sub(bytes),
        );
        if released == 0 {
            return;
        }
        self.bytes -= released;
        self.budget.charged.dec_by(released as i64);
        if self.is_reserved {
            pool.reserved.fetch_sub(released, Ordering::SeqCst);
        } else {
            lock(&pool.queue).shares.release(self.holder, released);
        }
        if !self.is_reserved || pool.has_small_waiters.load(Ordering::SeqCst) {
            self.budget.serve_waiters(self.part);
        }
    }

    /// Releases the charge now, and returns the wait for its replacement. Holders that cannot grow use this, because they would block each
    /// other if they waited with their charges. The wait does not borrow the charge, which can therefore be behind a lock.
    ///
    /// The replacement has `bytes`, or the limit for one charge if that is less. It is `None` after `patience`.
    pub fn release_and_wait(
        &mut self,
        bytes: usize,
        patience: Duration,
    ) -> impl Future<Output = Option<Charge>> + use<> {
        let (budget, part, holder) = (Arc::clone(&self.budget), self.part, self.holder);
        *self = budget.empty_charge(part, holder);
        async move { budget.wait(part, holder, bytes, patience).await }
    }

    /// Replaces the estimate for a request with its actual size, but with at most [`CHARGE_BYTES_MAX`]. If the charge cannot grow, the
    /// request releases it and waits to be admitted again, with the `received` bytes of its body. Returns false if that fails.
    pub(crate) async fn settle(
        &mut self,
        bytes: usize,
        received: usize,
        patience: Duration,
    ) -> bool {
        self.shrink_to(bytes);
        if self.try_grow_to(bytes.min(CHARGE_BYTES_MAX)) {
            return true;
        }
        self.shrink_to(0);
        let admitted = self
            .budget
            .admit(self.holder, bytes, received, patience)
            .await;
        admitted.map(|charge| *self = charge).is_some()
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

impl fmt::Debug for Charge {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Charge({:?}, {} bytes)", self.part, self.bytes)
    }
}
