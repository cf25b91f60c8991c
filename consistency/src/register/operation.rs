//! Strong operations on one row, and their outcomes.
//!
//! *Siblings* are the concurrent values of a multi-value register, and a *bundle* is a group of registers that is stored as one value.

use std::time::Duration;

use bytes::Bytes;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::record::RequestId;
use crate::register::bundle::Alteration;
use crate::register::intent::{IntentStep, Priority};
use crate::session::Context;
use crate::value::Seen;

/// Precedes the priority of an operation, in place of the tag of its action.
const PRIORITY_TAG: u8 = 11;

/// Precedes the action of an operation that keeps the expiry.
const KEEPS_TTL_TAG: u8 = 13;

/// Precedes the extension of an operation's claim.
const CLAIM_EXTENSION_TAG: u8 = 14;

/// The action of a strong operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Reads the row. A read is proposed so that the chosen value absorbs the eventual writes that the quorum has.
    Read,
    /// Writes a register.
    Put(Bytes),
    /// Deletes a register or siblings. On a counter without a reset, it subtracts the observed value.
    Delete,
    /// Writes (or with `None` deletes) a register if the expectation holds.
    CompareAndSet(Expect, Option<Bytes>),
    /// Compares and writes registers of a bundle.
    Alter(Alteration),
    /// Adds to a counter.
    Increment(i64),
    /// Adds the row's element to its set.
    AddElement,
    /// Cancels the observed updates: removes the row's element from its set or resets a counter.
    RemoveElement,
    /// Adds an item to a distinct count.
    AddItem(Bytes),
    /// Replaces the observed siblings with a value, or deletes them if the value is `None`.
    Replace(Seen, Option<Bytes>),
    /// A step of a transaction.
    Intent(IntentStep),
    /// Extends the expiry of a register.
    Touch,
}

/// What a compare-and-set expects to find.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expect {
    /// No value.
    Absent,
    /// The version that this etag identifies.
    Etag(Bytes),
    /// These bytes.
    Value(Bytes),
}

/// Differs from the etag of every row, because no etag has exactly one byte.
pub(crate) const NO_ETAG: Bytes = Bytes::from_static(&[0]);

impl Expect {
    /// An expectation that no row meets. A write with it changes nothing, but is recorded under its request ID like any other write, and
    /// returns the outcome of an earlier write with that ID.
    pub fn never() -> Expect {
        Expect::Etag(NO_ETAG)
    }
}

/// One strong operation in a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// The action.
    pub action: Action,
    /// The client's request ID.
    pub request: Option<RequestId>,
    /// The client's session context.
    pub deps: Context,
    /// The time to live of the register, counter or element that it writes; `None` if the write does not expire.
    pub ttl: Option<Duration>,
    /// Whether a register's new value takes the expiry of the value that it replaces. `ttl` then applies only if the row has no value.
    pub keeps_ttl: bool,
    /// The rank of a request that has already met the lock of a transaction.
    pub priority: Option<Priority>,
    /// The milliseconds by which a claim of this operation lasts longer than usual, because its node has a slow link.
    pub claim_extension_ms: u16,
}

impl Operation {
    /// An operation without a request ID, a session context or a time to live.
    pub fn new(action: Action) -> Operation {
        Operation {
            action,
            request: None,
            deps: Context::new(),
            ttl: None,
            keeps_ttl: false,
            priority: None,
            claim_extension_ms: 0,
        }
    }
}

/// The outcome of a strong operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The operation was a read, which returns the state of the chosen value.
    Read,
    /// The operation took effect.
    Done {
        /// The row's version right after the operation.
        etag: Bytes,
        /// A counter's value right after the operation, the expiry after a touch, or else 0.
        total: i64,
    },
    /// The condition did not hold. The operation counts as a linearizable read.
    ConditionFailed {
        /// The row's version at that moment; empty when absent.
        etag: Bytes,
    },
    /// The request ID is too old to be recorded, so the request may have taken effect earlier.
    Unknown,
    /// The operation was not applied, because it would overflow a counter or the strong version.
    Overflow,
    /// The operation was not applied, because the row would hold too many siblings.
    TooManySiblings,
    /// The operation was not applied, because the bundle would be too large.
    BundleFull,
    /// The operation was not applied, because a transaction holds the row or is waiting for it.
    Locked,
}

