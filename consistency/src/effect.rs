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
    /// Write these, all or none.
    Persist(Vec<Write>),
    /// The store sequence after this step's writes: to be synced in the small file before any vote
    /// (`envelope.message.is_vote()`) of this turn leaves.
    StoreSequence {
        /// The sequence.
        sequence: u64,
        /// Whether this step counted a vote that is among its writes: then it is to be synced before anything that
        /// this step says leaves, as before a vote.
        counted: bool,
    },
    /// Send this to a peer; to the node itself it comes back as an event. May be dropped when the link is down.
    Send {
        /// To whom.
        to: NodeId,
        /// What.
        envelope: Envelope,
    },
    /// Answer a client.
    Reply {
        /// Which request.
        id: OpId,
        /// The outcome.
        result: Result<Reply, Refusal>,
        /// Whether it must wait for the writes before it. A read that needs no log entry and no vote of its own step need not,
        /// unless it used a row that is still pending.
        waits: bool,
    },
    /// Once this step's writes are durable, the entries of a log up to this one are never read again: the store may
    /// drop them when it likes, or keep them. Said again after every start. A later effect for the same log replaces an earlier
    /// one: when a shard leaves the node, `upto` is 0, because the shard may return with its history.
    Dispensable {
        /// Of which shard.
        shard: ShardId,
        /// Whose log.
        origin: Origin,
        /// Up to which entry.
        upto: Seq,
    },
    /// Everything in the store is outdated: the region was evicted. Put the store aside, and open the replica anew over an empty
    /// one as after a loss, with the records that outlive that ([`crate::replica::outliving`]). Once it votes, merge in what was written in the old store since `known`, and
    /// say [`LateMerged`](crate::event::Event::LateMerged). Said again with each heartbeat until the replica is another one.
    Outdated(Eviction),
    /// Feed [`crate::event::Event::Tick`] at this time (monotonic) or earlier; replaces any earlier wish.
    Wake(Duration),
    /// Something rare happened: count it under this name. Never carries keys or values.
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

/// Rare paths, counted by metrics and by the harness's "was this path hit" probes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Note {
    /// A strong read sent an unproven value again.
    ReadHelped,
    /// Eventual state was absorbed through a ballot.
    Absorbed,
    /// A group was chosen in one round trip: a delegate had executed it.
    Delegated,
    /// A group went out under the ballot that the one before had brought along.
    BallotKept,
    /// A replica did not answer delegations in time and is handed none for a while.
    DelegateShunned,
    /// A ballot that carried another coordinator's group was chosen.
    Combined,
    /// A proposal was refused by a higher ballot.
    Nacked,
    /// A request id was answered from memory.
    RequestRecalled,
    /// A session request was forwarded.
    SessionForwarded,
    /// A session request waited for entries.
    SessionWaited,
    /// A vote of another epoch was refused.
    EpochRefused,
    /// A peer's clock was refused.
    ClockRefused,
    /// Entries were pulled after a gap or an exchange.
    Pulled,
    /// Version vectors were exchanged.
    Exchanged,
    /// An orphaned accepted value was recovered.
    Settled,
    /// A message of a fenced start, of another cluster or incarnation was dropped.
    Fenced,
    /// This node found out that it lost data.
    DataLost,
    /// A damaged record was met.
    DamageMet,
    /// An eventual write was merged with a concurrent one.
    Merged,
    /// This node resumed voting after its peers answered.
    VotesAgain,
    /// A node that lost data holds again what its peers hold.
    Refilled,
    /// This node had lost data and votes again: others handed over what it had forgotten.
    Readmitted,
    /// A broken stream to a peer stands again.
    StreamResumed,
    /// Several strong operations went out under one ballot.
    OperationsShared,
    /// Own entries went to a replica of the region again, because it had not acknowledged them.
    PushedAgain,
    /// New entries go to a fresh origin.
    OriginRenewed,
    /// A shard's rows are fetched, since its logs do not hold what is missing.
    SnapshotBegun,
    /// All rows of a shard were fetched.
    SnapshotTaken,
    /// A deleted row is not held any more.
    DeletionForgotten,
    /// A message of another region came over a neighbour.
    Relayed,
    /// An open strong operation was refused because no quorum was reachable any more.
    QuorumLost,
    /// A session was told that what it had seen may be lost.
    SessionLost,
    /// The outcome of a request was not remembered.
    OutcomeUnknown,
    /// A replica of this region was closed: its logs have ended.
    ReplicaClosed,
    /// This node's logs had ended, and it began new ones.
    TermBegun,
    /// A row that was damaged here, or lacked something though no entry was missing, was made whole by a peer's.
    RowMended,
    /// A write that takes from a quota waited for the shares of other nodes.
    SharesAsked,
    /// A region was evicted.
    RegionEvicted,
    /// A newer configuration was learned.
    Configured,
    /// This node had been absent from a move, and has fetched what it missed.
    CaughtUp,
}

impl Note {
    /// All of them.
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
