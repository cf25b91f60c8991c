//! Decides when a transaction may start, so that excess work waits before it takes locks instead of while it holds them.
//!
//! No fixed number of running transactions suits every node: a node with distant peers needs thousands to use its CPU, and a slow machine
//! misses the timeout of intents with a few hundred. The number therefore follows the node's queues. A transaction spends *credit* for its
//! units when it starts, and refunds them when it ends. Credit also grows with time, so transactions that only wait for a row do not keep
//! others out. While the node is *congested*, credit hardly grows and only half is refunded, so the running work shrinks.
//!
//! The node is congested if events wait for its driver, or if decisions take much longer than usual, which reveals the queues of its peers
//! and disks. A decision is a write to a transaction's record, so it never waits for another transaction. Decisions also limit
//! the number of large transactions (`capacity/large.rs`).
//!
//! Waiting callers get equal shares of the units (self-clocked fair queueing; Golestani, 1994). A transaction counts as fewer units if
//! its turn would otherwise come too late. A *light* caller, which has only a few units, does not wait at all while a reserve lasts.

mod large;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hansa_consistency::key::KeyspaceId;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use self::large::LargeTransactions;
use super::admission::overloaded;
use crate::driver::Caller;
use crate::failure::Failure;
use crate::limits::{
    TRANSACTION_BACKLOG_MAX, TRANSACTION_DECISION_DELAY_MAX, TRANSACTION_UNITS_BURST,
    TRANSACTION_UNITS_LIGHT_MAX, TRANSACTION_UNITS_RESERVED, TRANSACTION_UNITS_RUNNING_MAX,
    TRANSACTION_UNITS_RUNNING_MIN,
};
use crate::lock::lock;

/// The interval at which credit grows.
const TICK: Duration = Duration::from_millis(10);

/// The units by which credit grows in each tick.
const GROWTH: isize = 64;

/// The growth during congestion. It is not zero, because other requests may be the cause while the running transactions are stuck.
const CONGESTED_GROWTH: isize = 1;

const CREDIT_MAX: isize = TRANSACTION_UNITS_BURST as isize;

/// The longest time for which one measurement makes the node count as congested.
const CONGESTION_LASTS: Duration = Duration::from_millis(200);

/// If all decisions in a keyspace are delayed for this long although the node starts less work, its quorum is now farther away.
const DELAY_USUAL_AFTER: Duration = Duration::from_secs(5);

/// The ticks between two searches for transactions that cannot start in time.
const SWEEP_TICKS: u32 = 25;

/// The units that are assumed to start between two searches, until measurements replace this number.
const ASSUMED_PACE: usize = GROWTH as usize * SWEEP_TICKS as usize;

#[derive(Default)]
pub(super) struct Capacity(Arc<Mutex<Scheduler>>);

/// Counts a transaction as running until it is dropped.
#[derive(Debug)]
pub(super) struct Running {
    scheduler: Arc<Mutex<Scheduler>>,
    grant: Grant,
}

#[derive(Clone, Copy, Debug)]
struct Grant {
    caller: Caller,
    units: usize,
    is_reserved: bool,
}

#[derive(Debug)]
struct Waiter {
    caller: Caller,
    units: usize,
    start_by: Instant,
    /// Dropping it rejects the transaction.
    start: oneshot::Sender<Running>,
}

/// The transactions that may start now. They are notified after the scheduler is unlocked, because a dropped [`Running`] locks it.
type Started = Vec<(Grant, oneshot::Sender<Running>)>;

#[derive(Debug, Default)]
struct CallerUnits {
    running: usize,
    waiting: usize,
}

#[derive(Debug)]
struct Scheduler {
    /// It can be negative, so that a transaction of any size can start.
    credit: isize,
    /// The running units, without those from the reserve.
    running: usize,
    reserved: usize,
    large: LargeTransactions,
    callers: BTreeMap<Caller, CallerUnits>,
    /// The waiting transactions, by virtual time and then by arrival.
    queue: BTreeMap<(u64, u64), Waiter>,
    arrivals: u64,
    /// The virtual time of the last transaction that left the queue. Virtual time counts the units that each waiting caller has started.
    virtual_time: u64,
    backlogged_until: Option<Instant>,
    delayed_until: Option<Instant>,
    /// For each keyspace, the duration of a decision without queueing, and the last time at which a decision was not delayed.
    decision_times: BTreeMap<KeyspaceId, (Duration, Instant)>,
    is_ticking: bool,
    /// The ticks since the last search for transactions that cannot start in time, and the units that have left the queue in them.
    ticks: u32,
    dequeued: usize,
    /// The units that are expected to leave the queue between two searches.
    pace: usize,
}

