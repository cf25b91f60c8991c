//! The Paxos messages with which the replicas of a region decide their next roster.
//!
//! A *roster* lists the replicas that may write, and the positions at which closed logs end (see `roster.rs`). A *term* is one period in
//! which a replica may write. To *fence* a replica is to reject its log entries from then on.
//!
//! The messages use the storage encoding, so a node can store and relay a roster unchanged.

use std::sync::Arc;

use bytes::Bytes;

use super::{End, Ends, Roster, Version, ends_from};
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{KeyspaceId, ShardId};
use crate::version::{Ballot, Origin, Seq};

/// The last entries of a log that is being closed, whether or not they are committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tail {
    /// The shard.
    pub shard: ShardId,
    /// The writer of the log.
    pub origin: Origin,
    /// The term of the log.
    pub term: Version,
    /// The sequence number of the first entry.
    pub first: Seq,
    /// The entries, as stored.
    pub entries: Vec<Bytes>,
}

/// One message about a roster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decree {
    /// Asks a replica to promise a ballot for the roster after `known`, and to fence all replicas for all terms so far.
    Last {
        /// The ballot, which identifies the proposal in every response.
        ballot: Ballot,
        /// The newest roster that the sender knows to be chosen.
        known: Arc<Roster>,
    },
    /// The replica has promised the ballot.
    Promised {
        /// The ballot promised.
        ballot: Ballot,
        /// The ballot and roster that the sender has accepted for the same version, if any.
        accepted: Option<(Ballot, Arc<Roster>)>,
        /// The sender's positions in the logs that will end.
        held: Ends,
    },
    /// Asks a replica to accept a roster.
    Accept {
        /// The ballot of the proposal.
        ballot: Ballot,
        /// The roster.
        roster: Arc<Roster>,
    },
    /// The replica has accepted the roster.
    Accepted {
        /// The ballot.
        ballot: Ballot,
    },
    /// The replica rejected the ballot, because it has promised a higher one or a newer roster is chosen.
    Refused {
        /// The rejected ballot.
        ballot: Ballot,
        /// The higher ballot that the sender has promised.
        promised: Ballot,
        /// The newest roster that the sender knows to be chosen.
        known: Arc<Roster>,
    },
    /// Requests the entries between the sender's position in each of these logs and the end of that log.
    Lacks {
        /// The sender's positions in the logs.
        held: Ends,
    },
    /// The entries that `Lacks` requested.
    Tails {
        /// The entries of each log.
        tails: Vec<Tail>,
    },
    /// The sender has fenced the receiver, and rejects the entries that the receiver wrote in this term. Only release 0.5.0 sends this
    /// message, and it needs no reaction.
    Fenced {
        /// The shard of the rejected entries.
        shard: ShardId,
        /// The term.
        term: Version,
    },
}

impl Decree {
    /// Whether the message is a vote, which binds its sender even after a crash.
    pub fn is_vote(&self) -> bool {
        matches!(self, Decree::Promised { .. } | Decree::Accepted { .. })
    }
}

fn put_shard(out: &mut Encoder, shard: ShardId) {
    out.number(u64::from(shard.keyspace.0));
    out.number(u64::from(shard.index));
}

fn shard(input: &mut Decoder) -> Decoded<ShardId> {
    Ok(ShardId {
        keyspace: KeyspaceId(input.small("keyspace")?),
        index: input.small("shard")?,
    })
}

fn put_ends(out: &mut Encoder, ends: &Ends) {
    out.list(ends.iter().map(|(log, seq)| End(*log, *seq)));
}

impl Encode for Tail {
    fn encode(&self, out: &mut Encoder) {
        put_shard(out, self.shard);
        out.put(&self.origin);
        out.number(self.term);
        out.number(self.first);
        out.list(self.entries.iter().cloned());
    }
    fn decode(input: &mut Decoder) -> Decoded<Tail> {
        Ok(Tail {
            shard: shard(input)?,
            origin: input.get()?,
            term: input.number("term")?,
            first: input.number("first entry")?,
            entries: input.list("entries")?,
        })
    }
}

impl Encode for Decree {
    fn encode(&self, out: &mut Encoder) {
        match self {
            Decree::Promised {
                ballot,
                accepted,
                held,
            } => {
                out.u8(1);
                out.put(ballot);
                out.bool(accepted.is_some());
                if let Some((ballot, roster)) = accepted {
                    out.put(ballot);
                    out.put(roster.as_ref());
                }
                put_ends(out, held);
            }
            Decree::Accept { ballot, roster } => {
                out.u8(2);
                out.put(ballot);
                out.put(roster.as_ref());
            }
            Decree::Accepted { ballot } => {
                out.u8(3);
                out.put(ballot);
            }
            Decree::Refused {
                ballot,
                promised,
                known,
            } => {
                out.u8(4);
                out.put(ballot);
                out.put(promised);
                out.put(known.as_ref());
            }
            Decree::Lacks { held } => {
                out.u8(5);
                put_ends(out, held);
            }
            Decree::Tails { tails } => {
                out.u8(6);
                out.list(tails.iter().cloned());
            }
            Decree::Fenced { shard, term } => {
                out.u8(7);
                put_shard(out, *shard);
                out.number(*term);
            }
            Decree::Last { ballot, known } => {
                out.u8(8);
                out.put(ballot);
                out.put(known.as_ref());
            }
        }
    }

    fn decode(input: &mut Decoder) -> Decoded<Decree> {
        let what = "roster message";
        Ok(match input.u8(what)? {
            // Release 0.5.0 uses this tag to finish an accepted roster. It asks for at most one fence, and further fences are harmless.
            0 => {
                let (ballot, known) = (input.get()?, Arc::new(input.get()?));
                input.option::<u64>()?;
                Decree::Last { ballot, known }
            }
            1 => Decree::Promised {
                ballot: input.get()?,
                accepted: match input.bool("accepted roster")? {
                    true => Some((input.get()?, Arc::new(input.get()?))),
                    false => None,
                },
                held: ends_from(input)?,
            },
            2 => Decree::Accept {
                ballot: input.get()?,
                roster: Arc::new(input.get()?),
            },
            3 => Decree::Accepted {
                ballot: input.get()?,
            },
            4 => Decree::Refused {
                ballot: input.get()?,
                promised: input.get()?,
                known: Arc::new(input.get()?),
            },
            5 => Decree::Lacks {
                held: ends_from(input)?,
            },
            6 => Decree::Tails {
                tails: input.list("log ends")?,
            },
            7 => Decree::Fenced {
                shard: shard(input)?,
                term: input.number("term")?,
            },
            8 => Decree::Last {
                ballot: input.get()?,
                known: Arc::new(input.get()?),
            },
            _ => return Err(DecodeError::Malformed { what }),
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Tail, Decree);
