//! Runs a simulated node's replica as the real driver does.
//!
//! The writes of each step join the open batch, and the core's rules decide which messages and replies wait for that batch
//! ([`EarlyRelease`]). One batch is synced at a time, so the open batch collects the steps that arrive meanwhile. A crash can lose a
//! vote after messages of its step have left.

use std::mem;

use hansa_consistency::clock::Now;
use hansa_consistency::durability::{BatchSequence, DiskProgress, EarlyRelease};
use hansa_consistency::effect::Effect;
use hansa_consistency::event::Event;
use hansa_consistency::key::Row;
use hansa_consistency::layout;
use hansa_consistency::message::{Message, Need, Transfer};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::register::acceptor::Accepted;

use super::{BackgroundWork, Node};
use crate::sim::early_messages::{StepFacts, promise_in, synced_sequence};
use crate::sim::forgotten::{stamps_collected_by, strong_versions};
use crate::sim::replies::StepOutput;

/// The sequence file is synced at least this often even without votes, in microseconds.
const SEQUENCE_EVERY_US: u64 = 100_000;

/// The key prefix of the records of indexes in the family `meta`.
const INDEX_RECORDS: &[u8] = b"index/";

/// A closed batch, and the effects that leave when it is synced.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    /// The newest group of the disk that must be durable first.
    pub(crate) group: u64,
    /// The effects, in order.
    pub(crate) effects: Vec<Effect>,
    /// The store sequence to write to the sequence file first, if any.
    pub(crate) sequence: Option<u64>,
    /// The values that the steps accepted, which count as votes once they are durable.
    pub(crate) accepted: Vec<(Row, Accepted)>,
    /// The store sequence of the last step that counted the node's own vote, or 0. Only the invariants read it.
    pub(crate) own_vote: u64,
}

/// The batches of one run of a node's process.
#[derive(Debug, Default)]
pub(super) struct Driver {
    rules: Rules,
    open: Batch,
    open_sequence: BatchSequence,
    is_syncing: bool,
    /// The store sequence after the last closed batch.
    sequence: u64,
    sequence_synced_us: u64,
}

impl Driver {
    /// The state at startup, for a store with this sequence.
    pub(super) fn new(rules: Rules, sequence: u64) -> Driver {
        Driver {
            rules,
            sequence,
            ..Driver::default()
        }
    }

    fn is_open_batch_empty(&self) -> bool {
        self.open.effects.is_empty() && self.open_sequence.sequence().is_none()
    }
}

impl DiskProgress for Node {
    fn is_idle(&self) -> bool {
        self.driver.is_open_batch_empty() && !self.driver.is_syncing
    }

    fn is_clock_pending(&self) -> bool {
        self.disk.is_unsynced(Family::Meta, layout::CLOCK.into())
    }

    fn synced_sequence(&self) -> u64 {
        synced_sequence(&self.disk)
    }
}

impl Node {
    /// Takes one step, and returns the effects that do not wait for the open batch.
    pub(crate) fn handle(&mut self, now_us: u64, event: Event) -> Vec<Effect> {
        let is_transfer = matches!(&event, Event::Received(it) if matches!(it.message, Message::Transfer(_) | Message::History(_)));
        let (now, mut effects) = (self.now(now_us), Vec::new());
        let is_timer_due = self.timer_due_us.is_some_and(|it| it <= now_us);
        self.written.clear();
        let Some(replica) = &mut self.replica else {
            return effects;
        };
        let checked = self
            .predictions
            .predict(replica, now, &event, &self.disk, is_timer_due);
        self.disk.take_touched_pending();
        let replaced = replica.record_replaced_votes(|replica| match checked {
            Some(reader) => replica.handle(now, event, &reader, &mut effects),
            None => replica.handle(now, event, &self.disk, &mut effects),
        });
        // These votes are missing from the step's writes, but become durable in the same batch.
        let votes = replaced.iter().filter_map(vote_of);
        self.driver.open.accepted.extend(votes);
        let read_pending = self.disk.take_touched_pending();
        self.work = is_transfer.then_some(BackgroundWork::Transfer);
        self.observe(now, &effects);
        let least = self.batches.caps.least_omitted_bytes;
        self.originals.collect(&mut effects, least);
        let at_once = self.route(effects, read_pending);
        if self.early.violation.is_some() {
            self.check_due_us = 0;
        }
        at_once
    }

