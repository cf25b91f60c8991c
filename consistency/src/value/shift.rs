//! Moves the times in a state back, so that a backup from a cluster whose time is ahead can be merged into another cluster.
//!
//! All times move by the same amount, which keeps the order of writes and the time that each value has left to live. Ballots stay as they
//! are, because a state uses them only as IDs.

use super::State;
use crate::clock::Hlc;

impl State {
    /// The Unix time in milliseconds of the latest write that the state records, or 0 if it records none. A node rejects a state for
    /// which this time is in the future.
    pub fn written_ms(&self) -> u64 {
        self.written_at().ms()
    }

    /// Moves every timestamp and expiry time back by `shift_ms`.
    #[must_use]
    pub fn shifted_back(mut self, shift_ms: u64) -> State {
        let shift = shift_ms.saturating_mul(Hlc::from_ms(1).0);
        // Zero means "never" or "none", so it stays zero, and no other time becomes zero.
        let earlier = |time: Hlc| Hlc(time.0.saturating_sub(shift).max(time.0.min(1)));
        match &mut self {
            State::Register(register) => {
                register.marker.hlc = earlier(register.marker.hlc);
                register.val.expires_at = earlier(register.val.expires_at);
                register.val.lineage.map_times(earlier);
            }
            State::Counter(counter) => counter.expiring.map_times(earlier),
            State::Element(element) => {
                element.expiries.map_times(earlier);
                element.drop_expired_adds();
            }
            State::Distinct(_) | State::Quota(_) | State::Siblings(_) => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::key::NodeId;
    use crate::mutants::Rules;
    use crate::value::{Actor, Element, Update, Writer};
    use crate::version::{Dot, Origin, Stamp, Tag};

    const TTL: Option<Duration> = Some(Duration::from_secs(5));

    fn dot(node: u16) -> Dot {
        let origin = Origin {
            node: NodeId(node),
            incarnation: 1,
        };
        Dot { origin, seq: 1 }
    }

    fn register(node: u16, time_ms: u64, ttl: Option<Duration>) -> State {
        let stamp = Stamp {
            strong_version: 0,
            hlc: Hlc::from_ms(time_ms),
            tag: Tag::Entry(dot(node)),
        };
        State::written(stamp, Some(Bytes::from_static(b"v")), ttl)
    }

    /// One state of each kind that contains times.
    fn states_at(time_ms: u64) -> [State; 4] {
        let writer = Writer {
            actor: Actor::Origin(dot(0).origin),
            now: Hlc::from_ms(time_ms),
            expiry: Hlc::from_ms(time_ms).expiry(TTL),
            rules: Rules::default(),
        };
        let add = Update::Add(Element::added(dot(0)));
        [
            register(0, time_ms, TTL),
            register(0, time_ms, None).over(Some(&register(1, time_ms - 1, None))),
            Update::Increment(3).change(None, writer).unwrap(),
            add.change(None, writer).unwrap(),
        ]
    }

    #[test]
    fn shifted_state_equals_the_same_write_at_an_earlier_time() {
        let shifted = states_at(90_000).map(|it| it.shifted_back(80_000));
        assert_eq!(shifted, states_at(10_000));
        assert!(shifted.iter().all(|it| it.written_ms() == 10_000));
    }

    #[test]
    fn shift_before_1970_does_not_make_a_value_permanent() {
        for state in states_at(90_000) {
            let is_permanent = state.expires_at() == Hlc::ZERO;
            let shifted = state.shifted_back(u64::MAX);
            assert_eq!(shifted.is_found(Hlc::from_ms(1)), is_permanent);
        }
    }
}
