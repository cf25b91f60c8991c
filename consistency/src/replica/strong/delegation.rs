//! Routes and messages for delegation: a strong write in one round trip between regions.
//!
//! [`crate::register::delegation`] explains the protocol. It applies when two regions are a majority, that is, with two
//! or three voting regions. The coordinator picks a route (a *way* in the code) through its own region and the nearest
//! other region that responds. Only one request and one response cross the region boundary.
//!
//! The coordinator accepts last. Its vote completes the quorum, so it logs the value in the same step, and everything
//! that the step sends waits until that vote is durable. The coordinator's promise and its acceptance are both votes,
//! so a node that may have lost votes does not delegate. The promises on the way to the delegate do not wait for a sync
//! (`dependencies.rs`).
//!
//! A ballot is sent along only one route. After a timeout, the coordinator tries the next region with a new ballot.
//! After a rejection, it stops delegating the batch and uses combining or the two ordinary phases. If an earlier
//! attempt took effect, the later attempt finds the batch's number in the value.

use std::sync::Arc;
use std::time::Duration;

use crate::codec::Encode;
use crate::effect::Note;
use crate::key::{NodeId, RegionId, Row, ShardId};
use crate::layout;
use crate::limits::{DELEGATE_BYTES_MAX, DELEGATE_STEP_MS, GROUP_OPERATIONS_MAX, HANDED_MAX};
use crate::message::{Delegate, Delegated, Message, Vote};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::quorum::Voters;
use crate::register::acceptor::Nack;
use crate::register::delegation::{Taken, take};
use crate::register::{Along, Batch, Promise, Promises, Slot, StrongValue};
use crate::request::Path;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::Turn;
use crate::replica::strong::acceptor::promise_of;
use crate::replica::strong::group::{GroupPhase, GroupProposal};

/// A way to a quorum of this region and another one.
#[derive(Clone, Debug)]
pub(crate) struct DelegationRoute {
    /// The other region.
    pub(crate) region: RegionId,
    /// Who comes after this node.
    nodes: Vec<NodeId>,
    round_trip: Duration,
}

impl Replica {
    /// The ways to a quorum that answers, nearest region first. None while this node may not vote, and none where more
    /// than two regions are needed.
    pub(crate) fn ways(&self, now: Duration, shard: ShardId) -> Vec<DelegationRoute> {
        let Some(held) = self.shards.get(&shard).filter(|_| self.may_delegate()) else {
            return Vec::new();
        };
        let (me, voters) = (self.me.node, held.voters());
        if !voters.contains(me) {
            return Vec::new();
        }
        let beside = self.nearest(now, voters, self.me.region);
        let others = voters.regions().keys().filter(|it| **it != self.me.region);
        let way = |region: &RegionId| {
            let mut far = self.nearest(now, voters, *region);
            // The last one executes. A new replica may still lack the watermark, above which a row begins that was forgotten.
            let is_old = |node: &NodeId| held.placement.servers().contains(*node);
            let blind = self.rules.broken(Mutant::LearnerExecutes);
            far.sort_by_key(|node| is_old(node) != blind);
            far.last().filter(|node| is_old(node) || blind)?;
            let trips = far.iter().filter_map(|node| self.peers.get(node));
            let way = DelegationRoute {
                region: *region,
                round_trip: trips.map(|peer| peer.round_trip()).max()?,
                nodes: [&beside[..], &far].concat(),
            };
            let is_on_it = |node| node == me || way.nodes.contains(&node);
            voters.reached(is_on_it).then_some(way)
        };
        let mut ways: Vec<DelegationRoute> = others.filter_map(way).collect();
        ways.sort_by_key(|way| (way.round_trip, way.region));
        ways
    }

