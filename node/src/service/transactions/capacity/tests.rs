//! Runs the scheduler in virtual time against a model of a node.

use std::collections::VecDeque;

use tokio::sync::oneshot::error::TryRecvError;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// The steps of a transaction in the model. Each uses the CPU, and then waits for a round trip.
const STEPS: usize = 4;

/// The position of the decision among them.
const DECISION: usize = 2;

/// The node whose CPU limits the transactions. A coordinator can measure only its own backlog.
#[derive(Clone, Copy, PartialEq)]
enum Bottleneck {
    Coordinator,
    Peer,
}

struct Transaction {
    grant: Grant,
    started: Instant,
    step_sent: Instant,
    steps: usize,
}

/// The committed units per second, and the duration of transactions, in the second half of a run.
struct Measured {
    rate: usize,
    mean: Duration,
    longest: Duration,
}

/// Runs clients that each send one transaction after another to a node whose CPU finishes `speed` units per second.
fn run(
    clients: usize,
    units: usize,
    speed: usize,
    round_trip: Duration,
    bottleneck: Bottleneck,
) -> Measured {
    let (mut scheduler, caller, begin) = (Scheduler::default(), Caller::fresh(), Instant::now());
    let (mut idle, mut receivers, mut grants) = (clients, Vec::new(), Vec::new());
    // The transactions that wait for the CPU since some time, and those that wait for a peer until some time.
    let mut cpu: VecDeque<(Instant, Transaction)> = VecDeque::new();
    let mut network: VecDeque<(Instant, Transaction)> = VecDeque::new();
    let (mut budget, mut durations) = (0, Vec::new());
    let step_cost = units * 1000 / STEPS;
    for ms in 0..40_000_u64 {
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
                step_sent: now,
                steps: 0,
            };
            cpu.push_back((now, transaction));
        }
        budget = if cpu.is_empty() { 0 } else { budget + speed };
        while budget >= step_cost
            && let Some((since, transaction)) = cpu.pop_front()
        {
            budget -= step_cost;
            if now - since > TRANSACTION_BACKLOG_MAX && bottleneck == Bottleneck::Coordinator {
                scheduler.note_backlog(now, now - since);
            }
            network.push_back((now + round_trip, transaction));
        }
        while network.front().is_some_and(|it| it.0 <= now)
            && let Some((_, mut transaction)) = network.pop_front()
        {
            if transaction.steps == DECISION {
                scheduler.note_decision(now, KeyspaceId(0), now - transaction.step_sent);
            }
            transaction.steps += 1;
            transaction.step_sent = now;
            if transaction.steps < STEPS {
                cpu.push_back((now, transaction));
                continue;
            }
            started.extend(scheduler.release(now, transaction.grant));
            idle += 1;
            if ms >= 20_000 {
                durations.push(now - transaction.started);
            }
        }
        if ms.is_multiple_of(10) {
            started.extend(scheduler.tick(now));
        }
        grants.extend(started.into_iter().map(|it| it.0));
    }
    Measured {
        rate: durations.len() * units / 20,
        mean: durations.iter().sum::<Duration>() / durations.len() as u32,
        longest: durations.into_iter().max().unwrap(),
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
        let round_trip = Duration::from_millis(round_trip_ms);
        let measured = run(clients, units, speed, round_trip, Bottleneck::Coordinator);
        let (rate, longest) = (measured.rate, measured.longest);
        let case = format!(
            "{units} units, speed {speed}, {round_trip_ms} ms: {rate} units/s, {longest:?}"
        );
        assert!(rate >= speed * 4 / 5, "{case}");
        assert!(longest < Duration::from_secs(2), "{case}");
    }
}

#[test]
fn large_transactions_do_not_queue_at_a_slow_peer() {
    for (clients, units, speed, round_trip_ms) in [
        (8, 150, 300, 100),
        (12, 101, 300, 0),
        (24, 101, 1000, 200),
        (240, 101, 10_000, 200),
        (16, 2000, 10_000, 200),
    ] {
        let round_trip = Duration::from_millis(round_trip_ms);
        let Measured { rate, mean, .. } = run(clients, units, speed, round_trip, Bottleneck::Peer);
        let case =
            format!("{units} units, speed {speed}, {round_trip_ms} ms: {rate} units/s, {mean:?}");
        assert!(rate >= speed * 4 / 5, "{case}");
        assert!(mean < Duration::from_secs(2), "{case}");
    }
}

#[test]
fn a_distant_quorum_does_not_limit_large_transactions() {
    let round_trip = Duration::from_millis(600);
    for (clients, units) in [(240, 20), (24, 101), (8, 300)] {
        let measured = run(clients, units, 10_000, round_trip, Bottleneck::Peer);
        let possible = clients * units * 1000 / (600 * STEPS);
        assert!(
            measured.rate >= possible * 4 / 5,
            "{units} units: {} units/s",
            measured.rate
        );
    }
}

#[test]
fn the_limit_on_large_transactions_spares_small_ones_and_ends_without_decisions() {
    let (mut scheduler, begin, caller) = (Scheduler::default(), Instant::now(), Caller::fresh());
    for _ in 0..2 {
        scheduler.enter(caller, 150, begin + MINUTE).unwrap();
    }
    scheduler.note_decision(begin, KeyspaceId(0), Duration::from_secs(1));
    scheduler.tick(begin + Duration::from_secs(1));
    assert!(scheduler.enter(caller, 3, begin + MINUTE).is_ok());
    let _large = scheduler.enter(caller, 150, begin + MINUTE).unwrap_err();
    assert_eq!(scheduler.tick(begin + Duration::from_secs(9)).len(), 0);
    assert_eq!(scheduler.tick(begin + Duration::from_secs(10)).len(), 1);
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
