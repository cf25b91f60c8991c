//! The members of a cluster and their right to vote, according to the newest configuration among the status replies.
//!
//! The *configuration* is the versioned topology on which the nodes agree. Each node reports one of three states: `asking` while its
//! peers confirm its store after startup, `voting` in normal operation, or `lost` while it recovers lost data.

use std::collections::BTreeMap;

use hansa_proto::v1::{Standing, StatusReply};

/// Nodes by name, each with its region and whether it is up.
pub(super) type NodesByName<'a> = BTreeMap<&'a str, (&'a str, bool)>;

/// Whether a node can vote. After a disk failure, its state may still be `voting`.
fn is_voting(reply: &StatusReply) -> bool {
    reply.standing() == Standing::Voting && reply.disk_trouble.is_empty()
}

/// Whether a node reaches a majority of the regions. A keyspace that is stored in fewer regions may still lack its quorum.
pub(super) fn reaches_majority(reply: &StatusReply) -> bool {
    let peers = reply.peers.iter().map(|it| {
        (
            it.node.as_str(),
            (it.region.as_str(), it.reachable && it.votes && !it.evicted),
        )
    });
    let own = (
        reply.node.as_str(),
        (reply.region.as_str(), is_voting(reply)),
    );
    reply.strong_available
        || (!reply.peers.is_empty() && super::spare_of(&peers.chain([own]).collect()).is_some())
}

/// A node's role in the cluster's quorums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The node counts toward quorums.
    Voter,
    /// Rebalancing is adding the node, and it does not vote yet.
    Joining,
    /// Rebalancing is removing the node, and it no longer votes.
    Leaving,
    /// The node knows that it was removed.
    Removed,
    /// The configuration does not list the node. It was removed without learning of it, or has not been added yet.
    Unlisted,
}

/// The cluster's members, as a set of status replies describes them.
#[derive(Debug)]
pub struct Membership<'a> {
    /// The reply with the newest configuration. `None` if no member has answered.
    pub(super) newest: Option<&'a StatusReply>,
    /// All members, including those that are joining or leaving.
    members: NodesByName<'a>,
}

impl<'a> Membership<'a> {
    /// Determines the members from the reply with the newest configuration.
    pub fn of(replies: impl Iterator<Item = &'a StatusReply>) -> Membership<'a> {
        let replies: Vec<&StatusReply> = replies.collect();
        let candidates = replies.iter().copied().filter(|it| !it.removed);
        // Rank the replies to find the newest configuration. Nodes in the state `asking` rank lowest, because a node that has not been
        // added yet stays in that state and reports its own topology file.
        let rank = |it: &StatusReply| {
            let is_admitted = it.standing() != Standing::Asking;
            (is_admitted, it.epoch, it.configuration_version)
        };
        let newest = candidates.clone().max_by_key(|it| rank(it));
        let mut members = NodesByName::new();
        // Collect the members from all replies that share the highest rank.
        for reply in candidates.filter(|it| Some(rank(it)) == newest.map(rank)) {
            members.insert(&reply.node, (&reply.region, false));
            for peer in &reply.peers {
                members.insert(&peer.node, (&peer.region, false));
            }
        }
        for peer in replies.iter().flat_map(|it| &it.peers) {
            if let Some((_, up)) = members.get_mut(peer.node.as_str()) {
                *up |= peer.reachable && peer.votes && !peer.evicted;
            }
        }
        // A node's own reply overrides what its peers report about it. A node that is cut off from the majority counts as down. If there
        // is no majority, nothing shows which side is cut off, so all running nodes count.
        let has_majority = replies.iter().any(|it| reaches_majority(it));
        for reply in replies {
            if let Some((_, up)) = members.get_mut(reply.node.as_str()) {
                *up = is_voting(reply) && (reaches_majority(reply) || !has_majority);
            }
        }
        Membership { newest, members }
    }

    /// Returns the role of the node with this name.
    pub fn role(&self, node: &str) -> Role {
        let Some(newest) = self.newest.filter(|_| self.members.contains_key(node)) else {
            return Role::Unlisted;
        };
        match newest.move_stage.as_str() {
            "learning" if newest.joining.iter().any(|it| it == node) => Role::Joining,
            "moved" if newest.leaving.iter().any(|it| it == node) => Role::Leaving,
            _ => Role::Voter,
        }
    }

    /// Returns the role of the node that sent a reply.
    pub(crate) fn role_of(&self, reply: &StatusReply) -> Role {
        match reply.removed {
            true => Role::Removed,
            false => self.role(&reply.node),
        }
    }

    /// Returns the state to display, such as `voting` or `joining`, for the node that sent a reply. The name also depends on the node's
    /// role, because a node with an intact store reports `Voting` even if no quorum includes it.
    pub fn state_of(&self, reply: &StatusReply) -> &'static str {
        match (reply.standing(), self.role_of(reply)) {
            (_, Role::Removed) => "removed",
            (Standing::Asking, _) => "asking",
            (Standing::Lost, _) => "lost",
            (Standing::Unspecified, _) => "unknown",
            (Standing::Voting, Role::Voter) => "voting",
            (Standing::Voting, Role::Joining) => "joining",
            (Standing::Voting, Role::Leaving) => "leaving",
            (Standing::Voting, Role::Unlisted) => "unlisted",
        }
    }

    /// Returns all members by name, each with its region and whether it is up. Only voters count as up.
    pub fn members(&self) -> BTreeMap<&'a str, (&'a str, bool)> {
        let mut members = self.members.clone();
        for (node, (_, up)) in &mut members {
            *up &= self.role(node) == Role::Voter;
        }
        members
    }

    /// Returns the nodes from which strong requests need a quorum. In the `joint` stage of rebalancing, requests need two quorums: one of
    /// the old voters, which are returned first, and one of the new voters. In other stages, the second result is `None`.
    pub(super) fn voters(&self) -> (NodesByName<'a>, Option<NodesByName<'a>>) {
        let Some(newest) = self.newest else {
            return (NodesByName::new(), None);
        };
        let without = |excluded: &[String]| {
            let mut nodes = self.members.clone();
            nodes.retain(|node, _| !excluded.iter().any(|it| it.as_str() == *node));
            nodes
        };
        match newest.move_stage.as_str() {
            "joint" => (without(&newest.joining), Some(without(&newest.leaving))),
            "moved" => (without(&newest.leaving), None),
            _ => (without(&newest.joining), None),
        }
    }
}
