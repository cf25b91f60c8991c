//! Keeps strong writes that no unique index has checked from taking effect after a barrier (`replica/barriers.rs`).
//!
//! Such a write can be in three places when the barrier rises:
//!
//! | Place | Rule |
//! | --- | --- |
//! | In a batch of this node | The write is *voided*: it gets a condition that never holds. Its batch keeps its number, so an earlier attempt that was applied still returns its outcome. |
//! | In a message, or in a forwarded batch | The receiver rejects it. Its coordinator voids it once it learns the configuration. |
//! | In this acceptor's slot | The acceptor *settles* the row: it waits for a ballot to be chosen that is not below the accepted one, and proposes the row if none is. |
//!
//! By the first two rules, an unchecked write is first accepted by an acceptor whose barrier has not risen. Every value above a chosen ballot
//! builds on the chosen value. Once that acceptor has settled the row, the write is therefore part of the chosen value, or never will be.

use std::collections::BTreeMap;

use crate::key::{KeyRange, KeyspaceId, Row, ShardId};
use crate::message::{Envelope, Message};
use crate::mutants::Mutant;
use crate::port::Damaged;
use crate::register::intent::IntentStep;
use crate::register::operation::{Expect, NO_ETAG};
use crate::register::{Action, Operation};
use crate::request::Refusal;
use crate::version::Ballot;

use crate::replica::Replica;
use crate::replica::pending::JobId;
use crate::replica::step::Step;
use crate::replica::strong::recovery::only_reads;

/// The rows that this acceptor must settle in each keyspace whose check is running.
#[derive(Debug, Default)]
pub(super) struct Settling(BTreeMap<KeyspaceId, UnsettledRows>);

#[derive(Debug)]
struct UnsettledRows {
    /// The rebalancing stage in which the rows were listed. A later stage can bring the votes of other acceptors.
    stage: u64,
    /// The accepted ballot of each row, once it has been read.
    rows: BTreeMap<Row, Option<Ballot>>,
}

impl Settling {
    /// Records that a ballot of a row is chosen.
    pub(super) fn note_chosen(&mut self, row: &Row, chosen: Ballot) {
        let Some(UnsettledRows { rows, .. }) = self.0.get_mut(&row.shard().keyspace) else {
            return;
        };
        if matches!(rows.get(row), Some(Some(accepted)) if *accepted <= chosen) {
            rows.remove(row);
        }
    }
}

fn void(operation: &mut Operation) {
    match &mut operation.action {
        Action::Put(_) | Action::Delete | Action::CompareAndSet(..) | Action::Touch => {
            operation.action = Action::CompareAndSet(Expect::never(), None);
            // The caller may send the write again with the same ID, and must not get this failure then.
            operation.request = None;
        }
        Action::Intent(IntentStep::Prepare(it)) if it.write.is_some() => it.expect = Some(NO_ETAG),
        _ => {}
    }
}

impl Replica {
    /// Stops the writes in progress in a keyspace whose barrier has just risen.
    pub(crate) fn stop_unchecked_writes(&mut self, step: &mut Step<'_>, keyspace: KeyspaceId) {
        let is_affected = |it: &&Row| it.shard().keyspace == keyspace && !it.is_internal();
        let rows = self.strong.coordinators.keys().filter(is_affected);
        for row in rows.cloned().collect::<Vec<Row>>() {
            for id in self.void_batches(&row) {
                self.finish(step, id, Err(Refusal::outdated_plan()));
            }
            self.return_batches_to_senders(step, &row);
        }
    }

    /// Restarts the strong operations in a keyspace whose barrier has just risen, and starts to settle its rows.
    pub(crate) fn begin_settling(&mut self, step: &mut Step<'_>, keyspace: KeyspaceId) {
        // Promises from before the barrier may report a value that their acceptors have replaced since, and will not settle.
        let shards = self.shards.range(ShardId::all_of(keyspace));
        for shard in shards.map(|it| *it.0).collect::<Vec<ShardId>>() {
            self.restart_proposals(step, shard);
            self.restart_reads(step, shard);
        }
        self.strong.settling.0.remove(&keyspace);
        self.list_rows_to_settle(step);
    }

    /// Voids the writes in a row's batches that have been proposed. Returns the outdated writes that have not been proposed.
    fn void_batches(&mut self, row: &Row) -> Vec<JobId> {
        let Some(coordinator) = self.strong.coordinators.get_mut(row) else {
            return Vec::new();
        };
        let mut waiting: Vec<JobId> = coordinator.queue.iter().copied().collect();
        let batches = coordinator.batch.iter_mut().chain(&mut coordinator.away);
        for batch in batches.chain(&mut coordinator.back) {
            if !batch.proposed {
                waiting.extend(&batch.jobs);
            } else {
                batch.is_void = true;
                batch.operations.iter_mut().for_each(void);
            }
        }
        waiting.retain(|id| {
            let job = self.jobs.get(id);
            job.is_some_and(|it| self.check_plan(&it.request).is_err())
        });
        waiting
    }

