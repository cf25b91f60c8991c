//! Runs a link over a network with a rate, a delay and a buffer without limit, in steps of a millisecond.

use super::*;
use crate::key::ShardId;
use crate::limits::flow::{LINK_QUEUE_BYTES_MAX, PUSH_QUEUE_BYTES_MAX};

const MBIT: usize = 125;
const ROUND_TRIP_MS: u64 = 90;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn label(role: Role, keyspace: u16) -> Label {
    let keyspace = Some(KeyspaceId(keyspace));
    Label { role, keyspace }
}

fn shard(index: u16) -> ShardId {
    let keyspace = KeyspaceId(0);
    ShardId { keyspace, index }
}

/// A link whose messages are their times of sending.
struct Path {
    link: Link<u64>,
    now_ms: u64,
    bytes_per_ms: usize,
    round_trip_ms: u64,
    busy_until_us: u64,
    acknowledgements: VecDeque<(u64, u64)>,
    /// The bytes that each class has sent.
    sent: [usize; 3],
    /// The longest time that an urgent message has spent in queues.
    urgent_wait_ms: u64,
    reports: usize,
}

impl Path {
    fn new(bytes_per_ms: usize) -> Path {
        let mut link = Link::default();
        link.start(false);
        let mut path = Path {
            link,
            now_ms: 0,
            bytes_per_ms,
            round_trip_ms: ROUND_TRIP_MS,
            busy_until_us: 0,
            acknowledgements: VecDeque::new(),
            sent: [0; 3],
            urgent_wait_ms: 0,
            reports: 0,
        };
        path.run(1000, &[]);
        path
    }

    /// Sends a small message every 50 ms, and keeps messages of these roles and sizes waiting. Returns the used part of the capacity.
    fn run(&mut self, for_ms: u64, loads: &[(Role, usize)]) -> f64 {
        (self.sent, self.urgent_wait_ms, self.reports) = ([0; 3], 0, 0);
        for _ in 0..for_ms {
            self.now_ms += 1;
            let now = ms(self.now_ms);
            while let Some(mark) = self.acknowledgements.pop_front_if(|it| it.0 <= self.now_ms) {
                self.reports +=
                    usize::from(self.link.acknowledge(Lane::Main, now, mark.1).is_some());
            }
            if self.now_ms.is_multiple_of(50) {
                self.link.push(now, Label::CONTROL, 200, self.now_ms);
            }
            for (role, bytes) in loads {
                let label = label(*role, 0);
                while self.link.queued_bytes(label.class(*bytes)) < 1 << 20 {
                    assert!(self.link.push(now, label, *bytes, self.now_ms));
                }
            }
            while let Some(piece) = self.link.pop(None) {
                self.transmit(&piece);
            }
        }
        self.sent.iter().sum::<usize>() as f64 / (self.bytes_per_ms as u64 * for_ms) as f64
    }

    fn transmit(&mut self, piece: &Piece<u64>) {
        self.busy_until_us = self.busy_until_us.max(self.now_ms * 1000);
        self.busy_until_us += (piece.bytes * 1000 / self.bytes_per_ms) as u64;
        let left_at_ms = self.busy_until_us / 1000;
        self.sent[piece.class as usize] += piece.bytes;
        if let (Class::Urgent, Some(since_ms)) = (piece.class, piece.message) {
            self.urgent_wait_ms = self.urgent_wait_ms.max(left_at_ms - since_ms);
        }
        if let Some(mark) = self.link.sent(Lane::Main, ms(self.now_ms), piece.bytes) {
            let at_ms = left_at_ms + self.round_trip_ms;
            self.acknowledgements.push_back((at_ms, mark.sent_bytes));
        }
    }
}

const COPY: (Role, usize) = (Role::Copy, 1 << 20);

#[test]
fn bulk_data_fills_a_link_of_any_rate_and_delays_small_messages_by_less_than_a_round_trip() {
    for mbit in [10, 20, 100, 250] {
        let mut path = Path::new(mbit * MBIT);
        let used = path.run(60_000, &[COPY]);
        let waited = path.urgent_wait_ms;
        assert!(
            used > 0.9 && waited < ROUND_TRIP_MS,
            "{mbit}: {used}, {waited} ms"
        );
    }
}

