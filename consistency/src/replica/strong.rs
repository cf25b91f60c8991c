//! Strong operations: runs the consensus register of each row over messages, timers and storage.
//!
//! Read [`crate::register`] first. It explains the protocol and its terms with an example. This module adds the two
//! roles that a replica plays: *coordinator* for the strong requests that it serves, and *acceptor* for the shards on
//! which it votes. `docs/internals/strong-register.md` gives an overview with diagrams.
//!
//! # Terms
//!
//! * A *job* is a request in progress on this node.
//! * A *batch* is up to 32 operations on one row, with a number that stays the same in all attempts.
//! * A *round* is one exchange of requests and responses. Responses repeat its number, so late ones can be ignored.
//! * A *reserved ballot* lets a coordinator skip the prepare phase of its next write.
//! * The *owner* of a contended row is the coordinator to which other coordinators forward their batches. Ownership is
//!   only a hint, and grants no exclusive right.
//! * The *shard epoch* changes when a replica recovers lost votes. Every vote carries it.
//!
//! # The path of a request
//!
//! `serve_strong` rejects the request if no quorum is reachable, and waits until the replica has applied all writes that the request's
//! session has seen. A read then queries the acceptors. A write joins the row's queue, from which the coordinator forms a batch.
//! `begin_attempt` takes the first of these paths that applies:
//!
//! | Path | Condition | Round trips between regions |
//! | --- | --- | --- |
//! | Combining | Another coordinator owns the row. | The trip to the owner, plus those of the owner |
//! | Reserved ballot | This node wrote the row last. | 1 |
//! | Delegation | This region and one other region are a quorum. | 1 |
//! | Prepare and accept | None | 2 |
//!
//! When the value is chosen, the coordinator appends it with its ballot to its own replication log, and replies once
//! the entry is durable in its region. Other replicas learn from that entry that the ballot was chosen.
//!
//! # Example: a delegated write
//!
//! A, B and C are the only replicas in three regions. B is nearest to A, with a round trip of 80 ms. A counter has the
//! value 10, and a client of A adds 1. The times omit disk syncs.
//!
//! 1. At 0 ms, A has no owner and no reserved ballot for the row. It stores its own promise of ballot 5, and sends the
//!    promise and the batch to B. From now on the batch is fixed, and a failure has an unknown outcome.
//! 2. At 40 ms, B promises ballot 5, which completes a quorum of promises. B applies the batch, stores 11 as accepted,
//!    and returns the value.
//! 3. At 80 ms, A accepts 11, which completes a quorum of acceptances. A logs the value in the same step, and replies
//!    when both writes are durable. C learns the value from the log entry.
//!
//! If B's response is lost, A delegates the same batch to C under a new ballot. If B has promised a higher ballot of C,
//! B rejects the request, and A either forwards the batch to C or pauses and prepares a new ballot. If A crashes after
//! step 2 and stays down, B notices that no log entry follows. B then reads the row, and logs the value that the read
//! proves.
//!
//! # Invariants
//!
//! * An acceptance is durable before it leaves the node or a reply depends on it. A promise leaves the node only if its record is durable,
//!   or if a durable upper bound of the node's clock is above its ballot (`dependencies.rs`). A node that may have lost votes does not
//!   vote.
//! * Votes from different shard epochs never count together.
//! * A coordinator proposes one batch of its own per row at a time. Further batches can be in progress at the row's
//!   owner.
//! * The operations of a batch never change once it has been proposed, delegated or forwarded, except that a barrier voids them.
//! * A reserved ballot is removed before it is used.
//! * Only a chosen value is logged or returned to a client. Eventual reads never see a value that is merely accepted.
//!
//! # Reading order
//!
//! 1. `open_batch.rs`: the coordinator's state for one row.
//! 2. `coordinator.rs`: the queue, path selection, the two phases and backoff.
//! 3. `acceptor.rs`: message dispatch, stored votes and shard epochs.
//! 4. `answer.rs`: the log entry, receipt and reply for a chosen value.
//! 5. `read.rs`: strong reads.
//! 6. `reserved_ballots.rs`: reserved ballots.
//! 7. `delegation.rs`: routes and messages for delegation.
//! 8. `combining.rs`: forwarding batches to the owner of a contended row.
//! 9. `late_batches.rs`: forwarded batches that arrive after a tombstone collection.
//! 10. `recovery.rs`: completing the writes of crashed coordinators.
//! 11. `reach.rs`: quorum reachability, timeouts and early errors.
//! 12. `../stored_votes.rs`: the stored records of accepted values and their request IDs.
//! 13. `dependencies.rs`: the writes that each message waits for, and the restart promise.
//! 14. `intents.rs`, `claims.rs`, `links.rs` and `deferred.rs`: the locks of transactions. `transaction_owners.rs` chooses their node.
//! 15. `ranges.rs`: strong scans and index queries.
//! 16. `regional.rs`: keyspaces in which each region has its own quorums.
//! 17. `barrier.rs`: the writes that are in progress when a unique index is created.
//! 18. `link_share.rs`: the writes that wait for saturated links.

