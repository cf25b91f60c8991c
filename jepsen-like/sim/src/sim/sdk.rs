//! The behavior that all simulated clients share with the SDKs: the time in request IDs, session tokens and failover.
//!
//! | Function | Original |
//! | --- | --- |
//! | `server_time`, `tagged` | `node/src/service.rs` and `node/src/wire/request_ids.rs` |
//! | `Sdk` | `client/src/execute.rs` and `client/src/request_ids.rs` |
//! | `update_session` | `client/src/call.rs` |
//! | `failover_node` | `client/src/retry.rs` and `client/src/execute/failover.rs` |
//!
//! Simulated clients also do things that an SDK avoids, because other clients may do them. They send requests to nodes that are down, retry
//! eventual and session writes at other nodes, and leave some retries unmarked.

use std::collections::BTreeMap;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::NodeId;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_consistency::record::RequestId;
use hansa_consistency::request::{Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;

use super::node::Node;

/// The low bits of a clock value that identify the node that sent it to a client.
const NODE_BITS: u32 = 10;

/// The state from which one client makes request IDs.
#[derive(Debug)]
pub(crate) struct Sdk {
    /// Unique in the run, and below 2^32.
    pub(super) number: u64,
    /// The newest clock value that a node has sent.
    pub(crate) issued: Hlc,
    /// The session and the number of the latest request ID.
    session: u64,
    seq: u32,
    /// The `life` of each node at its latest handshake.
    connections: BTreeMap<NodeId, u64>,
}

impl Sdk {
    pub(super) fn new(number: u64) -> Sdk {
        Sdk {
            number,
            issued: Hlc::ZERO,
            session: number,
            seq: 0,
            connections: BTreeMap::new(),
        }
    }

    /// Takes the time from a handshake, if the node is running and the client has no connection to its current process.
    pub(super) fn connect(&mut self, node: Option<&Node>, now_us: u64) {
        if let Some(node) = node
            && self.connections.get(&node.id) != Some(&node.life)
            && let Some(time) = server_time(node, now_us)
        {
            self.connections.insert(node.id, node.life);
            self.issued = self.issued.max(time);
        }
    }

    pub(super) fn request_id(&mut self) -> RequestId {
        self.seq += 1;
        RequestId {
            session: self.session,
            seq: self.seq,
            issued: self.issued,
        }
    }

    /// The request ID of a busy client, whose other calls have just had a reply and an error from this node.
    pub(super) fn current_request_id(&mut self, node: Option<&Node>, now_us: u64) -> RequestId {
        if let Some(time) = node.and_then(|it| server_time(it, now_us)) {
            self.set_back_if_ahead(time);
            self.issued = self.issued.max(time);
        }
        self.request_id()
    }

    /// Takes the time from a reply.
    pub(super) fn note_reply(&mut self, node: NodeId, reply: &Reply) {
        self.issued = self.issued.max(tagged(reply.hlc, node));
    }

    /// Takes the time from an error. Returns whether the client has set its time back.
    pub(super) fn note_refusal(&mut self, node: &Node, now_us: u64, refusal: &Refusal) -> bool {
        let Some(time) = server_time(node, now_us) else {
            return false;
        };
        self.issued = self.issued.max(time);
        refusal.reason.for_clients() == Reason::Invalid && self.set_back_if_ahead(time)
    }

    /// Takes the time from a reply or an error. `node` is `None` if the node has left the cluster.
    pub(super) fn note_result(
        &mut self,
        node: Option<&Node>,
        now_us: u64,
        result: &Result<Reply, Refusal>,
    ) {
        match (node, result) {
            (Some(node), Ok(reply)) => self.note_reply(node.id, reply),
            (Some(node), Err(refusal)) => {
                self.note_refusal(node, now_us, refusal);
            }
            (None, _) => {}
        }
    }

    /// Adopts a node's time if that node rejects the client's time. The times within a session must not fall, so this starts a new session.
    fn set_back_if_ahead(&mut self, time: Hlc) -> bool {
        let is_ahead = self.issued > time.plus_ms(CLOCK_AHEAD_MAX_MS);
        if is_ahead {
            self.issued = time;
            self.session += 1 << 32;
            self.seq = 0;
        }
        is_ahead
    }
}

/// The clock value in a node's handshakes and errors, or `None` if the node is down. It can be later than the node's hybrid clock.
fn server_time(node: &Node, now_us: u64) -> Option<Hlc> {
    let now = node.now(now_us);
    let status = node.replica.as_ref()?.status(now);
    let present = Hlc::from_ms(status.time(now).wall_ms);
    Some(tagged(status.hlc.max(present), node.id))
}

/// The form in which a node sends a clock value: a slightly later value whose low bits are the node's number.
fn tagged(hlc: Hlc, node: NodeId) -> Hlc {
    Hlc((((hlc.0 >> NODE_BITS) + 1) << NODE_BITS) | u64::from(node.0))
}

/// Replaces a session's token with the token of a reply or an error, if there is one. An SDK cannot merge tokens.
pub(super) fn update_session(session: &mut Context, result: &Result<Reply, Refusal>) {
    let token = match result {
        Ok(reply) => &reply.context,
        Err(refusal) => &refusal.context,
    };
    if !token.is_empty() {
        session.clone_from(token);
    }
}

/// The node at which a client repeats a request that `from` has rejected without applying it, or `None` if the call fails.
pub(super) fn failover_node(
    nodes: &BTreeMap<NodeId, Node>,
    from: &Node,
    request: &Request,
    reason: Reason,
) -> Option<NodeId> {
    let leaves_region = match reason.for_clients() {
        Reason::Overloaded => return Some(from.id),
        Reason::QuorumUnreachable if request.ack_regions == 0 => true,
        Reason::NotHere
        | Reason::AwaitingReadmission
        | Reason::BacklogFull
        | Reason::ClockOutOfBounds
        | Reason::Damaged
        | Reason::StoreFailed
        | Reason::ShuttingDown => false,
        _ => return None,
    };
    let others = nodes
        .values()
        .filter(|it| it.id != from.id && it.replica.is_some());
    let allowed = others.filter(|it| !leaves_region || it.region != from.region);
    let nearest = allowed.min_by_key(|it| (it.region != from.region, it.id < from.id));
    nearest.map(|it| it.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sdk_starts_a_new_session_only_when_it_sets_its_time_back() {
        let mut sdk = Sdk::new(7);
        sdk.issued = Hlc::from_ms(10_000);
        let first = sdk.request_id();
        assert!(!sdk.set_back_if_ahead(Hlc::from_ms(9_500)));
        assert_eq!(sdk.request_id(), RequestId { seq: 2, ..first });
        assert!(sdk.set_back_if_ahead(Hlc::from_ms(9_499)));
        let next = sdk.request_id();
        assert_ne!(next.session, first.session);
        assert_eq!((next.seq, next.issued), (1, Hlc::from_ms(9_499)));
    }
}
