//! Decides the next configuration version with one instance of Paxos among the deciders of the current version.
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
//! `configured.rs` applies and distributes the chosen version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::configuration::{
    Chain, Change, Configuration, FORMAT_CONFIGURED, Moves, Proposal, StoreName, deciders,
    same_places,
};
use crate::key::NodeId;
use crate::layout;
use crate::limits::{CHAIN_ATTEMPT_MS, CHAIN_REFUSED_MS, PROPOSED_FOR_MS, STAGE_TURN_MS};
use crate::message::Message;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::quorum::Voters;
use crate::register::acceptor::Acceptor;
use crate::version::Ballot;

use crate::replica::step::Turn;
use crate::replica::stored::read_meta;
use crate::replica::{Replica, Timer};

/// This node's part in deciding the next version.
#[derive(Debug, Default)]
pub(crate) struct ConfigurationConsensus {
    votes: ConfigurationVotes,
    /// What somebody has asked this node for.
    proposal: Option<Proposal>,
    attempt: Option<ConfigurationAttempt>,
    /// No attempt begins before.
    next_at: Duration,
    /// Since when a version is due that nobody has asked for.
    due_since: Option<Duration>,
}

/// What is stored of it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct ConfigurationVotes {
    /// 0 until it needs a name.
    store: StoreName,
    acceptor: Acceptor<Configuration>,
    /// Whether those of an earlier store were taken over, for the next version.
    are_taken_over: bool,
}

#[derive(Debug)]
struct ConfigurationAttempt {
    ballot: Ballot,
    /// Whether it is to name this node's store.
    names_store: bool,
    /// Who promised, with which store.
    promised: BTreeMap<NodeId, StoreName>,
    /// What was accepted under the highest ballot among them.
    newest: Option<(Ballot, Arc<Configuration>)>,
    /// What they were asked to accept, and who has.
    asked: Option<(Arc<Configuration>, BTreeSet<NodeId>)>,
}

impl ConfigurationConsensus {
    pub(crate) fn load(reader: &dyn Reader) -> Result<ConfigurationConsensus, Damaged> {
        Ok(ConfigurationConsensus {
            votes: read_meta(reader, layout::CHAIN)?.unwrap_or_default(),
            ..ConfigurationConsensus::default()
        })
    }

    /// The name of this store; 0 while it has none.
    pub(crate) fn store(&self) -> StoreName {
        self.votes.store
    }

    /// A version is chosen: all that was about it is over.
    pub(crate) fn begin_next(&mut self, turn: &mut Turn<'_>) {
        (self.proposal, self.attempt, self.next_at) = (None, None, Duration::ZERO);
        self.due_since = None;
        let votes = ConfigurationVotes {
            store: self.votes.store,
            ..ConfigurationVotes::default()
        };
        self.keep(turn, votes);
    }

    /// The store may have lost votes: it counts no more under its name.
    pub(crate) fn forget_votes(&mut self, turn: &mut Turn<'_>) {
        self.attempt = None;
        self.keep(turn, ConfigurationVotes::default());
    }

    /// A decider has started anew, perhaps on an empty disk. It may then help to choose another version, unaware of what it had accepted.
    pub(in crate::replica::membership) fn forget_acceptance(&mut self, of: NodeId) {
        if let Some((_, accepted)) = self.attempt.as_mut().and_then(|it| it.asked.as_mut()) {
            accepted.remove(&of);
        }
    }

    /// Whether somebody waits for a version.
    pub(in crate::replica::membership) fn has_proposal(&self) -> bool {
        self.proposal.is_some()
    }

    /// An attempt may begin at once.
    pub(in crate::replica::membership) fn hurry(&mut self) {
        self.next_at = Duration::ZERO;
    }

