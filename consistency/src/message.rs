//! The messages that nodes send to each other.
//!
//! Each [`Message`] is sent in an [`Envelope`], which identifies the cluster and the sender, and contains the sender's
//! clock, store sequence and configuration version. This module only defines the types. The subsystems of
//! [`crate::replica`] implement the protocols, and `replica/dispatch.rs` maps each message to its handler.
//!
//! The transport may lose, duplicate and reorder messages, and every handler must tolerate that. A reply identifies its
//! request, usually by repeating a number from it.
//!
//! This file defines the messages for log replication, heartbeats, forwarding and strong operations. Read it first, and
//! then the file for the protocol that you need:
//!
//! | File | Contents |
//! | --- | --- |
//! | `seal.rs` | Sealing a writer's logs |
//! | `transfer.rs` | Copying a shard's state to another replica |
//! | `history.rs` | Copying a shard's change history |
//! | `repair.rs` | Comparing and repairing rows |
//! | `format1.rs` | Recovering votes in stored format 1 |
//! | `keyspaces.rs` | The keyspaces that a message refers to, for data residency |
//! | `request_ids.rs` | Sending the request IDs of strong values as differences |

use std::sync::Arc;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::configuration::{Chain, StoreName};
use crate::eviction::{Eviction, Renewed};
use crate::key::{ClusterId, NodeId, Row, ShardId};
use crate::register::{Batch, Combined, Executed, Promise, Promises, ReadAnswer, StrongValue};
use crate::request::{Refusal, Reply, Request};
use crate::roster::{Decree, Roster, Version};
use crate::tombstone::{Collect, Collected};
use crate::version::{Ballot, Origin, Seq, ShardEpoch};

mod format1;
mod history;
mod keyspaces;
mod repair;
mod request_ids;
mod seal;
mod transfer;

pub use format1::{Handover, HandoverRest, Readmit};
pub(crate) use history::{HISTORY_ROUND, HistoryPage, HistoryRequest, HistoryRun};
pub use repair::{Repair, secret};
pub use request_ids::{DetachedRequestIds, RequestIdDecoder, RequestIdEncoder};
pub use seal::{SealStep, Sealing, Tail};
pub use transfer::{Fetch, Need, Page, Rejoin, Remains, Seen, Transfer, Voted, Votes};

/// A message, with the header fields that all messages have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The sender's cluster. Messages from other clusters are dropped.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// The sender's start number, which increases with each restart. Once a peer has answered a start, it drops
    /// messages from earlier starts.
    pub start: u64,
    /// The sender's incarnation.
    pub incarnation: u32,
    /// The sender's store sequence. While the sender checks for data loss at startup, it is the sequence at its first
    /// unanswered start.
    ///
    /// The sequence is durable if the message is a vote or a heartbeat, or describes the sender's log. In a message of
    /// the strong register, it is the sequence of the newest write that the message depends on.
    pub store_sequence: u64,
    /// The sender's configuration version, or 0 before the first. A receiver does not process the message until it
    /// knows this version.
    pub configuration: u64,
    /// The sender's clock.
    pub hlc: Hlc,
    /// The other nodes in the receiver's region to which the receiver must relay the message.
    pub also: Vec<Receiver>,
    /// The message.
    pub message: Message,
}

/// A node to which a message is relayed.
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
    /// The log prefixes that contain every entry that the node wrote to the shard up to `hlc`.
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
    /// The rows of this page include at least the log entries up to these ends.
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
    /// The ends of the sender's other logs of the shard. A replica that has those logs and this run has everything that
    /// the sender wrote up to the run's last timestamp.
    pub others: Vec<Prefix>,
    /// The position of this push among all pushes to the receiver. `None` within a region.
    pub place: Option<Place>,
    /// The term of the log. Only replicas in the sender's region use it.
    pub term: Version,
    /// The newest roster version that the sender has accepted, as in a [`Statement`].
    pub roster: Version,
}

/// The position of a push among the pushes from one node to another since a heartbeat. A receiver that has the
/// heartbeat and every later push knows up to which time it has the sender's entries in all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The sender's newest heartbeat to the receiver.
    pub after: u64,
    /// The number of pushes since that heartbeat, including this push and any that were skipped.
    pub number: u64,
    /// The heartbeat and the pushes up to this one cover every entry that the sender wrote up to this time, in all
    /// shards that both nodes hold.
    pub complete: Hlc,
}

