//! Rejoining the cluster after a restart, after data loss, or after an operator has *evicted* the node's region so that the cluster can
//! continue without it.
//!
//! Paxos is safe only if acceptors remember their *votes*: their promises and accepted values. A node cannot tell from its own disk whether
//! it remembers them: an empty disk looks like a new node, and an old disk image looks like a healthy store. Every store therefore has a
//! *store sequence*, a counter that increases as the node writes. Votes and heartbeats carry it, and peers record the highest value that
//! they have relied on.
//!
//! After startup, a node is in the `Asking` state and requests that value from its peers. It changes to `Voting` if a
//! quorum confirms its store, and to `Lost` if any peer has seen a higher value. A `Lost` node recovers automatically.
//!
//! # Example: recovery after a lost disk
//!
//! Regions A, B and C have one node each: A1, B1 and C1. A1 and B1 have accepted `x = 2` at ballot 9, so that value is chosen. C1 still has
//! `x = 1` at ballot 4. A1 has also acknowledged the eventual writes 1 to 50 of its log, but has sent only 1 to 48 to other regions. Then
//! A1 restarts with an empty disk. If it voted now, A1 and C1 would form a quorum that returns `x = 1`.
//!
//! 1. **Detection.** B1 responds that it has seen store sequence 870. A1 durably records that it is `Lost`. It *hides*
//!    its shards, meaning that it does not serve reads from them, because existing rows would appear to be missing.
//! 2. **Rows** (`RecoveryPhase::Rows`). A1 copies each shard from a voting peer, and then stops hiding it.
//! 3. **Waiting** (`Clock`). A1 lets the maximum clock skew of 500 ms pass. Every vote belongs to a *shard epoch*, which is a clock value.
//!    A1 can now distinguish epochs that began after the loss from epochs in which the lost store may have voted.
//! 4. **Cleanup** (`Slots`). A1 deletes any votes in its own store. An old disk image can have votes for rows that the
//!    other replicas have since garbage-collected.
//! 5. **Votes** (`Votes`). A1 picks a new shard epoch and requests the accepted values of both B1 and C1, because it does not know which of
//!    them was in its quorums. It keeps `x = 2`, which has the higher ballot. Each peer durably adopts the epoch before it responds. Votes
//!    from different epochs never count together, so a vote of the lost store that is still in flight cannot complete a quorum.
//! 6. **Lost writes.** The responses also show that A1's log survives up to entry 48. Entries 49 and 50 are gone. A1 adds a *gap* to the
//!    configuration: the time range in which it may have lost writes. The gap starts at the time up to which a peer has all of A1's writes,
//!    and ends now. A session that may have seen a write from that range gets `SESSION_LOST` once.
//! 7. **Readmission.** In one batch, A1 adopts the epoch, raises its store sequence above the lost store's, starts new logs under a new
//!    random writer ID (its *incarnation*), and changes to `Voting`.
//!
//! If region A had three replicas, one of the other two would have every acknowledged entry and no gap would be needed. Instead, the region
//! would [seal](super::seal) all its logs, that is, agree on where they end, before step 7, because A1 has forgotten which entries it
//! stored.
//!
//! # Invariants
//!
//! - A node leaves `Lost` only through readmission. The state is durable, but the progress is not: a restart repeats
//!   the phases.
//! - A node recovers votes only when none of its shards is hidden.
//! - Readmission needs the votes of every other replica, except replicas that have lost their own data, or that an operator has evicted or
//!   force-removed.
//!
//! # Limits
//!
//! - An old disk image goes undetected while all peers that saw its later votes are unreachable or have lost their own
//!   data.
//! - If the replicas that lost their data form a quorum, a chosen value may be gone, and they do not vote again.
//!   `rejoin/lost/unrecoverable.rs` handles the special case of a shard with only one voter.
//!
//! # Reading order
//!
//! 1. `rejoin/start.rs`: the check at startup.
//! 2. `rejoin/partial.rs`, `rejoin/own_writes.rs`: serving shards while that check waits for unreachable peers.
//! 3. `rejoin/lost.rs`: the phases of recovery.
//! 4. `rejoin/stores.rs`: replacing the stores of an evicted region, which then recover in the same way.
//!
//! `docs/internals/decisions/0018-how-a-node-votes-again.md` gives the reasons.

pub(crate) mod lost;
mod own_writes;
pub(crate) mod partial;
pub(crate) mod start;
pub(crate) mod stores;
