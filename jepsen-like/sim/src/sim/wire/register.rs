//! The messages of the strong register: W1 to W4, W6 and W7.
//!
//! | Exception | Rules | Reason |
//! | --- | --- | --- |
//! | The votes are in different shard epochs. | W1 to W3 | A node that lost data recovers its votes in a new epoch. |
//! | The node's store was replaced. | W1 to W3, W7 | The node can vote until a peer reveals the loss. |
//! | Rebalancing may have deleted the shard at the node. | W1 to W3, W7 | The slots and the epoch are deleted with the shard. |
//! | The node restarted, and a shard transfer sent it the ballot. | W1 | The restart promise does not apply to a copied chosen value. |
//! | A tombstone collection named the row, and the node reports no value. | W3 | The watermark keeps only the promise. |
//! | The node's row has shown a higher ballot as chosen, and the node reports no value. | W3 | A superseded vote is discarded. |
//!
//! A lost tail is not an exception. The sequence file covers every vote, so the node either keeps its votes or gets a new incarnation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{NodeId, Row, ShardId};
use hansa_consistency::message::{Message, Transfer, Vote};
use hansa_consistency::quorum::Tally;
use hansa_consistency::register::StrongValue;
use hansa_consistency::version::{Ballot, ShardEpoch};

use super::acceptors::{Acceptors, Votes};
use super::marks::Marks;
use super::proposers::Values;
use super::senders::Sent;
use super::{Check, Rule};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct RowAcceptor {
    node: NodeId,
    row: Row,
    epoch: ShardEpoch,
}

/// The announced state of the strong register.
#[derive(Debug, Default)]
pub(super) struct Register {
    acceptors: Acceptors<RowAcceptor>,
    epochs: Marks<(NodeId, ShardId), ShardEpoch>,
    values: Values<(Row, Ballot), Arc<StrongValue>>,
    /// The next ballot that the accept request of each ballot reserves.
    reserved: BTreeMap<(Row, Ballot), Ballot>,
    /// The nodes that have promised each ballot.
    promisers: BTreeMap<(Row, Ballot, ShardEpoch), Tally>,
    /// The rows that a tombstone collection has named.
    collected: BTreeSet<Row>,
    /// The highest ballot that each node's row has shown as chosen.
    shown: BTreeMap<(NodeId, Row), Ballot>,
    /// The votes that shard transfers have sent to each node.
    copied: BTreeSet<(NodeId, Row, Ballot)>,
}

/// The value in a message, with its row and ballot.
pub(super) fn value_in(message: &Message) -> Option<(&Row, Ballot, &Arc<StrongValue>)> {
    let (ballot, value) = match message {
        Message::Accept { ballot, value, .. } => (*ballot, value),
        Message::Promised { promise, .. } => (promise.accepted, promise.value.as_ref()?),
        Message::ReadAnswer { answer, .. } => (answer.accepted, answer.value.as_ref()?),
        Message::Delegate(it) => (
            it.promises.joined.accepted,
            it.promises.joined.value.as_ref()?,
        ),
        Message::Delegated(it) => (it.ballot, &it.executed.value),
        Message::Combined {
            ballot, combined, ..
        } => (*ballot, &combined.executed.value),
        _ => return None,
    };
    Some((message.register_row()?, ballot, value))
}

/// The votes of an acceptor that accepts a ballot, and promises the reserved ballot `next`.
fn acceptance(ballot: Ballot, next: Option<Ballot>) -> Votes {
    Votes {
        accepts: Some(ballot),
        promises: next,
        may_repeat: true,
        ..Votes::default()
    }
}

/// The votes of an acceptor that reports its accepted ballot.
fn report(accepted: Ballot, promises: Option<Ballot>) -> Votes {
    Votes {
        reports: Some(accepted),
        promises,
        ..Votes::default()
    }
}

impl Register {
    pub(super) fn note_chosen(&mut self, node: NodeId, row: Row, chosen: Ballot) {
        let shown = self.shown.entry((node, row)).or_insert(chosen);
        *shown = chosen.max(*shown);
    }

