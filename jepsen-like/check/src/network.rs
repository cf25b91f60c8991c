//! Defines the behavior of one direction of a link, with and without faults, for the simulator and the emulated
//! networks.

use std::num::NonZeroU64;
use std::time::Duration;

use hansa_linkproxy::Cut;

use crate::nemesis::Wire;

/// What one direction does with what it carries: packets, the reads of a stream, or simulated messages. The default is a direction
/// without delay or fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireState {
    /// Whether anything is carried.
    pub cut: Cut,
    /// One-way delay.
    pub delay: Duration,
    /// Upper bound of an extra delay, drawn uniformly for each packet: packets overtake each other.
    pub jitter: Duration,
    /// Chance of a packet to be lost, in thousandths.
    pub loss: u64,
    /// Chance of a packet to arrive twice, in thousandths; each copy has a delay of its own.
    pub duplication: u64,
    /// Bytes per second; `None` for no limit.
    pub bandwidth: Option<NonZeroU64>,
}

impl WireState {
    /// A direction without faults.
    #[must_use]
    pub fn delayed(delay: Duration) -> WireState {
        WireState {
            delay,
            ..WireState::default()
        }
    }
}

/// The round trip between two regions, by their positions, where nobody asks for another; zero inside one.
#[must_use]
pub fn round_trip(a: usize, b: usize) -> Duration {
    Duration::from_millis(match (a.min(b), a.max(b)) {
        _ if a == b => 0,
        (0, 1) => 90,
        (0, 2) => 150,
        (1, 2) => 220,
        _ => 120,
    })
}

/// What a wire does to a direction that takes `base_delay` without faults.
#[must_use]
pub fn state_for(wire: Wire, base_delay: Duration) -> WireState {
    let mut state = WireState::delayed(base_delay);
    match wire {
        Wire::Open => {}
        Wire::Blackhole | Wire::Bandwidth(0) => state.cut = Cut::Blackhole,
        Wire::Reset => state.cut = Cut::Reset,
        Wire::HalfOpen => state.cut = Cut::HalfOpen,
        Wire::Delay(ms) => state.delay += Duration::from_millis(ms),
        Wire::Jitter(ms) => state.jitter = Duration::from_millis(ms),
        Wire::Loss(permille) => state.loss = permille,
        Wire::Duplication(permille) => state.duplication = permille,
        Wire::Bandwidth(bytes) => state.bandwidth = NonZeroU64::new(bytes),
    }
    state
}
