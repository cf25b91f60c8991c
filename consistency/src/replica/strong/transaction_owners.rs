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

use crate::key::{NodeId, Row, RowMap};
use crate::limits::transactions::{FORWARD_UNITS, OWNED_ROWS_MAX};
use crate::replica::{PeerStatus, Status};
use crate::transaction::{Call, LostTurns};

/// How long a hint lasts without a reply that renews it. It covers the turns that remain while the other nodes learn of the owner.
const HINT_LASTS: Duration = Duration::from_secs(3);

/// How long one node must be the only user of a row before its owner ends that node's hint.
const ALONE_FOR: Duration = Duration::from_secs(1);

/// Round trips to a quorum that differ by less count as equal. Nodes with similar links would otherwise keep changing their order.
const EQUAL_WITHIN: Duration = Duration::from_millis(40);

/// How long a node that has failed a forwarded call gets no further ones.
const AVOIDED_FOR: Duration = Duration::from_secs(2);

/// A node's knowledge of the rows that it shares with other nodes.
#[derive(Debug, Default)]
pub struct Owners {
    /// The owner of each row.
    hints: RowMap<Use>,
    /// For the rows that other nodes forward here, the node of the latest calls.
    callers: RowMap<Use>,
    avoided: BTreeMap<NodeId, Duration>,
}

/// The decision to forward a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Forward {
    /// The node that runs the call.
    pub to: NodeId,
    /// The position of the contended target, if the call is forwarded for one.
    pub hot_target: Option<usize>,
    /// The time that the owner may take.
    pub patience: Duration,
    /// Whether this node runs the call after an error of the owner. An attempt on a slow disk would only cause more such errors.
    pub may_return: bool,
}

/// A node that uses a row.
#[derive(Clone, Copy, Debug)]
struct Use {
    node: NodeId,
    /// When it replaced the previous node.
    since: Duration,
    until: Duration,
}

fn current(rows: &RowMap<Use>, row: &Row, now: Duration) -> Option<Use> {
    rows.get(row).copied().filter(|it| now < it.until)
}

/// Records a use, unless the table is full. Returns the time at which `node` became the row's node.
fn keep(rows: &mut RowMap<Use>, row: &Row, node: NodeId, now: Duration) -> Duration {
    let same = current(rows, row, now).filter(|it| it.node == node);
    let (since, until) = (same.map_or(now, |it| it.since), now + HINT_LASTS);
    if rows.is_full(OWNED_ROWS_MAX) {
        rows.retain(|_, it| now < it.until);
    }
    if !rows.is_full(OWNED_ROWS_MAX) || rows.contains_key(row) {
        rows.insert(row, Use { node, since, until });
    }
    since
}

/// Whether a node ranks before another as an owner. Each is given with its round trip to a quorum.
fn ranks_before(one: (NodeId, Option<Duration>), other: (NodeId, Option<Duration>)) -> bool {
    match (one.1, other.1) {
        (Some(a), Some(b)) if a.abs_diff(b) < EQUAL_WITHIN => one.0 < other.0,
        (Some(a), Some(b)) => a < b,
        (a, _) => a.is_some(),
    }
}

impl Owners {
    /// Whether no call can be forwarded for a contended row, or share a row with a forwarded call.
    pub fn is_idle(&mut self, now: Duration) -> bool {
        for rows in [&mut self.hints, &mut self.callers] {
            if rows.values().all(|it| it.until <= now) {
                *rows = RowMap::default();
            }
        }
        self.hints.is_empty() && self.callers.is_empty()
    }

    /// Makes the best winner the owner of the rows, unless this node or a known owner ranks before it.
    pub fn note_lost_turns(&mut self, lost: &LostTurns, status: &Status, now: Duration) {
        for row in &lost.rows {
            let known = current(&self.hints, row, now).map(|it| it.node);
            let is_rival =
                |it: &&PeerStatus| lost.winners.contains(&it.node) || known == Some(it.node);
            let rivals = status.peers.iter().filter(is_rival);
            let rivals = rivals.map(|it| (it.node, it.quorum_round_trip));
            let better = |best, it| if ranks_before(it, best) { it } else { best };
            let (best, _) = rivals.fold((status.node, status.quorum_round_trip), better);
            if best != status.node {
                keep(&mut self.hints, row, best, now);
            }
        }
    }

    /// Records the owner that the reply to a forwarded call has named.
    pub fn note_reply(&mut self, row: &Row, owner: Option<NodeId>, now: Duration) {
        match owner {
            Some(owner) => _ = keep(&mut self.hints, row, owner, now),
            None => _ = self.hints.remove(row),
        }
    }

    /// Records that a node did not serve a forwarded call.
    pub fn note_failure(&mut self, node: NodeId, now: Duration) {
        self.avoided.insert(node, now + AVOIDED_FOR);
    }

    /// Records a call that runs on this node, which is `me`.
    pub fn note_local_call(&mut self, call: &Call, me: NodeId) {
        for target in call.targets.iter().filter(|it| it.writes) {
            // Only a forwarded call keeps the entry alive.
            if let Some(caller) = self.callers.get_mut(&target.row) {
                caller.node = me;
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
        let is_shared = now < keep(&mut self.callers, row, from, now) + ALONE_FOR;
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
            let is_avoided = self.avoided.get(&peer.node).is_some_and(|it| now < *it);
            peer.votes && !is_avoided && call.quorums.iter().all(|it| it.contains(&peer.region))
        };
        // A client that reads its rows again needs the claims that this node keeps for it.
        let may_follow = call.kept_claims.is_none() || is_disk_slow;
        let mut written = (call.targets.iter().enumerate()).filter(|it| it.1.writes && may_follow);
        let hot = written.find_map(|(at, it)| {
            let owner = self.owner_of(&it.row, status, now).filter(can_serve)?;
            Some((owner, Some(at)))
        });
        let left = call.deadline.saturating_sub(now);
        let ((owner, hot_target), patience) = if is_disk_slow {
            // A slow disk delays heartbeats, so a healthy peer can look unreachable.
            let peers = status.peers.iter().filter(can_serve);
            let nearest = peers.min_by_key(|it| (!it.reachable, it.round_trip));
            (hot.or(nearest.zip(Some(None)))?, left)
        } else {
            let patience = call.unit.times(FORWARD_UNITS).min(left / 2);
            let has_time = |trip| patience > (trip + call.unit.round_trip()) * 2;
            (
                hot.filter(|it| it.0.round_trip.is_some_and(has_time))?,
                patience,
            )
        };
        (!patience.is_zero()).then_some(Forward {
            to: owner.node,
            hot_target,
            patience,
            may_return: !is_disk_slow,
        })
    }

    fn owner_of<'a>(&self, row: &Row, status: &'a Status, now: Duration) -> Option<&'a PeerStatus> {
        let owner = current(&self.hints, row, now)?.node;
        let peer = status.peers.iter().find(|it| it.node == owner)?;
        let own = (status.node, status.quorum_round_trip);
        let is_usable = peer.reachable && !peer.link_saturated;
        (is_usable && ranks_before((owner, peer.quorum_round_trip), own)).then_some(peer)
    }
}
