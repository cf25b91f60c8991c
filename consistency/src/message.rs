//! The messages that nodes send to each other. `envelope.rs` lists them.
//!
//! Each node appends its writes to its own log for each shard, and sends new entries to the other replicas in *pushes*. An *origin* is the
//! only writer of a log: a node ID and a random incarnation number. A *closed timestamp* is the time up to which a replica has all of a
//! writer's entries. In stored format 1, a *roster* is the versioned list of a region's replicas that may write. A *shard epoch* changes
//! when a replica recovers lost votes, and votes from different epochs never count together. A *vote* is a Paxos promise or acceptance.
//!
//! This file defines the payloads for log replication, heartbeats and strong operations. The other protocols have their own files:
//!
//! | File | Contents |
//! | --- | --- |
//! | `delegation.rs` | Executing a batch of strong operations in another region |
//! | `range.rs` | Strong scans |
//! | `history.rs` | Copying a shard's change history |
//! | `seal.rs` | Sealing a writer's logs |
//! | `transfer.rs` | Copying a shard's state to another replica |
//! | `repair.rs` | Comparing and repairing rows |
//!
//! `keyspaces.rs` lists the keyspaces that a message refers to, `values.rs` finds its values, and `request_ids.rs` compresses the tables of request IDs.

use std::sync::Arc;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::configuration::StoreName;
use crate::eviction::{Eviction, Renewed};
use crate::key::{NodeId, Row, ShardId};
use crate::roster::{Roster, Version};
use crate::version::{Origin, Seq, ShardEpoch};

mod delegation;
mod envelope;
mod history;
mod keyspaces;
pub mod range;
mod repair;
mod request_ids;
mod seal;
mod transfer;
mod values;

pub use delegation::{Delegate, Delegated};
pub use envelope::{Envelope, Message, Progress};
pub(crate) use history::HistoryRun;
pub use history::{History, HistoryPage, HistoryRequest};
pub use repair::{Repair, secret};
pub use request_ids::{DetachedRequestIds, RequestIdDecoder, RequestIdEncoder};
pub use seal::{SealStep, Sealing, Tail};
pub use transfer::{Fetch, Need, Page, Rejoin, Remains, Seen, Transfer, Voted, Votes};
pub use values::ValueVisitor;

/// A node to which a *relay* forwards a message. A relay is a replica that distributes a message from another region within its own region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receiver {
    /// The recipient.
    pub node: NodeId,
    /// For a push, its position among the pushes to this node.
    pub place: Option<Place>,
}

/// Identifies the row, shard epoch and round of a proposal or a vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Vote {
    /// The row.
    pub row: Row,
    /// The shard epoch in which the vote was requested or given.
    pub epoch: ShardEpoch,
    /// The requester's number for the round. The response repeats it.
    pub round: u64,
}

/// A claim about where a node's logs of a shard ended at a given time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Statement {
    /// The node that wrote the entries.
    pub node: NodeId,
    /// The time up to which the statement is complete.
    pub hlc: Hlc,
    /// A position in each of the node's logs. Every entry that the node wrote to the shard up to `hlc` is at or before these positions.
    pub ends: Vec<(Origin, Seq)>,
    /// A receiver must ignore the statement unless it knows at least this roster version of the node's region.
    pub roster: Version,
}

/// A run of consecutive entries of one origin's log, as stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// The origin of the log.
    pub origin: Origin,
    /// The sequence number of the first entry.
    pub first: Seq,
    /// The entries' stored records.
    pub entries: Vec<Bytes>,
}

/// A replica's position in one origin's log of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    /// The origin of the log.
    pub origin: Origin,
    /// The replica has stored all entries up to this one durably, and they are committed.
    pub seq: Seq,
}

impl Prefix {
    /// The position that `prefixes` lists for the log of `origin`, or 0 if it does not list that log.
    pub(crate) fn position(prefixes: &[Prefix], origin: Origin) -> Seq {
        let prefix = prefixes.iter().find(|it| it.origin == origin);
        prefix.map_or(0, |it| it.seq)
    }
}

/// The last entry of one origin's log of a shard that a replica has applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct End {
    /// The origin of the log.
    pub origin: Origin,
    /// All entries up to this one are applied, durably.
    pub seq: Seq,
    /// The timestamp of that entry.
    pub hlc: Hlc,
}

/// A page of a shard's rows: see `replica/membership/transfer/rows.rs`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The shard.
    pub shard: ShardId,
    /// The page contains the rows after this storage key. Empty for the first page.
    pub after: Bytes,
    /// The rows, in order, with their stored records.
    pub rows: Vec<(Row, Bytes)>,
    /// The rows of this page reflect at least the log entries up to these positions.
    pub ends: Vec<End>,
    /// Whether more rows follow.
    pub more: bool,
    /// A row that was last changed at or before this time and is missing from the page was deleted, and its tombstone
    /// was collected.
    pub retired: Hlc,
}

