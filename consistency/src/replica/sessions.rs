//! Sessions: tracks how complete this replica's data is, and holds requests until it is complete enough.
//!
//! A client can write in one region and send its next request to another region, which may not have received the write
//! yet. The client therefore carries a token that describes what it has seen, and a replica serves the request only
//! when it has applied all of that. `docs/internals/replication.md` describes the logs on which this builds.
//!
//! # Terms
//!
//! * A *writer* is a replica that appends to its own log of a shard. Timestamps increase along each log.
//! * A *session token* holds one timestamp per region: the newest write from that region that the session has made or
//!   seen. It can narrow that down to the region's nodes. Its decoded form is a *context*. See [`crate::session`].
//! * The *closed timestamp* of a writer, for one shard, is the time up to which this replica has applied all of that
//!   writer's entries. The closed timestamp of a region is the minimum over the shard's writers in that region.
//! * A replica *covers* a token when the closed timestamp of every writer has reached the token's timestamp for that
//!   writer. The code calls the writes that a token requires its *causes*.
//! * A *heartbeat* carries its sender's clock and *states* where the sender's logs end. The receiver *believes* the
//!   clock for a shard, that is, uses it as the closed timestamp, once it has applied the logs up to those positions.
//!
//! Entries alone cannot advance closed timestamps far enough, because a writer that sends nothing may be idle or its
//! entries may be delayed. Heartbeats distinguish the two cases.
//!
//! # Example
//!
//! The region `us` stores a shard on n1, n2 and n3. A client writes through n1, which logs entry 42 with timestamp 100
//! and returns the token `{us: 100}`. The token omits the node, as tokens do for writes that are several seconds old. The
//! client then reads from n4 in the region `eu`. The table shows n4's closed timestamps.
//!
//! ```text
//! event at n4                                          n1    n2    n3    us
//! 1. the read arrives with {us: 100}                   90    95    80    80
//! 2. n1's entry 42 is applied, with no gap before it   100   95    80    80
//! 3. heartbeat of n2: clock 104, no new entries        100   104   80    80
//! 4. heartbeat of n3: clock 106, log ends at entry 8   100   104   80    80
//! 5. n3's entry 8 is applied                           100   104   106   100
//! ```
//!
//! 1. n4 does not cover the token, so it holds the read. It pulls entries from the writers and requests heartbeats
//!    every 20 ms instead of every second. If it predicts that forwarding is faster, it also forwards the read to `us`.
//! 2. n4 now has the client's write, but cannot know that: the token names a region, not a node or a shard. The session
//!    could have seen a write of n2 or n3 at any time up to 100. A token that names n1 would be covered now.
//! 3. n2 has been idle. Its heartbeat proves that no entry is missing.
//! 4. n4 has n3's log only up to entry 7, so it does not use n3's clock for this shard yet. Other shards are not
//!    delayed.
//! 5. The minimum reaches 100, and n4 serves the read. The reply's token includes the dependencies of the returned row.
//!
//! If n3 had crashed, its closed timestamp would stay at 80. n1 and n2 would then *seal* its logs, which fixes where
//! they end, and *vouch* in their own heartbeats that n3 has written nothing since. If the deadline passes while the
//! read is waiting, the read fails. It never returns older data.
//!
//! # Invariants
//!
//! * A request at level `session` or `strong` is served only by a replica that covers its token, unless it is a strong
//!   request that cannot miss the writes in question (`weak.rs`). Writes that only an evicted region has do not count.
//! * A closed timestamp never passes an entry that is missing here. A value that is too low only delays requests, and
//!   the value can be lowered, for example during rebalancing.
//! * A heartbeat advances its sender's closed timestamp only if the sender is voting and the list of logs is complete.
//!   A node that is not voting may have lost entries of its own.
//! * A stored closed timestamp is written with or after the entries on which it depends.
//! * A forwarded write is sent elsewhere only if it is known not to have been applied.
//!
//! A session can have seen writes that were later lost with a disk. Waiting cannot satisfy such a token, so the request
//! fails once with `SessionLost`, and the error carries a token with which the session can continue.
//!
//! # Reading order
//!
//! 1. `waiting.rs`: the coverage check, waiting and forwarding. `waiters.rs` queues the waiting requests.
//!    `failover.rs` forwards the requests that this region cannot commit, and `full_disk.rs` the writes that this node has no space for.
//!    `cut_off.rs` moves a request past a replica that cannot reach the nodes that the request needs.
//! 2. `heartbeat.rs`: sending and receiving heartbeats, and storing closed timestamps.
//! 3. `vouching.rs`: the closed timestamp of an unresponsive writer. `relaying.rs` gets it for a writer that only some replicas reach.
//!    `freshness.rs` bounds the staleness of such a writer.
//! 4. `resolved.rs`: resolved timestamps, which extend closed timestamps to a whole keyspace for change streams. `by_node.rs` lets them
//!    pass a late writer.
//! 5. `stable.rs`: the stable timestamp, which extends them to the other replicas. `progress.rs` exchanges their reports.
//! 6. `leaving.rs`: forwarded requests when a node leaves the cluster or shuts down.
//! 7. `time.rs`: protection against wrong wall clocks. `timekeeping.rs` applies it to the replica.
//! 8. `losses.rs`: reporting lost writes to the sessions that may have seen them.
//! 9. `precision.rs`: the nodes that a token names. `weak.rs`: strong requests that need not wait for their token.
//!    `dependencies.rs`: the part of a token that such requests, and eventual writes, do not store.

