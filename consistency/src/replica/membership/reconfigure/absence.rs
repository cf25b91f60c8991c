//! Continues a move without unresponsive nodes, and lets those nodes catch up when they return.
//!
//! An *absent* node keeps its shards, votes and logs. It can miss the last entries of replicas that left during the
//! move, and those writers no longer send heartbeats that would reveal the missing entries. The node therefore fetches
//! each shard from a replica that has completed more stages.
//!
//! `docs/internals/decisions/0031-a-move-does-without-who-is-absent.md` gives the reasons.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::configuration::Moves;
use crate::key::{NodeId, ShardId};
use crate::limits::ABSENT_AFTER_MS;
use crate::message::{Seen, Statement};
use crate::mutants::Mutant;
use crate::quorum::is_majority;
use crate::replica::Replica;
use crate::replica::step::Turn;

/// The peers that do not answer during a move.
#[derive(Debug, Default)]
pub(crate) struct UnresponsivePeers {
    nodes: BTreeSet<NodeId>,
    /// When it is looked at whether the move can do without just these.
    until: Duration,
    /// What the next version is to say if it can.
    proposed: Option<Moves>,
}

/// The others.
impl Replica {
    /// Looks who does not answer. An absent node proposes nothing: it may be the one that does not hear.
    pub(crate) fn watch_silence(&mut self, now: Duration) {
        let moves = self.moves();
        let silent = self.peers.iter();
        let silent = silent.filter(|(node, peer)| !peer.reachable(now) && !moves.gives_up(**node));
        let nodes: BTreeSet<NodeId> = silent.map(|(node, _)| *node).collect();
        let silence = &self.membership.silence;
        let lasts = nodes == silence.nodes;
        if lasts && now < silence.until {
            return;
        }
        let is_due =
            lasts && !nodes.is_subset(&moves.absences.absent) && !moves.does_without(self.me.node);
        let proposed = is_due.then(|| self.moves_without(&nodes));
        self.membership.silence = UnresponsivePeers {
            nodes,
            until: now + Duration::from_millis(ABSENT_AFTER_MS),
            proposed: proposed.flatten(),
        };
    }

    /// What the next version says if the move does without these. Who is absent stays so if that can be: deciders that miss different
    /// nodes would take turns for ever.
    fn moves_without(&self, silent: &BTreeSet<NodeId>) -> Option<Moves> {
        let mut absent = silent.clone();
        // Who is left of a replica set without its majority may have entries that it can not commit, and the others would wait for them.
        let sets = self
            .topology
            .shards()
            .flat_map(|it| self.topology.replicas(it).into_values());
        absent.extend(
            sets.filter(|it| !is_majority(it, |node| !silent.contains(&node)))
                .flatten(),
        );
        let (moves, version) = (self.moves(), self.version() + 1);
        let choices = [&absent | &moves.absences.absent, absent];
        choices
            .iter()
            .find_map(|it| moves.without(&self.topology, it, version))
    }

    /// What the next version is to say of moves since nodes have become absent, or have caught up.
    pub(crate) fn absences_due(&self) -> Option<Moves> {
        if self.stage().is_some() {
            return self.membership.silence.proposed.clone();
        }
        let moves = self.moves();
        let missed = moves.absences.missed.keys().copied();
        let absences = moves.missed_by(missed.filter(|it| self.stage_done_by(*it) < moves.done));
        (absences != moves.absences).then(|| Moves {
            absences,
            ..moves.clone()
        })
    }

    /// What a new replica of a shard can not hear from absent nodes themselves: their closed timestamps, and how far their stores came.
    pub(crate) fn tell_of_absent(
        &mut self,
        turn: &Turn<'_>,
        shard: ShardId,
    ) -> (Vec<Statement>, Vec<(NodeId, Seen)>) {
        let absent = self.moves().absences.absent.clone();
        if absent.is_empty() {
            return Default::default();
        }
        let mut statements = self.statements(turn, shard);
        statements.retain(|it| absent.contains(&it.node));
        let seen = |node| Some((node, self.peers.get(&node)?.seen()));
        (statements, absent.into_iter().filter_map(seen).collect())
    }

