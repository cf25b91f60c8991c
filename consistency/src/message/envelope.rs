//! The messages that nodes send to each other. [`crate::message`] defines their parts.
//!
//! Each [`Message`] is sent in an [`Envelope`], which identifies the cluster and the sender, and contains the sender's
//! clock, store sequence and configuration version. The subsystems of [`crate::replica`] implement the protocols, and
//! `replica/dispatch.rs` maps each message to its handler.
//!
//! The transport may lose, duplicate and reorder messages, and every handler must tolerate that. A reply identifies its request, usually
//! by repeating a number from it.
//!
//! The *store sequence* is a counter that increases as a node writes. Peers remember it, so that they can detect a disk that was emptied
//! or rolled back. An *origin* is the only writer of a log: one node in one *incarnation*, which changes when the node may have lost
//! data. A *term* is a period in which a node appends to its logs under one ballot. The *strong register* is the Paxos protocol that runs
//! the strong operations on a row.
//!
//! A *start number* identifies one run of a node's process. In a `Vote`, the *round* is the number of a request, which its responses
//! repeat, and the *epoch* is a number that changes when a replica of the shard recovers lost votes.

use std::sync::Arc;

use bytes::Bytes;

use crate::clock::{ClockReport, Hlc};
use crate::configuration::Chain;
use crate::key::{ClusterId, KeyspaceId, NodeId, Row, ShardId};
use crate::message::range::{RangeReport, RangeRequest};
use crate::message::{
    Append, Delegate, Delegated, Heartbeat, History, Prefix, Receiver, Repair, Run, Sealing,
    Snapshot, Statement, Transfer, Vote,
};
use crate::register::{Batch, Combined, Promise, ReadAnswer, StrongValue};
use crate::request::{Refusal, Reply, Request};
use crate::roster::{Decree, Version};
use crate::tombstone::{Collect, Collected};
use crate::version::{Ballot, Origin, Seq, ShardEpoch};

/// A message, with the header fields that all messages have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The sender's cluster. Messages from other clusters are dropped.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// The sender's start number, which increases with each restart. Once a peer has answered the sender's `StartAsk`, the peer drops
    /// messages with lower start numbers.
    pub start: u64,
    /// The sender's incarnation.
    pub incarnation: u32,
    /// The sender's store sequence. While the sender checks for data loss at startup, the field keeps the value from the earliest
    /// startup that peers have not confirmed.
    ///
    /// The sequence is durable if the message is a vote or a heartbeat, or describes the sender's log. In a message of
    /// the strong register, it is the sequence of the newest write that the message depends on.
    pub store_sequence: u64,
    /// The sender's configuration version, or 0 before the first. A receiver does not process the message until it
    /// knows this version.
    pub configuration: u64,
    /// The sender's clock.
    pub hlc: Hlc,
    /// The sender's wall clock. Only heartbeats have it.
    pub clocks: Option<ClockReport>,
    /// In a heartbeat, whether the sender marks weak writes in session contexts. A node of version 0.5.0 that has started with an
    /// empty disk does not, until it learns the stored format of the cluster.
    pub marks_weak_writes: bool,
    /// The other nodes in the receiver's region to which the receiver must relay the message.
    pub also: Vec<Receiver>,
    /// The [positions](Message::visit_values) of the values that the message has only as digests, because the receiver has them.
    pub omitted: Vec<u32>,
    /// The message.
    pub message: Message,
}

impl Envelope {
    /// Creates an envelope whose other header fields are zero.
    pub fn new(cluster: ClusterId, from: NodeId, message: Message) -> Envelope {
        Envelope {
            cluster,
            from,
            start: 0,
            incarnation: 0,
            store_sequence: 0,
            configuration: 0,
            hlc: Hlc::ZERO,
            clocks: None,
            marks_weak_writes: false,
            omitted: Vec::new(),
            also: Vec::new(),
            message,
        }
    }
}

/// For each keyspace, the time up to which the sender has durably applied all writes to the shards that it serves to readers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    /// The rebalancing stage, which determines those shards.
    pub stage: u64,
    /// The keyspaces that are further than the time in the sender's heartbeats.
    pub applied: Vec<(KeyspaceId, Hlc)>,
}

