//! The ID of a transaction, and the tag that marks its log entries.

use bytes::Bytes;

use super::{Entry, RequestId, SHARED};
use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::version::{Ballot, Origin, STAMP_BYTES, Stamp, Tag};

/// The ID of one attempt to commit a transaction. At most one attempt of a transaction commits, so clients know its ID as the
/// transaction's ID. IDs are ordered by their start times.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct TransactionId {
    /// When the attempt started. This is not before any write that it has read.
    pub started: Hlc,
    /// The coordinator's random session number.
    pub session: u64,
    /// The attempt's number in that session. The next number belongs to the attempt's inspections.
    pub seq: u32,
}

impl TransactionId {
    /// The short form of the ID.
    pub fn number(self) -> TransactionNumber {
        TransactionNumber(self.session.wrapping_add(self.seq.into()))
    }

    /// The request ID of the attempt's prepares.
    pub(crate) fn request(self) -> RequestId {
        RequestId {
            session: self.session,
            seq: self.seq,
            issued: self.started,
        }
    }
}

impl std::fmt::Display for TransactionId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.number().fmt(f)
    }
}

/// The short form of a [`TransactionId`] that clients see. The stamp of each of the transaction's writes contains it, so every copy of such
/// a write names its transaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct TransactionNumber(u64);

/// The index in the stamp of a transaction's write. No ballot has so many operations.
const TRANSACTION_INDEX: u16 = u16::MAX;

impl TransactionNumber {
    /// The number, which breaks ties between the stamps of two transactions.
    pub fn get(self) -> u64 {
        self.0
    }

    /// The last part of the stamp of a write. It has the number in place of the ballot's.
    pub(crate) fn stamp_tag(self, origin: Origin) -> Tag {
        Tag::Strong(Ballot { n: self.0, origin }, TRANSACTION_INDEX)
    }

    /// The transaction that made the write with this stamp.
    pub(crate) fn of_stamp(stamp: &Stamp) -> Option<TransactionNumber> {
        match stamp.tag {
            Tag::Strong(ballot, TRANSACTION_INDEX) => Some(TransactionNumber(ballot.n)),
            _ => None,
        }
    }

    /// The transaction that wrote the version of a register with this etag. `None` once the value has expired.
    pub fn of_etag(etag: &[u8]) -> Option<TransactionNumber> {
        // See `Stamp::ordered_bytes`.
        let is_tagged = etag.len() == STAMP_BYTES
            && etag[12] == 0
            && etag.ends_with(&TRANSACTION_INDEX.to_be_bytes());
        let number = etag.get(13..).filter(|_| is_tagged)?.first_chunk()?;
        Some(TransactionNumber(u64::from_be_bytes(*number)))
    }

    /// The etag of this transaction's write, given the etag of the write that its prepare made `later` versions after it. Empty if that
    /// etag is.
    pub(crate) fn etag_before(self, last: &Bytes, later: usize) -> Bytes {
        let Some((version, _)) = Stamp::version_and_time(last).filter(|_| later > 0) else {
            return last.clone();
        };
        // See `Stamp::ordered_bytes`.
        let mut etag = last.to_vec();
        etag.splice(..4, version.saturating_sub(later as u32).to_be_bytes());
        if let Some(number) = etag.get_mut(13..21) {
            number.copy_from_slice(&self.0.to_be_bytes());
        }
        etag.into()
    }
}

impl std::fmt::Display for TransactionNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Marks a log entry as a write of a committed transaction. Several entries can have the same tag and row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TransactionTag {
    /// The transaction.
    pub id: TransactionId,
    /// The number of rows that the transaction writes in the entry's keyspace.
    pub rows: u16,
}

impl TransactionTag {
    /// The [`Entry::extension`] of an entry with this tag. The entry takes effect at the start of the transaction.
    pub fn extension(&self) -> Bytes {
        let mut out = Encoder::default();
        out.put(self);
        [Entry::extension_for(self.id.started), out.finish()]
            .concat()
            .into()
    }
}

impl Entry {
    /// The transaction that published this entry.
    pub fn transaction(&self) -> Option<TransactionTag> {
        let at = size_of::<u64>();
        let is_tagged = self.extension.len() > at && !self.extension.starts_with(&SHARED);
        let tag = is_tagged.then(|| self.extension.slice(at..))?;
        Decoder::new(&tag).get().ok()
    }
}

impl Encode for TransactionId {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.request());
    }
    fn decode(input: &mut Decoder) -> Decoded<TransactionId> {
        let id: RequestId = input.get()?;
        Ok(TransactionId {
            started: id.issued,
            session: id.session,
            seq: id.seq,
        })
    }
}

impl Encode for TransactionTag {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.id);
        out.number(self.rows.into());
    }
    fn decode(input: &mut Decoder) -> Decoded<TransactionTag> {
        Ok(TransactionTag {
            id: input.get()?,
            rows: input.small("written rows")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(TransactionId, TransactionTag);