    pub(super) fn observe(&mut self, check: &mut Check<'_>, message: &Message) {
        if let Some((vote, votes)) = self.votes_in(message) {
            self.check_votes(check, vote, votes);
        }
        if let Some((row, ballot, value)) = value_in(message) {
            // A value that was read from a store needs only the same encoding as the original.
            self.values
                .observe(check, (row.clone(), ballot), value, |a, b| {
                    a == b || StrongValue::to_record(a) == StrongValue::to_record(b)
                });
        }
        match message {
            Message::Accept {
                vote,
                ballot,
                next: Some(next),
                ..
            } => {
                let before = self.reserved.insert((vote.row.clone(), *ballot), *next);
                if before.is_none() {
                    self.check_quorum(check, vote, *ballot);
                }
            }
            Message::Delegated(it) if it.accepted.len() == 1 => {
                self.check_quorum(check, &it.vote, it.ballot)
            }
            Message::Collect(collect) => {
                self.collected
                    .extend(collect.rows.iter().map(|it| it.row.clone()));
            }
            Message::Transfer(Transfer::Page(page)) => {
                for vote in page.votes.iter().filter(|it| it.bare.is_none()) {
                    if let Some(value) = &vote.value {
                        // A stored vote can lack its request IDs.
                        self.values.observe(
                            check,
                            (vote.row.clone(), vote.ballot),
                            value,
                            |a, b| {
                                (a.strong_version, a.etag(), a.intents())
                                    == (b.strong_version, b.etag(), b.intents())
                            },
                        );
                    }
                }
                let votes = page.votes.iter();
                self.copied
                    .extend(votes.map(|it| (check.sent.to, it.row.clone(), it.ballot)));
            }
            _ => {}
        }
    }

    /// The votes that a message announces for its sender.
    pub(super) fn votes_in<'m>(&self, message: &'m Message) -> Option<(&'m Vote, Votes)> {
        Some(match message {
            Message::Promised {
                vote,
                ballot,
                promise,
            } => (vote, report(promise.accepted, Some(*ballot))),
            Message::ReadAnswer { vote, answer } => (vote, report(answer.accepted, None)),
            Message::Delegate(it) => {
                let mut votes = report(it.promises.joined.accepted, Some(it.ballot));
                votes.is_report_merged = it.promises.by.len() > 1;
                (&it.vote, votes)
            }
            Message::Accepted {
                vote,
                ballot,
                along,
            } => {
                let next = self.reserved.get(&(vote.row.clone(), *ballot));
                (vote, acceptance(*ballot, next.copied().filter(|_| *along)))
            }
            Message::Delegated(it) => (&it.vote, acceptance(it.ballot, it.next)),
            _ => return None,
        })
    }

    fn check_votes(&mut self, check: &mut Check<'_>, vote: &Vote, mut votes: Votes) {
        let (now, placements) = (check.sent, check.placements);
        let (node, row, epoch) = (now.node, &vote.row, vote.epoch);
        let shard = row.shard();
        let has_kept_store = |at: &Sent| {
            at.stores == now.stores && placements.kept_shard(node, shard, at.version, now.version)
        };

        let is_newer = |it: ShardEpoch, at: &Sent| it > epoch && at.precedes(&now);
        if let Some((newer, at)) =
            self.epochs
                .contradicted(&(node, shard), is_newer, has_kept_store)
        {
            let problem =
                format!("a vote on row {row:?} is in {epoch:?}, after a vote in {newer:?}");
            check.report(Rule::Epoch, &problem, Some(at));
        }
        self.epochs.raise(&(node, shard), epoch, now);

        let reports_nothing = votes.reports == Some(Ballot::ZERO) || votes.is_report_merged;
        if reports_nothing {
            votes.discarded_below = self.shown.get(&(node, row.clone())).copied();
        }
        let (copied, collected) = (&self.copied, &self.collected);
        let was_copied = |at: &Sent| {
            let is_sent = |ballot: Ballot| copied.contains(&(node, row.clone(), ballot));
            at.life < now.life && votes.accepts.is_some_and(is_sent)
        };
        let was_collected = |at: &Sent| {
            reports_nothing
                && (collected.contains(row)
                    || placements.may_collect_alone(node, shard, at.version, now.version))
        };
        let binds = |rule: Rule, at: &Sent| {
            let is_excused = match rule {
                Rule::Acceptance => was_copied(at),
                Rule::Report => was_collected(at),
                _ => false,
            };
            !is_excused && has_kept_store(at)
        };
        let key = RowAcceptor {
            node,
            row: row.clone(),
            epoch,
        };
        self.acceptors.observe(check, &key, votes, binds);

        if let Some(ballot) = votes.promises {
            let promisers = self.promisers.entry((key.row, ballot, epoch));
            promisers.or_default().count(node);
        }
    }

    /// Checks W6. The sender always counts, because a delegate and a delegating proposer give themselves promises without a message.
    fn check_quorum(&self, check: &mut Check<'_>, vote: &Vote, ballot: Ballot) {
        let (row, epoch) = (&vote.row, vote.epoch);
        let promisers = self.promisers.get(&(row.clone(), ballot, epoch));
        let mut promisers = promisers.cloned().unwrap_or_default();
        promisers.count(check.sent.node);
        if !check
            .placements
            .is_quorum(check.sent.node, &promisers, row.shard(), check.sent.version)
        {
            let nodes = promisers.nodes();
            let problem = format!(
                "a value is proposed for row {row:?} under {ballot:?}, which only {nodes:?} promised in {epoch:?}"
            );
            check.report(Rule::Quorum, &problem, None);
        }
    }
}
