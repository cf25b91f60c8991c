//! Compares the entries of an index with the rows in the same store.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::StoredIndex;
use crate::codec::Encode;
use crate::key::Row;
use crate::port::{Damaged, Family, Reader};
use crate::record::Record;

/// Bytes of rows after which a page ends.
const PAGE_BYTES: usize = 16 << 20;

/// The result of checking one page of rows or entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Verification {
    /// The checked rows that need an entry.
    pub rows: u64,
    /// Those of the rows that lack their entry, although the backfill has passed them.
    pub missing: u64,
    /// The checked entries.
    pub entries: u64,
    /// Those of the entries that no row has, although no sweep is due to delete them. Queries skip such entries.
    pub stale: u64,
    /// The storage key at which the next page starts, or `None` after the last page.
    pub next: Option<Bytes>,
}

/// Checks up to `limit` records, from the storage key `from` on: first all rows, and then all entries. Start with an empty key.
///
/// `reader` must be a snapshot, from which `stored` was also read. Each page can use another snapshot.
///
/// # Errors
/// [`Damaged`] if a record is damaged.
pub fn verify(
    reader: &dyn Reader,
    stored: &StoredIndex,
    from: &Bytes,
    limit: usize,
) -> Result<Verification, Damaged> {
    let (rows, entries) = (stored.rows(), stored.entries());
    let reads_rows = from < rows.end();
    let range = if reads_rows { &rows } else { &entries };
    let mut result = Verification {
        next: reads_rows.then(|| entries.start().clone()),
        ..Verification::default()
    };
    let (mut records, mut bytes) = (Vec::new(), 0);
    let start = from.clamp(range.start(), range.end());
    reader.scan(
        Family::Data,
        start,
        Some(range.end()),
        &mut |key, record| {
            let key = Bytes::copy_from_slice(key);
            if records.len() >= limit.max(1) || bytes >= PAGE_BYTES {
                result.next = Some(key);
                return ControlFlow::Break(());
            }
            bytes += record.len();
            records.push((key, record));
            ControlFlow::Continue(())
        },
    )?;
    let is_passed = |next: &Option<Bytes>, key: &Bytes| next.as_ref().is_none_or(|it| key < it);
    for (key, record) in records {
        if reads_rows {
            let Some(entry) = entry_of(stored, Row::from_bytes(key.clone()), Some(record))? else {
                continue;
            };
            result.rows += 1;
            let is_due = is_passed(&stored.backfill, &key);
            result.missing += u64::from(is_due && reader.get(Family::Data, &entry)?.is_none());
        } else {
            let row = stored.row_of(&key);
            let record = row
                .as_ref()
                .map(|it| reader.get(Family::Data, it.as_bytes()));
            let expected = entry_of(stored, row, record.transpose()?.flatten())?;
            result.entries += 1;
            result.stale += u64::from(is_passed(&stored.sweep, &key) && expected != Some(key));
        }
    }
    Ok(result)
}

fn entry_of(
    stored: &StoredIndex,
    row: Option<Row>,
    record: Option<Bytes>,
) -> Result<Option<Bytes>, Damaged> {
    let (Some(row), Some(record)) = (row, record) else {
        return Ok(None);
    };
    let record = Record::from_record(&record).map_err(|error| Damaged {
        family: Family::Data,
        key: row.as_bytes().clone(),
        what: error.to_string(),
    })?;
    Ok(record
        .state
        .bytes()
        .and_then(|it| stored.entry_of(&row, it)))
}
