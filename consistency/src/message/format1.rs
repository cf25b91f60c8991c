//! Messages with which a node recovers its lost votes in stored format 1. See `replica/membership/format1.rs`.
//!
//! A *vote* is a promise or an accepted value, and a *slot* holds a replica's votes on one row. A *roster* is the versioned list of a
//! region's replicas that may write. A node's *store sequence* is a counter that increases as the node writes, which lets peers detect a
//! disk that was emptied or rolled back. A node is *readmitted* when it has recovered its votes and may vote again.

use std::sync::Arc;

use bytes::Bytes;

use super::{Prefix, Run};
use crate::clock::Hlc;
use crate::key::ShardId;
use crate::register::Watermark;
use crate::roster::{Acceptor, Roster};
use crate::version::{Ballot, ShardEpoch};

/// A request for votes from a node that has lost its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Readmit {
    /// The shard.
    pub shard: ShardId,
    /// The shard epoch in which the sender will vote. Votes from different epochs never count together. The receiver adopts
    /// the epoch before it responds.
    pub epoch: ShardEpoch,
    /// A ballot of the sender. A receiver in the same region promises this ballot for the next roster of their replica set.
    pub ballot: Ballot,
    /// The request is for the slots after this storage key.
    pub after: Bytes,
    /// The sender's positions in its own logs.
    pub logs: Vec<Prefix>,
}

/// A page of a voter's promises and accepted values, for a node that is being readmitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Handover {
    /// The shard.
    pub shard: ShardId,
    /// The sender's epoch. If it differs from the requested epoch, the page is empty.
    pub epoch: ShardEpoch,
    /// The page contains the slots after this storage key. Empty for the first page.
    pub after: Bytes,
    /// Storage keys of slots with their stored records, in order.
    pub slots: Vec<(Bytes, Bytes)>,
    /// The additional state that comes with the last page.
    pub rest: Option<HandoverRest>,
}

/// The state other than votes that a voter sends to a node that is being readmitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandoverRest {
    /// The voter's positions in the node's logs. The position is 0 for a log that the voter has only heard of.
    pub logs: Vec<Prefix>,
    /// The entries of those logs that the voter has stored but does not know to be committed. Entries that the node already has are
    /// omitted.
    pub tails: Vec<Run>,
    /// The voter has everything that the node wrote up to this time.
    pub safe: Hlc,
    /// The node's highest store sequence that the voter has seen.
    pub seen: u64,
    /// The voter's votes on the next roster that it shares with the node.
    pub acceptor: Option<Acceptor>,
    /// The newest roster that the voter knows to be chosen.
    pub roster: Option<Arc<Roster>>,
    /// Upper bounds on the ballots, versions and request IDs in the slots that the voter has garbage-collected.
    pub floor: Watermark,
    /// The time up to which the voter has *retired* tombstones, which means that it has marked them as ready for removal.
    pub retired: Hlc,
}