    /// The voters of a region that make its majority together with this node, as far as they answer and vote: nearest first. Who was
    /// on a way that was not answered is taken last.
    fn nearest(&self, now: Duration, voters: &Voters, region: RegionId) -> Vec<NodeId> {
        let answers = |node: &NodeId| {
            let peer = self.peers.get(node)?;
            let answers = peer.is_voting(now) && peer.shunned_until <= now;
            answers.then(|| (peer.missed, peer.round_trip(), *node))
        };
        let nodes = voters.regions().get(&region).into_iter().flatten();
        let mut near: Vec<(u8, Duration, NodeId)> = nodes.filter_map(answers).collect();
        near.sort_unstable();
        let mut taken = Vec::new();
        for (.., node) in near {
            if voters.is_wanted(node, |it| it == self.me.node || taken.contains(&it)) {
                taken.push(node);
            }
        }
        taken
    }

    /// Whether this node remembers all its votes: its promise is one, and so is what it accepts.
    pub(crate) fn may_delegate(&self) -> bool {
        self.votes() || self.rules.broken(Mutant::DelegatesWithoutVote)
    }

    /// Delegates the row's group, which somebody waits for, if that takes one round trip; whether it did.
    pub(crate) fn begin_delegation(&mut self, turn: &mut Turn<'_>, row: &Row) -> bool {
        let ways = self.ways(turn.now.monotonic, row.shard());
        let Some(group) = self.group(row) else {
            return false;
        };
        let Some(way) = ways.iter().find(|way| group.suits(way.region)).cloned() else {
            return false;
        };
        let ballot = self.ballot_to_delegate(turn, row);
        let Some((promise, batches)) = self.what_to_ship(turn, row, ballot) else {
            return false;
        };
        let Some(group) = self.group_mut(row) else {
            return false;
        };
        group.delegates.push(way.region);
        group.phase = GroupPhase::Delegate(ballot, way.clone());
        group.round_trips = group.round_trips.saturating_add(1);
        self.fix_group(row);
        let further = (way.nodes.len() - 1) as u32 * Duration::from_millis(DELEGATE_STEP_MS);
        let patience = Replica::late_after(way.round_trip) + further;
        let round = self.next_round_within(turn, row, patience);
        let message = Delegate {
            vote: self.vote(row, round),
            ballot,
            // A way of several replicas is longer than that of a kept ballot; a way of one is not.
            next: (way.nodes.len() > 1).then(|| ballot.following()),
            promises: Promises::of(self.me.node, promise),
            ahead: Vec::new(),
            errands: batches,
        };
        let all = self.rules.broken(Mutant::DelegatedToTwo);
        for way in ways.iter().filter(|it| all || it.region == way.region) {
            let ahead = way.nodes.clone();
            self.pass_on(
                turn,
                Delegate {
                    ahead,
                    ..message.clone()
                },
            );
        }
        true
    }

    /// A fresh ballot; a mutant goes on under that of the delegation before.
    fn ballot_to_delegate(&mut self, turn: &Turn<'_>, row: &Row) -> Ballot {
        let before = self.group(row).and_then(|group| group.delegated_under());
        match before.filter(|_| self.rules.broken(Mutant::DelegationReusesBallot)) {
            Some(ballot) => ballot,
            None => self.fresh_ballot(turn),
        }
    }

    /// This node's own promise, written in this step, and the group with those handed to it. `None` when it promised as
    /// high a ballot, when its record is damaged, or when it is too much to send: then the ordinary way is taken.
    fn what_to_ship(
        &mut self,
        turn: &mut Turn<'_>,
        row: &Row,
        ballot: Ballot,
    ) -> Option<(Promise, Vec<Batch>)> {
        let (mut slot, record) = self.load_row(turn, row).ok()?;
        let batches = self.batches(row);
        let eventual = record.as_ref().map_or(0, |record| bytes_of(&record.state));
        let value = slot.value.as_ref().map_or(0, |it| it.estimated_bytes());
        let shipped: usize = batches.iter().map(bytes_of).sum();
        if shipped + value + eventual > DELEGATE_BYTES_MAX {
            return None;
        }
        let reuses = self.rules.broken(Mutant::DelegationReusesBallot);
        if !reuses || slot.promised != ballot {
            slot.prepare(ballot).ok()?;
        }
        if self.rules.broken(Mutant::ShippedPromiseNotDurable) {
            self.strong.unwritten.insert(row.clone(), ballot);
        } else {
            turn.store(Family::Slot, layout::slot(row, layout::PROMISED), &ballot);
        }
        Some((promise_of(slot, record), batches))
    }

