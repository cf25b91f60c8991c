//! Decides the next configuration version with one instance of Paxos among the *deciders* (configuration voters) of the current version.
//! The *configuration* is the cluster metadata, including the topology, and its versions form the *chain*.
//!
//! A decider can lose its disk, and its votes with it. Each store therefore has a random name, and the configuration
//! lists the name of each decider's store. A decider whose store is not listed must not vote until it has recovered its
//! votes:
//!
//! 1. It collects promises from so many deciders that the remaining ones cannot form a quorum.
//! 2. It adopts the accepted value with the highest ballot. It may now vote on the next version.
//! 3. It proposes a version that lists its new store.
//!
//! No store is listed before the first version, so the first version needs the votes of all deciders. One surviving
//! disk is then enough to remember it.
//!
//! A *move* is a rebalancing. Its progress is part of the configuration, so each of its stages starts with a new
//! version (`reconfigure.rs`).
//!
//! `configured.rs` applies and distributes the chosen version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::configuration::{Chain, Change, Configuration, Moves, Proposal, StoreName, deciders};
use crate::key::NodeId;
use crate::layout;
use crate::limits::{CHAIN_ATTEMPT_MS, CHAIN_REFUSED_MS, PROPOSED_FOR_MS, STAGE_TURN_MS};
use crate::message::Message;
use crate::port::{Damaged, Family, Reader};
use crate::quorum::Voters;
use crate::register::acceptor::Acceptor;
use crate::version::Ballot;

use crate::replica::step::Step;
use crate::replica::stored::read_meta;
use crate::replica::{Replica, Timer};

/// This node's part in deciding the next version.
#[derive(Debug, Default)]
pub(crate) struct ConfigurationConsensus {
    votes: ConfigurationVotes,
    /// The change that this node has been asked to propose.
    proposal: Option<Proposal>,
    attempt: Option<ConfigurationAttempt>,
    /// The earliest time for the next attempt.
    next_at: Duration,
    /// The time at which an automatic change, such as the next stage of a move, became due.
    due_since: Option<Duration>,
}

/// The durable part of the consensus state.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct ConfigurationVotes {
    /// The name of this store. 0 until the store needs a name.
    store: StoreName,
    acceptor: Acceptor<Configuration>,
    /// Whether this store has recovered an earlier store's votes on the next version.
    are_taken_over: bool,
}

#[derive(Debug)]
struct ConfigurationAttempt {
    ballot: Ballot,
    /// Whether the attempt proposes to list this node's store.
    names_store: bool,
    /// The deciders that have promised, each with the name of its store.
    promised: BTreeMap<NodeId, StoreName>,
    /// Of the values that the deciders in `promised` have accepted, the value with the highest ballot.
    newest: Option<(Ballot, Arc<Configuration>)>,
    /// The version in the accept requests, and the deciders that have accepted it.
    accepting: Option<(Arc<Configuration>, BTreeSet<NodeId>)>,
}

impl ConfigurationConsensus {
    pub(crate) fn load(reader: &dyn Reader) -> Result<ConfigurationConsensus, Damaged> {
        Ok(ConfigurationConsensus {
            votes: read_meta(reader, layout::CHAIN)?.unwrap_or_default(),
            ..ConfigurationConsensus::default()
        })
    }

    /// The name of this store, or 0 if it has no name yet.
    pub(crate) fn store(&self) -> StoreName {
        self.votes.store
    }

    /// Resets the state for the next version, after a version has been chosen.
    pub(crate) fn begin_next(&mut self, step: &mut Step<'_>) {
        (self.proposal, self.attempt, self.next_at) = (None, None, Duration::ZERO);
        self.due_since = None;
        let votes = ConfigurationVotes {
            store: self.votes.store,
            ..ConfigurationVotes::default()
        };
        self.keep(step, votes);
    }

    /// Discards the votes and the name of a store that may have lost votes.
    pub(crate) fn forget_votes(&mut self, step: &mut Step<'_>) {
        self.attempt = None;
        self.keep(step, ConfigurationVotes::default());
    }

    /// Stops counting the acceptance of a decider that has restarted. Its disk may be empty, so it could help to choose another version
    /// without knowing what it had accepted.
    pub(in crate::replica::membership) fn forget_acceptance(&mut self, of: NodeId) {
        if let Some((_, accepted)) = self.attempt.as_mut().and_then(|it| it.accepting.as_mut()) {
            accepted.remove(&of);
        }
    }

    /// Whether a requested change is pending.
    pub(in crate::replica::membership) fn has_proposal(&self) -> bool {
        self.proposal.is_some()
    }

