//! A simulated network that delays, drops, duplicates and reorders messages. A fault additionally sets the [`Wire`] of
//! individual directions.

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_consistency::key::{NodeId, RegionId, ShardId};
use hansa_consistency::message::{Message, Need, Transfer};
use hansa_jepsen_check::nemesis::{Wire, Wiring};
use hansa_jepsen_check::network::{round_trip, state_for};
use hansa_jepsen_check::random::Random;
use hansa_linkproxy::Cut;

/// One-way delay inside a region, microseconds.
const NEAR_US: u64 = 300;
/// The maximum queueing time on a slow wire, in microseconds. Messages that would wait longer overflow the buffer.
const WIRE_QUEUE_MAX_US: u64 = 2_000_000;

/// The highest rate of message loss at which a link counts as usable, in permille.
pub(super) const LOSS_MAX: u64 = 100;
/// The longest additional delay at which a link counts as usable, in milliseconds.
pub(super) const DELAY_MS_MAX: u64 = 100;

/// A direction that silently drops every message, while its connections stay open.
pub const CUT: Wire = Wire::Loss(1000);

/// The rates of background message faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Weather {
    /// Messages lost, permille.
    pub loss: u64,
    /// Messages that arrive twice, permille.
    pub duplication: u64,
    /// Messages that are delayed so that others overtake them, permille.
    pub reordering: u64,
}

/// The progress of a fault that drops one request for votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum VoteRequestFault {
    /// The next request will be dropped.
    Planned,
    /// A request for the votes of this shard was dropped.
    Dropped(ShardId),
    /// The votes of that shard were requested again.
    Repeated,
}

/// The network.
#[derive(Debug)]
pub struct Network {
    weather: Weather,
    wires: Wiring<NodeId>,
    /// Until when slow wires are busy, microseconds of the run.
    busy_until_us: BTreeMap<(NodeId, NodeId), u64>,
    pub(super) vote_request_fault: Option<VoteRequestFault>,
    /// Whether all regions are as far apart as the first two.
    pub(super) is_equidistant: bool,
}

/// The endpoints and size of a message.
#[derive(Clone, Copy, Debug)]
pub struct Parcel {
    /// The sender and its region.
    pub from: (NodeId, RegionId),
    /// The receiver and its region.
    pub to: (NodeId, RegionId),
    /// The approximate size in bytes.
    pub bytes: u64,
}

impl Network {
    /// A network without faults.
    #[must_use]
    pub fn new(weather: Weather) -> Network {
        Network {
            weather,
            wires: Wiring::default(),
            busy_until_us: BTreeMap::new(),
            vote_request_fault: None,
            is_equidistant: false,
        }
    }

    /// Returns the wire of one direction.
    #[must_use]
    pub fn wire(&self, from: NodeId, to: NodeId) -> Wire {
        self.wires.get(from, to)
    }

    /// Sets the wire of one direction, and returns the previous wire.
    pub fn set_wire(&mut self, from: NodeId, to: NodeId, wire: Wire) -> Wire {
        self.busy_until_us.remove(&(from, to));
        self.wires.set(from, to, wire)
    }

    /// Turns one direction into a black hole.
    pub fn cut(&mut self, from: NodeId, to: NodeId) {
        self.set_wire(from, to, Wire::Blackhole);
    }

