//! Decides whether and when each packet is delivered. The engine uses no sockets, clocks or threads.
//!
//! A packet passes through its direction's cut, random loss and duplication, bandwidth limit and delay, in that order.
//! Pending events are kept in a heap ordered by time. The caller adds packets with [`Engine::admit`], and collects due
//! packets with [`Engine::due`].
//!
//! Each kind of [`Cut`] treats packets differently:
//!
//! - A black hole drops them, and TCP retransmits them after healing.
//! - A reset answers every TCP packet with a reset to both ends. Connections fail on their next use, and new
//!   connections are refused.
//! - A half-open direction drops them, and keeps dropping the packets of the affected connections after healing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, HashMap, VecDeque};
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use hansa_jepsen_check::random::Random;
use hansa_linkproxy::Cut;

use super::packet::{Flow, Segment, addresses};
use crate::network::WireState;

/// The maximum delay and jitter. Larger values are clamped.
pub const DELAY_MAX: Duration = Duration::from_secs(60);

/// The capacity of one direction's bandwidth queue, including IP headers: 64 KiB, as in a small router. Excess packets are
/// dropped.
pub const QUEUE_MAX: usize = 64 << 10;

/// The maximum bytes in flight in the whole WAN: 128 MiB. Excess packets are dropped.
pub const IN_FLIGHT_MAX: usize = 128 << 20;

/// The maximum number of broken connections that a half-open direction tracks. Further connections lose packets only during
/// the fault.
pub const BROKEN_FLOWS_MAX: usize = 1 << 16;

/// Statistics since the start of the WAN, in packets unless stated otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WanCounters {
    /// Received from a host.
    pub admitted: u64,
    /// Delivered to a host, including duplicates and resets.
    pub delivered: u64,
    /// Lost in a black hole, a half-open direction or a reset.
    pub cut: u64,
    /// Dropped by random loss.
    pub lost: u64,
    /// Sent twice.
    pub duplicated: u64,
    /// Lost because a queue or the whole WAN was full.
    pub overflowed: u64,
    /// Dropped because the protocol is not IPv4 or the address is unknown.
    pub foreign: u64,
    /// Rejected by the destination host.
    pub refused: u64,
    /// The total time by which deliveries were late. More than a few hundred microseconds per packet means that the machine
    /// was too busy.
    pub late: Duration,
    /// The longest time by which one delivery was late.
    pub latest: Duration,
}

/// All directions between all hosts.
pub(super) struct Engine {
    hosts: usize,
    /// Indexed by `from * hosts + to`.
    links: Vec<Link>,
    by_address: BTreeMap<Ipv4Addr, usize>,
    events: BinaryHeap<Reverse<Event>>,
    /// A sequence number that keeps simultaneous events in creation order.
    made: u64,
    /// Bytes in `events`.
    in_flight: usize,
    random: Random,
    pub(super) counters: WanCounters,
}

#[derive(Default)]
struct Link {
    state: WireState,
    queue: VecDeque<Vec<u8>>,
    queued: usize,
    /// When the head of the queue finishes transmitting. One event is scheduled for this time.
    next: Option<Instant>,
    /// Permanently broken connections, each with the sequence number of its SYN if the dropped packet was a SYN.
    broken: HashMap<Flow, Option<u32>>,
}

/// Ordered by its first two fields, which no two events share.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    at: Instant,
    made: u64,
    what: EventKind,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum EventKind {
    /// A packet arrives at a host.
    Deliver(usize, Vec<u8>),
    /// A link has finished transmitting a packet.
    Carried(usize),
}

impl Engine {
    /// Creates an engine for hosts with these addresses, with an initial state for each direction.
    pub(super) fn new(
        addresses: &[Ipv4Addr],
        state: impl Fn(usize, usize) -> WireState,
        seed: u64,
    ) -> Engine {
        let hosts = addresses.len();
        let link = |index| Link {
            state: state(index / hosts, index % hosts),
            ..Link::default()
        };
        Engine {
            hosts,
            links: (0..hosts * hosts).map(link).collect(),
            by_address: addresses.iter().copied().zip(0..).collect(),
            events: BinaryHeap::new(),
            made: 0,
            in_flight: 0,
            random: Random::new(seed),
            counters: WanCounters::default(),
        }
    }

    pub(super) fn state(&self, from: usize, to: usize) -> WireState {
        self.links[from * self.hosts + to].state
    }

    /// Sets the state of a direction. Packets in flight keep their arrival times, and queued packets use the new bandwidth.
    pub(super) fn set(&mut self, from: usize, to: usize, state: WireState, now: Instant) {
        let at = from * self.hosts + to;
        let link = &mut self.links[at];
        let is_new_rate = link.state.bandwidth != state.bandwidth;
        link.state = state;
        if is_new_rate {
            link.next = None;
            self.carry_next(at, now);
        }
    }

    /// Returns the time of the next event.
    pub(super) fn next(&self) -> Option<Instant> {
        self.events.peek().map(|event| event.0.at)
    }

    /// Accepts a packet from a host.
    pub(super) fn admit(&mut self, from: usize, packet: &[u8], now: Instant) {
        self.counters.admitted += 1;
        let to = addresses(packet).and_then(|(_, to)| self.by_address.get(&to).copied());
        let Some(to) = to else {
            self.counters.foreign += 1;
            return;
        };
        let at = from * self.hosts + to;
        if !self.passes(at, packet, now) {
            self.counters.cut += 1;
            return;
        }
        let WireState {
            loss, duplication, ..
        } = self.links[at].state;
        if loss > 0 && self.random.chance(loss) {
            self.counters.lost += 1;
            return;
        }
        let twice = duplication > 0 && self.random.chance(duplication);
        self.counters.duplicated += u64::from(twice);
        for _ in 0..=usize::from(twice) {
            self.enter(at, packet.to_vec(), now);
        }
    }