    /// Allows the next attempt to start immediately.
    pub(in crate::replica::membership) fn hurry(&mut self) {
        self.next_at = Duration::ZERO;
    }

    fn keep(&mut self, step: &mut Step<'_>, votes: ConfigurationVotes) {
        if votes != self.votes {
            self.votes = votes;
            step.store(Family::Meta, layout::CHAIN.into(), &self.votes);
        }
    }
}

impl Encode for ConfigurationVotes {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.store);
        out.put(&self.acceptor.promised);
        out.put(&self.acceptor.accepted);
        out.option(self.acceptor.value.as_ref());
        out.bool(self.are_taken_over);
    }
    fn decode(input: &mut Decoder) -> Decoded<ConfigurationVotes> {
        Ok(ConfigurationVotes {
            store: input.number("store")?,
            acceptor: Acceptor {
                promised: input.get()?,
                accepted: input.get()?,
                value: input.option()?,
            },
            are_taken_over: !input.is_empty() && input.bool("votes taken over")?,
        })
    }
}

/// The proposer's side.
impl Replica {
    /// Handles a request to propose the next version.
    pub(crate) fn on_propose(&mut self, step: &mut Step<'_>, proposal: Proposal) {
        if proposal.after == self.version() && self.changed(&proposal.change).is_some() {
            self.membership.deciding.proposal = Some(proposal);
            if self.membership.deciding.attempt.is_none() {
                self.membership.deciding.hurry();
            }
            self.advance_chain(step);
        }
    }

    /// Proposes a change on this node's own initiative.
    pub(in crate::replica::membership) fn propose_change(
        &mut self,
        step: &mut Step<'_>,
        change: Change,
    ) {
        let proposal = Proposal {
            after: self.version(),
            change,
            deadline: step.now.monotonic + Duration::from_millis(PROPOSED_FOR_MS),
        };
        self.on_propose(step, proposal);
    }

    /// The current configuration with a change applied. `None` if the change is not allowed.
    fn changed(&self, change: &Change) -> Option<Configuration> {
        let known = self.configuration().map(|it| (**it).clone());
        let mut next = known.unwrap_or_else(|| Configuration::of_files(self.topology.clone()));
        match change {
            Change::Topology {
                topology,
                description,
                given_up,
                max_rate,
            } => {
                let (both, version) = ((&*self.topology, &**topology), self.version() + 1);
                let moves = next.moves.followed_by(both, given_up, version).ok()?;
                next.moves = moves.at_rate(*max_rate);
                (next.topology, next.description) = (topology.clone(), description.clone());
                let is_evicted = |it| self.is_evicted(it);
                let gives_up_more = given_up.iter().any(|it| !self.moves().gives_up(*it));
                if next.moves.needs_evicted(both, given_up, is_evicted)
                    || (gives_up_more && self.strands_lost(&next))
                {
                    return None;
                }
            }
            Change::DefaultLevels(levels) => next.default_levels = levels.clone(),
            Change::Gap(node, gap) => gap.add_to(next.gaps.entry(*node).or_default()),
            Change::Evict(it) => drop(next.evictions.regions.insert(it.region, *it)),
        }
        Some(next)
    }

    /// The configuration voters for the next version.
    pub(crate) fn deciders(&self) -> Voters {
        deciders(self.established())
    }

    /// The move state for the next version, if a move can advance automatically.
    fn moves_due(&self) -> Option<Moves> {
        match self.stage().is_some() && self.awaited().is_empty() {
            true => Some(self.moves().next_stage(self.version() + 1)),
            false => self.absences_due(),
        }
    }

    /// The current configuration with the automatic changes that are due. `None` if there are none.
    fn version_due(&self) -> Option<Configuration> {
        let known = self.configuration()?;
        let (moves, evictions) = (self.moves_due(), self.evictions_due());
        let mut next = match moves {
            Some(moves) => self.with_moves(known, moves),
            None => evictions.is_some().then(|| (**known).clone())?,
        };
        next.evictions = evictions.unwrap_or(next.evictions);
        Some(next)
    }

    /// Whether this node should propose the automatic changes now. Normally the first decider proposes them. The others wait, and then find
    /// nothing left to do.
    fn is_turn_to_propose(&mut self, now: Duration) -> bool {
        if self.version_due().is_none() || !self.is_decider() {
            return false;
        }
        let (me, all) = (self.me.node, self.deciders());
        let before = all
            .nodes()
            .take_while(|it| *it != me)
            .filter(|it| self.peers.get(it).is_some_and(|it| it.reachable(now)));
        let patience = Duration::from_millis(STAGE_TURN_MS) * before.count() as u32;
        now >= *self.membership.deciding.due_since.get_or_insert(now) + patience
    }