    /// Whether one direction is a black hole.
    #[must_use]
    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.wire(from, to) == Wire::Blackhole
    }

    /// Whether nothing crosses one direction.
    pub(super) fn drops_all(&self, from: NodeId, to: NodeId) -> bool {
        let wire = self.wire(from, to);
        wire == CUT || state_for(wire, Duration::ZERO).cut != Cut::Open
    }

    /// Opens all directions.
    pub fn heal(&mut self) {
        for (from, to) in self.bent() {
            self.set_wire(from, to, Wire::Open);
        }
    }

    /// The directions whose wire is not open.
    #[must_use]
    pub fn bent(&self) -> Vec<(NodeId, NodeId)> {
        self.wires.faulty().collect()
    }

    /// Returns whether two nodes can establish a new connection.
    #[must_use]
    pub fn connects(&self, a: NodeId, b: NodeId) -> bool {
        let shut = |from, to| matches!(self.wire(from, to), Wire::Blackhole | Wire::Reset);
        !shut(a, b) && !shut(b, a)
    }

    /// Whether one direction is good enough that requests must succeed over it.
    pub(super) fn is_usable(&self, from: NodeId, to: NodeId) -> bool {
        let loss = match self.wire(from, to) {
            Wire::Open | Wire::Duplication(_) => 0,
            Wire::Delay(ms) | Wire::Jitter(ms) if ms <= DELAY_MS_MAX => 0,
            Wire::Loss(permille) => permille,
            _ => return false,
        };
        self.weather.loss + loss <= LOSS_MAX
    }

    pub(super) fn set_weather(&mut self, weather: Weather) {
        self.weather = weather;
    }

    /// Stops the background loss, duplication and reordering.
    pub fn calm(&mut self) {
        self.weather = Weather::default();
    }

    /// Advances the [`VoteRequestFault`] for a message that is being sent, and returns whether the fault drops the message.
    pub(super) fn drops_vote_request(&mut self, message: &Message) -> bool {
        let shard = match message {
            Message::Transfer(Transfer::Fetch(it)) if matches!(it.need, Need::Votes(_)) => it.shard,
            _ => return false,
        };
        let is_dropped = self.vote_request_fault == Some(VoteRequestFault::Planned);
        if is_dropped {
            self.vote_request_fault = Some(VoteRequestFault::Dropped(shard));
        } else if self.vote_request_fault == Some(VoteRequestFault::Dropped(shard)) {
            self.vote_request_fault = Some(VoteRequestFault::Repeated);
        }
        is_dropped
    }

    /// The one-way delay between two regions in this run.
    pub(super) fn delay_us(&self, from: RegionId, to: RegionId) -> u64 {
        match self.is_equidistant && from != to {
            true => delay_us(RegionId(0), RegionId(1)),
            false => delay_us(from, to),
        }
    }

    /// The longest delay of a message that no fault affects.
    pub(super) fn usual_delay_us_max(&self, parcel: Parcel) -> u64 {
        let base = self.delay_us(parcel.from.1, parcel.to.1);
        base + variation_us(base)
    }

    /// When the copies of a message arrive, microseconds from now; none when it is lost.
    pub fn arrivals(&mut self, random: &mut Random, now_us: u64, parcel: Parcel) -> Vec<u64> {
        let Parcel { from, to, .. } = parcel;
        if random.chance(self.weather.loss) {
            return Vec::new();
        }
        let base = self.delay_us(from.1, to.1);
        let mut arrivals = vec![base + random.below(variation_us(base))];
        if random.chance(self.weather.duplication) {
            arrivals.push(base + random.below(base * 2 + 1000));
        }
        if random.chance(self.weather.reordering) {
            arrivals[0] += random.below(base * 3 + 20_000);
        }
        self.pass_wire(random, now_us, parcel, arrivals)
    }

    /// Applies a wire's faults to a message's arrival times. Draws random numbers only for an active fault, because any other draw
    /// would change the run of every seed.
    fn pass_wire(
        &mut self,
        random: &mut Random,
        now_us: u64,
        parcel: Parcel,
        mut arrivals: Vec<u64>,
    ) -> Vec<u64> {
        let (from, to) = (parcel.from.0, parcel.to.0);
        let state = state_for(self.wire(from, to), Duration::ZERO);
        if state.cut != Cut::Open || state.loss > 0 && random.chance(state.loss) {
            return Vec::new();
        }
        if state.duplication > 0 && random.chance(state.duplication) {
            arrivals.push(arrivals[0] + random.below(arrivals[0] + 1000));
        }
        let mut waits = state.delay.as_micros() as u64;
        if let Some(bytes_per_second) = state.bandwidth {
            let busy = self.busy_until_us.entry((from, to)).or_default();
            let begins = now_us.max(*busy);
            if begins - now_us > WIRE_QUEUE_MAX_US {
                return Vec::new();
            }
            *busy = begins + parcel.bytes * 1_000_000 / bytes_per_second;
            waits += *busy - now_us;
        }
        for at in &mut arrivals {
            *at += match state.jitter.as_micros() as u64 {
                0 => waits,
                most => waits + random.below(most + 1),
            };
        }
        arrivals
    }
}

/// The most by which a delay varies without a fault.
fn variation_us(delay_us: u64) -> u64 {
    delay_us / 20 + 100
}

/// The one-way delay between two regions.
#[must_use]
pub fn delay_us(a: RegionId, b: RegionId) -> u64 {
    match a == b {
        true => NEAR_US,
        false => round_trip(a.0.into(), b.0.into()).as_micros() as u64 / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALM: Weather = Weather {
        loss: 0,
        duplication: 0,
        reordering: 0,
    };

    fn arrivals(wire: Wire) -> Vec<Vec<u64>> {
        let mut network = Network::new(CALM);
        network.set_wire(NodeId(0), NodeId(1), wire);
        let mut random = Random::new(1);
        let parcel = Parcel {
            from: (NodeId(0), RegionId(0)),
            to: (NodeId(1), RegionId(1)),
            bytes: 1000,
        };
        let mut send = |_| network.arrivals(&mut random, 0, parcel);
        (0..100).map(&mut send).collect()
    }

    #[test]
    fn every_wire_does_what_its_name_says() {
        let open = |all: &[Vec<u64>]| all.iter().all(|it| it.len() == 1 && it[0] < 50_000);
        assert!(open(&arrivals(Wire::Open)));
        for closed in [Wire::Blackhole, Wire::Reset, Wire::HalfOpen, CUT] {
            assert!(arrivals(closed).iter().all(Vec::is_empty));
        }
        assert!(arrivals(Wire::Delay(500)).iter().all(|it| it[0] > 500_000));
        let jitter = arrivals(Wire::Jitter(400));
        assert!(
            jitter.windows(2).any(|it| it[0] > it[1]),
            "nothing overtakes"
        );
        let count = |wire| arrivals(wire).iter().map(Vec::len).sum::<usize>();
        assert!((40..90).contains(&count(Wire::Loss(300))));
        assert!((120..190).contains(&count(Wire::Duplication(500))));
        // At 10,000 bytes per second, 1,000 bytes take 0.1 s. Messages that would wait more than 2 s are dropped.
        let slow = arrivals(Wire::Bandwidth(10_000));
        assert!((145_000..160_000).contains(&slow[0][0]));
        assert_eq!(slow.iter().filter(|it| !it.is_empty()).count(), 21);
    }

    #[test]
    fn connection_fails_if_either_direction_is_cut() {
        let mut network = Network::new(CALM);
        let (a, b) = (NodeId(0), NodeId(1));
        assert!(network.connects(a, b));
        assert_eq!(network.set_wire(a, b, Wire::Blackhole), Wire::Open);
        assert!(!network.connects(b, a));
        assert_eq!(network.set_wire(a, b, Wire::Open), Wire::Blackhole);
        assert!(network.connects(a, b) && network.bent().is_empty());
    }
}
