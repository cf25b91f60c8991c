//! Requests of several regions on the same rows, while a deadline allows only five to nine round trips.

use std::time::Duration;

use hansa_consistency::key::{NodeId, OpId, Row};
use hansa_consistency::request::{Command, Level, Request};
use hansa_consistency::transaction::{Call, Condition, Item, ItemChange};

use crate::support::cluster::Cluster;
use crate::support::{Play, Random, words};

/// The default deadline of the SDKs.
const DEADLINE: Duration = Duration::from_secs(5);

/// The pause of a client after an error.
const RETRY_AFTER: Duration = Duration::from_millis(800);

/// The time without progress at which the bad-day test fails.
const STALL: Duration = Duration::from_secs(15);

/// A put leaves its claim only with its second try, so it can need one more call.
const STALL_WITH_PUTS: Duration = STALL.saturating_add(DEADLINE);

const THREE_TRIPS: Duration = Duration::from_millis(3 * 720);

/// The rows that all clients write.
pub(super) fn rows() -> [Row; 2] {
    ["registers/x", "registers/y"].map(|key| words::row(key, None).unwrap())
}

pub(super) fn increment(row: Row, condition: Option<Condition>) -> Item {
    Item {
        row,
        condition,
        change: Some(ItemChange::Add(1)),
        ttl: None,
        keeps_ttl: false,
        read: false,
    }
}

/// A client that adds to two rows, and retries until that has succeeded.
struct Client {
    node: NodeId,
    deadline: Duration,
    /// Whether the client sends a strong put of the first row instead.
    puts: bool,
    call: Option<OpId>,
    next_call_at: Duration,
    /// The start of the first call since the last commit.
    waiting_since: Option<Duration>,
    longest_wait: Duration,
}

impl Client {
    fn new(node: u16) -> Client {
        Client {
            node: NodeId(node),
            deadline: DEADLINE,
            puts: false,
            call: None,
            next_call_at: Duration::ZERO,
            waiting_since: None,
            longest_wait: Duration::ZERO,
        }
    }

    /// Takes a reply or starts a call. `pause` follows a commit.
    fn step(&mut self, cluster: &mut Cluster, pause: Duration) {
        let now = cluster.now;
        if let Some((_, result)) = self.call.and_then(|it| cluster.outcomes.remove(&it)) {
            self.call = None;
            self.waiting_since.take_if(|_| result.is_ok());
            self.next_call_at = now + result.map_or(RETRY_AFTER, |_| pause);
        } else if self.call.is_none() && now >= self.next_call_at {
            self.call = Some(self.send(cluster));
            self.waiting_since.get_or_insert(now);
        }
        self.longest_wait = self
            .longest_wait
            .max(now - self.waiting_since.unwrap_or(now));
    }

    fn send(&self, cluster: &mut Cluster) -> OpId {
        let deadline = cluster.now + self.deadline;
        let rows = rows();
        if self.puts {
            let put = Command::Put(rows[0].clone(), "1".into());
            return cluster.ask(self.node, Request::new(put, Level::Strong, deadline));
        }
        let items = rows.map(|row| increment(row, None));
        let call = Call::new(items.iter().map(Item::target).collect(), deadline);
        cluster.transact(self.node, call, items.into())
    }
}

/// A cluster in which the round trips a-b, a-c and b-c take this much longer.
pub(super) fn with_slow_links(further_ms: [u64; 3]) -> Play {
    let mut play = Play::new();
    for ((one, other), ms) in [(0, 1), (0, 2), (1, 2)].into_iter().zip(further_ms) {
        for (from, to) in [(one, other), (other, one)] {
            let slow_links = &mut play.cluster.post.slow_links;
            slow_links.insert((NodeId(from), NodeId(to)), Duration::from_millis(ms / 2));
        }
    }
    play.run("queue on");
    play.run("tick 20s");
    play
}

/// A cluster in which all round trips take 700 to 720 ms.
fn with_three_slow_regions() -> Play {
    with_slow_links([610, 560, 500])
}

/// A cluster in which region a is down, and the round trip of 220 ms between the others takes this much longer.
fn without_region_a(further_ms: u64) -> Play {
    let mut play = with_slow_links([further_ms, 0, further_ms]);
    play.run("crash a");
    play.run("tick 10s");
    play
}

/// Runs clients for five minutes. Each pauses for `pause_ms` to twice that time after a commit.
fn run(cluster: &mut Cluster, clients: &mut [Client], pause_ms: u64) {
    let (end, mut random) = (cluster.now + Duration::from_secs(300), Random(1));
    while cluster.now < end {
        for client in &mut *clients {
            let pause_ms = pause_ms + random.below(pause_ms + 1);
            client.step(cluster, Duration::from_millis(pause_ms));
        }
        cluster.run_until(cluster.now + Duration::from_millis(10));
    }
}

