//! The acceptor's message handlers, its stored *slots* (the promised ballot and accepted value of each row), and shard
//! epochs.
//!
//! `on_vote_message` receives every message of the *strong register*, the Paxos protocol that runs the strong operations on a row. It
//! handles requests to this acceptor, and passes responses to the coordinator if their epoch and round are current.
//!
//! The step that gives a promise or an acceptance also writes it. An acceptance is sent only when its record is
//! durable. A promise can be sent earlier, because a node that restarts treats a ballot above all its earlier promises
//! as promised for every row. This is the *restart promise* (`dependencies.rs`). A node that may have lost earlier
//! votes does not vote.
//!
//! The *shard epoch* is a number that changes when a replica recovers lost votes. An acceptor rejects a request from an older shard epoch,
//! and returns its own epoch. A node that learns of a newer epoch stores it, drops the ballots that it had reserved for its next writes to
//! the shard (`reserved_ballots.rs`), and restarts the shard's strong operations.
//!
//! The *eventual view* is the rows that result from the log entries that this node has applied. It can contain eventual writes that a
//! slot's accepted value lacks. A *round* is one exchange of requests and responses.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::capability::Capability;
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::message::{Delegated, Message, Vote};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::Record;
use crate::register::proposer::Eventual;
use crate::register::{Promise, ReadAnswer, Slot, StrongValue};
use crate::version::{Ballot, ShardEpoch};

use crate::replica::Replica;
use crate::replica::step::Step;

