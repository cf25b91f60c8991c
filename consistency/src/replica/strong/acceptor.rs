//! The acceptor's message handlers, its stored slots, and shard epochs.
//!
//! `on_vote_message` receives every message of the strong register. It handles requests to this acceptor, and passes
//! responses to the coordinator if their epoch and round are current.
//!
//! The step that gives a promise or an acceptance also writes it. An acceptance leaves only when its record is durable.
//! A promise can leave earlier, because the restart promise replaces a lost record (`dependencies.rs`). A node that may have lost earlier
//! votes does not vote.
//!
//! An acceptor rejects a request from an older shard epoch, and returns its own epoch. A node that learns of a newer
//! epoch stores it, drops the shard's reserved ballots, and restarts the shard's strong operations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::clock::Hlc;
use crate::effect::Note;
use crate::key::{NodeId, Row, ShardId};
use crate::layout;
use crate::message::{Delegated, Message, Vote};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family};
use crate::record::{Change, Entry, Record};
use crate::register::proposer::Eventual;
use crate::register::{Promise, ReadAnswer, Slot, StrongValue};
use crate::version::{Ballot, ShardEpoch};

use crate::replica::Replica;
use crate::replica::step::Turn;

impl Replica {
    /// A message of the strong register: a question to this acceptor, or an answer to this coordinator.
    pub(crate) fn on_vote_message(&mut self, turn: &mut Turn<'_>, from: NodeId, message: Message) {
        match message {
            Message::Prepare { vote, ballot } => {
                if self.may_vote(turn, from, &vote) {
                    self.on_prepare(turn, from, vote, ballot);
                }
            }
            Message::Accept {
                vote,
                ballot,
                value,
                next,
            } => {
                if self.may_vote(turn, from, &vote) {
                    self.on_accept(turn, from, vote, ballot, next, &value);
                }
            }
            Message::Delegate(group) => {
                if self.may_vote(turn, group.ballot.origin.node, &group.vote) {
                    self.on_delegate(turn, from, group);
                }
            }
            Message::Delegated(group) if !group.back.is_empty() => {
                if self.may_vote(turn, group.ballot.origin.node, &group.vote) {
                    self.on_delegated_back(turn, from, group);
                }
            }
            Message::Combine {
                vote,
                errand: batch,
            } => {
                if self.may_vote(turn, from, &vote) {
                    self.on_combine(turn, from, vote, batch);
                }
            }
            Message::Read { vote, have } => {
                if self.may_vote(turn, from, &vote) {
                    self.on_read(turn, from, vote, have);
                }
            }
            Message::StaleEpoch { vote, epoch } => {
                self.adopt_epoch(turn, vote.row.shard(), epoch);
            }
            answer => self.on_vote_answer(turn, from, answer),
        }
    }

    fn on_vote_answer(&mut self, turn: &mut Turn<'_>, from: NodeId, message: Message) {
        let (Message::Promised { vote, .. }
        | Message::Accepted { vote, .. }
        | Message::Delegated(Delegated { vote, .. })
        | Message::Combined { vote, .. }
        | Message::Nack { vote, .. }
        | Message::ReadAnswer { vote, .. }) = &message
        else {
            return;
        };
        if let Message::Delegated(group) = &message {
            self.praise_delegates(&group.accepted);
        }
        let vote = vote.clone();
        let epoch = self.epoch_of(vote.row.shard());
        if epoch != Some(vote.epoch) && !self.rules.broken(Mutant::EpochsCountedTogether) {
            // Votes of different epochs never count together.
            turn.note(Note::EpochRefused);
            return;
        }
        let read = self.strong.reads.get(&vote.round).map(|read| read.row());
        if self.strong.proposals.get(&vote.round).or(read) != Some(&vote.row) {
            // That conversation is over, or never was about this row.
            return;
        }
        match message {
            Message::Promised {
                ballot, promise, ..
            } => self.on_promised(turn, from, &vote, ballot, promise),
            Message::Delegated(group) => self.on_delegated(turn, group),
            Message::Combined {
                ballot, combined, ..
            } => self.on_combined(turn, from, &vote, ballot, combined),
            Message::Accepted { ballot, along, .. } => {
                match self.strong.proposals.get(&vote.round).cloned() {
                    Some(row) => self.on_proposal_accepted(turn, from, &row, ballot, along),
                    None => self.on_help_accepted(turn, from, vote.round, ballot),
                }
            }
            // A repeated question is refused with its own ballot: it was answered before.
            Message::Nack {
                ballot, promised, ..
            } if ballot == promised => {}
            Message::Nack { promised, .. } => self.on_nack(turn, &vote, promised),
            Message::ReadAnswer { answer, .. } => self.on_read_answer(turn, from, &vote, answer),
            _ => {}
        }
    }

