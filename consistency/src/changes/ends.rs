//! Reports the expiry of values, which the code calls *ends*.
//!
//! An expiry has no log entry. A read of a change stream reports the expiry when the cursor's newest timestamp passes the expiry time. The
//! row must still have the expiring version, and the reader must have received that version. A version that has already expired when its
//! entry is read is reported directly as an expiry.
//!
//! The store has no index by expiry time. A caller that wants expiries therefore scans the keyspace's rows, builds such an index, and
//! keeps it in memory as [`Ends`].
//!
//! # Windows
//!
//! An index with a size limit is complete only for a *window* of expiry times around its reader's position. The end of the window is the
//! *horizon*. A read ends its page at the horizon, and fails with [`ChangesError::TooManyEnds`] if its cursor is outside the window.
//!
//! - A feed *renews* its index before it reaches the horizon. It scans the rows again, and adds the changes that it has read meanwhile.
//!   If the scan is late, the feed waits at the horizon.
//! - A reader that is behind the feed's window gets a second index, which starts at its cursor and does not follow changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{ChangeReader, ChangesError, Cursor, Kind, Page, RowChange, decode};
use crate::clock::Hlc;
use crate::key::{Row, ShardId};
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;
use crate::replica::Resolved;
use crate::session::Context;
use crate::topology::ValueType;

/// The estimated memory for a row in the index besides its key, in bytes: two entries in half-full trees, and two allocations.
const ROW_OVERHEAD: usize = 208;

/// A full window reaches this many times as far ahead of its position as behind it. The part ahead postpones the next scan, and the part
/// behind serves readers that lag slightly.
const AHEAD_FACTOR: u64 = 4;

/// The horizon of a window that has all later expiries.
const NO_HORIZON: Hlc = Hlc(u64::MAX);

/// An index of the rows of a keyspace that have an expiry time and have not been garbage-collected. It may contain stale entries.
#[derive(Debug)]
pub struct Ends {
    by_time: BTreeSet<(Hlc, Row)>,
    by_row: BTreeMap<Row, Hlc>,
    bytes: usize,
    bytes_max: usize,
    /// The window starts after this time.
    start: Hlc,
    /// The last time in the window.
    horizon: Hlc,
    /// The time around which the window shrinks.
    position: Hlc,
    /// The position at the time of the scan.
    scanned_at: Hlc,
    /// If the index does not follow changes, the shards that it has, and the timestamps up to which it has all their writes.
    extent: Option<(Vec<ShardId>, Context)>,
    /// During a renewal, the index of the changes since the renewal began.
    renewal: Option<Box<Ends>>,
}

impl Default for Ends {
    fn default() -> Ends {
        Ends::empty(Hlc::ZERO, usize::MAX)
    }
}

impl Ends {
    fn empty(position: Hlc, bytes_max: usize) -> Ends {
        Ends {
            by_time: BTreeSet::new(),
            by_row: BTreeMap::new(),
            bytes: 0,
            bytes_max,
            start: Hlc::ZERO,
            horizon: NO_HORIZON,
            position,
            scanned_at: position,
            extent: None,
            renewal: None,
        }
    }

    /// Builds an index without a size limit by scanning all rows.
    ///
    /// # Errors
    /// [`ChangesError::Damaged`] if a row is damaged.
    pub fn find(store: &dyn Reader, resolved: &Resolved) -> Result<Ends, ChangesError> {
        Ends::find_window(store, resolved, None, usize::MAX)
    }

