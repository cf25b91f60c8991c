//! Messages with which the replicas of a region seal one writer's logs. See `replica/membership/seal.rs`.
//!
//! A *writer* is a replica that appends to its own replication logs. A *seal* is a Paxos decision about where the writer's logs end. A
//! *term* is a period in which the writer appends under one ballot, and a seal ends it.

use super::Run;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, ShardId};
use crate::version::{Ballot, Origin, Seq};

/// A message about the seals of several shards. Each shard is decided independently.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sealing {
    /// The node whose logs are being sealed.
    pub writer: NodeId,
    /// The ballot of the attempt.
    pub ballot: Ballot,
    /// The kind of message.
    pub step: SealStep,
    /// The state of the writer's logs in each shard that the message is about. The kind of message determines which fields are used.
    pub tails: Vec<Tail>,
}

/// The kind of a seal message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SealStep {
    /// Asks a replica to reject lower ballots, and to report its positions in the logs.
    Prepare,
    /// The sender has promised the ballot, and reports its positions.
    Promised,
    /// Asks a replica to store the logs up to exactly these ends.
    Accept,
    /// The sender has the logs only up to these positions, so the accept request must be sent again with the missing entries.
    Lacks,
    /// The sender has stored the logs up to the proposed ends.
    Accepted,
    /// A majority has accepted, so the logs are committed up to these ends.
    Chosen,
    /// The sender rejects the request, because it has promised another ballot.
    Refused,
}

/// A writer's logs in one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tail {
    /// The shard.
    pub shard: ShardId,
    /// The ballot under which the ends were accepted. In a rejection, the promised ballot.
    pub ballot: Ballot,
    /// The newest term from which the logs may contain entries.
    pub term: Ballot,
    /// Whether the sender may have lost entries that it once had.
    pub is_blank: bool,
    /// The end of each log.
    pub ends: Vec<(Origin, Seq)>,
    /// Entries that the receiver lacks.
    pub runs: Vec<Run>,
}

impl Tail {
    /// Creates an empty tail for a shard.
    pub fn of(shard: ShardId) -> Tail {
        Tail {
            shard,
            ballot: Ballot::ZERO,
            term: Ballot::ZERO,
            is_blank: false,
            ends: Vec::new(),
            runs: Vec::new(),
        }
    }

    /// The end of a log, or 0 if the log is not listed.
    pub fn end(&self, origin: Origin) -> Seq {
        let named = self.ends.iter().find(|it| it.0 == origin);
        named.map_or(0, |it| it.1)
    }

    /// Extends each log to its end in `other`, if that end is higher.
    pub(crate) fn lengthen(&mut self, other: &Tail) {
        self.term = self.term.max(other.term);
        for (origin, end) in &other.ends {
            match self.ends.iter_mut().find(|it| it.0 == *origin) {
                Some(known) => known.1 = known.1.max(*end),
                None => self.ends.push((*origin, *end)),
            }
        }
    }
}

impl Sealing {
    /// Whether the message is a vote, which binds its sender even after a crash.
    pub fn is_vote(&self) -> bool {
        matches!(self.step, SealStep::Promised | SealStep::Accepted)
    }
}

const STEPS: [SealStep; 7] = [
    SealStep::Prepare,
    SealStep::Promised,
    SealStep::Accept,
    SealStep::Lacks,
    SealStep::Accepted,
    SealStep::Chosen,
    SealStep::Refused,
];

impl Encode for Sealing {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.writer.0.into());
        out.put(&self.ballot);
        out.u8(self.step as u8);
        out.list(self.tails.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<Sealing> {
        let what = "seal step";
        Ok(Sealing {
            writer: NodeId(input.small("writer")?),
            ballot: input.get()?,
            step: *STEPS
                .get(usize::from(input.u8(what)?))
                .ok_or(DecodeError::Malformed { what })?,
            tails: input.list("tails")?,
        })
    }
}

impl Encode for Tail {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.shard);
        out.put(&(self.ballot, self.term));
        out.bool(self.is_blank);
        out.list(self.ends.iter().copied());
        out.list(self.runs.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<Tail> {
        Ok(Tail {
            shard: input.get()?,
            ballot: input.get()?,
            term: input.get()?,
            is_blank: input.bool("blank")?,
            ends: input.list("ends")?,
            runs: input.list("entries")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Sealing, Tail);