    /// Notes what the checks need to know about a step, before its writes are applied.
    fn observe(&mut self, now: Now, effects: &[Effect]) {
        self.begins_vote_recovery = !self.has_requested_votes && effects.iter().any(requests_votes);
        self.has_requested_votes |= self.begins_vote_recovery;
        let needs_check = |effect: &Effect| matches!(effect, Effect::Persist(writes) if writes.iter().any(needs_store_check));
        if self.begins_vote_recovery || effects.iter().any(needs_check) {
            self.check_due_us = 0;
            // Not taken from the writes, because a faulty node might not record the deletion.
            if self
                .replica
                .as_ref()
                .is_some_and(|it| it.status(now).moves.shards_deleting > 0)
            {
                self.work = Some(BackgroundWork::ShardDeletion);
            }
        }
        self.collected = stamps_collected_by(effects, &self.disk);
        self.forgotten = strong_versions(&self.collected);
        self.predictions.observe(effects);
        self.output = StepOutput::of(effects);
    }

    /// Adds a step's effects to the open batch, except for those that it returns.
    fn route(&mut self, effects: Vec<Effect>, read_pending: bool) -> Vec<Effect> {
        let rules = self.driver.rules;
        let early = EarlyRelease::of_step(&effects, read_pending, rules);
        let facts = StepFacts::of(&effects, read_pending, &self.disk);
        let mut at_once = Vec::new();
        for effect in effects {
            let leaves = match &effect {
                Effect::Persist(writes) => {
                    self.write(writes);
                    continue;
                }
                Effect::StoreSequence { sequence, counted } => {
                    self.driver
                        .open_sequence
                        .advance(*sequence, *counted, rules);
                    if *counted {
                        self.driver.open.own_vote = *sequence;
                    }
                    continue;
                }
                Effect::Wake(at) => {
                    self.wake_us = Some(at.saturating_sub(self.boot).as_micros() as u64);
                    self.timer_due_us = self.wake_us;
                    continue;
                }
                Effect::Send { envelope, .. } => {
                    let leaves = early.allows_message(envelope, self);
                    if !leaves {
                        self.driver.open_sequence.hold(&envelope.message, rules);
                    } else if promise_in(&envelope.message).is_some() {
                        self.work.get_or_insert(BackgroundWork::Promise);
                    }
                    leaves
                }
                Effect::Reply { waits, .. } => early.allows_reply(*waits, self),
                Effect::Task(_) | Effect::Recover(_) => true,
                // The simulator reacts to some notes, and must not learn of a state that a crash can lose.
                Effect::Note(_) => !read_pending,
                Effect::Dispensable { .. } | Effect::Outdated(_) => false,
            };
            if leaves {
                self.early.left(&effect, &facts, &self.disk);
                at_once.push(effect);
            } else {
                self.driver.open.effects.push(effect);
            }
        }
        at_once
    }

    fn write(&mut self, writes: &[Write]) {
        self.driver
            .open
            .accepted
            .extend(writes.iter().filter_map(vote_of));
        let recorded = writes.iter().filter_map(BackgroundWork::of_write);
        self.work = recorded.chain(self.work).min();
        self.disk.append(writes);
        let entries = writes.iter().filter(|it| it.family == Family::Log);
        self.logged.extend(entries.cloned());
        let is_conflict =
            |it: &&Write| it.family == Family::Ledger && layout::conflict_number(&it.key).is_some();
        self.conflicts
            .extend(writes.iter().filter(is_conflict).cloned());
        let affects_indexes = |it: &&Write| {
            it.family == Family::Data
                || (it.family == Family::Meta && it.key.starts_with(INDEX_RECORDS))
        };
        self.written
            .extend(writes.iter().filter(affects_indexes).cloned());
    }