    /// A voter, or an owner that was handed a group, refused: this ballot is in the way.
    fn on_nack(&mut self, turn: &mut Turn<'_>, vote: &Vote, promised: Ballot) {
        if self.on_handed_back(turn, vote, promised) {
            return;
        }
        match self.strong.proposals.get(&vote.round).cloned() {
            Some(row) => self.on_proposal_refused(turn, &row, promised),
            None => self.on_help_refused(turn, vote.round),
        }
    }

    pub(crate) fn epoch_of(&self, shard: ShardId) -> Option<ShardEpoch> {
        self.shards.get(&shard).map(|held| held.epoch)
    }

    /// Whether this node votes on a question of this epoch; an older one is told the newer.
    fn may_vote(&mut self, turn: &mut Turn<'_>, from: NodeId, vote: &Vote) -> bool {
        let shard = vote.row.shard();
        let held = self
            .shards
            .get(&shard)
            .filter(|it| it.voters().contains(self.me.node));
        let Some(epoch) = held.map(|it| it.epoch).filter(|_| self.votes()) else {
            return false;
        };
        if vote.epoch < epoch && !self.rules.broken(Mutant::EpochsCountedTogether) {
            turn.note(Note::EpochRefused);
            let vote = vote.clone();
            self.send(turn, from, Message::StaleEpoch { vote, epoch });
            return false;
        }
        if vote.epoch > epoch {
            self.adopt_epoch(turn, shard, vote.epoch);
        }
        true
    }

    /// Adopts a newer epoch: durable before any vote in it; what runs starts over under new ballots.
    pub(crate) fn adopt_epoch(&mut self, turn: &mut Turn<'_>, shard: ShardId, epoch: ShardEpoch) {
        let Some(held) = self
            .shards
            .get_mut(&shard)
            .filter(|held| held.epoch < epoch)
        else {
            return;
        };
        held.epoch = epoch;
        turn.store(Family::Meta, layout::epoch(shard), &epoch);
        self.strong.kept.forget(shard);
        self.restart_proposals(turn, shard);
        self.restart_reads(turn, shard);
    }

    /// Replicas have other roles: all that runs starts over, and no ballot or owner is counted on.
    pub(crate) fn restart_strong(&mut self, turn: &mut Turn<'_>) {
        (self.strong.kept, self.strong.owners) = Default::default();
        // A region that has dropped a group of the stage before is not silent: it may be the nearest again.
        let coordinators = self.strong.coordinators.values_mut();
        for group in coordinators.filter_map(|it| it.group.as_mut()) {
            group.delegates.clear();
        }
        for shard in self.strong.rows().map(Row::shard).collect::<BTreeSet<_>>() {
            self.restart_proposals(turn, shard);
            self.restart_reads(turn, shard);
        }
        self.refuse_unreachable(turn);
    }

    /// The acceptor's votes on a row, including the restart promise.
    pub(crate) fn load_slot(&self, turn: &Turn<'_>, row: &Row) -> Result<Slot, Damaged> {
        let mut slot = self.load_stored_slot(turn, row)?;
        slot.promised = slot.promised.max(self.restart_promise());
        Ok(slot)
    }

