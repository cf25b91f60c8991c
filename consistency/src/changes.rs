//! Change streams: the changes to a keyspace since a [`Cursor`], read from the replication logs.
//!
//! A stream is a series of calls to [`read`]. Each call returns a [`Page`] of changes and the cursor for the next call.
//! Replicas keep no state for a reader, and all replicas of a shard have the same entries, so any of them can serve the
//! next call. `docs/build/change-streams.md` describes streams from the user's side.
//!
//! # Terms
//!
//! - A *cursor* has one timestamp per region. The reader has received the region's entries up to that timestamp. It can
//!   have an earlier timestamp for a failed writer (`replica/sessions/by_node.rs`).
//! - A region's [*resolved timestamp*](Resolved) is the time up to which this node has applied all of the region's
//!   writes to the keyspace. Every entry that arrives later has a higher timestamp.
//! - The *change history* is the log entries that a node retains for change streams.
//! - A stream can start with a *scan of the existing rows*, which reports every row with its present value (`rows.rs`).
//! - A *change* reports a new version of a row. For a register, it contains the value of that version, and it is *current* if the row still
//!   has that version. For a counter or another merging type, a log entry holds only a delta that a client cannot interpret, so the change
//!   contains the row's present value.
//! - A touch is reported as another change with the same etag and a later expiry.
//!
//! # Example
//!
//! The cursor is `{a: 100, b: 80}`, and the resolved timestamps are `{a: 130, b: 90}`. The logs contain entries from
//! region `a` at 110 and 140, and an entry from region `b` at 85. The read returns the entries at 85 and 110, in that
//! order, and the cursor `{a: 130, b: 90}`. The entry at 140 must wait, because an entry from `a` at 135 could still
//! arrive.
//!
//! # Invariants
//!
//! - A read covers the entries above the cursor and at or below the resolved timestamps, in timestamp order.
//!   Consecutive reads therefore divide each region's entries without gaps or overlaps.
//! - A read never skips an entry silently. If the change history no longer has the entry, the read fails with
//!   [`ChangesError::TooOld`].
//! - If a cursor is ahead of this node, it moves back, and [`Page::again`] warns that changes may repeat.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `cursor.rs` | Cursors and their encoding |
//! | `logs.rs` | Merging the entries of several logs by timestamp |
//! | `repeats.rs` | Deduplication of versions that appear in several logs |
//! | `copies.rs` | Keeping such versions in the order of their region |
//! | `chosen.rs` | Streams at the `strong` level |
//! | `ends.rs` | Expiry of values that have a time to live |
//! | `rows.rs` | Streams that start with the existing rows |
//! | `gather.rs` | Combining the pages of several nodes |
//! | `tail.rs` | Reading once for all readers at a node |
//! | `replay.rs` | Raw log entries for continuous backups, and their replay |
//! | `replay/transactions.rs` | Detecting partial transactions in a replay |
//! | `unsent.rs` | The writes that an edge site uploads |

mod chosen;
mod copies;
mod cursor;
mod ends;
mod gather;
mod logs;
mod repeats;
mod replay;
mod rows;
mod tail;
mod unsent;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::Encode;
use crate::gap::Gap;
use crate::key::{ENDPOINT_KEY_PREFIX, RegionId, Row, ShardId};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::{Change, Entry, Record};
use crate::replica::{Resolved, damaged, found};
use crate::request::{Answer, Found};
use crate::session::{Context, Writer};
use crate::value::State;
use crate::version::{Ballot, Stamp};

pub use cursor::{Cursor, CursorError};
pub use ends::Ends;
pub use gather::next_end;
pub use gather::{join, meet};
pub use replay::transactions::{TransactionCount, TransactionCounter};
pub use replay::{LoggedChange, RowState};
pub use tail::{CachedPages, Tail};
pub use unsent::{has_history_until, read_unsent};

/// The kind of a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// The row received a value.
    Put,
    /// The row was deleted.
    Delete,
    /// The row's value expired.
    End,
    /// An existing row, reported with its value although it has not changed.
    Row,
}