    /// Rejects a message that may carry a write from a node that does not know the unique indexes. Returns whether it did.
    pub(crate) fn reject_outdated_proposal(
        &mut self,
        step: &mut Step<'_>,
        envelope: &Envelope,
    ) -> bool {
        let (to, vote, ballot) = match &envelope.message {
            Message::Accept { vote, ballot, .. } => (envelope.from, vote, *ballot),
            Message::Delegate(it) => (it.ballot.origin.node, &it.vote, it.ballot),
            // The acceptors that have sent this value may have replaced it since, and would not settle it.
            Message::Delegated(it) if !it.back.is_empty() => {
                (it.ballot.origin.node, &it.vote, it.ballot)
            }
            Message::Combine { vote, errand } => {
                let origin = errand.proposer;
                (envelope.from, vote, Ballot { n: 0, origin })
            }
            _ => return false,
        };
        let keyspace = vote.row.shard().keyspace;
        if !self.barriers.is_outdated(keyspace, envelope.configuration) {
            return false;
        }
        // A competing ballot of the proposer itself makes it try again, without forwarding the batch.
        let (vote, promised) = (vote.clone(), ballot.following());
        let rejection = Message::Nack {
            vote,
            ballot,
            promised,
        };
        self.send(step, to, rejection);
        true
    }

    /// Whether every value that this acceptor accepted before the barrier of a keyspace is chosen or replaced.
    pub(crate) fn is_settled(&self, keyspace: KeyspaceId) -> bool {
        let listed = self.strong.settling.0.get(&keyspace);
        let is_settled = |it: &UnsettledRows| it.stage == self.moves().since && it.rows.is_empty();
        (self.votes() && listed.is_some_and(is_settled))
            || self.rules.broken(Mutant::BarrierIgnoresAcceptedWrites)
    }

    /// Lists the unsettled and locked rows of the keyspaces that need a list, as soon as all such rows are known.
    fn list_rows_to_settle(&mut self, step: &Step<'_>) {
        let checked: Vec<KeyspaceId> = self.barriers.checked_keyspaces().collect();
        let (stage, votes) = (self.moves().since, self.votes());
        let lists = &mut self.strong.settling.0;
        lists.retain(|keyspace, it| votes && it.stage == stage && checked.contains(keyspace));
        for keyspace in checked {
            if !votes || self.strong.settling.0.contains_key(&keyspace) {
                continue;
            }
            let held = self.shards.range(ShardId::all_of(keyspace));
            let held = held.filter(|it| !only_reads(it.1, self.me.node));
            let shards: Vec<ShardId> = held.map(|it| *it.0).collect();
            let strong = &mut self.strong;
            if !shards.iter().all(|it| strong.unsettled.is_complete(*it)) {
                self.hasten_slot_scan(step.now.monotonic);
                continue;
            }
            let mut rows = BTreeMap::new();
            for shard in shards {
                let range = KeyRange::of_shard(shard);
                let locked = strong.intents.rows_in(&range);
                let all = strong.unsettled.rows_in(&range).chain(locked);
                rows.extend(
                    all.filter(|it| !it.is_internal())
                        .map(|it| (it.clone(), None)),
                );
            }
            let listed = UnsettledRows { stage, rows };
            strong.settling.0.insert(keyspace, listed);
        }
    }

    /// Advances the settling of some rows in each keyspace whose check is running.
    pub(crate) fn settle_rows(&mut self, step: &mut Step<'_>) {
        self.list_rows_to_settle(step);
        let lists = self.strong.settling.0.values();
        let some = lists.flat_map(|it| it.rows.iter().take(self.batches.recovered_rows));
        let some: Vec<(Row, Option<Ballot>)> = some.map(|it| (it.0.clone(), *it.1)).collect();
        for (row, accepted) in some {
            if let Err(damage) = self.settle_row(step, row, accepted) {
                self.handle_damage(step, damage);
            }
        }
    }

    /// The first call for a row only reads its ballot, because the write is usually about to be chosen.
    fn settle_row(
        &mut self,
        step: &mut Step<'_>,
        row: Row,
        known: Option<Ballot>,
    ) -> Result<(), Damaged> {
        let (slot, record) = (self.load_slot(step, &row)?, self.record(step, &row)?);
        let accepted = known.unwrap_or(slot.accepted).min(slot.accepted);
        let chosen = record.map_or(Ballot::ZERO, |it| it.chosen);
        let (shard, settling) = (row.shard(), &mut self.strong.settling);
        if let Some(listed) = settling.0.get_mut(&shard.keyspace) {
            listed.rows.insert(row.clone(), Some(accepted));
        }
        settling.note_chosen(&row, chosen);
        if known.is_some()
            && chosen < accepted
            && !self.strong.coordinates(&row)
            && self.serves(shard)
            && self.quorum_reachable(step.now.monotonic, shard)
        {
            self.propose_row(step, row);
        }
        Ok(())
    }
}
