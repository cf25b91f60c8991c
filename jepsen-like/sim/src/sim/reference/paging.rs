//! The requests of a listing, one page at a time.

use hansa_consistency::key::KeyRange;
use hansa_consistency::request::{Answer, Command, Scan};

use super::call::{Call, Span};
use super::history::{History, Listing, Shown};
use super::names::{Names, keyspace_of};

/// A listing in progress.
#[derive(Debug)]
pub(super) struct Paging {
    pub(super) listing: Listing,
    /// The storage keys that are left to read, or `None` after the last page.
    remainder: Option<KeyRange>,
}

impl Paging {
    pub(super) fn new(listing: Listing, names: &Names) -> Paging {
        let remainder = listing.query.range(names.shards);
        Paging { listing, remainder }
    }

    /// The scan of the next page, or `None` after the last page.
    pub(super) fn command(&self) -> Option<Command> {
        let (listing, range) = (&self.listing, self.remainder.as_ref()?);
        let keyspace = keyspace_of(listing.query.base.value_type);
        let scan = Scan::new(keyspace, range, listing.order, listing.limit);
        Some(Command::Scan(scan))
    }

    pub(super) fn record(&mut self, call: Call, answer: &Answer, history: &mut History<'_>) {
        let (listing, range) = (&mut self.listing, self.remainder.take());
        listing.pages += 1;
        // Each page passes at least one stored row.
        let has_too_many_pages = listing.pages > history.names.all.len() + 1;
        let (rows, next) = match answer {
            Answer::Page { rows, next } if rows.len() <= listing.limit && !has_too_many_pages => {
                (rows, next)
            }
            _ => {
                let text = format!(
                    "{call}: the page is too long, or the listing does not end\n{answer:?}\n{listing:?}"
                );
                return history.violations.push(text);
            }
        };
        for scanned in rows {
            let Some(row) = history.names.stored_in(&scanned.row).pop() else {
                let parts = scanned.row.parts();
                let text = format!("{call}: no client has written {parts:?}\n{listing:?}");
                return history.violations.push(text);
            };
            history.note_siblings(call, row, &scanned.found, &scanned.etag);
            let expiry = Span::of_expiry(scanned.expires_at);
            let shown = Shown::Listed(scanned.found.clone(), expiry);
            listing.rows.push((row, shown));
        }
        listing.is_complete = next.is_none();
        let position = range.zip(next.clone());
        self.remainder = position.map(|(range, next)| range.remainder(listing.order, next));
    }
}
