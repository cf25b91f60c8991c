//! Operations at levels eventual and session: served from the rows here, and written to the own log.
//!
//! | file | what |
//! | --- | --- |
//! | `atomic` | writes of several rows, all or none |
//! | `escrow` | quotas: taking from the own share, asking others for theirs |
//! | `local` | reads, writes and scans |
//! | `merge` | rows of a backup |
//! | `retries` | requests that were taken, for who repeats them |
//! | `siblings` | writes to rows that keep concurrent values |
//! | `spreading` | quotas: spreading shares across regions in the background |

pub(super) mod atomic;
pub(super) mod escrow;
pub(super) mod local;
pub(super) mod merge;
pub(super) mod retries;
pub(super) mod siblings;
mod spreading;

use crate::clock::Hlc;

use super::pending::JobId;

/// What is remembered of local writes beside their entries.
#[derive(Debug)]
pub(super) struct EventualState {
    /// Writes that wait for other nodes' shares of a quota.
    takers: escrow::ShareWaiters,
    recent: retries::RecentRequests,
    spreading: spreading::QuotaSpreading,
}

impl EventualState {
    /// At a start: requests issued before this clock value may have been taken and forgotten.
    pub(super) fn new(clock: Hlc) -> EventualState {
        EventualState {
            takers: escrow::ShareWaiters::new(),
            recent: retries::RecentRequests::new(clock),
            spreading: spreading::QuotaSpreading::default(),
        }
    }

    /// The requests that were taken, to be told what became of some.
    pub(super) fn recent_mut(&mut self) -> &mut retries::RecentRequests {
        &mut self.recent
    }

    /// A job has ended.
    pub(super) fn forget(&mut self, id: JobId) {
        self.takers.remove(&id);
    }
}
