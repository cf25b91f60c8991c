//! Defines the behavior of one direction of a link, with and without faults, for the simulator and the emulated
//! networks.

use std::num::NonZeroU64;
use std::time::Duration;

use hansa_linkproxy::Cut;

use crate::nemesis::Wire;

/// The treatment of packets, stream reads or simulated messages on one direction of a link. The default has no delay or fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WireState {
    /// Whether and how the link is cut.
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

/// The default round-trip time between two regions, given by index. It is zero within a region.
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

/// The state of a link with the fault `wire`, given its normal delay `base_delay`.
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
