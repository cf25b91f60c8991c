//! Requests for a shard's state from its replicas, and their replies. See `replica/membership/transfer.rs`.

use std::sync::Arc;

use bytes::Bytes;

use super::{Prefix, Run, Statement};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, Row, ShardId};
use crate::register::{StrongValue, Watermark};
use crate::roster::{Acceptor, Roster};
use crate::version::{Ballot, Origin, Seq, ShardEpoch};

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

/// What a question is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Need {
    /// The stage of a move. Voters answer, when they have done their part of it.
    Stage,
    /// The asker has lost data, and is to show the shard again. Everybody answers.
    Rows,
    /// It is to vote again. Voters answer.
    Votes(Rejoin),
}

/// On what terms a node that has lost data is to vote again.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejoin {
    /// In this epoch: the receiver adopts it before it answers.
    pub epoch: ShardEpoch,
    /// A ballot of the sender. A receiver of its region promises it for their next roster.
    pub ballot: Ballot,
    /// How far the sender holds its own logs.
    pub logs: Vec<Prefix>,
}

/// What a voter has kept of a node's lost store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    /// How far it holds the node's logs; 0 of those that it was only told of.
    pub logs: Vec<Prefix>,
    /// Entries of them that it holds beyond what the node does and that are not known to be committed.
    pub tails: Vec<Run>,
    /// Everything that the node wrote with a clock up to this is among what it holds.
    pub closed: Hlc,
    /// The highest store sequence of the node that it saw.
    pub seen: u64,
    /// What it promised and accepted of the next roster that it keeps with the node.
    pub acceptor: Option<Acceptor>,
    /// The newest one that it knows to be chosen.
    pub roster: Option<Arc<Roster>>,
}

/// A question.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// About which shard.
    pub shard: ShardId,
    /// The asker's number for it.
    pub round: u64,
    /// What it is for.
    pub need: Need,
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
    /// The sender's epoch. Where [`Rejoin`] has named an older one, the page is empty.
    pub epoch: ShardEpoch,
    /// In order of rows.
    pub votes: Vec<Voted>,
    /// Behind which storage key there are more; `None` on the last page.
    pub next: Option<Bytes>,
    /// How far the asker has to apply each log to have what the sender has.
    pub logs: Vec<(Origin, Seq)>,
    /// What stands in for the slots that it has dropped.
    pub watermark: Watermark,
    /// Up to when it has retired deleted rows.
    pub retired: Hlc,
    /// The closed timestamps of absent nodes.
    pub statements: Vec<Statement>,
    /// What it has seen of them.
    pub seen: Vec<(NodeId, Seen)>,
    /// With the last page for [`Need::Votes`].
    pub remains: Option<Box<Remains>>,
}

impl Page {
    /// A last page that tells nothing.
    pub fn empty(shard: ShardId, round: u64, epoch: ShardEpoch) -> Page {
        Page {
            shard,
            round,
            epoch,
            votes: Vec::new(),
            next: None,
            logs: Vec::new(),
            watermark: Watermark::default(),
            retired: Hlc::ZERO,
            statements: Vec::new(),
            seen: Vec::new(),
            remains: None,
        }
    }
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

impl Encode for Prefix {
    fn encode(&self, out: &mut Encoder) {
        out.put(&(self.origin, self.seq));
    }
    fn decode(input: &mut Decoder) -> Decoded<Prefix> {
        input.get().map(|(origin, seq)| Prefix { origin, seq })
    }
}

impl Encode for Run {
    fn encode(&self, out: &mut Encoder) {
        out.put(&(self.origin, self.first));
        out.list(self.entries.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<Run> {
        let (origin, first) = input.get()?;
        Ok(Run {
            origin,
            first,
            entries: input.list("entries")?,
        })
    }
}

impl Encode for Need {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Need::Stage => out.u8(0),
            Need::Rows => out.u8(1),
            Need::Votes(it) => {
                out.u8(2);
                out.put(&(it.epoch, it.ballot));
                out.list(it.logs.iter().copied());
            }
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Need> {
        let what = "transfer request type";
        match input.u8(what)? {
            0 => Ok(Need::Stage),
            1 => Ok(Need::Rows),
            2 => Ok(Need::Votes(Rejoin {
                epoch: input.get()?,
                ballot: input.get()?,
                logs: input.list("logs")?,
            })),
            _ => Err(DecodeError::Malformed { what }),
        }
    }
}

impl Encode for Remains {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.logs.iter().copied());
        out.list(self.tails.iter().cloned());
        out.put(&(self.closed, self.seen));
        out.option(self.acceptor.as_ref());
        out.option(self.roster.as_deref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Remains> {
        Ok(Remains {
            logs: input.list("logs")?,
            tails: input.list("tails")?,
            closed: input.get()?,
            seen: input.get()?,
            acceptor: input.option()?,
            roster: input.option()?.map(Arc::new),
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
                out.put(&it.need);
                out.bytes(&it.after);
            }
            Transfer::Page(it) => {
                out.number(it.round);
                out.u8(PAGE);
                out.put(&it.epoch);
                out.list(it.votes.iter().cloned());
                out.option(it.next.as_ref());
                out.list(it.logs.iter().copied());
                out.put(&it.watermark);
                out.put(&it.retired);
                out.list(it.statements.iter().cloned());
                out.list(it.seen.iter().map(|(node, it)| (u64::from(node.0), *it)));
                out.option(it.remains.as_deref());
            }
        }
    }

    fn decode(input: &mut Decoder) -> Decoded<Transfer> {
        let what = "transfer message";
        let (shard, round, kind) = (input.get()?, input.number("round")?, input.u8(what)?);
        if kind == PAGE {
            return Ok(Transfer::Page(Page {
                shard,
                round,
                epoch: input.get()?,
                votes: input.list("votes")?,
                next: input.option()?,
                logs: input.list("logs")?,
                watermark: input.get()?,
                retired: input.get()?,
                statements: input.list("closed timestamps")?,
                seen: input.map("absent nodes", |it| u16::try_from(it).ok().map(NodeId))?,
                remains: input.option()?.map(Box::new),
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
            need: input.get()?,
            after: input.bytes("row")?,
        }))
    }
}

/// Stands where a question says which votes it wants.
const PAGE: u8 = 0x80;

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(
    Seen, Voted, Statement, Prefix, Run, Need, Remains, Transfer
);
