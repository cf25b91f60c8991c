//! The state and rules of a named consumer. This module does not wait, read a clock or access a disk; its parent does.
//!
//! A consumer's state is stored in one register, which is read and written at level strong. Its keyspace is divided into *slices*, which
//! are subsets of the shards. The nodes from which workers pull are the consumer's *members*. Each member holds some slices under a lease
//! and reads their changes into a *window*, the changes that are read but not yet done.
//!
//! A member saves its progress with a compare-and-set on the register. It saves the cursor before the oldest change
//! that is not done. For example, if a member has delivered changes 1 to 5 and workers have acknowledged 1, 2 and 4,
//! the saved cursor advances at most to just before change 3. If the member then crashes, the next holder of the slice
//! delivers 3, 4 and 5 again.
//!
//! Safety depends on this rule and not on clocks. Two nodes may briefly deliver the same change, but no change is
//! skipped.
//!
//! The changes of failing keys are *parked*: they are copied into a snapshot that the register refers to, so that the cursor can move
//! past them. A cursor that stayed behind would become invalid once the nodes discarded those log entries.
//!
//! # Reading order
//!
//! 1. `state/stored.rs`: the register's contents, including the leases. `state/lease.rs` chooses their length.
//! 2. `state/window.rs`: delivery order, acknowledgements and retries within one slice.
//! 3. `state/parked.rs`: the snapshots of parked changes.

mod lease;
mod parked;
mod stored;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use lease::{IDLE_RENEWAL_AFTER, SaveTime, pause_between_saves};
pub(crate) use parked::{Manifest, Parked, Usage};
pub(crate) use stored::{Progress, ResumePoint, Slice, Spec, Stored};
pub(crate) use window::{DeadLetterWrite, Handle, Parking, SavedTries, Window};
