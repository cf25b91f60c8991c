//! Fixed schedules for protocol rules that random schedules rarely exercise.

use hansa_consistency::mutants::Rules;
use hansa_consistency::topology::ValueType;
use hansa_jepsen_check::random::Random;

use super::calls::Action;
use super::world::{Body, Envelope, Shape, World};

/// Runs a schedule in which a read reaches an acceptor that knows of a chosen ballot above its accepted ballot.
///
/// n0 proposes A, which only n0 accepts. A read at n1 queries n2, which has no value. n1 proposes B, which n1 and n2
/// accept, so B is chosen. B's entry reaches n0, and only then does n0 answer the read: it has accepted A, and knows
/// that B is chosen. This does not prove that A is chosen. Returns the violation if `rules` treat it as a proof.
///
/// A adds more than B, so that A's value appears to include B's. Otherwise the read would be proposed for another
/// reason.
pub fn commit_above_accepted(rules: Rules) -> Option<String> {
    let shape = Shape {
        is_regional: false,
        discards_votes: false,
        regions: 3,
        per_region: 1,
        value_type: ValueType::Counter,
        dedup_sessions: 8,
        wipes: 0,
        eventual: 0,
    };
    let mut world = World::new(shape, Random::new(1), rules, false)?;
    world.faulty = false;
    world.call(0, Action::Add(64), 0);
    world.pass(|m| between(m, 0, 0) || between(m, 0, 1) && !is_accept(m));
    world.call(1, Action::Read, 1);
    world.pass(|m| between(m, 1, 2));
    world.call(2, Action::Add(32), 1);
    world.pass(|m| !is_read(m) && (between(m, 1, 1) || between(m, 1, 2)));
    let origin = world.nodes[1].origin;
    while world.apply_next(0, origin) {}
    world.pass(|m| is_read(m) && between(m, 0, 1));
    world.conclude().violation
}

/// Whether a message travels between two nodes, in either direction.
fn between(message: &Envelope, one: usize, other: usize) -> bool {
    let ends = (message.from, message.to);
    ends == (one, other) || ends == (other, one)
}

fn is_accept(message: &Envelope) -> bool {
    matches!(message.body, Body::Accept(..))
}

fn is_read(message: &Envelope) -> bool {
    matches!(message.body, Body::Read(_) | Body::Answer(_))
}

impl World {
    /// Delivers all matching messages, including those that the deliveries cause.
    fn pass(&mut self, kind: impl Fn(&Envelope) -> bool) {
        while let Some(position) = self.network.iter().position(&kind) {
            self.now += 1;
            self.deliver(position);
        }
    }
}
