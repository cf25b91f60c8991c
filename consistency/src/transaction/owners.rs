//! Chooses the node that runs a transaction on a row for which several nodes compete. Only speed depends on this file.
//!
//! Nodes that take turns on a row need several round trips for each turn, while one node commits a group in one. A node that has waited
//! for another node's write therefore forwards its next calls on that row, if that node ranks before it. That node is the row's *owner*.
//! It is only a hint, which lasts while the owner reports that other nodes use the row too.
//!
//! A node with a slow disk would keep rows locked for seconds, so it forwards all calls that it can.
//!
//! A forwarded call is like a client's retry at another node. If the owner fails, the first node runs the call with the same request ID, and
//! the transaction's record prevents a second commit.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Call;
use crate::key::{NodeId, Row, RowMap};
use crate::limits::transactions::{FORWARD_UNITS, OWNED_ROWS_MAX};
use crate::replica::{PeerStatus, Status};

/// How long a node keeps forwarding after the last sign of contention.
const HINT_LASTS: Duration = Duration::from_secs(1);

/// A row counts as shared if calls of two nodes reach its owner within this time.
const SHARED_WITHIN: Duration = Duration::from_millis(500);

/// How long a node that has failed a forwarded call gets no further ones.
const AVOIDED_FOR: Duration = Duration::from_secs(5);

/// A node's knowledge of the rows that it shares with other nodes.
#[derive(Debug, Default)]
pub struct Owners {
    /// The owner of each row, and the time at which that hint expires.
    hints: RowMap<(NodeId, Duration)>,
    /// For the rows that other nodes forward here, the node of the latest call, and the time until which it counts.
    callers: RowMap<(NodeId, Duration)>,
    avoided: BTreeMap<NodeId, Duration>,
}

/// The decision to forward a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forward {
    /// The node that runs the call.
    pub to: NodeId,
    /// The position of the contended target, if the call is forwarded for one.
    pub hot_target: Option<usize>,
    /// The time that the owner may take. The rest remains for a local run.
    pub patience: Duration,
}

fn keep(rows: &mut RowMap<(NodeId, Duration)>, row: &Row, now: Duration, kept: (NodeId, Duration)) {
    if rows.is_full(OWNED_ROWS_MAX) {
        rows.retain(|_, (_, until)| now < *until);
    }
    if !rows.is_full(OWNED_ROWS_MAX) || rows.contains_key(row) {
        rows.insert(row, kept);
    }
}

impl Owners {
    /// Whether no call can be forwarded for a contended row, or share a row with a forwarded call.
    pub fn is_idle(&mut self, now: Duration) -> bool {
        for rows in [&mut self.hints, &mut self.callers] {
            if rows.values().all(|it| it.1 <= now) {
                *rows = RowMap::default();
            }
        }
        self.hints.is_empty() && self.callers.is_empty()
    }

    /// Records that `owner` has won a turn on a row, or has reported the row as shared.
    pub fn note_owner(&mut self, row: &Row, owner: NodeId, now: Duration) {
        keep(&mut self.hints, row, now, (owner, now + HINT_LASTS));
    }

    /// Records that a node did not serve a forwarded call.
    pub fn note_failure(&mut self, node: NodeId, now: Duration) {
        self.avoided.insert(node, now + AVOIDED_FOR);
    }

    /// Records a call that runs on this node, which is `me`.
    pub fn note_local_call(&mut self, call: &Call, me: NodeId, now: Duration) {
        for target in call.targets.iter().filter(|it| it.writes) {
            if let Some(caller) = self.callers.get_mut(&target.row).filter(|it| now < it.1) {
                *caller = (me, now + SHARED_WITHIN);
            }
        }
    }

    /// Records that `from` has forwarded a call for a contended row. Returns the node to which it should send the next one, if any.
    pub fn note_forwarded_call(
        &mut self,
        row: &Row,
        from: NodeId,
        status: &Status,
        now: Duration,
    ) -> Option<NodeId> {
        let is_other = |it: &(NodeId, Duration)| it.0 != from && now < it.1;
        let is_shared = self.callers.get(row).is_some_and(is_other);
        keep(&mut self.callers, row, now, (from, now + SHARED_WITHIN));
        let better = self.owner_of(row, status, now).map(|it| it.node);
        better.or(is_shared.then_some(status.node))
    }

    /// Decides whether a [described](Call::describe) call runs on another node.
    pub fn choose(
        &self,
        call: &Call,
        status: &Status,
        is_disk_slow: bool,
        now: Duration,
    ) -> Option<Forward> {
        if call.recorded_id().is_none() || call.region.is_some() || call.is_restricted {
            return None;
        }
        let can_serve = |peer: &&PeerStatus| {
            self.is_usable(peer, now) && call.quorums.iter().all(|it| it.contains(&peer.region))
        };
        // A client that reads its rows again needs the claims that this node keeps for it.
        let may_follow = call.kept_claims.is_none() || is_disk_slow;
        let written = call.targets.iter().enumerate();
        let hot = written
            .filter(|it| it.1.writes && may_follow)
            .find_map(|(at, it)| {
                let owner = self.owner_of(&it.row, status, now).filter(can_serve)?;
                Some((owner, Some(at)))
            });
        let (owner, hot_target) = hot.or_else(|| {
            let peers = status
                .peers
                .iter()
                .filter(|_| is_disk_slow)
                .filter(can_serve);
            Some((peers.min_by_key(|it| it.round_trip)?, None))
        })?;
        let left = call.deadline.saturating_sub(now);
        let patience = call.unit.times(FORWARD_UNITS).min(left / 2);
        // A slow disk also lengthens the measured round trips.
        let has_time = is_disk_slow || patience > (owner.round_trip? + call.unit.round_trip()) * 2;
        has_time.then_some(Forward {
            to: owner.node,
            hot_target,
            patience,
        })
    }

    fn owner_of<'a>(&self, row: &Row, status: &'a Status, now: Duration) -> Option<&'a PeerStatus> {
        let (owner, _) = self.hints.get(row).filter(|it| now < it.1)?;
        let peer = status.peers.iter().find(|it| it.node == *owner);
        peer.filter(|it| it.ranks_first && self.is_usable(it, now))
    }

    fn is_usable(&self, peer: &PeerStatus, now: Duration) -> bool {
        let is_avoided = self.avoided.get(&peer.node).is_some_and(|it| now < *it);
        peer.reachable && peer.votes && !peer.link_saturated && !is_avoided
    }
}
