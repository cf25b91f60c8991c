//! A batch of strong operations in the form in which another node can apply it, and the results that the other node returns.
//!
//! A *batch* is a list of strong operations on one row that are proposed together. The node that received the operations from clients is
//! the batch's *coordinator*, or proposer. It can send the batch to two kinds of node:
//!
//! * A *delegate* applies the batch under the sender's ballot. See `route.rs`.
//! * The coordinator whose ballots win a contended row *combines* the batch with others under its own next ballot (flat
//!   combining, Hendler et al. 2010).
//!
//! In both cases the batch keeps its ID, which consists of its proposer and its number. It therefore takes effect once,
//! even if several nodes propose it.
//!
//! A replica's *eventual state* of a row is the result of the log entries that it has applied. To *absorb* that state is to merge it into
//! the value that will be proposed.

use std::sync::Arc;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::register::operation::{Operation, Outcome};
use crate::register::proposer::Eventual;
use crate::register::strong_value::{StrongValue, put_each};
use crate::version::Origin;

/// A batch as its coordinator sends it to another node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// The coordinator that created the batch.
    pub proposer: Origin,
    /// The proposer's number for the batch. A retry keeps the number, and each later batch has a higher one.
    pub group: u64,
    /// The lowest number among the proposer's unfinished batches, at most `group`. Older batches are never proposed
    /// again, so their outcomes can be discarded.
    pub oldest: u64,
    /// The operations, in order.
    pub operations: Vec<Operation>,
    /// The proposer's eventual state of the row, which the receiver must absorb. The proposer's sessions may have seen this state, and the
    /// quorum may not include the proposer. `None` if a chosen value already contains the state, or if the batch travels with the
    /// proposer's promise, which reports the state.
    pub eventual: Option<Eventual>,
}

/// The batches that are proposed under one ballot, in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batches(pub Vec<Batch>);

/// The result of a batch that a delegate has applied and accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Executed {
    /// The accepted value.
    pub value: Arc<StrongValue>,
    /// The outcome of each operation, which is valid once the value is chosen.
    pub outcomes: Vec<Outcome>,
    /// Whether the proposal absorbed eventual writes that the newest accepted value lacked.
    pub absorbed: bool,
    /// Whether a retried request received its recorded outcome.
    pub recalled: bool,
    /// The time at which the operations were applied. A value that had expired by this time counted as absent.
    pub moment: Hlc,
}

/// The result of a batch that another coordinator included in its proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Combined {
    /// The chosen value, and the outcomes of this batch's operations.
    pub executed: Executed,
    /// The voters that accepted the value.
    pub voters: Vec<NodeId>,
    /// The number of round trips between regions since the batch was included.
    pub round_trips: u8,
    /// Whether more operations for the row have arrived at the combining coordinator. If so, the node that receives this result should send
    /// its next batch to that coordinator too.
    pub busy: bool,
}

/// Whether any of these batches contains a retried request whose outcome is recorded in `value`.
pub(crate) fn recalls_any(value: &StrongValue, batches: &[Batch]) -> bool {
    let recalls = |batch: &Batch| value.has_outcome_of_any(&batch.operations);
    batches.iter().any(recalls)
}

impl Encode for Batch {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.proposer);
        out.number(self.group);
        out.number(self.oldest);
        put_each(out, self.operations.iter());
        out.option(self.eventual.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Batch> {
        Ok(Batch {
            proposer: input.get()?,
            group: input.number("group")?,
            oldest: input.number("oldest group")?,
            operations: input.list("operations")?,
            eventual: input.option()?,
        })
    }
}

impl Encode for Batches {
    fn encode(&self, out: &mut Encoder) {
        put_each(out, self.0.iter());
    }
    fn decode(input: &mut Decoder) -> Decoded<Batches> {
        Ok(Batches(input.list("errands")?))
    }
}

impl Encode for Eventual {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.state);
        out.put(&self.context);
    }
    fn decode(input: &mut Decoder) -> Decoded<Eventual> {
        Ok(Eventual {
            state: input.get()?,
            context: input.get()?,
        })
    }
}

impl Encode for Executed {
    fn encode(&self, out: &mut Encoder) {
        out.put(self.value.as_ref());
        put_each(out, self.outcomes.iter());
        out.bool(self.absorbed);
        out.bool(self.recalled);
        out.put(&self.moment);
    }
    fn decode(input: &mut Decoder) -> Decoded<Executed> {
        Ok(Executed {
            value: Arc::new(input.get()?),
            outcomes: input.list("outcomes")?,
            absorbed: input.bool("absorbed")?,
            recalled: input.bool("recalled")?,
            moment: input.get()?,
        })
    }
}

impl Encode for Combined {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.executed);
        out.list(self.voters.iter().map(|node| u64::from(node.0)));
        out.number(u64::from(self.round_trips));
        out.bool(self.busy);
    }
    fn decode(input: &mut Decoder) -> Decoded<Combined> {
        let executed = input.get()?;
        let node = |number: u64| u16::try_from(number).ok().map(NodeId);
        let voters = input.list::<u64>("voters")?.into_iter().map(node);
        let malformed = |what| crate::codec::DecodeError::Malformed { what };
        Ok(Combined {
            executed,
            voters: voters
                .collect::<Option<_>>()
                .ok_or_else(|| malformed("voters"))?,
            round_trips: u8::try_from(input.number("round trips")?)
                .map_err(|_| malformed("round trips"))?,
            busy: input.bool("busy")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Batch, Batches, Eventual, Executed, Combined);

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::record::RequestId;
    use crate::register::Expect;
    use crate::register::operation::Action;
    use crate::session::Context;
    use crate::value::State;
    use crate::version::{Ballot, Stamp, Tag};

    #[test]
    fn batches_and_their_results_round_trip() {
        let operation = |action| Operation {
            request: Some(RequestId {
                session: 7,
                seq: 2,
                issued: Hlc(3),
            }),
            ttl: Some(Duration::from_secs(30)),
            ..Operation::new(action)
        };
        let bytes = Bytes::from_static;
        let actions = [
            Action::Read,
            Action::Put(bytes(b"v")),
            Action::Delete,
            Action::CompareAndSet(Expect::Absent, None),
            Action::CompareAndSet(Expect::Value(Bytes::new()), Some(bytes(b"w"))),
            Action::CompareAndSet(Expect::Etag(bytes(b"e")), None),
            Action::Increment(-3),
            Action::AddElement,
            Action::RemoveElement,
        ];
        let stamp = Stamp {
            strong_version: 2,
            hlc: Hlc(9),
            tag: Tag::Strong(Ballot::ZERO, 1),
        };
        let batch = Batch {
            proposer: Origin {
                node: NodeId(4),
                incarnation: 5,
            },
            group: 9,
            oldest: 7,
            operations: actions.map(operation).to_vec(),
            eventual: Some(Eventual {
                state: State::register(stamp, Some(bytes(b"seen"))),
                context: Context::new(),
            }),
        };
        assert_eq!(Batch::from_record(&batch.to_record()), Ok(batch));
        let combined = Combined {
            executed: Executed {
                value: Arc::default(),
                outcomes: vec![Outcome::Read, Outcome::Unknown, Outcome::Overflow],
                absorbed: true,
                recalled: false,
                moment: Hlc(11),
            },
            voters: vec![NodeId(0), NodeId(300)],
            round_trips: 3,
            busy: true,
        };
        assert_eq!(Combined::from_record(&combined.to_record()), Ok(combined));
    }
}
