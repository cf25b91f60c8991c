//! Identifiers of writers and writes, and the order that decides which write wins.
//!
//! * An [`Origin`] is a node in one *incarnation*, which lasts until the node may have lost data. Each origin has one replication log
//!   per shard, and is the only writer of that log.
//! * A [`Dot`] identifies a log entry within a shard by its origin and sequence number (Almeida et al., 2014).
//! * A [`Ballot`] identifies one attempt to choose a strong value (CASPaxos, Rystsov 2018).
//! * A [`Stamp`] orders the writes to a register. It compares the number of strong writes seen before it compares
//!   timestamps, so a strong write beats every eventual write that had not seen it, regardless of clocks.
//! * A [`ShardEpoch`] separates votes that must not count toward the same quorum.

use crate::clock::Hlc;
use crate::key::NodeId;

/// A single writer: a node and the random number of one of its incarnations.
///
/// A node that may have lost data takes a new incarnation, so that no dot or ballot is ever used twice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Origin {
    /// The node.
    pub node: NodeId,
    /// A random number that is never zero.
    pub incarnation: u32,
}

/// A position in an origin's log of one shard. The first entry has seq 1; 0 means none.
pub type Seq = u64;

/// The ID of one log entry within its shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Dot {
    /// The origin that wrote the entry.
    pub origin: Origin,
    /// Its position in that origin's log.
    pub seq: Seq,
}

/// The ID of one Paxos attempt to choose the next strong value of a row. Ballots are ordered by `n`, and then by proposer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Ballot {
    /// The ballot number, which increases with every attempt. It is 0 only in [`Ballot::ZERO`].
    pub n: u64,
    /// The proposer. Its incarnation keeps ballots unique even if the node loses its data.
    pub origin: Origin,
}

impl Ballot {
    /// Below every real ballot: nothing promised, nothing accepted.
    pub const ZERO: Ballot = Ballot {
        n: 0,
        origin: Origin {
            node: NodeId(0),
            incarnation: 0,
        },
    };

    /// The same proposer's next ballot, with the number `n + 1`. Ballot numbers come from the proposer's clock, and the proposer reserves
    /// both `n` and `n + 1` when it creates a ballot. No other attempt therefore gets the returned number.
    pub fn following(self) -> Ballot {
        Ballot {
            n: self.n + 1,
            ..self
        }
    }
}

/// The source of a write: an operation in a strong batch, or a log entry.
///
/// The order of the variants matters: if two stamps have the same `strong_version` and timestamp, `Strong` sorts below `Entry`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub enum Tag {
    /// The operation at this index in the batch that was chosen under this ballot.
    Strong(Ballot, u16),
    /// The log entry with this ID.
    Entry(Dot),
}

/// The version of a register write, globally unique; the greatest wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash)]
pub struct Stamp {
    /// The number of strong writes that this write had seen, including itself if it is a strong write.
    pub strong_version: u32,
    /// The timestamp of the write.
    pub hlc: Hlc,
    /// The source of the write, which breaks ties.
    pub tag: Tag,
}

impl Stamp {
    /// The node that made the write.
    pub fn writer(&self) -> NodeId {
        match self.tag {
            Tag::Strong(ballot, _) => ballot.origin.node,
            Tag::Entry(dot) => dot.origin.node,
        }
    }

    /// Whether the quorum of one region chose the write. Every other chosen write has raised the strong version.
    pub fn is_regional(&self) -> bool {
        self.strong_version == 0 && matches!(self.tag, Tag::Strong(..))
    }

    /// The node that made an eventual or regional write. `None` for a strong write, which is never concurrent with a later write.
    pub(crate) fn concurrent_writer(&self) -> Option<NodeId> {
        (self.is_regional() || matches!(self.tag, Tag::Entry(_))).then(|| self.writer())
    }

    /// An order-preserving encoding: the bytes compare in the same way as the stamps.
    pub fn ordered_bytes(&self) -> [u8; STAMP_BYTES] {
        let mut out = [0; STAMP_BYTES];
        out[..4].copy_from_slice(&self.strong_version.to_be_bytes());
        out[4..12].copy_from_slice(&self.hlc.0.to_be_bytes());
        let (kind, number, origin, index) = match self.tag {
            Tag::Strong(ballot, index) => (0, ballot.n, ballot.origin, index),
            Tag::Entry(dot) => (1, dot.seq, dot.origin, 0),
        };
        out[12] = kind;
        // A dot compares by origin before seq, a ballot by number before origin.
        let (first, second) = if kind == 0 { (13, 21) } else { (19, 13) };
        out[first..first + 8].copy_from_slice(&number.to_be_bytes());
        out[second..second + 2].copy_from_slice(&origin.node.0.to_be_bytes());
        out[second + 2..second + 6].copy_from_slice(&origin.incarnation.to_be_bytes());
        out[27..29].copy_from_slice(&index.to_be_bytes());
        out
    }

