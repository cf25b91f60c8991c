//! Records durably how far a peer's store has advanced, before this node relies on that store.
//!
//! If the peer later restarts with an older or empty store, this record reveals the loss
//! (`membership/rejoin/start.rs`).

use crate::key::NodeId;
use crate::layout;
use crate::port::Family;

use super::Replica;
use super::step::Turn;

impl Replica {
    /// Writes down what was seen of a peer.
    pub(crate) fn store_seen(&mut self, turn: &mut Turn<'_>, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.seen_stored = true;
            turn.store(Family::Meta, layout::seen(node), &peer.seen());
        }
    }

    /// Writes down what was seen of a peer since it was written down last.
    pub(crate) fn store_seen_of(&mut self, turn: &mut Turn<'_>, node: NodeId) {
        if self.peers.get(&node).is_some_and(|peer| !peer.seen_stored) {
            self.store_seen(turn, node);
        }
    }

    /// Writes down every sequence seen since: at the latest with the commit entry that used the vote.
    pub(crate) fn store_all_seen(&mut self, turn: &mut Turn<'_>) {
        let peers: Vec<NodeId> = self.peers.keys().copied().collect();
        for node in peers {
            self.store_seen_of(turn, node);
        }
    }
}
