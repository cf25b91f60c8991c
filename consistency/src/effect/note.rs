//! The rare code paths that a replica reports while it handles an event.
//!
//! In these descriptions, a *batch* is the strong operations on one row that a node proposes together. That node is the batch's
//! *coordinator*. A *vote* is a Paxos promise or acceptance, and a value is *chosen* once a quorum has accepted it.

/// Rare code paths. Metrics count them, and the test harness uses them to check that a run reached a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Note {
    /// A strong read found a value that was not proven to be chosen, and sent it to the acceptors again.
    ReadHelped,
    /// A proposal merged eventual writes into a strong value.
    Absorbed,
    /// A batch was chosen in one round trip, because a *delegate* executed it: a replica in another region that acts for the
    /// coordinator.
    Delegated,
    /// A batch skipped the prepare phase, because the acceptors had already promised its ballot during the previous batch.
    BallotKept,
    /// A delegate (see `Delegated`) did not respond in time, so this node temporarily uses other replicas as delegates.
    DelegateShunned,
    /// This node proposed another coordinator's batch together with its own, and the proposal was chosen.
    Combined,
    /// A proposal was rejected because of a higher ballot.
    Nacked,
    /// A retried request received the recorded outcome of its request ID.
    RequestRecalled,
    /// A session request was forwarded to another region, because this replica lacked writes that the session had seen.
    SessionForwarded,
    /// A session request waited for log entries that the session had seen and that this replica lacked.
    SessionWaited,
    /// A vote from another *shard epoch* was rejected. A shard's epoch changes when one of its replicas recovers lost votes.
    EpochRefused,
    /// A peer's timestamp was rejected, because it was too far ahead of this node's clock.
    ClockRefused,
    /// This node requested missing log entries from a peer.
    Pulled,
    /// Two replicas compared their log positions (version vectors) to find missing entries.
    Exchanged,
    /// A node started to recover an accepted value that its proposer had not completed.
    Settled,
    /// A message was dropped, for example because it came from another cluster, an unknown node or an earlier run of its sender.
    Fenced,
    /// This node detected that it had lost data.
    DataLost,
    /// A damaged record was read.
    DamageMet,
    /// An eventual write was merged with a concurrent one.
    Merged,
    /// This node resumed voting after a restart, because its peers confirmed that its store had lost no data.
    VotesAgain,
    /// This node had lost data, and has copied its rows back from its peers.
    Refilled,
    /// This node had lost data, and votes again after copying the votes of its peers.
    Readmitted,
    /// A lost connection to a peer was established again.
    StreamResumed,
    /// Several strong operations were proposed under one ballot.
    OperationsShared,
    /// This node sent its log entries again to a replica in its region that had not acknowledged them.
    PushedAgain,
    /// This node started new logs under a new *origin*, the ID that identifies the writer of a log.
    OriginRenewed,
    /// This node started to copy a shard's rows from a peer, because the logs no longer contain the entries that it lacks.
    SnapshotBegun,
    /// This node finished copying a shard's rows from a peer.
    SnapshotTaken,
    /// A tombstone was removed.
    DeletionForgotten,
    /// A message from another region arrived through a *relay*, a replica in this region that forwards such messages.
    Relayed,
    /// A pending strong operation was rejected because the quorum became unreachable.
    QuorumLost,
    /// A client was informed that writes its session had seen may be lost.
    SessionLost,
    /// A request ended with an unknown outcome, for example because the record of its first attempt had already been discarded.
    OutcomeUnknown,
    /// The logs of a replica were closed: a majority of the replicas in its region decided where those logs end.
    ReplicaClosed,
    /// This node started a new *term*, a period in which it may append to its logs, after those logs had been closed.
    TermBegun,
    /// A row was repaired from a peer. It was damaged, or it differed although no log entry was missing.
    RowMended,
    /// A decrement of a quota (a bounded counter) waited for other nodes to transfer some of their shares of the quota.
    SharesAsked,
    /// A region was evicted: the cluster no longer waits for it before it garbage-collects tombstones.
    RegionEvicted,
    /// This node learned of a newer version of the cluster configuration.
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

    /// The name by which metrics and the test harness identify this path.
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
