//! Determines which peers a recovering node needs votes from, and reports why the node cannot vote yet.
//!
//! A node's *votes* are the promises and accepted values that it holds as a Paxos acceptor. A node that has lost its data must copy the
//! accepted values of its peers before it is *readmitted* and votes again (`lost.rs`). An operator *force-removes* a node that is
//! permanently gone.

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
    /// Recovery is in progress: the node is fetching rows or votes.
    Fetching,
    /// The node found a damaged record, and must be rebuilt from its peers.
    Damaged,
    /// Recovery needs these nodes, but they are unreachable or not voting.
    Silent(Vec<NodeId>),
    /// These replicas of a shard have lost their data. They could have chosen a value without the other replicas, so that value may be
    /// gone.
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
        silent.extend(self.awaited_deciders());
        if self.awaits_renewal() || self.membership.awaits_gap() {
            let missed = self.deciders_missed(now).into_iter();
            silent.extend(missed.filter(|it| *it != self.me.node));
        }
        match silent.is_empty() {
            true => Some(Obstacle::Fetching),
            false => Some(Obstacle::Silent(silent.into_iter().collect())),
        }
    }

    /// The replicas of a shard that lost data, including this node, if they could have chosen a value on their own. A peer that sent its
    /// votes before its loss does not count as lost.
    fn too_many_lost(&self) -> Option<Vec<NodeId>> {
        self.too_many_lost_except(|node, peer| self.has_all_of(node, peer))
    }

    /// Restarts vote recovery after a peer has also lost its data.
    ///
    /// The peer may have sent this node a vote that no other node has now. The peer is readmitted without querying this node, so it could
    /// recover a value with a lower ballot, which would then appear to be chosen. The restart discards the votes that this node has copied
    /// so far.
    ///
    /// Recovery is not restarted if too many replicas have lost data to recover without that peer's votes. In that case the peer waits for
    /// this node.
    pub(crate) fn drop_votes_of_lost(&mut self) {
        if self.is_recovering_votes() && self.too_many_lost_except(|_, _| false).is_none() {
            self.membership.restart_recovery_requests();
        }
    }

    /// Like [`Replica::too_many_lost`], but `has_told` selects the peers that count as having sent their votes.
    fn too_many_lost_except(
        &self,
        has_told: impl Fn(NodeId, &Peer) -> bool,
    ) -> Option<Vec<NodeId>> {
        let me = self.me.node;
        let forgot =
            |node, peer: &Peer| (peer.lost || self.is_outdated(node)) && !has_told(node, peer);
        let lost = |node| node == me || self.peers.get(&node).is_some_and(|it| forgot(node, it));
        // `forgetful` selects the nodes that can no longer tell where this region's logs end. A force-removed node counts too if it shares
        // the shard with this node, because the two may have committed entries together and it will never respond.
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

    /// Whether the configuration `next` force-removes nodes whose votes a recovering node still needs.
    pub(crate) fn strands_lost(&self, next: &Configuration) -> bool {
        let is_lost = |node| {
            let peer = self.peers.get(&node);
            peer.map_or(node == self.me.node && self.is_lost(), |it| it.lost)
        };
        let (is_evicted, remembers) = (|it| self.is_evicted(it), |it| self.remembers(it));
        next.moves
            .strands_lost(&next.topology, is_lost, is_evicted, remembers)
    }

    /// Whether a peer has sent its votes for every shard that both nodes hold.
    fn has_all_of(&self, node: NodeId, peer: &Peer) -> bool {
        self.membership.loss.as_ref().is_some_and(|loss| {
            let has = |shard: &_| !loss.fetches.awaits(*shard, node);
            matches!(loss.part, RecoveryPhase::Votes(_)) && peer.shared.iter().all(has)
        })
    }

    /// Whether a peer has votes that this node still needs. A peer that has lost its own data is skipped only after it has heard of this
    /// node's loss, because until then it may hold votes that it copied from this node's lost store. The peer has heard of the loss once it
    /// has acknowledged (*echoed*) a heartbeat that this node sent after detecting the loss.
    fn needs_votes_of(&self, node: NodeId, peer: &Peer) -> bool {
        let loss = self.membership.loss.as_ref();
        let untold = loss.map_or(0, |it| it.last_ping_before);
        let has_heard = peer.echoed > untold;
        let remembers = !((peer.lost && has_heard) || self.is_outdated(node));
        remembers && !peer.shared.is_empty() && !self.has_all_of(node, peer)
    }

    /// Whether every replica that still has its data has sent its votes.
    pub(super) fn has_all_votes(&self) -> bool {
        let peers = || self.peers.iter().filter(|(_, it)| !it.shared.is_empty());
        !peers().any(|(node, peer)| self.needs_votes_of(*node, peer))
            || (self.rules.broken(Mutant::ReadmittedByOne)
                && peers().any(|(node, peer)| self.has_all_of(*node, peer)))
    }
}
