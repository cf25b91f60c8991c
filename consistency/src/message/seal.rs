//! Messages with which the replicas of a region seal one writer's logs. See `replica/membership/seal.rs`.

use super::Run;
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{NodeId, ShardId};
use crate::version::{Ballot, Origin, Seq};

/// One word about several shards, each of which is decided by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sealing {
    /// Whose logs.
    pub writer: NodeId,
    /// The attempt.
    pub ballot: Ballot,
    /// What is said.
    pub step: SealStep,
    /// Of which shards, with as much as the step tells.
    pub tails: Vec<Tail>,
}

/// What is said about a seal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SealStep {
    /// Take nothing under a lower ballot, and tell how far you hold the logs.
    Prepare,
    /// So far, under this ballot.
    Promised,
    /// Hold the logs up to these ends, and no further.
    Accept,
    /// I hold them so far only: tell me again, with the entries.
    Lacks,
    /// I do.
    Accepted,
    /// A majority does: the logs are committed up to these ends.
    Chosen,
    /// I have promised this ballot.
    Refused,
}

/// A writer's logs in one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tail {
    /// Which shard.
    pub shard: ShardId,
    /// The ballot under which they were accepted; in a refusal the one that was promised.
    pub ballot: Ballot,
    /// The newest term of which they may have entries.
    pub term: Ballot,
    /// Whether the sender may have forgotten what it held.
    pub is_blank: bool,
    /// Where each ends.
    pub ends: Vec<(Origin, Seq)>,
    /// Entries that the receiver lacks.
    pub runs: Vec<Run>,
}

impl Tail {
    /// One that tells nothing but its shard.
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

    /// Where a log ends; one that is not named is empty.
    pub fn end(&self, origin: Origin) -> Seq {
        let named = self.ends.iter().find(|it| it.0 == origin);
        named.map_or(0, |it| it.1)
    }

    /// Takes of each log the longer one.
    pub fn lengthen(&mut self, other: &Tail) {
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
    /// Whether it tells what its sender will not take back, whatever happens to it.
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
