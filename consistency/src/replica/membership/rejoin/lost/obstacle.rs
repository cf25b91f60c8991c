//! Determines which peers a recovering node needs votes from, and reports why the node cannot vote yet.

use std::collections::BTreeSet;
use std::time::Duration;

use super::RecoveryPhase;
use crate::configuration::Configuration;
use crate::key::NodeId;
use crate::mutants::Mutant;
use crate::port::Family;
use crate::quorum::Voters;
use crate::replica::Replica;
use crate::replica::peer::Peer;

/// Why a node that lost data does not vote yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Obstacle {
    /// It is under way: data or votes are being fetched.
    Fetching,
    /// A record was met that is damaged: the node has to be rebuilt from its peers.
    Damaged,
    /// These hold what is needed, and do not answer or do not vote themselves.
    Silent(Vec<NodeId>),
    /// So many replicas of a shard lost data that what they had decided together may be forgotten: these.
    TooManyLost(Vec<NodeId>),
}

impl Replica {
    /// Why this node does not vote yet, if it lost data.
    pub(crate) fn obstacle(&self, now: Duration) -> Option<Obstacle> {
        if !self.is_lost() {
            return None;
        }
        if self
            .damage
            .as_ref()
            .is_some_and(|it| it.family != Family::Data)
        {
            return Some(Obstacle::Damaged);
        }
        if let Some(lost) = self.too_many_lost() {
            return Some(Obstacle::TooManyLost(lost));
        }
        let silent = |(node, peer): (&NodeId, &Peer)| {
            (self.needs_votes_of(*node, peer) && !peer.is_voting(now)).then_some(*node)
        };
        let mut silent: BTreeSet<NodeId> = self.peers.iter().filter_map(silent).collect();
        silent.extend(self.deciders_unheard());
        if self.awaits_renewal() || self.membership.awaits_gap() {
            let missed = self.deciders_missed(now).into_iter();
            silent.extend(missed.filter(|it| *it != self.me.node));
        }
        match silent.is_empty() {
            true => Some(Obstacle::Fetching),
            false => Some(Obstacle::Silent(silent.into_iter().collect())),
        }
    }

    /// The replicas of a shard that lost data, this one included, if what was decided may have been decided by them alone. Who
    /// told its votes before it lost any counts.
    fn too_many_lost(&self) -> Option<Vec<NodeId>> {
        self.too_many_lost_but(|node, peer| self.has_all_of(node, peer))
    }

    /// A peer has lost data. What it had told may be known to nobody else, and it votes again without asking this node: it may take over
    /// a lower ballot, which then passes for chosen. So all votes are taken over anew, unless those of that peer are needed. Then
    /// the peer waits for this node.
    pub(crate) fn drop_votes_of_lost(&mut self) {
        if self.is_taking_votes()
            && self.too_many_lost_but(|_, _| false).is_none()
            && !self.rules.broken(Mutant::LostVotesHandedOn)
        {
            self.membership.ask_anew_after_loss();
        }
    }

    /// As [`Replica::too_many_lost`], where these count as having told their votes.
    fn too_many_lost_but(&self, has_told: impl Fn(NodeId, &Peer) -> bool) -> Option<Vec<NodeId>> {
        let me = self.me.node;
        let forgot =
            |node, peer: &Peer| (peer.lost || self.is_outdated(node)) && !has_told(node, peer);
        let lost = |node| node == me || self.peers.get(&node).is_some_and(|it| forgot(node, it));
        // A node that is given up will never tell. That matters where this one has committed with it.
        let forgetful = |voters: &Voters, node| {
            lost(node)
                && (!self.remembers(node) || (self.moves().gives_up(node) && voters.contains(me)))
        };
        let region = self.me.region;
        let examples = self.tally.examples().filter_map(|it| self.shards.get(&it));
        let needed = examples.filter(|held| !self.may_recover_without(held));
        let mut all = needed.map(|held| held.placement.servers());
        let voters =
            all.find(|voters| voters.may_know_alone(region, lost, |it| forgetful(voters, it)))?;
        Some(voters.nodes().filter(|node| lost(*node)).collect())
    }

    /// Whether a version gives up nodes whose votes one that has lost data still needs.
    pub(crate) fn strands_lost(&self, next: &Configuration) -> bool {
        let is_lost = |node| {
            let peer = self.peers.get(&node);
            peer.map_or(node == self.me.node && self.is_lost(), |it| it.lost)
        };
        let (is_evicted, remembers) = (|it| self.is_evicted(it), |it| self.remembers(it));
        next.moves
            .strands_lost(&next.topology, is_lost, is_evicted, remembers)
            && !self.rules.broken(Mutant::WitnessGivenUp)
    }

    /// Whether a peer has told its votes of every shard that both hold.
    fn has_all_of(&self, node: NodeId, peer: &Peer) -> bool {
        self.membership.loss.as_ref().is_some_and(|loss| {
            let has = |shard: &_| !loss.fetches.awaits(*shard, node);
            matches!(loss.part, RecoveryPhase::Votes(_)) && peer.shared.iter().all(has)
        })
    }

    /// Whether a peer remembers votes that are not all here. One that has lost data may hold those of this node's lost store until it
    /// has heard of the loss. An old copy of a disk sends heartbeats before it knows of that.
    fn needs_votes_of(&self, node: NodeId, peer: &Peer) -> bool {
        let loss = self.membership.loss.as_ref();
        let untold = loss
            .filter(|_| !self.rules.broken(Mutant::EchoFromBeforeLoss))
            .map_or(0, |it| it.last_ping_before);
        let has_heard = peer.echoed > untold || self.rules.broken(Mutant::LostPeerUntold);
        let remembers = !((peer.lost && has_heard) || self.is_outdated(node));
        remembers && !peer.shared.is_empty() && !self.has_all_of(node, peer)
    }

    /// Whether every replica has told its votes that has not lost data itself.
    pub(super) fn has_all_votes(&self) -> bool {
        let peers = || self.peers.iter().filter(|(_, it)| !it.shared.is_empty());
        !peers().any(|(node, peer)| self.needs_votes_of(*node, peer))
            || (self.rules.broken(Mutant::ReadmittedByOne)
                && peers().any(|(node, peer)| self.has_all_of(*node, peer)))
    }
}