    /// The deciders that are unreachable or not voting, if the remaining ones are too few to decide the next version.
    pub(crate) fn deciders_missed(&self, now: Duration) -> Vec<NodeId> {
        let votes = |node| match self.peers.get(&node) {
            Some(peer) => peer.is_voting(now),
            None => self.votes(),
        };
        match self.are_enough(votes) {
            true => Vec::new(),
            false => self.deciders().nodes().filter(|it| !votes(*it)).collect(),
        }
    }

    /// Starts a Paxos attempt if one is due. An attempt proposes a change, adds this node's store to the configuration, or finishes
    /// deciding a version that was accepted but not chosen.
    pub(crate) fn advance_chain(&mut self, step: &mut Step<'_>) {
        let now = step.now.monotonic;
        if now < self.membership.deciding.next_at || self.is_removed() {
            return;
        }
        self.membership.deciding.attempt = None;
        self.membership
            .deciding
            .proposal
            .take_if(|it| now >= it.deadline);
        // Propose to list this node's store if the configuration lacks it. A node that lost its data first waits until the last phase of
        // its recovery, in which it recovers votes. Only then is its clock, and therefore its ballot, above any ballot that the lost store
        // may have promised.
        let names_store = self.membership.configuration.is_some()
            && (self.votes() || self.is_recovering_votes())
            && self.deciders().contains(self.me.node)
            && !self.is_named();
        let is_left = self.membership.deciding.votes.acceptor.value.is_some();
        if !(names_store
            || is_left
            || self.membership.deciding.proposal.is_some()
            || self.is_turn_to_propose(now))
        {
            return;
        }
        if names_store {
            self.name_store(step);
        }
        let (ballot, version) = (self.fresh_ballot(step), self.version() + 1);
        self.membership.deciding.attempt = Some(ConfigurationAttempt {
            ballot,
            names_store,
            promised: BTreeMap::new(),
            newest: None,
            accepting: None,
        });
        self.schedule_chain_timer(now, CHAIN_ATTEMPT_MS);
        self.send_to_deciders(step, &Chain::Prepare { version, ballot });
    }

    /// Sets the chain timer with random jitter, so that two proposers do not preempt each other forever.
    fn schedule_chain_timer(&mut self, now: Duration, about_ms: u64) {
        self.timers
            .remove(&(self.membership.deciding.next_at, Timer::Chain));
        self.membership.deciding.next_at =
            now + self.random.jitter(Duration::from_millis(about_ms));
        self.set_timer(self.membership.deciding.next_at, Timer::Chain);
    }

    fn send_to_deciders(&mut self, step: &mut Step<'_>, word: &Chain) {
        for node in self.deciders().nodes() {
            self.send(step, node, Message::Chain(word.clone()));
        }
    }

    fn are_enough(&self, has: impl Fn(NodeId) -> bool) -> bool {
        let all = self.deciders();
        if self.configuration().is_none() {
            return all.nodes().all(has);
        }
        all.reached(has)
    }

    /// Recovers this node's votes on the next version if the configuration does not list its store. Does nothing until the deciders that
    /// have not promised are too few to form a quorum. The promises then include every value that this node's earlier store helped to
    /// choose, and no proposal that relies on a promise of the earlier store can succeed later.
    fn recover_decider_votes(&mut self, step: &mut Step<'_>, attempt: &mut ConfigurationAttempt) {
        let is_covered = self
            .deciders()
            .covers(|it| attempt.promised.contains_key(&it))
            || self.no_peer_knows_more(step.now.monotonic, attempt);
        if !attempt.names_store || self.membership.deciding.votes.are_taken_over || !is_covered {
            return;
        }
        let newest = attempt.newest.clone();
        let votes = ConfigurationVotes {
            store: self.membership.deciding.votes.store,
            acceptor: Acceptor {
                promised: attempt.ballot,
                accepted: newest.as_ref().map_or(Ballot::ZERO, |it| it.0),
                value: newest.map(|it| it.1),
            },
            are_taken_over: true,
        };
        debug_assert!(
            votes.store != 0,
            "a store has a name before it recovers votes"
        );
        attempt.promised.insert(self.me.node, votes.store);
        self.membership.deciding.keep(step, votes);
        // Record the peers' store sequences, so that this node can detect a peer that forgets its promise.
        self.store_all_seen(step);
    }