/// A message from one replica to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    // --- liveness and time
    /// A heartbeat. It is sent every second, or every 20 ms while a request is waiting at the peer, and is never written to a log.
    Heartbeat(Heartbeat),
    /// The sender's progress by keyspace. It is sent every second while the sender cannot apply the writes of some node.
    Progress(Progress),

    // --- origin logs
    /// Pushes new entries of the sender's own log.
    Append(Append),
    /// Informs the replicas in the sender's region that its log is committed up to this position.
    Committed {
        /// The shard.
        shard: ShardId,
        /// The origin of the log.
        origin: Origin,
        /// The last committed entry.
        seq: Seq,
        /// The number of the writer's term, as the sender knows it; 0 between regions.
        continuation: Version,
    },
    /// The sender has durably stored the receiver's log up to this position.
    Acknowledge {
        /// The shard.
        shard: ShardId,
        /// The origin of the log.
        origin: Origin,
        /// The last stored entry.
        seq: Seq,
        /// The number of the writer's term, as the sender knows it; 0 between regions.
        continuation: Version,
    },
    /// Digests of the sender's version vectors, by group of shards. Sent when the overall digests of two nodes differ.
    ExchangeRequest {
        /// One digest per group, [`crate::limits::EXCHANGE_GROUPS`] of them.
        digests: Vec<u64>,
    },
    /// The sender's version vectors of the shards in the groups that differed.
    ExchangeReply {
        /// The vectors.
        vectors: Vec<(ShardId, Vec<Prefix>)>,
    },
    /// Requests the log entries that follow the prefixes in `have`. Also requests the receiver's closed timestamps, the times up to which
    /// it has all writes.
    Pull {
        /// The shard.
        shard: ShardId,
        /// The log prefixes that the sender already has.
        have: Vec<Prefix>,
        /// If the receiver's logs no longer contain all missing entries, it sends the page of rows after this storage
        /// key. `None` requests only entries, because the sender is copying rows from another peer.
        after: Option<Bytes>,
        /// Set only if the sender has lost data. The receiver then also sends its rows if its tombstone collection has advanced beyond this
        /// time.
        retired: Option<Hlc>,
    },
    /// A page of rows, sent when the sender's logs no longer contain all requested entries.
    Snapshot(Snapshot),
    /// A message that compares or repairs rows that differ although no log entry is missing.
    Repair(Repair),
    /// The entries that a pull requested.
    Entries {
        /// The shard.
        shard: ShardId,
        /// The entries of each origin after the requested prefix.
        runs: Vec<Run>,
        /// The sender's closed timestamps. Each becomes valid once the receiver has the log prefixes that it lists.
        statements: Vec<Statement>,
        /// Whether more entries remain, so that the receiver must pull again.
        more: bool,
    },

    // --- the strong register
    /// Asks an acceptor to promise a ballot.
    Prepare {
        /// The row, epoch and round.
        vote: Vote,
        /// The ballot.
        ballot: Ballot,
    },
    /// The acceptor has promised the ballot.
    Promised {
        /// The row, epoch and round.
        vote: Vote,
        /// The ballot promised.
        ballot: Ballot,
        /// The acceptor's state of the row.
        promise: Promise,
    },
    /// Asks an acceptor to accept a value.
    Accept {
        /// The row, epoch and round.
        vote: Vote,
        /// The ballot.
        ballot: Ballot,
        /// The value.
        value: Arc<StrongValue>,
        /// The sender's next ballot, which the acceptor should promise when it accepts the value.
        next: Option<Ballot>,
    },
    /// The acceptor has accepted the value.
    Accepted {
        /// The row, epoch and round.
        vote: Vote,
        /// The ballot accepted.
        ballot: Ballot,
        /// Whether the next ballot is promised, too.
        along: bool,
    },
    /// Passes a proposal along a route of replicas, which saves the proposer a round trip. Each replica promises the ballot. It executes
    /// the operations if its promise completes a quorum, and otherwise forwards the message.
    Delegate(Delegate),
    /// Asks the next replica on the return route to accept the result of a delegation, and to forward it toward the
    /// proposer.
    Delegated(Delegated),
    /// Asks the node that currently wins the ballots on a contended row to include the sender's batch of operations in its next proposal.
    Combine {
        /// The row, epoch and round. The receiver votes in this epoch.
        vote: Vote,
        /// The batch.
        errand: Batch,
    },
    /// The batch was included in a proposal, and the proposal was chosen.
    Combined {
        /// The row, epoch and round.
        vote: Vote,
        /// The ballot under which it was chosen.
        ballot: Ballot,
        /// The chosen value, and the outcomes of the batch.
        combined: Combined,
    },
    /// The acceptor rejected the ballot, because it has promised a higher one.
    Nack {
        /// The row, epoch and round.
        vote: Vote,
        /// The rejected ballot.
        ballot: Ballot,
        /// The higher ballot that the sender has promised.
        promised: Ballot,
    },
    /// Requests an acceptor's state of the row for a strong read.
    Read {
        /// The row, epoch and round.
        vote: Vote,
        /// The ballot of the reader's own accepted value. The response can omit that value.
        have: Ballot,
    },
    /// The response to a strong read.
    ReadAnswer {
        /// The row, epoch and round.
        vote: Vote,
        /// The acceptor's state of the row. The value is omitted if the reader already has it, or cannot need it.
        answer: ReadAnswer,
    },
    /// The request was rejected because its shard epoch is outdated.
    StaleEpoch {
        /// The row, epoch and round.
        vote: Vote,
        /// The sender's epoch.
        epoch: ShardEpoch,
    },

    /// Requests a voter's state of a range of rows for a strong scan.
    ReadRange(Box<RangeRequest>),
    /// The response to `ReadRange`.
    RangeReport(RangeReport),

    // --- requests served elsewhere
    /// Asks the receiver to serve a client request on behalf of the sender.
    Forward {
        /// The request's number, which the reply repeats.
        id: u64,
        /// The start number of the intended receiver, which identifies one run of that node.
        start: u64,
        /// The request. Its deadline is the remaining time.
        request: Request,
    },
    /// The result of a forwarded request.
    Forwarded {
        /// The number of the request.
        id: u64,
        /// The outcome.
        result: Result<Reply, Refusal>,
    },

    // --- quotas
    /// Requests part of the receiver's *share* of a quota, the amount that the receiver may spend without contacting other nodes. The
    /// receiver transfers it by writing a log entry.
    AskShare {
        /// The quota's row.
        row: Row,
        /// The minimum amount needed.
        amount: u64,
    },

    // --- closing a writer's logs
    /// A message with which the replicas of one region decide a *seal*: the positions at which one writer's logs end.
    Seal(Sealing),
    /// A message about the *roster*, the list of a region's replicas that may write. A replica set uses seals after its last roster.
    Roster(Decree),

    // --- the configuration
    /// A chosen configuration version, or a Paxos message about the next version.
    Chain(Chain),
    /// A message between a replica that is new to a shard or has lost it, and a replica that holds the shard.
    Transfer(Transfer),
    /// A message that copies the change history of a shard to a new replica.
    History(History),

    // --- relaying within a region
    /// A message from another region, which the sender relays to the receiver.
    Relayed(Box<Envelope>),

    // --- omitted values
    /// A message of the receiver, whose omitted values the sender lacks. The receiver repeats it whole.
    Returned(Box<Envelope>),

    // --- deleted rows
    /// Requests one step of a tombstone collection.
    Collect(Collect),
    /// The result of one step of a tombstone collection. In a regional keyspace, a replica outside the leader's region adds its ballot
    /// for each row.
    Collected(Collected, Vec<Ballot>),

    // --- startup and recovery
    /// Sent at startup to request the highest store sequence that the peer has seen from the sender.
    StartAsk,
    /// The response to `StartAsk`. From now on, even after a restart, the sender rejects messages from the requester that have a lower
    /// start number.
    StartAnswer {
        /// The requester's highest store sequence that the sender has seen in a heartbeat or in a vote that it used.
        seen: u64,
        /// The requester's highest start number that the sender has seen, across all incarnations.
        seen_start: u64,
        /// Whether the sender has lost data itself. If so, its response does not count.
        lost: bool,
    },
    /// A message was dropped because its timestamp was too far ahead of the time at this node.
    ClockRefused {
        /// How far the timestamp was ahead, in milliseconds.
        ahead_ms: u64,
    },
}