    /// Returns the next due packet and its destination host.
    pub(super) fn due(&mut self, now: Instant) -> Option<(usize, Vec<u8>)> {
        while self.next()? <= now {
            let Reverse(event) = self.events.pop()?;
            match event.what {
                EventKind::Deliver(to, packet) => {
                    self.in_flight -= packet.len();
                    let late = now.saturating_duration_since(event.at);
                    self.counters.delivered += 1;
                    self.counters.late += late;
                    self.counters.latest = self.counters.latest.max(late);
                    return Some((to, packet));
                }
                EventKind::Carried(at) => self.carried(at, event.at),
            }
        }
        None
    }

    /// Returns whether a packet passes the link's cut. A reset cut sends a TCP reset to both ends.
    fn passes(&mut self, at: usize, packet: &[u8], now: Instant) -> bool {
        let segment = Segment::of(packet);
        let link = &mut self.links[at];
        match (link.state.cut, segment) {
            (Cut::Open, Some(segment)) => !link.is_broken(&segment),
            (Cut::Open, None) => true,
            (Cut::Blackhole, _) | (_, None) => false,
            (Cut::HalfOpen, Some(segment)) => {
                link.break_flow(&segment);
                false
            }
            // Let resets through, because they have the intended effect.
            (Cut::Reset, Some(segment)) if segment.resets() => true,
            (Cut::Reset, Some(segment)) => {
                let (from, to) = (at / self.hosts, at % self.hosts);
                self.deliver(from, segment.reset_for_sender(), now);
                if let Some(reset) = segment.reset_for_receiver() {
                    self.deliver(to, reset, now);
                }
                false
            }
        }
    }

    /// Adds a packet to a link's bandwidth queue.
    fn enter(&mut self, at: usize, packet: Vec<u8>, now: Instant) {
        let link = &mut self.links[at];
        if link.state.bandwidth.is_none() {
            return self.depart(at, packet, now);
        }
        if link.queued + packet.len() > QUEUE_MAX {
            self.counters.overflowed += 1;
            return;
        }
        link.queued += packet.len();
        link.queue.push_back(packet);
        if link.next.is_none() {
            self.carry_next(at, now);
        }
    }

    /// Starts transmitting the head of the queue. Without a bandwidth limit, sends the whole queue immediately.
    fn carry_next(&mut self, at: usize, now: Instant) {
        let link = &mut self.links[at];
        let Some(bandwidth) = link.state.bandwidth else {
            link.queued = 0;
            for packet in std::mem::take(&mut link.queue) {
                self.depart(at, packet, now);
            }
            return;
        };
        let Some(head) = link.queue.front() else {
            return;
        };
        let nanoseconds = head.len() as u64 * 1_000_000_000 / bandwidth;
        let then = now + Duration::from_nanos(nanoseconds);
        link.next = Some(then);
        self.schedule(then, EventKind::Carried(at));
    }

    /// Finishes transmitting the head of a queue, unless the bandwidth has changed since the event was scheduled.
    fn carried(&mut self, at: usize, then: Instant) {
        let link = &mut self.links[at];
        if link.next != Some(then) {
            return;
        }
        link.next = None;
        if let Some(packet) = link.queue.pop_front() {
            link.queued -= packet.len();
            // Use the scheduled time instead of the current time, so that lateness does not accumulate.
            self.depart(at, packet, then);
        }
        self.carry_next(at, then);
    }

    /// Schedules a packet's delivery after the link's delay.
    fn depart(&mut self, at: usize, packet: Vec<u8>, now: Instant) {
        let WireState { delay, jitter, .. } = self.links[at].state;
        let jitter = match jitter.min(DELAY_MAX).as_nanos() as u64 {
            0 => 0,
            most => self.random.below(most + 1),
        };
        let then = now + delay.min(DELAY_MAX) + Duration::from_nanos(jitter);
        self.deliver(at % self.hosts, packet, then);
    }

    fn deliver(&mut self, to: usize, packet: Vec<u8>, then: Instant) {
        if self.in_flight + packet.len() > IN_FLIGHT_MAX {
            self.counters.overflowed += 1;
            return;
        }
        self.in_flight += packet.len();
        self.schedule(then, EventKind::Deliver(to, packet));
    }

    fn schedule(&mut self, at: Instant, what: EventKind) {
        self.made += 1;
        let made = self.made;
        self.events.push(Reverse(Event { at, made, what }));
    }
}

impl Link {
    /// Marks a connection as permanently broken.
    fn break_flow(&mut self, segment: &Segment) {
        if self.broken.len() < BROKEN_FLOWS_MAX {
            let opened_by = segment.opens().then_some(segment.sequence);
            self.broken.entry(segment.flow).or_insert(opened_by);
        }
    }

    /// Returns whether a packet belongs to a permanently broken connection. Ports are reused, so the SYN of a new
    /// connection clears the mark.
    fn is_broken(&mut self, segment: &Segment) -> bool {
        let Some(opened_by) = self.broken.get(&segment.flow) else {
            return false;
        };
        let is_another = segment.opens() && *opened_by != Some(segment.sequence);
        if is_another {
            self.broken.remove(&segment.flow);
        }
        !is_another
    }
}

#[cfg(test)]
mod tests;
