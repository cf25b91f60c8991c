//! The causal history of a register write, which distinguishes an ordinary overwrite from a concurrent write.
//!
//! Timestamps cannot make this distinction, because the later of two writes may or may not have seen the earlier one.
//! Each write therefore records the write that it replaced, and that write's own history. One timestamp per node is
//! enough, because the writes of one node are ordered.
//!
//! A write's *stamp* is its version. It includes a timestamp and the *strong version*, the number of strong writes to the row that the
//! write has seen.

use crate::clock::{ClockMap, Hlc};
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::version::Stamp;

use super::State;

/// For each node, the timestamp of its newest eventual write that this write replaced, directly or indirectly. An eventual write omits
/// its own node. Strong writes are not listed, because each write's stamp already holds the number of strong writes that it has seen.
/// Regional writes count as eventual writes here.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CausalHistory(ClockMap<NodeId>);

impl CausalHistory {
    /// Computes the history of the write `by`, which replaces the write `before`. `older` is the history of `before`.
    fn over(older: &CausalHistory, before: &Stamp, by: &Stamp) -> CausalHistory {
        let replaced = before.concurrent_writer().map(|node| (node, before.hlc));
        let mut history = ClockMap::new();
        for (node, hlc) in older.0.iter().chain(replaced) {
            if by.concurrent_writer() != Some(node) {
                history.raise(node, hlc);
            }
        }
        CausalHistory(history)
    }

    /// Replaces each timestamp. `map` must not return zero.
    pub(super) fn map_times(&mut self, map: impl Fn(Hlc) -> Hlc) {
        let mut history = ClockMap::new();
        for (node, hlc) in self.0.iter() {
            history.raise(node, map(hlc));
        }
        self.0 = history;
    }
}

impl State {
    /// Records in this register write that it replaces `before`.
    #[must_use]
    pub fn over(mut self, before: Option<&State>) -> State {
        if let (State::Register(write), Some(State::Register(before))) = (&mut self, before) {
            write.val.lineage =
                CausalHistory::over(&before.val.lineage, &before.marker, &write.marker);
        }
        self
    }

    /// Whether this register write replaced the write with the stamp `other`, directly or indirectly.
    pub fn follows(&self, other: &Stamp) -> bool {
        let State::Register(write) = self else {
            return false;
        };
        match other.concurrent_writer() {
            None => write.marker.strong_version >= other.strong_version,
            node if node == write.marker.concurrent_writer() => write.marker.hlc > other.hlc,
            Some(node) => write.val.lineage.0.get(node) >= other.hlc,
        }
    }

    /// Whether this eventual write follows `earlier` through an unbroken sequence of writes by the same node.
    pub(crate) fn continues(&self, earlier: &State) -> bool {
        let (State::Register(write), State::Register(before)) = (self, earlier) else {
            return false;
        };
        let node = write.marker.concurrent_writer();
        node.is_some()
            && node == before.marker.concurrent_writer()
            && write.marker.hlc > before.marker.hlc
            && write.marker.strong_version == before.marker.strong_version
            && write.val.lineage == before.val.lineage
    }
}

/// Encoded within a register's state, in node order.
impl Encode for CausalHistory {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.0.iter().map(|(node, hlc)| (u64::from(node.0), hlc)));
    }
    fn decode(input: &mut Decoder) -> Decoded<CausalHistory> {
        let mut history = ClockMap::new();
        input.pairs("lineage", |node, hlc: Hlc| match u16::try_from(node) {
            Ok(node) if hlc > Hlc::ZERO => {
                history.raise(NodeId(node), hlc);
                true
            }
            _ => false,
        })?;
        Ok(CausalHistory(history))
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(CausalHistory);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::{Ballot, Dot, Origin, Tag};

    fn stamp(node: u16, strong_version: u32, hlc: u64) -> Stamp {
        let origin = Origin {
            node: NodeId(node),
            incarnation: 1,
        };
        let tag = match strong_version > 0 && hlc == 0 {
            true => Tag::Strong(Ballot { n: 1, origin }, 0),
            false => Tag::Entry(Dot { origin, seq: hlc }),
        };
        Stamp {
            strong_version,
            hlc: Hlc(hlc),
            tag,
        }
    }

    fn write(stamp: Stamp, over: Option<&State>) -> State {
        State::register(stamp, None).over(over)
    }

    #[test]
    fn causal_history_contains_exactly_the_writes_that_a_write_replaced() {
        let (a, b, c) = (stamp(1, 0, 10), stamp(2, 0, 20), stamp(1, 0, 30));
        let first = write(a, None);
        let second = write(b, Some(&first));
        let third = write(c, Some(&second));
        assert!(second.follows(&a) && third.follows(&a) && third.follows(&b));
        assert!(!first.follows(&b) && !first.follows(&c) && !second.follows(&c));
        // This write has a later timestamp, but has seen none of the others.
        let alone = write(stamp(3, 0, 40), None);
        assert!(!alone.follows(&a) && !alone.follows(&b) && !alone.follows(&c));
    }

    #[test]
    fn writes_of_one_node_form_a_sequence_until_another_writer_intervenes() {
        let first = write(stamp(1, 0, 10), None);
        let second = write(stamp(1, 0, 20), Some(&first));
        let third = write(stamp(1, 0, 30), Some(&second));
        assert!(third.continues(&first) && third.continues(&second) && !first.continues(&third));
        let other = write(stamp(2, 0, 40), Some(&third));
        let fourth = write(stamp(1, 0, 50), Some(&other));
        assert!(!fourth.continues(&third) && !other.continues(&third));
        let strong = write(stamp(2, 1, 0), Some(&third));
        assert!(!write(stamp(1, 1, 50), Some(&strong)).continues(&third));
    }

    #[test]
    fn write_counts_as_replacing_the_strong_writes_up_to_its_strong_version() {
        let eventual = stamp(1, 0, 10);
        let strong = stamp(1, 1, 0);
        // The same node made both writes, but the strong write may not have seen the eventual write.
        assert!(!write(strong, None).follows(&eventual));
        let over = write(strong, Some(&write(eventual, None)));
        assert!(over.follows(&eventual));
        let after = write(stamp(2, 1, 5), Some(&over));
        assert!(after.follows(&strong) && after.follows(&eventual));
        assert!(!write(stamp(2, 0, 50), None).follows(&strong));
    }

    #[test]
    fn causal_history_decodes_only_from_its_canonical_encoding() {
        let state = write(stamp(3, 0, 30), Some(&write(stamp(2, 0, 20), None)));
        assert_eq!(State::from_record(&state.to_record()), Ok(state));
        let read = |pairs: &[(u64, u64)]| {
            let mut out = Encoder::record();
            out.list(pairs.iter().map(|(node, hlc)| (*node, Hlc(*hlc))));
            CausalHistory::from_record(&out.finish())
        };
        assert!(read(&[(1, 5), (2, 3)]).is_ok());
        for wrong in [
            [(2, 5), (1, 5)],
            [(1, 5), (1, 6)],
            [(1, 5), (1 << 16, 5)],
            [(1, 5), (2, 0)],
        ] {
            assert!(read(&wrong).is_err(), "{wrong:?}");
        }
    }
}
