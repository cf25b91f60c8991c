//! Every write is an entry in a log of its node. This is how entries reach the other replicas.
//!
//! | file | what |
//! | --- | --- |
//! | `anti_entropy` | comparing how far logs are held, and pulling what is missing |
//! | `append` | the own log: append, commit in the region, acknowledgements |
//! | `apply` | logging the entries of others; applying entries |
//! | `history` | entries that stay for who reads changes |
//! | `origin` | under which origin this node writes |
//! | `relay` | one message to a region of several replicas instead of one to each |
//! | `shipping` | committed own entries on their way to other regions |
//! | `term` | under which ballot a writer's entries are taken in its region |
//! | `truncation` | what logs need not hold any more |

pub(super) mod anti_entropy;
pub(super) mod append;
mod apply;
pub(super) mod history;
mod origin;
pub(super) mod relay;
pub(super) mod shipping;
mod term;
pub(super) mod truncation;

use std::time::Duration;

use crate::layout;
use crate::port::{Damaged, Reader};
use crate::version::Origin;

use super::shard::Uncommitted;
use super::stored::read_meta;

/// What is known of the logs of all shards together. Each shard keeps its own.
#[derive(Debug, Default)]
pub(super) struct Logs {
    origins: origin::Origins,
    uncommitted: Uncommitted,
    weight: truncation::LogUsage,
    history: history::History,
    relays_shunned_until: Duration,
}

impl Logs {
    pub(super) fn open(reader: &dyn Reader) -> Result<Logs, Damaged> {
        Ok(Logs {
            origins: read_meta(reader, layout::ORIGINS)?.unwrap_or_default(),
            ..Logs::default()
        })
    }

    /// Own origins, oldest first.
    pub(super) fn origins(&self) -> &[Origin] {
        &self.origins.all
    }

    /// The one that was taken in this start, if any.
    pub(super) fn fresh_origin(&self) -> Option<&Origin> {
        self.origins.all.last().filter(|_| self.origins.is_fresh)
    }

    /// The own entries that are not committed in the region yet.
    pub(super) fn uncommitted(&self) -> &Uncommitted {
        &self.uncommitted
    }

    /// Whether the own entries that nobody else has are as large as they may be.
    pub(super) fn is_backlog_full(&self) -> bool {
        self.weight.backlog_full
    }
}
