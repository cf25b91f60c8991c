//! Fixes the files that a restore reads.
//!
//! The state at a time can still change, when a missing region returns or a strong write is logged late. A restore that read those changes
//! after an interruption would mix two states. It would also merge two totals of one counter, which gives neither.

use anyhow::ensure;
use serde::{Deserialize, Serialize};

use crate::archive::coverage::Missing;
use crate::archive::{Archive, RestorePoint};

/// The files with which a restore has begun.
#[derive(Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub(super) struct Basis {
    pub(super) archive: u64,
    full: u64,
    /// The restore reads no segment from this one on.
    next_segment: u64,
    /// The regions whose writes these files may lack.
    pub(super) missing: Vec<Missing>,
}

impl Basis {
    pub(super) fn of(archive: &Archive, point: &RestorePoint) -> Basis {
        Basis {
            archive: archive.catalog().id,
            full: point.full.id,
            next_segment: point.chain.next_segment,
            missing: point.missing(),
        }
    }

    /// Limits the archive's current restore point to these files.
    pub(super) fn limit(&self, archive: &Archive, point: &mut RestorePoint) -> anyhow::Result<()> {
        let chain = &mut point.chain;
        if archive.catalog().id == self.archive
            && self.next_segment <= chain.next_segment
            && let Some(full) = chain.fulls.iter().find(|it| it.id == self.full)
        {
            point.full = full.clone();
            chain.next_segment = self.next_segment;
            return Ok(());
        }
        // All files give the same state, unless changes have arrived out of order.
        ensure!(
            self.missing.is_empty() && point.missing().is_empty() && point.chain.late_ms == 0,
            "the unfinished restore of `{}` cannot be resumed, because the backup no longer has \
             the files with which it began, and other files may give other rows; restore into \
             a new keyspace or cluster",
            point.chain.keyspace.name
        );
        Ok(())
    }
}
