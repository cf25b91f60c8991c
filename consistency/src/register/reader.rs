//! The reader's rules: a linearizable read that does not start a new ballot.
//!
//! A read returns only a value that is proven to be chosen. Once a quorum has responded, the candidate is the value
//! with the highest accepted ballot. Either of two facts proves it:
//!
//! * A quorum of the responses has accepted exactly that ballot.
//! * One acceptor knows from a log entry that exactly that ballot was chosen.
//!
//! A *higher* chosen ballot proves nothing about the candidate. A single acceptor may have accepted the candidate, and
//! learned later that another value was chosen.
//!
//! The reader sends an unproven candidate to the acceptors again under its original ballot, which does not disturb any
//! writer. The read is proposed like a write if a response names a higher chosen ballot, or has eventual writes that
//! the candidate lacks. [`Decision`] lists these cases.
//!
//! An acceptor's *eventual state* of a row is the result of the log entries that it has applied. It can contain eventual writes that no
//! accepted value includes yet.

#[cfg(feature = "mutants")]
mod mutants;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::key::NodeId;
use crate::mutants::{Mutant, Rules};
use crate::quorum::Voters;
use crate::register::proposer::Eventual;
use crate::register::strong_value::StrongValue;
use crate::version::Ballot;

/// One acceptor's response to a strong read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadAnswer {
    /// The ballot of the acceptor's accepted value.
    pub accepted: Ballot,
    /// The newest ballot that the acceptor knows to be chosen, from an applied log entry.
    pub chosen: Ballot,
    /// The accepted value.
    pub value: Option<Arc<StrongValue>>,
    /// The acceptor's eventual state, if it contains writes that the accepted value lacks.
    pub eventual: Option<Eventual>,
}

impl ReadAnswer {
    /// Whether a higher ballot is known to be chosen. No decision then uses this answer's value, so the acceptor may omit it.
    pub(crate) fn is_superseded(&self, rules: Rules) -> bool {
        self.accepted < self.chosen && !rules.broken(Mutant::CommitAboveProves)
    }
}

/// The responses to one strong read.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Reading {
    answers: BTreeMap<NodeId, ReadAnswer>,
}

/// The next action of a read, given the responses so far.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// More responses are needed.
    Wait,
    /// This value is chosen, and contains all of the quorum's eventual state.
    Chosen(Ballot, Arc<StrongValue>),
    /// This value may be chosen. Send it again under its original ballot to the acceptors that lack it.
    Resend(Ballot, Arc<StrongValue>),
    /// Propose the read like a write. Either the quorum has eventual state that the value lacks, or no response
    /// contains the newest chosen value.
    Absorb,
}

impl Reading {
    /// Counts a response, and returns the next action.
    pub fn answer(
        &mut self,
        from: NodeId,
        answer: ReadAnswer,
        voters: &Voters,
        rules: Rules,
    ) -> Decision {
        self.answers.entry(from).or_insert(answer);
        let reached = voters.reached(|n| self.answers.contains_key(&n));
        if reached || rules.broken(Mutant::ReadQuorumOne) {
            self.decide(voters, rules)
        } else {
            Decision::Wait
        }
    }

    /// The acceptors that have responded.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.answers.keys().copied()
    }

    /// The acceptors that reported this ballot as accepted.
    pub fn accepted_by(&self, ballot: Ballot) -> impl Iterator<Item = NodeId> + '_ {
        self.answers
            .iter()
            .filter(move |(_, a)| a.accepted == ballot)
            .map(|(node, _)| *node)
    }

    fn decide(&self, voters: &Voters, rules: Rules) -> Decision {
        let answers = || self.answers.values();
        let accepted = answers().map(|a| a.accepted).max().unwrap_or(Ballot::ZERO);
        let chosen = answers().map(|a| a.chosen).max().unwrap_or(Ballot::ZERO);
        let trusts_commit = rules.broken(Mutant::CommitAboveProves);
        if chosen > accepted && !trusts_commit {
            return Decision::Absorb;
        }
        let newest = answers().find(|a| a.accepted == accepted);
        let value = newest
            .and_then(|a| a.value.clone())
            .unwrap_or_else(|| Arc::new(StrongValue::default()));
        let holds = |n| self.answers.get(&n).is_some_and(|a| a.accepted == accepted);
        let proven = chosen == accepted
            || voters.reached(holds)
            || (rules.broken(Mutant::ReadQuorumOne) && answers().all(|a| a.accepted == accepted))
            || (trusts_commit && chosen >= accepted)
            || rules.broken(Mutant::ReadWithoutProof);
        let behind = self.eventual().any(|e| value.lacks(&e.state));
        #[cfg(feature = "mutants")]
        if proven
            && behind
            && let Some(joined) = self.join_without_proposal(&value, rules)
        {
            return Decision::Chosen(accepted, Arc::new(joined));
        }
        match (proven, behind) {
            (true, false) => Decision::Chosen(accepted, value),
            (false, false) => Decision::Resend(accepted, value),
            // The quorum has eventual writes that the value lacks, and the read must return them. Resending the value would not add them,
            // so the read is proposed like a write.
            (_, true) => Decision::Absorb,
        }
    }

    fn eventual(&self) -> impl Iterator<Item = &Eventual> {
        self.answers.values().filter_map(|a| a.eventual.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::RegionId;
    use crate::version::Origin;

    #[test]
    fn read_returns_the_value_that_a_quorum_accepted_even_if_a_response_has_an_older_one() {
        let region = |r: u8| (u16::from(r) * 3..u16::from(r) * 3 + 3).map(NodeId);
        let regions = (0..3).map(|r| (RegionId(r), region(r).collect()));
        let voters = Voters::new(regions.collect());
        let accepted = |n: u64| ReadAnswer {
            accepted: Ballot {
                n,
                origin: Origin {
                    node: NodeId(0),
                    incarnation: 1,
                },
            },
            chosen: Ballot::ZERO,
            value: Some(Arc::new(StrongValue::default())),
            eventual: None,
        };
        let mut reading = Reading::default();
        let rules = Rules::default();
        for (node, n) in [(6, 1), (0, 2), (1, 2), (3, 2)] {
            let decision = reading.answer(NodeId(node), accepted(n), &voters, rules);
            assert_eq!(decision, Decision::Wait);
        }
        let decision = reading.answer(NodeId(4), accepted(2), &voters, rules);
        assert!(matches!(decision, Decision::Chosen(ballot, _) if ballot.n == 2));
    }
}