#[test]
fn the_window_follows_a_change_of_the_rate_and_of_the_route() {
    let mut path = Path::new(100 * MBIT);
    path.run(5000, &[COPY]);
    for (mbit, round_trip_ms) in [(10, 90), (100, 90), (100, 200), (20, 30)] {
        (path.bytes_per_ms, path.round_trip_ms) = (mbit * MBIT, round_trip_ms);
        path.run(15_000, &[COPY]);
        let (used, waited) = (path.run(5000, &[COPY]), path.urgent_wait_ms);
        assert!(
            used > 0.8 && waited < 100,
            "{mbit}, {round_trip_ms}: {used}, {waited} ms"
        );
    }
}

#[test]
fn an_idle_link_reports_nothing_and_keeps_its_window_although_its_delay_grows() {
    let mut path = Path::new(100 * MBIT);
    path.run(5000, &[COPY]);
    path.run(2000, &[]);
    let window = path.link.limit(Class::Value);
    path.round_trip_ms += 200;
    path.run(60_000, &[]);
    assert_eq!((path.reports, path.link.limit(Class::Value)), (0, window));
}

#[test]
fn bulk_data_gets_a_quarter_beside_large_requests_or_a_flood_of_small_ones() {
    for bytes in [100_000, 1000] {
        let mut path = Path::new(10 * MBIT);
        path.run(20_000, &[COPY, (Role::Request, bytes)]);
        let share = path.sent[2] as f64 / path.sent.iter().sum::<usize>() as f64;
        assert!((0.2..0.3).contains(&share), "{bytes}: {share}");
    }
}

/// A mark on a shared wire, or its acknowledgement.
struct Travelling {
    sent_us: u64,
    arrives_us: u64,
    sent_bytes: u64,
    is_returning: bool,
}

/// Runs links that start a second apart and always have bulk data. The even ones share one direction of a wire, and the odd ones share the
/// other. Returns the used part of the first direction and the 99th percentile of a round trip's time in queues, in the fifth minute.
fn share_a_wire(links: usize, bytes_per_ms: u64) -> (f64, u64) {
    let new = |_| (Link::<()>::default(), VecDeque::<Travelling>::new());
    let mut links = Vec::from_iter((0..links).map(new));
    links.iter_mut().for_each(|it| it.0.start(false));
    let (mut busy_until_us, mut sent, mut trips_us) = ([0; 2], 0, Vec::new());
    let delay_us = ROUND_TRIP_MS * 500;
    for now_ms in 0..300_000 {
        let (now_us, is_counted) = (now_ms * 1000, now_ms >= 240_000);
        let started = links.iter_mut().take(1 + now_ms as usize / 1000);
        for (number, (link, marks)) in started.enumerate() {
            // Each node's clock is slightly wrong.
            let now = ms(now_ms + 7 * number as u64);
            for mark in marks
                .iter_mut()
                .filter(|it| !it.is_returning && it.arrives_us <= now_us)
            {
                mark.arrives_us = now_us.max(busy_until_us[1 - number % 2]) + delay_us;
                mark.is_returning = true;
            }
            while let Some(mark) =
                marks.pop_front_if(|it| it.is_returning && it.arrives_us <= now_us)
            {
                link.acknowledge(Lane::Main, now, mark.sent_bytes);
                trips_us.extend(is_counted.then_some(now_us - mark.sent_us));
            }
            if link.bulk.bytes() < 1 << 20 {
                link.push(now, label(Role::Copy, 0), 1 << 20, ());
            }
            while let Some(piece) = link.pop(None) {
                let busy_us = &mut busy_until_us[number % 2];
                *busy_us = now_us.max(*busy_us) + piece.bytes as u64 * 1000 / bytes_per_ms;
                sent += usize::from(is_counted && number % 2 == 0) * piece.bytes;
                marks.extend(
                    link.sent(Lane::Main, now, piece.bytes)
                        .map(|it| Travelling {
                            sent_us: now_us,
                            arrives_us: *busy_us + delay_us,
                            sent_bytes: it.sent_bytes,
                            is_returning: false,
                        }),
                );
            }
        }
    }
    trips_us.sort_unstable();
    let queued_ms = trips_us[trips_us.len() * 99 / 100] / 1000 - ROUND_TRIP_MS;
    (sent as f64 / (bytes_per_ms * 60_000) as f64, queued_ms)
}

#[test]
fn the_queues_of_links_that_share_a_wire_do_not_grow_over_time() {
    for (links, mbit) in [(2, 10), (2, 100), (6, 100)] {
        let (used, queued_ms) = share_a_wire(links, (mbit * MBIT) as u64);
        assert!(
            used > 0.8 && queued_ms < ROUND_TRIP_MS,
            "{links}, {mbit}: {used}, {queued_ms} ms"
        );
    }
}

