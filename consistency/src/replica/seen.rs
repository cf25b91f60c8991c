//! Records durably how far a peer's store has advanced, before this node relies on that store.
//!
//! If the peer later restarts with an older or empty store, this record reveals the loss
//! (`membership/rejoin/start.rs`).
//!
//! The record holds the peer's *store sequence*, a counter that increases as the peer writes, and its *start number*, which increases with
//! each restart.

use crate::key::NodeId;
use crate::layout;
use crate::port::Family;

use super::Replica;
use super::step::Step;

impl Replica {
    /// Stores the start numbers and store sequences that this node has seen from a peer.
    pub(crate) fn store_seen(&mut self, step: &mut Step<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.seen_stored = true;
            step.store(Family::Meta, layout::seen(node), &peer.seen());
        }
    }

    /// Like [`Replica::store_seen`], but only if the peer's store sequence has advanced since it was last stored.
    pub(crate) fn store_seen_of(&mut self, step: &mut Step<'_>, node: NodeId) {
        if self.peers.get(&node).is_some_and(|peer| !peer.seen_stored) {
            self.store_seen(step, node);
        }
    }

    /// Stores the store sequences seen from all peers. These records must be durable no later than any log entry that relies on a vote of
    /// those peers.
    pub(crate) fn store_all_seen(&mut self, step: &mut Step<'_>) {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in peers {
            self.store_seen_of(step, node);
        }
    }
}