impl Capacity {
    /// Waits until a transaction may start. Fails early if it is unlikely to start by `start_by`.
    pub(super) async fn acquire(
        &self,
        caller: Caller,
        units: usize,
        start_by: Instant,
    ) -> Result<Running, Failure> {
        let (entered, needs_ticker) = {
            let mut scheduler = lock(&self.0);
            let entered = scheduler.enter(caller, units, start_by);
            let needs_ticker =
                !scheduler.is_ticking && (entered.is_err() || scheduler.credit < CREDIT_MAX / 2);
            scheduler.is_ticking |= needs_ticker;
            (entered, needs_ticker)
        };
        if needs_ticker {
            tokio::spawn(tick_while_needed(Arc::clone(&self.0)));
        }
        match entered {
            Ok(grant) => Ok(Running {
                scheduler: Arc::clone(&self.0),
                grant,
            }),
            Err(start) => match timeout_at(start_by, start).await {
                Ok(Ok(running)) => Ok(running),
                _ => Err(overloaded()),
            },
        }
    }

    /// Whether no transaction is running.
    pub(super) fn is_idle(&self) -> bool {
        let scheduler = lock(&self.0);
        scheduler.running == 0 && scheduler.reserved == 0
    }

    /// Records for how long the driver has had waiting events.
    pub(super) fn note_backlog(&self, backlog: Duration) {
        if backlog > TRANSACTION_BACKLOG_MAX {
            lock(&self.0).note_backlog(Instant::now(), backlog);
        }
    }

    /// Records the duration of a successful decision in a keyspace.
    pub(super) fn note_decision(&self, keyspace: KeyspaceId, took: Duration) {
        lock(&self.0).note_decision(Instant::now(), keyspace, took);
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let started = lock(&self.scheduler).release(Instant::now(), self.grant);
        notify(&self.scheduler, started);
    }
}

async fn tick_while_needed(shared: Arc<Mutex<Scheduler>>) {
    loop {
        sleep(TICK).await;
        let (started, is_ticking) = {
            let mut scheduler = lock(&shared);
            let started = scheduler.tick(Instant::now());
            scheduler.is_ticking = scheduler.credit < CREDIT_MAX || !scheduler.queue.is_empty();
            (started, scheduler.is_ticking)
        };
        notify(&shared, started);
        if !is_ticking {
            return;
        }
    }
}

fn notify(shared: &Arc<Mutex<Scheduler>>, started: Started) {
    for (grant, start) in started {
        let scheduler = Arc::clone(shared);
        // If the transaction has just stopped waiting, this drops the guard and so releases its units.
        let _ = start.send(Running { scheduler, grant });
    }
}

impl Default for Scheduler {
    fn default() -> Scheduler {
        Scheduler {
            credit: CREDIT_MAX,
            running: 0,
            reserved: 0,
            large: LargeTransactions::default(),
            callers: BTreeMap::new(),
            queue: BTreeMap::new(),
            arrivals: 0,
            virtual_time: 0,
            backlogged_until: None,
            delayed_until: None,
            decision_times: BTreeMap::new(),
            is_ticking: false,
            ticks: 0,
            dequeued: 0,
            pace: ASSUMED_PACE,
        }
    }
}

impl Scheduler {
    /// Starts a transaction, or queues it.
    fn enter(
        &mut self,
        caller: Caller,
        units: usize,
        start_by: Instant,
    ) -> Result<Grant, oneshot::Receiver<Running>> {
        if self.queue.is_empty() && self.has_capacity(units) {
            return Ok(self.start(caller, units));
        }
        let own = self.callers.entry(caller).or_default();
        if own.running + own.waiting + units <= TRANSACTION_UNITS_LIGHT_MAX
            && self.reserved + units <= TRANSACTION_UNITS_RESERVED
        {
            own.running += units;
            self.reserved += units;
            return Ok(Grant {
                caller,
                units,
                is_reserved: true,
            });
        }
        own.waiting += units;
        self.arrivals += 1;
        let position = (self.virtual_time + own.waiting as u64, self.arrivals);
        let (start, started) = oneshot::channel();
        let waiter = Waiter {
            caller,
            units,
            start_by,
            start,
        };
        self.queue.insert(position, waiter);
        Err(started)
    }

    fn has_capacity(&self, units: usize) -> bool {
        let fits = self.running + units <= TRANSACTION_UNITS_RUNNING_MAX && self.large.allow(units);
        self.running < TRANSACTION_UNITS_RUNNING_MIN || (self.credit > 0 && fits)
    }

    fn start(&mut self, caller: Caller, units: usize) -> Grant {
        self.callers.entry(caller).or_default().running += units;
        self.running += units;
        self.large.start(units);
        self.credit -= units as isize;
        Grant {
            caller,
            units,
            is_reserved: false,
        }
    }

