//! The strong register: one per row, linearizable, without leader or election.
//!
//! The algorithm is CASPaxos (Rystsov 2018) over the row's merged state, with reads that do not start a ballot (as in
//! RMWPaxos, Skrzypczak et al. 2020). Replicas agree on successive values of the row, not on a log of commands.
//!
//! This module contains the rules of the protocol and performs no I/O. `replica/strong.rs` sends the messages, sets the
//! timers and stores the votes. `docs/internals/strong-register.md` gives an overview with diagrams.
//!
//! # Terms
//!
//! * The *proposer*, or coordinator, is the node that runs a strong operation.
//! * An *acceptor* is a voting replica of the row's shard. Its *slot* for the row holds the highest ballot that it has
//!   promised, and the last ballot and value that it has accepted. A *vote* is a promise or an acceptance.
//! * A *ballot* is the unique, ordered ID of one attempt. See [`crate::version::Ballot`].
//! * A *quorum* is a set of acceptors that overlaps every other quorum. See [`crate::quorum`].
//! * A *batch* is a list of operations on one row that a proposer submits together. The code also calls it a *group*.
//! * A value is *chosen* when a quorum has accepted it under one ballot.
//! * The *eventual state* of a row is the result of the log entries that a replica has applied. It can contain eventual
//!   and session writes that no chosen value contains yet. To *absorb* these writes is to merge them into a proposal.
//!
//! # A write
//!
//! 1. **Prepare.** The proposer asks the acceptors to promise a new ballot. An acceptor that promises rejects lower
//!    ballots from then on, and reports its accepted value and its eventual state.
//! 2. **Apply.** With promises from a quorum, the proposer takes the reported value with the highest ballot and absorbs
//!    the reported eventual states. The result is the *base*. The proposer applies its batch to the base.
//! 3. **Accept.** The proposer asks the acceptors to accept the new value under the same ballot. An acceptor does so
//!    unless it has promised a higher ballot in the meantime.
//!
//! After a rejection or a timeout, the proposer starts again with a higher ballot. It cannot know whether another
//! proposer has built on its earlier attempt, so each value records the recent batches that it contains.
//!
//! # Example: a lost response
//!
//! A, B and C are the only replicas in three regions, so any two are a quorum. All have accepted the counter value 10
//! under ballot 3. A has the batch `a1`, which adds 1. C has the batch `c1`, which adds 5. The table shows the accepted
//! ballot and value in each slot.
//!
//! ```text
//! after step   A            B                C
//! start        3: 10        3: 10            3: 10
//! 1            5: 11 (a1)   5: 11 (a1)       3: 10
//! 2            5: 11 (a1)   6: 16 (a1, c1)   6: 16 (a1, c1)
//! ```
//!
//! 1. A and B promise ballot 5. A applies `a1`, and both accept 11. The messages to C and the last response of B are
//!    lost. The value 11 is chosen, but no node knows that.
//! 2. B and C promise ballot 6 to C. C's own slot is stale, but every quorum contains A or B. B reports 11 under ballot
//!    5, which is the highest, so C applies `c1` to 11. B and C accept 16, and C's client receives 16.
//! 3. A times out. A and B promise ballot 7, and B reports 16. A finds `a1` in that value and does not apply it again.
//!    A proposes 16 unchanged. Once that is chosen, A's client receives the recorded outcome of `a1`, which is 11.
//!
//! Suppose that a strong read hears from B and C between steps 1 and 2. The reader cannot return 10, because 11 may be
//! chosen. It cannot return 11 yet either: if B alone had accepted 11, a later quorum of A and C could discard it. The
//! reader therefore sends ballot 5 and its value to C, and returns 11 once C has accepted.
//!
//! # Invariants
//!
//! * An acceptor never promises or accepts a ballot below one that it has promised.
//! * At most one value is accepted under a ballot.
//! * Chosen values form a chain in which each value contains the previous one.
//! * A batch takes effect at most once, regardless of how often it is proposed and by which node.
//! * A read returns only a value that is proven to be chosen.
//!
//! # Reading order
//!
//! 1. [`acceptor`]: the slot, and the rules for promising and accepting.
//! 2. [`proposer`]: computes the base from promises, and the proposal from the base.
//! 3. `operation` and [`strong_value`]: the operations, the value, and the detection of repeated batches and requests.
//! 4. [`reader`]: decides whether the responses to a read prove a value.
//! 5. `batches`: the form in which a batch travels to another node, which can combine it with other batches.
//! 6. [`kept`]: reserved ballots, which save a round trip when the same proposer writes the row again.
//! 7. `route`: lets a replica in another region execute a batch, which saves a round trip when two regions are a quorum.
//! 8. [`watermark`]: the upper bounds that replace the slots of rows that were garbage-collected.
//! 9. [`bundle`]: several registers in one strong value.
//! 10. [`fence`]: fencing numbers, and the value that a failed compare-and-set reports.
//! 11. `paged` and `in_row`: the stored forms of a value that has many request IDs, and of a value whose state is in its row.
//! 12. `intent`: the steps with which transactions lock a row.

pub mod acceptor;
pub(crate) mod batches;
pub mod bundle;
pub mod fence;
pub mod in_row;
pub(crate) mod intent;
pub mod kept;
pub(crate) mod operation;
pub(crate) mod paged;
pub mod proposer;
pub mod reader;
pub(crate) mod route;
pub mod strong_value;
pub mod watermark;

pub use acceptor::Slot;
pub use batches::{Batch, Batches, Combined, Executed};
pub use bundle::{Alteration, Bundle};
pub use kept::{Along, Kept};
pub use operation::{Action, Operation, Outcome};
pub use proposer::{Attempt, Base, Promise};
pub use reader::{Decision, ReadAnswer, Reading};
pub use route::{Promises, Taken, take_delegated};
pub use strong_value::{Expect, SINGLE_USE_SEQ, StrongValue};
pub use watermark::Watermark;