    /// Extracts the strong version and the timestamp from bytes that start with a stamp's [encoding](Stamp::ordered_bytes), such as a
    /// register's etag. Returns `None` for the empty etag of a row that was never written.
    pub fn version_and_time(ordered: &[u8]) -> Option<(u32, Hlc)> {
        let strong_version = u32::from_be_bytes(*ordered.first_chunk()?);
        let hlc = u64::from_be_bytes(*ordered.get(4..)?.first_chunk()?);
        Some((strong_version, Hlc(hlc)))
    }

    /// Decodes bytes that start with a stamp's [encoding](Stamp::ordered_bytes). Returns `None` unless a quorum has chosen the write.
    pub fn of_chosen(ordered: &[u8]) -> Option<Stamp> {
        let bytes: &[u8; STAMP_BYTES] = ordered.first_chunk()?;
        let (strong_version, hlc) = Stamp::version_and_time(bytes)?;
        let ballot = Ballot {
            n: u64::from_be_bytes(*bytes[13..].first_chunk()?),
            origin: Origin {
                node: NodeId(u16::from_be_bytes(*bytes[21..].first_chunk()?)),
                incarnation: u32::from_be_bytes(*bytes[23..].first_chunk()?),
            },
        };
        let index = u16::from_be_bytes(*bytes[27..].first_chunk()?);
        (bytes[12] == 0).then_some(Stamp {
            strong_version,
            hlc,
            tag: Tag::Strong(ballot, index),
        })
    }

    /// Extracts the timestamp and the writer from bytes that start with a stamp's [encoding](Stamp::ordered_bytes).
    pub(crate) fn written(ordered: &[u8]) -> Option<(Hlc, NodeId)> {
        let node = if *ordered.get(12)? == 0 { 21 } else { 13 };
        let (_, hlc) = Stamp::version_and_time(ordered)?;
        let node = u16::from_be_bytes(*ordered.get(node..)?.first_chunk()?);
        Some((hlc, NodeId(node)))
    }
}

/// Length of [`Stamp::ordered_bytes`].
pub const STAMP_BYTES: usize = 29;

/// The version of a shard's set of voting replicas. Votes from different epochs never count toward the same quorum.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Hash, Default)]
pub struct ShardEpoch {
    /// The epoch number, which increases with every change of voters.
    pub n: u64,
    /// The node that proposed the epoch. It breaks ties between two proposals of the same `n`.
    pub proposer: u16,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn origins() -> impl Strategy<Value = Origin> {
        (0u16..3, 1u32..3).prop_map(|(node, incarnation)| Origin {
            node: NodeId(node),
            incarnation,
        })
    }

    fn stamps() -> impl Strategy<Value = Stamp> {
        let tag = prop_oneof![
            (1u64..4, origins(), 0u16..3)
                .prop_map(|(n, origin, index)| Tag::Strong(Ballot { n, origin }, index)),
            (1u64..4, origins()).prop_map(|(seq, origin)| Tag::Entry(Dot { origin, seq })),
        ];
        (0u32..3, 0u64..3, tag).prop_map(|(strong_version, hlc, tag)| Stamp {
            strong_version,
            hlc: Hlc(hlc),
            tag,
        })
    }

    proptest! {
        #[test]
        fn encoded_stamps_sort_in_the_same_order_as_the_stamps(a in stamps(), b in stamps()) {
            prop_assert_eq!(a.ordered_bytes().cmp(&b.ordered_bytes()), a.cmp(&b));
        }

        #[test]
        fn encoded_stamps_keep_their_version_time_and_writer(stamp in stamps()) {
            let bytes = stamp.ordered_bytes();
            prop_assert_eq!(Stamp::version_and_time(&bytes), Some((stamp.strong_version, stamp.hlc)));
            prop_assert_eq!(Stamp::written(&bytes), Some((stamp.hlc, stamp.writer())));
            prop_assert_eq!(Stamp::of_chosen(&bytes), matches!(stamp.tag, Tag::Strong(..)).then_some(stamp));
        }
    }

    #[test]
    fn strong_write_sorts_below_a_log_entry_with_the_same_version_and_timestamp() {
        let origin = Origin {
            node: NodeId(9),
            incarnation: 9,
        };
        let low = Origin {
            node: NodeId(0),
            incarnation: 1,
        };
        let stamp = |tag| Stamp {
            strong_version: 1,
            hlc: Hlc(5),
            tag,
        };
        let ballot = stamp(Tag::Strong(Ballot { n: 99, origin }, 7));
        assert!(
            ballot
                < stamp(Tag::Entry(Dot {
                    origin: low,
                    seq: 1
                }))
        );
    }
}
