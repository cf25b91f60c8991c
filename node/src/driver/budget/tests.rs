//! Tests of the memory budget.

use std::future::poll_fn;
use std::pin::pin;

use futures_util::FutureExt as _;
use hansa_consistency::key::{KeyspaceId, Row};

use super::BudgetPart::{Replies, Requests};
use super::*;
use crate::limits::{
    BUDGET_PART_BYTES, BUDGET_REMOTE_BYTES, MEMORY_WAIT_MAX, REQUEST_BASE_BYTES,
    TRANSACTION_GROUP_READ_BYTES_MAX, TRANSACTION_UNIT_BYTES, TRANSFER_PERIOD,
    TRANSFER_PROGRESS_BYTES_MIN,
};

const MIB: usize = 1 << 20;
const LONG: Duration = Duration::from_secs(3600);

/// Takes charges of one size until the budget denies one.
fn fill(budget: &Arc<Budget>, holder: Holder, bytes: usize) -> Vec<Charge> {
    std::iter::from_fn(|| budget.try_charge(Requests, holder, bytes)).collect()
}

#[test]
fn budget_leaves_a_share_for_other_callers_and_a_reserve_for_small_requests() {
    let (budget, greedy) = (Budget::new(Gauge::default()), Holder::fresh());
    let large = fill(&budget, greedy, MIB);
    assert_eq!(large.len() * MIB, BUDGET_PART_BYTES / 2);
    assert!(budget.try_charge(Requests, Holder::fresh(), MIB).is_some());
    assert!(budget.try_charge(Replies, greedy, MIB).is_some());
    let small = fill(&budget, greedy, SMALL_CHARGE_BYTES_MAX);
    assert_eq!(small.len() * SMALL_CHARGE_BYTES_MAX, BUDGET_RESERVE_BYTES);
    assert!(budget.try_charge(Requests, Holder::fresh(), 1).is_some());
    drop((large, small));
    assert_eq!(budget.charged.get(), 0);
}

#[test]
fn connection_leaves_a_share_for_its_user_and_a_user_leaves_a_share_for_others() {
    let (budget, user) = (Budget::new(Gauge::default()), Caller::fresh());
    let connect = || Holder::new(user, Caller::fresh());
    let held: Vec<_> = (0..100).map(|_| fill(&budget, connect(), MIB)).collect();
    assert_eq!([held[0].len(), held[1].len()], [16, 6]);
    assert!(held[99].is_empty());
    let other = budget.try_charge(Requests, Holder::fresh(), 6 * MIB);
    assert!(other.is_some());
}

#[test]
fn waiter_of_a_frozen_connection_does_not_block_the_other_connections_of_its_user() {
    let (budget, user) = (Budget::new(Gauge::default()), Caller::fresh());
    let [frozen, other] = [(); 2].map(|()| Holder::new(user, Caller::fresh()));
    let _held = fill(&budget, frozen, MIB);
    let (sender, _granted) = oneshot::channel();
    lock(&budget.requests.queue).waiters.push(Waiter {
        holder: frozen,
        bytes: MIB,
        sender,
    });
    assert_eq!(fill(&budget, other, MIB).len(), 6);
}

#[tokio::test]
async fn small_charge_overtakes_a_large_one_even_if_the_reserve_is_full() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let _others = fill(&budget, Holder::fresh(), SMALL_CHARGE_BYTES_MAX);
    let mut large = pin!(budget.wait(Requests, holder, CHARGE_BYTES_MAX, LONG));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(budget.try_charge(Requests, holder, MIB).is_none());
    assert!(budget.try_charge(Requests, holder, 1).is_some());
}

fn request(budget: &Arc<Budget>, holder: Holder, bytes: usize) -> Arc<RequestMemory> {
    RequestMemory::new(budget.try_charge(Requests, holder, bytes).unwrap())
}

/// Starts requests that wait for other regions until one does not fit.
fn fill_remote(budget: &Arc<Budget>, holder: Holder, bytes: usize) -> Vec<Arc<RequestMemory>> {
    std::iter::repeat_with(|| request(budget, holder, bytes))
        .take_while(|it| it.try_set_aside(Awaited::Regions))
        .collect()
}

