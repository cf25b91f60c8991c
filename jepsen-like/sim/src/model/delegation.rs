//! Models delegation in `hansa_consistency::replica`. A batch travels from node to node until a quorum has promised.
//! The last node executes the batch, and each node accepts the result on the way back.
//!
//! The product routes a batch through two regions. The model allows any route that reaches a quorum, including routes
//! through five regions.

use hansa_consistency::key::NodeId;
use hansa_consistency::message::{Delegate, Delegated, Vote};
use hansa_consistency::mutants::Mutant;
use hansa_consistency::register::{Along, Promise, Promises, Taken, take_delegated};
use hansa_consistency::version::Ballot;

use super::combining::Batches;
use super::proposer::{Phase, Proposal};
use super::world::{Body, Calls, Envelope, World};

/// The probability that an eligible attempt is delegated, in thousandths.
const DELEGATED_PERMILLE: u64 = 500;

impl World {
    /// Randomly delegates the node's group under a new ballot. Returns whether it did.
    pub(super) fn delegated(&mut self, at: usize, round: u64, ballot: Ballot) -> bool {
        let votes = self.nodes[at].votes || self.rules.broken(Mutant::DelegatesWithoutVote);
        if !self.faulty || !votes || !self.random.chance(DELEGATED_PERMILLE) {
            return false;
        }
        let Some(promise) = self.own_promise(at, ballot) else {
            return false;
        };
        let ahead = self.way(at);
        let Batches { batches, calls } = self.batches(at);
        let Some(group) = &mut self.nodes[at].coordinator.group else {
            return false;
        };
        group.proposed = true;
        group.phase = Phase::Delegate(ballot);
        let message = Delegate {
            vote: Vote {
                row: self.row.clone(),
                epoch: self.nodes[at].epoch,
                round,
            },
            ballot,
            next: self.random.chance(500).then(|| ballot.following()),
            promises: Promises::of(NodeId(at as u16), promise),
            ahead: ahead.clone(),
            errands: batches,
        };
        if self.rules.broken(Mutant::DelegatedToTwo) {
            let ahead = self.way(at);
            let again = Delegate {
                ahead,
                ..message.clone()
            };
            self.pass_on(at, again, calls.clone());
        }
        self.pass_on(at, message, calls);
        true
    }

    /// Picks a random route whose nodes form a quorum with this node.
    fn way(&mut self, at: usize) -> Vec<NodeId> {
        let mut others: Vec<NodeId> = (0..self.nodes.len())
            .filter(|node| *node != at)
            .map(|node| NodeId(node as u16))
            .collect();
        let mut way = Vec::new();
        let me = NodeId(at as u16);
        while !self.voters.reached(|it| it == me || way.contains(&it)) {
            let next = self.random.below(others.len() as u64) as usize;
            way.push(others.swap_remove(next));
        }
        way
    }

    /// Stores and returns the proposer's own promise, or returns `None` if it has promised a higher ballot.
    fn own_promise(&mut self, at: usize, ballot: Ballot) -> Option<Promise> {
        let node = &mut self.nodes[at];
        let reused = self.rules.broken(Mutant::DelegationReusesBallot);
        if !reused || node.slot.promised != ballot {
            node.slot.prepare(ballot).ok()?;
        }
        if !self.rules.broken(Mutant::ShippedPromiseNotDurable) {
            node.written = node.slot.clone();
        }
        Some(self.promise(at))
    }

    /// Sends a group to the next node on its route.
    fn pass_on(&mut self, at: usize, mut group: Delegate, calls: Calls) {
        if !group.ahead.is_empty() {
            let next = group.ahead.remove(0);
            let vote = group.vote.clone();
            self.send_on(at, next, &vote, Body::Delegate(group, calls));
        }
    }

    /// Sends a message with the proposer's epoch and round.
    fn send_on(&mut self, at: usize, to: NodeId, vote: &Vote, body: Body) {
        self.send(Envelope {
            from: at,
            to: usize::from(to.0),
            epoch: vote.epoch,
            round: vote.round,
            body,
        });
    }