    /// The acceptor's votes on a row, for a shard transfer that offers a value with this ballot.
    ///
    /// The restart promise does not apply to a ballot up to the row's chosen ballot, because every later proposal builds on the chosen
    /// value. Otherwise, a node that has restarted would have to propose every copied row again.
    pub(crate) fn load_slot_for_copy(
        &self,
        turn: &Turn<'_>,
        row: &Row,
        ballot: Ballot,
    ) -> Result<Slot, Damaged> {
        let mut slot = self.load_stored_slot(turn, row)?;
        let restart = self.restart_promise();
        let is_chosen = || matches!(self.record(turn, row), Ok(Some(it)) if it.chosen >= ballot);
        if slot.accepted < ballot && ballot < restart && !is_chosen() {
            slot.promised = slot.promised.max(restart);
        }
        Ok(slot)
    }

    /// The acceptor's votes on a row, without the restart promise.
    fn load_stored_slot(&self, turn: &Turn<'_>, row: &Row) -> Result<Slot, Damaged> {
        let unwritten = self
            .strong
            .unwritten
            .get(row)
            .copied()
            .unwrap_or(Ballot::ZERO);
        let promised: Option<Ballot> =
            turn.load(Family::Slot, &layout::slot(row, layout::PROMISED))?;
        let accepted = self.load_accepted(turn, row)?;
        // An acceptor takes the very ballot that it promised: the watermark of absent slots itself must not come.
        let absent = promised.is_none() && accepted.is_none();
        let watermark = absent.then(|| self.watermark_of(row.shard()).ballot);
        let watermark = watermark.filter(|it| *it > Ballot::ZERO);
        let watermark = watermark.map_or(Ballot::ZERO, Ballot::following);
        let (accepted, value) = match accepted {
            Some(accepted) => (accepted.ballot, Some(accepted.value)),
            None => (Ballot::ZERO, None),
        };
        Ok(Slot {
            promised: promised
                .unwrap_or(Ballot::ZERO)
                .max(accepted)
                .max(unwritten)
                .max(watermark),
            accepted,
            value,
        })
    }

    /// A row as the acceptor and the eventual view hold it.
    pub(crate) fn load_row(
        &self,
        turn: &Turn<'_>,
        row: &Row,
    ) -> Result<(Slot, Option<Record>), Damaged> {
        Ok((self.load_slot(turn, row)?, self.record_to_tell(turn, row)?))
    }

    /// What others are told of a row: nothing of a deletion that is about to be forgotten, or it would begin anew.
    pub(crate) fn record_to_tell(
        &self,
        turn: &Turn<'_>,
        row: &Row,
    ) -> Result<Option<Record>, Damaged> {
        let record = self.record(turn, row)?;
        Ok(record.filter(|record| self.is_told(record)))
    }

    pub(crate) fn is_told(&self, record: &Record) -> bool {
        !record.retired || self.rules.broken(Mutant::RetiredTold)
    }

