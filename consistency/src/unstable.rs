//! The interface between the *core*, which is this crate, and the other crates of Hansa. It is not covered by the compatibility promise, so
//! its types can gain variants and fields.
//!
//! | File | Contents |
//! | --- | --- |
//! | `request.rs`, `refusal.rs` | Client requests, replies and errors |
//! | `message.rs`, `delegation.rs`, `history.rs` | Messages between nodes |
//! | `event.rs`, `effect.rs`, `task.rs` | The inputs and outputs of a step |
//! | `durability.rs`, `dependency.rs` | When messages and replies may leave the node |
//! | `keyspaces.rs` | The keyspaces that a message refers to, for data residency |
//! | `request_ids.rs` | Compressing the tables of request IDs in Paxos messages |
//! | `capability.rs` | The differences between stored formats |
//! | `change_level.rs` | The levels of change streams |
//! | `clear.rs` | Deleting a range of rows with ordinary requests |
//! | `range.rs` | The messages of strong scans |
//! | `availability.rs` | The rules for when each feature must work |
//!
//! Other crates also reach the private modules `index`, `site_rows` and `transaction` through this module. The core uses them directly.
//!
//! The enums are exhaustive on purpose: a new variant does not compile until every `match` in the workspace handles it.

pub mod availability;
mod capability;
mod change_level;
pub mod clear;
mod delegation;
mod dependency;
mod durability;
mod effect;
mod event;
mod history;
mod keyspaces;
mod message;
pub mod range;
mod refusal;
mod request;
mod request_ids;
mod task;
mod time;

pub use crate::register::batches::{Batch, Batches, Combined, Executed};
pub use crate::register::operation::{Action, Operation, Outcome};
pub use crate::register::route::{Taken, take_delegated};
pub use crate::register::strong_value::SINGLE_USE_SEQ;
pub use capability::Capability;
pub use change_level::ChangeLevel;
pub use delegation::{Delegate, Delegated};
pub use durability::{BatchSequence, DiskProgress, EarlyRelease};
pub use effect::Effect;
pub use event::Event;
pub(crate) use history::HistoryRun;
pub use history::{History, HistoryPage, HistoryRequest};
pub use message::{Envelope, Message, Progress};
pub use refusal::{KEYSPACE_LOST, Reason, Refusal};
pub use request::{Answer, Command, Reply, Request, Scan};
pub use request_ids::{DetachedRequestIds, RequestIdDecoder, RequestIdEncoder};
pub use task::BackgroundTask;
pub(crate) use task::TaskKind;
pub use time::{ClockReport, JumpSchedule, TimeStatus};

/// Secondary indexes.
pub mod index {
    pub use crate::index::*;
}

/// The rows of edge sites.
pub mod site {
    pub use crate::site_rows::*;
}

/// Transactions across rows.
pub mod transaction {
    pub use crate::transaction::*;
}
