//! The strong register: one per row, linearizable, without leader or election.
//!
//! CASPaxos (Rystsov 2018) over the row's merged state, with reads that change
//! nothing (as in RMWPaxos, Skrzypczak et al. 2020). A *proposer* asks a quorum to
//! promise a ballot, merges what they report, applies its group of operations, and
//! asks a quorum to accept the result under that ballot. A value accepted by a quorum
//! is *chosen*; chosen values form a chain in which each contains the one before.
//!
//! Everything in this module is arithmetic over votes. Who is asked, and what is
//! written before an answer leaves, is decided by the coordinator (`crate::replica`).
//!
//! A write takes one round trip between regions where the promises of two of them are a quorum: see
//! [`delegation`], or where its proposer wrote the row last: see [`kept`]. Coordinators that get into each other's way let one of them apply the groups of all: see [`batch`].

pub mod acceptor;
pub mod batch;
pub mod bundle;
pub mod delegation;
pub mod kept;
pub mod proposer;
pub mod reader;
pub mod strong_value;
pub mod watermark;

pub use acceptor::Slot;
pub use batch::{Batch, Combined, Executed};
pub use bundle::{Alteration, Bundle};
pub use delegation::Promises;
pub use kept::{Along, Kept};
pub use proposer::{Attempt, Base, Promise};
pub use reader::{Decision, ReadAnswer, Reading};
pub use strong_value::{Action, Expect, Operation, Outcome, StrongValue};
pub use watermark::Watermark;

// The names that version 0.1.0 had for them.
#[doc(hidden)]
pub use {
    batch as errand, batch::Batch as Errand, watermark as floor, watermark::Watermark as Floor,
};
