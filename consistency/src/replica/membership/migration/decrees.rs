//! Decides the last roster with Paxos among the replicas of one region. A *decree* is a message of this protocol.
//!
//! A *roster* lists the replicas that may write, and the ends of the logs that are closed. A replica's *term* is the period in which it may
//! write. The last roster ends all terms and all logs. Safety rests on three rules:
//!
//! - A majority rejects all further entries before the proposer computes the ends of the logs.
//! - A replica accepts a roster only when it has the entries up to those ends.
//! - A roster that a replica has accepted may be chosen, so the proposer finishes it first. In a store of format 1, such a roster can
//!   close one replica or give it a new term. The last roster is then the version after it.
//!
//! `rosters.rs` applies the chosen roster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::key::{NodeId, ShardId};
use crate::limits::{SEAL_ATTEMPT_MS, SEAL_TURN_MS};
use crate::message::{Message, Run};
use crate::quorum::majority;
use crate::roster::{Acceptor, Decree, Ends, ReplicaSet, Roster, Tail, Version, longest};
use crate::version::{Ballot, Origin, Seq};

use super::rosters::RosterState;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::read_run;

/// A proposal in progress.
#[derive(Clone, Debug)]
pub(crate) struct RosterProposal {
    ballot: Ballot,
    since: Duration,
    /// The replicas that have promised, each with the roster that it had accepted.
    promised: BTreeMap<NodeId, Option<(Ballot, Arc<Roster>)>>,
    /// For each log to be ended, the furthest position that any replica in `promised` has.
    held: Ends,
    /// The roster to be accepted, once it is known.
    roster: Option<Arc<Roster>>,
    /// Whether the accept requests have been sent.
    has_sent_accept: bool,
    accepted: BTreeSet<NodeId>,
}

/// A roster that this node will accept once it has the entries up to the roster's ends.
#[derive(Clone, Debug)]
pub(crate) struct DeferredAccept {
    from: NodeId,
    ballot: Ballot,
    roster: Arc<Roster>,
}

impl Replica {
    /// Proposes the last roster for each of this node's replica sets that lacks it.
    pub(crate) fn propose_rosters(&mut self, step: &mut Step<'_>) {
        for set in self.own_sets() {
            if self.is_roster_due(step.now.monotonic, &set) {
                self.propose_roster(step, &set);
            }
        }
    }

    /// The replica sets that contain this node and at least one other. A *replica set* is the nodes in one region that hold the same
    /// shards.
    fn own_sets(&self) -> Vec<ReplicaSet> {
        let mine = |set: &&ReplicaSet| set.nodes.len() > 1 && set.has(self.me.node);
        self.membership
            .rosters
            .kept
            .keys()
            .filter(mine)
            .cloned()
            .collect()
    }

    /// Whether a set lacks its last roster, and this node knows of no attempt that can still decide a roster.
    fn is_roster_due(&self, now: Duration, set: &ReplicaSet) -> bool {
        let is_recent = |since| now < since + Duration::from_millis(SEAL_ATTEMPT_MS);
        self.membership.rosters.kept.get(set).is_some_and(|kept| {
            let is_busy = kept.proposal.as_ref().is_some_and(|it| is_recent(it.since))
                || (kept.acceptor.unresolved().is_some() && is_recent(kept.accepted_at.0));
            !is_busy && now >= kept.pause_until && !kept.known.is_last()
        })
    }

    fn propose_roster(&mut self, step: &mut Step<'_>, set: &ReplicaSet) {
        let ballot = self.fresh_ballot(step);
        let me = self.me.node;
        let Some(kept) = self.membership.rosters.kept.get_mut(set) else {
            return;
        };
        kept.proposal = Some(RosterProposal {
            ballot,
            since: step.now.monotonic,
            promised: BTreeMap::new(),
            held: Ends::new(),
            roster: None,
            has_sent_accept: false,
            accepted: BTreeSet::new(),
        });
        // The proposer promises last, because a promise stops a replica's writes until the roster is chosen.
        let known = kept.known.clone();
        for node in set.nodes.iter().filter(|node| **node != me) {
            let known = known.clone();
            self.send(step, *node, Message::Roster(Decree::Last { ballot, known }));
        }
    }

