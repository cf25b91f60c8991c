//! What the replicas of a moving shard ask each other: see `replica/membership/transfer.rs`.

use std::sync::Arc;

use bytes::Bytes;

use super::Statement;
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, Row, ShardId};
use crate::register::{StrongValue, Watermark};
use crate::version::{Ballot, Origin, Seq};

/// What is asked of a shard's votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Votes {
    /// Nothing.
    None,
    /// The ballots under which values were accepted.
    Ballots,
    /// Those, and the values.
    Values,
    /// The same, but a value whose state is that of the sender's row has a digest for it: the asker has copied the rows.
    BareValues,
}

/// A question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// About which shard.
    pub shard: ShardId,
    /// The asker's number for it.
    pub round: u64,
    /// Which votes are wanted.
    pub votes: Votes,
    /// Those behind this storage key.
    pub after: Bytes,
}

/// What a replica has accepted of a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voted {
    /// Which row.
    pub row: Row,
    /// Under which ballot.
    pub ballot: Ballot,
    /// The value, if that was asked for.
    pub value: Option<Arc<StrongValue>>,
    /// Where the value's state is left out: the digest of its encoding.
    pub bare: Option<u128>,
}

/// What was seen of a peer's starts and stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// Messages of starts before this one are dropped.
    pub fence: u64,
    /// The newest start heard of: the sequences of that one are not those of an earlier one.
    pub start: u64,
    /// The highest store sequence seen in starts before that one.
    pub before: u64,
    /// The highest store sequence seen at all.
    pub sequence: u64,
}

impl Encode for Seen {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.fence);
        out.number(self.start);
        out.number(self.before);
        out.number(self.sequence);
    }
    fn decode(input: &mut Decoder) -> Decoded<Seen> {
        Ok(Seen {
            fence: input.number("fence")?,
            start: input.number("start")?,
            before: input.number("sequence before")?,
            sequence: input.number("sequence")?,
        })
    }
}

/// An answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// About which shard.
    pub shard: ShardId,
    /// To which question.
    pub round: u64,
    /// In order of rows.
    pub votes: Vec<Voted>,
    /// Behind which storage key there are more; `None` on the last page.
    pub next: Option<Bytes>,
    /// How far the sender holds every log.
    pub logs: Vec<(Origin, Seq)>,
    /// What stands in for the slots that it has dropped.
    pub watermark: Watermark,
    /// Up to when it has retired deleted rows.
    pub retired: Hlc,
    /// The closed timestamps of absent nodes.
    pub statements: Vec<Statement>,
    /// What it has seen of them.
    pub seen: Vec<(NodeId, Seen)>,
}

/// A word of a transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Transfer {
    /// What do you hold?
    Fetch(Fetch),
    /// This.
    Page(Page),
}

impl Transfer {
    /// Which shard it is about.
    pub fn shard(&self) -> ShardId {
        match self {
            Transfer::Fetch(it) => it.shard,
            Transfer::Page(it) => it.shard,
        }
    }
}

impl Encode for Voted {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.row);
        out.put(&self.ballot);
        out.option(self.value.as_deref());
        out.option(self.bare.map(|it| ((it >> 64) as u64, it as u64)).as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Voted> {
        Ok(Voted {
            row: input.get()?,
            ballot: input.get()?,
            value: input.option()?.map(Arc::new),
            bare: input
                .option::<(u64, u64)>()?
                .map(|(high, low)| u128::from(high) << 64 | u128::from(low)),
        })
    }
}

impl Encode for Statement {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.node.0.into());
        out.put(&self.hlc);
        out.list(self.ends.iter().copied());
        out.number(self.roster);
    }
    fn decode(input: &mut Decoder) -> Decoded<Statement> {
        Ok(Statement {
            node: NodeId(input.small("node")?),
            hlc: input.get()?,
            ends: input.list("logs")?,
            roster: input.number("roster")?,
        })
    }
}

impl Encode for Transfer {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.shard());
        match self {
            Transfer::Fetch(it) => {
                out.number(it.round);
                out.u8(it.votes as u8);
                out.bytes(&it.after);
            }
            Transfer::Page(it) => {
                out.number(it.round);
                out.u8(PAGE);
                out.list(it.votes.iter().cloned());
                out.option(it.next.as_ref());
                out.list(it.logs.iter().copied());
                out.put(&it.watermark);
                out.put(&it.retired);
                out.list(it.statements.iter().cloned());
                out.list(it.seen.iter().map(|(node, it)| (u64::from(node.0), *it)));
            }
        }
    }

    fn decode(input: &mut Decoder) -> Decoded<Transfer> {
        let what = "word of a transfer";
        let (shard, round, kind) = (input.get()?, input.number("round")?, input.u8(what)?);
        if kind == PAGE {
            return Ok(Transfer::Page(Page {
                shard,
                round,
                votes: input.list("votes")?,
                next: input.option()?,
                logs: input.list("logs")?,
                watermark: input.get()?,
                retired: input.get()?,
                statements: input.list("closed timestamps")?,
                seen: input.map("absent nodes", |it| u16::try_from(it).ok().map(NodeId))?,
            }));
        }
        let votes = [
            Votes::None,
            Votes::Ballots,
            Votes::Values,
            Votes::BareValues,
        ]
        .get(usize::from(kind));
        Ok(Transfer::Fetch(Fetch {
            shard,
            round,
            votes: *votes.ok_or(DecodeError::Malformed { what })?,
            after: input.bytes("row")?,
        }))
    }
}

/// Stands where a question says which votes it wants.
const PAGE: u8 = 0x80;
