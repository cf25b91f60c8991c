//! Decides when `stable` change streams can continue without an evicted node.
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
//! If all replicas consider a node settled, they have the same entries from its old store, and will not get any others. When the node
//! returns with a new store, it writes only after it has received rows from a replica that no longer considers it settled. The node's clock
//! is then above every time that the replica reported while listing the node as settled. The stable timestamp is the minimum of the
//! reported times, so no entry of the node can arrive at or below it.

use std::collections::BTreeSet;

use crate::eviction::Renewed;
use crate::key::NodeId;
#[cfg(feature = "mutants")]
use crate::mutants::Mutant;
use crate::replica::Replica;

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
        nodes.into_iter().map(|it| self.as_settled(it)).collect()
    }

    /// The nodes that are settled according to this replica and to every peer that shares a shard with it.
    pub(crate) fn settled_everywhere(&self) -> BTreeSet<NodeId> {
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::EvictedSkippedUnsettled) {
            return self.all_evicted_peers();
        }
        let mut settled = self.settled_here();
        for (node, peer) in &self.peers {
            if !peer.shared.is_empty() && !self.is_outdated(*node) {
                settled.retain(|it| peer.settled.contains(it));
            }
        }
        settled.into_iter().map(|it| it.node).collect()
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
