//! Transactions of two regions on the same rows, while a deadline allows only five or six round trips.

use std::time::Duration;

use hansa_consistency::key::{NodeId, OpId};
use hansa_consistency::mutants::Rules;
use hansa_consistency::unstable::transaction::{Call, Item, ItemChange};

use crate::support::cluster::Cluster;
use crate::support::{Play, words};

/// The default deadline of the SDKs.
const DEADLINE: Duration = Duration::from_secs(5);

/// The pause of a client after an error.
const RETRY_AFTER: Duration = Duration::from_millis(800);

/// The time of four failed calls and a further call. Competing ballots can make any call fail, so a client may need several.
const STALL: Duration = Duration::from_secs(25);

/// A client that adds to two rows, and retries until that has succeeded.
struct Client {
    node: NodeId,
    call: Option<OpId>,
    next_call_at: Duration,
    /// The start of the first call since the last commit.
    waiting_since: Option<Duration>,
}

impl Client {
    fn new(node: u16) -> Client {
        Client {
            node: NodeId(node),
            call: None,
            next_call_at: Duration::ZERO,
            waiting_since: None,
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
            let items = ["registers/x", "registers/y"].map(|key| Item {
                row: words::row(key, None).unwrap(),
                condition: None,
                change: Some(ItemChange::Add(1)),
                ttl: None,
                keeps_ttl: false,
                read: false,
            });
            let call = Call::new(items.iter().map(Item::target).collect(), now + DEADLINE);
            self.call = Some(cluster.transact(self.node, call, items.into()));
            self.waiting_since.get_or_insert(now);
        }
    }
}

/// A cluster in which the round trips between region b and the others take this much longer.
fn with_slow_region(rules: Rules, further_ms: u64) -> Play {
    let mut play = Play::new(rules);
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 1)] {
        let (link, delay) = ((NodeId(from), NodeId(to)), further_ms / 2);
        let slow_links = &mut play.cluster.post.slow_links;
        slow_links.insert(link, Duration::from_millis(delay));
    }
    play.run("queue on");
    play.run("tick 20s");
    play
}

/// The longest wait for a commit in five minutes, if regions b and c compete. Each client pauses for `pause_ms` to twice that time.
fn longest_wait(mut play: Play, pause_ms: u64) -> Duration {
    let (cluster, mut clients) = (&mut play.cluster, [1, 2].map(Client::new));
    let end = cluster.now + Duration::from_secs(300);
    let (mut longest, mut chance) = (Duration::ZERO, 1_u64);
    while cluster.now < end {
        for client in &mut clients {
            chance = (chance.wrapping_mul(6_364_136_223_846_793_005)).wrapping_add(1);
            let pause_ms = pause_ms + (chance >> 33) % (pause_ms + 1);
            client.step(cluster, Duration::from_millis(pause_ms));
            longest = longest.max(cluster.now - client.waiting_since.unwrap_or(cluster.now));
        }
        cluster.run_until(cluster.now + Duration::from_millis(10));
    }
    longest
}

/// The same waits for several pauses if region a is down, so that every step takes a round trip of 770 ms.
fn longest_waits_without_region_a(rules: Rules) -> impl Iterator<Item = Duration> {
    (0..=1500).step_by(250).map(move |pause_ms| {
        let mut play = with_slow_region(rules, 550);
        play.run("crash a");
        play.run("tick 10s");
        longest_wait(play, pause_ms)
    })
}

#[test]
fn a_slow_region_gets_its_turn_beside_a_fast_region() {
    for pause_ms in [0, 1000] {
        let wait = longest_wait(with_slow_region(Rules::default(), 700), pause_ms);
        assert!(wait < DEADLINE * 3, "pause of {pause_ms} ms: {wait:?}");
    }
}

#[test]
fn two_regions_take_turns_over_a_slow_link() {
    let waits: Vec<Duration> = longest_waits_without_region_a(Rules::default()).collect();
    assert!(waits.iter().all(|it| *it < STALL), "{waits:?}");
}

#[test]
fn a_slow_link_delays_a_recovery_by_at_most_six_seconds() {
    let mut play = with_slow_region(Rules::default(), 900);
    play.run("crash a");
    play.run("tick 10s");
    play.run("stall publish b");
    play.run("b transact : put registers/x 1 : put registers/y 1 within=60s &t");
    play.run("tick 7s");
    assert_eq!(play.cluster.processes.recoveries, 0);
    play.run("tick 3s");
    assert!(play.cluster.processes.recoveries > 0);
}

#[cfg(feature = "mutants")]
#[test]
fn mutants_that_ignore_a_slow_link_are_detected() {
    use hansa_consistency::mutants::Mutant;
    for mutant in [Mutant::SlowLinkRecovered, Mutant::RetryLosesPlace] {
        let mut waits = longest_waits_without_region_a(Rules::without(mutant));
        assert!(waits.any(|it| it >= STALL), "{mutant:?}");
    }
}