/// New entries of a node's own log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// The shard.
    pub shard: ShardId,
    /// The entries.
    pub run: Run,
    /// The position up to which the sender's log is committed in its region.
    pub committed: Seq,
    /// Whether the receiver can omit the acknowledgement, because no request at the sender waits for it. Always false
    /// within a region.
    pub silent: bool,
    /// The ends of the sender's other logs of the shard. With those logs and this run, a replica has everything that the sender wrote
    /// to the shard up to the run's last timestamp.
    pub others: Vec<Prefix>,
    /// The position of this push among all pushes to the receiver. `None` within a region.
    pub place: Option<Place>,
    /// The log's term: the ballot or roster version under which the sender appends (`replica/logs/term.rs`). Only replicas
    /// in the sender's region use it.
    pub term: Version,
    /// The newest roster version that the sender has accepted. The receiver may derive a closed timestamp from this push only if it knows
    /// at least that version.
    pub roster: Version,
}

/// The position of a push among the pushes that one node has sent to another since a heartbeat. From the heartbeat and all later
/// pushes, the receiver can tell up to which time it has all of the sender's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The number of the newest heartbeat that the sender has sent to the receiver.
    pub after: u64,
    /// The number of pushes since that heartbeat, including this push and any that were skipped.
    pub number: u64,
    /// The heartbeat and the pushes up to this one cover every entry that the sender wrote up to this time, in all
    /// shards that both nodes hold.
    pub complete: Hlc,
}

/// A node's periodic report of its state to one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// The number of this heartbeat. The peer returns it in the `echo` field of its next heartbeat.
    pub ping: u64,
    /// The number of the newest heartbeat from the peer, and the time since it arrived.
    pub echo: Option<Echo>,
    /// The number of the earlier heartbeat to which `assigned` is relative, or 0 if `assigned` lists all logs. A receiver that has not
    /// processed the earlier heartbeat must not draw conclusions from this heartbeat.
    pub since: u64,
    /// The last assigned sequence number in each of the sender's own logs, for each shard that changed since the
    /// heartbeat that the peer last echoed.
    ///
    /// The list also contains the unresponsive writers for which the sender *vouches* in these shards: the sender states that they have
    /// written nothing beyond the log ends that their region has decided. Such a writer appears as an origin with incarnation 0. Its
    /// sequence number is the position up to which the sender has applied the writer's logs.
    pub assigned: Vec<(ShardId, Origin, Seq)>,
    /// A digest of the sender's version vectors over the shards it shares with the peer; `None` when
    /// not computed this time.
    pub digest: Option<u64>,
    /// Whether the sender currently votes on strong operations.
    pub votes: bool,
    /// Whether the sender has lost data and has not yet recovered enough to vote again. If so, the ends of its logs are unknown.
    pub lost: bool,
    /// Whether a request is waiting at the sender. If so, the peer responds immediately, and temporarily sends frequent
    /// heartbeats.
    pub urgent: bool,
    /// The sender's round-trip time to its nearest majority of regions, in microseconds. `None` while it cannot reach a
    /// majority.
    pub quorum_us: Option<u64>,
    /// The chosen rosters of any region that changed since the heartbeat that the peer last echoed.
    pub rosters: Vec<Arc<Roster>>,
    /// The versions of the rosters that the sender has accepted but does not know to be chosen, each identified by one
    /// of its shards. A receiver may rely on the heartbeat for a roster's shards only if it knows at least that
    /// version.
    pub accepted: Vec<(ShardId, Version)>,
    /// The evictions of regions that are not recorded in the cluster configuration. An operator *evicts* a region that is down for a long
    /// time, and its nodes must then replace their stores.
    pub evicted: Vec<Eviction>,
    /// Reports of stores that were replaced after an eviction. The list covers the sender's own store, and can also cover the stores of
    /// other nodes.
    pub renewed: Vec<Renewed>,
    /// Whether the sender still remembers its region's decisions about where logs end. This matters only if the sender does not vote.
    /// A sender that has not lost data sets it once its logs are confirmed in all shards that the two nodes share.
    pub remembers: bool,
    /// Whether `assigned` was too large and continues in the next heartbeat. If so, this heartbeat does not advance
    /// closed timestamps.
    pub more: bool,
    /// The sender's cluster time, in milliseconds since 1970. Without it, the heartbeat is not a reading of the sender's clocks.
    pub clock_ms: Option<u64>,
    /// The agreed time, as far as the sender knows: the latest cluster time that a majority of regions has reached. It is in
    /// milliseconds since 1970, or 0 if unknown.
    pub agreed_ms: u64,
    /// The newest rebalancing stage that the sender has completed.
    pub stage_done: u64,
    /// The time up to which the sender has durably stored all writes to its shards, or `None` if it cannot tell.
    pub applied: Option<Hlc>,
    /// The ID of the sender's store, or 0 while the store has no ID.
    pub store: StoreName,
}

/// An echoed heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Echo {
    /// The number of the heartbeat.
    pub ping: u64,
    /// The time between receiving and echoing the heartbeat, in microseconds. It is subtracted from the measured round
    /// trip.
    pub held_us: u64,
}
