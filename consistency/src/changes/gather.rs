//! Combines the change stream pages of several nodes, each of which stores some of the keyspace's shards.
//!
//! All nodes read from the same cursor up to the same timestamps. If one node stops earlier, because it is behind or its page is full,
//! the others must read again up to that point. A page cannot be shortened afterwards, because a change reported for one entry can also
//! represent later entries. For example, a counter is reported once per page, with its present total.

use std::iter::once;

use super::{Cursor, Kind, Page, RowChange};
use crate::clock::Hlc;
use crate::key::RegionId;
use crate::mutants::{Mutant, Rules};
use crate::replica::Resolved;
use crate::session::Context;

impl Resolved {
    /// Returns a copy for a read that starts at the cursor `from` and must not go beyond `until`. The *resolved timestamps*, up to which
    /// this node has each region's writes, are capped at `until` in the copy.
    #[must_use]
    pub fn between(&self, from: &Context, until: &Context) -> Resolved {
        let mut resolved = self.clone();
        // If a region does not write these shards, this node has all of that region's entries up to the present time, `self.moment`. A
        // node that starts to write the shards later first advances its clock past that time.
        let capped = |region, until: Hlc, own| match self.writers.contains(&region) {
            true => until.min(own),
            false => until.min(self.moment),
        };
        for times in once(&mut resolved.times).chain(&mut resolved.held) {
            *times = until.combined_at_earlier_stage(times, capped);
        }
        // A stream at level `stable` must not repeat changes, so its timestamps never fall below the cursor `from`.
        if self.is_stable {
            resolved.times.join(from);
        }
        resolved
    }
}

/// Combines the per-region timestamps of several nodes by taking each region's minimum. A region that no longer writes gets the maximum
/// instead, because each node knows only the last entry in its own shards.
pub fn meet(all: &[&Context], writes: impl Fn(RegionId) -> bool) -> Context {
    let both = |region, a: Hlc, b| if writes(region) { a.min(b) } else { a.max(b) };
    let combine = |a: &Context, b: &Context| a.combined_at_earlier_stage(b, both);
    match all {
        [] => Context::new(),
        // The result has only times and a stage.
        [only] => only.map_times(|_, time| time),
        [first, second, others @ ..] => {
            let met = combine(first, second);
            others.iter().fold(met, |met, it| combine(&met, it))
        }
    }
}

/// The timestamps up to which all nodes read next: the latest that any of them has reached. A writer that one of them has left behind keeps
/// that node's timestamp, so that the others do not read beyond it in vain.
pub fn next_end(from: &Context, reached: &[&Context]) -> Context {
    let mut until = from.clone();
    reached.iter().for_each(|it| until.join(it));
    for times in reached.iter().filter(|it| it.lists_nodes()) {
        until = until.combined(times, |region, until, own| match own < times.get(region) {
            true => until.min(own),
            false => until,
        });
    }
    until.join(from);
    until
}

/// Combines pages that each cover some shards into one page for all shards.
///
/// # Errors
/// If the pages end at different timestamps, returns the timestamps up to which all of them must be read again.
pub fn join(pages: Vec<Page>, rules: Rules) -> Result<Page, Context> {
    let ends: Vec<&Context> = pages.iter().map(|it| &it.cursor.times).collect();
    let times = meet(&ends, |_| true);
    if ends.iter().any(|it| **it != times) && !rules.broken(Mutant::JoinedUnequal) {
        return Err(times);
    }
    let places = pages.iter().filter_map(|it| it.cursor.place.clone());
    let place = places.min();
    let mut joined = Page::empty(Cursor { times, place });
    for page in pages {
        joined.changes.extend(page.changes);
        joined.more |= page.more;
        joined.again |= page.again;
        joined.seen.join(&page.seen);
        for lost in page.lost {
            if !joined.lost.contains(&lost) {
                joined.lost.push(lost);
            }
        }
    }
    // If the stream starts with a scan of the existing rows, the scan continues at the lowest position that any node has reached. Drop the
    // scanned rows at or beyond that position, because a later page reports them.
    let place = joined.cursor.place.as_ref();
    let is_reported =
        |it: &RowChange| it.kind != Kind::Row || place.is_none_or(|at| it.row.as_bytes() < at);
    joined.changes.retain(is_reported);
    joined.changes.sort_by_key(|it| it.logged);
    Ok(joined)
}
