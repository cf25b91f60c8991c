//! Routes and messages for delegation: a strong write in one round trip between regions.
//!
//! The coordinator sends a batch of operations along a route of replicas, each of which promises its ballot. The last replica, the
//! *delegate*, executes the batch, and the replicas accept the result on the way back. `register/route.rs` explains the
//! protocol. Delegation applies when two regions are a majority, that is, with two or three voting regions. The coordinator picks a route
//! (a *way* in the code) through its own region and the nearest other region that responds. Only one request and one response cross the
//! region boundary.
//!
//! The coordinator accepts last. Its vote completes the quorum, so it logs the value in the same step, and everything
//! that the step sends waits until that vote is durable. The coordinator's promise and its acceptance are both votes,
//! so a node that may have lost votes does not delegate. The promises on the way to the delegate do not wait for a sync
//! (`dependencies.rs`).
//!
//! A ballot is sent along only one route. After a timeout, the coordinator tries the next region with a new ballot. After a rejection, it
//! stops delegating the batch and either forwards it to the competing proposer (`combining.rs`) or runs the ordinary prepare and accept
//! phases. If an earlier attempt took effect, the later attempt finds the batch's number in the value.
//!
//! A delegate that was merely slow still accepts its own result, with the intents in it. When a later delegation removes the row's last
//! intent, the coordinator therefore also sends the chosen value to the other regions that it has tried.

use std::sync::Arc;
use std::time::Duration;

use crate::codec::{Encode, Encoder};
use crate::effect::Note;
use crate::flow::Class;
use crate::key::{NodeId, RegionId, Row, ShardId};
use crate::layout;
use crate::limits::{DELEGATE_STEP_MS, GROUP_OPERATIONS_MAX, HANDED_MAX};
use crate::message::{Delegate, Delegated, Message, Vote};
use crate::mutants::Mutant;
use crate::port::Family;
use crate::quorum::Voters;
use crate::register::acceptor::Nack;
use crate::register::{Along, Batch, Promise, Promises, Slot, StrongValue, Taken, take_delegated};
use crate::request::Path;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::strong::acceptor::promise_of;
use crate::replica::strong::open_batch::{BatchPhase, BatchProposal};

/// A route through a quorum that consists of this region and one other region.
#[derive(Clone, Debug)]
pub(crate) struct DelegationRoute {
    /// The other region.
    pub(crate) region: RegionId,
    /// The nodes that the batch visits after this node, in order.
    nodes: Vec<NodeId>,
    round_trip: Duration,
    /// When the route was chosen, which is when its batch was sent.
    chosen_at: Duration,
}

impl Replica {
    /// The routes through a reachable quorum, nearest region first. There are none if this node may not vote, or if a quorum
    /// needs more than two regions.
    pub(crate) fn routes(&self, now: Duration, shard: ShardId) -> Vec<DelegationRoute> {
        let Some(held) = self.shards.get(&shard).filter(|_| self.may_delegate()) else {
            return Vec::new();
        };
        let (me, voters) = (self.me.node, held.voters());
        if !voters.contains(me) {
            return Vec::new();
        }
        let beside = self.nearest(now, voters, self.me.region);
        let others = voters.regions().keys().filter(|it| **it != self.me.region);
        let route = |region: &RegionId| {
            let mut far = self.nearest(now, voters, *region);
            // The last node executes the batch, so put a replica that already serves the shard last. A write to a row whose tombstone was
            // collected needs the shard's *watermark*, the upper bound of the collected versions, and a new replica may not have that
            // watermark yet.
            let is_old = |node: &NodeId| held.placement.servers().contains(*node);
            far.sort_by_key(is_old);
            far.last().filter(|node| is_old(node))?;
            let trips = far.iter().filter_map(|node| self.peers.get(node));
            let route = DelegationRoute {
                region: *region,
                round_trip: trips.map(|peer| peer.round_trip()).max()?,
                nodes: [&beside[..], &far].concat(),
                chosen_at: now,
            };
            let is_on_it = |node| node == me || route.nodes.contains(&node);
            voters.reached(is_on_it).then_some(route)
        };
        let mut routes: Vec<DelegationRoute> = others.filter_map(route).collect();
        routes.sort_by_key(|route| (route.round_trip, route.region));
        routes
    }