#[test]
fn requests_that_wait_for_other_nodes_leave_memory_on_their_own_connection() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let mut stuck = vec![fill_remote(&budget, holder, MIB)];
    assert_eq!(stuck[0].len() * MIB, BUDGET_PART_BYTES / 2);
    assert!(request(&budget, holder, MIB).try_set_aside(Awaited::Replication));
    stuck.extend((0..20).map(|_| fill_remote(&budget, Holder::fresh(), REQUEST_BASE_BYTES)));
    let large = fill(&budget, holder, MIB);
    assert_eq!(
        large.len() * MIB,
        (BUDGET_PART_BYTES - BUDGET_REMOTE_BYTES) / 2
    );
    let reserved = budget.requests.reserved.load(Ordering::SeqCst);
    assert_eq!(reserved, BUDGET_RESERVE_BYTES / 2);
    drop((stuck, large));
    assert_eq!(budget.charged.get(), 0);
}

#[tokio::test(start_paused = true)]
async fn remote_request_waits_only_while_the_earlier_ones_finish() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let mut running = fill_remote(&budget, holder, MIB);
    let [first, second, third] = [(); 3].map(|()| request(&budget, holder, MIB));
    let mut waiting = pin!(first.set_aside(Awaited::Regions, LONG));
    assert!(waiting.as_mut().now_or_never().is_none());
    assert!(budget.try_charge(Requests, holder, MIB).is_some());
    running.pop();
    assert!(waiting.await);
    let began = Instant::now();
    assert!(!second.set_aside(Awaited::Regions, LONG).await);
    assert!(!third.set_aside(Awaited::Regions, LONG).await);
    assert!((MEMORY_WAIT..2 * MEMORY_WAIT).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn slow_connection_is_evicted_only_once_it_stops_and_another_connection_waits() {
    let (budget, slow) = (Budget::new(Gauge::default()), Caller::fresh());
    let transfers = Arc::new(Transfers::default());
    let mut watch = StallWatch::new(slow, &transfers);
    let _transfer = transfers.begin(&budget);
    let _held = budget.force(Replies, Holder::alone(slow), CHARGE_BYTES_MAX);
    let mut own = pin!(budget.wait(Replies, Holder::alone(slow), MIB, LONG));
    assert!(own.as_mut().now_or_never().is_none());
    let evicted = timeout(3 * TRANSFER_PERIOD, poll_fn(|it| watch.poll_evicted(it))).await;
    assert!(evicted.is_err());

    let mut other = pin!(budget.wait(Replies, Holder::fresh(), CHARGE_BYTES_MAX, LONG));
    assert!(other.as_mut().now_or_never().is_none());
    for _ in 0..10 {
        watch.count(TRANSFER_PROGRESS_BYTES_MIN);
        let evicted = timeout(TRANSFER_PERIOD / 2, poll_fn(|it| watch.poll_evicted(it))).await;
        assert!(evicted.is_err());
    }
    let evicted = timeout(3 * TRANSFER_PERIOD, poll_fn(|it| watch.poll_evicted(it))).await;
    assert!(evicted.is_ok());
}

#[tokio::test(start_paused = true)]
async fn frozen_connection_is_evicted_before_a_waiter_gives_up() {
    let (budget, frozen) = (Budget::new(Gauge::default()), Caller::fresh());
    let transfers = Arc::new(Transfers::default());
    let mut watch = StallWatch::new(frozen, &transfers);
    let _transfer = transfers.begin(&budget);
    let _held = budget.force(Replies, Holder::alone(frozen), CHARGE_BYTES_MAX);
    let mut other = pin!(budget.wait(Replies, Holder::fresh(), CHARGE_BYTES_MAX, LONG));
    assert!(other.as_mut().now_or_never().is_none());
    let evicted = timeout(MEMORY_WAIT_MAX, poll_fn(|it| watch.poll_evicted(it))).await;
    assert!(evicted.is_ok());
}

#[test]
fn charge_grows_up_to_its_limit_and_shrinks() {
    let budget = Budget::new(Gauge::default());
    let mut charge = budget.try_charge(Replies, Holder::fresh(), 1).unwrap();
    assert!(charge.try_grow_to(MIB) && charge.try_grow_to(CHARGE_BYTES_MAX));
    assert!(!charge.try_grow_to(CHARGE_BYTES_MAX + 1));
    let mut other = budget.try_charge(Replies, Holder::fresh(), MIB).unwrap();
    assert!(!other.try_grow_to(CHARGE_BYTES_MAX));
    charge.shrink_to(MIB);
    assert_eq!(budget.charged.get(), 2 * MIB as i64);
    assert!(other.try_grow_to(CHARGE_BYTES_MAX));
}

#[tokio::test(start_paused = true)]
async fn waiter_gets_released_memory_or_times_out() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let sizes = [MIB, SMALL_CHARGE_BYTES_MAX];
    let mut held = sizes.map(|bytes| fill(&budget, holder, bytes));
    let mut granted = Vec::new();
    for (bytes, held) in sizes.into_iter().zip(&mut held) {
        assert!(budget.wait(Requests, holder, bytes, LONG).await.is_none());
        let mut waiting = pin!(budget.wait(Requests, holder, bytes, LONG));
        assert!(waiting.as_mut().now_or_never().is_none());
        held.pop();
        granted.push(waiting.await.unwrap());
    }
    drop((held, granted));
    assert_eq!(budget.charged.get(), 0);
}

