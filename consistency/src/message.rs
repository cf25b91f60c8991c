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

/// A message with what every one carries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The sender's cluster; another one's messages are dropped.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// Which of its starts the sender is in; older ones are fenced by an answered start.
    pub start: u64,
    /// The sender's incarnation.
    pub incarnation: u32,
    /// The sender's store sequence; that of its first unanswered start while it asks what it may have lost.
    /// Durable when the message carries a vote, is a heartbeat, or tells of the sender's log.
    /// In a message of the strong register, it is the sequence of the newest write that the message depends on.
    pub store_sequence: u64,
    /// The version of the sender's configuration; 0 before the first. Who knows none as new does not read the message.
    pub configuration: u64,
    /// The sender's clock.
    pub hlc: Hlc,
    /// Who else of the receiver's region is to get the message from it.
    pub also: Vec<Receiver>,
    /// What it says.
    pub message: Message,
}

/// Somebody to whom a message is handed on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receiver {
    /// Who.
    pub node: NodeId,
    /// If it is a push: the place of it among those to this node.
    pub place: Option<Place>,
}

/// A vote's or proposal's place: which row, in which epoch, in which conversation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Vote {
    /// The row.
    pub row: Row,
    /// The shard epoch it was asked for or given in.
    pub epoch: ShardEpoch,
    /// The asker's number for the conversation; repeated by the answer.
    pub round: u64,
}

/// The end of what a node had written to a shard, as of a moment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Statement {
    /// Whose entries.
    pub node: NodeId,
    /// Every entry that node wrote to the shard with a clock up to this ...
    pub hlc: Hlc,
    /// ... is among these prefixes of its origins' logs.
    pub ends: Vec<(Origin, Seq)>,
    /// Whoever knows no roster of that node's region as new as this must not believe it.
    pub roster: Version,
}

/// A run of consecutive entries of one origin's log, as stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// Whose log.
    pub origin: Origin,
    /// The seq of the first entry.
    pub first: Seq,
    /// The entries' stored records.
    pub entries: Vec<Bytes>,
}

/// How far one replica holds one origin's log of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    /// Whose log.
    pub origin: Origin,
    /// All entries up to this one are held, durably and committed.
    pub seq: Seq,
}

impl Prefix {
    /// The position that `prefixes` lists for the log of `origin`, or 0 if it does not list that log.
    pub(crate) fn position(prefixes: &[Prefix], origin: Origin) -> Seq {
        let prefix = prefixes.iter().find(|it| it.origin == origin);
        prefix.map_or(0, |it| it.seq)
    }
}

/// How far one replica has applied one origin's log of a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct End {
    /// Whose log.
    pub origin: Origin,
    /// All entries up to this one are applied, durably.
    pub seq: Seq,
    /// The clock of that one.
    pub hlc: Hlc,
}

/// A page of a shard's rows: see `replica/membership/transfer/rows.rs`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// Which shard.
    pub shard: ShardId,
    /// The rows are those behind this storage key; empty for the first page.
    pub after: Bytes,
    /// The rows, in order, with their stored records.
    pub rows: Vec<(Row, Bytes)>,
    /// What the rows of this page contain, at least.
    pub ends: Vec<End>,
    /// Whether there are rows behind them.
    pub more: bool,
    /// Rows that were changed up to this clock value and that are not here were deleted, and are forgotten.
    pub retired: Hlc,
}

/// New entries of a node's own log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Append {
    /// Which shard.
    pub shard: ShardId,
    /// The entries.
    pub run: Run,
    /// The sender's log is committed in its region up to here.
    pub committed: Seq,
    /// Whether nobody at the sender waits to hear that the receiver holds them. Never within a region.
    pub silent: bool,
    /// The ends of the sender's other logs of the shard: whoever holds those and this run has
    /// everything the sender wrote up to the run's last clock value.
    pub others: Vec<Prefix>,
    /// Its place among all entries pushed to the receiver; `None` within a region.
    pub place: Option<Place>,
    /// The term of the log; only replicas of the sender's region look at it.
    pub term: Version,
    /// The newest roster that the sender has accepted: as in a [`Statement`].
    pub roster: Version,
}

