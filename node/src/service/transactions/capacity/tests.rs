//! Runs the scheduler in virtual time against a model of a node.

use std::collections::VecDeque;
use std::ops::Range;

use tokio::sync::oneshot::error::TryRecvError;

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// The pause of a client after a rejection.
const RETRY_AFTER: Duration = Duration::from_millis(100);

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

/// A node whose CPU finishes `speed` units per second.
#[derive(Clone, Copy)]
struct Node {
    speed: usize,
    round_trip: Duration,
    bottleneck: Bottleneck,
}

/// A client sends one transaction after another, and retries each until it starts.
#[derive(Clone, Copy)]
struct Client {
    caller: Caller,
    units: usize,
    /// The longest wait of one attempt.
    patience: Duration,
}

struct Transaction {
    client: usize,
    grant: Grant,
    started: Instant,
    step_sent: Instant,
    steps: usize,
}

struct Commit {
    client: usize,
    /// The time since the beginning of the run.
    at: Duration,
    /// The duration of the transaction, without its wait for capacity.
    took: Duration,
}

/// Runs the clients for some seconds, and returns their commits in order.
fn simulate(node: Node, clients: &[Client], seconds: u64) -> Vec<Commit> {
    let (mut scheduler, begin) = (Scheduler::default(), Instant::now());
    let mut idle: Vec<usize> = (0..clients.len()).collect();
    let mut waiting: VecDeque<(usize, Instant, oneshot::Receiver<Running>)> = VecDeque::new();
    // The transactions that wait for the CPU since some time, and those that wait for a peer until some time.
    let mut cpu: VecDeque<(Instant, Transaction)> = VecDeque::new();
    let mut network: VecDeque<(Instant, Transaction)> = VecDeque::new();
    let mut retries: VecDeque<(Instant, usize)> = VecDeque::new();
    let (mut budget, mut grants, mut commits) = (0, Vec::new(), Vec::new());
    let step_cost = |it: &Transaction| it.grant.units * 1000 / STEPS;
    for ms in 0..seconds * 1000 {
        let (now, mut started) = (begin + Duration::from_millis(ms), Started::new());
        let due = retries.partition_point(|it| it.0 <= now);
        idle.extend(retries.drain(..due).map(|it| it.1));
        for client in idle.drain(..) {
            let start_by = now + clients[client].patience;
            match scheduler.enter(clients[client].caller, clients[client].units, start_by) {
                Ok(grant) => grants.push((client, grant)),
                Err(receiver) => waiting.push_back((client, start_by, receiver)),
            }
        }
        for (client, grant) in grants.drain(..) {
            let transaction = Transaction {
                client,
                grant,
                started: now,
                step_sent: now,
                steps: 0,
            };
            cpu.push_back((now, transaction));
        }
        budget = if cpu.is_empty() {
            0
        } else {
            budget + node.speed
        };
        while cpu.front().is_some_and(|it| budget >= step_cost(&it.1))
            && let Some((since, transaction)) = cpu.pop_front()
        {
            budget -= step_cost(&transaction);
            if now - since > TRANSACTION_BACKLOG_MAX && node.bottleneck == Bottleneck::Coordinator {
                scheduler.note_backlog(now, now - since);
            }
            network.push_back((now + node.round_trip, transaction));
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
            idle.push(transaction.client);
            commits.push(Commit {
                client: transaction.client,
                at: now - begin,
                took: now - transaction.started,
            });
        }
        if ms.is_multiple_of(10) {
            started.extend(scheduler.tick(now));
            if scheduler.ticks == 0 {
                waiting.retain_mut(|(client, _, receiver)| {
                    let is_rejected = is_closed(receiver);
                    retries.extend(is_rejected.then_some((now + RETRY_AFTER, *client)));
                    !is_rejected
                });
            }
        }
        for (grant, start) in started {
            // The rejected attempts are gone, so the only closed channel belongs to this grant.
            drop(start);
            let at = waiting.iter_mut().position(|it| is_closed(&mut it.2));
            grants.push((waiting.remove(at.unwrap()).unwrap().0, grant));
        }
        while waiting.front().is_some_and(|it| it.1 <= now)
            && let Some((client, ..)) = waiting.pop_front()
        {
            retries.push_back((now + RETRY_AFTER, client));
        }
    }
    commits
}

fn is_closed(receiver: &mut oneshot::Receiver<Running>) -> bool {
    receiver.try_recv().err() == Some(TryRecvError::Closed)
}

/// The committed units per second, and the duration of transactions.
struct Measured {
    rate: usize,
    mean: Duration,
    longest: Duration,
}

