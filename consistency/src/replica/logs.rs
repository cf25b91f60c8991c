//! Every write is an entry in a log of its node. This is how entries reach the other replicas.
//!
//! | file | what |
//! | --- | --- |
//! | `anti_entropy` | comparing how far logs are held, and pulling what is missing |
//! | `append` | the own log: append, commit in the region, acknowledgements; applying entries |
//! | `relay` | one message to a region of several replicas instead of one to each |
//! | `shipping` | committed own entries on their way to other regions |
//! | `truncation` | what logs need not hold any more |

pub(super) mod anti_entropy;
pub(super) mod append;
pub(super) mod relay;
pub(super) mod shipping;
pub(super) mod truncation;

use std::time::Duration;

use super::shard::Uncommitted;

/// What is known of the logs of all shards together. Each shard keeps its own.
#[derive(Debug, Default)]
pub(super) struct Logs {
    uncommitted: Uncommitted,
    weight: truncation::Weight,
    relays_shunned_until: Duration,
}

impl Logs {
    /// The own entries that are not committed in the region yet.
    pub(super) fn uncommitted(&self) -> &Uncommitted {
        &self.uncommitted
    }

    /// Whether the own entries that nobody else has are as large as they may be.
    pub(super) fn is_backlog_full(&self) -> bool {
        self.weight.backlog_full
    }
}
