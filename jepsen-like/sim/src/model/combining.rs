//! Models combining in `hansa_consistency::replica`: a proposer forwards its batch to another proposer, which proposes
//! both batches together.

use hansa_consistency::clock::Hlc;
use hansa_consistency::mutants::Mutant;
use hansa_consistency::register::{Batch, Combined, Executed, Outcome};
use hansa_consistency::version::{Ballot, ShardEpoch};

use super::proposer::{Group, Phase, Proposal};
use super::world::{Body, Calls, Envelope, PROPOSERS, World};

/// The probability that an attempt is forwarded to another proposer, in thousandths.
const COMBINED_PERMILLE: u64 = 250;

/// A group that another proposer forwarded to this node.
#[derive(Clone, Debug)]
pub(super) struct Handed {
    from: usize,
    round: u64,
    epoch: ShardEpoch,
    pub(super) batch: Batch,
    pub(super) calls: Calls,
}

impl World {
    /// Randomly forwards the node's group to another proposer. Returns whether it did.
    pub(super) fn combines(&mut self, at: usize, round: u64) -> bool {
        let free = |group: &Group| group.handed.is_empty();
        let group = self.nodes[at].coordinator.group.as_ref();
        // Without faults, make no random choices, because the scripted schedules depend on that.
        if !self.faulty || !group.is_some_and(free) || !self.nodes[at].votes {
            return false;
        }
        if !self.random.chance(COMBINED_PERMILLE) {
            return false;
        }
        let number = self.random.below(PROPOSERS as u64) as usize;
        let owner = self.proposer(number);
        let Some(mut batch) = self.own_batch(at).filter(|_| owner != at) else {
            return false;
        };
        let Batches { calls, .. } = self.batches(at);
        batch.eventual = self.eventual_unproven(at);
        self.ask(at, owner, round, Body::Combine(batch, calls));
        let coordinator = &mut self.nodes[at].coordinator;
        if let Some(mut group) = coordinator.group.take() {
            group.proposed = true;
            group.phase = Phase::Combine(owner);
            coordinator.away.push(group);
        }
        self.next_group(at);
        true
    }

    /// Returns the node's own group as a batch, or `None` if the group has no calls.
    fn own_batch(&self, at: usize) -> Option<Batch> {
        let group = self.nodes[at].coordinator.group.as_ref()?;
        let known = &self.history.calls;
        let operations = group.calls.iter().map(|c| known[*c].operation.clone());
        let batch = Batch {
            proposer: self.nodes[at].origin,
            group: group.number,
            oldest: self.nodes[at].coordinator.oldest()?,
            operations: operations.collect(),
            eventual: None,
        };
        (!group.calls.is_empty()).then_some(batch)
    }

    /// Returns the batches for the node's next ballot, with all their calls.
    pub(super) fn batches(&self, at: usize) -> Batches {
        let group = self.nodes[at].coordinator.group.as_ref();
        let handed = group.map_or(&[][..], |group| &group.handed);
        let own = self.own_batch(at).into_iter();
        let others = handed.iter().map(|handed| handed.batch.clone());
        let mut calls = group.map_or_else(Vec::new, |group| group.calls.clone());
        calls.extend(handed.iter().flat_map(|handed| &handed.calls));
        Batches {
            batches: own.chain(others).collect(),
            calls,
        }
    }

    /// Handles a group forwarded by another proposer.
    pub(super) fn on_combine(&mut self, question: Envelope) {
        let Envelope {
            from,
            to: at,
            epoch,
            round,
            body: Body::Combine(batch, calls),
        } = question
        else {
            return;
        };
        let handed = Handed {
            from,
            round,
            epoch,
            batch,
            calls,
        };
        let coordinator = &mut self.nodes[at].coordinator;
        let number = handed.batch.group;
        let other = |it: &Handed| it.from != from || it.batch.group != number;
        coordinator.handed.retain(other);
        coordinator.handed.push(handed);
        if coordinator.group.is_none() {
            self.begin_group(at);
        }
    }

    /// Sends the results of a chosen ballot to the proposers whose groups it included.
    pub(super) fn answer_handed(&mut self, at: usize, group: &Group, proposal: &Proposal) {
        let mut outcomes = proposal.outcomes.iter().skip(proposal.calls.len()).cloned();
        for handed in &group.handed {
            let count = handed.batch.operations.len();
            let outcomes: Vec<Outcome> = outcomes.by_ref().take(count).collect();
            let combined = Combined {
                executed: Executed {
                    value: proposal.value.clone(),
                    outcomes,
                    absorbed: false,
                    recalled: false,
                    moment: Hlc::ZERO,
                },
                voters: proposal.votes.nodes().iter().copied().collect(),
                round_trips: 1,
                busy: true,
            };
            self.counts.combined += 1;
            self.send(Envelope {
                from: at,
                to: handed.from,
                epoch: handed.epoch,
                round: handed.round,
                body: Body::Combined(proposal.ballot, combined),
            });
        }
    }

    /// Handles the reply that a forwarded group was chosen under another proposer's ballot.
    pub(super) fn on_combined(
        &mut self,
        at: usize,
        from: usize,
        round: u64,
        ballot: Ballot,
        combined: Combined,
    ) {
        let away = &mut self.nodes[at].coordinator.away;
        let asked = |group: &Group| {
            let to = matches!(group.phase, Phase::Combine(owner) if owner == from);
            to && group.round == round
        };
        let Some(position) = away.iter().position(asked) else {
            return;
        };
        let mut group = away.swap_remove(position);
        group.phase = Phase::Accept(Proposal {
            ballot,
            value: combined.executed.value,
            calls: group.calls.clone(),
            outcomes: combined.executed.outcomes,
            votes: combined.voters.into_iter().collect(),
            along: None,
        });
        self.conclude_group(at, &group);
        self.next_group(at);
    }

    /// Proposes an overdue forwarded group locally, if no other group is in progress.
    pub(super) fn take_back(&mut self, at: usize) {
        let (now, patience) = (self.now, self.patience());
        let coordinator = &mut self.nodes[at].coordinator;
        let overdue = |group: &Group| now > group.since + patience;
        if coordinator.group.is_none()
            && let Some(position) = coordinator.away.iter().position(overdue)
        {
            coordinator.group = Some(coordinator.away.swap_remove(position));
            self.begin_attempt(at);
        }
    }

    /// Replies to the other proposers before the ballot is chosen. Only a mutant does this.
    pub(super) fn answer_handed_early(&mut self, at: usize) {
        let group = self.nodes[at].coordinator.group.clone();
        if self.rules.broken(Mutant::CombinedBeforeChosen)
            && let Some(group) = group
            && let Phase::Accept(proposal) = &group.phase
        {
            self.answer_handed(at, &group, proposal);
        }
    }
}

/// The groups that are proposed under one ballot.
pub(super) struct Batches {
    pub(super) batches: Vec<Batch>,
    /// The calls of their operations, in order.
    pub(super) calls: Calls,
}
