//! The acceptor state for the seals of one shard: the promised and accepted ballots for each writer in this node's region. A *seal* is a
//! Paxos decision of a region's replicas about where one writer's logs end. A writer appends entries in a *term*, a ballot under which it
//! has sealed its own logs. `membership/seal.rs` explains the protocol.

use std::collections::BTreeMap;

use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::key::NodeId;
use crate::message::Sealing;
use crate::version::{Ballot, Origin};

/// Identifies one attempt to seal the logs of a writer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SealAttemptId {
    pub(crate) writer: NodeId,
    pub(crate) ballot: Ballot,
}

impl SealAttemptId {
    /// Returns the attempt that a message belongs to.
    pub(crate) fn of(message: &Sealing) -> SealAttemptId {
        SealAttemptId {
            writer: message.writer,
            ballot: message.ballot,
        }
    }
}

/// The seal state for one writer. Every writer begins in the term [`Ballot::ZERO`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Seal {
    /// The highest promised ballot. Lower ballots are rejected.
    pub(crate) promised: Ballot,
    /// The ballot under which this node stores the writer's unapplied entries.
    pub(crate) accepted: Ballot,
    /// The writer's *term*: the newest of the writer's own ballots that is known to be chosen.
    pub(crate) term: Ballot,
    /// The rebalancing stage in which this node learned that a seal was chosen. For a peer's logs, the field is set only if a node other
    /// than that peer proposed the seal, and is cleared when this node promises the peer a new term. While it is set, this node *vouches*
    /// for the peer: its heartbeats state that the peer has written nothing beyond the seal (`sessions/vouching.rs`).
    pub(crate) chosen_in: Option<u64>,
}

impl Default for Seal {
    fn default() -> Seal {
        Seal {
            promised: Ballot::ZERO,
            accepted: Ballot::ZERO,
            term: Ballot::ZERO,
            chosen_in: None,
        }
    }
}

impl Seal {
    /// Whether the term is still open for new entries.
    pub(crate) fn is_open(&self) -> bool {
        self.promised == self.term
    }
}

/// The seal state for each writer of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Seals(pub(crate) BTreeMap<NodeId, Seal>);

impl Seals {
    pub(crate) fn of(&self, writer: NodeId) -> Seal {
        self.0.get(&writer).copied().unwrap_or_default()
    }

    /// The other writers for which this node *vouches*: its heartbeats state that they have written nothing beyond their seals
    /// (`sessions/vouching.rs`).
    pub(crate) fn vouched_by(&self, me: NodeId) -> impl Iterator<Item = NodeId> + '_ {
        let vouches = move |it: &(&NodeId, &Seal)| *it.0 != me && it.1.chosen_in.is_some();
        self.0.iter().filter(vouches).map(|it| *it.0)
    }
}

/// The proposer ID in the ballots with which `node` seals logs. No log has this ID as its `Origin`, so a heartbeat also lists it as a
/// marker that `node` has written nothing beyond its seal.
pub(crate) fn sealer(node: NodeId) -> Origin {
    Origin {
        node,
        incarnation: 0,
    }
}

/// The ballot of a writer's term with the number `n`.
pub(crate) fn term_of(writer: NodeId, n: u64) -> Ballot {
    match n {
        0 => Ballot::ZERO,
        n => Ballot {
            n,
            origin: sealer(writer),
        },
    }
}

impl Encode for Seal {
    fn encode(&self, out: &mut Encoder) {
        for ballot in [self.promised, self.accepted, self.term] {
            out.put(&ballot);
        }
        out.option(self.chosen_in.as_ref());
    }
    fn decode(input: &mut Decoder) -> Decoded<Seal> {
        Ok(Seal {
            promised: input.get()?,
            accepted: input.get()?,
            term: input.get()?,
            chosen_in: input.option()?,
        })
    }
}

impl Encode for Seals {
    fn encode(&self, out: &mut Encoder) {
        out.list(self.0.iter().map(|(node, it)| (u64::from(node.0), *it)));
    }
    fn decode(input: &mut Decoder) -> Decoded<Seals> {
        let node = |number| u16::try_from(number).ok().map(NodeId);
        Ok(Seals(BTreeMap::from_iter(input.map("seals", node)?)))
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Seal, Seals);