/// The message in a lane's next frame, which is then sent.
fn send(link: &mut Link<u64>, lane: Lane, now: Duration) -> Option<Option<u64>> {
    let piece = link.next_frame(lane, |_| false)?.pop();
    link.sent(lane, now, piece.as_ref().map_or(0, |it| it.bytes));
    Some(piece.and_then(|it| it.message))
}

#[test]
fn urgent_messages_take_the_bypass_only_beside_large_ones_and_only_up_to_a_limit() {
    let mut link = Link::default();
    link.start(false);
    link.set_bypass(true);
    link.push(ms(0), label(Role::Vote, 0), 100, 1);
    assert_eq!(send(&mut link, Lane::Bypass, ms(0)), None);
    assert_eq!(send(&mut link, Lane::Main, ms(0)), Some(Some(1)));
    link.push(ms(0), label(Role::Copy, 0), 1 << 20, 2);
    while send(&mut link, Lane::Main, ms(0)).is_some() {}
    link.push(ms(0), Label::CONTROL, 100, 9);
    assert_eq!(send(&mut link, Lane::Main, ms(0)), Some(Some(9)));
    for number in 0..100 {
        link.push(ms(0), label(Role::Vote, 0), 1000, number);
    }
    let mut count = |lane| std::iter::from_fn(|| send(&mut link, lane, ms(0))).count();
    let (bypassed, others) = (count(Lane::Bypass), count(Lane::Main));
    assert!((16..=33).contains(&bypassed) && bypassed + others == 100);
    link.set_bypass(false);
    link.push(ms(0), label(Role::Vote, 0), 100, 3);
    assert_eq!(send(&mut link, Lane::Main, ms(0)), Some(Some(3)));
}

#[test]
fn a_bypass_that_the_main_connection_has_overtaken_takes_no_messages_until_it_delivers() {
    let mut link = full();
    link.set_bypass(true);
    link.push(ms(0), label(Role::Copy, 0), 4 << 20, 0);
    let lane_of = |link: &mut Link<u64>, now, number| {
        link.push(now, label(Role::Vote, 0), 100, number);
        let mut frames = std::iter::from_fn(|| send(link, Lane::Bypass, now));
        let is_bypassed = frames.any(|it| it == Some(number));
        while send(link, Lane::Main, now).is_some() {}
        link.acknowledge(Lane::Main, now + ms(90), u64::MAX);
        is_bypassed
    };
    let bypassed = [1, 2, 3].map(|it| lane_of(&mut link, ms(100 * it), it));
    assert_eq!(bypassed, [true, true, false]);
    link.acknowledge(Lane::Bypass, ms(400), u64::MAX);
    assert!(lane_of(&mut link, ms(400), 4));
}

/// The window after a transfer at 10 Mbit/s. The network's buffer holds this much of the link's queue, and the rest waits in TCP.
fn window_with_buffer(buffer_ms: u64) -> usize {
    let mut path = Path::new(10 * MBIT);
    path.link.set_bypass(true);
    let mut probes = VecDeque::new();
    for _ in 0..6000 {
        path.run(1, &[COPY]);
        let (now_ms, now) = (path.now_ms, ms(path.now_ms));
        while let Some((_, bytes)) = probes.pop_front_if(|it: &mut (u64, u64)| it.0 <= now_ms) {
            path.link.acknowledge(Lane::Bypass, now, bytes);
        }
        while path.link.next_frame(Lane::Bypass, |_| false).is_some() {
            let queue_ms = (path.busy_until_us / 1000).saturating_sub(now_ms);
            let mark = path.link.sent(Lane::Bypass, now, 0).unwrap();
            probes.push_back((
                now_ms + ROUND_TRIP_MS + queue_ms.min(buffer_ms),
                mark.sent_bytes,
            ));
        }
    }
    path.link.limit(Class::Value)
}

#[test]
fn the_window_allows_a_backlog_in_tcp_but_not_a_long_queue_in_the_network() {
    let trips = |buffer_ms| window_with_buffer(buffer_ms) / (10 * MBIT * ROUND_TRIP_MS as usize);
    assert_eq!(trips(1000), 1);
    assert!((3..=4).contains(&trips(5)), "{}", trips(5));
}

/// A link whose window is full.
fn full() -> Link<u64> {
    let mut link = Link::default();
    link.start(false);
    link.sent(Lane::Main, ms(0), 1 << 16);
    link
}

fn drain(link: &mut Link<u64>) -> Vec<u64> {
    link.acknowledge(Lane::Main, ms(90), u64::MAX);
    let messages = std::iter::from_fn(|| link.pop(None)).filter_map(|it| it.message);
    let messages = messages.collect();
    assert!(link.is_empty());
    messages
}

