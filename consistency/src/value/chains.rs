//! Converts a state for another cluster, for example when a backup is restored there.
//!
//! Eventual writes are identified by their *origin*, the node and incarnation that made them. Origins are random and never reused, so they
//! are valid in any cluster. The increments, adds and removes of strong operations are instead numbered along the row's *chain*, its
//! sequence of chosen values. Each cluster starts its own chain from the beginning. If two chains were merged directly, a counter would
//! keep only the larger of their two totals, and a remove from one chain would cancel future adds in the other.
//!
//! The conversion therefore assigns these parts to a synthetic origin that represents the chains of the source cluster.
//! If the state returns to that cluster, the conversion is reversed, so no cluster ever stores its own synthetic
//! origin. Chains only grow, so a state that is moved twice, or an older and a newer state, merge as they would in the
//! source cluster.

use crdts::VClock;

use crate::key::{ClusterId, NodeId};
use crate::version::{Ballot, Origin};

use super::{Actor, Element, State, raise};

/// An upper bound for real node numbers. A topology has far fewer nodes.
const NODES_END: u16 = 1 << 15;

/// The synthetic origin that represents the chains of a cluster.
fn chains_of(cluster: ClusterId) -> Origin {
    Origin {
        node: NodeId(NODES_END | (cluster.0 >> 32) as u16),
        incarnation: (cluster.0 as u32).max(1),
    }
}

impl State {
    /// Converts a row's state from cluster `from`, so that it can be merged with the rows of cluster `to`.
    #[must_use]
    pub fn moved(self, from: ClusterId, to: ClusterId) -> State {
        if from == to {
            return self;
        }
        let (theirs, ours) = (chains_of(from), chains_of(to));
        match self {
            // A register needs no conversion. Its count of strong writes only orders writes, and does not identify them.
            State::Register(_) => self,
            // A distinct count does not depend on the cluster.
            State::Distinct(_) => self,
            // Quotas have no strong writes.
            State::Quota(_) => self,
            State::Counter(counter) => {
                State::Counter(counter.with_actors(|actor| moved(actor, theirs, ours)))
            }
            State::Element(element) => State::Element(element.moved(theirs, ours)),
            State::Siblings(siblings) => {
                State::Siblings(siblings.with_actors(|actor| moved(actor, theirs, ours)))
            }
        }
    }
}

/// Converts an actor for the target cluster.
fn moved(actor: Actor, theirs: Origin, ours: Origin) -> Actor {
    match actor {
        Actor::Strong => Actor::Origin(theirs),
        Actor::Origin(origin) if origin == ours => Actor::Strong,
        other => other,
    }
}

impl Element {
    fn moved(self, theirs: Origin, ours: Origin) -> Element {
        let Element {
            mut adds,
            strong_add,
            mut removed,
            removed_strong,
            expiries,
        } = self;
        // Reverse an earlier conversion: adds and removes under the target cluster's synthetic origin become strong adds and removes
        // again.
        let take_own_version =
            |clock: &mut VClock<Origin>| clock.dots.remove(&ours).unwrap_or(0) as u32;
        let (added, removed_here) = (take_own_version(&mut adds), take_own_version(&mut removed));
        raise(
            &mut adds,
            theirs,
            strong_add.map_or(0, |dot| u64::from(dot.0)),
        );
        raise(&mut removed, theirs, u64::from(removed_strong));
        Element {
            adds,
            // If this cluster still has the original add, the original must win the merge. The zero ballot sorts below it.
            strong_add: (added > 0).then_some((added, Ballot::ZERO, 0)),
            removed,
            removed_strong: removed_here,
            expiries: expiries.with_actors(|actor| moved(actor, theirs, ours)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Counter;

    const HOME: ClusterId = ClusterId(0x1111_2222_3333_4444);
    const AWAY: ClusterId = ClusterId(0x5555_6666_7777_8888);

    fn origin(node: u16) -> Origin {
        Origin {
            node: NodeId(node),
            incarnation: 7,
        }
    }

    fn ballot(n: u64) -> Ballot {
        Ballot {
            n,
            origin: origin(0),
        }
    }

    /// A counter to which strong increments have added `strong`, and eventual increments have added 2.
    fn counter(strong: u64) -> State {
        let mut counter = Counter::of(Actor::Strong, (strong, 0));
        counter.merge(&Counter::of(Actor::Origin(origin(1)), (2, 0)));
        State::Counter(counter)
    }

    fn merged(mut one: State, other: &State) -> State {
        one.merge(other);
        one
    }

    #[test]
    fn strong_increments_of_two_clusters_add_up_and_are_never_counted_twice() {
        let there = State::Counter(Counter::of(Actor::Strong, (3, 1)));
        let once = merged(there, &counter(5).moved(HOME, AWAY));
        assert_eq!(once.total(), Ok(5 + 2 + 2));
        let again = merged(once.clone(), &counter(5).moved(HOME, AWAY));
        assert_eq!(again, once);
        // A later state of the same chain takes the place of the earlier one.
        let later = merged(once.clone(), &counter(6).moved(HOME, AWAY));
        assert_eq!(later.total(), Ok(6 + 2 + 2));
        // Back in the first cluster, nothing counts twice, and the other cluster's increments are included.
        let home = merged(counter(6), &once.moved(AWAY, HOME));
        assert_eq!(home.total(), Ok(6 + 2 + 2));
    }

    #[test]
    fn counter_reset_of_another_cluster_cancels_only_that_clusters_increments() {
        let deleted = State::counter_reset(Some(&counter(5))).moved(HOME, AWAY);
        let there = State::Counter(Counter::of(Actor::Strong, (3, 0)));
        let there = merged(merged(there, &deleted), &counter(5).moved(HOME, AWAY));
        assert_eq!(there.total(), Ok(3));
        let home = merged(counter(6), &there.moved(AWAY, HOME));
        assert_eq!(home.total(), Ok(3 + 1));
    }

    #[test]
    fn removal_from_another_cluster_does_not_cancel_a_future_add() {
        let mut removed = Element::strongly_added((8, ballot(1), 0));
        removed.merge(&removed.remove_observed());
        assert!(!removed.is_live());
        let moved = State::Element(removed).moved(HOME, AWAY);
        let first_add = State::Element(Element::strongly_added((1, ballot(9), 0)));
        assert!(merged(moved.clone(), &first_add).present());
        // The removal still cancels the add that it observed, even if that add was converted earlier.
        let add = State::Element(Element::strongly_added((8, ballot(1), 0)));
        assert!(!merged(add.clone().moved(HOME, AWAY), &moved).present());
        assert!(!merged(add, &moved.moved(AWAY, HOME)).present());
    }

    #[test]
    fn strong_add_can_be_removed_in_the_target_cluster() {
        let add = State::Element(Element::strongly_added((4, ballot(1), 0)));
        let moved = add.clone().moved(HOME, AWAY);
        assert!(moved.present());
        let State::Element(there) = &moved else {
            panic!("its type changed")
        };
        let removal = State::Element(there.remove_observed());
        assert!(!merged(moved, &removal).present());
        assert!(!merged(add, &removal.moved(AWAY, HOME)).present());
    }
}
