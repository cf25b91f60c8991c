//! Decides when sessions and `stable` change streams can continue without an evicted node.
//!
//! A `stable` stream delivers writes only up to the *stable timestamp*, the time up to which every replica has all writes. An operator can
//! *evict* a region that is down. An evicted node sends nothing, so it would hold that time back, and the other replicas may have received
//! different parts of its logs. A replica considers the node *settled* when two conditions hold:
//!
//! - The replica rejects all data from the node's *outdated* store, the store from before the eviction.
//! - Every other replica has confirmed that it has all of the node's entries that this replica has.
//!
//! Each heartbeat lists the sender's settled nodes.
//!
//! If all replicas consider a node settled, they have the same entries from its old store, and will not get any others. No smaller set of
//! replicas is enough, because a replica that is away may have an entry that the others lack. Each replica stores
//! this result. It then survives a restart, after which an absent replica could not confirm the entries again.
//!
//! When the node returns with a new store, it writes only after its readmission, which needs a response from every replica that has its
//! data (`lost.rs`). A replica responds only when it no longer considers the node settled. The node's clock is then above every time that
//! any replica reported while listing the node as settled. The stable timestamp is at most such a time, so no entry of the node can arrive
//! at or below it. This holds for any subset of the reports.

use std::collections::{BTreeMap, BTreeSet};

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::eviction::Renewed;
use crate::key::NodeId;
use crate::layout;
use crate::mutants::Mutant;
use crate::port::Family;
use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::step::Step;

/// The nodes that all replicas have reported as settled.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct SettledNodes {
    /// The rebalancing stage in which they did. In a later stage, this node can share shards with other replicas.
    stage: u64,
    /// The renewal that identifies each node's outdated store.
    stores: BTreeMap<NodeId, Hlc>,
}

impl Encode for SettledNodes {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.stage);
        let pairs = self.stores.iter();
        out.list(pairs.map(|(node, at)| (u64::from(node.0), *at)));
    }
    fn decode(input: &mut Decoder) -> Decoded<SettledNodes> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(SettledNodes {
            stage: input.number("stage of the settled nodes")?,
            stores: BTreeMap::from_iter(input.map("settled nodes", node)?),
        })
    }
}

impl Replica {
    /// The nodes that this replica considers settled, in the form that heartbeats carry.
    pub(super) fn settled_here(&self) -> Vec<Renewed> {
        // Consider only evictions that are in the configuration, because any other eviction can still be withdrawn.
        let is_decided = |node| {
            self.eviction_of(node)
                .is_some_and(|it| self.is_decided(&it))
        };
        let peers = self.peers.keys().copied();
        let mut nodes: BTreeSet<NodeId> = peers
            .filter(|it| self.is_evicted(*it) && is_decided(*it))
            .collect();
        if nodes.is_empty() || self.is_outdated(self.me.node) {
            return Vec::new();
        }
        for held in self.shards.values() {
            let readers = held.placement.readers().nodes();
            for reader in readers.filter(|it| *it != self.me.node && !self.is_outdated(*it)) {
                for writer in held.writers_unconfirmed_by(reader) {
                    nodes.remove(&writer);
                }
            }
        }
        nodes.extend(self.remembered_settled());
        nodes.into_iter().map(|it| self.as_settled(it)).collect()
    }

    /// The nodes that are settled according to this replica and to every peer that shares a shard with it.
    pub(crate) fn settled_everywhere(&self) -> BTreeSet<NodeId> {
        let mut settled = self.settled_here();
        for (node, peer) in &self.peers {
            if !peer.shared.is_empty() && !self.is_outdated(*node) {
                settled.retain(|it| peer.settled.contains(it));
            }
        }
        settled.into_iter().map(|it| it.node).collect()
    }

    /// Whether a peer's last heartbeat has listed a node as settled.
    pub(crate) fn is_settled_at(&self, peer: &Peer, node: NodeId) -> bool {
        peer.settled.contains(&self.as_settled(node))
    }

    /// The nodes that were settled everywhere at some time in this rebalancing stage, and have not replaced their stores since.
    pub(crate) fn remembered_settled(&self) -> BTreeSet<NodeId> {
        let nodes = self.membership.evicted.settled.stores.keys().copied();
        nodes.filter(|it| self.is_remembered_settled(*it)).collect()
    }

    fn is_remembered_settled(&self, node: NodeId) -> bool {
        let known = &self.membership.evicted.settled;
        known
            .stores
            .get(&node)
            .is_some_and(|at| self.renewed(node) == *at)
            && known.stage == self.moves().since
            && !self.is_outdated(self.me.node)
            && self.is_evicted(node)
    }

    /// Whether waiting cannot bring this replica any more of a node's entries up to the time `seen`, because the node was evicted.
    pub(crate) fn is_written_off(&self, node: NodeId, seen: Hlc) -> bool {
        let before_return = self.membership.evicted.settled_until.get(&node);
        self.is_remembered_settled(node) || before_return.is_some_and(|it| seen <= *it)
    }

    /// Stores the nodes that have become settled everywhere.
    pub(crate) fn remember_settled(&mut self, step: &mut Step<'_>) {
        if !self.votes() || self.rules.broken(Mutant::SettledForgotten) {
            return;
        }
        let (mut nodes, known) = (self.settled_everywhere(), self.remembered_settled());
        if nodes.is_subset(&known) {
            return;
        }
        nodes.extend(known);
        let settled = SettledNodes {
            stage: self.moves().since,
            stores: nodes.into_iter().map(|it| (it, self.renewed(it))).collect(),
        };
        step.store(Family::Meta, layout::SETTLED.into(), &settled);
        self.membership.evicted.settled = settled;
        self.wake_all_sessions(step);
    }

    /// Forgets that a node was settled, because it has another store. If its old store returns later, the entries of the store in between
    /// are not settled.
    pub(super) fn forget_settled(&mut self, step: &mut Step<'_>, node: NodeId) {
        if let Some(eviction) = self.eviction_of(node)
            && self.is_remembered_settled(node)
        {
            self.membership
                .evicted
                .settled_until
                .insert(node, eviction.at);
        }
        let settled = &mut self.membership.evicted.settled;
        if settled.stores.remove(&node).is_some() {
            step.store(Family::Meta, layout::SETTLED.into(), &*settled);
        }
    }

    /// Builds the heartbeat's report that a node is settled. The report identifies the outdated store, so that it does not apply to a later
    /// eviction of the node's next store.
    fn as_settled(&self, node: NodeId) -> Renewed {
        Renewed {
            node,
            at: self.renewed(node),
            merged: true,
        }
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(SettledNodes);