    /// Builds an index of about `bytes_max` bytes at most by scanning all rows. `store` must have all writes up to `resolved`.
    ///
    /// Without a cursor, the window is around the resolved timestamps, and the caller must pass all later pages to [`Ends::follow_page`].
    /// With a cursor, the window starts there, and the index serves only cursors that are not ahead of `resolved`.
    ///
    /// # Errors
    /// [`ChangesError::Damaged`] if a row is damaged.
    pub fn find_window(
        store: &dyn Reader,
        resolved: &Resolved,
        cursor: Option<&Cursor>,
        bytes_max: usize,
    ) -> Result<Ends, ChangesError> {
        let since = cursor.map(|it| it.within(resolved).times.newest());
        let mut ends = Ends {
            start: since.unwrap_or(Hlc::ZERO),
            extent: cursor.map(|_| (resolved.shards.clone(), resolved.held().clone())),
            ..Ends::empty(since.unwrap_or(resolved.times.newest()), bytes_max)
        };
        let mut outcome = Ok(());
        let keyspace = resolved.topology.keyspace(resolved.keyspace);
        let may_end = keyspace.is_some_and(|it| {
            let has_registers = matches!(
                it.value_type,
                ValueType::Register | ValueType::Map | ValueType::Bundle
            );
            has_registers || it.ttl.is_some()
        });
        for shard in resolved.shards.iter().filter(|_| may_end) {
            let end = shard.end();
            // Start after the internal rows. Their expiries are not reported, and would fill the index.
            store.scan(
                Family::Data,
                &shard.internal_rows_end(),
                end.as_ref().map(|it| &it[..]),
                &mut |key, stored| {
                    outcome = ends.take_stored(key, &stored);
                    match outcome {
                        Ok(()) => ControlFlow::Continue(()),
                        Err(_) => ControlFlow::Break(()),
                    }
                },
            )?;
            outcome.clone()?;
        }
        Ok(ends)
    }

    fn take_stored(&mut self, key: &[u8], stored: &Bytes) -> Result<(), ChangesError> {
        let ends = decode::<Record>(Family::Data, key, stored)?
            .state
            .expires_at();
        self.insert(key, ends);
        Ok(())
    }

    /// Updates the index with the keyspace's next page of changes, and moves the position of the window to the end of that page. Also drops
    /// the rows that expired so long ago that they may have been garbage-collected.
    pub fn follow_page(&mut self, page: &Page, resolved: &Resolved) {
        let position = page.cursor.times.newest();
        self.apply(&page.changes, position, resolved.forgotten);
    }

    pub(crate) fn apply(&mut self, changes: &[RowChange], position: Hlc, forgotten: Hlc) {
        self.position = position;
        self.remove_until(forgotten);
        for change in changes.iter().filter(|it| it.current) {
            self.set(&change.row, change.expires_at);
        }
        if let Some(renewal) = &mut self.renewal {
            renewal.apply(changes, position, forgotten);
        }
    }

    /// Whether the resolved timestamps have passed three quarters of the time from the last scan to the horizon, and no renewal has begun.
    pub fn is_renewal_due(&self, resolved: &Resolved) -> bool {
        self.is_renewal_due_at(resolved.times.newest())
    }

    /// Whether the resolved timestamps have reached the horizon. A renewal is then due or has begun.
    pub fn is_exhausted(&self, resolved: &Resolved) -> bool {
        self.horizon <= resolved.times.newest()
    }

    fn is_renewal_due_at(&self, position: Hlc) -> bool {
        let margin = self.horizon.0.saturating_sub(self.scanned_at.0) / 4;
        self.horizon != NO_HORIZON
            && self.renewal.is_none()
            && position.0 >= self.horizon.0 - margin
    }

    /// Starts to collect the changes that a new scan may miss. The caller must then pass a new window to [`Ends::finish_renewal`].
    pub fn begin_renewal(&mut self) {
        self.renewal = Some(Box::new(Ends::empty(self.position, self.bytes_max)));
    }

    /// Replaces the index with `scanned` and the changes since the renewal began. The scan must have started after that beginning. Does
    /// nothing if this index has not begun a renewal.
    pub fn finish_renewal(&mut self, scanned: Ends) {
        let Some(changed) = self.renewal.take() else {
            return;
        };
        *self = scanned;
        self.position = self.position.max(changed.position);
        self.narrow(changed.start, changed.horizon);
        for (row, ends) in &changed.by_row {
            self.set(row, *ends);
        }
    }

    fn set(&mut self, row: &Row, ends: Hlc) {
        self.remove(row);
        self.insert(row.as_bytes(), ends);
    }

    /// Adds a row that is not in the index, if it expires within the window.
    fn insert(&mut self, key: &[u8], ends: Hlc) {
        let is_in_window = self.start < ends && ends <= self.horizon;
        // Copy the key, because it may be a slice that keeps a whole log entry in memory.
        let own = is_in_window.then(|| Row::from_bytes(Bytes::copy_from_slice(key)));
        if let Some(row) = own.flatten() {
            self.bytes += ROW_OVERHEAD + key.len();
            self.by_row.insert(row.clone(), ends);
            self.by_time.insert((ends, row));
            self.shrink();
        }
        debug_assert!(
            self.by_row.len() == self.by_time.len(),
            "every row must have exactly one expiry time"
        );
    }

