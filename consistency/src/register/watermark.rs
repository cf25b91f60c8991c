//! The watermark that replaces the slots of garbage-collected rows. A *slot* holds an acceptor's promise and accepted value for one row.
//!
//! An acceptor may drop a slot only if doing so cannot change a decision. An absent slot is therefore not treated as
//! empty. The shard's [`Watermark`] gives it three upper bounds:
//!
//! * The slot counts as having promised every ballot that a dropped slot had promised.
//! * New writes get higher *strong versions*, the numbers that order a row's strong writes, than the dropped values had.
//! * A request that a dropped value may have remembered gets an unknown outcome instead of being applied again.
//!
//! One watermark is enough for all rows of a shard, because a bound that is too high for a row is safe. It costs
//! another ballot, a gap in the version numbers, or an unknown outcome.

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::version::Ballot;

/// The watermark of a shard's absent slots.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watermark {
    /// No ballot at or below this one can be promised or accepted.
    pub ballot: Ballot,
    /// New strong writes get versions above this number.
    pub strong_version: u32,
    /// Requests issued before this time have an unknown outcome.
    pub issued: Hlc,
}

impl Default for Watermark {
    fn default() -> Watermark {
        Watermark {
            ballot: Ballot::ZERO,
            strong_version: 0,
            issued: Hlc::ZERO,
        }
    }
}

impl Watermark {
    /// Raises each field to at least the value in `other`.
    pub fn raise(&mut self, other: &Watermark) {
        self.ballot = self.ballot.max(other.ballot);
        self.strong_version = self.strong_version.max(other.strong_version);
        self.issued = self.issued.max(other.issued);
    }
}

impl Encode for Watermark {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.ballot);
        out.number(self.strong_version.into());
        out.put(&self.issued);
    }
    fn decode(input: &mut Decoder) -> Decoded<Watermark> {
        Ok(Watermark {
            ballot: input.get()?,
            strong_version: input.small("strong version")?,
            issued: input.get()?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Watermark);
