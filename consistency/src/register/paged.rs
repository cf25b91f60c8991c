//! The stored form of an accepted value whose request IDs are in separate records.
//!
//! A value has a *table* with the latest request ID of each recent session. A hash of the session assigns each request ID to one of up to
//! 128 *pages*. The number of pages grows with the table, so a page has only a few entries. A write stores the *head*, which is the value
//! without its request IDs, and the pages that have changed.
//!
//! ```text
//! head   1 | 0x80 0x00 | number of pages | digest of the table | ballot | value with an empty table
//! page   1 | entries
//! ```
//!
//! The bytes `0x80 0x00` are not a valid ballot, so [`Accepted::from_record`] rejects a head instead of losing its request IDs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder, FORMAT};
use crate::key::Row;
use crate::layout;
use crate::register::acceptor::Accepted;
use crate::register::in_row::VoteInRow;
use crate::register::strong_value::request_ids::{Remembered, RequestIds};
use crate::register::strong_value::{StrongValue, put_each};
use crate::version::Ballot;

/// The first bytes of a head.
const HEAD_PREFIX: [u8; 3] = [FORMAT, 0x80, 0];

/// The maximum number of pages: one for each byte value from [`layout::FIRST_PAGE`] to `0xff`.
const PAGES_MAX: u8 = 128;

/// Describes the pages of an accepted value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Paging {
    /// The number of pages. Each of them is stored, even if it is empty.
    pub(crate) pages: u8,
    /// The digest of the table that the pages hold.
    pub(crate) digest: u64,
}

impl Paging {
    /// Divides a table into pages of at most `per_page` entries on average. Returns `None` if the table fits into one page, because such a
    /// table is stored inside the value's record.
    pub(crate) fn of_table(table: &RequestIds, per_page: usize) -> Option<Paging> {
        let pages = table.len().div_ceil(per_page).next_power_of_two();
        (pages > 1).then(|| Paging {
            pages: pages.min(PAGES_MAX.into()) as u8,
            digest: table.digest(),
        })
    }

    /// Reads only the start of a stored accepted value. Returns `None` unless the record is a valid head.
    pub(crate) fn of_record(record: &Bytes) -> Option<Paging> {
        head_fields(&VoteInRow::unwrap(record))?.get().ok()
    }

    /// Encodes the head of a value.
    pub(crate) fn head(self, ballot: Ballot, value: &StrongValue) -> Bytes {
        let mut out = Encoder::default();
        for byte in HEAD_PREFIX {
            out.u8(byte);
        }
        out.put(&self);
        out.put(&ballot);
        value.encode_without_request_ids(&mut out);
        out.finish()
    }

    /// The pages in which `table` differs from `stored`.
    pub(crate) fn changed_pages(self, table: &RequestIds, stored: &RequestIds) -> BTreeSet<u8> {
        let changes = table.changes_since(stored);
        let written = changes.written.iter().map(|it| it.id.session);
        let sessions = written.chain(changes.removed);
        sessions.map(|it| self.page_of(it)).collect()
    }

    /// Encodes the given pages of a table.
    pub(crate) fn encode_pages(self, table: &RequestIds, pages: &BTreeSet<u8>) -> Vec<(u8, Bytes)> {
        let mut contents: BTreeMap<u8, Vec<&Remembered>> =
            pages.iter().map(|page| (*page, Vec::new())).collect();
        for entry in table.iter() {
            if let Some(entries) = contents.get_mut(&self.page_of(entry.id.session)) {
                entries.push(entry);
            }
        }
        let encode = |(page, entries): (u8, Vec<&Remembered>)| {
            let mut out = Encoder::record();
            put_each(&mut out, entries.into_iter());
            (page, out.finish())
        };
        contents.into_iter().map(encode).collect()
    }

    /// Assembles a table from the records of all pages, and verifies its digest.
    pub(crate) fn decode_pages(self, records: &[Bytes]) -> Decoded<RequestIds> {
        let what = "pages of request IDs";
        let mut entries = Vec::new();
        for record in records {
            let mut input = Decoder::record(record)?;
            entries.append(&mut input.list::<Remembered>(what)?);
            input.end(what)?;
        }
        let table = RequestIds::from_entries(entries);
        match table.digest() == self.digest {
            true => Ok(table),
            false => Err(DecodeError::Malformed { what }),
        }
    }

    fn page_of(self, session: u64) -> u8 {
        (xxh3_64(&session.to_le_bytes()) % u64::from(self.pages)) as u8
    }
}