impl Message {
    /// Whether the message is a *vote*: a Paxos promise or acceptance, or another report of state that its sender must never forget, such
    /// as a heartbeat. A vote may leave the node only after its store sequence is synced.
    pub fn is_vote(&self) -> bool {
        // A batch that carries the row's state from eventual writes counts as a vote. The receiver merges that state into a strong value
        // without further checks, so the state must be durable at the sender.
        if let Message::Combine { errand: batch, .. } = self {
            return batch.eventual.is_some();
        }
        if let Message::Roster(decree) = self {
            return decree.is_vote();
        }
        if let Message::Seal(word) = self {
            return word.is_vote();
        }
        if let Message::Chain(chain) = self {
            return chain.is_vote();
        }
        matches!(
            self,
            Message::Promised { .. }
                | Message::Accepted { .. }
                | Message::Delegate(_)
                | Message::Delegated(_)
                | Message::ReadAnswer { .. }
                | Message::RangeReport(_)
                | Message::Heartbeat(_)
                | Message::Progress(_)
                | Message::Transfer(Transfer::Page(_))
                | Message::History(History::Page(..))
                | Message::Collected(..)
        )
    }

    /// Whether the message describes the contents of the sender's store up to its store sequence. The receiver can then
    /// detect if that store is later rolled back.
    pub fn tells_of_the_store(&self) -> bool {
        self.is_vote()
            || matches!(
                self,
                Message::StartAsk
                    | Message::Append(_)
                    | Message::Committed { .. }
                    | Message::Acknowledge { .. }
                    | Message::Entries { .. }
                    | Message::Snapshot(_)
                    | Message::Repair(_)
            )
    }

