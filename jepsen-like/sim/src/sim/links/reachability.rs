//! Checks that a busy link does not look like a failure. A violation belongs to the property `progress`.
//!
//! Two nodes are *in contact* if both work, their connections are open, and no fault has affected them for a few seconds. The load on
//! their links does not matter.
//!
//! - F1: A node counts every peer with which it is in contact as reachable.
//! - F2: No request fails with `QUORUM_UNREACHABLE` while all nodes vote and are in contact. Runs with rebalancing are exempt, because a
//!   quorum can include a node that has not started.

use std::collections::BTreeMap;

use hansa_consistency::key::NodeId;
use hansa_consistency::replica::{PeerStatus, Standing, Status};
use hansa_consistency::request::{Reason, Refusal, Reply};
use hansa_jepsen_check::nemesis::{Disk, Wire};

use crate::sim::RECONNECTED_WITHIN_US;
use crate::sim::world::World;

/// The interval between two checks, in microseconds.
const CHECK_US: u64 = 500_000;

#[derive(Debug, Default)]
pub(super) struct Monitor {
    due_us: u64,
    /// The last check at which some node did not vote or was out of contact, in microseconds.
    incomplete_us: u64,
}

impl World {
    pub(super) fn check_reachability_if_due(&mut self) {
        let links = self.links.as_ref();
        if links.is_some_and(|it| it.monitor.due_us <= self.now_us) {
            self.check_reachability();
        }
    }

    /// Checks F2 for a reply that leaves its node.
    pub(in crate::sim) fn check_quorum_error(
        &mut self,
        id: NodeId,
        result: &Result<Reply, Refusal>,
    ) {
        if let Err(refusal) = result
            && refusal.reason == Reason::QuorumUnreachable
            && self.links.is_some()
            && self.profile.move_us == 0
            && self.check_reachability()
        {
            self.progress.violations.push(format!(
                "F2: node {} replied \"{}\" at {} ms, although all nodes were in contact",
                id.0,
                refusal.message,
                self.now_us / 1000
            ));
        }
    }

    /// A node's opinion of a peer. Returns `None` if anything but the load could keep the node from hearing that peer.
    fn undisturbed<'a>(&self, status: &'a Status, peer: NodeId) -> Option<&'a PeerStatus> {
        let (node, ends) = (self.nodes.get(&status.node)?, (status.node, peer));
        let connection = self.links.as_ref()?.connections.get(&ends)?;
        let works = !node.paused
            && node.processor == 100
            && node.disk_fault == Disk::Healthy
            && !status.moves.is_removed;
        let is_connected = connection.is_open
            && connection.lives == (node.life, self.running_life(peer)?)
            && self.network.wire(status.node, peer) == Wire::Open;
        let opinion = status.peers.iter().find(|it| it.node == peer)?;
        (works && is_connected && !opinion.clock_disputed && !opinion.evicted).then_some(opinion)
    }

    /// Checks F1. Returns whether all nodes have voted and been in contact for a while.
    fn check_reachability(&mut self) -> bool {
        let (statuses, now_us) = (self.statuses(), self.now_us);
        let mut opinions = BTreeMap::new();
        for status in &statuses {
            for peer in self.nodes.keys() {
                let opinion = self.undisturbed(status, *peer);
                opinions.extend(opinion.map(|it| ((status.node, *peer), it)));
            }
        }
        let Some(links) = &mut self.links else {
            return false;
        };
        for (ends, connection) in &mut links.connections {
            if !opinions.contains_key(ends) {
                connection.disturbed_us = now_us;
            }
        }
        let is_calm = |ends| {
            let connection = links.connections.get(&ends);
            connection.is_some_and(|it| it.disturbed_us + RECONNECTED_WITHIN_US <= now_us)
        };
        opinions.retain(|(node, peer), _| is_calm((*node, *peer)) && is_calm((*peer, *node)));
        for ((node, peer), _) in opinions.iter().filter(|it| !it.1.reachable) {
            self.progress.violations.push(format!(
                "F1: node {} counts node {} as unreachable at {} ms, although they are in contact",
                node.0,
                peer.0,
                now_us / 1000
            ));
        }
        let nodes = self.nodes.len();
        let votes = |it: &Status| it.standing == Standing::Voting && it.shards_refilling == 0;
        if opinions.len() < nodes * (nodes - 1) || !statuses.iter().all(votes) {
            links.monitor.incomplete_us = now_us;
        }
        links.monitor.due_us = now_us + CHECK_US;
        links.monitor.incomplete_us + 2 * CHECK_US < now_us
    }
}