/// The place of a push among everything one node pushes to another since a heartbeat. Who took that
/// heartbeat and every push after it knows how far it has the sender's entries of all shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// The sender's newest heartbeat to the receiver.
    pub after: u64,
    /// How many pushes there were since that heartbeat, this one and those that were left out included.
    pub number: u64,
    /// Every entry the sender wrote with a clock up to this, to whatever shard both hold, was stated
    /// by that heartbeat or pushed since, at the latest with this push.
    pub complete: Hlc,
}

/// A group on its way to a quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delegate {
    /// Where; the conversation is the proposer's.
    pub vote: Vote,
    /// The proposer's ballot; it goes one way only.
    pub ballot: Ballot,
    /// The ballot that the proposer uses next, if it wants it promised with the value.
    pub next: Option<Ballot>,
    /// What those before the receiver have promised.
    pub promises: Promises,
    /// Who comes after the receiver.
    pub ahead: Vec<NodeId>,
    /// The operations: of the proposer, and of those whose groups it combines.
    pub errands: Vec<Batch>,
}

/// What was made of a group, on its way back.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delegated {
    /// Where; the conversation is the proposer's.
    pub vote: Vote,
    /// The proposer's ballot.
    pub ballot: Ballot,
    /// The ballot that the proposer uses next, if all who accepted have promised it, too.
    pub next: Option<Ballot>,
    /// The value, and what became of the operations.
    pub executed: Executed,
    /// Who has accepted it.
    pub accepted: Vec<NodeId>,
    /// Who comes after the receiver, the last one first: nobody when the receiver is the proposer.
    pub back: Vec<NodeId>,
}