    /// Whether all deciders that still have their data have promised, and no node has a later version. This covers the case that a quorum
    /// of deciders has lost its disks: a version that only they had chosen is gone, and no node has acted on it.
    fn no_peer_knows_more(&self, now: Duration, attempt: &ConfigurationAttempt) -> bool {
        let deciders = self.deciders();
        self.peers.iter().all(|(node, peer)| {
            let is_heard =
                peer.reachable(now) && peer.last_ping.is_some() && !self.is_outdated(*node);
            // A decider that has lost its data need not promise, but only if it has acknowledged a heartbeat from this run of this node. It
            // may already be proposing a version, and until it learns of this node's restart, it still counts an acceptance from this
            // node's lost store.
            let is_spared = peer.lost && peer.echoed > 0;
            is_heard
                && (is_spared || !deciders.contains(*node) || attempt.promised.contains_key(node))
        })
    }

    fn on_chain_promised(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        store: StoreName,
        ballot: Ballot,
        accepted: Option<(Ballot, Arc<Configuration>)>,
    ) {
        let waits = |it: &mut ConfigurationAttempt| it.ballot == ballot && it.accepting.is_none();
        let Some(mut attempt) = self.membership.deciding.attempt.take_if(waits) else {
            return;
        };
        attempt.promised.insert(from, store);
        let ballot_of = |it: &Option<(Ballot, _)>| it.as_ref().map(|(ballot, _)| *ballot);
        if ballot_of(&accepted) > ballot_of(&attempt.newest) {
            attempt.newest = accepted;
        }
        self.recover_decider_votes(step, &mut attempt);
        if self.are_enough(|it| attempt.promised.contains_key(&it)) {
            let newest = attempt.newest.take().map(|(_, newest)| newest);
            let Some(next) = newest.or_else(|| self.wanted_version(&attempt)) else {
                return;
            };
            attempt.accepting = Some((next.clone(), BTreeSet::new()));
            // Record the peers' store sequences, so that this node can detect a peer that forgets its promise.
            self.store_all_seen(step);
            self.send_to_deciders(step, &Chain::Accept { ballot, next });
        }
        self.membership.deciding.attempt = Some(attempt);
    }

    /// The version to propose if no promise contained an accepted value. If no change is due, returns the version that this node has
    /// already accepted, if any.
    fn wanted_version(&self, attempt: &ConfigurationAttempt) -> Option<Arc<Configuration>> {
        let (known, deciding) = (self.configuration(), &self.membership.deciding);
        let mut next = match (&deciding.proposal, known) {
            (_, Some(known)) if attempt.names_store => (**known).clone(),
            (Some(proposal), _) => self.changed(&proposal.change)?,
            (None, _) => match self.version_due() {
                Some(due) => due,
                None => return deciding.votes.acceptor.value.clone(),
            },
        };
        next.version = self.version() + 1;
        if known.is_none() {
            next.stores.clone_from(&attempt.promised);
        } else if attempt.names_store {
            next.stores.insert(self.me.node, deciding.votes.store);
        }
        Some(Arc::new(next))
    }

    /// The configuration with this move state. If that ends a move, the result also lists the stores of the new deciders.
    fn with_moves(&self, known: &Configuration, moves: Moves) -> Configuration {
        let mut next = known.clone();
        next.moves = moves;
        if known.moves.under_way.is_some() && next.moves.under_way.is_none() {
            let (old, new) = (self.deciders(), deciders(&self.topology));
            next.stores
                .retain(|node, _| old.contains(*node) && new.contains(*node));
            for node in new.nodes().filter(|it| !old.contains(*it)) {
                let store = self
                    .peers
                    .get(&node)
                    .map_or(self.membership.deciding.store(), |it| it.store);
                next.stores.extend((store != 0).then_some((node, store)));
            }
        }
        next
    }

    fn on_chain_accepted(&mut self, step: &mut Step<'_>, from: NodeId, ballot: Ballot) {
        let attempt = self.membership.deciding.attempt.as_mut();
        let Some(ConfigurationAttempt {
            accepting: Some((next, accepted)),
            ..
        }) = attempt.filter(|it| it.ballot == ballot)
        else {
            return;
        };
        accepted.insert(from);
        let (next, accepted) = (next.clone(), accepted.clone());
        if self.are_enough(|node| accepted.contains(&node)) {
            self.store_all_seen(step);
            self.learn_configuration(step, &next);
        }
    }
}

