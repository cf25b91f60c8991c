//! Operations at the `eventual` and `session` levels.
//!
//! A read returns the replica's own rows, the *eventual view*. A write becomes one entry in the node's own log, and the
//! client gets its reply when `logs/` has committed the entry in the region. The entry contains a state to merge into
//! the row instead of the command. For example, an increment by 2 is logged as "this writer's total is now 7", which is
//! safe to apply twice.
//!
//! Both levels use the same code. A session request arrives here only after `sessions/` has confirmed that the replica has every write in
//! the session token. A write involves another region only if the client sets `ack_regions`, or if a quota needs the shares of other nodes.
//! A *quota* is a counter that never goes below zero, and a node's *share* is the part of it that the node can spend alone.
//!
//! # Invariants
//!
//! - A write is exactly one log entry, even if it changes several rows.
//! - New counter and quota totals include the node's uncommitted entries, so consecutive writes do not hide each other.
//! - A node spends or transfers only its own share of a quota.
//! - A retry with the same request ID gets the original answer or an error. `RecentRequests` in `retries.rs` documents
//!   the limits of this protection.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `local.rs` | Reads, scans and writes |
//! | `retries.rs` | Deduplication of retried writes |
//! | `retries/bounded_map.rs` | The hash table that holds recent requests |
//! | `atomic.rs` | Atomic writes to several rows |
//! | `shared_entry.rs` | The puts of a batch write that share one log entry |
//! | `siblings.rs` | Writes to multi-value registers |
//! | `expiring.rs` | Writes to counters and elements that have a time to live |
//! | `touch.rs` | Extending the expiry of a register |
//! | `escrow.rs` | Quotas: spending the local share and requesting more |
//! | `spreading.rs` | Quotas: spreading shares across regions in the background |
//! | `merge.rs` | Restoring rows from a backup |

pub(super) mod atomic;
pub(super) mod escrow;
mod expiring;
pub(super) mod local;
pub(super) mod merge;
#[cfg(feature = "mutants")]
mod mutants;
pub(super) mod retries;
pub(super) mod shared_entry;
pub(super) mod siblings;
mod spreading;
mod touch;

use crate::clock::Hlc;

use super::pending::JobId;

/// The in-memory state of eventual and session writes, apart from their log entries.
#[derive(Debug)]
pub(super) struct EventualState {
    /// Writes that wait for other nodes' shares of a quota.
    share_waiters: escrow::ShareWaiters,
    recent: retries::RecentRequests,
    spreading: spreading::QuotaSpreading,
}

impl EventualState {
    /// Creates the state at startup. `clock` is the stored upper bound of the previous run's clock, so an earlier run may have accepted any
    /// request that was issued before it.
    pub(super) fn new(clock: Hlc) -> EventualState {
        EventualState {
            share_waiters: escrow::ShareWaiters::new(),
            recent: retries::RecentRequests::new(clock),
            spreading: spreading::QuotaSpreading::default(),
        }
    }

    /// The deduplication state, for other subsystems to update.
    pub(super) fn recent_mut(&mut self) -> &mut retries::RecentRequests {
        &mut self.recent
    }

    /// Removes the state of a request that has ended.
    pub(super) fn forget(&mut self, id: JobId) {
        self.share_waiters.remove(&id);
    }
}
