//! The log positions that replicas announce: W9.
//!
//! | Exception | Reason |
//! | --- | --- |
//! | The replica has lost data in between. | It fetches the entries again. |
//! | Rebalancing may have deleted the shard at the replica. | It copies the shard again. |
//! | Two acknowledgements within a region differ in their term or configuration version. | A seal removes void entries. |
//! | An acknowledgement within a region has the term 0. | A roster removes void entries without changing that number. |
//!
//! The positions in a pull are not checked, because a pull does not wait for them to be durable.

use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::message::Message;
use hansa_consistency::version::{Origin, Seq};

use super::marks::Marks;
use super::senders::Sent;
use super::{Check, Rule};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Applied,
    /// Acknowledged to a writer in another region.
    Acknowledged,
    /// Acknowledged to a writer in the same region.
    AcknowledgedInTerm {
        term: u64,
        version: u64,
    },
}

/// The highest position that each replica has announced in each log.
#[derive(Debug, Default)]
pub(super) struct Positions(Marks<(NodeId, ShardId, Origin, Kind), Seq>);

impl Positions {
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        match message {
            Message::Acknowledge {
                shard,
                origin,
                seq,
                continuation,
            } => {
                let kind = match *continuation {
                    0 if check.placements.are_apart(check.sent.node, origin.node) => {
                        Kind::Acknowledged
                    }
                    0 => return,
                    term => Kind::AcknowledgedInTerm {
                        term,
                        version: check.sent.version,
                    },
                };
                self.check_position(check, *shard, *origin, kind, *seq);
            }
            Message::Committed {
                shard, origin, seq, ..
            } => self.check_position(check, *shard, *origin, Kind::Applied, *seq),
            Message::ExchangeReply { vectors } => {
                for (shard, prefixes) in vectors {
                    for prefix in prefixes {
                        self.check_position(
                            check,
                            *shard,
                            prefix.origin,
                            Kind::Applied,
                            prefix.seq,
                        );
                    }
                }
            }
            _ => {}
        }
    }

    fn check_position(
        &mut self,
        check: &mut Check<'_>,
        shard: ShardId,
        origin: Origin,
        kind: Kind,
        seq: Seq,
    ) {
        let (now, placements) = (check.sent, check.placements);
        let key = (now.node, shard, origin, kind);
        let is_higher = |it: Seq, at: &Sent| it > seq && at.precedes(&now);
        let binds = |at: &Sent| {
            at.losses == now.losses
                && placements.kept_shard(now.node, shard, at.version, now.version)
        };
        if let Some((known, at)) = self.0.contradicted(&key, is_higher, binds) {
            let problem = format!(
                "the position of {origin:?} in {shard:?} ({kind:?}) goes back from {known} to {seq}"
            );
            check.report(Rule::Position, &problem, Some(at));
        }
        self.0.raise(&key, seq, now);
    }
}
