//! Notifications from a subsystem to the subsystems above it.
//!
//! A subsystem cannot call a higher one, so it queues an event in the [`Step`](super::step::Step). `dispatch.rs` handles the event after
//! the subsystem has returned, and before the replica takes its next input.

use crate::key::{NodeId, ShardId};

use super::pending::JobId;

/// Queued events are handled in the order of these variants. An event that is queued twice is handled once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum InternalEvent {
    /// This node has lost data and has stopped voting as a Paxos acceptor.
    VoteLost,
    /// A peer has sent all of its data for a shard, or log truncation has visited the shard. If its rows are still being copied, log entries
    /// may have delivered the same data in the meantime. The copy should then end, because repair and tombstone collection wait for it.
    CopyMayBeNeedless(ShardId),
    /// Entries of this node have been committed in a shard.
    Committed(ShardId),
    /// This node has received more of other nodes' writes to a shard.
    Progressed(ShardId),
    /// A peer's closed timestamp, the time up to which this node has all of that peer's writes, has advanced in all shards.
    ClosedFurther,
    /// A request in progress has stopped waiting, and must be served again from the beginning.
    Ready(JobId),
    /// Jobs have ended that are parts of other jobs.
    PartsFinished,
    /// This node has learned a newer configuration, and can now process the messages that were sent under it.
    Configured,
    /// A heartbeat must be sent to a peer now.
    HeartbeatDue(NodeId),
    /// A row has got a version from a copy, before this node has received the entry of the version's writer.
    CopyApplied,
    /// Strong writes that wait for saturated links may fit now.
    LinksFreed,
}
