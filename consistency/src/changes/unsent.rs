//! Reads the writes that an edge site uploads from the site's own logs.
//!
//! Unlike a change stream, the read includes the values that have expired at the site, and omits the rows that the site has copied from its
//! hub. Like a change stream, it reports each version of a register once, although a strong read can log that version again.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{ChangeReader, ChangesError, Cursor, Filter, Purpose, RowChange, decode, read_page};
use crate::clock::Hlc;
use crate::key::{KeyspaceId, RegionId, prefix_end};
use crate::layout;
use crate::port::{Damaged, Family, Reader};
use crate::record::{Change, Entry};
use crate::replica::{Resolved, history_begin};
use crate::request::Found;
use crate::site_rows::{SiteWrite, Unsent, Written, is_hub};
use crate::value::State;
use crate::version::{Ballot, Seq, Tag};

/// Reads about `budget` bytes of the log entries after a time, in a cluster with one node.
///
/// # Errors
/// [`ChangesError`] if the page could miss a write.
pub fn read_unsent(
    store: &dyn Reader,
    resolved: &Resolved,
    after: Hlc,
    budget: usize,
) -> Result<Unsent, ChangesError> {
    let cursor = Cursor {
        times: resolved.each(|_, _| after),
        place: None,
    };
    let filter = Filter::all(resolved);
    let page = read_page(
        store,
        resolved,
        (&cursor, &filter),
        None,
        budget,
        Purpose::Upload,
    )?;
    let write = |it: RowChange| SiteWrite {
        written: match it.found {
            Found::Value(value) => Written::Register(Some(value)),
            Found::Total(_) => Written::Counter(totals_in(&it.etag)),
            _ => Written::Register(None),
        },
        row: it.row,
        logged: it.logged,
    };
    Ok(Unsent {
        writes: page.changes.into_iter().map(write).collect(),
        until: page.cursor.times.newest().max(after),
        more: page.more,
        has_entries: resolved.has_news(&cursor.times),
    })
}

/// Whether the logs or the change history of a keyspace still have an entry with this timestamp or an earlier one.
///
/// # Errors
/// [`Damaged`] if a record cannot be read.
pub fn has_history_until(
    store: &dyn Reader,
    keyspace: KeyspaceId,
    until: Hlc,
) -> Result<bool, Damaged> {
    let first = |from: &[u8], to: Option<&[u8]>| {
        let mut found = None;
        store.scan(Family::Log, from, to, &mut |key, stored| {
            found = Some((Bytes::copy_from_slice(key), stored));
            ControlFlow::Break(())
        })?;
        Ok::<_, Damaged>(found)
    };
    let mut from = Bytes::copy_from_slice(&keyspace.0.to_be_bytes());
    let end = prefix_end(&from);
    while let Some((shard, origin, _)) =
        first(&from, end.as_deref())?.and_then(|it| layout::entry_of(&it.0))
    {
        // The store may still return entries from before the beginning.
        let (begin, _) = history_begin(store, shard, origin)?;
        from = layout::entry(shard, origin, Seq::MAX);
        if let Some((key, stored)) =
            first(&layout::entry(shard, origin, begin + 1), Some(&from[..]))?
            && decode::<Entry>(Family::Log, &key, &stored)?.hlc <= until
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// A counter's totals pass through the reader as the version of its change.
fn version_of((increments, decrements): (u64, u64)) -> Bytes {
    [increments.to_be_bytes(), decrements.to_be_bytes()]
        .concat()
        .into()
}

fn totals_in(version: &[u8]) -> (u64, u64) {
    let total = |bytes: Option<&[u8; 8]>| bytes.map_or(0, |it| u64::from_be_bytes(*it));
    (total(version.first_chunk()), total(version.last_chunk()))
}

impl ChangeReader<'_> {
    /// Reports one change of an entry if an application at the site has made it.
    pub(super) fn report_unsent(
        &mut self,
        change: &Change,
        region: RegionId,
        entry: &Entry,
    ) -> Result<(), Damaged> {
        let (state, hlc) = (&change.state, entry.hlc);
        match state {
            State::Register(register) if !is_hub(register.marker.writer()) => {
                // A strong operation logs the row's version again, and an eventual write can lose to a concurrent strong write. The hub
                // orders writes by their position, so it must get neither. A seal would also log a version at a later time, but a site's
                // only node commits each entry when it appends it, so a seal never finds an entry to append again.
                let is_repeat = matches!(register.marker.tag, Tag::Entry(_))
                    && register.marker.hlc != entry.hlc_of(change);
                let had_no_effect = self
                    .record(&change.row)?
                    .is_some_and(|it| it.touched.newest() < hlc);
                match is_repeat || had_no_effect {
                    true => Ok(()),
                    false => self.report(change, region, entry),
                }
            }
            // Only a copy deletes a counter, and its change repeats the site's totals. A strong write logs the whole state.
            State::Counter(_)
                if state.own_totals() != (0, 0)
                    && (!state.has_reset() || change.chosen > Ballot::ZERO) =>
            {
                let stored = self.record(&change.row)?.map(|it| it.state);
                let totals = stored.as_ref().unwrap_or(state).own_totals_as_of(state);
                self.changes.push(RowChange {
                    found: Found::Total(0),
                    etag: version_of(totals),
                    ..self.version(&change.row, state, Some(region), hlc, Hlc::ZERO)
                });
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