    /// A group comes by: promises beside those who did, and executes it if that makes a quorum.
    pub(crate) fn on_delegate(&mut self, turn: &mut Turn<'_>, from: NodeId, group: Delegate) {
        let short = |batch: &Batch| batch.operations.len() <= GROUP_OPERATIONS_MAX;
        if group.errands.len() > HANDED_MAX + 1 || !group.errands.iter().all(short) {
            // No honest coordinator sends so many.
            return;
        }
        let votes = self.peers.get(&from).is_some_and(|peer| peer.votes);
        let votes = votes || self.rules.broken(Mutant::DelegatesWithoutVote);
        if !votes || group.promises.by.last() != Some(&from) {
            // The promise of who sent it is none. One that votes since a moment is asked again, by the ordinary way.
            return;
        }
        let (mut slot, record) = match self.load_row(turn, &group.vote.row) {
            Ok(loaded) => loaded,
            Err(damage) => {
                self.meet_damage(turn, damage);
                return;
            }
        };
        let Some(held) = self.shards.get(&group.vote.row.shard()) else {
            return;
        };
        let voters = held.voters().clone();
        let place = self.place(turn, &group.vote.row, group.ballot);
        let own = (self.me.node, promise_of(slot.clone(), record));
        let back = group.promises.by.clone();
        match take(
            &mut slot,
            group.promises,
            own,
            &voters,
            &group.errands,
            place,
        ) {
            Err(nack) => self.refuse_delegate(turn, group.vote, group.ballot, nack),
            Ok(Taken::Promised(promises)) => {
                self.store_promise(turn, &group.vote.row, group.ballot);
                // This record reveals an old copy of the previous node's store. It is durable before this node's acceptance leaves.
                self.store_seen_of(turn, from);
                self.pass_on(turn, Delegate { promises, ..group });
            }
            Ok(Taken::Executed(executed)) => {
                let made = Delegated {
                    vote: group.vote,
                    ballot: group.ballot,
                    next: group.next,
                    executed,
                    accepted: Vec::new(),
                    back,
                };
                self.pass_back(turn, from, slot, made);
            }
        }
    }

    /// Sends a group to the next replica on its way. One that ends before a quorum was planned by nobody honest.
    fn pass_on(&mut self, turn: &mut Turn<'_>, mut group: Delegate) {
        if !group.ahead.is_empty() {
            let next = group.ahead.remove(0);
            self.send(turn, next, Message::Delegate(group));
        }
    }

    /// Tells the proposer that a higher ballot is in the way.
    fn refuse_delegate(&mut self, turn: &mut Turn<'_>, vote: Vote, ballot: Ballot, nack: Nack) {
        let refusal = Message::Nack {
            vote,
            ballot,
            promised: nack.promised,
        };
        self.send(turn, ballot.origin.node, refusal);
    }

    /// A group comes back that this node has promised: accepts what was made of it.
    pub(crate) fn on_delegated_back(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        group: Delegated,
    ) {
        let mut slot = match self.load_slot(turn, &group.vote.row) {
            Ok(slot) => slot,
            Err(damage) => {
                self.meet_damage(turn, damage);
                return;
            }
        };
        match slot.accept(group.ballot, &group.executed.value, self.rules) {
            Ok(_) => self.pass_back(turn, from, slot, group),
            Err(nack) => self.refuse_delegate(turn, group.vote, group.ballot, nack),
        }
    }