/// One version of a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RowChange {
    /// The kind of change.
    pub kind: Kind,
    /// The row that changed.
    pub row: Row,
    /// The value of this version.
    pub found: Found,
    /// The etag of this version, as a read returns it.
    pub etag: Bytes,
    /// Whether the row still had this version when the change was read.
    pub current: bool,
    /// When the value expires, or [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
    /// When the version was written. For an expiry that is reported after the version itself, this is the time at which the value expired.
    pub hlc: Hlc,
    /// The region in which the version was written.
    pub region: Option<RegionId>,
    /// The timestamp of the log entry. Changes in a page are sorted by it. Expiries and existing rows have the maximum value, so they
    /// come last.
    pub logged: Hlc,
}

impl RowChange {
    /// Converts the answer to a read of a register into a change. Returns `None` if the register was never written.
    pub fn from_read(row: &Row, answer: Answer, resolved: &Resolved) -> Option<RowChange> {
        let Answer::Read {
            found,
            etag,
            expires_at,
        } = answer
        else {
            return None;
        };
        let (hlc, writer) = Stamp::written(&etag)?;
        Some(RowChange {
            kind: match found {
                Found::Nothing => Kind::Delete,
                _ => Kind::Put,
            },
            row: row.clone(),
            found,
            etag,
            current: true,
            expires_at,
            hlc,
            region: resolved.topology.region_of(writer),
            logged: Hlc(u64::MAX),
        })
    }

    /// The approximate size in bytes.
    pub fn size(&self) -> usize {
        size_of::<RowChange>() + self.row.as_bytes().len() + self.etag.len() + self.found.size()
    }
}

/// Selects the rows of a change stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Filter {
    /// The selected shards, in order. All of them must be in [`Resolved::shards`].
    pub shards: Vec<ShardId>,
    /// Selects only the rows whose storage key, after the bytes that identify the shard, starts with this prefix.
    pub prefix: Bytes,
}

impl Filter {
    /// Whether the filter selects a row.
    pub fn passes(&self, row: &Row) -> bool {
        let shard = row.shard();
        row.as_bytes()[shard.prefix().len()..].starts_with(&self.prefix)
            && self.shards.binary_search(&shard).is_ok()
            && (!row.is_internal() || self.selects_endpoint_rows())
    }

    /// Converts a filter on a prefix of partition keys into a filter on the same prefix of the names of *endpoint rows*
    /// (`key/endpoint.rs`). Streams report no other internal rows.
    #[must_use]
    pub fn for_endpoint_rows(&self) -> Filter {
        Filter {
            shards: self.shards.clone(),
            prefix: [ENDPOINT_KEY_PREFIX, &self.prefix[..]].concat().into(),
        }
    }

    /// Whether the filter comes from [`Filter::for_endpoint_rows`].
    pub fn selects_endpoint_rows(&self) -> bool {
        self.prefix.starts_with(ENDPOINT_KEY_PREFIX)
    }
}

/// The result of one read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// Changes in order, then expiries, then existing rows.
    pub changes: Vec<RowChange>,
    /// The cursor for the next read.
    pub cursor: Cursor,
    /// Whether more changes are available immediately.
    pub more: bool,
    /// Whether the cursor moved back, so that changes may repeat.
    pub again: bool,
    /// Time ranges in which regions lost writes. The reader may already have received some of those writes. If an operator force-removed a
    /// node, the start of the loss is unknown, and the range starts at zero.
    pub lost: Vec<(RegionId, Gap)>,
    /// The timestamps that a reader's session token must cover after the reader has received this page.
    pub seen: Context,
}

impl Page {
    /// Creates a page without changes.
    pub fn empty(cursor: Cursor) -> Page {
        Page {
            changes: Vec::new(),
            cursor,
            more: false,
            again: false,
            lost: Vec::new(),
            seen: Context::new(),
        }
    }

