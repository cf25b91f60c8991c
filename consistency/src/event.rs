//! The inputs of a step: client requests, peer messages, link changes, timer ticks and operator commands.

use std::sync::Arc;

use crate::configuration::{Configuration, Proposal};
use crate::key::{NodeId, OpId, RegionId, ShardId};
use crate::message::Envelope;
use crate::request::Request;
use crate::version::ShardEpoch;

/// An input of [`crate::replica::Replica::step`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The replica was opened: the first event of every start.
    Started,
    /// A client asks.
    Request {
        /// The caller's name for it: the reply carries it.
        id: OpId,
        /// What it asks.
        request: Request,
    },
    /// The client is gone: no reply is needed any more. What was begun may still take effect.
    Cancelled {
        /// Which request.
        id: OpId,
    },
    /// A peer says something (or this node itself: a vote that is durable now).
    Received(Envelope),
    /// A stream to a peer stands.
    LinkUp(NodeId),
    /// The stream to a peer broke.
    LinkDown(NodeId),
    /// The time asked for by the last [`crate::effect::Effect::Wake`] has come.
    Tick,
    /// Compare all rows with those of every peer now.
    Repair {
        /// Whether to make equal what differs; else it is only counted.
        mend: bool,
    },
    /// Whether anybody waits for [changes](crate::changes) at this node from now on.
    Listening(bool),
    /// A region will not be back soon: forget deletions without it. Nothing happens if any of its nodes answers.
    Evict(RegionId),
    /// What clients had written in an outdated store is merged in, or there was nothing: see [`Effect::Outdated`](crate::effect::Effect::Outdated).
    LateMerged,
    /// Every node was heard to read this format. That holds for good: this node's store is of that format from now on.
    Format(u8),
    /// Somebody wants the next configuration. [`Status::configuration`](crate::replica::Status::configuration) tells what is decided.
    Propose(Proposal),
    /// This configuration is chosen: the node has kept it outside of a store that may be a new one.
    Configuration(Arc<Configuration>),
    /// Adopt a shard epoch (the control plane's word; until it exists, the simulator's).
    AdoptEpoch {
        /// Of which shard.
        shard: ShardId,
        /// Which one.
        epoch: ShardEpoch,
    },
}