    fn keep(&mut self, turn: &mut Turn<'_>, votes: ConfigurationVotes) {
        if votes != self.votes {
            self.votes = votes;
            turn.store(Family::Meta, layout::CHAIN.into(), &self.votes);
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

/// Who proposes.
impl Replica {
    /// Somebody wants the next version.
    pub(crate) fn on_propose(&mut self, turn: &mut Turn<'_>, proposal: Proposal) {
        let fits = proposal.after == self.version() && self.changed(&proposal.change).is_some();
        if fits && self.may_configure() {
            self.membership.deciding.proposal = Some(proposal);
            if self.membership.deciding.attempt.is_none() {
                self.membership.deciding.hurry();
            }
            self.look_after_chain(turn);
        }
    }

    /// This node itself wants the next version.
    pub(in crate::replica::membership) fn propose_change(
        &mut self,
        turn: &mut Turn<'_>,
        change: Change,
    ) {
        let proposal = Proposal {
            after: self.version(),
            change,
            deadline: turn.now.monotonic + Duration::from_millis(PROPOSED_FOR_MS),
        };
        self.on_propose(turn, proposal);
    }

    /// The present version with a change; `None` where that can not be made.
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
                // An older version would ignore the zones, and compute other replicas.
                if topology.has_zones()
                    && !self.topology.has_zones()
                    && !self.writes_format_3()
                    && !self.rules.broken(Mutant::ZonesBeforeFormat3)
                {
                    return None;
                }
                let (both, version) = ((&*self.topology, &**topology), self.version() + 1);
                if let Some(it) = &mut next.moves.under_way
                    && self.rules.broken(Mutant::GivenUpTakenBack)
                    && same_places(&it.from, topology)
                {
                    it.given_up.clear();
                }
                let moves = next.moves.followed_by(both, given_up, version).ok()?;
                next.moves = moves.at_rate(*max_rate);
                (next.topology, next.description) = (topology.clone(), description.clone());
                let is_evicted =
                    |it| self.is_evicted(it) && !self.rules.broken(Mutant::EvictedCountedOn);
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

    /// Who decides the next version.
    pub(crate) fn deciders(&self) -> Voters {
        deciders(self.established())
    }

    /// What the next version is to say of moves, where they go on without anybody asking.
    fn moves_due(&self) -> Option<Moves> {
        let is_done = match self.rules.broken(Mutant::LeavesEarly) {
            true => self.membership.moving.done() == self.moves().since,
            false => self.awaited().is_empty(),
        };
        match self.stage().is_some() && is_done {
            true => Some(self.moves().next_stage(self.version() + 1)),
            false => self.absences_due(),
        }
    }

    /// The present version with what has to follow without anybody asking, if anything has.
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

    /// Whether this node is to propose that now. As a rule the first decider does, and the others have nothing left to do.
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

    /// Whether every node reads a format with configurations.
    pub(crate) fn may_configure(&self) -> bool {
        self.membership.configuration.is_some()
            || self.membership.format >= u64::from(FORMAT_CONFIGURED)
    }

    /// Whether every node can read the records and messages of stored format 3.
    pub(crate) fn writes_format_3(&self) -> bool {
        self.membership.format >= u64::from(crate::configuration::FORMAT_3)
    }

    /// The deciders that do not answer or vote, if too few are left to decide the next version.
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

    /// Begins an attempt where one is due: for a proposal, to name this store, or to decide what was accepted and left.
    pub(crate) fn look_after_chain(&mut self, turn: &mut Turn<'_>) {
        let now = turn.now.monotonic;
        if now < self.membership.deciding.next_at || self.is_removed() {
            return;
        }
        self.membership.deciding.attempt = None;
        self.membership
            .deciding
            .proposal
            .take_if(|it| now >= it.deadline);
        // Its ballot has to be above all that the lost store may have promised.
        let names_store = self.membership.configuration.is_some()
            && (self.votes() || self.is_taking_votes())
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
            self.name_store(turn);
        }
        let (ballot, version) = (self.fresh_ballot(turn), self.version() + 1);
        self.membership.deciding.attempt = Some(ConfigurationAttempt {
            ballot,
            names_store,
            promised: BTreeMap::new(),
            newest: None,
            asked: None,
        });
        self.look_at_chain_in(now, CHAIN_ATTEMPT_MS);
        self.tell_deciders(turn, &Chain::Prepare { version, ballot });
    }

    /// At a moment drawn by chance, so that two who propose do not outbid each other for ever.
    fn look_at_chain_in(&mut self, now: Duration, about_ms: u64) {
        self.timers
            .remove(&(self.membership.deciding.next_at, Timer::Chain));
        self.membership.deciding.next_at =
            now + self.random.jitter(Duration::from_millis(about_ms));
        self.set_timer(self.membership.deciding.next_at, Timer::Chain);
    }

    fn tell_deciders(&mut self, turn: &mut Turn<'_>, word: &Chain) {
        for node in self.deciders().nodes() {
            self.send(turn, node, Message::Chain(word.clone()));
        }
    }

    /// Whose votes this node counts.
    fn asked(&self) -> Voters {
        match self
            .membership
            .deciding
            .proposal
            .as_ref()
            .map(|it| &it.change)
        {
            Some(Change::Topology { topology, .. }) if self.rules.broken(Mutant::ChainOfNext) => {
                deciders(topology)
            }
            _ => self.deciders(),
        }
    }

    fn are_enough(&self, has: impl Fn(NodeId) -> bool) -> bool {
        let all = self.asked();
        match self.configuration().is_none() && !self.rules.broken(Mutant::FirstByMajority) {
            true => all.nodes().all(has),
            false => all.reached(has),
        }
    }

    /// A store that is not named counts from the moment in which the promises of an attempt cover the deciders: whatever an earlier store
    /// has helped to choose is among what they tell, and nothing that it has promised comes to anything later.
    fn take_over_votes(&mut self, turn: &mut Turn<'_>, attempt: &mut ConfigurationAttempt) {
        let is_covered = self
            .deciders()
            .covers(|it| attempt.promised.contains_key(&it))
            || self.nobody_knows_more(turn.now.monotonic, attempt)
            || self.rules.broken(Mutant::DeciderTakesFromOne);
        if !attempt.names_store || self.membership.deciding.votes.are_taken_over || !is_covered {
            return;
        }
        attempt
            .newest
            .take_if(|_| self.rules.broken(Mutant::DeciderTakesNothing));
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
        self.membership.deciding.keep(turn, votes);
        // Should one of them forget its promise, this node can tell.
        self.store_all_seen(turn);
    }

    /// Where a quorum of deciders has lost its disks: whether all the others have promised, and no node has a later version. What the lost
    /// ones had chosen alone then is gone with them, and nobody has acted on it.
    fn nobody_knows_more(&self, now: Duration, attempt: &ConfigurationAttempt) -> bool {
        let deciders = self.deciders();
        self.peers.iter().all(|(node, peer)| {
            let is_heard =
                peer.reachable(now) && peer.last_ping.is_some() && !self.is_outdated(*node);
            // A lost decider may vote already. Until it has heard this start, it counts what this node's lost store has accepted.
            let is_spared =
                peer.lost && (peer.echoed > 0 || self.rules.broken(Mutant::LostDeciderUntold));
            is_heard
                && (is_spared || !deciders.contains(*node) || attempt.promised.contains_key(node))
        })
    }

    fn on_chain_promised(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        store: StoreName,
        ballot: Ballot,
        accepted: Option<(Ballot, Arc<Configuration>)>,
    ) {
        let waits = |it: &mut ConfigurationAttempt| it.ballot == ballot && it.asked.is_none();
        let Some(mut attempt) = self.membership.deciding.attempt.take_if(waits) else {
            return;
        };
        attempt.promised.insert(from, store);
        let ballot_of = |it: &Option<(Ballot, _)>| it.as_ref().map(|(ballot, _)| *ballot);
        if ballot_of(&accepted) > ballot_of(&attempt.newest)
            && !self.rules.broken(Mutant::AcceptedVersionIgnored)
        {
            attempt.newest = accepted;
        }
        self.take_over_votes(turn, &mut attempt);
        if self.are_enough(|it| attempt.promised.contains_key(&it)) {
            let newest = attempt.newest.take().map(|(_, newest)| newest);
            let Some(next) = newest.or_else(|| self.wanted_version(&attempt)) else {
                return;
            };
            attempt.asked = Some((next.clone(), BTreeSet::new()));
            // Should one of them forget its promise, this node can tell.
            self.store_all_seen(turn);
            self.tell_deciders(turn, &Chain::Accept { ballot, next });
        }
        self.membership.deciding.attempt = Some(attempt);
    }

    /// The version that this node wants, where none was accepted. One that was left at this node alone is decided all the same.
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

    /// A version that says this of moves. Where that ends one, it names the stores of those who decide from then on.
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

    fn on_chain_accepted(&mut self, turn: &mut Turn<'_>, from: NodeId, ballot: Ballot) {
        let attempt = self.membership.deciding.attempt.as_mut();
        let Some(ConfigurationAttempt {
            asked: Some((next, accepted)),
            ..
        }) = attempt.filter(|it| it.ballot == ballot)
        else {
            return;
        };
        accepted.insert(from);
        let (next, accepted) = (next.clone(), accepted.clone());
        if self.are_enough(|node| accepted.contains(&node)) {
            self.store_all_seen(turn);
            self.learn_configuration(turn, &next);
        }
    }
}

/// Every node.
impl Replica {
    /// Somebody says something about the configuration.
    pub(crate) fn on_chain(&mut self, turn: &mut Turn<'_>, from: NodeId, word: Chain) {
        match word {
            Chain::Chosen(chosen) => self.on_chosen_version(turn, from, &chosen),
            Chain::Prepare { version, ballot } => {
                self.vote_on_version(turn, from, version, ballot, None)
            }
            Chain::Accept { ballot, next } => {
                self.vote_on_version(turn, from, next.version, ballot, Some(&next));
            }
            Chain::Promised {
                ballot,
                store,
                accepted,
            } => self.on_chain_promised(turn, from, store, ballot, accepted),
            Chain::Accepted { ballot } => self.on_chain_accepted(turn, from, ballot),
            Chain::Refused { ballot } => {
                if self
                    .membership
                    .deciding
                    .attempt
                    .as_ref()
                    .is_some_and(|it| it.ballot == ballot)
                {
                    self.look_at_chain_in(turn.now.monotonic, CHAIN_REFUSED_MS);
                }
            }
        }
    }

    /// Promises a ballot, or accepts a version under it.
    fn vote_on_version(
        &mut self,
        turn: &mut Turn<'_>,
        to: NodeId,
        version: u64,
        ballot: Ballot,
        next: Option<&Arc<Configuration>>,
    ) {
        if version <= self.version() {
            return self.tell_configuration(turn, to);
        }
        let remembers = self.is_named()
            || self.membership.deciding.votes.are_taken_over
            || self.rules.broken(Mutant::AnyDisk);
        // The first version may need a region of whose eviction its proposer has not heard.
        let is_evicted =
            |it| self.is_evicted(it) && !self.rules.broken(Mutant::FirstBesideEviction);
        let counts = match self.votes() {
            true if self.configuration().is_none() => !self.deciders().nodes().any(is_evicted),
            true => remembers,
            // Its own vote may be needed for the version that tells of its loss.
            false => remembers && self.is_taking_votes(),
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
        let store = self.name_store(turn);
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
        self.membership.deciding.keep(turn, votes);
        if self.membership.deciding.attempt.is_none() && self.membership.deciding.proposal.is_none()
        {
            // The one who asks is given the time to finish.
            self.look_at_chain_in(turn.now.monotonic, 2 * CHAIN_ATTEMPT_MS);
        }
        match answer {
            Ok(answer) => self.send(turn, to, Message::Chain(answer)),
            // The question came twice.
            Err(nack) if nack.promised == ballot => {}
            Err(_) => self.send(turn, to, Message::Chain(Chain::Refused { ballot })),
        }
    }

    /// The version that this node has accepted, and does not know to be chosen.
    pub fn accepted_configuration(&self) -> Option<&Arc<Configuration>> {
        self.membership.deciding.votes.acceptor.value.as_ref()
    }

    /// Whether this node is a decider, and remembers its votes as far as anybody knows.
    fn is_decider(&self) -> bool {
        self.votes() && self.deciders().contains(self.me.node)
    }

    /// Whether the configuration names this node's store. The only decider has nobody who could name another one.
    fn is_named(&self) -> bool {
        let stores = self.membership.configuration.as_ref().map(|it| &it.stores);
        stores.is_some_and(|stores| {
            stores.get(&self.me.node) == Some(&self.membership.deciding.votes.store)
        }) || self.deciders().nodes().eq([self.me.node])
    }

    /// The name of this store, which gets one if it has none.
    pub(crate) fn name_store(&mut self, turn: &mut Turn<'_>) -> StoreName {
        if self.membership.deciding.votes.store == 0 {
            let votes = ConfigurationVotes {
                store: self.random.next().max(1),
                ..ConfigurationVotes::default()
            };
            self.membership.deciding.keep(turn, votes);
        }
        self.membership.deciding.votes.store
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(ConfigurationVotes);
