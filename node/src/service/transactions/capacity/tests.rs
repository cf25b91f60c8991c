//! Runs the scheduler in virtual time against a model of a node.

use std::collections::VecDeque;

use tokio::sync::oneshot::error::TryRecvError;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// The steps of a transaction in the model. Each uses the CPU, and then waits for a round trip.
const STEPS: usize = 4;

struct Transaction {
    grant: Grant,
    started: Instant,
    steps: usize,
}

/// The commits per second and the longest transaction in the second half of a run.
struct Measured {
    rate: usize,
    longest: Duration,
}

/// Runs clients that each send one transaction after another to a node whose CPU finishes `speed` units per second.
fn run(clients: usize, units: usize, speed: usize, round_trip: Duration) -> Measured {
    let (mut scheduler, caller, begin) = (Scheduler::default(), Caller::fresh(), Instant::now());
    let (mut idle, mut receivers, mut grants) = (clients, Vec::new(), Vec::new());
    // The transactions that wait for the CPU since some time, and those that wait for a peer until some time.
    let mut cpu: VecDeque<(Instant, Transaction)> = VecDeque::new();
    let mut network: VecDeque<(Instant, Transaction)> = VecDeque::new();
    let (mut budget, mut commits, mut longest) = (0, 0, Duration::ZERO);
    let step_cost = units * 1000 / STEPS;
    for ms in 0..20_000_u64 {
        let (now, mut started) = (begin + Duration::from_millis(ms), Started::new());
        for _ in 0..std::mem::take(&mut idle) {
            match scheduler.enter(caller, units, now + MINUTE * 60) {
                Ok(grant) => grants.push(grant),
                Err(receiver) => receivers.push(receiver),
            }
        }
        for grant in grants.drain(..) {
            let transaction = Transaction {
                grant,
                started: now,
                steps: 0,
            };
            cpu.push_back((now, transaction));
        }
        budget = if cpu.is_empty() { 0 } else { budget + speed };
        while budget >= step_cost
            && let Some((since, transaction)) = cpu.pop_front()
        {
            budget -= step_cost;
            if now - since > TRANSACTION_BACKLOG_MAX {
                scheduler.note_backlog(now, now - since);
            }
            network.push_back((now + round_trip, transaction));
        }
        while network.front().is_some_and(|it| it.0 <= now)
            && let Some((_, mut transaction)) = network.pop_front()
        {
            transaction.steps += 1;
            if transaction.steps < STEPS {
                cpu.push_back((now, transaction));
                continue;
            }
            started.extend(scheduler.release(now, transaction.grant));
            idle += 1;
            if ms >= 10_000 {
                commits += 1;
                longest = longest.max(now - transaction.started);
            }
        }
        if ms.is_multiple_of(10) {
            started.extend(scheduler.tick(now));
        }
        grants.extend(started.into_iter().map(|it| it.0));
    }
    Measured {
        rate: commits / 10,
        longest,
    }
}

#[test]
fn overload_neither_lowers_the_throughput_nor_makes_transactions_slow() {
    for (clients, units, speed, round_trip_ms) in [
        (240, 101, 10_000, 0),
        (240, 101, 1000, 0),
        (4000, 3, 1000, 0),
        (4000, 3, 6000, 200),
        (4000, 3, 1000, 200),
        (240, 101, 10_000, 200),
    ] {
        let measured = run(clients, units, speed, Duration::from_millis(round_trip_ms));
        let (rate, longest) = (measured.rate, measured.longest);
        let case =
            format!("{units} units, speed {speed}, {round_trip_ms} ms: {rate}/s, {longest:?}");
        assert!(rate * units >= speed * 4 / 5, "{case}");
        assert!(longest < Duration::from_secs(2), "{case}");
    }
}

/// A scheduler without credit, and the grant that has used the credit up.
fn busy(now: Instant, caller: Caller) -> (Scheduler, Grant) {
    let mut scheduler = Scheduler::default();
    let grant = scheduler.enter(caller, TRANSACTION_UNITS_BURST, now + MINUTE);
    (scheduler, grant.unwrap())
}

#[test]
fn a_light_caller_does_not_wait_and_other_callers_take_turns() {
    let (now, greedy, modest) = (Instant::now(), Caller::fresh(), Caller::fresh());
    let (mut scheduler, first) = busy(now, greedy);
    let mut enter = |caller, units| scheduler.enter(caller, units, now + MINUTE);
    let waiting: Vec<_> = (0..240).map(|_| enter(greedy, 101)).collect();
    let own = enter(greedy, 3);
    assert!(waiting.iter().all(Result::is_err) && own.is_err());
    assert!(enter(Caller::fresh(), 3).is_ok());
    let _large = enter(modest, 101);
    let started = scheduler.release(now, first);
    let callers: Vec<Caller> = started.iter().map(|it| it.0.caller).collect();
    assert_eq!(callers, [greedy, modest, greedy]);
}

#[test]
fn transactions_that_only_wait_for_a_row_do_not_keep_others_out() {
    let (mut scheduler, now, caller) = (Scheduler::default(), Instant::now(), Caller::fresh());
    let _entered: Vec<_> = (0..300)
        .map(|_| scheduler.enter(caller, 3, now + MINUTE))
        .collect();
    for tick in 1..=11 {
        scheduler.tick(now + TICK * tick);
    }
    assert_eq!(scheduler.running, 900);
}

#[test]
fn the_excess_is_rejected_long_before_its_deadline() {
    let (now, caller) = (Instant::now(), Caller::fresh());
    let (mut scheduler, _) = busy(now, caller);
    let start_by = now + Duration::from_secs(4);
    let mut waiting: Vec<_> = (0..240)
        .filter_map(|_| scheduler.enter(caller, 101, start_by).err())
        .collect();
    scheduler.note_backlog(now + CONGESTION_LASTS, MINUTE);
    let _started: Vec<Started> = (1..=SWEEP_TICKS)
        .map(|tick| scheduler.tick(now + TICK * tick))
        .collect();
    let mut is_rejected = |at: usize| waiting[at].try_recv().err() == Some(TryRecvError::Closed);
    assert!(!is_rejected(10));
    assert!(is_rejected(100));
}

#[test]
fn slow_decisions_are_congestion_unless_the_quorum_has_moved_away() {
    let (mut scheduler, begin) = (Scheduler::default(), Instant::now());
    let mut is_congested = |second, took_ms| {
        let now = begin + Duration::from_secs(second);
        scheduler.note_decision(now, KeyspaceId(0), Duration::from_millis(took_ms));
        scheduler.is_congested(now)
    };
    assert!(!is_congested(0, 200));
    assert!(is_congested(1, 600));
    assert!(!is_congested(1, 300));
    assert!(is_congested(5, 600));
    assert!(!is_congested(6, 600));
}

#[tokio::test]
async fn any_transaction_runs_alone_and_a_failed_wait_leaves_nothing_behind() {
    let (capacity, caller, now) = (Capacity::default(), Caller::fresh(), Instant::now());
    capacity.note_backlog(MINUTE);
    let largest = capacity.acquire(caller, TRANSACTION_UNITS_RUNNING_MAX + 1, now);
    let largest = largest.await.unwrap();
    let late = capacity.acquire(caller, 3, now).await;
    assert_eq!(late.err().map(|it| it.reason), Some("OVERLOADED"));
    assert!(!capacity.is_idle());
    let next = capacity.acquire(caller, 3, now + MINUTE);
    let (next, ()) = futures_util::future::join(next, async { drop(largest) }).await;
    drop(next.unwrap());
    assert!(capacity.is_idle() && lock(&capacity.0).callers.is_empty());
}