    /// Whether the page contains anything besides a newer cursor.
    pub fn has_news(&self) -> bool {
        !self.changes.is_empty() || self.again || !self.lost.is_empty()
    }

    /// Removes the values that have expired by `now`. A page can still have them if it comes from a cache, or if its stream reports
    /// expiries, because such a stream evaluates expiry at the time of its cursor.
    ///
    /// An expired put becomes a [`Kind::End`], as in a new read of its entry. It is dropped instead if the page also reports its expiry, or
    /// has a later state of the same counter or element. The changes that report an expiry at its time are never altered.
    pub fn expire(&mut self, now: Hlc) {
        let is_expired = |it: &RowChange| {
            let has_value = matches!(it.kind, Kind::Put | Kind::Row);
            has_value && it.expires_at != Hlc::ZERO && it.expires_at <= now
        };
        if !self.changes.iter().any(is_expired) {
            return;
        }
        let mut next_etags: BTreeMap<Row, Bytes> = BTreeMap::new();
        for mut change in std::mem::take(&mut self.changes).into_iter().rev() {
            let next_etag = next_etags.insert(change.row.clone(), change.etag.clone());
            if is_expired(&change) {
                let etag = State::expired_etag(&change.etag);
                let is_register = matches!(change.found, Found::Value(_));
                let is_covered = next_etag.is_some_and(|it| !is_register || it == etag);
                if is_covered || change.kind == Kind::Row {
                    continue;
                }
                (change.kind, change.found, change.etag) = (Kind::End, Found::Nothing, etag);
            }
            self.changes.push(change);
        }
        self.changes.reverse();
    }

    /// Appends the changes of the page `next` that pass the filter. `next` must start where this page ends.
    pub fn append(&mut self, next: &Page, filter: &Filter) {
        let followed = next.changes.iter().filter(|it| filter.passes(&it.row));
        let before = self.changes.len();
        self.changes.extend(followed.cloned());
        if self.changes.len() > before {
            self.seen.join(&next.seen);
        }
        self.lost.extend(&next.lost);
        self.cursor.clone_from(&next.cursor);
    }
}

/// The reason why a read of changes failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangesError {
    /// This node no longer has some entries above the cursor.
    #[error("the cursor is older than the retained change history")]
    TooOld {
        /// The time from which the change history is complete.
        oldest: Hlc,
    },
    /// The index of expiry times has a size limit, and lacks the expiries after the cursor. An index from [`Ends::find`] has no limit.
    #[error(
        "cannot report expirations because the index of expiry times does not cover the cursor"
    )]
    TooManyEnds,
    /// A record cannot be read.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}

/// The state of one read in progress.
struct ChangeReader<'a> {
    store: &'a dyn Reader,
    resolved: &'a Resolved,
    filter: &'a Filter,
    from: Cursor,
    changes: Vec<RowChange>,
    /// The rows that this read has reported. A register is listed once for each reported version, and a row of another type once, with
    /// `None`.
    reported: BTreeSet<(Row, Option<Stamp>)>,
    /// At level strong, the newest version of each row that this read has reported, and the timestamp of its entry.
    newest: BTreeMap<Row, (chosen::Version, Hlc)>,
    /// The versions that an earlier read may have reported, each with its index in `changes`.
    possible_repeats: Vec<(usize, Stamp)>,
    seen: Context,
    /// A version that has expired by this time is reported as an expiry instead of as a put.
    ended_by: Hlc,
    /// The number of bytes that may still be read or reported.
    budget: usize,
    purpose: Purpose,
}

/// Why a page has no further entries.
enum EntriesEnd {
    /// All requested entries are reported.
    Reached,
    /// The page is full after the entries with this timestamp.
    PageFull(Hlc),
    /// The entries after this timestamp must wait for another region (`copies.rs`).
    Paused(Hlc),
}

/// The kind of reader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A change stream.
    Stream,
    /// A continuous backup, which gets the raw deltas of log entries.
    Log,
    /// The upload of an edge site, which gets expired values too.
    Upload,
}