pub(super) mod acceptor;
pub(super) mod answer;
mod barrier;
mod claims;
pub(super) mod combining;
pub(super) mod coordinator;
mod deferred;
pub(super) mod delegation;
pub(super) mod dependencies;
mod intents;
mod late_batches;
mod link_share;
mod links;
#[cfg(feature = "mutants")]
mod mutants;
pub(super) mod open_batch;
mod publish;
mod ranges;
pub(super) mod reach;
pub(super) mod read;
pub(super) mod recovery;
mod regional;
mod regional_conflicts;
pub(super) mod reserved_ballots;
pub(super) mod transaction_owners;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::key::{RegionId, Row, ShardId};
use crate::transaction::KeptPriorities;
use crate::version::Ballot;

use super::pending::JobId;

/// The strong operations in progress on this node, and the caches that speed up later ones.
#[derive(Debug, Default)]
pub(super) struct StrongState {
    coordinators: BTreeMap<Row, open_batch::Coordinator>,
    /// The owners of contended rows.
    owners: combining::Owners,
    late_batches: late_batches::LateBatches,
    /// The recent delays of the delegations to each region.
    queueing: BTreeMap<RegionId, reach::Queueing>,
    /// The use of the links by small batches, and by large ones.
    link_shares: [link_share::LinkShare; 2],
    /// The ballots that are reserved for the next batch of a row.
    reserved_ballots: reserved_ballots::ReservedBallots,
    /// The row of each active proposal round.
    proposals: BTreeMap<u64, Row>,
    reads: BTreeMap<u64, read::StrongRead>,
    ranges: ranges::RangeReads,
    unsettled: recovery::Unsettled,
    intents: intents::HeldIntents,
    /// The priorities of the writes that wait for a transaction on a slow link, or have run out of time there.
    kept_priorities: KeptPriorities,
    /// The finish that waits for the next batch of each row.
    deferred: BTreeMap<Row, JobId>,
    settling: barrier::Settling,
    /// Tracks the writes that must be durable before each Paxos message may be sent.
    dependencies: dependencies::Dependencies,
    pub(super) tables: super::stored_votes::StoredTables,
    /// Promises that were sent without being stored. Only mutants, the deliberate bugs that tests enable, make such promises.
    #[cfg(feature = "mutants")]
    unwritten: BTreeMap<Row, Ballot>,
}

impl StrongState {
    /// The rows that have a write or a read in progress. A row can appear more than once.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Row> {
        let reads = self.reads.values().map(read::StrongRead::row);
        self.coordinators.keys().chain(reads)
    }

    /// Whether a write to a row is in progress.
    pub(super) fn coordinates(&self, row: &Row) -> bool {
        self.coordinators.contains_key(row)
    }

    /// Records a chosen ballot. Values that were accepted up to that ballot need no recovery.
    pub(super) fn note_chosen(&mut self, row: &Row, chosen: Ballot) {
        self.unsettled.chosen(row, chosen);
    }

    /// Records that a row no longer shows its accepted value as chosen.
    pub(super) fn note_unsettled(&mut self, row: &Row, accepted: Ballot, now: Duration) {
        self.unsettled.accepted(row, accepted, now);
    }

    /// Cancels the recovery of a shard's accepted values, because the shard's votes have been deleted from the store.
    pub(super) fn forget_accepted(&mut self, shard: ShardId) {
        self.unsettled.forget(shard);
        self.intents.forget(shard);
    }

    /// Records that some unsettled rows or intents may be missing from memory.
    pub(super) fn distrust_unsettled(&mut self) {
        self.unsettled.distrust();
    }

    /// Removes the state of a strong scan that has ended.
    pub(super) fn forget_range(&mut self, id: JobId) {
        self.ranges.forget(id);
    }

    /// The number of rows with an accepted value that is not known to be chosen.
    pub(super) fn unsettled(&self) -> usize {
        self.unsettled.len()
    }
}
