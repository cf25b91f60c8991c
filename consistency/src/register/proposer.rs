//! The proposer's rules: computing a base from promises, and a proposal from the base.
//!
//! An [`Attempt`] collects promises for one ballot. A quorum of promises yields a [`Base`]: the accepted value with the
//! highest ballot, merged with the reported eventual states. [`Base::propose`] applies batches to that value.

use std::sync::Arc;

use crate::key::NodeId;
use crate::mutants::{Mutant, Rules};
use crate::quorum::{Tally, Voters};
use crate::register::batch::Batch;
use crate::register::strong_value::{Outcome, Place, StrongValue};
use crate::session::Context;
use crate::value::State;
use crate::version::Ballot;

/// A replica's eventual state of a row, with what its readers have seen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Eventual {
    /// The state.
    pub state: State,
    /// Its context.
    pub context: Context,
}

/// One acceptor's answer to a prepare.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Promise {
    /// The ballot of its accepted value.
    pub accepted: Ballot,
    /// That value.
    pub value: Option<Arc<StrongValue>>,
    /// Its eventual state, when the accepted value lacks something of it.
    pub eventual: Option<Eventual>,
}

/// The prepare phase of one attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Attempt {
    /// The ballot; never used again.
    pub ballot: Ballot,
    tally: Tally,
    /// What those who promised hold together.
    joined: Option<Promise>,
    settled: bool,
}

/// What a quorum of promises adds up to: the value to apply the group to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Base {
    /// The newest accepted value, with every reported eventual state absorbed.
    pub value: StrongValue,
    /// Its ballot.
    pub accepted: Ballot,
    /// Whether eventual state was absorbed that the value lacked.
    pub absorbed: bool,
    /// Whether all promises reported the same accepted ballot.
    pub settled: bool,
}

impl Promise {
    /// Takes in what another acceptor holds: the newer accepted value, and the eventual state that either reports.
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

    /// Counts a promise; the base once a quorum has promised.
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
    /// What acceptors hold together, once they are a quorum; `settled` if all reported the same accepted ballot.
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

    /// Takes in what the coordinator itself has applied. A session was told that its coordinator covers all it has seen, and
    /// the coordinator's own promise need not be among the quorum's: without this it could miss its own eventual writes.
    pub fn absorb(&mut self, own: &Eventual, rules: Rules) {
        self.absorbed |= self.value.lacks(&own.state);
        self.value.absorb(&own.state, &own.context, rules);
    }

    /// Takes in what the proposers of these groups have applied, where they handed them over.
    pub fn absorb_all(&mut self, batches: &[Batch], rules: Rules) {
        let told = batches.iter().filter_map(|batch| batch.eventual.as_ref());
        for eventual in told.filter(|_| !rules.broken(Mutant::CombinedWithoutView)) {
            self.absorb(eventual, rules);
        }
    }

    /// Applies groups in order: the value to propose under the attempt's ballot, and the outcomes of all their
    /// operations, to reply with once it is chosen.
    pub fn propose(mut self, batches: &[Batch], place: Place) -> (Arc<StrongValue>, Vec<Outcome>) {
        if self.accepted == Ballot::ZERO {
            let mut floor = place.floor;
            if place.rules.broken(Mutant::FenceRestarts) {
                floor.strong_version = 0;
            }
            self.value.begin_above(&floor);
        }
        let mut outcomes = Vec::new();
        for batch in batches {
            // At most 257 groups of 32 operations.
            let first = u16::try_from(outcomes.len()).unwrap_or(u16::MAX);
            outcomes.extend(self.value.apply_group(batch, first, place));
        }
        (Arc::new(self.value), outcomes)
    }
}
