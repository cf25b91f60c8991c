//! The events that a replica handles, one in each *step*: client requests, peer messages, link changes, timer ticks and operator
//! commands.

use std::sync::Arc;

use bytes::Bytes;

use crate::configuration::{Configuration, Proposal};
use crate::flow::LinkReport;
use crate::index::IndexList;
use crate::key::{KeyspaceId, NodeId, OpId, RegionId, Row, ShardId};
use crate::limits::batches::BatchSizes;
use crate::message::Envelope;
use crate::request::{Refusal, Request};
use crate::task::BackgroundTask;
use crate::version::ShardEpoch;

/// An input of [`crate::replica::Replica::handle`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The replica was opened. This is the first event after every startup.
    Started,
    /// A client request arrived.
    Request {
        /// The ID that the caller assigned to the request. The reply carries the same ID.
        id: OpId,
        /// The request.
        request: Request,
    },
    /// The client no longer needs a reply. A request that has started may still take effect.
    Cancelled {
        /// The ID of the request.
        id: OpId,
    },
    /// A message arrived from a peer. A node also sends its own votes to itself, and receives each vote once it is durable.
    Received(Envelope),
    /// A connection to a peer was established.
    LinkUp(NodeId),
    /// The connection to a peer was lost.
    LinkDown(NodeId),
    /// A busy link to or from a peer has made progress.
    LinkBusy(NodeId, LinkReport),
    /// The time requested by the last [`crate::effect::Effect::Wake`] has arrived.
    Tick,
    /// Run a background task that an earlier step returned. The effect is the same as if the task's timer had fired only now.
    Task(BackgroundTask),
    /// The caller is about to commit the writes of the recent steps as one batch. The replica returns the batch's final writes: the log
    /// positions, and the *store sequence*, a counter that increases as the node writes. Nearly every step changes these records, so they
    /// are written once per batch. Committing a batch without them corrupts the store.
    EndBatch,
    /// Reject forwarded requests from now on, so that peers send them to other replicas. Requests in progress continue, and the replica
    /// still replicates and votes.
    BeginShutdown,
    /// The disk is nearly full, or has enough space again (`None`). The replica forwards the writes that can add data, and rejects them with
    /// this error if no other replica can take them.
    DiskFull(Option<Refusal>),
    /// The caller found that a row's record is damaged. The replica fetches the row from a peer.
    DamagedRow(Row),
    /// The caller found that the index entry with this storage key is damaged. The replica repeats the backfill of that index.
    DamagedIndexEntry(Bytes),
    /// Maintain these indexes from now on. The caller sends the list after every startup, and whenever it changes.
    Indexes(Arc<IndexList>),
    /// The caller has checked a keyspace's [unchecked rows](crate::index::unchecked_rows) up to the number `last`. One event removes at most
    /// [`SCAN_ROWS_MAX`](crate::limits::SCAN_ROWS_MAX) rows from the queue.
    RowsChecked {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The number of the last checked row.
        last: u64,
    },
    /// Replace the size limits of steps, messages and tables. The nodes of a cluster may use different limits. Only tests send this
    /// event.
    Resize(Box<BatchSizes>),
    /// Compare all rows with those of every peer now.
    Repair {
        /// Whether to repair the rows that differ. Otherwise they are only counted.
        mend: bool,
    },
    /// Sets whether any reader at this node is waiting for [changes](crate::changes).
    Listening(bool),
    /// Evict a region, so that tombstone collection can continue without it. Ignored if any node of the region is
    /// responding.
    Evict(RegionId),
    /// An operator confirms that this calendar time, in milliseconds since 1970, is right. Cluster time then jumps ahead to calendar time.
    /// Ignored unless the clocks of a majority of regions are within [`CLOCK_JUMP_MS`](crate::limits::CLOCK_JUMP_MS) of the given time.
    ConfirmTime(u64),
    /// After this node's region was evicted, the caller has merged the writes that only the node's old store had, or found that there were
    /// none. See [`Effect::Outdated`](crate::effect::Effect::Outdated).
    LateMerged,
    /// Every node has reported that it can read this stored format. This node's store permanently switches to the
    /// format.
    Format(u8),
    /// Propose the next version of the cluster configuration. [`Status::configuration`](crate::replica::Status::configuration) reports the
    /// chosen version.
    Propose(Proposal),
    /// Adopt a chosen configuration. The node keeps a copy outside the store, because the store may be replaced by an
    /// empty one.
    Configuration(Arc<Configuration>),
    /// Adopt a *shard epoch*, the number that every vote carries and that normally changes when a replica recovers lost votes. Only the
    /// simulator and tests send this event.
    AdoptEpoch {
        /// The shard.
        shard: ShardId,
        /// The epoch to adopt.
        epoch: ShardEpoch,
    },
}