    /// Handles a roster message from another replica in this region.
    pub(crate) fn on_decree(&mut self, step: &mut Step<'_>, from: NodeId, decree: Decree) {
        if !self.is_near(from) {
            return;
        }
        match decree {
            Decree::Last { ballot, known } => {
                self.learn_roster(step, &known);
                self.on_roster_prepare(step, from, ballot, &known);
            }
            Decree::Promised {
                ballot,
                accepted,
                held,
            } => self.on_roster_promised(step, from, ballot, accepted, held),
            Decree::Accept { ballot, roster } => {
                self.on_roster_accept(
                    step,
                    DeferredAccept {
                        from,
                        ballot,
                        roster,
                    },
                );
            }
            Decree::Accepted { ballot } => self.on_roster_accepted(step, from, ballot),
            Decree::Refused {
                ballot,
                promised,
                known,
            } => {
                self.learn_roster(step, &known);
                self.on_roster_refused(step, ballot, promised);
            }
            Decree::Lacks { held } => self.on_lacks(step, from, &held),
            Decree::Tails { tails } => self.on_tails(step, tails),
            Decree::Fenced { .. } => {}
        }
    }

    /// Finds the proposal with this ballot.
    fn proposing(&mut self, ballot: Ballot) -> Option<(ReplicaSet, &mut RosterState)> {
        let named = |kept: &RosterState| kept.proposal.as_ref().is_some_and(|p| p.ballot == ballot);
        let mut kept = self.membership.rosters.kept.iter_mut();
        let (set, kept) = kept.find(|(_, kept)| named(kept))?;
        Some((set.clone(), kept))
    }

    fn on_roster_prepare(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ballot: Ballot,
        proposed: &Roster,
    ) {
        let set = proposed.set();
        if !self.votes() {
            return;
        }
        let Some(kept) = self.membership.rosters.kept.get_mut(&set) else {
            return;
        };
        let known = kept.known.clone();
        let version = proposed.version() + 1;
        let accepted = match kept.acceptor.prepare(ballot, version, &known) {
            Ok(accepted) => accepted,
            Err(nack) => {
                self.refuse_roster(step, from, ballot, nack.promised, known);
                return;
            }
        };
        self.store_acceptor(step, &set);
        let held = self.open_logs(&set);
        let promised = Decree::Promised {
            ballot,
            accepted,
            held,
        };
        self.send(step, from, Message::Roster(promised));
    }

    /// Promises a ballot for the next roster of a set, regardless of its content. Proposals under lower ballots then fail, unless this
    /// replica has already accepted them. Returns the resulting acceptor state.
    pub(crate) fn promise_next_roster(
        &mut self,
        step: &mut Step<'_>,
        set: ReplicaSet,
        ballot: Ballot,
    ) -> Option<Acceptor> {
        let kept = self.membership.rosters.kept.get_mut(&set)?;
        if kept.acceptor.promised < ballot {
            kept.acceptor.promised = ballot;
            kept.proposal = kept.proposal.take().filter(|it| it.ballot > ballot);
            self.store_acceptor(step, &set);
        }
        Some(self.membership.rosters.kept.get(&set)?.acceptor.clone())
    }

    /// Makes this node's own acceptor durably reject the entries of its current term. The node writes again after the last roster has
    /// ended its earlier logs.
    pub(crate) fn fence_own_logs(&mut self, step: &mut Step<'_>) {
        let me = self.me.node;
        for set in self.own_sets() {
            if let Some(kept) = self
                .membership
                .rosters
                .kept
                .get_mut(&set)
                .filter(|it| !it.known.is_last())
            {
                let fence = kept.acceptor.fences.entry(me).or_default();
                *fence = (*fence).max(kept.known.version());
                self.store_acceptor(step, &set);
            }
        }
    }

