//! Messages with which a node recovers its lost votes in stored format 1. See `replica/membership/format1.rs`.

use std::sync::Arc;

use bytes::Bytes;

use super::{Prefix, Run};
use crate::clock::Hlc;
use crate::key::ShardId;
use crate::register::Watermark;
use crate::roster::{Acceptor, Roster};
use crate::version::{Ballot, ShardEpoch};

/// The question of a node that forgot its votes and is to vote again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Readmit {
    /// In which shard.
    pub shard: ShardId,
    /// In which epoch it is to vote: the receiver adopts it before it answers.
    pub epoch: ShardEpoch,
    /// A ballot of the sender. A receiver of its region promises it for their next roster.
    pub ballot: Ballot,
    /// The slots asked for are those behind this storage key.
    pub after: Bytes,
    /// How far the sender holds its own logs.
    pub logs: Vec<Prefix>,
}

/// What a voter hands over to one that is readmitted: a page of what it promised and accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Handover {
    /// In which shard.
    pub shard: ShardId,
    /// The sender's epoch. Where it is not the one asked for, the page is empty.
    pub epoch: ShardEpoch,
    /// The slots are those behind this storage key; empty for the first page.
    pub after: Bytes,
    /// Storage keys of slots with their stored records, in order.
    pub slots: Vec<(Bytes, Bytes)>,
    /// What goes with the last page.
    pub rest: Option<HandoverRest>,
}

/// What a voter knows of a node that is readmitted, beside votes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HandoverRest {
    /// How far it holds the node's logs; 0 of those that it was only told of.
    pub logs: Vec<Prefix>,
    /// Entries of them that it holds beyond what the node does and that are not known to be committed.
    pub tails: Vec<Run>,
    /// Everything that the node wrote with a clock up to this is among what it holds.
    pub safe: Hlc,
    /// The highest store sequence of the node that it saw.
    pub seen: u64,
    /// What it promised and accepted of the next roster that it keeps with the node.
    pub acceptor: Option<Acceptor>,
    /// The newest one that it knows to be chosen.
    pub roster: Option<Arc<Roster>>,
    /// What stands in for slots that it dropped.
    pub floor: Watermark,
    /// Up to when it has retired deleted rows.
    pub retired: Hlc,
}
