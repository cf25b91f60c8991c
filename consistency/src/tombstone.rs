//! The messages of tombstone collection. `replica/maintenance/tombstones.rs` explains the protocol.
//!
//! One replica, the *leader*, takes all replicas of a shard through three steps. They *agree* that they have the same tombstones,
//! *retire* those rows, and then remove them. Retiring a row marks it as ready for removal and drops its *slot*, the Paxos acceptor state
//! of the row.

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, Row, ShardId};
use crate::version::{Ballot, Origin, Seq};

/// A deleted row, as stored by the replica that leads the collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tombstone {
    /// The row.
    pub row: Row,
    /// The digest of its state.
    pub state: u128,
    /// The ballot that its slot has accepted; [`Ballot::ZERO`] when there is none.
    pub accepted: Ballot,
}

/// The step that the leader requests from the other replicas.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// Report whether the tombstones match the local rows, and report the position in every log.
    Agree,
    /// Retire the rows, once the log entries up to `Collect::logged` are applied. The replica drops the rows' slots, and from then on
    /// rejects all ballots up to the highest one that those slots held.
    Retire,
    /// Remove the rows, which all replicas have retired.
    Forget,
}

/// The leader's request for one step of a collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Collect {
    /// The shard.
    pub shard: ShardId,
    /// The leader's number for the collection.
    pub round: u64,
    /// The requested step.
    pub step: Step,
    /// The leader's timestamp at the start of the collection. A replica that retires the rows records this time as the time up to which
    /// it has retired tombstones.
    pub moment: Hlc,
    /// The deleted rows.
    pub rows: Vec<Tombstone>,
    /// The highest ballot that any replica had promised for one of the rows. Set from [`Step::Retire`] on.
    pub promised: Ballot,
    /// The replicas that are excluded because an operator has *evicted* their region, so that collection can continue while the region is
    /// down. A replica that would exclude a different set of replicas does not respond.
    pub without: Vec<NodeId>,
    /// A position in each log. In [`Step::Agree`], it is the leader's applied position at the start of the collection. In later steps,
    /// it is the highest position that any replica had logged when all replicas agreed. The leader repeats the request to a replica
    /// that has applied less.
    pub logged: Vec<(Origin, Seq)>,
}

/// The result of comparing a tombstone with a replica's row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// The row matches the tombstone, or was already removed.
    Same,
    /// The slot has accepted a lower ballot than the leader's slot, and would accept the leader's ballot.
    Behind,
    /// The deletion must be proposed again. The slot has promised or accepted a ballot above the leader's accepted ballot, or has
    /// accepted a value other than the deletion.
    Ahead,
    /// The row has a different tombstone, is not deleted, or is being written.
    Other,
}

/// The response to one step of a collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Collected {
    /// The shard.
    pub shard: ShardId,
    /// The leader's number for the collection.
    pub round: u64,
    /// The step that was requested.
    pub step: Step,
    /// One finding for each requested row, in order.
    pub findings: Vec<Finding>,
    /// The highest ballot promised for one of the rows.
    pub promised: Ballot,
    /// The sender's last logged position in each log of the shard.
    pub logged: Vec<(Origin, Seq)>,
}

fn nodes(numbers: Vec<u64>) -> Decoded<Vec<NodeId>> {
    let node = |number| u16::try_from(number).map(NodeId);
    let nodes = numbers.into_iter().map(node);
    nodes
        .collect::<Result<_, _>>()
        .map_err(|_| DecodeError::Malformed { what: "node" })
}

impl Encode for Tombstone {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.row);
        out.bytes(&self.state.to_be_bytes());
        out.put(&self.accepted);
    }
    fn decode(input: &mut Decoder) -> Decoded<Tombstone> {
        let row = input.get()?;
        let state = input.bytes("digest")?;
        let what = "digest";
        let state =
            <[u8; 16]>::try_from(&state[..]).map_err(|_| DecodeError::Malformed { what })?;
        Ok(Tombstone {
            row,
            state: u128::from_be_bytes(state),
            accepted: input.get()?,
        })
    }
}

impl Encode for Step {
    fn encode(&self, out: &mut Encoder) {
        out.u8(*self as u8);
    }
    fn decode(input: &mut Decoder) -> Decoded<Step> {
        let steps = [Step::Agree, Step::Retire, Step::Forget];
        let step = steps.get(usize::from(input.u8("step")?)).copied();
        step.ok_or(DecodeError::Malformed { what: "step" })
    }
}

impl Encode for Finding {
    fn encode(&self, out: &mut Encoder) {
        out.u8(*self as u8);
    }
    fn decode(input: &mut Decoder) -> Decoded<Finding> {
        let all = [
            Finding::Same,
            Finding::Behind,
            Finding::Ahead,
            Finding::Other,
        ];
        let finding = all.get(usize::from(input.u8("finding")?)).copied();
        finding.ok_or(DecodeError::Malformed { what: "finding" })
    }
}

impl Encode for Collect {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.shard);
        out.number(self.round);
        out.put(&self.step);
        out.put(&self.moment);
        out.list(self.rows.iter().cloned());
        out.put(&self.promised);
        out.list(self.without.iter().map(|node| u64::from(node.0)));
        out.list(self.logged.iter().copied());
    }
    fn decode(input: &mut Decoder) -> Decoded<Collect> {
        Ok(Collect {
            shard: input.get()?,
            round: input.number("round")?,
            step: input.get()?,
            moment: input.get()?,
            rows: input.list("rows")?,
            promised: input.get()?,
            without: nodes(input.list("nodes")?)?,
            logged: input.list("logs")?,
        })
    }
}

impl Encode for Collected {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.shard);
        out.number(self.round);
        out.put(&self.step);
        out.list(self.findings.iter().copied());
        out.put(&self.promised);
        out.list(self.logged.iter().copied());
    }
    fn decode(input: &mut Decoder) -> Decoded<Collected> {
        Ok(Collected {
            shard: input.get()?,
            round: input.number("round")?,
            step: input.get()?,
            findings: input.list("findings")?,
            promised: input.get()?,
            logged: input.list("logs")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Tombstone, Step, Finding, Collect, Collected);