    /// Merges the promises, accepted roster and fences of another replica in this region into the local acceptor. A *fence* is a promise to
    /// reject the entries of a node's term.
    pub(crate) fn join_acceptor(&mut self, step: &mut Step<'_>, set: ReplicaSet, other: &Acceptor) {
        if let Some(kept) = self.membership.rosters.kept.get_mut(&set) {
            let before = kept.acceptor.clone();
            kept.acceptor.join(other);
            let known = kept.known.clone();
            kept.acceptor.learn(&known);
            if kept.acceptor != before {
                self.store_acceptor(step, &set);
            }
        }
    }

    fn refuse_roster(
        &mut self,
        step: &mut Step<'_>,
        to: NodeId,
        ballot: Ballot,
        promised: Ballot,
        known: Arc<Roster>,
    ) {
        let refused = Decree::Refused {
            ballot,
            promised,
            known,
        };
        self.send(step, to, Message::Roster(refused));
    }

    /// The position up to which this node has stored each log of a set's writers. Omits the logs that have ended.
    fn open_logs(&self, set: &ReplicaSet) -> Ends {
        let mut held = Ends::new();
        for shard in self.shards_of(set) {
            let Some(here) = self.shards.get(&shard) else {
                continue;
            };
            let open = |(origin, _): &(&Origin, _)| {
                set.has(origin.node) && !here.ends.contains_key(*origin)
            };
            let logs = here.logs.iter().filter(open);
            let logs = logs.filter(|(_, log)| log.logged > 0);
            held.extend(logs.map(|(origin, log)| ((shard, *origin), log.logged)));
        }
        held
    }

    fn on_roster_promised(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        ballot: Ballot,
        accepted: Option<(Ballot, Arc<Roster>)>,
        held: Ends,
    ) {
        let me = self.me.node;
        let Some((set, kept)) = self.proposing(ballot) else {
            return;
        };
        let Some(proposal) = kept.proposal.as_mut().filter(|p| p.roster.is_none()) else {
            return;
        };
        proposal.promised.insert(from, accepted);
        proposal.held = longest(std::mem::take(&mut proposal.held).into_iter().chain(held));
        let (promised, needed) = (&proposal.promised, majority(set.nodes.len()));
        if promised.len() >= needed {
            self.choose_roster(step, &set);
        } else if promised.len() + 1 == needed && !promised.contains_key(&me) {
            let known = kept.known.clone();
            self.send(step, me, Message::Roster(Decree::Last { ballot, known }));
        }
    }

    /// Selects the roster after a majority has promised: the newest accepted roster if there is one, otherwise the last roster.
    fn choose_roster(&mut self, step: &mut Step<'_>, set: &ReplicaSet) {
        let Some(kept) = self.membership.rosters.kept.get_mut(set) else {
            return;
        };
        let Some(proposal) = &mut kept.proposal else {
            return;
        };
        // Include the roster that this node has accepted, even if this node has not promised. Otherwise that roster might never be decided.
        let accepted = proposal.promised.values().flatten();
        let accepted = accepted.chain(&kept.acceptor.accepted);
        proposal.roster = Some(match accepted.max_by_key(|(ballot, _)| *ballot) {
            Some((_, roster)) => roster.clone(),
            None => Arc::new(kept.known.last(&proposal.held)),
        });
        // Store the peers' store sequences (their counts of writes), so that this node notices if a peer later loses its promise.
        self.store_all_seen(step);
        self.send_roster_accept(step, set);
    }

    /// The logs in which this replica has not reached the roster's end position, each with the local position.
    fn lacking(&self, known: &Roster, roster: &Roster) -> Ends {
        let here = |((shard, origin), end): (&(ShardId, Origin), &Seq)| {
            let held = self.held_to(*shard, *origin);
            let is_held = self.shards.contains_key(shard);
            (is_held && held < *end).then_some(((*shard, *origin), held))
        };
        roster.new_ends(known).filter_map(here).collect()
    }

