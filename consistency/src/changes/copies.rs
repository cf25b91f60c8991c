//! Keeps an `eventual` stream from reporting a version before the earlier writes of its region.
//!
//! A strong operation can bring a version to another region ahead of its writer's log, and logs a *copy* of it there. The stream reports a
//! version at its first entry (`repeats.rs`), so it pauses before such a copy until the writer's region is resolved up to the version.
//!
//! The stream must not skip the copy instead, because the writer may lose its own entry. For the same reason, it does not pause for a
//! region that is away.

use super::chosen::is_chosen;
use super::{ChangeReader, Purpose};
use crate::clock::Hlc;
use crate::key::RegionId;
use crate::record::{Change, Entry};

impl ChangeReader<'_> {
    /// Whether a change that `region` has logged is a copy for which the stream has to pause.
    pub(super) fn is_early_copy(&self, change: &Change, region: RegionId, entry: &Entry) -> bool {
        let resolved = self.resolved;
        let is_ordered = self.purpose == Purpose::Stream && !resolved.is_strong;
        let Some(stamp) = change
            .state
            .stamp()
            .filter(|_| is_ordered && is_chosen(change, entry))
        else {
            return false;
        };
        let may_have_written = |it: RegionId| match stamp.concurrent_writer() {
            Some(node) => resolved.topology.region_of(node) == Some(it),
            // The version of a strong write does not name the node that has logged it first.
            None => entry.is_late_copy(),
        };
        let mut others = resolved.active.iter().copied().filter(|it| *it != region);
        others.any(|it| resolved.times.get(it) < stamp.hlc && may_have_written(it))
    }

    /// Removes the changes of all entries from a timestamp on, and returns the timestamp at which the page then ends.
    pub(super) fn end_before(&mut self, logged: Hlc) -> Hlc {
        let kept = self.changes.partition_point(|it| it.logged < logged);
        self.changes.truncate(kept);
        self.possible_repeats.retain(|it| it.0 < kept);
        Hlc(logged.0.saturating_sub(1))
    }
}