/// A delegated batch that is collecting promises along its route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delegate {
    /// The row, epoch and round. The round number is the proposer's.
    pub vote: Vote,
    /// The proposer's ballot, which is sent along only one route.
    pub ballot: Ballot,
    /// The ballot that the proposer wants to reserve for its next batch, if any.
    pub next: Option<Ballot>,
    /// The promises of the replicas before the receiver on the route.
    pub promises: Promises,
    /// The replicas after the receiver on the route.
    pub ahead: Vec<NodeId>,
    /// The proposer's batch, and the batches that it combines with its own.
    pub errands: Vec<Batch>,
}

/// The result of a delegated batch, which returns along the route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delegated {
    /// The row, epoch and round. The round number is the proposer's.
    pub vote: Vote,
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The proposer's next ballot, if every replica that accepted the value has also promised that ballot.
    pub next: Option<Ballot>,
    /// The new value, and the outcomes of the operations.
    pub executed: Executed,
    /// The replicas that have accepted the value.
    pub accepted: Vec<NodeId>,
    /// The rest of the return route after the receiver, in reverse order. Empty if the receiver is the proposer.
    pub back: Vec<NodeId>,
}

/// A message from one replica to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    // --- liveness and time
    /// Sent every second, or every 20 ms while a request is waiting at the peer. Never logged.
    Heartbeat(Heartbeat),

    // --- origin logs
    /// New entries of the sender's own log, pushed.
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
    /// Requests the entries after these prefixes, and the receiver's closed timestamps.
    Pull {
        /// The shard.
        shard: ShardId,
        /// The log prefixes that the sender already has.
        have: Vec<Prefix>,
        /// If the receiver's logs no longer contain all missing entries, it sends the page of rows after this storage
        /// key. `None` requests only entries, because the sender is copying rows from another peer.
        after: Option<Bytes>,
        /// Set only if the sender has lost data. The receiver then also sends rows if it has retired any since this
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
    /// Asks the next replica on a route to promise the ballot. It executes the operations if its promise completes a
    /// quorum, and otherwise forwards the message.
    Delegate(Delegate),
    /// Asks the next replica on the return route to accept the result of a delegation, and to forward it toward the
    /// proposer.
    Delegated(Delegated),
    /// Asks the coordinator whose ballots win this row to include the sender's batch in its next proposal.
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
        /// The acceptor's state of the row. The value is omitted if the reader already has it.
        answer: ReadAnswer,
    },
    /// The request was rejected because its shard epoch is outdated.
    StaleEpoch {
        /// The row, epoch and round.
        vote: Vote,
        /// The sender's epoch.
        epoch: ShardEpoch,
    },

    // --- requests served elsewhere
    /// Asks the receiver to serve a client request on behalf of the sender.
    Forward {
        /// The request's number, which the reply repeats.
        id: u64,
        /// The receiver's start number for which the request is intended.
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
    /// Requests part of the receiver's share of a quota. The receiver transfers it by writing a log entry.
    AskShare {
        /// The quota's row.
        row: Row,
        /// The minimum amount needed.
        amount: u64,
    },

    // --- where logs end
    /// A message about sealing a writer's logs, between the replicas of one region.
    Seal(Sealing),
    /// A message about the roster, which stored format 1 uses instead of seals.
    Roster(Decree),

    // --- the configuration
    /// A chosen configuration version, or a Paxos message about the next version.
    Chain(Chain),
    /// A message between a replica that is new to a shard or has lost it, and a replica that holds the shard.
    Transfer(Transfer),

    // --- relaying within a region
    /// A message from another region, which the sender relays to the receiver.
    Relayed(Box<Envelope>),

    // --- deleted rows
    /// Requests one step of a tombstone collection.
    Collect(Collect),
    /// The result of one step of a tombstone collection.
    Collected(Collected),

    // --- starts
    /// Sent at startup to request the highest store sequence that the peer has seen from the sender.
    StartAsk,
    /// The response to `StartAsk`. From now on, the sender durably rejects messages from the requester's earlier
    /// starts.
    StartAnswer {
        /// The requester's highest store sequence that the sender has seen in a heartbeat or in a vote that it used.
        seen: u64,
        /// The requester's highest start number that the sender has seen, across all incarnations.
        seen_start: u64,
        /// Whether the sender has lost data itself. If so, its response does not count.
        lost: bool,
    },
    /// A [`Fetch`] of votes after a loss, in format 1.
    Readmit(Readmit),
    /// The [`Page`] that responds to `Readmit`.
    Handover(Handover),
    /// A message was dropped because its timestamp was too far ahead of the time at this node.
    ClockRefused {
        /// How far the timestamp was ahead, in milliseconds.
        ahead_ms: u64,
    },
}

