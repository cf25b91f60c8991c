//! The messages of seals: W1 to W4. The value of a ballot is the list of log ends.
//!
//! | Exception | Reason |
//! | --- | --- |
//! | The node has lost data in between, or is recovering. | Each attempt to recover discards the node's seals. |
//! | The messages are from different rebalancing stages. | A replica deletes the seal of a node that has stopped being a writer. |

use hansa_consistency::key::{NodeId, ShardId};
use hansa_consistency::message::{Message, SealStep, Sealing, Tail};
use hansa_consistency::version::{Ballot, Origin, Seq};

use super::acceptors::{Acceptors, Votes};
use super::proposers::Values;
use super::senders::Sent;
use super::{Check, Rule};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct SealAcceptor {
    node: NodeId,
    shard: ShardId,
    writer: NodeId,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct SealProposal {
    shard: ShardId,
    writer: NodeId,
    ballot: Ballot,
    /// The proposer's losses. The ballots of seals have no incarnation, so they can repeat after a loss.
    losses: u64,
}

/// The announced state of all seals.
#[derive(Debug, Default)]
pub(super) struct Seals {
    acceptors: Acceptors<SealAcceptor>,
    ends: Values<SealProposal, Vec<(Origin, Seq)>>,
}

impl Seals {
    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        let Message::Seal(sealing) = message else {
            return;
        };
        for tail in &sealing.tails {
            let mut votes = Votes::default();
            match sealing.step {
                SealStep::Promised => {
                    votes.reports = Some(tail.ballot);
                    votes.promises = Some(sealing.ballot);
                    // The acceptor repeats its promise with the entries that the proposer lacks.
                    votes.may_repeat = true;
                    self.check_votes(check, sealing, tail, votes);
                }
                SealStep::Accepted => {
                    votes.accepts = Some(sealing.ballot);
                    self.check_votes(check, sealing, tail, votes);
                }
                SealStep::Accept => self.check_ends(check, sealing, tail),
                // A writer omits the ends when it reminds a replica of its term.
                SealStep::Chosen if !tail.ends.is_empty() => self.check_ends(check, sealing, tail),
                _ => {}
            }
        }
    }

    fn check_votes(&mut self, check: &mut Check<'_>, sealing: &Sealing, tail: &Tail, votes: Votes) {
        let (now, placements) = (check.sent, check.placements);
        if now.is_recovering {
            return;
        }
        let key = SealAcceptor {
            node: now.node,
            shard: tail.shard,
            writer: sealing.writer,
        };
        let binds = |_: Rule, at: &Sent| {
            at.losses == now.losses && placements.is_same_stage(at.version, now.version)
        };
        self.acceptors.observe(check, &key, votes, binds);
    }

    fn check_ends(&mut self, check: &mut Check<'_>, sealing: &Sealing, tail: &Tail) {
        let key = SealProposal {
            shard: tail.shard,
            writer: sealing.writer,
            ballot: sealing.ballot,
            losses: check.sent.losses,
        };
        self.ends.observe(check, key, &tail.ends, PartialEq::eq);
    }
}