    /// Whether the steps since the last batch have accepted a value for a row.
    pub(in crate::sim) fn has_vote_in_open_batch(&self, row: &Row) -> bool {
        self.driver.open.accepted.iter().any(|it| it.0 == *row)
    }

    /// Adds the replica's last writes to the open batch, and returns its group on the disk.
    pub(super) fn end_batch(&mut self) -> u64 {
        let (now, mut effects) = (Now::default(), Vec::new());
        if let Some(replica) = &mut self.replica {
            replica.handle(now, Event::EndBatch, &self.disk, &mut effects);
        }
        if let Some(Effect::Persist(writes)) = effects.first() {
            self.disk.append(writes);
        }
        self.disk.close()
    }

    /// Closes the open batch, unless another batch is being synced.
    pub(crate) fn hand_over(&mut self, now_us: u64) -> Option<Batch> {
        match self.driver.is_syncing {
            true => None,
            false => self.close_batch(now_us),
        }
    }

    /// Closes the open batch and starts its sync, unless the batch is empty.
    pub(crate) fn close_batch(&mut self, now_us: u64) -> Option<Batch> {
        if self.driver.is_open_batch_empty() || self.replica.is_none() {
            return None;
        }
        let group = self.end_batch();
        let driver = &mut self.driver;
        let sequence = mem::take(&mut driver.open_sequence);
        driver.is_syncing = true;
        driver.sequence = sequence.sequence().unwrap_or(driver.sequence);
        let writes_file =
            sequence.needs_file() || now_us >= driver.sequence_synced_us + SEQUENCE_EVERY_US;
        if writes_file {
            driver.sequence_synced_us = now_us;
        }
        Some(Batch {
            group,
            sequence: writes_file.then_some(driver.sequence),
            ..mem::take(&mut driver.open)
        })
    }

    /// Lets the next batch start its sync.
    pub(crate) fn end_sync(&mut self) {
        self.driver.is_syncing = false;
    }
}

impl BackgroundWork {
    /// The work whose progress a write records.
    fn of_write(write: &Write) -> Option<BackgroundWork> {
        let kinds = [
            (layout::LOST, BackgroundWork::LossRecovery),
            (layout::SNAPSHOT, BackgroundWork::RowCopy),
            (layout::FORGOTTEN, BackgroundWork::TombstoneCollection),
            (layout::STAGE, BackgroundWork::Stage),
            (layout::SEALS, BackgroundWork::Seal),
            (layout::HISTORY, BackgroundWork::History),
            (INDEX_RECORDS, BackgroundWork::IndexPass),
        ];
        if write.family != Family::Meta || write.value.is_none() {
            return None;
        }
        let kind = kinds.into_iter().find(|it| write.key.starts_with(it.0));
        kind.map(|it| it.1)
    }
}

/// Whether a write starts, continues or ends work whose stored progress may be wrong only for a moment.
fn needs_store_check(write: &Write) -> bool {
    let prefixes = [layout::CONFIGURATION, layout::LEAVING, layout::SNAPSHOT];
    write.family == Family::Meta && prefixes.iter().any(|it| write.key.starts_with(it))
}

/// Whether an effect requests votes after a data loss.
fn requests_votes(effect: &Effect) -> bool {
    let Effect::Send { envelope, .. } = effect else {
        return false;
    };
    matches!(&envelope.message, Message::Transfer(Transfer::Fetch(it)) if matches!(it.need, Need::Votes(_)))
}

/// The ballot that a write accepts, if it is an acceptor's record.
fn vote_of(write: &Write) -> Option<(Row, Accepted)> {
    if write.family != Family::Slot {
        return None;
    }
    let (row, part) = layout::slot_row(&write.key)?;
    let accepted = Accepted::from_slot_record(write.value.as_ref()?).ok();
    let accepted = accepted.filter(|_| part == layout::ACCEPTED)?;
    Some((row, accepted))
}