/// The storage key of a page.
pub(crate) fn page_key(row: &Row, page: u8) -> Bytes {
    layout::slot(row, layout::FIRST_PAGE + page)
}

/// A decoder for the fields of a head, or `None` if the record is not a head.
fn head_fields(record: &Bytes) -> Option<Decoder> {
    let is_head = record.starts_with(&HEAD_PREFIX);
    is_head.then(|| Decoder::new(&record.slice(HEAD_PREFIX.len()..)))
}

impl Accepted {
    /// Decodes the record that an acceptor stores for a row under [`layout::ACCEPTED`], in any stored format.
    ///
    /// The value lacks its request IDs if they are stored in separate records. Use it only to inspect the ballot and the state. Never
    /// report it to a proposer as the accepted value.
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed, or is a [`VoteInRow`].
    pub fn from_slot_record(record: &Bytes) -> Decoded<Accepted> {
        let Some(mut input) = head_fields(record) else {
            return Accepted::from_record(record);
        };
        input.get::<Paging>()?;
        let accepted = input.get()?;
        input.end("record")?;
        Ok(accepted)
    }

    /// Like [`Accepted::from_slot_record`], but decodes only the ballot, also of a [`VoteInRow`].
    ///
    /// # Errors
    /// [`DecodeError`] if the record is malformed.
    pub fn ballot_of_slot_record(record: &Bytes) -> Decoded<Ballot> {
        let record = VoteInRow::unwrap(record);
        let Some(mut input) = head_fields(&record) else {
            return Decoder::record(&record)?.get();
        };
        input.get::<Paging>()?;
        input.get()
    }
}

impl Encode for Paging {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.pages.into());
        out.number(self.digest);
    }
    fn decode(input: &mut Decoder) -> Decoded<Paging> {
        let what = "number of pages";
        let pages: u8 = input.small(what)?;
        if !(1..=PAGES_MAX).contains(&pages) {
            return Err(DecodeError::Malformed { what });
        }
        let digest = input.number("table digest")?;
        Ok(Paging { pages, digest })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Paging);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::register::strong_value::request_ids::tests::entry;

    fn table(sessions: u64, seq: u32) -> RequestIds {
        RequestIds::from_entries((0..sessions).map(|it| entry(it, seq)).collect())
    }

    fn records(paging: Paging, table: &RequestIds) -> Vec<Bytes> {
        let pages = paging.encode_pages(table, &(0..paging.pages).collect());
        pages.into_iter().map(|it| it.1).collect()
    }

    #[test]
    fn the_number_of_pages_grows_with_the_table() {
        let pages = |sessions| Paging::of_table(&table(sessions, 1), 8).map(|it| it.pages);
        let expected = [None, None, Some(2), Some(4), Some(128), Some(128)];
        assert_eq!([0, 8, 9, 17, 1024, 2000].map(pages), expected);
    }

    #[test]
    fn a_stale_or_missing_page_is_detected() {
        let (old, new) = (table(40, 1), table(40, 2));
        let paging = Paging::of_table(&new, 8).unwrap();
        let mut pages = records(paging, &new);
        assert_eq!(paging.decode_pages(&pages), Ok(new));
        let full = (0..pages.len()).max_by_key(|it| pages[*it].len()).unwrap();
        pages[full] = records(paging, &old).swap_remove(full);
        assert!(paging.decode_pages(&pages).is_err());
        pages.remove(full);
        assert!(paging.decode_pages(&pages).is_err());
    }

    #[test]
    fn the_ballot_of_a_head_and_of_a_whole_value_is_decoded_alone() {
        let ballot = Ballot {
            n: 300,
            ..Ballot::ZERO
        };
        let paging = Paging::of_table(&table(9, 1), 8).unwrap();
        let head = paging.head(ballot, &StrongValue::default());
        let whole = Accepted::from_slot_record(&head).unwrap().to_record();
        for record in [head, whole] {
            assert_eq!(Accepted::ballot_of_slot_record(&record), Ok(ballot));
            assert!(Accepted::ballot_of_slot_record(&record.slice(..2)).is_err());
        }
    }

    #[test]
    fn a_value_stored_without_its_request_ids_cannot_be_decoded_as_a_whole_value() {
        let paging = Paging::of_table(&table(9, 1), 8).unwrap();
        let head = paging.head(Ballot::ZERO, &StrongValue::default());
        assert_eq!(Paging::of_record(&head), Some(paging));
        assert!(Accepted::from_record(&head).is_err());
        let accepted = Accepted::from_slot_record(&head).unwrap();
        assert_eq!(Paging::of_record(&accepted.to_record()), None);
    }
}
