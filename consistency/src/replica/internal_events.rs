//! Notifications from a subsystem to the subsystems above it.
//!
//! A subsystem cannot call a higher one, so it queues an event in the [`Turn`](super::step::Turn). `dispatch.rs`
//! handles the event in the same step, after the subsystem has returned.

use crate::key::{NodeId, ShardId};

use super::pending::JobId;

/// Each is taken up once, however often it was told, and in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum InternalEvent {
    /// This node has lost data, and votes no more.
    VoteLost,
    /// A peer has sent all that it holds of a shard.
    Fetched(NodeId, ShardId),
    /// A shard's rows are being copied, though entries may have brought all of them meanwhile. Comparisons and collections wait for the end.
    StillCopied(ShardId),
    /// Own entries of a shard count from now on.
    Committed(ShardId),
    /// More is here of what others have written to a shard.
    Progressed(ShardId),
    /// The closed timestamp of a peer has risen in all shards.
    ClosedFurther,
    /// A job waits for nothing any more, and is served from its beginning.
    Ready(JobId),
    /// A newer configuration is known: messages that were said under it can be read.
    Configured,
    /// A peer is to get a heartbeat now.
    HeartbeatDue(NodeId),
}