    /// Handles a delegated group on its outbound route. Returns the rejection for the proposer, if any.
    pub(super) fn on_delegate(&mut self, at: usize, group: Delegate, calls: Calls) -> Option<Body> {
        let ballot = group.ballot;
        let place = self.place(at, ballot);
        let own = self.promise(at);
        let parent = own.accepted.max(group.promises.joined.accepted);
        let mut slot = self.nodes[at].slot.clone();
        let own = (NodeId(at as u16), own);
        let back = group.promises.by.clone();
        match take_delegated(
            &mut slot,
            group.promises,
            own,
            &self.voters,
            &group.errands,
            place,
        ) {
            Err(nack) => return Some(Body::Nack(nack.promised)),
            Ok(Taken::Promised(promises)) => {
                self.nodes[at].slot = slot;
                self.nodes[at].written = self.nodes[at].slot.clone();
                self.pass_on(at, Delegate { promises, ..group }, calls);
            }
            Ok(Taken::Executed(executed)) => {
                self.nodes[at].slot = slot;
                self.name_calls(ballot, parent, &executed.value, &calls, &executed.outcomes);
                let made = Delegated {
                    vote: group.vote,
                    ballot,
                    next: group.next,
                    executed,
                    accepted: Vec::new(),
                    back,
                };
                self.pass_back(at, made);
            }
        }
        None
    }

    /// Handles an executed group on its return route. Returns the rejection for the proposer, if any.
    pub(super) fn on_delegated_back(&mut self, at: usize, group: Delegated) -> Option<Body> {
        let slot = &mut self.nodes[at].slot;
        match slot.accept(group.ballot, &group.executed.value, self.rules) {
            Ok(_) => self.pass_back(at, group),
            Err(nack) => return Some(Body::Nack(nack.promised)),
        }
        None
    }

    /// Stores this node's acceptance, and forwards the group to the next node on the return route.
    fn pass_back(&mut self, at: usize, mut group: Delegated) {
        let (node, rules) = (&mut self.nodes[at], self.rules);
        let promised = |next: &Ballot| node.slot.promise_along(*next, rules);
        group.next = group.next.filter(promised);
        node.written = node.slot.clone();
        self.ledger.accepted(group.ballot, &group.executed.value);
        self.holds(at);
        group.accepted.push(NodeId(at as u16));
        if let Some(next) = group.back.pop() {
            let vote = group.vote.clone();
            self.send_on(at, next, &vote, Body::Delegated(group));
        }
    }

    /// Handles the return of a group to its proposer. All other nodes on the route have accepted the result, so the
    /// proposer accepts it too.
    pub(super) fn on_delegated(&mut self, at: usize, made: Delegated) {
        let ballot = made.ballot;
        let Some(group) = &mut self.nodes[at].coordinator.group else {
            return;
        };
        if !matches!(group.phase, Phase::Delegate(open) if open == ballot) {
            return;
        }
        if !self.nodes[at].votes && !self.rules.broken(Mutant::DelegatesWithoutVote) {
            // The node lost its vote in the meantime.
            self.begin_attempt(at);
            return;
        }
        let Some(group) = &mut self.nodes[at].coordinator.group else {
            return;
        };
        let value = made.executed.value.clone();
        let decides = self.rules.broken(Mutant::DelegateDecides);
        group.phase = Phase::Accept(Proposal {
            ballot,
            value: made.executed.value,
            calls: group.calls.clone(),
            outcomes: made.executed.outcomes,
            along: made.next.map(|next| Along::promised(next, &made.accepted)),
            votes: made.accepted.into_iter().collect(),
        });
        self.counts.delegated += 1;
        if decides || !self.nodes[at].votes {
            // Only a mutant gets here without a vote. It counts its own acceptance anyway.
            self.on_chosen(at);
            return;
        }
        let Some(group) = &self.nodes[at].coordinator.group else {
            return;
        };
        let round = group.round;
        self.ask(at, at, round, Body::Accept(ballot, value, made.next));
    }
}