    /// Stands witness for absent nodes in the place of who leaves: else nobody might tell one that its store came back shorter.
    pub(crate) fn hear_of_absent(&mut self, turn: &mut Turn<'_>, seen: &[(NodeId, Seen)]) {
        for (node, seen) in seen {
            if !self.rules.broken(Mutant::AbsentUnwitnessed)
                && self.peers.get_mut(node).is_some_and(|it| it.see(*seen))
            {
                self.store_seen(turn, *node);
            }
        }
    }

    /// This node has done stage joint. An absent node's closed timestamp is of the shards that both held when it spoke last: for the new
    /// ones only that counts which their holders have told.
    pub(crate) fn narrow_closed_timestamps(&mut self, turn: &mut Turn<'_>) {
        let me = self.me.node;
        for node in self.moves().absences.absent.clone() {
            let Some(peer) = self.peers.get(&node) else {
                continue;
            };
            let (mut known, mut has_new, mut vouches) = (Vec::new(), false, false);
            let heard = peer.known_everywhere();
            for (shard, held) in &mut self.shards {
                vouches |= held.vouched.iter().any(|(_, by)| *by == node);
                if held.placement.writers().contains(node) {
                    let relayed = held.relayed.entry(node).or_default();
                    match held.placement.is_learner(me) {
                        true => has_new = true,
                        false => *relayed = peer.known(*shard).hlc.max(*relayed),
                    }
                    known.push(*relayed);
                }
            }
            if let Some(least) = known.into_iter().min().filter(|_| has_new)
                && !self.rules.broken(Mutant::AbsentBelievedEverywhere)
            {
                self.set_closed_timestamp(turn, node, least);
                // Other holders tell what the absent node wrote, not how long it vouched for a silent writer. `relayed` keeps what they told.
                if let Some(peer) = self.peers.get_mut(&node)
                    && vouches
                    && !self.rules.broken(Mutant::AbsentVouchesOn)
                {
                    peer.know_at_most(heard);
                }
            }
        }
    }
}

/// The node that was absent.
impl Replica {
    /// Whether stages have ended without this node, and it has not caught up.
    pub(crate) fn has_missed(&self) -> bool {
        self.moves().absences.missed.contains_key(&self.me.node)
            && self.membership.moving.done() < self.moves().done
    }

    /// Whether it may lack entries of former replicas of a shard for that reason.
    pub(crate) fn lacks_missed(&self, shard: ShardId) -> bool {
        self.membership.transfers.lacks_missed(shard) && !self.rules.broken(Mutant::MissedNothing)
    }

    /// The replicas of a shard each of which has all that this node has missed: those that have done the most, if that is more.
    pub(crate) fn hold_what_was_missed(&self, shard: ShardId) -> BTreeSet<NodeId> {
        let moves = self.moves();
        let held = self.shards.get(&shard).filter(|_| self.has_missed());
        let readers = held
            .into_iter()
            .flat_map(|it| it.placement.readers().nodes());
        let has_more =
            |it: &NodeId| moves.done_by(*it) > moves.done_by(self.me.node) && !moves.gives_up(*it);
        let mut nodes: BTreeSet<NodeId> = readers.filter(has_more).collect();
        let rank = |it: &NodeId| (moves.done_by(*it), !moves.does_without(*it));
        let best = nodes.iter().map(rank).max();
        nodes.retain(|it| Some(rank(it)) == best);
        nodes
    }

    /// Writers that have left may have ended logs before what was stated of them: all is stated anew.
    pub(crate) fn forget_what_was_stated(&mut self) {
        let far = self.peers.keys().copied().filter(|it| !self.is_near(*it));
        for node in far.collect::<Vec<_>>() {
            self.forget_stated(node);
        }
    }
}
