//! The messages of tombstone collection. `replica/maintenance/tombstones.rs` explains the protocol.

use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, Row, ShardId};
use crate::version::{Ballot, Origin, Seq};

/// A deleted row, as the replica has it that leads the collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tombstone {
    /// Which row.
    pub row: Row,
    /// The digest of its state.
    pub state: u128,
    /// The ballot that its slot has accepted; [`Ballot::ZERO`] when there is none.
    pub accepted: Ballot,
}

/// What the others are asked to do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Step {
    /// Say whether you hold just this, and how far you know every log.
    Agree,
    /// Drop the slots behind a watermark and retire the rows, once you have applied all that.
    Retire,
    /// All have: forget the rows.
    Forget,
}

/// A step of a collection; from the replica that leads it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Collect {
    /// In which shard.
    pub shard: ShardId,
    /// The sender's number for it.
    pub round: u64,
    /// What to do.
    pub step: Step,
    /// The sender's clock when it began. Who has taken it over, and has applied what was logged then, has applied everything
    /// that was written up to it.
    pub moment: Hlc,
    /// The deleted rows.
    pub rows: Vec<Tombstone>,
    /// The highest ballot that anybody had promised for one of them; from [`Step::Retire`] on.
    pub promised: Ballot,
    /// Replicas that are left out, since their region was evicted. Who knows others as outdated does not answer.
    pub without: Vec<NodeId>,
    /// How far the sender had applied each log when it began; from [`Step::Retire`] on how far anybody had logged it when all
    /// agreed. Who has applied less is asked again.
    pub logged: Vec<(Origin, Seq)>,
}

/// What a replica found about a deleted row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// It is as the asker says, or forgotten already.
    Same,
    /// Its slot has accepted less than the asker's, and would accept that.
    Behind,
    /// Its slot has accepted more than the asker's or something else than the deletion, or promised a higher ballot: the
    /// deletion has to be proposed once more.
    Ahead,
    /// It is another one, not deleted, or being written.
    Other,
}

/// The answer to a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Collected {
    /// In which shard.
    pub shard: ShardId,
    /// The asker's number.
    pub round: u64,
    /// Which step it answers.
    pub step: Step,
    /// One for each row asked about, in order.
    pub findings: Vec<Finding>,
    /// The highest ballot promised for one of them.
    pub promised: Ballot,
    /// How far the sender has logged each log of the shard.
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
