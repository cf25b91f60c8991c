//! Conflicts: concurrent writes to a register. One write wins, and the other write's value is kept as a [`Conflict`].
//!
//! A write is always ordered after the writes that it has seen, so the loser cannot have seen the winner. The winner records which writes
//! it replaced (`value/causal_history.rs`), which shows whether it had seen the loser. If it had, the winning write is an ordinary
//! overwrite instead of a conflict.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::Row;
use crate::value::State;
use crate::version::Stamp;

/// The rule that decided between two register writes. The rules apply in this order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decider {
    /// The winner had seen more strong writes to the row, or is a strong write itself.
    StrongVersion,
    /// The winner has the later timestamp.
    Clock,
    /// The timestamps are equal, so the IDs of the writes decided.
    Tie,
}

/// The write that won a conflict. Its value is stored in the row, not here.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Winner {
    /// Its version.
    pub stamp: Stamp,
    /// Whether it deleted the row.
    pub deletes: bool,
    /// When its value expires, or [`Hlc::ZERO`] for never.
    pub expires_at: Hlc,
}

impl Winner {
    /// The etag that clients see at time `at` if the row holds this write.
    pub fn etag_at(&self, at: Hlc) -> Bytes {
        State::etag_of(
            &self.stamp,
            self.expires_at != Hlc::ZERO && self.expires_at <= at,
        )
    }
}

/// A register write that lost to a concurrent write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The row.
    pub row: Row,
    /// When this node detected the conflict.
    pub found: Hlc,
    /// The write that won.
    pub winner: Winner,
    /// The register state that lost.
    pub loser: State,
}

impl Conflict {
    /// Returns the conflict between two states of a row, if they are concurrent register writes. Two writes of the same
    /// value do not conflict, for example if a client retries a write on another node.
    pub fn between(row: &Row, a: &State, b: &State, found: Hlc) -> Option<Conflict> {
        let (State::Register(first), State::Register(second)) = (a, b) else {
            return None;
        };
        let (winner, loser) = match first.marker.cmp(&second.marker) {
            Ordering::Greater => (a, b),
            Ordering::Less => (b, a),
            Ordering::Equal => return None,
        };
        let (won, lost) = (winner.stamp()?, loser.stamp()?);
        if winner.follows(lost) || loser.is_expired(found) {
            return None;
        }
        if winner.bytes() == loser.bytes() && winner.expires_at() == loser.expires_at() {
            return None;
        }
        Some(Conflict {
            row: row.clone(),
            found,
            winner: Winner {
                stamp: *won,
                deletes: winner.bytes().is_none(),
                expires_at: winner.expires_at(),
            },
            loser: loser.clone(),
        })
    }

    /// A hash of the row and the losing write, which is the same on every node that detects the conflict.
    pub fn id(&self) -> u64 {
        let lost = self.loser.stamp().map(Stamp::ordered_bytes);
        let name = [self.row.as_bytes(), &lost.unwrap_or_default()[..]].concat();
        xxhash_rust::xxh3::xxh3_64(&name)
    }

    /// The rule that decided the conflict.
    pub fn decider(&self) -> Decider {
        let (won, lost) = (&self.winner.stamp, self.loser.stamp());
        match lost {
            Some(lost) if lost.strong_version != won.strong_version => Decider::StrongVersion,
            Some(lost) if lost.hlc != won.hlc => Decider::Clock,
            _ => Decider::Tie,
        }
    }
}

impl Encode for Winner {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.stamp);
        out.bool(self.deletes);
        out.put(&self.expires_at);
    }
    fn decode(input: &mut Decoder) -> Decoded<Winner> {
        Ok(Winner {
            stamp: input.get()?,
            deletes: input.bool("delete")?,
            expires_at: input.get()?,
        })
    }
}

impl Encode for Conflict {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.row);
        out.put(&self.found);
        out.put(&self.winner);
        out.put(&self.loser);
    }
    fn decode(input: &mut Decoder) -> Decoded<Conflict> {
        let conflict = Conflict {
            row: input.get()?,
            found: input.get()?,
            winner: input.get()?,
            loser: input.get()?,
        };
        match conflict.loser.stamp() {
            Some(_) => Ok(conflict),
            None => Err(DecodeError::Malformed { what: "conflict" }),
        }
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Winner, Conflict);