#[tokio::test]
async fn request_cannot_wait_once_the_unread_bytes_of_waiters_reach_their_limit() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let _held = fill(&budget, holder, MIB);
    let mut first = pin!(budget.admit(holder, MIB, BUDGET_UNREAD_BYTES, LONG));
    assert!(first.as_mut().now_or_never().is_none());
    assert!(matches!(
        budget.admit(holder, MIB, 1, LONG).now_or_never(),
        Some(None)
    ));
}

#[tokio::test]
async fn unsent_replies_beyond_the_budget_stop_only_the_requests_of_their_caller() {
    let (budget, stalled) = (Budget::new(Gauge::default()), Holder::fresh());
    let unsent = budget.force(Replies, stalled, BUDGET_PART_BYTES + 1);
    assert!(budget.admit(stalled, 1, 0, Duration::ZERO).await.is_none());
    assert!(
        budget
            .admit(Holder::fresh(), 1, 0, Duration::ZERO)
            .await
            .is_some()
    );
    drop(unsent);
    assert!(budget.admit(stalled, 1, 0, Duration::ZERO).await.is_some());
}

#[test]
fn small_request_holds_no_charge_while_it_waits_for_changes() {
    let budget = Budget::new(Gauge::default());
    for (bytes, kept) in [(5000, 0), (MIB, MIB)] {
        let memory = RequestMemory::new(budget.force(Requests, Holder::fresh(), bytes));
        memory.release_while_idle();
        assert_eq!(budget.charged.get(), kept as i64);
    }
}

#[test]
fn transfer_is_stalled_only_after_a_whole_period() {
    let budget = Budget::new(Gauge::default());
    let transfers = Arc::new(Transfers::default());
    let stalled = transfers.begin(&budget);
    assert!(!transfers.end_period());
    let _later = transfers.begin(&budget);
    assert!(transfers.end_period() && transfers.end_period());
    drop(stalled);
    assert!(!transfers.end_period());
}

#[tokio::test]
async fn smaller_charges_do_not_starve_a_large_one() {
    let busy = Holder::fresh();
    for waiting in [busy, Holder::fresh()] {
        let budget = Budget::new(Gauge::default());
        let mut held = fill(&budget, busy, MIB);
        let mut large = pin!(budget.wait(Requests, waiting, CHARGE_BYTES_MAX, LONG));
        assert!(large.as_mut().now_or_never().is_none());
        held.pop();
        assert!(budget.try_charge(Requests, busy, MIB).is_none());
        assert!(budget.try_charge(Requests, busy, 1).is_some());
        assert!(budget.try_charge(Requests, Holder::fresh(), MIB).is_some());
        drop(held);
        assert!(large.await.is_some());
    }
}

#[tokio::test]
async fn cancelled_waiter_unblocks_the_waiters_behind_it() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let _held = budget.force(Requests, holder, 8 * MIB);
    let mut large = Box::pin(budget.wait(Requests, holder, CHARGE_BYTES_MAX, LONG));
    let mut later = pin!(budget.wait(Requests, holder, MIB, LONG));
    assert!(large.as_mut().now_or_never().is_none());
    assert!(later.as_mut().now_or_never().is_none());
    drop(large);
    assert!(matches!(later.now_or_never(), Some(Some(_))));
}

