//! Keeps a transaction's place in the queues of its rows while its client computes it again. Only speed and fairness depend on this file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use super::steps::Steps;
use super::{Call, Host, IntentStep, Priority, Target, TimeUnit};
use crate::key::Row;
use crate::limits::transactions::{CLAIM_UNITS, RESERVED_RUN_MS_MAX};

/// How long claims are kept for a rerun. This covers the longest pause of the SDKs between two runs of a function.
const RERUN_WITHIN: Duration = Duration::from_millis(250);

/// The further round trips for which claims are kept without a function, because such a client may first read its rows at level `strong`.
const REREAD_TRIPS: u32 = 2;

/// The failed runs after which a fast function reserves its rows too.
const RUNS_UNRESERVED: u32 = 2;

/// The runs for which one reservation lasts. A function that keeps failing must not keep its rows from other writers.
const RUNS_RESERVED: u32 = 3;

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The claims that a group has left on its rows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Claims {
    pub(super) priority: Priority,
    pub(super) rows: Vec<Row>,
}

/// The claims of a node's calls that have just failed a condition. Clones share them.
///
/// A transaction with etag conditions usually fails when its turn comes, because the transactions before it have changed its rows. Its
/// client then computes it again. The node's next call on the failed row inherits the claims, or the client would return to the end of
/// the queue each time and starve. The claims of a function with a reservation go only to that function's next run.
#[derive(Clone, Debug, Default)]
pub struct KeptClaims {
    kept: Arc<Mutex<BTreeMap<Heir, Arc<Kept>>>>,
    reserved: Arc<Mutex<BTreeSet<Slot>>>,
}

/// The call that may inherit claims.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Heir {
    /// Any call with this row.
    Row(Row),
    /// The next run of the function with this ID.
    Function(u64),
}

#[derive(Debug)]
struct Kept {
    claims: Claims,
    reservation: Option<Arc<Reservation>>,
}

/// A row, and whether a function is slow. Fast functions fail more often, so a slow one would rarely win a reservation against them.
type Slot = (Row, bool);

/// The right of one function to keep other writers waiting while it runs again. A node grants one for each [`Slot`], so that other writers
/// wait for at most two functions of each node.
#[derive(Debug)]
pub(super) struct Reservation {
    function: u64,
    /// The runs for which the claims were kept.
    runs: AtomicU32,
    slots: Vec<Slot>,
    all: Arc<Mutex<BTreeSet<Slot>>>,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut all = lock(&self.all);
        for slot in &self.slots {
            all.remove(slot);
        }
    }
}

impl KeptClaims {
    /// Keeps claims for the next run of a call whose condition on `row` has failed, unless other claims are already kept for it.
    /// `round_trip` is the time of one read at level `strong`.
    pub(super) fn offer(
        &self,
        call: &Call,
        row: &Row,
        claims: &Claims,
        reservation: Option<Arc<Reservation>>,
        round_trip: Duration,
    ) -> Option<Offer> {
        let reread_time = match call.function {
            // A function takes its values from the error.
            Some(_) => Duration::ZERO,
            None => TimeUnit::new(round_trip).round_trip() * REREAD_TRIPS,
        };
        let run_time = call.function.map_or(Duration::ZERO, |it| it.time);
        let run_time = run_time.min(Duration::from_millis(RESERVED_RUN_MS_MAX));
        let (heir, within) = match &reservation {
            Some(it) if it.runs.fetch_add(1, Ordering::Relaxed) >= RUNS_RESERVED => return None,
            Some(it) => (Heir::Function(it.function), RERUN_WITHIN + run_time * 3 / 2),
            None if call.slow_run().is_some() => return None,
            None => (Heir::Row(row.clone()), RERUN_WITHIN),
        };
        let claims = claims.clone();
        let kept = Arc::new(Kept {
            claims: claims.clone(),
            reservation,
        });
        let offer = Offer {
            all: self.clone(),
            heir: heir.clone(),
            kept: Arc::downgrade(&kept),
            claims,
            within: within + reread_time,
        };
        lock(&self.kept).entry(heir).or_insert(kept);
        offer.is_open().then_some(offer)
    }

    pub(super) fn inherit(&self, targets: &[Target]) -> Option<Claims> {
        let mut kept = lock(&self.kept);
        let mut heirs = targets.iter().map(|it| Heir::Row(it.row.clone()));
        Some(heirs.find_map(|it| kept.remove(&it))?.claims.clone())
    }