/// The longest wait of any client for a commit.
fn longest_wait(mut play: Play, clients: &mut [Client], pause_ms: u64) -> Duration {
    run(&mut play.cluster, clients, pause_ms);
    clients.iter().map(|it| it.longest_wait).max().unwrap()
}

fn waits_of_two_regions() -> impl Iterator<Item = Duration> {
    let wait = move |ms| longest_wait(without_region_a(550), &mut [1, 2].map(Client::new), ms);
    (0..=1500).step_by(250).map(wait)
}

fn waits_of_three_regions(client: fn(u16) -> Client) -> impl Iterator<Item = Duration> {
    [0, 300, 1000]
        .into_iter()
        .map(move |ms| longest_wait(with_three_slow_regions(), &mut [0, 1, 2].map(client), ms))
}

fn with_long_deadline(node: u16) -> Client {
    Client {
        deadline: Duration::from_secs(60),
        ..Client::new(node)
    }
}

fn with_puts_in_region_c(node: u16) -> Client {
    Client {
        puts: node == 2,
        ..Client::new(node)
    }
}

#[test]
fn a_client_that_disconnects_gives_up_its_turn() {
    let cluster = &mut with_three_slow_regions().cluster;
    let [holder, waiter, next] = [0, 1, 2].map(with_long_deadline);
    holder.send(cluster);
    cluster.run_until(cluster.now + Duration::from_millis(1000));
    let call = waiter.send(cluster);
    cluster.run_until(cluster.now + Duration::from_millis(500));
    cluster.cancel_transaction(waiter.node, call);
    cluster.run_until(cluster.now + Duration::from_secs(2));
    let (start, last) = (cluster.now, next.send(cluster));
    cluster.run_until_answered(last, start + next.deadline);
    assert!(cluster.outcomes[&call].1.is_err() && cluster.outcomes[&last].1.is_ok());
    let time = cluster.outcomes[&last].0 - start;
    assert!(time < THREE_TRIPS, "{time:?}");
}

#[test]
fn a_slow_region_gets_its_turn_beside_a_fast_region() {
    for pause_ms in [0, 1000] {
        let play = with_slow_links([700, 0, 700]);
        let wait = longest_wait(play, &mut [1, 2].map(Client::new), pause_ms);
        assert!(wait < STALL, "pause of {pause_ms} ms: {wait:?}");
    }
}

#[test]
fn two_regions_take_turns_over_a_slow_link() {
    let waits = Vec::from_iter(waits_of_two_regions());
    assert!(waits.iter().all(|it| *it < STALL), "{waits:?}");
}

#[test]
fn two_regions_take_turns_with_a_short_deadline_on_a_link_that_is_not_slow() {
    for pause_ms in [0, 300] {
        let mut clients = [1, 2].map(|node| Client {
            deadline: Duration::from_secs(2),
            ..Client::new(node)
        });
        let play = without_region_a(0);
        let wait = longest_wait(play, &mut clients, pause_ms);
        assert!(wait < STALL, "pause of {pause_ms} ms: {wait:?}");
    }
}

#[test]
fn three_regions_take_turns_over_slow_links() {
    for client in [Client::new, with_long_deadline] {
        let waits = Vec::from_iter(waits_of_three_regions(client));
        assert!(waits.iter().all(|it| *it < STALL), "{waits:?}");
    }
}

#[test]
fn a_strong_put_gets_its_turn_among_transactions() {
    let waits = Vec::from_iter(waits_of_three_regions(with_puts_in_region_c));
    assert!(waits.iter().all(|it| *it < STALL_WITH_PUTS), "{waits:?}");
}

#[test]
fn a_client_with_too_short_a_deadline_does_not_keep_another_region_out() {
    for seconds in 1..=3 {
        let mut clients = [0, 1].map(Client::new);
        clients[0].deadline = Duration::from_secs(seconds);
        run(&mut with_three_slow_regions().cluster, &mut clients, 0);
        let wait = clients[1].longest_wait;
        assert!(wait < STALL, "deadline of {seconds} s: {wait:?}");
    }
}

#[test]
fn a_slow_link_delays_a_recovery_by_at_most_six_seconds() {
    let mut play = without_region_a(900);
    play.run("stall publish b");
    play.run("b transact : put registers/x 1 : put registers/y 1 within=60s &t");
    play.run("tick 7s");
    assert_eq!(play.cluster.processes.recoveries, 0);
    play.run("tick 3s");
    assert!(play.cluster.processes.recoveries > 0);
}