    /// Sends accept requests for the proposed roster to all replicas, once this node has the entries up to its ends.
    fn send_roster_accept(&mut self, step: &mut Step<'_>, set: &ReplicaSet) {
        let Some(kept) = self.membership.rosters.kept.get(set) else {
            return;
        };
        let Some(proposal) = kept.proposal.as_ref().filter(|p| !p.has_sent_accept) else {
            return;
        };
        let (Some(roster), ballot) = (proposal.roster.clone(), proposal.ballot) else {
            return;
        };
        let held = self.lacking(&kept.known, &roster);
        if !held.is_empty() {
            let others = proposal
                .promised
                .keys()
                .filter(|node| **node != self.me.node);
            for node in others.copied().collect::<Vec<_>>() {
                let held = held.clone();
                self.send(step, node, Message::Roster(Decree::Lacks { held }));
            }
            return;
        }
        if let Some(kept) = self.membership.rosters.kept.get_mut(set)
            && let Some(proposal) = &mut kept.proposal
        {
            proposal.has_sent_accept = true;
        }
        for node in &set.nodes {
            let roster = roster.clone();
            let accept = Decree::Accept { ballot, roster };
            self.send(step, *node, Message::Roster(accept));
        }
    }

    fn on_roster_accept(&mut self, step: &mut Step<'_>, request: DeferredAccept) {
        let set = request.roster.set();
        if !self.votes() {
            return;
        }
        let Some(kept) = self.membership.rosters.kept.get(&set) else {
            return;
        };
        let known = kept.known.clone();
        let (ballot, version) = (request.ballot, request.roster.version());
        if let Err(nack) = kept.acceptor.check(ballot, version, &known) {
            self.refuse_roster(step, request.from, ballot, nack.promised, known);
            return;
        }
        let held = self.lacking(&known, &request.roster);
        let whole = held.is_empty();
        if !whole {
            self.send(step, request.from, Message::Roster(Decree::Lacks { held }));
        }
        let accepted_at = (step.now.monotonic, self.clock.last());
        let Some(kept) = self.membership.rosters.kept.get_mut(&set) else {
            return;
        };
        if !whole {
            kept.waits = Some(request);
            return;
        }
        if kept
            .acceptor
            .accept(ballot, &request.roster, &known)
            .is_err()
        {
            return;
        }
        kept.accepted_at = accepted_at;
        self.store_acceptor(step, &set);
        // This node's earlier reports of its log positions did not mention this roster. Skip a number in the numbered pushes of log entries
        // to each peer, so that peers see a gap and do not combine those reports with later pushes.
        for peer in self.peers.values_mut() {
            peer.skip_push();
        }
        self.send(
            step,
            request.from,
            Message::Roster(Decree::Accepted { ballot }),
        );
    }

    fn on_roster_accepted(&mut self, step: &mut Step<'_>, from: NodeId, ballot: Ballot) {
        let Some((set, kept)) = self.proposing(ballot) else {
            return;
        };
        let Some(proposal) = &mut kept.proposal else {
            return;
        };
        proposal.accepted.insert(from);
        let chosen = proposal.accepted.len() >= majority(set.nodes.len());
        let Some(roster) = proposal.roster.clone().filter(|_| chosen) else {
            return;
        };
        self.learn_roster(step, &roster);
        let up = self.peers.iter().filter(|(_, peer)| peer.up);
        for node in up.map(|(node, _)| *node).collect::<Vec<_>>() {
            self.send_heartbeat(step, node);
        }
        self.schedule_heartbeats(step);
    }