impl Encode for Expect {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Expect::Absent => out.u8(0),
            Expect::Etag(etag) => {
                out.u8(1);
                out.bytes(etag);
            }
            Expect::Value(value) => {
                out.u8(2);
                out.bytes(value);
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Expect> {
        Ok(match input.u8("expectation")? {
            0 => Expect::Absent,
            1 => Expect::Etag(input.bytes("etag")?),
            2 => Expect::Value(input.bytes("value")?),
            _ => return Err(malformed("expectation")),
        })
    }
}

impl Encode for Action {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Action::Read => out.u8(0),
            Action::Put(value) => {
                out.u8(1);
                out.bytes(value);
            }
            Action::Delete => out.u8(2),
            Action::CompareAndSet(expect, update) => {
                out.u8(3);
                out.put(expect);
                out.bool(update.is_some());
                out.bytes(update.as_deref().unwrap_or_default());
            }
            Action::Increment(amount) => {
                out.u8(4);
                out.number(*amount as u64);
            }
            Action::AddElement => out.u8(5),
            Action::RemoveElement => out.u8(6),
            Action::Touch => out.u8(15),
            Action::AddItem(item) => {
                out.u8(9);
                out.bytes(item);
            }
            Action::Alter(alteration) => {
                out.u8(10);
                out.put(alteration);
            }
            Action::Intent(step) => {
                out.u8(12);
                out.put(step);
            }
            Action::Replace(seen, value) => {
                out.u8(7);
                out.put(seen);
                out.option(value.as_ref());
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Action> {
        Action::decode_tagged(input.u8("action")?, input)
    }
}

impl Action {
    fn decode_tagged(tag: u8, input: &mut Decoder) -> Decoded<Action> {
        Ok(match tag {
            0 => Action::Read,
            1 => Action::Put(input.bytes("value")?),
            2 => Action::Delete,
            3 => {
                let (expect, writes) = (input.get()?, input.bool("update")?);
                let update = input.bytes("update")?;
                Action::CompareAndSet(expect, writes.then_some(update))
            }
            4 => Action::Increment(input.number("amount")? as i64),
            5 => Action::AddElement,
            6 => Action::RemoveElement,
            9 => Action::AddItem(input.bytes("item")?),
            7 => Action::Replace(input.get()?, input.option()?),
            10 => Action::Alter(input.get()?),
            12 => Action::Intent(input.get()?),
            15 => Action::Touch,
            _ => return Err(malformed("action")),
        })
    }
}

impl Encode for Operation {
    fn encode(&self, out: &mut Encoder) {
        if let Some(priority) = &self.priority {
            out.u8(PRIORITY_TAG);
            out.put(priority);
        }
        if self.claim_extension_ms > 0 {
            out.u8(CLAIM_EXTENSION_TAG);
            out.number(self.claim_extension_ms.into());
        }
        if self.keeps_ttl {
            out.u8(KEEPS_TTL_TAG);
        }
        out.put(&self.action);
        out.option(self.request.as_ref());
        out.put(&self.deps);
        out.number(self.ttl.map_or(0, |ttl| ttl.as_millis() as u64));
    }
    fn decode(input: &mut Decoder) -> Decoded<Operation> {
        let (priority, tag) = match input.u8("action")? {
            PRIORITY_TAG => (Some(input.get()?), input.u8("action")?),
            tag => (None, tag),
        };
        let (claim_extension_ms, tag) = match tag {
            CLAIM_EXTENSION_TAG => (input.small("claim extension")?, input.u8("action")?),
            tag => (0, tag),
        };
        let (keeps_ttl, action) = match tag {
            KEEPS_TTL_TAG => (true, input.get()?),
            tag => (false, Action::decode_tagged(tag, input)?),
        };
        Ok(Operation {
            request: input.option()?,
            deps: input.get()?,
            ttl: Some(input.number("time to live")?)
                .filter(|ms| *ms > 0)
                .map(Duration::from_millis),
            keeps_ttl,
            action,
            priority,
            claim_extension_ms,
        })
    }
}

fn malformed(what: &'static str) -> crate::codec::DecodeError {
    crate::codec::DecodeError::Malformed { what }
}

impl Encode for Outcome {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Outcome::Read => out.u8(0),
            Outcome::Done { etag, total } => {
                out.u8(1);
                out.bytes(etag);
                out.number(*total as u64);
            }
            Outcome::ConditionFailed { etag } => {
                out.u8(2);
                out.bytes(etag);
            }
            Outcome::Unknown => out.u8(3),
            Outcome::Overflow => out.u8(4),
            Outcome::TooManySiblings => out.u8(5),
            Outcome::BundleFull => out.u8(6),
            Outcome::Locked => out.u8(7),
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Outcome> {
        Ok(match input.u8("outcome")? {
            0 => Outcome::Read,
            1 => Outcome::Done {
                etag: input.bytes("etag")?,
                total: input.number("total")? as i64,
            },
            2 => Outcome::ConditionFailed {
                etag: input.bytes("etag")?,
            },
            3 => Outcome::Unknown,
            4 => Outcome::Overflow,
            5 => Outcome::TooManySiblings,
            6 => Outcome::BundleFull,
            7 => Outcome::Locked,
            _ => return Err(malformed("outcome")),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Expect, Action, Operation, Outcome);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeping_the_expiry_only_adds_a_prefix_to_the_encoding() {
        let plain = Operation::new(Action::Put(Bytes::from_static(b"v")));
        let keeping = Operation {
            keeps_ttl: true,
            ..plain.clone()
        };
        let (plain_record, keeping_record) = (plain.to_record(), keeping.to_record());
        assert!(plain_record.starts_with(&plain.action.to_record()));
        // A record starts with its format version.
        assert_eq!(keeping_record[1], KEEPS_TTL_TAG);
        assert_eq!(keeping_record[2..], plain_record[1..]);
    }
}