    /// Writes down what this slot has accepted, and sends it to the next replica on the way back.
    fn pass_back(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        mut slot: Slot,
        mut group: Delegated,
    ) {
        let row = &group.vote.row;
        self.store_accepted(turn, row, group.ballot, &group.executed.value);
        let promised = |next: &Ballot| self.promise_along(turn, row, &mut slot, *next);
        group.next = group.next.filter(promised);
        self.store_seen_of(turn, from);
        group.accepted.push(self.me.node);
        if let Some(next) = group.back.pop() {
            self.send(turn, next, Message::Delegated(group));
        }
    }

    /// The group was executed, and everybody else on its way has accepted what came of it: this node's vote completes
    /// the quorum.
    pub(crate) fn on_delegated(&mut self, turn: &mut Turn<'_>, made: Delegated) {
        let (row, ballot) = (&made.vote.row, made.ballot);
        let delegated = self.group(row).and_then(|group| group.delegated_under());
        if delegated != Some(ballot) {
            return;
        }
        if !self.may_delegate() {
            // What this node accepts counts no more: the others may still choose.
            self.begin_attempt(turn, row);
            return;
        }
        let Some(group) = self.group_mut(row) else {
            return;
        };
        let shared = group.operations.len() > 1;
        let (absorbed, recalled) = (made.executed.absorbed, made.executed.recalled);
        let value = made.executed.value.clone();
        group.phase = GroupPhase::Accept(GroupProposal {
            ballot,
            value: made.executed.value,
            outcomes: made.executed.outcomes,
            along: made.next.map(|next| Along::promised(next, &made.accepted)),
            votes: made.accepted.into_iter().collect(),
            absorbed,
            moment: made.executed.moment,
            path: Path::Delegated,
        });
        let paths = [
            (absorbed, Note::Absorbed),
            (recalled, Note::RequestRecalled),
            (shared, Note::OperationsShared),
        ];
        for (_, note) in paths.into_iter().filter(|(taken, _)| *taken) {
            turn.note(note);
        }
        if self.rules.broken(Mutant::DelegateDecides) {
            self.on_chosen(turn, row);
            return;
        }
        self.accept_delegated(turn, row, ballot, made.next, &value);
    }

    /// This node's own vote on what was made of its group; it counts in this step.
    fn accept_delegated(
        &mut self,
        turn: &mut Turn<'_>,
        row: &Row,
        ballot: Ballot,
        next: Option<Ballot>,
        value: &Arc<StrongValue>,
    ) {
        let mut slot = match self.load_slot(turn, row) {
            Ok(slot) => slot,
            Err(damage) => {
                self.refuse_damaged(turn, row, damage);
                return;
            }
        };
        match slot.accept(ballot, value, self.rules) {
            Ok(_) => {
                turn.note(Note::Delegated);
                self.store_accepted(turn, row, ballot, value);
                let along = next.is_some_and(|next| self.promise_along(turn, row, &mut slot, next));
                turn.count_own_vote();
                self.on_proposal_accepted(turn, self.me.node, row, ballot, along);
            }
            Err(nack) => self.on_proposal_refused(turn, row, nack.promised),
        }
    }

    /// These answered, however late: groups may go their way again.
    pub(crate) fn praise_delegates(&mut self, nodes: &[NodeId]) {
        for node in nodes {
            if let Some(peer) = self.peers.get_mut(node) {
                peer.answers();
            }
        }
    }

    /// A row's group, if it was delegated, did not come back in time: somebody on its way does not answer.
    pub(crate) fn miss_delegates(&mut self, turn: &mut Turn<'_>, row: &Row) {
        let now = turn.now.monotonic;
        let Some(GroupPhase::Delegate(_, way)) = self.group(row).map(|group| &group.phase) else {
            return;
        };
        for node in way.nodes.clone() {
            let peer = self.peers.get_mut(&node);
            if peer.is_some_and(|peer| peer.miss(now)) {
                turn.note(Note::DelegateShunned);
            }
        }
    }
}

pub(crate) fn bytes_of(what: &impl Encode) -> usize {
    what.to_record().len()
}
