//! The released operations of the strong register, and the types that contain them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::message::Vote;
use crate::mutants::Rules;
use crate::quorum::Voters;
use crate::record::RequestId;
use crate::register::acceptor::Nack;
use crate::register::proposer::Eventual;
use crate::register::strong_value::Place;
use crate::register::{Alteration, Base, Expect, Promise, Promises, Slot, StrongValue};
use crate::session::Context;
use crate::unstable as new;
use crate::value::Seen;
use crate::version::{Ballot, Origin};

pub mod batch {
    pub use super::{
        Batch, Batch as Errand, Batches, Batches as Errands, Combined, Executed, recalls_any,
    };
}

pub mod delegation {
    pub use super::{Taken, take};
    pub use crate::register::Promises;
}

/// Declares a released struct, and its conversions from and to its successor. The last field is converted by the two given functions.
macro_rules! released_struct {
    ($name:ident { $($field:ident: $type:ty),+; $last:ident: $last_type:ty } $to_successor:path, $to_released:path) => {
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub struct $name {
            $(pub $field: $type,)+
            pub $last: $last_type,
        }

        impl From<$name> for new::$name {
            fn from(it: $name) -> new::$name {
                new::$name { $($field: it.$field,)+ $last: $to_successor(it.$last) }
            }
        }

        impl TryFrom<new::$name> for $name {
            type Error = ();

            fn try_from(it: new::$name) -> Result<$name, ()> {
                Ok($name { $($field: it.$field,)+ $last: $to_released(it.$last)? })
            }
        }
    };
}

macro_rules! encode_as_successor {
    ($($name:ident),+) => {$(
        impl Encode for $name {
            fn encode(&self, out: &mut Encoder) {
                new::$name::from(self.clone()).encode(out);
            }
            fn decode(input: &mut Decoder) -> Decoded<$name> {
                let what = stringify!($name);
                new::$name::decode(input)?.try_into().map_err(|()| DecodeError::Malformed { what })
            }
        }
    )+};
}

encode_as_successor!(Action, Operation, Outcome, Batch, Executed, Combined);

fn successors<T: Clone + Into<U>, U>(items: impl AsRef<[T]>) -> Vec<U> {
    items.as_ref().iter().cloned().map(Into::into).collect()
}

fn released<T, U: TryFrom<T, Error = ()>>(items: Vec<T>) -> Result<Vec<U>, ()> {
    items.into_iter().map(U::try_from).collect()
}

/// A newer outcome becomes `Unknown`, which is true of any operation.
fn released_outcomes(outcomes: Vec<new::Outcome>) -> Vec<Outcome> {
    let convert = |it: new::Outcome| it.try_into().unwrap_or(Outcome::Unknown);
    outcomes.into_iter().map(convert).collect()
}

released_enum! {
    Action {
        Read,
        Put(a: Bytes),
        Delete,
        CompareAndSet(a: Expect, b: Option<Bytes>),
        Alter(a: Alteration),
        Increment(a: i64),
        AddElement,
        RemoveElement,
        AddItem(a: Bytes),
        Replace(a: Seen, b: Option<Bytes>),
    }
    other {}
    to_successor {}
    to_released {}
}

released_enum! {
    Outcome {
        Read,
        Done { etag: Bytes, total: i64 },
        ConditionFailed { etag: Bytes },
        Unknown,
        Overflow,
        TooManySiblings,
        BundleFull,
    }
    other {}
    to_successor {}
    to_released {}
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    pub action: Action,
    pub request: Option<RequestId>,
    pub deps: Context,
    pub ttl: Option<Duration>,
}

impl From<Operation> for new::Operation {
    fn from(it: Operation) -> new::Operation {
        new::Operation {
            request: it.request,
            deps: it.deps,
            ttl: it.ttl,
            ..new::Operation::new(it.action.into())
        }
    }
}

impl TryFrom<new::Operation> for Operation {
    type Error = ();

    fn try_from(it: new::Operation) -> Result<Operation, ()> {
        if it.keeps_ttl {
            return Err(());
        }
        Ok(Operation {
            action: it.action.try_into()?,
            request: it.request,
            deps: it.deps,
            ttl: it.ttl,
        })
    }
}

released_struct! {
    Batch { proposer: Origin, group: u64, oldest: u64, eventual: Option<Eventual>; operations: Vec<Operation> }
    successors, released
}

released_struct! {
    Executed { value: Arc<StrongValue>, absorbed: bool, recalled: bool, moment: Hlc; outcomes: Vec<Outcome> }
    successors, released
}

released_struct! {
    Combined { voters: Vec<NodeId>, round_trips: u8, busy: bool; executed: Executed }
    From::from, TryFrom::try_from
}

released_struct! {
    Delegate { vote: Vote, ballot: Ballot, next: Option<Ballot>, promises: Promises, ahead: Vec<NodeId>; errands: Vec<Batch> }
    successors, released
}

released_struct! {
    Delegated { vote: Vote, ballot: Ballot, next: Option<Ballot>, accepted: Vec<NodeId>, back: Vec<NodeId>; executed: Executed }
    From::from, TryFrom::try_from
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batches(pub Vec<Batch>);

impl Encode for Batches {
    fn encode(&self, out: &mut Encoder) {
        new::Batches(successors(&self.0)).encode(out);
    }
    fn decode(input: &mut Decoder) -> Decoded<Batches> {
        Ok(Batches(input.list("errands")?))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Taken {
    Promised(Promises),
    Executed(Executed),
}

pub fn take(
    slot: &mut Slot,
    promises: Promises,
    own: (NodeId, Promise),
    voters: &Voters,
    batches: &[Batch],
    place: Place,
) -> Result<Taken, Nack> {
    let batches: Vec<new::Batch> = successors(batches);
    let taken = new::take_delegated(slot, promises, own, voters, &batches, place)?;
    Ok(match taken {
        new::Taken::Promised(promises) => Taken::Promised(promises),
        new::Taken::Executed(it) => Taken::Executed(Executed {
            value: it.value,
            outcomes: released_outcomes(it.outcomes),
            absorbed: it.absorbed,
            recalled: it.recalled,
            moment: it.moment,
        }),
    })
}

pub fn recalls_any(value: &StrongValue, batches: &[Batch]) -> bool {
    batches.iter().any(|it| value.recalls_any(&it.operations))
}

impl StrongValue {
    #[doc(hidden)]
    pub fn apply_group(&mut self, batch: &Batch, first: u16, place: Place) -> Vec<Outcome> {
        released_outcomes(self.apply_batch(&batch.clone().into(), first, place))
    }

    #[doc(hidden)]
    pub fn recalls_any(&self, operations: &[Operation]) -> bool {
        let operations: Vec<new::Operation> = successors(operations);
        self.has_outcome_of_any(&operations)
    }
}

impl Base {
    #[doc(hidden)]
    pub fn absorb_all(&mut self, batches: &[Batch], rules: Rules) {
        let batches: Vec<new::Batch> = successors(batches);
        self.absorb_batches(&batches, rules);
    }

    #[doc(hidden)]
    pub fn propose(self, batches: &[Batch], place: Place) -> (Arc<StrongValue>, Vec<Outcome>) {
        let batches: Vec<new::Batch> = successors(batches);
        let (value, outcomes) = self.apply_batches(&batches, place);
        (value, released_outcomes(outcomes))
    }
}