impl Replica {
    /// Handles a message of the strong register: a request to this acceptor, or a response to this coordinator.
    pub(crate) fn on_vote_message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        match message {
            Message::Prepare { vote, ballot } => {
                if self.may_vote(step, from, &vote) {
                    self.on_prepare(step, from, vote, ballot);
                }
            }
            Message::Accept {
                vote,
                ballot,
                value,
                next,
            } => {
                if self.may_vote(step, from, &vote) {
                    self.on_accept(step, from, vote, ballot, next, &value);
                }
            }
            // Only a fully confirmed node takes part in delegation and combining, whose votes reach further nodes.
            Message::Delegate(delegation) => {
                if self.votes()
                    && self.may_vote(step, delegation.ballot.origin.node, &delegation.vote)
                {
                    self.on_delegate(step, from, delegation);
                }
            }
            Message::Delegated(delegation) if !delegation.back.is_empty() => {
                if self.votes()
                    && self.may_vote(step, delegation.ballot.origin.node, &delegation.vote)
                {
                    self.on_delegated_back(step, from, delegation);
                }
            }
            Message::Combine {
                vote,
                errand: batch,
            } => {
                if self.votes() && self.may_vote(step, from, &vote) {
                    self.on_combine(step, from, vote, batch);
                }
            }
            Message::Read { vote, have } => {
                if self.may_vote(step, from, &vote) {
                    self.on_read(step, from, vote, have);
                }
            }
            Message::StaleEpoch { vote, epoch } => {
                self.adopt_epoch(step, vote.row.shard(), epoch);
            }
            answer => self.on_vote_answer(step, from, answer),
        }
    }

    fn on_vote_answer(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let (Message::Promised { vote, .. }
        | Message::Accepted { vote, .. }
        | Message::Delegated(Delegated { vote, .. })
        | Message::Combined { vote, .. }
        | Message::Nack { vote, .. }
        | Message::ReadAnswer { vote, .. }) = &message
        else {
            return;
        };
        if let Message::Delegated(delegation) = &message {
            self.note_delegates_responded(step.now.monotonic, delegation);
        }
        let vote = vote.clone();
        let epoch = self.epoch_of(vote.row.shard());
        if epoch != Some(vote.epoch) && !self.rules.broken(Mutant::EpochsCountedTogether) {
            // Votes of different epochs never count together.
            step.note(Note::EpochRefused);
            return;
        }
        let read = self.strong.reads.get(&vote.round).map(|read| read.row());
        if self.strong.proposals.get(&vote.round).or(read) != Some(&vote.row) {
            // The round has ended, or belongs to another row.
            return;
        }
        match message {
            Message::Promised {
                ballot, promise, ..
            } => self.on_promised(step, from, &vote, ballot, promise),
            Message::Delegated(delegation) => self.on_delegated(step, delegation),
            Message::Combined {
                ballot, combined, ..
            } => self.on_combined(step, from, &vote, ballot, combined),
            Message::Accepted { ballot, along, .. } => {
                match self.strong.proposals.get(&vote.round).cloned() {
                    Some(row) => self.on_proposal_accepted(step, from, &row, ballot, along),
                    None => self.on_write_back_accepted(step, from, vote.round, ballot),
                }
            }
            // An acceptor rejects a duplicate request because it has already promised that same ballot. Ignore the
            // rejection, because the original request was answered.
            Message::Nack {
                ballot, promised, ..
            } if ballot == promised => {}
            Message::Nack { promised, .. } => self.on_nack(step, &vote, promised),
            Message::ReadAnswer { answer, .. } => self.on_read_answer(step, from, &vote, answer),
            _ => {}
        }
    }

    /// Handles a rejection from an acceptor, or from the node to which the batch was forwarded (`combining.rs`). `promised` is the
    /// competing ballot.
    fn on_nack(&mut self, step: &mut Step<'_>, vote: &Vote, promised: Ballot) {
        if self.on_batch_returned(step, vote, promised) {
            return;
        }
        match self.strong.proposals.get(&vote.round).cloned() {
            Some(row) => self.on_proposal_refused(step, &row, promised),
            None => self.on_write_back_refused(step, vote.round),
        }
    }

    pub(crate) fn epoch_of(&self, shard: ShardId) -> Option<ShardEpoch> {
        self.shards.get(&shard).map(|held| held.epoch)
    }

    /// Whether this node may vote on a request. Adopts a newer epoch, and answers a request from an older epoch with the current one.
    fn may_vote(&mut self, step: &mut Step<'_>, from: NodeId, vote: &Vote) -> bool {
        let shard = vote.row.shard();
        let held = self
            .shards
            .get(&shard)
            .filter(|it| it.voters().contains(self.me.node));
        let Some(epoch) = held
            .map(|it| it.epoch)
            .filter(|_| self.votes_for(step.now.monotonic, shard, from))
        else {
            return false;
        };
        if vote.epoch < epoch && !self.rules.broken(Mutant::EpochsCountedTogether) {
            step.note(Note::EpochRefused);
            let vote = vote.clone();
            self.send(step, from, Message::StaleEpoch { vote, epoch });
            return false;
        }
        if vote.epoch > epoch {
            self.adopt_epoch(step, shard, vote.epoch);
        }
        true
    }

    /// Adopts a newer epoch, which becomes durable before any vote in it. Operations in progress restart with new ballots.
    pub(crate) fn adopt_epoch(&mut self, step: &mut Step<'_>, shard: ShardId, epoch: ShardEpoch) {
        let Some(held) = self
            .shards
            .get_mut(&shard)
            .filter(|held| held.epoch < epoch)
        else {
            return;
        };
        held.epoch = epoch;
        step.store(Family::Meta, layout::epoch(shard), &epoch);
        self.strong.reserved_ballots.forget(shard);
        self.restart_proposals(step, shard);
        self.restart_reads(step, shard);
    }

    /// Restarts all strong operations after the roles of replicas have changed. Discards all ballots that were reserved for later writes,
    /// and the hints about which node proposes for each contended row.
    pub(crate) fn restart_strong(&mut self, step: &mut Step<'_>) {
        (self.strong.reserved_ballots, self.strong.owners) = Default::default();
        // Allow each batch to be delegated to every region again (`delegation.rs`). A region may have dropped a batch only because the
        // batch came from the previous rebalancing stage.
        let coordinators = self.strong.coordinators.values_mut();
        for batch in coordinators.filter_map(|it| it.batch.as_mut()) {
            batch.delegates.clear();
        }
        for shard in self.strong.rows().map(Row::shard).collect::<BTreeSet<_>>() {
            self.restart_proposals(step, shard);
            self.restart_reads(step, shard);
        }
        self.restart_ranges(step);
        self.refuse_unreachable(step);
    }

    /// The acceptor's votes on a row, including the restart promise.
    pub(crate) fn load_slot(&self, step: &Step<'_>, row: &Row) -> Result<Slot, Damaged> {
        self.load_slot_if(step, row, |_| true)
    }

    /// The votes that [`Slot::accept`] needs for `ballot`. It replaces or rejects the value of another ballot unseen, so that value is
    /// left out.
    pub(crate) fn load_slot_to_accept(
        &self,
        step: &Step<'_>,
        row: &Row,
        ballot: Ballot,
    ) -> Result<Slot, Damaged> {
        self.load_slot_if(step, row, |accepted| accepted == ballot)
    }

    /// Like [`Replica::load_slot`], but leaves the value out unless `needs_value` returns `true` for its ballot.
    fn load_slot_if(
        &self,
        step: &Step<'_>,
        row: &Row,
        needs_value: impl FnOnce(Ballot) -> bool,
    ) -> Result<Slot, Damaged> {
        let mut slot = self.load_stored_slot(step, row, needs_value)?;
        slot.promised = slot.promised.max(self.restart_promise());
        Ok(slot)
    }

    /// The acceptor's votes on a row, for a shard transfer that offers a value with this ballot.
    ///
    /// The restart promise does not apply to a ballot up to the row's chosen ballot, because every later proposal builds on the chosen
    /// value. Otherwise, a node that has restarted would have to propose every copied row again.
    pub(crate) fn load_slot_for_copy(
        &self,
        step: &Step<'_>,
        row: &Row,
        ballot: Ballot,
    ) -> Result<Slot, Damaged> {
        let mut slot = self.load_stored_slot(step, row, |_| true)?;
        let restart = self.restart_promise();
        let is_chosen = || matches!(self.record(step, row), Ok(Some(it)) if it.chosen >= ballot);
        if slot.accepted < ballot && ballot < restart && !is_chosen() {
            slot.promised = slot.promised.max(restart);
        }
        Ok(slot)
    }

    /// Like [`Replica::load_slot_if`], without the restart promise.
    pub(crate) fn load_stored_slot(
        &self,
        step: &Step<'_>,
        row: &Row,
        needs_value: impl FnOnce(Ballot) -> bool,
    ) -> Result<Slot, Damaged> {
        let promised: Option<Ballot> =
            step.load(Family::Slot, &layout::slot(row, layout::PROMISED))?;
        let (accepted, value) = self.load_accepted_if(step, row, needs_value)?;
        // A row without a slot may have had its votes garbage-collected, so ballots up to the shard's *watermark*, the upper bound of all
        // collected ballots, must be rejected. An acceptor accepts a ballot that equals its promise, so the row counts as having promised
        // the ballot that follows the watermark.
        let absent = promised.is_none() && accepted.is_none();
        let watermark = absent.then(|| self.watermark_of(row.shard()).ballot);
        let watermark = watermark.filter(|it| *it > Ballot::ZERO);
        let watermark = watermark.map_or(Ballot::ZERO, Ballot::following);
        let accepted = accepted.unwrap_or(Ballot::ZERO);
        #[cfg(feature = "mutants")]
        let promised = promised.max(self.strong.unwritten.get(row).copied());
        Ok(Slot {
            promised: promised
                .unwrap_or(Ballot::ZERO)
                .max(accepted)
                .max(watermark),
            accepted,
            value,
        })
    }

    /// Loads a row's slot and its record in the eventual view.
    pub(crate) fn load_row(
        &self,
        step: &Step<'_>,
        row: &Row,
    ) -> Result<(Slot, Option<Record>), Damaged> {
        Ok((self.load_slot(step, row)?, self.read_for_reply(step, row)?))
    }

    /// Like [`Replica::load_row`], for an acceptor that has received another acceptor's promise. A ballot has only one value, so the local
    /// copy is not decoded if both have accepted the same ballot.
    pub(crate) fn load_row_given(
        &self,
        step: &Step<'_>,
        row: &Row,
        promise: &Promise,
    ) -> Result<(Slot, Option<Record>), Damaged> {
        let is_given = |accepted: Ballot| accepted == promise.accepted && promise.value.is_some();
        let mut slot = self.load_slot_if(step, row, |accepted| !is_given(accepted))?;
        if is_given(slot.accepted) {
            slot.value.clone_from(&promise.value);
        }
        Ok((slot, self.read_for_reply(step, row)?))
    }

    /// Reads a row to report to a client or a peer. Hides a tombstone that collection has marked for removal (*retired*), because reporting
    /// it could copy it back to replicas that have already removed it.
    pub(crate) fn read_for_reply(
        &self,
        step: &Step<'_>,
        row: &Row,
    ) -> Result<Option<Record>, Damaged> {
        let record = self.record(step, row)?;
        Ok(record.filter(|record| self.is_reportable(record)))
    }

    pub(crate) fn is_reportable(&self, record: &Record) -> bool {
        !record.retired
    }

    fn on_prepare(&mut self, step: &mut Step<'_>, from: NodeId, vote: Vote, ballot: Ballot) {
        let (mut slot, record) = match self.load_row(step, &vote.row) {
            Ok(loaded) => loaded,
            // Do not promise if the row is unreadable. A promise without the row would make the proposer conclude that the row has no
            // eventual writes.
            Err(damage) if from == self.me.node => {
                self.refuse_damaged(step, &vote.row, damage);
                return;
            }
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        self.note_stored_value(&vote.row, record.as_ref());
        let message = match slot.prepare(ballot) {
            Ok(()) => {
                self.store_promise(step, &vote.row, ballot);
                Message::Promised {
                    vote,
                    ballot,
                    promise: promise_of(slot, record),
                }
            }
            Err(nack) => Message::Nack {
                vote,
                ballot,
                promised: nack.promised,
            },
        };
        self.send(step, from, message);
    }

    /// Promises the ballot that the proposer of the accepted value will use next. Returns whether the promise was made.
    pub(crate) fn promise_along(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        slot: &mut Slot,
        next: Ballot,
    ) -> bool {
        debug_assert!(
            slot.value.is_some(),
            "an acceptor reserves a ballot only together with an accepted value"
        );
        let promised = slot.promise_along(next, self.rules);
        if promised {
            self.store_promise(step, row, slot.promised);
        }
        promised
    }

    pub(crate) fn store_promise(&mut self, step: &mut Step<'_>, row: &Row, ballot: Ballot) {
        self.strong.intents.note_promise(row, step.now.monotonic);
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::PromiseNotDurable) {
            return self.promise_in_memory(row, ballot);
        }
        step.store(Family::Slot, layout::slot(row, layout::PROMISED), &ballot);
    }

    fn on_accept(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vote: Vote,
        ballot: Ballot,
        next: Option<Ballot>,
        value: &Arc<StrongValue>,
    ) {
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::ViewJoinedAtCommit) && vote.round == 0 {
            return self.join_chosen(step, &vote.row, ballot, value);
        }
        let mut slot = match self.load_slot_to_accept(step, &vote.row, ballot) {
            Ok(slot) => slot,
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        let message = match slot.accept(ballot, value, self.rules) {
            Ok(news) => {
                if news {
                    self.store_accepted(step, &vote.row, ballot, value);
                }
                let along =
                    next.is_some_and(|next| self.promise_along(step, &vote.row, &mut slot, next));
                Message::Accepted {
                    vote,
                    ballot,
                    along,
                }
            }
            Err(nack) => {
                if slot.accepted == ballot {
                    // Two different values under one ballot mean that the sender is damaged or malicious.
                    step.note(Note::DamageMet);
                }
                Message::Nack {
                    vote,
                    ballot,
                    promised: nack.promised,
                }
            }
        };
        self.send(step, from, message);
    }

    /// Stores an accepted value, and schedules its row for recovery in case no log entry shows that the value was chosen (`recovery.rs`).
    pub(crate) fn store_accepted(
        &mut self,
        step: &mut Step<'_>,
        row: &Row,
        ballot: Ballot,
        value: &Arc<StrongValue>,
    ) {
        self.write_accepted(step, row, ballot, value);
        self.maintenance.note_accepted(row, value);
        let (now, had_intents) = (step.now.monotonic, self.strong.intents.has_row(row));
        self.note_intents(now, row, value);
        match value.state {
            None => self.strong.unsettled.remove(row),
            Some(_) if had_intents => self.strong.unsettled.accepted(row, ballot, now),
            Some(_) => self.strong.unsettled.voted(row, ballot, now),
        }
        #[cfg(feature = "mutants")]
        if self.rules.broken(Mutant::MergeAtAccept) {
            self.join_chosen(step, row, ballot, value);
        }
    }

    fn on_read(&mut self, step: &mut Step<'_>, from: NodeId, vote: Vote, have: Ballot) {
        let (slot, record) = match self.load_row(step, &vote.row) {
            Ok(loaded) => loaded,
            Err(damage) => {
                self.handle_damage(step, damage);
                return;
            }
        };
        self.note_stored_value(&vote.row, record.as_ref());
        let mut answer = ReadAnswer {
            accepted: slot.accepted,
            chosen: record.as_ref().map_or(Ballot::ZERO, |r| r.chosen),
            eventual: unreported(record, &slot),
            value: slot.value.filter(|_| slot.accepted != have),
        };
        if answer.is_superseded(self.rules) && self.allows(Capability::OmittedValues) {
            answer.value = None;
        }
        self.send(step, from, Message::ReadAnswer { vote, answer });
    }
}

/// Builds an acceptor's promise, which reports its accepted value and the row's eventual state.
pub(crate) fn promise_of(slot: Slot, record: Option<Record>) -> Promise {
    Promise {
        accepted: slot.accepted,
        eventual: unreported(record, &slot),
        value: slot.value,
    }
}

/// The row's state in the eventual view, which a response must report. Returns `None` if the slot's value is known to be
/// chosen and already contains that state. A value that is merely accepted is not enough, because it may never be chosen.
pub(crate) fn unreported(record: Option<Record>, slot: &Slot) -> Option<Eventual> {
    let contained = |record: &Record| {
        let value = slot.value.as_ref();
        record.chosen == slot.accepted && value.is_some_and(|v| !v.lacks(&record.state))
    };
    let record = record.filter(|record| !contained(record))?;
    Some(Eventual {
        context: record.context(),
        state: record.state,
    })
}