    /// Selects enough reachable voters of a region for its majority, counting this node. Prefers the voters that respond soonest,
    /// but puts those with recent delegation timeouts last.
    fn nearest(&self, now: Duration, voters: &Voters, region: RegionId) -> Vec<NodeId> {
        let answers = |node: &NodeId| {
            let peer = self.peers.get(node)?;
            let answers = peer.is_voting(now) && peer.avoided_until <= now;
            let latency = peer.round_trip() + peer.link.current(now, Class::Urgent);
            answers.then_some((peer.missed, latency, *node))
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

    /// Whether this node is sure that it has not lost votes. A delegating node votes twice, with its promise and its acceptance.
    pub(crate) fn may_delegate(&self) -> bool {
        self.votes() || self.rules.broken(Mutant::DelegatesWithoutVote)
    }

    /// Delegates the row's batch if a suitable route exists. Returns whether it did.
    pub(crate) fn begin_delegation(&mut self, step: &mut Step<'_>, row: &Row) -> bool {
        let routes = self.routes(step.now.monotonic, row.shard());
        let Some(batch) = self.open_batch(row) else {
            return false;
        };
        let preferred = self.strong.intents.delegate_of(row);
        let suitable = routes.iter().filter(|route| batch.suits(route.region));
        let class = self.class_of_batch(row);
        let latency = |route| self.route_latency(step.now.monotonic, route, class);
        let Some(route) = suitable
            .min_by_key(|it| (Some(it.region) != preferred, latency(*it)))
            .cloned()
        else {
            return false;
        };
        let ballot = self.ballot_to_delegate(step, row);
        let Some((promise, batches)) = self.prepare_delegation(step, row, ballot) else {
            return false;
        };
        let Some(batch) = self.open_batch_mut(row) else {
            return false;
        };
        batch.delegates.push(route.region);
        batch.phase = BatchPhase::Delegate(ballot, route.clone());
        batch.round_trips = batch.round_trips.saturating_add(1);
        self.fix_batch(row);
        let patience = self.delegation_timeout(step.now.monotonic, &route);
        let round = self.next_round_within(step, row, patience);
        let message = Delegate {
            vote: self.vote(row, round),
            ballot,
            // Reserve a ballot for this node's next write (`reserved_ballots.rs`) only if the route has several replicas. Delegation
            // through a single replica is already as fast as a write with a reserved ballot.
            next: (route.nodes.len() > 1).then(|| ballot.following()),
            promises: Promises::of(self.me.node, promise),
            ahead: route.nodes,
            errands: batches,
        };
        if self.rules.broken(Mutant::DelegatedToTwo) {
            for route in routes {
                let mut copy = message.clone();
                copy.ahead = route.nodes;
                self.send_along_route(step, copy);
            }
        } else {
            self.send_along_route(step, message);
        }
        true
    }

    fn delegation_timeout(&self, now: Duration, route: &DelegationRoute) -> Duration {
        let further = (route.nodes.len() - 1) as u32 * Duration::from_millis(DELEGATE_STEP_MS);
        let usual = Replica::timeout_for(route.round_trip) + further;
        let queueing = self.strong.queueing.get(&route.region);
        queueing.map_or(usual, |it| usual.max(route.round_trip + it.allowance(now)))
    }

    /// When a delegation times out, given the queues that have been observed since it began.
    pub(super) fn delegation_ends(&self, now: Duration, route: &DelegationRoute) -> Duration {
        route.chosen_at + self.delegation_timeout(now, route) + self.route_extension(route)
    }

    fn route_extension(&self, route: &DelegationRoute) -> Duration {
        self.extension(route.chosen_at, route.nodes.iter().copied())
    }

    /// When the response would arrive if the batch waited only for busy links.
    fn expected_at(&self, route: &DelegationRoute) -> Duration {
        route.chosen_at + route.round_trip + self.route_extension(route)
    }

    /// The time that a batch of this class would now take on a route.
    fn route_latency(&self, now: Duration, route: &DelegationRoute, class: Class) -> Duration {
        let peers = route.nodes.iter().filter_map(|it| self.peers.get(it));
        let lag = peers.map(|it| it.link.current(now, class)).max();
        route.round_trip + lag.unwrap_or_default()
    }

    /// Returns a new ballot. With the deliberate bug `DelegationReusesBallot`, returns the ballot of the previous delegation instead.
    fn ballot_to_delegate(&mut self, step: &Step<'_>, row: &Row) -> Ballot {
        if self.rules.broken(Mutant::DelegationReusesBallot)
            && let Some(ballot) = self
                .open_batch(row)
                .and_then(|batch| batch.delegated_under())
        {
            return ballot;
        }
        self.fresh_ballot(step)
    }

    /// Writes this node's promise, and returns it with the batches to delegate. Returns `None` if the ballot is not above the current
    /// promise, if the row is damaged, or if the batches are too large. The caller then uses the two ordinary phases.
    fn prepare_delegation(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
    ) -> Option<(Promise, Vec<Batch>)> {
        let (mut slot, record) = self.load_row(step, row).ok()?;
        let batches = self.batches(row);
        if batches.iter().map(bytes_of).sum::<usize>() > self.batches.caps.delegated_bytes {
            return None;
        }
        self.note_stored_value(row, record.as_ref());
        let reuses = self.rules.broken(Mutant::DelegationReusesBallot);
        if !reuses || slot.promised != ballot {
            slot.prepare(ballot).ok()?;
        }
        let promise = promise_of(slot, record);
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::ShippedPromiseNotDurable) {
            self.promise_in_memory(row, ballot);
            return Some((promise, batches));
        }
        step.store(Family::Slot, layout::slot(row, layout::PROMISED), &ballot);
        Some((promise, batches))
    }

    /// Adds this node's promise to a delegated batch. Executes the batch if that completes a quorum, and otherwise forwards it.
    pub(crate) fn on_delegate(&mut self, step: &mut Step<'_>, from: NodeId, delegation: Delegate) {
        let short = |batch: &Batch| batch.operations.len() <= GROUP_OPERATIONS_MAX;
        if delegation.errands.len() > HANDED_MAX + 1 || !delegation.errands.iter().all(short) {
            // A correct coordinator never sends this many batches or operations.
            return;
        }
        let votes = self.peers.get(&from).is_some_and(|peer| peer.votes);
        let votes = votes || self.rules.broken(Mutant::DelegatesWithoutVote);
        if !votes || delegation.promises.by.last() != Some(&from) {
            // Drop the batch, because the sender's promise does not count: the sender is not known to vote, or did not add the last
            // promise. If the sender has only just begun to vote, the ordinary phases will ask it again.
            return;
        }
        let loaded = self.load_row_given(step, &delegation.vote.row, &delegation.promises.joined);
        let (mut slot, record) = match loaded {
            Ok(loaded) => loaded,
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        self.note_stored_value(&delegation.vote.row, record.as_ref());
        let place = self.place(step, &delegation.vote.row, delegation.ballot);
        let Some(held) = self.shards.get(&delegation.vote.row.shard()) else {
            return;
        };
        let own = (self.me.node, promise_of(slot.clone(), record));
        let back = delegation.promises.by.clone();
        match take_delegated(
            &mut slot,
            delegation.promises,
            own,
            held.voters(),
            &delegation.errands,
            place,
        ) {
            Err(nack) => self.refuse_delegate(step, delegation.vote, delegation.ballot, nack),
            Ok(Taken::Promised(promises)) => {
                self.store_promise(step, &delegation.vote.row, delegation.ballot);
                // Record how far the sender's store has advanced, so that this node notices if the sender restarts with an old copy of its
                // store. The record is durable before this node sends its acceptance.
                self.store_seen_of(step, from);
                self.send_along_route(
                    step,
                    Delegate {
                        promises,
                        ..delegation
                    },
                );
            }
            Ok(Taken::Executed(executed)) => {
                let made = Delegated {
                    vote: delegation.vote,
                    ballot: delegation.ballot,
                    next: delegation.next,
                    executed,
                    accepted: Vec::new(),
                    back,
                };
                self.return_along_route(step, from, slot, made);
            }
        }
    }

    /// Sends a batch to the next replica on its route. Drops the batch if the route ends before it reaches a quorum,
    /// which cannot happen with a correct coordinator.
    fn send_along_route(&mut self, step: &mut Step<'_>, mut delegation: Delegate) {
        if !delegation.ahead.is_empty() {
            let next = delegation.ahead.remove(0);
            self.send(step, next, Message::Delegate(delegation));
        }
    }

    /// Reports a higher promised ballot to the proposer.
    fn refuse_delegate(&mut self, step: &mut Step<'_>, vote: Vote, ballot: Ballot, nack: Nack) {
        let refusal = Message::Nack {
            vote,
            ballot,
            promised: nack.promised,
        };
        self.send(step, ballot.origin.node, refusal);
    }

    /// Accepts the result of a delegated batch that this node has promised, on its way back to the proposer.
    pub(crate) fn on_delegated_back(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        delegation: Delegated,
    ) {
        let mut slot = match self.load_slot_to_accept(step, &delegation.vote.row, delegation.ballot)
        {
            Ok(slot) => slot,
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        match slot.accept(delegation.ballot, &delegation.executed.value, self.rules) {
            Ok(_) => self.return_along_route(step, from, slot, delegation),
            Err(nack) => self.refuse_delegate(step, delegation.vote, delegation.ballot, nack),
        }
    }

    /// Stores the accepted value, and sends it to the next replica on the way back.
    fn return_along_route(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        mut slot: Slot,
        mut delegation: Delegated,
    ) {
        let row = &delegation.vote.row;
        self.store_accepted(step, row, delegation.ballot, &delegation.executed.value);
        let promised = |next: &Ballot| self.promise_along(step, row, &mut slot, *next);
        delegation.next = delegation.next.filter(promised);
        self.store_seen_of(step, from);
        delegation.accepted.push(self.me.node);
        if let Some(next) = delegation.back.pop() {
            self.send(step, next, Message::Delegated(delegation));
        }
    }

    /// Handles the result of a delegation, which all other replicas on the route have accepted. This node's vote completes the quorum.
    pub(crate) fn on_delegated(&mut self, step: &mut Step<'_>, made: Delegated) {
        let (row, ballot) = (&made.vote.row, made.ballot);
        let delegated = self
            .open_batch(row)
            .and_then(|batch| batch.delegated_under());
        if delegated != Some(ballot) {
            return;
        }
        if !self.may_delegate() {
            // This node has stopped voting, so it cannot complete the quorum. Start a new attempt, in which the other voters can still
            // choose a value.
            self.begin_attempt(step, row);
            return;
        }
        let outdated = self.note_delegation_result(step.now.monotonic, row, &made.executed.value);
        let Some(batch) = self.open_batch_mut(row) else {
            return;
        };
        let shared = batch.operations.len() > 1;
        let (absorbed, recalled) = (made.executed.absorbed, made.executed.recalled);
        let value = made.executed.value.clone();
        batch.phase = BatchPhase::Accept(BatchProposal {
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
            step.note(note);
        }
        if self.rules.broken(Mutant::DelegateDecides) {
            self.on_chosen(step, row);
            return;
        }
        self.accept_delegated(step, row, ballot, made.next, &value);
        // A ballot has only one value, so this is as safe as the write-back of a read. The responses are ignored.
        for node in outdated {
            let accept = Message::Accept {
                vote: made.vote.clone(),
                ballot,
                value: value.clone(),
                next: None,
            };
            self.send(step, node, accept);
        }
    }

    /// Records the duration and the result of the row's current delegation. Returns the voters that may keep intents which this result has
    /// removed.
    fn note_delegation_result(
        &mut self,
        now: Duration,
        row: &Row,
        value: &StrongValue,
    ) -> Vec<NodeId> {
        let Some(BatchPhase::Delegate(_, route)) = self.open_batch(row).map(|it| &it.phase) else {
            return Vec::new();
        };
        let (region, expected_at) = (route.region, self.expected_at(route));
        let strong = &mut self.strong;
        let Some(batch) = strong
            .coordinators
            .get(row)
            .and_then(|it| it.batch.as_ref())
        else {
            return Vec::new();
        };
        let queueing = strong.queueing.entry(region).or_default();
        queueing.note_response(now, expected_at);
        let regions = strong
            .intents
            .note_delegate(row, region, &batch.delegates, value);
        if regions.is_empty() {
            return Vec::new();
        }
        let Some(voters) = self.shards.get(&row.shard()).map(|it| it.voters()) else {
            return Vec::new();
        };
        let nodes = regions.iter().filter_map(|it| voters.regions().get(it));
        nodes.flatten().copied().collect()
    }

    /// Accepts the result of this node's delegation, and counts that vote in the same step.
    fn accept_delegated(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        next: Option<Ballot>,
        value: &Arc<StrongValue>,
    ) {
        let mut slot = match self.load_slot_to_accept(step, row, ballot) {
            Ok(slot) => slot,
            Err(damage) => {
                self.refuse_damaged(step, row, damage);
                return;
            }
        };
        match slot.accept(ballot, value, self.rules) {
            Ok(_) => {
                step.note(Note::Delegated);
                self.store_accepted(step, row, ballot, value);
                let along = next.is_some_and(|next| self.promise_along(step, row, &mut slot, next));
                step.count_own_vote();
                self.on_proposal_accepted(step, self.me.node, row, ballot, along);
            }
            Err(nack) => self.on_proposal_refused(step, row, nack.promised),
        }
    }

    /// Makes the nodes of a route eligible for delegation again, because they have responded, even if late.
    pub(crate) fn note_delegates_responded(&mut self, now: Duration, response: &Delegated) {
        for queueing in self.strong.queueing.values_mut() {
            queueing.note_late_response(now, response.ballot);
        }
        for node in &response.accepted {
            if let Some(peer) = self.peers.get_mut(node) {
                peer.answers();
            }
        }
    }

    /// Counts a timeout against every node on the route, if the row's batch was delegated.
    pub(crate) fn note_delegation_timeout(&mut self, step: &mut Step<'_>, row: &Row) {
        let now = step.now.monotonic;
        let Some(BatchPhase::Delegate(ballot, route)) = self.open_batch(row).map(|it| &it.phase)
        else {
            return;
        };
        let (ballot, expected_at, route) = (*ballot, self.expected_at(route), route.clone());
        let queueing = self.strong.queueing.entry(route.region).or_default();
        queueing.note_timeout(now, ballot, expected_at);
        for node in route.nodes {
            let peer = self.peers.get_mut(&node);
            if peer.is_some_and(|peer| peer.miss(now)) {
                step.note(Note::DelegateShunned);
            }
        }
    }
}

/// The size of a value's record, which begins with one byte for the format.
pub(crate) fn bytes_of(what: &impl Encode) -> usize {
    1 + Encoder::measure(|out| out.put(what))
}