    /// Returns the reservation of a function that has or needs one, and the claims of its previous run.
    pub(super) fn reserve(&self, call: &Call) -> Option<(Arc<Reservation>, Option<Claims>)> {
        let run = call.function?;
        if let Some(kept) = lock(&self.kept).remove(&Heir::Function(run.id)) {
            return Some((kept.reservation.clone()?, Some(kept.claims.clone())));
        }
        let is_slow = call.slow_run().is_some();
        let is_needed = call.may_write()
            && (is_slow || run.earlier_runs >= RUNS_UNRESERVED)
            && run.time <= Duration::from_millis(RESERVED_RUN_MS_MAX);
        let read = call.targets.iter().filter(|it| it.reads);
        let slots: Vec<Slot> = read.map(|it| (it.row.clone(), is_slow)).collect();
        let mut all = lock(&self.reserved);
        if !is_needed || slots.iter().any(|it| all.contains(it)) {
            return None;
        }
        all.extend(slots.iter().cloned());
        let reservation = Reservation {
            function: run.id,
            runs: AtomicU32::new(0),
            slots,
            all: Arc::clone(&self.reserved),
        };
        Some((Arc::new(reservation), None))
    }
}

/// An entry of [`KeptClaims`], which is removed when the offer is dropped.
#[derive(Debug)]
pub(super) struct Offer {
    all: KeptClaims,
    heir: Heir,
    kept: Weak<Kept>,
    claims: Claims,
    within: Duration,
}

impl Offer {
    /// Whether no call has inherited the claims.
    fn is_open(&self) -> bool {
        self.kept.strong_count() > 0
    }

    /// Removes the entry. Returns `false` if another call has inherited the claims.
    fn revoke(&self) -> bool {
        let mut all = lock(&self.all.kept);
        let is_own = |it: &Arc<Kept>| Arc::as_ptr(it) == self.kept.as_ptr();
        all.get(&self.heir).is_some_and(is_own) && all.remove(&self.heir).is_some()
    }
}

impl Drop for Offer {
    fn drop(&mut self) {
        self.revoke();
    }
}

impl<H: Host> Steps<'_, H> {
    /// Keeps the offered claims for as long as a rerun may take, and returns whether one has inherited them.
    pub(super) async fn await_rerun(&mut self, offer: Offer) -> bool {
        let until = self.host.now() + offer.within;
        // The claims are already a few round trips old. Even on a slow link, they have no extension if their call's deadline was near.
        let interval = TimeUnit::MIN.times(CLAIM_UNITS / 2);
        let mut renew_at = self.host.now() + interval / 2;
        while renew_at < until && offer.is_open() {
            self.host
                .sleep(renew_at.saturating_sub(self.host.now()))
                .await;
            renew_at = self.host.now() + interval;
            let Claims { priority, rows } = &offer.claims;
            if offer.is_open() && self.each(rows, IntentStep::Claim(*priority)).await.is_err() {
                return !offer.revoke();
            }
        }
        self.host.sleep(until.saturating_sub(self.host.now())).await;
        !offer.revoke()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;
    use crate::transaction::{Condition, FunctionRun, Item, ItemChange};

    /// The third run of a function that updates one row.
    fn run(id: u64, ms: u64) -> Call {
        let item = Item {
            row: Row::new(KeyspaceId(1), 1, b"stock", b"", None).unwrap(),
            condition: Some(Condition::Etag("etag".into())),
            change: Some(ItemChange::Add(1)),
            ttl: None,
            keeps_ttl: false,
            read: false,
        };
        Call {
            function: Some(FunctionRun {
                id,
                earlier_runs: RUNS_UNRESERVED,
                time: Duration::from_millis(ms),
            }),
            ..Call::new(vec![item.target()], Duration::MAX)
        }
    }

    #[test]
    fn a_row_is_reserved_for_one_slow_and_one_fast_function() {
        let kept = KeptClaims::default();
        assert!(kept.reserve(&run(1, RESERVED_RUN_MS_MAX + 1)).is_none());
        let (fast, slow) = (kept.reserve(&run(2, 1)), kept.reserve(&run(3, 400)));
        assert!(fast.is_some() && slow.is_some());
        assert!(kept.reserve(&run(4, 1)).is_none() && kept.reserve(&run(5, 400)).is_none());
        drop(slow);
        assert!(kept.reserve(&run(4, 1)).is_none() && kept.reserve(&run(5, 400)).is_some());
    }

    #[test]
    fn a_reservation_is_limited_in_runs_and_in_time() {
        let (kept, first, later) = (KeptClaims::default(), run(1, 400), run(1, 60_000));
        let row = &first.targets[0].row;
        let claims = Claims {
            priority: Priority {
                since: crate::clock::Hlc(1),
                number: 1,
            },
            rows: vec![row.clone()],
        };
        let round_trip = Duration::from_millis(100);
        let offer = |reservation| kept.offer(&later, row, &claims, Some(reservation), round_trip);
        let mut reservation = kept.reserve(&first).unwrap().0;
        for _ in 0..RUNS_RESERVED {
            let offer = offer(reservation).unwrap();
            assert_eq!(offer.within, Duration::from_millis(3250));
            assert_eq!(kept.inherit(&first.targets), None);
            let inherited;
            (reservation, inherited) = kept.reserve(&later).unwrap();
            assert_eq!(inherited.as_ref(), Some(&claims));
        }
        assert!(offer(reservation).is_none());
        assert!(kept.reserve(&run(2, 400)).is_some());
    }
}
