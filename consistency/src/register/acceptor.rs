//! The acceptor: the votes of one replica on one row, or on the next cluster configuration.
//!
//! An acceptor never promises or accepts a ballot below one that it has promised, even after a crash. The methods here change only memory.
//! The caller of [`Acceptor::prepare`] or [`Acceptor::accept`] must store the change durably before it sends the response. A promise may be
//! sent earlier if a higher ballot is already durable, and the node would treat that higher ballot as promised after a restart.

use std::sync::Arc;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::mutants::{Mutant, Rules};
use crate::register::strong_value::StrongValue;
use crate::version::Ballot;

/// An acceptor's record for one row. A missing slot has no promise and no accepted value.
pub type Slot = Acceptor<StrongValue>;

/// An acceptor's votes on one value.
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

/// A rejection because of a ballot that was already promised or accepted. The acceptor is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Nack {
    /// The conflicting ballot. Its `origin` field identifies the proposer that currently wins the row, to which the rejected proposer
    /// should yield.
    pub promised: Ballot,
}

impl<V: PartialEq> Acceptor<V> {
    /// Promises a ballot: no lower one will be accepted from now on.
    ///
    /// # Errors
    /// [`Nack`] unless the ballot is above the promised ballot and not below the accepted ballot. A duplicate is also
    /// rejected, so each ballot is prepared at most once.
    pub fn prepare(&mut self, ballot: Ballot) -> Result<(), Nack> {
        if ballot <= self.promised || ballot < self.accepted {
            return Err(self.nack());
        }
        self.promised = ballot;
        Ok(())
    }

    /// Accepts a value under a ballot. Returns `true` if the acceptor's state changed.
    ///
    /// Accepting the same ballot and value again succeeds, because strong reads resend them.
    ///
    /// # Errors
    /// [`Nack`] when a higher ballot was promised, or another value was accepted under this one.
    pub fn accept(&mut self, ballot: Ballot, value: &Arc<V>, rules: Rules) -> Result<bool, Nack> {
        if ballot == self.accepted && ballot != Ballot::ZERO {
            if rules.broken(Mutant::DoubleBallot) {
                return Ok(self.value.replace(value.clone()).as_ref() != Some(value));
            }
            // A correct proposer never sends another value under the same ballot.
            if self.value.as_ref() != Some(value) {
                return Err(self.nack());
            }
            return Ok(false);
        }
        if (ballot < self.promised && !rules.broken(Mutant::PromiseIgnored))
            || ballot < self.accepted
        {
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

    /// Promises the ballot `next`, which the proposer of the accepted value will use for its next write. Returns whether `next` is now
    /// promised. The promise is not given if another ballot above the accepted ballot was promised in the meantime.
    ///
    /// Only an acceptor that has accepted the value gives this promise, so the promise does not need to report a value.
    pub fn promise_along(&mut self, next: Ballot, rules: Rules) -> bool {
        if self.promised <= self.accepted && next > self.accepted {
            if !rules.broken(Mutant::AlongNotPromised) {
                self.promised = next;
            }
            return true;
        }
        self.promised == next
    }

    /// Discards the accepted value if a higher ballot is known to be `chosen`, and returns whether it did. The promise remains.
    ///
    /// A quorum has accepted the higher ballot, so the discarded value cannot win the prepare phase of a later ballot. That quorum rejects
    /// every earlier ballot.
    pub fn discard_superseded(&mut self, chosen: Ballot) -> bool {
        let is_superseded = self.accepted < chosen;
        if is_superseded {
            (self.accepted, self.value) = (Ballot::ZERO, None);
        }
        is_superseded
    }

    fn nack(&self) -> Nack {
        Nack {
            promised: self.promised.max(self.accepted),
        }
    }
}

/// The stored form of an accepted value and its ballot.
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