#[tokio::test(start_paused = true)]
async fn new_request_waits_only_while_the_queue_advances() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let mut held = fill(&budget, holder, MIB);
    let mut waiting = [(); 3].map(|()| Box::pin(budget.admit(holder, MIB, MIB, LONG)));
    assert!(waiting.iter_mut().all(|it| it.now_or_never().is_none()));
    let [first, mut second, mut third] = waiting;
    held.pop();
    let _first = first.await.unwrap();
    tokio::time::advance(2 * ADMISSION_STALL_MAX).await;
    assert!(second.as_mut().now_or_never().is_none());
    assert!(third.as_mut().now_or_never().is_none());
    held.pop();
    let _second = second.await.unwrap();
    let began = Instant::now();
    assert!(third.await.is_none());
    assert!(began.elapsed() < 3 * ADMISSION_STALL_MAX);
}

#[tokio::test]
async fn request_that_exceeds_its_estimate_waits_for_the_rest() {
    let (budget, holder) = (Budget::new(Gauge::default()), Holder::fresh());
    let mut held = fill(&budget, holder, MIB);
    let mut charge = held.pop().unwrap();
    let mut settled = Box::pin(charge.settle(4 * MIB, MIB, LONG));
    assert!(settled.as_mut().now_or_never().is_none());
    drop(held);
    assert!(settled.await);
    assert_eq!(
        (charge.bytes(), budget.charged.get()),
        (4 * MIB, 4 * MIB as i64)
    );
}

#[tokio::test]
async fn charges_that_cannot_grow_do_not_block_each_other_while_they_wait() {
    let budget = Budget::new(Gauge::default());
    let [mut first, mut second] = [(); 2].map(|()| budget.empty_charge(Replies, Holder::fresh()));
    assert!(first.try_grow_to(12 * MIB) && second.try_grow_to(12 * MIB));
    assert!(!first.try_grow_to(CHARGE_BYTES_MAX));
    let waits = [&mut first, &mut second].map(|it| it.release_and_wait(CHARGE_BYTES_MAX, LONG));
    assert_eq!(budget.charged.get(), 0);
    for wait in waits {
        assert_eq!(wait.await.unwrap().bytes(), CHARGE_BYTES_MAX);
    }
}

#[test]
fn manual_states_the_size_of_the_budget() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/operate/sizing.md");
    let bytes = 3 * (BUDGET_PART_BYTES + BUDGET_RESERVE_BYTES) + BUDGET_UNREAD_BYTES;
    let statement = format!("| A budget of {} MiB |", bytes / MIB);
    assert!(std::fs::read_to_string(path).unwrap().contains(&statement));
}

fn row(number: usize) -> Row {
    Row::new(KeyspaceId(0), 1, number.to_string().as_bytes(), b"", None).unwrap()
}

#[tokio::test]
async fn group_discards_values_that_do_not_fit_and_waits_for_their_size() {
    let (budget, caller) = (Budget::new(Gauge::default()), Caller::fresh());
    let [first, second] = [(); 2].map(|()| GroupMemory::new(&budget, caller));
    let count = TRANSACTION_GROUP_READ_BYTES_MAX / MIB;
    for _ in 0..2 {
        assert!((0..count).all(|it| first.add_value(&row(it), MIB)));
    }
    assert!(!first.add_value(&row(count), MIB));
    assert_eq!(first.bytes_of(&row(count)), MIB);
    assert!(!first.begin_round() && first.has_too_many_values());
    assert_eq!(budget.charged.get(), CHARGE_BYTES_MAX as i64);

    assert!(second.begin_round());
    assert!(second.add_value(&row(0), TRANSACTION_UNIT_BYTES));
    assert!(!second.add_value(&row(1), MIB));
    assert_eq!(second.shortfall(), Some(MIB));
    let mut waiting = pin!(second.reserve(MIB, LONG));
    assert!(waiting.as_mut().now_or_never().is_none());
    drop(first);
    assert!(second.lacks(&row(1)) && !second.has_too_many_values());
    waiting.await;
    assert_eq!(budget.charged.get(), 2 * MIB as i64);
    assert!(second.add_value(&row(1), MIB) && !second.lacks(&row(1)));
    assert_eq!(budget.charged.get(), 2 * MIB as i64);
}