/// What one replica says to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    // --- liveness and time
    /// Sent every second, and every 20 ms towards a peer at which somebody waits. Never logged.
    Heartbeat(Heartbeat),

    // --- origin logs
    /// New entries of the sender's own log, pushed.
    Append(Append),
    /// The sender's own log is committed up to here; to replicas of its region.
    Committed {
        /// Which shard.
        shard: ShardId,
        /// Whose log.
        origin: Origin,
        /// Up to where.
        seq: Seq,
        /// The number of the writer's term, as the sender knows it; 0 between regions.
        continuation: Version,
    },
    /// The sender holds the receiver's log durably up to here.
    Acknowledge {
        /// Which shard.
        shard: ShardId,
        /// Whose log.
        origin: Origin,
        /// Up to where.
        seq: Seq,
        /// The number of the writer's term, as the sender knows it; 0 between regions.
        continuation: Version,
    },
    /// Digests of the sender's version vectors, by group of shards: ours differed.
    ExchangeRequest {
        /// One digest per group, [`crate::limits::EXCHANGE_GROUPS`] of them.
        digests: Vec<u64>,
    },
    /// The sender's version vectors of the shards in the groups that differed.
    ExchangeReply {
        /// The vectors.
        vectors: Vec<(ShardId, Vec<Prefix>)>,
    },
    /// Asks for the entries behind these prefixes, and for what is known of closed timestamps.
    Pull {
        /// Which shard.
        shard: ShardId,
        /// What the sender holds.
        have: Vec<Prefix>,
        /// Where a page of rows is to begin if the logs of the receiver do not hold all of that any more: behind this
        /// storage key. `None` when the sender gets rows from somebody else: then only entries are sent.
        after: Option<Bytes>,
        /// The sender lost data: rows are sent as well if some were retired since this clock value. `None` from others.
        retired: Option<Hlc>,
    },
    /// Rows, since the sender's logs do not hold all entries any more that were asked for.
    Snapshot(Snapshot),
    /// A word about rows that differ though no entry is missing.
    Repair(Repair),
    /// Entries asked for.
    Entries {
        /// Which shard.
        shard: ShardId,
        /// The entries, per origin from the prefix asked for.
        runs: Vec<Run>,
        /// What the sender knows of closed timestamps, valid once the prefixes are reached.
        statements: Vec<Statement>,
        /// Whether there is more: pull again.
        more: bool,
    },

    // --- the strong register
    /// Promise me this ballot.
    Prepare {
        /// Where.
        vote: Vote,
        /// The ballot.
        ballot: Ballot,
    },
    /// Promised.
    Promised {
        /// Where.
        vote: Vote,
        /// The ballot promised.
        ballot: Ballot,
        /// What the acceptor holds.
        promise: Promise,
    },
    /// Accept this value.
    Accept {
        /// Where.
        vote: Vote,
        /// The ballot.
        ballot: Ballot,
        /// The value.
        value: Arc<StrongValue>,
        /// The ballot that the sender uses next: to be promised along with this one.
        next: Option<Ballot>,
    },
    /// Accepted.
    Accepted {
        /// Where.
        vote: Vote,
        /// The ballot accepted.
        ballot: Ballot,
        /// Whether the next ballot is promised, too.
        along: bool,
    },
    /// Promise this ballot as those before you did. If that makes a quorum, execute the operations; else pass them on.
    Delegate(Delegate),
    /// Executed, and accepted by those before you. Accept it, and pass it back.
    Delegated(Delegated),
    /// Your ballots win this row: combine my group into your next one.
    Combine {
        /// Where; the receiver votes in this epoch.
        vote: Vote,
        /// The group.
        errand: Batch,
    },
    /// Combined, and chosen.
    Combined {
        /// Where.
        vote: Vote,
        /// The ballot under which it was chosen.
        ballot: Ballot,
        /// The chosen value, and what became of the group.
        combined: Combined,
    },
    /// Refused: a higher ballot is promised.
    Nack {
        /// Where.
        vote: Vote,
        /// The ballot refused.
        ballot: Ballot,
        /// The ballot in the way.
        promised: Ballot,
    },
    /// What do you hold?
    Read {
        /// Where.
        vote: Vote,
        /// The ballot of the reader's own accepted value: it need not be sent.
        have: Ballot,
    },
    /// This.
    ReadAnswer {
        /// Where.
        vote: Vote,
        /// What the acceptor holds; the value is left out when the reader has it.
        answer: ReadAnswer,
    },
    /// Your epoch is old: this is the shard's.
    StaleEpoch {
        /// Where.
        vote: Vote,
        /// The sender's epoch.
        epoch: ShardEpoch,
    },

    // --- requests served elsewhere
    /// Serve this for me.
    Forward {
        /// The asker's number for it.
        id: u64,
        /// The receiver's start it is meant for.
        start: u64,
        /// The request; its deadline is the time left.
        request: Request,
    },
    /// Served.
    Forwarded {
        /// The asker's number for it.
        id: u64,
        /// The outcome.
        result: Result<Reply, Refusal>,
    },

    // --- quotas
    /// Give me so much of your share of this quota: what you give is an entry.
    AskShare {
        /// Which quota.
        row: Row,
        /// How much is needed, at least.
        amount: u64,
    },

    // --- where logs end
    /// A word on the seal of a writer's logs; between replicas of one region.
    Seal(Sealing),
    /// A word on the roster, which format 1 has in place of seals.
    Roster(Decree),

    // --- the configuration
    /// A version of it, or a word on the next one.
    Chain(Chain),
    /// A word between a replica that is new to a shard, or has lost it, and one that holds it.
    Transfer(Transfer),

    // --- for others of the region
    /// What a node of another region said to the sender for the receiver, too.
    Relayed(Box<Envelope>),

    // --- deleted rows
    /// Let us forget these.
    Collect(Collect),
    /// What I found, or did.
    Collected(Collected),

    // --- starts
    /// I started: what have you seen of me?
    StartAsk,
    /// This. Earlier starts of the asker are fenced from now on, durably.
    StartAnswer {
        /// The highest store sequence of the asker seen with a used vote or a heartbeat.
        seen: u64,
        /// The highest incarnation-independent start number of the asker seen before this one.
        seen_start: u64,
        /// Whether the sender itself lost data: its answer does not count.
        lost: bool,
    },
    /// A [`Fetch`] of votes after a loss, in format 1.
    Readmit(Readmit),
    /// Its [`Page`].
    Handover(Handover),
    /// Dropped: the sender's clock is out of bounds as seen from here.
    ClockRefused {
        /// How far ahead it is, milliseconds.
        ahead_ms: u64,
    },
}

