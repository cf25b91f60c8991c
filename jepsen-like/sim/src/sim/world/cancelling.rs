//! Clients that cancel operations at random moments, as the SDK does when a future is dropped.

use hansa_consistency::event::Event;
use hansa_consistency::key::OpId;
use hansa_jepsen_check::random::Random;

use super::{CLIENT_US, Scheduled, World};

/// The share of operations for which a cancellation is planned, permille.
const CANCELLED_PERMILLE: u64 = 300;
/// The delay of a cancellation is below 2 to the power of a number in this range, in microseconds. This covers everything from one
/// sync to several round trips between regions.
const DELAY_BITS: [u64; 2] = [10, 19];

impl World {
    /// Makes clients cancel operations in one of eight seeds. The other seeds draw no random number for this.
    pub(in crate::sim) fn allow_cancellations(&mut self, seed: u64) {
        // Profiles differ between even and odd seeds, so both kinds are included.
        let cancels = matches!(seed % 16, 12 | 13);
        self.cancellations = cancels.then(|| Random::new(seed ^ 0xca9c_e11e));
    }

    /// Makes clients cancel operations whatever the seed is. Cancelled writes cause most of the retries that reach a running node.
    pub fn cancel_in_any_seed(&mut self, seed: u64) {
        self.cancellations = Some(Random::new(seed ^ 0xca9c_e11e));
    }

    /// Plans to cancel an operation that has just begun, or does not. A cancellation that comes after the reply has no effect.
    pub(super) fn plan_cancellation(&mut self, number: u64) {
        let Some(random) = &mut self.cancellations else {
            return;
        };
        if random.chance(CANCELLED_PERMILLE) {
            let bits = random.between(DELAY_BITS[0], DELAY_BITS[1]);
            let delay_us = CLIENT_US + random.below(1 << bits);
            self.schedule(delay_us, Scheduled::GiveUp(number, "CANCELLED"));
        }
    }

    /// Cancels every open request of a client at its node. A paused node misses the cancellation.
    pub(super) fn cancel_requests(&mut self, index: usize) {
        let node = self.processes[index].node;
        if self.cancellations.is_none() || self.nodes.get(&node).is_none_or(|it| it.paused) {
            return;
        }
        let open = self.open.iter().filter(|(_, of)| **of == index);
        for id in open.map(|(number, _)| OpId(*number)).collect::<Vec<_>>() {
            self.deliver(node, Event::Cancelled { id });
        }
    }
}