/// Runs equal clients of one caller, and measures the commits in an interval of seconds.
fn run(node: Node, clients: usize, units: usize, seconds: Range<u64>) -> Measured {
    let client = Client {
        caller: Caller::fresh(),
        units,
        patience: MINUTE * 60,
    };
    let mut commits = simulate(node, &vec![client; clients], seconds.end);
    commits.retain(|it| seconds.contains(&it.at.as_secs()));
    let durations = commits.iter().map(|it| it.took);
    Measured {
        rate: commits.len() * units / (seconds.end - seconds.start) as usize,
        mean: durations.clone().sum::<Duration>() / commits.len() as u32,
        longest: durations.max().unwrap(),
    }
}

fn node(speed: usize, round_trip_ms: u64, bottleneck: Bottleneck) -> Node {
    Node {
        speed,
        round_trip: Duration::from_millis(round_trip_ms),
        bottleneck,
    }
}

/// Clients with a deadline of five seconds. Each is a separate caller, unless `caller` is given.
fn clients(count: usize, units: usize, caller: Option<Caller>) -> Vec<Client> {
    let client = |_| Client {
        caller: caller.unwrap_or_else(Caller::fresh),
        units,
        patience: Duration::from_secs(4),
    };
    (0..count).map(client).collect()
}

/// The longest time in a run of one minute in which none of the selected clients commits.
fn longest_gap(commits: &[Commit], selected: Range<usize>) -> Duration {
    let own = commits.iter().filter(|it| selected.contains(&it.client));
    let mut times = vec![Duration::ZERO];
    times.extend(own.map(|it| it.at).chain([MINUTE]));
    times.windows(2).map(|it| it[1] - it[0]).max().unwrap()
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
        let node = node(speed, round_trip_ms, Bottleneck::Coordinator);
        let measured = run(node, clients, units, 10..20);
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
        let node = node(speed, round_trip_ms, Bottleneck::Peer);
        let Measured { rate, mean, .. } = run(node, clients, units, 20..40);
        let case =
            format!("{units} units, speed {speed}, {round_trip_ms} ms: {rate} units/s, {mean:?}");
        assert!(rate >= speed * 4 / 5, "{case}");
        assert!(mean < Duration::from_secs(2), "{case}");
    }
}

/// The limit first shrinks to its minimum, where the true duration of a decision shows. The test measures the time after that.
#[test]
fn a_distant_quorum_does_not_limit_large_transactions() {
    let node = node(10_000, 600, Bottleneck::Peer);
    for (clients, units) in [(240, 20), (24, 101), (8, 300)] {
        let measured = run(node, clients, units, 20..40);
        let possible = clients * units * 1000 / (600 * STEPS);
        assert!(
            measured.rate >= possible * 4 / 5,
            "{units} units: {} units/s",
            measured.rate
        );
    }
}

#[test]
fn smaller_transactions_do_not_starve_a_large_transaction() {
    let (own, other) = (Some(Caller::fresh()), Some(Caller::fresh()));
    let importers = clients(20, 105, None);
    for (case, units, others) in [
        ("20 callers", 1810, importers.clone()),
        ("20 callers, nearly 6 MB", 3000, importers.clone()),
        ("more callers than can start", 1810, clients(100, 105, None)),
        ("light callers", 101, clients(500, 3, None)),
        ("another caller", 1810, clients(240, 105, other)),
        ("the same caller", 1810, clients(20, 105, own)),
        (
            "both",
            1810,
            [clients(3, 105, own), importers.clone()].concat(),
        ),
        ("a twin", 1810, [clients(1, 1810, own), importers].concat()),
    ] {
        let all = [clients(1, units, own), others].concat();
        let commits = simulate(node(3000, 20, Bottleneck::Coordinator), &all, 60);
        for selected in [0..1, 1..all.len()] {
            let gap = longest_gap(&commits, selected);
            assert!(gap < Duration::from_secs(10), "{case}: {gap:?}");
        }
    }
}

#[test]
fn a_caller_keeps_its_turn_when_its_earlier_transactions_are_rejected() {
    let all = [
        clients(20, 105, Some(Caller::fresh())),
        clients(20, 105, None),
    ]
    .concat();
    let commits = simulate(node(3000, 20, Bottleneck::Coordinator), &all, 60);
    let gap = longest_gap(&commits, 0..20);
    assert!(gap < Duration::from_secs(2), "{gap:?}");
}

#[test]
fn small_transactions_do_not_wait_behind_a_bulk_job() {
    // These clients have too many units for the reserve of light callers.
    let small = clients(30, 3, Some(Caller::fresh()));
    let all = [small, clients(240, 105, Some(Caller::fresh()))].concat();
    let commits = simulate(node(3000, 20, Bottleneck::Coordinator), &all, 60);
    for client in 0..30 {
        let gap = longest_gap(&commits, client..client + 1);
        assert!(gap < Duration::from_millis(500), "{gap:?}");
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
    let mut is_rejected = |at: usize| is_closed(&mut waiting[at]);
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