    fn on_prepare(&mut self, turn: &mut Turn<'_>, from: NodeId, vote: Vote, ballot: Ballot) {
        let (mut slot, record) = match self.load_row(turn, &vote.row) {
            Ok(loaded) => loaded,
            // A promise that is silent about the view would pass for one that holds nothing.
            Err(damage) if from == self.me.node => {
                self.refuse_damaged(turn, &vote.row, damage);
                return;
            }
            Err(damage) => {
                self.meet_damage(turn, damage);
                return;
            }
        };
        let message = match slot.prepare(ballot) {
            Ok(()) => {
                self.store_promise(turn, &vote.row, ballot);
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
        self.send(turn, from, message);
    }

    /// Promises the ballot that the proposer of the accepted value uses next; whether it is promised.
    pub(crate) fn promise_along(
        &mut self,
        turn: &mut Turn<'_>,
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
            self.store_promise(turn, row, slot.promised);
        }
        promised
    }

    /// Writes down a promise.
    pub(crate) fn store_promise(&mut self, turn: &mut Turn<'_>, row: &Row, ballot: Ballot) {
        if self.rules.broken(Mutant::PromiseNotDurable) {
            self.strong.unwritten.insert(row.clone(), ballot);
        } else {
            turn.store(Family::Slot, layout::slot(row, layout::PROMISED), &ballot);
        }
    }

    fn on_accept(
        &mut self,
        turn: &mut Turn<'_>,
        from: NodeId,
        vote: Vote,
        ballot: Ballot,
        next: Option<Ballot>,
        value: &Arc<StrongValue>,
    ) {
        if vote.round == 0 && self.rules.broken(Mutant::ViewJoinedAtCommit) {
            self.join_chosen(turn, &vote.row, ballot, value);
            return;
        }
        let mut slot = match self.load_slot(turn, &vote.row) {
            Ok(slot) => slot,
            Err(damage) => {
                self.meet_damage(turn, damage);
                return;
            }
        };
        let message = match slot.accept(ballot, value, self.rules) {
            Ok(news) => {
                if news {
                    self.store_accepted(turn, &vote.row, ballot, value);
                }
                let along =
                    next.is_some_and(|next| self.promise_along(turn, &vote.row, &mut slot, next));
                Message::Accepted {
                    vote,
                    ballot,
                    along,
                }
            }
            Err(nack) => {
                if slot.accepted == ballot {
                    // Two values under one ballot: whoever says so is damaged or forges.
                    turn.note(Note::DamageMet);
                }
                Message::Nack {
                    vote,
                    ballot,
                    promised: nack.promised,
                }
            }
        };
        self.send(turn, from, message);
    }

    /// Writes down an accepted value.
    pub(crate) fn store_accepted(
        &mut self,
        turn: &mut Turn<'_>,
        row: &Row,
        ballot: Ballot,
        value: &Arc<StrongValue>,
    ) {
        self.write_accepted(turn, row, ballot, value);
        if value.state.is_some() {
            self.strong
                .unsettled
                .accepted(row, ballot, turn.now.monotonic);
        }
        if self.rules.broken(Mutant::MergeAtAccept) {
            self.join_chosen(turn, row, ballot, value);
        }
    }

    /// Shows a value in the eventual view without a log entry. Only mutants get here.
    fn join_chosen(&mut self, turn: &mut Turn<'_>, row: &Row, ballot: Ballot, value: &StrongValue) {
        let Some(state) = value.state.clone() else {
            return;
        };
        let change = Change {
            row: row.clone(),
            state,
            chosen: ballot,
        };
        let entry = Entry {
            hlc: Hlc::ZERO,
            deps: value.deps.clone(),
            request: None,
            changes: Vec::new(),
            extension: Bytes::new(),
        };
        self.join_view(turn, &change, &entry);
    }

    fn on_read(&mut self, turn: &mut Turn<'_>, from: NodeId, vote: Vote, have: Ballot) {
        let (slot, record) = match self.load_row(turn, &vote.row) {
            Ok(loaded) => loaded,
            Err(damage) => {
                self.meet_damage(turn, damage);
                return;
            }
        };
        let answer = ReadAnswer {
            accepted: slot.accepted,
            chosen: record.as_ref().map_or(Ballot::ZERO, |r| r.chosen),
            eventual: unreported(record, &slot),
            value: slot.value.filter(|_| slot.accepted != have),
        };
        self.send(turn, from, Message::ReadAnswer { vote, answer });
    }
}

/// What an acceptor that promises tells of what it holds.
pub(crate) fn promise_of(slot: Slot, record: Option<Record>) -> Promise {
    Promise {
        accepted: slot.accepted,
        eventual: unreported(record, &slot),
        value: slot.value,
    }
}

/// The eventual state of a row, unless a value known chosen contains it: whatever was only accepted may
/// never be chosen, and what it contains would go unreported.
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
