//! The outputs of a step, and the rules for the driver that executes them.
//!
//! The driver executes effects in order. It may combine the writes of several steps into one batch with one sync. An
//! [`Effect::Persist`] must be durable before any later [`Effect::Send`] or [`Effect::Reply`] of the same or a later
//! step leaves the node. A write that is not durable yet is *pending*.
//!
//! There are three exceptions. All are optional, so a driver that holds back every message and reply is also correct.
//!
//! - A reply may leave early if [`Effect::Reply::waits`] is false and its step read no pending row.
//! - A message may overtake the writes of *earlier* steps if its own step wrote nothing and read no pending row, and
//!   the message does not depend on those writes. A query can qualify. An acknowledgement, a log entry, the outcome of
//!   a write or a vote cannot. A ballot depends on the stored upper bound of the clock ([`crate::layout::CLOCK`]).
//! - A message of the strong register may overtake all pending writes, including those of its own step, if
//!   [`Envelope::may_leave_early`] allows it.

use std::time::Duration;

use crate::eviction::Eviction;
use crate::key::{NodeId, OpId, ShardId};
use crate::message::{Envelope, Message};
use crate::port::Write;
use crate::request::{Refusal, Reply};
use crate::version::{Origin, Seq};

/// An output of [`crate::replica::Replica::step`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Apply these writes atomically.
    Persist(Vec<Write>),
    /// The store sequence after this step's writes. The driver must sync it to the sequence file before any vote
    /// (`envelope.message.is_vote()`) of the same group commit leaves the node.
    StoreSequence {
        /// The sequence.
        sequence: u64,
        /// Whether this step counted a vote that is among its own writes. If so, the sequence must be synced before any
        /// message or reply of this step leaves the node.
        counted: bool,
    },
    /// Send a message to a peer. The driver may drop it if the link is down. A message to this node returns as an
    /// event.
    Send {
        /// The recipient.
        to: NodeId,
        /// The message.
        envelope: Envelope,
    },
    /// Reply to a client.
    Reply {
        /// The ID of the request.
        id: OpId,
        /// The outcome.
        result: Result<Reply, Refusal>,
        /// Whether the reply must wait until earlier writes are durable. It is false for a read that depends on no log
        /// entry and no vote of its own step. Such a reply must still wait if the step read a pending row.
        waits: bool,
    },
    /// Once this step's writes are durable, the core never again reads the entries of this log up to `upto`. The store
    /// may drop them at any time, or keep them. The effect is repeated after every startup.
    ///
    /// A later effect for the same log replaces an earlier one. When a shard leaves the node, `upto` is 0, because the
    /// shard may return with its history.
    Dispensable {
        /// The shard.
        shard: ShardId,
        /// The origin of the log.
        origin: Origin,
        /// The last entry that may be dropped.
        upto: Seq,
    },
    /// The whole store is outdated, because the region was evicted. The effect is repeated with each heartbeat until
    /// the replica is reopened.
    ///
    /// The driver must set the store aside and reopen the replica on an empty store, as after a data loss, keeping only
    /// the records in [`crate::replica::outliving`]. Once the replica votes again, the driver must merge the old
    /// store's writes since `known`, and then send [`LateMerged`](crate::event::Event::LateMerged).
    Outdated(Eviction),
    /// Send [`crate::event::Event::Tick`] at this monotonic time or earlier. Replaces any earlier wake-up time.
    Wake(Duration),
    /// Count a rare event under this name. A note never contains keys or values.
    Note(Note),
}

impl Envelope {
    /// Whether this message may leave now, regardless of pending writes. `synced` is the store sequence up to which the sender has
    /// synced both its store and its sequence file.
    pub fn may_leave_early(&self, synced: u64) -> bool {
        self.message.states_its_dependency() && self.store_sequence <= synced
    }
}