    /// Whether the message depends on which replicas hold a shard and vote on it, and therefore becomes invalid when rebalancing changes
    /// those roles.
    pub(crate) fn is_bound_to_roles(&self) -> bool {
        matches!(
            self,
            Message::Prepare { .. }
                | Message::Accept { .. }
                | Message::Delegate(_)
                | Message::Delegated(_)
                | Message::Combine { .. }
                | Message::Collect(_)
                | Message::Seal(_)
                | Message::Transfer(_)
                | Message::History(_)
        )
    }

    /// The row of a message of the strong register, or `None` for any other message.
    pub fn register_row(&self) -> Option<&Row> {
        match self {
            Message::Prepare { vote, .. }
            | Message::Promised { vote, .. }
            | Message::Accept { vote, .. }
            | Message::Accepted { vote, .. }
            | Message::Combine { vote, .. }
            | Message::Combined { vote, .. }
            | Message::Nack { vote, .. }
            | Message::Read { vote, .. }
            | Message::ReadAnswer { vote, .. }
            | Message::StaleEpoch { vote, .. } => Some(&vote.row),
            Message::Delegate(group) => Some(&group.vote.row),
            Message::Delegated(group) => Some(&group.vote.row),
            _ => None,
        }
    }

    /// The word used in metrics and logs.
    pub fn name(&self) -> &'static str {
        match self {
            Message::Heartbeat(_) | Message::Progress(_) => "heartbeat",
            Message::Append(_) => "append",
            Message::Committed { .. } => "committed",
            Message::Acknowledge { .. } => "acknowledge",
            Message::ExchangeRequest { .. } => "exchange_request",
            Message::ExchangeReply { .. } => "exchange_reply",
            Message::Pull { .. } => "pull",
            Message::Entries { .. } => "entries",
            Message::Snapshot(_) => "snapshot",
            Message::Repair(_) => "repair",
            Message::Prepare { .. } => "prepare",
            Message::Promised { .. } => "promised",
            Message::Accept { .. } => "accept",
            Message::Accepted { .. } => "accepted",
            Message::Delegate(_) => "delegate",
            Message::Delegated(_) => "delegated",
            Message::Relayed(_) => "relayed",
            Message::Returned(_) => "returned",
            Message::Combine { .. } => "combine",
            Message::Combined { .. } => "combined",
            Message::Nack { .. } => "nack",
            Message::Read { .. } | Message::ReadRange(_) => "read",
            Message::ReadAnswer { .. } | Message::RangeReport(_) => "read_answer",
            Message::StaleEpoch { .. } => "stale_epoch",
            Message::Forward { .. } => "forward",
            Message::Forwarded { .. } => "forwarded",
            Message::AskShare { .. } => "ask_share",
            Message::Seal(_) => "seal",
            Message::Roster(_) => "roster",
            Message::Chain(_) => "chain",
            Message::Transfer(_) | Message::History(_) => "transfer",
            Message::StartAsk => "start_ask",
            Message::StartAnswer { .. } => "start_answer",
            Message::Collect(_) => "collect",
            Message::Collected(..) => "collected",
            Message::ClockRefused { .. } => "clock_refused",
        }
    }
}

impl Envelope {
    /// Whether this message may leave now, regardless of pending writes. `synced` is the store sequence up to which the sender has synced
    /// both its store and its *sequence file*, which holds a copy of the store sequence outside the store.
    pub fn may_leave_early(&self, synced: u64) -> bool {
        self.message.states_its_dependency() && self.store_sequence <= synced
    }
}

impl Message {
    /// Whether the envelope's store sequence identifies the newest write on which this message depends.
    pub(crate) fn states_its_dependency(&self) -> bool {
        matches!(
            self,
            Message::Prepare { .. }
                | Message::Promised { .. }
                | Message::Accept { .. }
                | Message::Accepted { .. }
                | Message::Delegate(_)
                | Message::Delegated(_)
                | Message::Read { .. }
                | Message::ReadAnswer { .. }
        )
    }
}
