//! Requests for a shard's state from its replicas, and their replies. See `replica/membership/transfer.rs`.
//!
//! A *vote* is a promise or an accepted value, and a *slot* holds a replica's votes on one row. Votes from different *shard epochs* never
//! count together. A node's *store sequence* is a counter that increases as the node writes, which lets peers detect a disk that was
//! emptied or rolled back. In stored format 1, a *roster* is the versioned list of a region's replicas that may write.

use std::sync::Arc;

use bytes::Bytes;

use super::{Prefix, Run, Statement};
use crate::clock::Hlc;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, Row, ShardId};
use crate::register::{StrongValue, Watermark};
use crate::roster::{Acceptor, Roster};
use crate::version::{Ballot, Origin, Seq, ShardEpoch};

/// How much of each vote a request asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Votes {
    /// No votes.
    None,
    /// The ballots under which values were accepted.
    Ballots,
    /// The ballots and the values.
    Values,
    /// Like `Values`, but if a value's state equals the sender's row, only a digest of the state is sent. The requester has already
    /// copied the rows.
    BareValues,
}

/// The purpose of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Need {
    /// The requester is completing a rebalancing stage. Voters respond once they have completed their part of the stage.
    Stage,
    /// The requester has lost data, and needs the rows to serve the shard again. All replicas respond.
    Rows,
    /// The requester has lost data, and needs the votes to vote again. Only voters respond.
    Votes(Rejoin),
}

/// The parameters with which a node that has lost data resumes voting.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rejoin {
    /// The shard epoch in which the sender will vote. The receiver adopts it before it responds.
    pub epoch: ShardEpoch,
    /// A ballot of the sender. A receiver in the same region promises this ballot for the next roster of their replica set.
    pub ballot: Ballot,
    /// The sender's positions in its own logs.
    pub logs: Vec<Prefix>,
}

/// What a voter knows about a node that has lost its data: the state of that node's logs, and the roster that they share.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remains {
    /// The voter's positions in the node's logs. The position is 0 for a log that the voter has only heard of.
    pub logs: Vec<Prefix>,
    /// The entries of those logs that the voter has stored but does not know to be committed. Entries that the node already has are
    /// omitted.
    pub tails: Vec<Run>,
    /// The voter has everything that the node wrote up to this time.
    pub closed: Hlc,
    /// The node's highest store sequence that the voter has seen.
    pub seen: u64,
    /// The voter's votes on the next roster that it shares with the node.
    pub acceptor: Option<Acceptor>,
    /// The newest roster that the voter knows to be chosen.
    pub roster: Option<Arc<Roster>>,
}

/// A request for one page of a shard's state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetch {
    /// The shard.
    pub shard: ShardId,
    /// The request's number, which the reply repeats.
    pub round: u64,
    /// The purpose of the request.
    pub need: Need,
    /// Which votes are wanted.
    pub votes: Votes,
    /// The request is for the votes after this storage key.
    pub after: Bytes,
}

/// A replica's accepted ballot and value for a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Voted {
    /// The row.
    pub row: Row,
    /// The accepted ballot.
    pub ballot: Ballot,
    /// The value, if it was requested.
    pub value: Option<Arc<StrongValue>>,
    /// If the value's state is omitted, the digest of the state's encoding.
    pub bare: Option<u128>,
}

/// The start numbers and store sequences that a node has seen from a peer. A peer's start number increases with each restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// Messages with a lower start number are dropped.
    pub fence: u64,
    /// The highest start number seen. Store sequences from this start are tracked separately from those of earlier starts.
    pub start: u64,
    /// The highest store sequence seen with a start number below `start`.
    pub before: u64,
    /// The highest store sequence seen with any start number.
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

/// The response to a [`Fetch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The shard.
    pub shard: ShardId,
    /// The number of the request.
    pub round: u64,
    /// The sender's epoch. If [`Rejoin`] specified an older epoch, the page is empty.
    pub epoch: ShardEpoch,
    /// The votes, in row order.
    pub votes: Vec<Voted>,
    /// The storage key after which the next page starts, or `None` on the last page.
    pub next: Option<Bytes>,
    /// The position up to which the requester must apply each log to match the sender.
    pub logs: Vec<(Origin, Seq)>,
    /// Upper bounds on the ballots, versions and request IDs in the slots that the sender has garbage-collected.
    pub watermark: Watermark,
    /// The time up to which the sender has *retired* tombstones, which means that it has marked them as ready for removal.
    pub retired: Hlc,
    /// For each absent node, the time up to which the sender has all of that node's writes. An *absent* node is an unreachable node that a
    /// rebalancing continues without.
    pub statements: Vec<Statement>,
    /// The start numbers and store sequences that the sender has seen from absent nodes (see `statements`).
    pub seen: Vec<(NodeId, Seen)>,
    /// The sender's knowledge of the requester's logs. It is present only on the last page of a response to [`Need::Votes`].
    pub remains: Option<Box<Remains>>,
}

impl Page {
    /// Creates an empty last page.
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

/// A message of a shard transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Transfer {
    /// A request for a page.
    Fetch(Fetch),
    /// The response to a request.
    Page(Page),
}

impl Transfer {
    /// The shard that the message refers to.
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

/// The tag of a page. It takes the place of the [`Votes`] byte of a request.
const PAGE: u8 = 0x80;

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(
    Seen, Voted, Statement, Prefix, Run, Need, Remains, Transfer
);