    fn release(&mut self, now: Instant, grant: Grant) -> Started {
        self.subtract(grant.caller, grant.units, 0);
        if grant.is_reserved {
            self.reserved -= grant.units;
            return Vec::new();
        }
        self.running -= grant.units;
        self.large.release(grant.units);
        let refund = match self.is_congested(now) {
            true => grant.units / 2,
            false => grant.units,
        };
        self.add_credit(refund as isize)
    }

    fn subtract(&mut self, caller: Caller, running: usize, waiting: usize) {
        let own = self.callers.entry(caller).or_default();
        own.running -= running;
        own.waiting -= waiting;
        if own.running == 0 && own.waiting == 0 {
            self.callers.remove(&caller);
        }
    }

    /// Adds credit, and spends it on the waiting transactions.
    fn add_credit(&mut self, units: isize) -> Started {
        // The transactions that start without credit must not leave a debt that outlasts them.
        self.credit = (self.credit + units).max(-(self.running as isize));
        let mut started = Vec::new();
        while self
            .queue
            .first_key_value()
            .is_some_and(|(_, next)| self.has_capacity(next.units))
            && let Some(((time, _), next)) = self.queue.pop_first()
        {
            self.subtract(next.caller, 0, next.units);
            if !next.start.is_closed() {
                self.virtual_time = time;
                self.dequeued += next.units;
                started.push((self.start(next.caller, next.units), next.start));
            }
        }
        self.credit = self.credit.min(CREDIT_MAX);
        started
    }

    fn tick(&mut self, now: Instant) -> Started {
        let growth = match self.is_congested(now) {
            true => CONGESTED_GROWTH,
            false => GROWTH,
        };
        self.large.expire_limit(now);
        let started = self.add_credit(growth);
        self.ticks += 1;
        if self.queue.is_empty() {
            (self.ticks, self.dequeued, self.pace) = (0, 0, ASSUMED_PACE);
        } else if self.ticks == SWEEP_TICKS {
            // The pace falls gradually, so that a short stall does not reject the whole queue.
            self.pace = self.dequeued.max(self.pace / 2).max(1);
            (self.ticks, self.dequeued) = (0, 0);
            self.advance_waiters(now);
            self.reject_excess(now);
        }
        started
    }

    /// Moves each transaction forward to the position that it would get now, behind the earlier waiting transactions of its caller.
    ///
    /// While a transaction waits for its own units, every other caller can start as many. A transaction therefore counts at most as its
    /// caller's share of the units that start in a quarter of its remaining time. Otherwise smaller transactions would overtake a large
    /// transaction until its deadline, and again after each retry.
    fn advance_waiters(&mut self, now: Instant) {
        let callers = self.callers.values().filter(|it| it.waiting > 0).count();
        let mut counted: BTreeMap<Caller, u64> = BTreeMap::new();
        for ((time, arrival), waiter) in std::mem::take(&mut self.queue) {
            let left = waiter.start_by.saturating_duration_since(now);
            let sweeps = (left / 4).div_duration_f64(TICK * SWEEP_TICKS);
            let share = (sweeps * self.pace as f64 / callers as f64) as usize;
            let own = counted.entry(waiter.caller).or_default();
            *own += waiter.units.min(share.max(1)) as u64;
            let time = time.min(self.virtual_time + *own);
            self.queue.insert((time, arrival), waiter);
        }
    }

    /// Rejects the transactions that are expected to wait for more than half of their remaining time.
    fn reject_excess(&mut self, now: Instant) {
        let mut ahead = 0;
        for (position, waiter) in std::mem::take(&mut self.queue) {
            let wait = (TICK * SWEEP_TICKS).mul_f64(ahead as f64 / self.pace as f64);
            if waiter.start.is_closed() || now + wait * 2 > waiter.start_by {
                self.subtract(waiter.caller, 0, waiter.units);
            } else {
                ahead += waiter.units;
                self.queue.insert(position, waiter);
            }
        }
    }

    fn is_congested(&self, now: Instant) -> bool {
        let until = self.backlogged_until.max(self.delayed_until);
        until.is_some_and(|it| now < it)
    }

    fn note_backlog(&mut self, now: Instant, backlog: Duration) {
        let until = now + backlog.min(CONGESTION_LASTS);
        self.backlogged_until = self.backlogged_until.max(Some(until));
    }

    fn note_decision(&mut self, now: Instant, keyspace: KeyspaceId, took: Duration) {
        self.large.note_decision(now, keyspace, took);
        let (usual, prompt_at) = self.decision_times.entry(keyspace).or_insert((took, now));
        if took < *usual || now >= *prompt_at + DELAY_USUAL_AFTER {
            *usual = took;
        }
        let is_delayed = took > *usual + TRANSACTION_DECISION_DELAY_MAX;
        if !is_delayed {
            *prompt_at = now;
        }
        self.delayed_until = is_delayed.then_some(now + CONGESTION_LASTS);
    }
}

#[cfg(test)]
mod tests;
