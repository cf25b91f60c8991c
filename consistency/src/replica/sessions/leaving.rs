//! Forwarded requests at a node that leaves the cluster or shuts down.
//!
//! The reply to a forwarded write is lost if the link between the two nodes closes first. The write cannot be sent elsewhere then,
//! because it may have been applied. Planned changes avoid this as follows:
//!
//! * The end of a rebalancing closes the links of the nodes that leave. In its last stage, `moved`, no new write is forwarded to or from
//!   such a node. No node completes that stage while it waits for the reply to an earlier write.
//! * A rollback removes the joining nodes without waiting for any node. Their links stay open for a short time. During
//!   that time, the other nodes finish the writes that they have received, and reject later writes as not applied.
//! * A node that shuts down rejects forwarded requests as not applied. The forwarding node serves the request again, and forwards
//!   nothing to that node until it has restarted.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::configuration::{Moves, Stage};
use crate::key::NodeId;
use crate::message::{Envelope, Message};
use crate::request::{Applied, Level, Reason, Refusal, Reply, Request};

use crate::replica::Replica;
use crate::replica::peer::Peer;
use crate::replica::pending::{Job, JobId};
use crate::replica::step::Step;

const SHUTTING_DOWN: &str =
    "the node that holds the key is shutting down and did not apply the request; try another node";

const ROLLED_BACK: &str =
    "this node was removed by a rollback, and the request was not applied; try another node";

impl Replica {
    pub(crate) fn on_shutdown(&mut self) {
        self.sessions.is_shutting_down = true;
    }

    /// Whether a node will be removed when the current stage ends.
    pub(crate) fn is_about_to_leave(&self, node: NodeId) -> bool {
        self.stage() == Some(Stage::Moved) && !self.topology.has(node)
    }

    /// Whether ending the rebalancing now would lose the reply to a write. A write can delay the rebalancing only until its deadline.
    pub(crate) fn stage_needs_replies(&self, now: Duration) -> bool {
        self.stage() == Some(Stage::Moved)
            && self
                .jobs
                .iter()
                .any(|(id, job)| self.reply_depends_on_move(now, *id, job))
    }

    fn reply_depends_on_move(&self, now: Duration, id: JobId, job: &Job) -> bool {
        let request = &job.request;
        let Some(&target) = self.sessions.forwarded.get(&id) else {
            // The request was not forwarded. It matters only if it is a write that waits for acknowledgements of its entry, in a shard that
            // this node is about to release.
            let shard = request.command.shard();
            return job.entry.is_some()
                && !self.placement_of(shard).target().contains(self.me.node);
        };
        // Only the first attempt of a write depends on the link. A forwarded read is served again when the link closes, and a retry must go
        // to the node that received its first attempt.
        !request.command.is_read()
            && self.node_of_first_attempt(request).is_none()
            && self.peers.get(&target).is_some_and(|it| it.reachable(now))
            && (self.is_about_to_leave(self.me.node) || self.is_about_to_leave(target))
    }

    /// The error for a forwarded request, if this node is shutting down and another replica can serve the request.
    pub(super) fn shutdown_refusal(&self, request: &Request) -> Option<Refusal> {
        // Do not reject a retry below level `strong`: only the node that received the first attempt knows its outcome.
        let needs_this_node = request.retry_of.is_some() && request.level != Level::Strong;
        (self.sessions.is_shutting_down && !needs_this_node)
            .then(|| Refusal::not_applied(Reason::ShuttingDown, SHUTTING_DOWN))
    }

    /// Records that a peer is shutting down, if its reply to a forwarded request says so. Returns whether it does.
    pub(super) fn note_shutdown(&mut self, from: NodeId, result: &Result<Reply, Refusal>) -> bool {
        let says_so = |it: &Refusal| it.reason == Reason::ShuttingDown && it.applied == Applied::No;
        match self.peers.get_mut(&from) {
            Some(peer) if result.as_ref().is_err_and(says_so) => {
                peer.is_stopping = true;
                true
            }
            _ => false,
        }
    }

    /// Called when a configuration change has removed these peers. Keeps them if a rebalancing was rolled back, so that forwarded requests
    /// can finish. A force-removed node is never kept, because any write that it acknowledged from now on would be lost.
    pub(crate) fn keep_rolled_back_peers(
        &mut self,
        before: &Moves,
        mut removed: BTreeMap<NodeId, Peer>,
    ) {
        let (me, now) = (self.me.node, self.moves());
        let rolled_back = before.under_way.as_ref().filter(|it| {
            it.stage < Stage::Moved
                && now.under_way.is_none()
                && now.losses == before.losses
                && it.given_up.is_empty()
        });
        removed.retain(|node, _| {
            rolled_back.is_some_and(|it| !it.from.has(*node) || !it.from.has(me))
        });
        self.sessions.rolled_back_peers = removed;
    }

    /// Handles a forwarded request or its reply from a peer that a rollback has removed. Returns false for any other message.
    pub(crate) fn on_rolled_back_peer(&mut self, step: &mut Step<'_>, envelope: &Envelope) -> bool {
        let from = envelope.from;
        if !self.sessions.rolled_back_peers.contains_key(&from) {
            return false;
        }
        // Ignore a message from a later configuration version. The sender's node number may have been reused, and a
        // reply may depend on a later rebalancing.
        let is_valid = envelope.cluster == self.topology.cluster
            && envelope.configuration <= self.version()
            && !self.is_evicted(from);
        let peer = self.sessions.rolled_back_peers.get_mut(&from);
        let Some(peer) = peer.filter(|it| {
            is_valid && (it.start, it.incarnation) == (envelope.start, envelope.incarnation)
        }) else {
            return false;
        };
        match &envelope.message {
            // Reject only a new request. A duplicate, or a request that was sent to an earlier run of this node, may
            // already have been applied.
            Message::Forward { id, start, .. } => {
                if *start == self.me.start
                    && peer.first_forward(*id, self.batches.caps.served_forwards)
                {
                    let result = Err(Refusal::not_applied(Reason::NotHere, ROLLED_BACK));
                    self.send(step, from, Message::Forwarded { id: *id, result });
                }
            }
            Message::Forwarded { id, result } => self.on_forwarded(step, from, *id, result.clone()),
            _ => return false,
        }
        true
    }
}
