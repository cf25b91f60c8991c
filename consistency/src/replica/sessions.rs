//! Up to when the writes of others are here, and who has to wait for that.
//!
//! | file | what |
//! | --- | --- |
//! | `heartbeat` | liveness, closed timestamps |
//! | `leaving` | forwarded requests at a node that leaves or shuts down |
//! | `resolved` | the same for all shards of a keyspace, for who reads changes |
//! | `stable` | the same at all replicas |
//! | `time` | the time that a node goes by |
//! | `vouching` | the closed timestamp of a silent writer, on the word of others |
//! | `waiting` | waiting for a session's causes, or forwarding |

pub(super) mod heartbeat;
mod leaving;
pub(super) mod resolved;
mod stable;
pub(super) mod time;
mod vouching;
pub(super) mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::key::{NodeId, ShardId};

use super::peer::Peer;
use super::pending::JobId;

/// Who waits for the writes of others, and the heartbeats that tell of those.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    /// Session requests waiting for entries, by shard. None is empty: it is looked at with every push of a peer.
    waiting: BTreeMap<ShardId, BTreeSet<JobId>>,
    /// Requests forwarded, and to whom: our number for it is the job's.
    forwarded: BTreeMap<JobId, NodeId>,
    /// Whether this node rejects forwarded requests because it is shutting down.
    is_shutting_down: bool,
    /// The former peers that a rollback has separated from this node. They are kept until the next move.
    rolled_back_peers: BTreeMap<NodeId, Peer>,
    closed_timestamps: heartbeat::ClosedTimestamps,
    vouched: vouching::VouchedTimestamps,
    /// Whether anybody waits for changes here.
    listens: bool,
    next_ping: u64,
    /// When the heartbeat timer is set for.
    heartbeat_due: Duration,
}

impl Sessions {
    /// At a start, whose heartbeats are numbered above this.
    pub(super) fn new(first_number: u64) -> Sessions {
        Sessions {
            next_ping: first_number,
            ..Sessions::default()
        }
    }

    /// The number of the newest heartbeat made: what changes now is told by those behind it.
    pub(super) fn newest_ping(&self) -> u64 {
        self.next_ping
    }

    /// Whether anybody waits for changes.
    pub(super) fn listens(&self) -> bool {
        self.listens
    }

    /// How many requests wait.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.values().map(BTreeSet::len).sum()
    }

    /// A job of a shard has ended.
    pub(super) fn forget(&mut self, shard: ShardId, id: JobId) {
        self.forwarded.remove(&id);
        if let Some(waiting) = self.waiting.get_mut(&shard) {
            waiting.remove(&id);
            if waiting.is_empty() {
                self.waiting.remove(&shard);
            }
        }
    }
}