/// Returns about `budget` bytes of the changes since a cursor. If `ends` is given, the page also reports expiries.
///
/// `store` must contain everything that was written when `resolved` was computed. A cursor that is ahead of this node moves back, and
/// changes may then repeat. A stream at level `stable` must not repeat changes, so its caller must first wait until this node has every
/// entry that the reader has received ([`Cursor::is_covered`]).
///
/// # Errors
/// [`ChangesError`] if the page could miss a change.
pub fn read(
    store: &dyn Reader,
    resolved: &Resolved,
    (cursor, filter): (&Cursor, &Filter),
    ends: Option<&Ends>,
    budget: usize,
) -> Result<Page, ChangesError> {
    read_page(
        store,
        resolved,
        (cursor, filter),
        ends,
        budget,
        Purpose::Stream,
    )
}

/// Like [`read`], but reports every change of every entry as it was logged. The value of each change in the page is an encoded
/// [`LoggedChange`]. The cursor must not be in the middle of a scan of existing rows.
///
/// # Errors
/// The same as for [`read`].
pub fn read_log(
    store: &dyn Reader,
    resolved: &Resolved,
    from: (&Cursor, &Filter),
    budget: usize,
) -> Result<Page, ChangesError> {
    read_page(store, resolved, from, None, budget, Purpose::Log)
}

fn read_page(
    store: &dyn Reader,
    resolved: &Resolved,
    (cursor, filter): (&Cursor, &Filter),
    ends: Option<&Ends>,
    budget: usize,
    purpose: Purpose,
) -> Result<Page, ChangesError> {
    let from = cursor.within(resolved);
    let mut reading = ChangeReader {
        store,
        resolved,
        filter,
        ended_by: match purpose {
            Purpose::Upload => Hlc::ZERO,
            Purpose::Stream | Purpose::Log => ends.map_or(resolved.moment, |_| from.times.newest()),
        },
        from,
        changes: Vec::new(),
        reported: BTreeSet::new(),
        newest: BTreeMap::new(),
        possible_repeats: Vec::new(),
        seen: Context::new(),
        budget,
        purpose,
    };
    let cut = ends.map_or(Ok(None), |it| reading.cut_for_expiries(it))?;
    let (cut, pause) = match reading.report_entries(cut)? {
        EntriesEnd::Reached => (cut, None),
        EntriesEnd::PageFull(last) => (Some(last), None),
        EntriesEnd::Paused(last) => (None, Some(last)),
    };
    reading.remove_repeats()?;
    let mut next = reading.from.advanced(resolved, cut.or(pause));
    if let Some(ends) = ends {
        reading.report_expiries(ends, &next)?;
    }
    if cut.is_none() && next.place.is_some() {
        next.place = reading.report_rows()?;
    }
    Ok(Page {
        changes: reading.changes,
        more: cut.is_some() || next.place.is_some(),
        again: !cursor.is_covered(resolved),
        lost: cursor.losses_until(&next, resolved),
        seen: reading.seen,
        cursor: next,
    })
}