/// What a node says of itself, to one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// The number of this heartbeat; echoed by the peer's next one.
    pub ping: u64,
    /// The number of the newest heartbeat received from the peer, and for how long it has been here.
    pub echo: Option<Echo>,
    /// The heartbeat of the sender relative to which `assigned` is complete; 0 when it lists everything.
    /// A receiver that has not processed that one must not draw conclusions from this one.
    pub since: u64,
    /// For each shard that changed since the heartbeat the peer last echoed: the last seq assigned in
    /// each of the sender's own logs. And for each silent writer that it vouches for there: an origin of incarnation 0, and how far it has
    /// applied that one's logs.
    pub assigned: Vec<(ShardId, Origin, Seq)>,
    /// A digest of the sender's version vectors over the shards it shares with the peer; `None` when
    /// not computed this time.
    pub digest: Option<u64>,
    /// Whether the sender votes.
    pub votes: bool,
    /// Whether the sender lost data and awaits readmission: its entries' ends are unknown.
    pub lost: bool,
    /// Whether somebody waits at the sender: answer at once, and often for a while.
    pub urgent: bool,
    /// The sender's round trip to its nearest majority of regions, microseconds; `None` while it reaches none.
    pub quorum_us: Option<u64>,
    /// Rosters known to be chosen, of whatever region, that changed since the heartbeat the peer last echoed.
    pub rosters: Vec<Arc<Roster>>,
    /// Rosters that the sender has accepted and does not know to be chosen, each by a shard of those it is for: what the
    /// heartbeat says of them is to be believed by who knows a roster as new.
    pub accepted: Vec<(ShardId, Version)>,
    /// Evictions that no configuration has.
    pub evicted: Vec<Eviction>,
    /// After which eviction the sender's store began, if it did. Beside `evicted` also what it knows of other nodes.
    pub renewed: Vec<Renewed>,
    /// Whether the sender, if it lost data, remembers what the replicas of its region decided about their logs.
    pub remembers: bool,
    /// Whether `assigned` goes on in the next heartbeat: there was too much for one, and this one's clock says nothing yet.
    pub more: bool,
    /// Whether the sender understands `more`.
    pub takes_more: bool,
    /// What the sender's own clock shows, milliseconds since 1970, whatever time it goes by; `None` from versions that do not tell.
    pub clock_ms: Option<u64>,
    /// The latest time that the sender knows a majority of regions to have shown, milliseconds since 1970; 0 when it knows none.
    pub agreed_ms: u64,
    /// The newest stage of a move that the sender has done.
    pub stage_done: u64,
    /// Up to when the sender durably holds all that anybody wrote to its shards; `None` where it can not say so.
    pub applied: Option<Hlc>,
    /// The name of the sender's store; 0 while it has none.
    pub store: StoreName,
}

/// An echoed heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Echo {
    /// Which one.
    pub ping: u64,
    /// How long it lay at the echoing side, microseconds: subtracted from the measured round trip.
    pub held_us: u64,
}

impl Message {
    /// Whether the message is a vote: it leaves only when the store sequence it carries is synced.
    pub fn is_vote(&self) -> bool {
        // What a node has applied is taken up in a strong value on its word.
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

    /// Whether the message tells of what its sender's store holds, up to the store sequence it carries:
    /// whoever got it would notice if that store came back shorter.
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

    /// Whether the message means something only while replicas have the roles that its sender knew.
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