/// A node's periodic report of its state to one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// The number of this heartbeat; echoed by the peer's next one.
    pub ping: u64,
    /// The number of the newest heartbeat from the peer, and the time since it arrived.
    pub echo: Option<Echo>,
    /// The sender's earlier heartbeat relative to which `assigned` is complete, or 0 if `assigned` lists everything. A
    /// receiver that has not processed the earlier heartbeat must not draw conclusions from this one.
    pub since: u64,
    /// The last assigned sequence number in each of the sender's own logs, for each shard that changed since the
    /// heartbeat that the peer last echoed.
    ///
    /// Each unresponsive writer for which the sender vouches in such a shard appears as an origin with incarnation 0,
    /// with the position up to which the sender has applied that writer's logs.
    pub assigned: Vec<(ShardId, Origin, Seq)>,
    /// A digest of the sender's version vectors over the shards it shares with the peer; `None` when
    /// not computed this time.
    pub digest: Option<u64>,
    /// Whether the sender votes.
    pub votes: bool,
    /// Whether the sender has lost data and awaits readmission. If so, the ends of its logs are unknown.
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
    /// The evictions that are not recorded in a configuration.
    pub evicted: Vec<Eviction>,
    /// The eviction after which the sender's store was created, if any. Together with `evicted`, the sender also lists
    /// the stores of other nodes.
    pub renewed: Vec<Renewed>,
    /// Whether the sender, if it lost data, remembers what the replicas of its region decided about their logs.
    pub remembers: bool,
    /// Whether `assigned` was too large and continues in the next heartbeat. If so, this heartbeat does not advance
    /// closed timestamps.
    pub more: bool,
    /// Whether the sender understands `more`.
    pub takes_more: bool,
    /// The sender's uncorrected wall clock, in milliseconds since 1970. `None` from older versions.
    pub clock_ms: Option<u64>,
    /// The agreed time: the latest time that the sender knows the clocks of a majority of regions to have shown, in
    /// milliseconds since 1970. It is 0 if unknown.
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

impl Message {
    /// Whether the message is a vote. A vote may leave the node only after its store sequence is synced.
    pub fn is_vote(&self) -> bool {
        // A strong value absorbs this eventual state on the sender's authority, so the state must be durable.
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
                | Message::Heartbeat(_)
                | Message::Handover(_)
                | Message::Transfer(Transfer::Page(_))
                | Message::Collected(_)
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

    /// Whether the message is valid only while the replicas have the roles that its sender assumed.
    pub fn is_bound_to_roles(&self) -> bool {
        matches!(
            self,
            Message::Prepare { .. }
                | Message::Accept { .. }
                | Message::Delegate(_)
                | Message::Delegated(_)
                | Message::Combine { .. }
                | Message::Collect(_)
                | Message::Readmit(_)
                | Message::Seal(_)
                | Message::Transfer(_)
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
            Message::Heartbeat(_) => "heartbeat",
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
            Message::Combine { .. } => "combine",
            Message::Combined { .. } => "combined",
            Message::Nack { .. } => "nack",
            Message::Read { .. } => "read",
            Message::ReadAnswer { .. } => "read_answer",
            Message::StaleEpoch { .. } => "stale_epoch",
            Message::Forward { .. } => "forward",
            Message::Forwarded { .. } => "forwarded",
            Message::AskShare { .. } => "ask_share",
            Message::Seal(_) => "seal",
            Message::Roster(_) => "roster",
            Message::Chain(_) => "chain",
            Message::Transfer(_) => "transfer",
            Message::StartAsk => "start_ask",
            Message::StartAnswer { .. } => "start_answer",
            Message::Collect(_) => "collect",
            Message::Collected(_) => "collected",
            Message::Readmit(_) => "readmit",
            Message::Handover(_) => "handover",
            Message::ClockRefused { .. } => "clock_refused",
        }
    }
}