mod by_node;
mod cut_off;
mod dependencies;
mod failover;
mod freshness;
mod full_disk;
pub(super) mod heartbeat;
mod leaving;
mod losses;
mod precision;
mod progress;
mod relaying;
pub(super) mod resolved;
mod stable;
pub(super) mod time;
mod timekeeping;
mod vouching;
mod waiters;
pub(super) mod waiting;
mod weak;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::key::{NodeId, ShardId};
use crate::request::Refusal;

use super::peer::Peer;
use super::pending::JobId;

/// The requests that wait for other nodes' writes, and the state of the heartbeats that report those writes.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    /// The requests that wait for entries or closed timestamps.
    waiting: waiters::Waiters,
    /// The node to which each forwarded request was sent. The job ID identifies the request in messages.
    forwarded: BTreeMap<JobId, NodeId>,
    /// Whether this node rejects forwarded requests because it is shutting down.
    is_shutting_down: bool,
    /// While the disk is nearly full, the error for the writes that no other replica can take.
    disk_full: Option<Refusal>,
    /// The nodes that stopped being peers when a rebalancing was rolled back. They are kept until the next rebalancing, so that forwarded
    /// requests to and from them can finish (`sessions/leaving.rs`).
    rolled_back_peers: BTreeMap<NodeId, Peer>,
    closed_timestamps: heartbeat::ClosedTimestamps,
    vouched: vouching::VouchedTimestamps,
    stable: stable::StableLag,
    pub(super) confirmed: precision::Confirmed,
    pub(super) weak: weak::WeakWrites,
    /// Whether a change stream is being read on this node.
    listens: bool,
    /// Until when such a stream may be waiting for the closed timestamps of all regions (`changes/copies.rs`).
    awaits_all_until: Duration,
    next_ping: u64,
    /// When the heartbeat timer fires.
    heartbeat_due: Duration,
}

impl Sessions {
    /// Creates the state at startup. Heartbeats are numbered above `first_number`.
    pub(super) fn new(first_number: u64) -> Sessions {
        Sessions {
            next_ping: first_number,
            ..Sessions::default()
        }
    }

    /// The number of the newest heartbeat that this node has sent. A change that happens now is reported in heartbeats with higher numbers.
    pub(super) fn newest_ping(&self) -> u64 {
        self.next_ping
    }

    /// Whether a change stream is being read on this node.
    pub(super) fn listens(&self) -> bool {
        self.listens
    }

    /// The number of waiting requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Stops tracking a finished request as waiting or forwarded.
    pub(super) fn forget(&mut self, shard: ShardId, id: JobId) {
        self.forwarded.remove(&id);
        self.waiting.remove(shard, id);
    }
}