impl ChangeReader<'_> {
    /// Reports the entries up to the resolved timestamps. If `cut` is given, stops at that timestamp.
    fn report_entries(&mut self, cut: Option<Hlc>) -> Result<EntriesEnd, ChangesError> {
        let mut entries = logs::MergedLogs::open(self)?;
        let mut last = None;
        while let Some(hlc) = entries
            .next_clock()
            .filter(|it| cut.is_none_or(|cut| *it <= cut))
        {
            // End a full page only where the timestamp changes, because a cursor cannot point between two entries with the same
            // timestamp.
            if let Some(last) = last.filter(|it| self.budget == 0 && *it < hlc) {
                return Ok(EntriesEnd::PageFull(last));
            }
            let Some((region, node, entry, bytes)) = entries.take(self.store)? else {
                break;
            };
            last = last.max(Some(hlc));
            let (reported_before, mut reported_bytes) = (self.changes.len(), 0);
            for change in &entry.changes {
                match self.filter.passes(&change.row) {
                    true if self.purpose == Purpose::Log => {
                        self.report_logged(change, region, &entry)?
                    }
                    true if self.purpose == Purpose::Upload => {
                        self.report_unsent(change, region, &entry)?
                    }
                    true if self.resolved.is_strong => self.report_chosen(change, region, &entry),
                    true => self.report(change, region, &entry)?,
                    false => {}
                }
            }
            let is_early = |it: &Change| self.is_early_copy(it, region, &entry);
            if self.changes.len() > reported_before && entry.changes.iter().any(is_early) {
                return Ok(EntriesEnd::Paused(self.end_before(hlc)));
            }
            let writer = Writer::new(
                &self.resolved.topology,
                region,
                node,
                self.resolved.names_nodes,
            );
            for change in &mut self.changes[reported_before..] {
                change.logged = hlc;
                reported_bytes += change.size();
                self.seen.add_write(writer, hlc);
                self.seen.join(&entry.deps);
            }
            self.budget = self.budget.saturating_sub(bytes.max(reported_bytes));
        }
        Ok(EntriesEnd::Reached)
    }

    /// Whether the reader needs all changes of this row. Returns `false` only if a scan of the existing rows is in progress and has not
    /// reached the row yet.
    fn has_row(&self, row: &Row) -> bool {
        let hidden = self.resolved.rules.broken(Mutant::RowsHideChanges);
        let place = self.from.place.as_ref();
        place.is_none_or(|place| row.as_bytes() < place && !hidden)
    }

    /// Reports one change of an entry, unless the reader has already received it.
    fn report(&mut self, change: &Change, region: RegionId, entry: &Entry) -> Result<(), Damaged> {
        let (row, stamp) = (&change.row, change.state.stamp().copied());
        let repeats = self.resolved.rules.broken(Mutant::ToldAtEachEntry);
        let version = (row.clone(), stamp);
        if self.reported.contains(&version) && !repeats {
            return Ok(());
        }
        let record = self.record(row)?;
        let shows = |it: &&Record| it.state.stamp() == stamp.as_ref();
        let shown = record.as_ref().filter(shows);
        // The touch of a replaced version has no effect, and must not follow a delete in the stream.
        if entry.is_touch() && shown.is_none() {
            return Ok(());
        }
        self.reported.insert(version);
        if shown.is_some_and(|it| self.from.has_told(&it.touched)) && !repeats {
            return Ok(());
        }
        let state = shown.map_or(&change.state, |it| &it.state);
        let mut reported = self.version(row, state, Some(region), entry.hlc, self.ended_by);
        if stamp.is_none() {
            match shown {
                Some(record) => self.seen.join(&record.context()),
                None => (reported.kind, reported.found) = (Kind::Delete, Found::Nothing),
            }
        }
        // If the row has no record, its tombstone was collected. A deletion or an expiry then still describes the row's current state,
        // but a put does not.
        let rules = self.resolved.rules;
        let is_removal = reported.kind != Kind::Put || rules.broken(Mutant::CollectedPutIsCurrent);
        let is_collected = record.is_none() && !rules.broken(Mutant::CollectedDeleteNotCurrent);
        reported.current = shown.is_some() || (is_collected && is_removal);
        // Skip a row that the scan of existing rows has not reached, because the scan will report its value. A current deletion is reported
        // anyway, because the scan never reports deletions. The reader may already have the row: if it has read from this cursor before,
        // that earlier read may have scanned past the row.
        if !self.has_row(row) && (reported.kind == Kind::Put || !reported.current) {
            return Ok(());
        }
        // Decide whether `repeats.rs` must search for this version in earlier entries. A version appears in a second log entry only
        // after a strong operation on its row. The row's record shows whether there was such an operation, unless the row was
        // garbage-collected after this version was written. In that case, assume that there was one.
        let may_be_collected = stamp.is_some_and(|it| it.hlc <= self.resolved.retired);
        // A row does not show the operations of other regions.
        let is_regional = self.resolved.topology.is_regional(row.shard().keyspace);
        let is_strong = chosen::is_chosen(change, entry)
            || may_be_collected
            || is_regional
            || record.is_none_or(|it| it.chosen > Ballot::ZERO);
        // A touch has a new expiry, and its version can be so old that the search would read the whole history.
        let may_repeat = is_strong && !entry.is_touch() && !repeats;
        if let Some(stamp) = stamp.filter(|it| may_repeat && self.may_be_repeat(it)) {
            self.possible_repeats.push((self.changes.len(), stamp));
        }
        self.changes.push(reported);
        Ok(())
    }

    fn record(&self, row: &Row) -> Result<Option<Record>, Damaged> {
        let stored = self.store.get(Family::Data, row.as_bytes())?;
        stored
            .map(|it| decode(Family::Data, row.as_bytes(), &it))
            .transpose()
    }

    /// Builds the change that reports `state` as of `moment`, and marks it as current. A register's version (its *stamp*) gives the
    /// time and region of the write. For other types, `hlc` and `region` give them.
    fn version(
        &self,
        row: &Row,
        state: &State,
        region: Option<RegionId>,
        hlc: Hlc,
        moment: Hlc,
    ) -> RowChange {
        // A total that overflows 64 bits is reported without a value.
        let (kind, found) = match found(Some(state)) {
            _ if state.is_expired(moment) => (Kind::End, Found::Nothing),
            Ok(Found::Nothing) => (Kind::Delete, Found::Nothing),
            found => (Kind::Put, found.unwrap_or(Found::Nothing)),
        };
        let written = |it: &Stamp| (self.resolved.topology.region_of(it.writer()), it.hlc);
        let (region, hlc) = state.stamp().map_or((region, hlc), written);
        RowChange {
            kind,
            row: row.clone(),
            found,
            etag: state.etag_of_read(moment),
            current: true,
            expires_at: state.expires_at(),
            hlc,
            region,
            logged: Hlc(u64::MAX),
        }
    }
}

