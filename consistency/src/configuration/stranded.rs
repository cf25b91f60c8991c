//! Detects topology changes after which an evicted or recovering node could never vote again. A node does not propose such a change.
//!
//! An operator *evicts* a region that is down for a long time. Its nodes must replace their stores when they return. Like any node that has
//! lost data, they then copy the Paxos votes of other nodes before they vote again. A *force-removed* node is permanently gone, so its
//! votes cannot be copied.

use std::collections::BTreeSet;

use super::{Moves, Placement, deciders};
use crate::key::NodeId;
use crate::topology::Topology;

impl Moves {
    /// Whether a topology change would prevent evicted nodes from returning. `self` is the rebalancing state after the change.
    ///
    /// To recover, an evicted node needs a quorum of non-evicted nodes among the configuration voters and in every
    /// shard. A change can break this condition by adding a keyspace or by force-removing nodes.
    pub fn needs_evicted(
        &self,
        (before, next): (&Topology, &Topology),
        given_up: &BTreeSet<NodeId>,
        is_evicted: impl Fn(NodeId) -> bool,
    ) -> bool {
        let may_matter = next.keyspaces.len() > before.keyspaces.len() || !given_up.is_empty();
        let established = self.under_way.as_ref().map_or(next, |it| &it.from);
        let stays = |node| !is_evicted(node) && !self.gives_up(node);
        let has_quorum = |shard| Placement::of(next, self, shard).servers().reached(stays);
        may_matter
            && established.nodes().any(&is_evicted)
            && !(deciders(established).reached(stays) && next.shards().all(has_quorum))
    }

    /// Whether a node that has lost data needs the votes of nodes that this rebalancing force-removes. `remembers` is true for a node
    /// that replaces an intact store after an eviction. Such a node loses its rows, but still knows its region's decisions about where
    /// logs end.
    pub fn strands_lost(
        &self,
        next: &Topology,
        is_lost: impl Fn(NodeId) -> bool,
        is_evicted: impl Fn(NodeId) -> bool,
        remembers: impl Fn(NodeId) -> bool,
    ) -> bool {
        let is_out = |node| self.gives_up(node) || is_evicted(node);
        let is_lost = |node| is_lost(node) && !is_out(node);
        let is_unavailable = |node| is_lost(node) || is_out(node);
        let forgetful = |node| self.gives_up(node) || (is_lost(node) && !remembers(node));
        let strands_in = |shard| {
            let placement = Placement::of(next, self, shard);
            let voters = placement.voters();
            voters.regions().iter().any(|(region, nodes)| {
                nodes.iter().any(|it| is_lost(*it))
                    && voters.may_know_alone(*region, is_unavailable, forgetful)
            })
        };
        let deciders = deciders(self.under_way.as_ref().map_or(next, |it| &it.from));
        (deciders.nodes().any(is_lost) && deciders.reached(is_unavailable))
            || next.shards().any(strands_in)
    }
}