#[test]
fn the_entries_of_one_keyspace_stay_in_order_and_do_not_wait_for_another_keyspace() {
    let mut link = full();
    for (number, keyspace, bytes) in [(1, 0, 500_000), (2, 0, 100), (3, 1, 100), (4, 1, 100)] {
        assert!(link.push(ms(0), label(Role::Log(shard(0)), keyspace), bytes, number));
    }
    assert_eq!(drain(&mut link), [1, 3, 4, 2]);
}

#[test]
fn the_reply_to_a_pull_replaces_the_pushes_of_its_shard() {
    let mut link = full();
    let entries = |more| Role::Entries {
        shard: shard(0),
        more,
    };
    let (push, other) = (Role::Push(shard(0)), Role::Push(shard(1)));
    let roles = [
        push,
        other,
        entries(true),
        push,
        other,
        entries(false),
        push,
    ];
    for (number, role) in roles.into_iter().enumerate() {
        link.push(ms(0), label(role, 0), 100, number as u64);
    }
    let vectors = (0..3).map(|it| (shard(it), Vec::new())).collect();
    let mut reply = Message::ExchangeReply { vectors };
    link.omit_queued(&mut reply);
    let vectors = vec![(shard(2), Vec::new())];
    assert_eq!(reply, Message::ExchangeReply { vectors });
    assert_eq!(drain(&mut link), [1, 2, 4, 5, 6]);
}

#[test]
fn answers_to_reads_do_not_delay_the_votes_of_their_keyspace() {
    let mut link = full();
    for (number, role) in [(1, Role::Read), (2, Role::Read), (3, Role::Vote)] {
        assert!(link.push(ms(0), label(role, 0), 50_000, number));
    }
    assert_eq!(drain(&mut link), [1, 3, 2]);
}

#[test]
fn votes_and_answers_to_reads_that_cannot_start_for_seconds_are_dropped() {
    let mut link = full();
    let messages = [
        (0, Role::Vote, 0),
        (0, Role::Vote, 0),
        (0, Role::Read, 0),
        (0, Role::Forward, 0),
        (0, Role::Request, 1),
        (2000, Role::Vote, 1),
    ];
    for (number, (at, role, keyspace)) in messages.into_iter().enumerate() {
        assert!(link.push(ms(at), label(role, keyspace), 50_000, number as u64));
    }
    link.acknowledge(Lane::Main, ms(2000), u64::MAX);
    assert_eq!(link.pop(None).unwrap().message, Some(0));
    link.sent(Lane::Main, ms(2000), 1 << 16);
    link.acknowledge(Lane::Main, ms(4000), u64::MAX);
    assert_eq!(drain(&mut link), [3, 4, 5]);
}

#[test]
fn only_a_limited_number_of_forwarded_requests_pass_a_large_one() {
    let mut link = full();
    for number in 0..5000 {
        let bytes = if number == 0 { 500_000 } else { 100 };
        assert!(link.push(
            ms(0),
            label(Role::Forward, number % 3),
            bytes,
            number.into()
        ));
    }
    let position = drain(&mut link).iter().position(|it| *it == 0);
    assert_eq!(position, Some(PASSING_FORWARDS_MAX));
}

#[test]
fn a_full_link_drops_pushes_first_and_urgent_messages_last() {
    let mut link = full();
    let mut fill = |label, bytes| {
        (0..)
            .take_while(|_| link.push(ms(0), label, bytes, 0))
            .count()
    };
    let pushes = fill(label(Role::Push(shard(0)), 0), 10_000);
    assert!(pushes * 10_000 <= PUSH_QUEUE_BYTES_MAX);
    let rest = [
        label(Role::Copy, 0),
        label(Role::Request, 0),
        Label::CONTROL,
    ];
    let rest = rest.map(|it| fill(it, 10_000));
    assert!(rest.iter().all(|it| *it > 100), "{rest:?}");
    assert!((pushes + rest.iter().sum::<usize>()) * 10_000 <= LINK_QUEUE_BYTES_MAX);
}

#[test]
fn a_peer_that_acknowledges_nothing_gets_whole_messages_in_order() {
    let mut link = Link::default();
    link.push(ms(0), label(Role::Copy, 0), 1 << 20, 1);
    link.push(ms(0), Label::CONTROL, 100, 2);
    assert_eq!(link.sent(Lane::Main, ms(0), 10 << 20), None);
    assert_eq!(
        link.pop(None).map(|it| (it.message, it.left)),
        Some((Some(1), 0))
    );
    assert_eq!(drain(&mut link), [2]);
}
