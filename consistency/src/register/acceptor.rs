//! The acceptor: the votes of one replica on one row, or on the next cluster configuration.
//!
//! An acceptor never promises or accepts a ballot below one that it has promised, even after a crash. The methods here
//! change only memory. The caller of [`Acceptor::prepare`] or [`Acceptor::accept`] must store the change durably before
//! it sends the response. For a promise, it is enough to have stored a higher ballot that a restart treats as promised.

use std::sync::Arc;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::mutants::{Mutant, Rules};
use crate::register::strong_value::StrongValue;
use crate::version::Ballot;

/// The acceptor's record of one row. An absent one promised and accepted nothing.
pub type Slot = Acceptor<StrongValue>;

/// What was promised and accepted of one value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acceptor<V> {
    /// The highest ballot promised.
    pub promised: Ballot,
    /// The ballot of the accepted value, [`Ballot::ZERO`] when there is none.
    pub accepted: Ballot,
    /// The accepted value.
    pub value: Option<Arc<V>>,
}

impl<V> Default for Acceptor<V> {
    fn default() -> Acceptor<V> {
        Acceptor {
            promised: Ballot::ZERO,
            accepted: Ballot::ZERO,
            value: None,
        }
    }
}

/// Refused: a ballot was promised or accepted already. Nothing was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Nack {
    /// The ballot that stands in the way; its origin is the owner to yield to.
    pub promised: Ballot,
}

impl<V: PartialEq> Acceptor<V> {
    /// Promises a ballot: no lower one will be accepted from now on.
    ///
    /// # Errors
    /// [`Nack`] unless it is above everything promised and not below the accepted one; a duplicate is
    /// refused too, so that one ballot is prepared at most once.
    pub fn prepare(&mut self, ballot: Ballot) -> Result<(), Nack> {
        if ballot <= self.promised || ballot < self.accepted {
            return Err(self.nack());
        }
        self.promised = ballot;
        Ok(())
    }

    /// Accepts a value under a ballot; `true` when this was news.
    ///
    /// Helpers re-send the same pair, so accepting it again is fine.
    ///
    /// # Errors
    /// [`Nack`] when a higher ballot was promised, or another value was accepted under this one.
    pub fn accept(&mut self, ballot: Ballot, value: &Arc<V>, rules: Rules) -> Result<bool, Nack> {
        if ballot == self.accepted && ballot != Ballot::ZERO {
            let again = self.value.as_ref() != Some(value);
            if rules.broken(Mutant::DoubleBallot) {
                self.value = Some(value.clone());
                return Ok(again);
            }
            // Another value under the same ballot: no honest proposer sends one.
            return match again {
                true => Err(self.nack()),
                false => Ok(false),
            };
        }
        let floor = if rules.broken(Mutant::PromiseIgnored) {
            self.accepted
        } else {
            self.promised
        };
        if ballot < floor || ballot < self.accepted {
            return Err(self.nack());
        }
        debug_assert!(
            ballot >= self.promised.max(self.accepted) || rules.has_mutant(),
            "an acceptor never accepts a ballot below an earlier vote"
        );
        self.accepted = ballot;
        self.value = Some(value.clone());
        self.promised = self.promised.max(ballot);
        Ok(true)
    }

    /// Promises the ballot that the proposer of the accepted value uses next; whether it is promised. It is not where a
    /// higher one than the accepted was promised meanwhile.
    ///
    /// Invariant: it is promised only by who holds the accepted value, so that the promise needs to report nothing.
    pub fn promise_along(&mut self, next: Ballot, rules: Rules) -> bool {
        if self.promised <= self.accepted && next > self.accepted {
            if !rules.broken(Mutant::AlongNotPromised) {
                self.promised = next;
            }
            return true;
        }
        self.promised == next
    }

    fn nack(&self) -> Nack {
        Nack {
            promised: self.promised.max(self.accepted),
        }
    }
}

/// The stored form of an accepted value: its ballot and itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Accepted {
    /// The ballot.
    pub ballot: Ballot,
    /// The value.
    pub value: Arc<StrongValue>,
}

impl Encode for Accepted {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.ballot);
        out.put(self.value.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Accepted> {
        Ok(Accepted {
            ballot: input.get()?,
            value: Arc::new(input.get()?),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Accepted);