/// Message dispatch, and the acceptor's side.
impl Replica {
    /// Handles a message of the configuration protocol.
    pub(crate) fn on_chain(&mut self, step: &mut Step<'_>, from: NodeId, word: Chain) {
        match word {
            Chain::Chosen(chosen) => self.on_chosen_version(step, from, &chosen),
            Chain::Prepare { version, ballot } => {
                self.vote_on_version(step, from, version, ballot, None)
            }
            Chain::Accept { ballot, next } => {
                self.vote_on_version(step, from, next.version, ballot, Some(&next));
            }
            Chain::Promised {
                ballot,
                store,
                accepted,
            } => self.on_chain_promised(step, from, store, ballot, accepted),
            Chain::Accepted { ballot } => self.on_chain_accepted(step, from, ballot),
            Chain::Refused { ballot } => {
                if self
                    .membership
                    .deciding
                    .attempt
                    .as_ref()
                    .is_some_and(|it| it.ballot == ballot)
                {
                    self.schedule_chain_timer(step.now.monotonic, CHAIN_REFUSED_MS);
                }
            }
        }
    }

    /// Promises a ballot or, if `next` is set, accepts that version under the ballot.
    fn vote_on_version(
        &mut self,
        step: &mut Step<'_>,
        to: NodeId,
        version: u64,
        ballot: Ballot,
        next: Option<&Arc<Configuration>>,
    ) {
        if version <= self.version() {
            return self.send_configuration(step, to);
        }
        let remembers = self.is_named() || self.membership.deciding.votes.are_taken_over;
        // Do not vote on the first version while a decider's region is *evicted*, that is, excluded by an operator because it is down. The
        // proposer may not know of the eviction, and its version may depend on the evicted region.
        let is_evicted = |it| self.is_evicted(it);
        let counts = match self.votes() {
            true if self.configuration().is_none() => !self.deciders().nodes().any(is_evicted),
            true => remembers,
            // A node that has lost data may vote in the last phase of its recovery, because the version that records its loss may need this
            // vote.
            false => remembers && self.is_recovering_votes(),
        };
        let fits = next.is_none_or(|next| self.fits(next));
        if version > self.version() + 1
            || !self.deciders().contains(self.me.node)
            || !counts
            || !fits
        {
            return;
        }
        debug_assert!(
            version == self.version() + 1,
            "a decider votes only on the next version"
        );
        let store = self.name_store(step);
        let mut votes = self.membership.deciding.votes.clone();
        let acceptor = &mut votes.acceptor;
        let accepted = acceptor.value.clone().map(|it| (acceptor.accepted, it));
        let answer = match next {
            None => acceptor.prepare(ballot).map(|()| Chain::Promised {
                ballot,
                store,
                accepted,
            }),
            Some(next) => acceptor
                .accept(ballot, next, self.rules)
                .map(|_| Chain::Accepted { ballot }),
        };
        self.membership.deciding.keep(step, votes);
        if self.membership.deciding.attempt.is_none() && self.membership.deciding.proposal.is_none()
        {
            // Postpone this node's own next attempt, so that it does not preempt the proposer.
            self.schedule_chain_timer(step.now.monotonic, 2 * CHAIN_ATTEMPT_MS);
        }
        match answer {
            Ok(answer) => self.send(step, to, Message::Chain(answer)),
            // This ballot is already promised, so the request is a duplicate and needs no response.
            Err(nack) if nack.promised == ballot => {}
            Err(_) => self.send(step, to, Message::Chain(Chain::Refused { ballot })),
        }
    }

    /// The version that this node has accepted, and does not know to be chosen.
    pub fn accepted_configuration(&self) -> Option<&Arc<Configuration>> {
        self.membership.deciding.votes.acceptor.value.as_ref()
    }

    /// Whether this node is a decider and is in the `Voting` state.
    fn is_decider(&self) -> bool {
        self.votes() && self.deciders().contains(self.me.node)
    }

    /// Whether the configuration lists this node's store. A sole decider always counts as listed, because no other node could list it.
    fn is_named(&self) -> bool {
        let stores = self.membership.configuration.as_ref().map(|it| &it.stores);
        stores.is_some_and(|stores| {
            stores.get(&self.me.node) == Some(&self.membership.deciding.votes.store)
        }) || self.deciders().nodes().eq([self.me.node])
    }

    /// Returns the name of this store, and generates one if necessary.
    pub(crate) fn name_store(&mut self, step: &mut Step<'_>) -> StoreName {
        if self.membership.deciding.votes.store == 0 {
            let votes = ConfigurationVotes {
                store: self.random.next().max(1),
                ..ConfigurationVotes::default()
            };
            self.membership.deciding.keep(step, votes);
        }
        self.membership.deciding.votes.store
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(ConfigurationVotes);
