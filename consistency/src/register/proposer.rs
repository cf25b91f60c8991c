//! The proposer's rules: computing a base from promises, and a proposal from the base.
//!
//! An [`Attempt`] collects promises for one ballot. A quorum of promises yields a [`Base`]: the accepted value with the highest ballot,
//! merged with the reported eventual states. `Base::apply_batches` applies *batches*, which are lists of operations on the row, to that value.
//!
//! A replica's *eventual state* is the row that results from its applied log entries. To *absorb* that state is to merge it into the value
//! that will be proposed.

use std::sync::Arc;

use crate::key::NodeId;
use crate::mutants::{Mutant, Rules};
use crate::quorum::{Tally, Voters};
use crate::register::batches::Batch;
use crate::register::operation::Outcome;
use crate::register::strong_value::{Place, StrongValue};
use crate::session::Context;
use crate::value::State;
use crate::version::Ballot;

/// A replica's eventual state of a row, with the timestamps that a read of it adds to the session token.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Eventual {
    /// The row's state.
    pub state: State,
    /// The timestamps that a read of the state adds to the session token.
    pub context: Context,
}

/// One acceptor's response to a prepare request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Promise {
    /// The ballot of the acceptor's accepted value.
    pub accepted: Ballot,
    /// The accepted value.
    pub value: Option<Arc<StrongValue>>,
    /// The acceptor's eventual state, if it contains writes that the accepted value lacks.
    pub eventual: Option<Eventual>,
}

/// The prepare phase of one attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// The attempt's ballot, which no other attempt uses.
    pub ballot: Ballot,
    tally: Tally,
    /// The merged promises so far.
    joined: Option<Promise>,
    settled: bool,
}

/// The value to which a batch is applied, computed from a quorum of promises.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Base {
    /// The newest accepted value, with every reported eventual state absorbed.
    pub value: StrongValue,
    /// The ballot of the newest accepted value.
    pub accepted: Ballot,
    /// Whether the base absorbed eventual writes that the accepted value lacked.
    pub absorbed: bool,
    /// Whether all promises reported the same accepted ballot.
    pub settled: bool,
}

impl Promise {
    /// Merges another acceptor's promise: keeps the newer accepted value, and merges the eventual states.
    pub fn join(&mut self, other: Promise) {
        if other.accepted > self.accepted {
            (self.accepted, self.value) = (other.accepted, other.value);
        }
        match (&mut self.eventual, other.eventual) {
            (Some(mine), Some(theirs)) => {
                mine.state.merge(&theirs.state);
                mine.context.join(&theirs.context);
            }
            (none, theirs @ Some(_)) => *none = theirs,
            (_, None) => {}
        }
    }
}

impl Attempt {
    /// Begins an attempt under a fresh ballot.
    pub fn new(ballot: Ballot) -> Attempt {
        Attempt {
            ballot,
            tally: Tally::default(),
            joined: None,
            settled: true,
        }
    }

    /// Counts a promise. Returns the base once a quorum has promised.
    pub fn promise(
        &mut self,
        from: NodeId,
        promise: Promise,
        voters: &Voters,
        rules: Rules,
    ) -> Option<Base> {
        if !self.tally.count(from) {
            return None;
        }
        match &mut self.joined {
            Some(joined) => {
                self.settled &= joined.accepted == promise.accepted;
                joined.join(promise);
            }
            none => *none = Some(promise),
        }
        let reached = self.tally.reached(voters) || rules.broken(Mutant::PrepareQuorumOne);
        let joined = self.joined.clone().filter(|_| reached)?;
        Some(Base::of(joined, self.settled, rules))
    }
}

impl Base {
    /// Computes the base from the merged promises of a quorum. `settled` means that all of them reported the same
    /// accepted ballot.
    pub fn of(joined: Promise, settled: bool, rules: Rules) -> Base {
        let mut base = Base {
            value: joined.value.as_deref().cloned().unwrap_or_default(),
            accepted: joined.accepted,
            absorbed: false,
            settled,
        };
        if let Some(eventual) = &joined.eventual {
            base.absorb(eventual, rules);
        }
        base
    }

    /// Absorbs the proposer's own eventual state. The proposer's client sessions may have seen that state, and the proposer's promise may
    /// not be in the quorum. Without this step, a session could miss its own eventual writes.
    pub fn absorb(&mut self, own: &Eventual, rules: Rules) {
        self.absorbed |= self.value.lacks(&own.state);
        self.value.absorb(&own.state, &own.context, rules);
    }

    /// Absorbs the eventual states that the proposers sent with these batches.
    pub fn absorb_batches(&mut self, batches: &[Batch], rules: Rules) {
        let told = batches.iter().filter_map(|batch| batch.eventual.as_ref());
        for eventual in told.filter(|_| !rules.broken(Mutant::CombinedWithoutView)) {
            self.absorb(eventual, rules);
        }
    }

    /// Applies batches in order. Returns the value to propose under the attempt's ballot, and the outcomes of all
    /// operations, which are valid once the value is chosen.
    pub fn apply_batches(
        mut self,
        batches: &[Batch],
        place: Place,
    ) -> (Arc<StrongValue>, Vec<Outcome>) {
        if self.accepted == Ballot::ZERO {
            let mut floor = place.floor;
            if place.rules.broken(Mutant::FenceRestarts) {
                floor.strong_version = 0;
            }
            self.value.begin_above(&floor);
        }
        let mut outcomes = Vec::new();
        for batch in batches {
            // A proposal has at most 257 batches of 32 operations, so the count fits into a `u16`.
            let first = u16::try_from(outcomes.len()).unwrap_or(u16::MAX);
            outcomes.extend(self.value.apply_batch(batch, first, place));
        }
        (Arc::new(self.value), outcomes)
    }
}