    fn remove(&mut self, row: &Row) {
        if let Some((row, ends)) = self.by_row.remove_entry(row) {
            self.bytes -= ROW_OVERHEAD + row.as_bytes().len();
            self.by_time.remove(&(ends, row));
        }
    }

    /// Removes the rows that expire at or before `hlc`.
    fn remove_until(&mut self, hlc: Hlc) {
        while let Some((_, row)) = self.by_time.first().filter(|it| it.0 <= hlc).cloned() {
            self.remove(&row);
        }
    }

    /// Limits the window to the times after `start` and up to `horizon`.
    fn narrow(&mut self, start: Hlc, horizon: Hlc) {
        (self.start, self.horizon) = (self.start.max(start), self.horizon.min(horizon));
        self.remove_until(start);
        while let Some((_, row)) = self.by_time.last().filter(|it| it.0 > horizon).cloned() {
            self.remove(&row);
        }
    }

    /// Narrows the window until the index fits its limit. The rows that expire at the very next timestamp stay even if they exceed the
    /// limit, because a cursor cannot point between them, and a reader could otherwise never advance.
    fn shrink(&mut self) {
        while self.bytes > self.bytes_max
            && let Some(first) = self.by_time.first().map(|it| it.0)
            && let Some(last) = self.by_time.last().map(|it| it.0)
        {
            let ahead = last.0.saturating_sub(self.position.0);
            match self.position.0.checked_sub(first.0) {
                Some(behind) if ahead <= behind.saturating_mul(AHEAD_FACTOR).max(1) => {
                    self.narrow(first, NO_HORIZON);
                }
                _ if ahead > 1 => self.narrow(Hlc::ZERO, Hlc(last.0 - 1)),
                _ => return,
            }
        }
    }

    /// Whether a read from a cursor toward `resolved` can use this index. The index must have the next expiries of all versions that the
    /// reader has received. The cursor must be [within](Cursor::within) `resolved`.
    pub fn serves(&self, cursor: &Cursor, resolved: &Resolved) -> bool {
        let since = cursor.times.newest();
        let stays_at_horizon = since == self.horizon && resolved.times.newest() <= since;
        let has_versions = |(shards, times): &(Vec<ShardId>, Context)| {
            *shards == resolved.shards && times.covers(&cursor.times)
        };
        ((self.start..self.horizon).contains(&since) || stays_at_horizon)
            && self.extent.as_ref().is_none_or(has_versions)
    }

    /// The rows that expire after `hlc`, earliest first.
    fn after(&self, hlc: Hlc) -> impl Iterator<Item = &(Hlc, Row)> {
        self.by_time
            .range((Hlc(hlc.0.saturating_add(1)), Row::FIRST)..)
    }

    /// The first expiry time after `hlc`. If the index has a size limit, a time outside its window counts as an expiry time.
    pub fn next_after(&self, hlc: Hlc) -> Option<Hlc> {
        if hlc < self.start {
            return Some(Hlc(hlc.0 + 1));
        }
        let unknown = self.horizon.max(hlc).0.checked_add(1).map(Hlc);
        self.after(hlc).next().map(|it| it.0).or(unknown)
    }
}