impl Message {
    /// Whether the store sequence in this message's envelope is that of the newest write on which the message depends.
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

/// Rare code paths. Metrics count them, and the test harness uses them to check that a run reached a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Note {
    /// A strong read sent an unproven value again.
    ReadHelped,
    /// Eventual state was absorbed through a ballot.
    Absorbed,
    /// A batch was chosen in one round trip, because a delegate executed it.
    Delegated,
    /// A batch was proposed under a ballot that the previous batch had reserved.
    BallotKept,
    /// A replica did not respond to delegations in time, and temporarily receives no more.
    DelegateShunned,
    /// A ballot that carried another coordinator's batch was chosen.
    Combined,
    /// A proposal was rejected because of a higher ballot.
    Nacked,
    /// A retried request received the recorded outcome of its request ID.
    RequestRecalled,
    /// A session request was forwarded.
    SessionForwarded,
    /// A session request waited for entries.
    SessionWaited,
    /// A vote from another shard epoch was rejected.
    EpochRefused,
    /// A peer's timestamp was rejected.
    ClockRefused,
    /// Entries were pulled after a gap or an exchange.
    Pulled,
    /// Version vectors were exchanged.
    Exchanged,
    /// An orphaned accepted value was recovered.
    Settled,
    /// A message was dropped because it came from a fenced start, another cluster or another incarnation.
    Fenced,
    /// This node detected that it had lost data.
    DataLost,
    /// A damaged record was read.
    DamageMet,
    /// An eventual write was merged with a concurrent one.
    Merged,
    /// This node resumed voting after its peers answered.
    VotesAgain,
    /// This node had lost data, and has copied its rows back from its peers.
    Refilled,
    /// This node had lost data, and votes again after copying the votes of its peers.
    Readmitted,
    /// A lost connection to a peer was established again.
    StreamResumed,
    /// Several strong operations were proposed under one ballot.
    OperationsShared,
    /// This node pushed its entries again to a replica in its region that had not acknowledged them.
    PushedAgain,
    /// This node started writing under a new origin.
    OriginRenewed,
    /// A shard transfer started, because the logs no longer contain the missing entries.
    SnapshotBegun,
    /// All rows of a shard were fetched.
    SnapshotTaken,
    /// A tombstone was removed.
    DeletionForgotten,
    /// A message from another region arrived through a relay in this region.
    Relayed,
    /// A pending strong operation was rejected because the quorum became unreachable.
    QuorumLost,
    /// A client was informed that writes its session had seen may be lost.
    SessionLost,
    /// The outcome of a request was unknown, because it was no longer recorded.
    OutcomeUnknown,
    /// The logs of a replica in this region were closed.
    ReplicaClosed,
    /// This node started a new term after its logs had been closed.
    TermBegun,
    /// A row was repaired from a peer. It was damaged, or it differed although no log entry was missing.
    RowMended,
    /// A decrement of a quota waited for shares from other nodes.
    SharesAsked,
    /// A region was evicted.
    RegionEvicted,
    /// A newer configuration was learned.
    Configured,
    /// This node was absent during a rebalancing, and has fetched the data that it missed.
    CaughtUp,
}

impl Note {
    /// All variants.
    pub const ALL: [Note; 40] = [
        Note::ReadHelped,
        Note::Absorbed,
        Note::Delegated,
        Note::BallotKept,
        Note::DelegateShunned,
        Note::Combined,
        Note::Nacked,
        Note::RequestRecalled,
        Note::SessionForwarded,
        Note::SessionWaited,
        Note::EpochRefused,
        Note::ClockRefused,
        Note::Pulled,
        Note::Exchanged,
        Note::Settled,
        Note::Fenced,
        Note::DataLost,
        Note::DamageMet,
        Note::Merged,
        Note::VotesAgain,
        Note::Refilled,
        Note::Readmitted,
        Note::StreamResumed,
        Note::OperationsShared,
        Note::PushedAgain,
        Note::OriginRenewed,
        Note::SnapshotBegun,
        Note::SnapshotTaken,
        Note::DeletionForgotten,
        Note::Relayed,
        Note::QuorumLost,
        Note::SessionLost,
        Note::OutcomeUnknown,
        Note::ReplicaClosed,
        Note::TermBegun,
        Note::RowMended,
        Note::SharesAsked,
        Note::RegionEvicted,
        Note::Configured,
        Note::CaughtUp,
    ];

    /// The name used in metrics and probes.
    pub fn name(self) -> &'static str {
        match self {
            Note::ReadHelped => "read_helped",
            Note::Absorbed => "absorbed",
            Note::Delegated => "delegated",
            Note::BallotKept => "ballot_kept",
            Note::DelegateShunned => "delegate_shunned",
            Note::Combined => "combined",
            Note::Nacked => "nacked",
            Note::RequestRecalled => "request_recalled",
            Note::SessionForwarded => "session_forwarded",
            Note::SessionWaited => "session_waited",
            Note::EpochRefused => "epoch_refused",
            Note::ClockRefused => "clock_refused",
            Note::Pulled => "pulled",
            Note::Exchanged => "exchanged",
            Note::Settled => "settled",
            Note::Fenced => "fenced",
            Note::DataLost => "data_lost",
            Note::DamageMet => "damage_met",
            Note::Merged => "merged",
            Note::VotesAgain => "votes_again",
            Note::Refilled => "refilled",
            Note::Readmitted => "readmitted",
            Note::StreamResumed => "stream_resumed",
            Note::OperationsShared => "operations_shared",
            Note::PushedAgain => "pushed_again",
            Note::OriginRenewed => "origin_renewed",
            Note::SnapshotBegun => "snapshot_begun",
            Note::SnapshotTaken => "snapshot_taken",
            Note::DeletionForgotten => "deletion_forgotten",
            Note::Relayed => "relayed",
            Note::QuorumLost => "quorum_lost",
            Note::SessionLost => "session_lost",
            Note::OutcomeUnknown => "outcome_unknown",
            Note::ReplicaClosed => "replica_closed",
            Note::TermBegun => "term_begun",
            Note::RowMended => "row_mended",
            Note::SharesAsked => "shares_asked",
            Note::RegionEvicted => "region_evicted",
            Note::Configured => "configured",
            Note::CaughtUp => "caught_up",
        }
    }
}
