//! Reserved ballots: a write in one round trip between regions for the proposer that wrote the row last.
//!
//! An accept request names the ballot that its proposer will use next. An acceptor that accepts the value promises that ballot in the same
//! step; [`Along`] counts these promises. A quorum that did both has answered the next prepare request in advance: it has promised, and its
//! accepted value is the value just chosen. The proposer keeps the ballot ([`Kept`]), and its next *batch* of operations on the row skips
//! the prepare phase.
//!
//! Three rules make this as safe as an ordinary ballot:
//!
//! * An acceptor gives the promise only together with its acceptance of the value.
//! * The proposer applies the next batch to exactly that value.
//! * A reserved ballot is used for one batch, once. After a rejection or a timeout, the proposer takes a new ballot.

use crate::key::NodeId;
use crate::mutants::{Mutant, Rules};
use crate::quorum::{Tally, Voters};
use crate::register::acceptor::Slot;
use crate::register::proposer::Base;
use crate::version::Ballot;

/// The next ballot that an accept request reserves, and the acceptors that have promised it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Along {
    /// The ballot.
    pub ballot: Ballot,
    promised: Tally,
}

/// A ballot that a quorum has promised for the proposer's next batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kept {
    /// The ballot.
    pub ballot: Ballot,
    /// The previous ballot. The quorum accepted its value, so the next batch is applied to that value.
    pub after: Ballot,
}

impl Along {
    /// Creates a count for a ballot that no acceptor has promised yet.
    pub fn new(ballot: Ballot) -> Along {
        Along {
            ballot,
            promised: Tally::default(),
        }
    }

    /// Creates a count for a ballot that the acceptors in `by` have already promised.
    pub fn promised(ballot: Ballot, by: &[NodeId]) -> Along {
        Along {
            ballot,
            promised: by.iter().copied().collect(),
        }
    }

    /// Counts an acceptor that accepted the value and also promised the ballot.
    pub fn count(&mut self, node: NodeId) {
        self.promised.count(node);
    }

    /// The reserved ballot for the next batch, if a quorum promised it while accepting the value of ballot `after`.
    pub fn keep(&self, after: Ballot, voters: &Voters) -> Option<Kept> {
        let ballot = self.ballot;
        let promised = self.promised.reached(voters);
        promised.then_some(Kept { ballot, after })
    }
}

impl Kept {
    /// The value to which the next batch is applied: the previous ballot's value, read from `slot`, the proposer's own acceptor state for
    /// the row. Returns `None` if the slot has another value or has promised a higher ballot. Another proposer has then intervened, so the
    /// batch needs a prepare phase.
    pub fn base(&self, slot: &Slot, rules: Rules) -> Option<Base> {
        let holds = slot.accepted == self.after || rules.broken(Mutant::KeptOnOldValue);
        (holds && slot.promised <= self.ballot).then(|| Base {
            value: slot.value.as_deref().cloned().unwrap_or_default(),
            accepted: slot.accepted,
            absorbed: false,
            settled: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::key::RegionId;
    use crate::register::strong_value::StrongValue;
    use crate::version::Origin;

    fn ballot(n: u64, node: u16) -> Ballot {
        let origin = Origin {
            node: NodeId(node),
            incarnation: 1,
        };
        Ballot { n, origin }
    }

    fn accepted(n: u64) -> Slot {
        let mut slot = Slot::default();
        let value = Arc::new(StrongValue::default());
        slot.accept(ballot(n, 0), &value, Rules::default()).unwrap();
        slot
    }

    #[test]
    fn ballot_is_reserved_once_a_quorum_has_promised_it() {
        let alone = |n: u16| (RegionId(n as u8), vec![NodeId(n)]);
        let voters = Voters::new((0..5).map(alone).collect());
        let (after, next) = (ballot(5, 0), ballot(6, 0));
        let mut along = Along::new(next);
        for node in [0, 1, 1] {
            along.count(NodeId(node));
        }
        assert_eq!(along.keep(after, &voters), None);
        along.count(NodeId(4));
        let kept = Kept {
            ballot: next,
            after,
        };
        assert_eq!(along.keep(after, &voters), Some(kept));
    }

    #[test]
    fn acceptor_promises_the_next_ballot_unless_a_higher_ballot_intervened() {
        let (next, rules) = (ballot(6, 0), Rules::default());
        let mut slot = accepted(5);
        assert!(slot.promise_along(next, rules));
        assert_eq!(slot.promised, next);
        assert!(slot.promise_along(next, rules), "the message came twice");
        assert!(slot.prepare(ballot(6, 1)).is_ok(), "a higher ballot wins");
        assert!(!slot.promise_along(next, rules));
        assert_eq!(slot.promised, ballot(6, 1));
    }

    #[test]
    fn reserved_ballot_builds_only_on_the_value_accepted_with_it() {
        let kept = Kept {
            ballot: ballot(6, 0),
            after: ballot(5, 0),
        };
        let rests = |slot: &Slot| kept.base(slot, Rules::default()).map(|base| base.accepted);
        let mut slot = accepted(5);
        assert_eq!(rests(&slot), Some(kept.after));
        slot.prepare(ballot(7, 1)).unwrap();
        assert_eq!(rests(&slot), None, "another proposer intervened");
        assert_eq!(rests(&accepted(4)), None, "an older value");
        assert_eq!(rests(&Slot::default()), None, "none");
    }
}