impl ChangeReader<'_> {
    /// The timestamp at which this read must stop because the expiries up to that time fill the page, or because the index has no later
    /// expiries. `None` if the read can report all due expiries.
    pub(super) fn cut_for_expiries(&self, ends: &Ends) -> Result<Option<Hlc>, ChangesError> {
        let (since, forgotten) = (self.from.times.newest(), self.resolved.forgotten);
        if since < forgotten {
            return Err(ChangesError::TooOld { oldest: forgotten });
        }
        if !ends.serves(&self.from, self.resolved) {
            return Err(ChangesError::TooManyEnds);
        }
        let (newest, mut budget) = (self.resolved.times.newest(), self.budget);
        let due = ends.after(since).take_while(|it| it.0 < newest);
        let mut followed = due.filter(|it| self.filter.passes(&it.1));
        let last = followed.find(|(_, row)| {
            budget = budget.saturating_sub(size_of::<RowChange>() + row.as_bytes().len());
            budget == 0
        });
        let passes_horizon = ends.horizon < newest;
        Ok(last
            .map(|it| it.0)
            .or(passes_horizon.then_some(ends.horizon)))
    }

    /// Reports the expiries between the cursor at which this read started and the cursor `next`, at which it ends.
    pub(super) fn report_expiries(&mut self, ends: &Ends, next: &Cursor) -> Result<(), Damaged> {
        let (since, until) = (self.from.times.newest(), next.times.newest());
        let mut due: BTreeSet<_> = ends
            .after(since)
            .take_while(|it| it.0 <= until)
            .cloned()
            .collect();
        let just_reported = self
            .changes
            .iter()
            .filter(|it| since < it.expires_at && it.expires_at <= until);
        due.extend(just_reported.map(|it| (it.expires_at, it.row.clone())));
        due.retain(|it| self.filter.passes(&it.1) && self.has_row(&it.1));
        for (ends_at, row) in due {
            let Some(record) = self.record(&row)? else {
                continue;
            };
            let is_reported = next.has_told(&record.touched);
            if record.state.expires_at() == ends_at && is_reported {
                let end = self.version(&row, &record.state, None, ends_at, until);
                self.seen.pass(ends_at);
                self.changes.push(RowChange {
                    hlc: ends_at,
                    kind: Kind::End,
                    ..end
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;
    use crate::limits::KEY_BYTES_MAX;
    use crate::request::Found;

    /// Room for ten rows with the longest keys.
    const BYTES: usize = 11 * (KEY_BYTES_MAX + ROW_OVERHEAD);

    fn row(number: u64) -> Row {
        let key = format!("{number:0KEY_BYTES_MAX$}");
        Row::new(KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap()
    }

    fn window(position: u64, times: impl IntoIterator<Item = u64>) -> Ends {
        let mut ends = Ends::empty(Hlc(position), BYTES);
        for time in times {
            ends.set(&row(time), Hlc(time));
            assert!(ends.bytes <= BYTES);
        }
        ends
    }

    fn times(ends: &Ends) -> Vec<u64> {
        ends.by_time.iter().map(|it| it.0.0).collect()
    }

    #[test]
    fn expiry_index_keeps_a_complete_window_within_its_limit() {
        let ends = window(505, (0..100).map(|it| (it * 37 % 100 + 1) * 10));
        assert_eq!(times(&ends), Vec::from_iter((490..=580).step_by(10)));
        assert_eq!((ends.start, ends.horizon), (Hlc(480), Hlc(589)));
        let next = [100, 505, 580, 700].map(|it| ends.next_after(Hlc(it)));
        assert_eq!(next, [101, 510, 590, 701].map(|it| Some(Hlc(it))));
    }

    #[test]
    fn expiry_index_exceeds_its_limit_only_for_rows_that_expire_next_and_together() {
        for (position, rows, horizon) in [(8, 0, Hlc(9)), (9, 20, NO_HORIZON)] {
            let mut ends = Ends::empty(Hlc(position), BYTES);
            (0..20).for_each(|it| ends.set(&row(it), Hlc(10)));
            assert_eq!((ends.by_row.len(), ends.horizon), (rows, horizon));
        }
    }

    #[test]
    fn expiry_index_renewal_keeps_the_changes_during_its_scan() {
        let put = |number, expires_at| RowChange {
            kind: Kind::Put,
            row: row(number),
            found: Found::Value(Bytes::new()),
            etag: Bytes::new(),
            current: true,
            expires_at: Hlc(expires_at),
            hlc: Hlc(91),
            region: None,
            logged: Hlc(91),
        };
        let mut ends = window(0, (10..=120).step_by(10));
        assert_eq!(ends.horizon, Hlc(109));
        assert!(!ends.is_renewal_due_at(Hlc(50)));
        assert!(ends.is_renewal_due_at(Hlc(90)));
        ends.begin_renewal();
        assert!(!ends.is_renewal_due_at(Hlc(91)));
        ends.apply(&[put(110, 130), put(1, 115)], Hlc(95), Hlc::ZERO);
        ends.finish_renewal(window(90, [100, 110, 120]));
        assert_eq!(times(&ends), [100, 115, 120, 130]);
        assert_eq!(ends.horizon, NO_HORIZON);
    }
}