    /// Handles a rejected proposal. Either another replica decides the roster, or this node retries with a higher ballot.
    fn on_roster_refused(&mut self, step: &Step<'_>, ballot: Ballot, promised: Ballot) {
        let pause = self.random.jitter(Duration::from_millis(SEAL_TURN_MS));
        let now = step.now.monotonic;
        if let Some((_, kept)) = self.proposing(ballot).filter(|_| promised > ballot) {
            kept.proposal = None;
            kept.pause_until = now + pause;
        }
    }

    /// Sends the entries after these positions, committed or not, to a replica that lacks them.
    fn on_lacks(&mut self, step: &mut Step<'_>, from: NodeId, lacking: &Ends) {
        let mut budget = self.batches.pull_bytes;
        let mut tails = Vec::new();
        for ((shard, origin), held) in lacking {
            let log = self
                .shards
                .get(shard)
                .and_then(|held| held.logs.get(origin));
            let Some(log) = log.filter(|log| log.logged > *held && budget > 0).copied() else {
                continue;
            };
            let run = match read_run(step, *shard, *origin, held + 1..=log.logged, &mut budget) {
                Ok(run) => run,
                Err(damage) => {
                    self.handle_damage(step, damage);
                    return;
                }
            };
            if run.entries.is_empty() {
                // The entries were truncated. The replica must copy the shard's rows first.
                continue;
            }
            tails.push(Tail {
                shard: *shard,
                origin: *origin,
                term: log.term,
                first: run.first,
                entries: run.entries,
            });
        }
        if !tails.is_empty() {
            self.send(step, from, Message::Roster(Decree::Tails { tails }));
        }
    }

    /// Stores entries of logs that are being ended, which a replica needs before it accepts their ends. Does not acknowledge them.
    fn on_tails(&mut self, step: &mut Step<'_>, tails: Vec<Tail>) {
        let shards: BTreeSet<ShardId> = tails.iter().map(|tail| tail.shard).collect();
        for tail in tails {
            let Tail {
                shard,
                origin,
                term,
                first,
                mut entries,
            } = tail;
            // Store nothing beyond the end that the roster proposes. The writer may continue the log, and would count this replica toward
            // committing the later entries.
            let wanted = (self.wanted_end(shard, origin) + 1).saturating_sub(first);
            entries.truncate(usize::try_from(wanted).unwrap_or(usize::MAX));
            if self.has_ended(shard, origin, term) || entries.is_empty() {
                continue;
            }
            if let Some(held) = self.shards.get_mut(&shard) {
                held.logs.entry(origin).or_default().term = term;
            }
            let run = Run {
                origin,
                first,
                entries,
            };
            self.take_run(step, shard, run, 0);
        }
        let sets = shards
            .into_iter()
            .filter_map(|it| self.own_set(it).cloned());
        for set in sets.collect::<BTreeSet<_>>() {
            self.send_roster_accept(step, &set);
            let kept = self.membership.rosters.kept.get_mut(&set);
            if let Some(waits) = kept.and_then(|kept| kept.waits.take()) {
                self.on_roster_accept(step, waits);
            }
        }
    }

    /// The end of a log according to the rosters that are waiting for entries. 0 if none of them ends the log.
    fn wanted_end(&self, shard: ShardId, origin: Origin) -> Seq {
        let Some(kept) = self.neighbours_of(shard) else {
            return 0;
        };
        let proposed = kept.proposal.as_ref().and_then(|p| p.roster.as_ref());
        let waits = kept.waits.as_ref().map(|waits| &waits.roster);
        let ends = proposed.into_iter().chain(waits);
        let ends = ends.filter_map(|roster| roster.ends().get(&(shard, origin)));
        ends.copied().max().unwrap_or(0)
    }

    /// Whether this replica knows that a log of this region has ended.
    fn has_ended(&self, shard: ShardId, origin: Origin, term: Version) -> bool {
        self.shards.get(&shard).is_none_or(|held| {
            let roster = held.roster_of(self.me.node);
            held.ends.contains_key(&origin)
                || roster.is_some_and(|roster| roster.has_ended(origin.node, term))
        })
    }
}