/// Decodes a stored record.
fn decode<T: Encode>(family: Family, key: &[u8], stored: &Bytes) -> Result<T, Damaged> {
    T::from_record(stored).map_err(|error| Damaged {
        key: Bytes::copy_from_slice(key),
        ..damaged(family, &error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;

    fn change(kind: Kind, key: &str, etag: &'static str, expires_at: u64) -> RowChange {
        RowChange {
            kind,
            row: Row::new(KeyspaceId(0), 1, key.as_bytes(), b"", None).unwrap(),
            found: match kind {
                Kind::Put | Kind::Row => Found::Value(Bytes::from_static(b"value")),
                Kind::Delete | Kind::End => Found::Nothing,
            },
            etag: match kind {
                Kind::End => State::expired_etag(etag.as_bytes()),
                _ => Bytes::from(etag),
            },
            current: true,
            expires_at: Hlc(expires_at),
            hlc: Hlc(1),
            region: None,
            logged: Hlc(1),
        }
    }

    #[test]
    fn page_reports_each_expired_version_once_and_without_its_value() {
        let counter = |etag, expires_at| RowChange {
            found: Found::Total(1),
            ..change(Kind::Put, "extended", etag, expires_at)
        };
        let mut page = Page::empty(Cursor {
            times: Context::new(),
            place: None,
        });
        page.changes = vec![
            change(Kind::Put, "replaced", "1", 10),
            change(Kind::Put, "replaced", "2", 0),
            change(Kind::Put, "reported", "3", 5),
            counter("4", 5),
            counter("5", 11),
            change(Kind::End, "reported", "3", 5),
            change(Kind::Row, "listed", "6", 5),
        ];
        page.expire(Hlc(10));
        let expected = [
            change(Kind::End, "replaced", "1", 10),
            change(Kind::Put, "replaced", "2", 0),
            counter("5", 11),
            change(Kind::End, "reported", "3", 5),
        ];
        assert_eq!(page.changes, expected);
    }
}
