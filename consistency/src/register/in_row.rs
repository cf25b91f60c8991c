//! The stored form of an accepted value whose state is in its row, so that the disk has the state only once.
//!
//! ```text
//! reference   1 | 0x81 0x00 | digest of the state, 8 bytes | the record or head (`paged.rs`) of the value without a state
//! ```
//!
//! The bytes `0x81 0x00` are not a valid ballot, so [`Accepted::from_slot_record`] rejects a reference instead of returning an empty value.
//! `replica/votes_in_rows.rs` decides when a vote becomes a reference.

use std::sync::Arc;

use bytes::Bytes;

use crate::codec::{Decoded, Encode, FORMAT};
use crate::register::acceptor::Accepted;
use crate::register::paged::Paging;
use crate::value::State;

/// The first bytes of a reference.
const PREFIX: [u8; 3] = [FORMAT, 0x81, 0];

/// An accepted value that refers to its row for its state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoteInRow {
    digest: [u8; 8],
    /// The stored value without its state.
    rest: Bytes,
}

impl VoteInRow {
    /// Splits a slot's record, or returns `None` if the record has its own state.
    pub fn of_record(record: &Bytes) -> Option<VoteInRow> {
        let (digest, rest) = record.strip_prefix(&PREFIX)?.split_first_chunk()?;
        Some(VoteInRow {
            digest: *digest,
            rest: record.slice_ref(rest),
        })
    }

    /// The record that starts with the value's ballot or paging.
    pub(crate) fn unwrap(record: &Bytes) -> Bytes {
        VoteInRow::of_record(record).map_or_else(|| record.clone(), |it| it.rest)
    }

    /// Encodes a reference to `state` in place of a vote that has this state.
    pub(crate) fn record(paging: Option<Paging>, mut vote: Accepted, state: &State) -> Bytes {
        Arc::make_mut(&mut vote.value).state = None;
        [&PREFIX[..], &digest_of(state), &encode(paging, &vote)]
            .concat()
            .into()
    }

    /// Whether `state` is exactly the accepted state.
    pub(crate) fn refers_to(&self, state: &State) -> bool {
        self.digest == digest_of(state)
    }

    /// Decodes the vote with the given state. Like [`Accepted::from_slot_record`], it does not load pages of request IDs.
    pub(crate) fn decode_with(&self, state: Option<State>) -> Decoded<Accepted> {
        let mut vote = Accepted::from_slot_record(&self.rest)?;
        Arc::make_mut(&mut vote.value).state = state;
        Ok(vote)
    }

    /// Encodes the vote with a state of its own.
    pub(crate) fn record_with(&self, state: Option<State>) -> Decoded<Bytes> {
        let vote = self.decode_with(state)?;
        Ok(encode(Paging::of_record(&self.rest), &vote))
    }
}

fn encode(paging: Option<Paging>, vote: &Accepted) -> Bytes {
    match paging {
        Some(paging) => paging.head(vote.ballot, &vote.value),
        None => vote.to_record(),
    }
}

fn digest_of(state: &State) -> [u8; 8] {
    (state.exact_digest() as u64).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Hlc;
    use crate::register::StrongValue;
    use crate::version::{Ballot, Stamp, Tag};

    fn state(text: &'static str) -> State {
        let stamp = Stamp {
            strong_version: 1,
            hlc: Hlc(7),
            tag: Tag::Strong(Ballot::ZERO, 0),
        };
        State::register(stamp, Some(Bytes::from_static(text.as_bytes())))
    }

    #[test]
    fn reference_restores_its_record_and_is_never_read_as_an_empty_value() {
        let mut value = StrongValue::default();
        value.state = Some(state("accepted"));
        let ballot = Ballot {
            n: 300,
            ..Ballot::ZERO
        };
        let value = Arc::new(value);
        let vote = Accepted { ballot, value };
        let paged = Paging {
            pages: 2,
            digest: 5,
        };
        for paging in [None, Some(paged)] {
            let whole = encode(paging, &vote);
            assert_eq!(VoteInRow::of_record(&whole), None);
            let record = VoteInRow::record(paging, vote.clone(), &state("accepted"));
            assert!(Accepted::from_slot_record(&record).is_err());
            assert_eq!(Accepted::ballot_of_slot_record(&record), Ok(ballot));
            assert_eq!(Paging::of_record(&record), paging);
            let reference = VoteInRow::of_record(&record).unwrap();
            assert!(reference.refers_to(&state("accepted")));
            assert!(!reference.refers_to(&state("replaced")));
            assert_eq!(reference.record_with(Some(state("accepted"))), Ok(whole));
        }
    }
}
