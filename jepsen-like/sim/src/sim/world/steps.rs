//! Steps a node, syncs its batches, and executes the effects that leave it.

use hansa_consistency::effect::{Effect, Note};
use hansa_consistency::event::Event;
use hansa_consistency::key::NodeId;
use hansa_consistency::task::BackgroundTask;

use super::clocks::StepKind;
use super::{CLIENT_US, STORE_CHECK_US, Scheduled, World, fingerprint};
use crate::sim::forgotten::retired_by;
use crate::sim::node::Batch;
use crate::sim::stores;
use crate::sim::transactions::HostEvent;

/// The longest wait of a background task for records that are in memory, and for records on the disk, in microseconds.
const CACHED_TASK_US: u64 = 300;
const COLD_TASK_US: u64 = 20_000;
/// The longest time until a scrub finds a damaged row, in microseconds.
const SCRUB_US_MAX: u64 = 500_000;

impl World {
    /// Passes an event to a running replica, and schedules the resulting events.
    pub(crate) fn deliver(&mut self, id: NodeId, event: Event) {
        self.note_copy(id, &event);
        self.note_request(id, &event);
        self.monitor_event(id, &event);
        self.note_request_id(id, &event);
        self.rejections.before_step(&event);
        self.barriers.before_step(&event);
        let now = self.now_us;
        let Some(node) = self.nodes.get_mut(&id).filter(|n| n.replica.is_some()) else {
            return;
        };
        self.steps += 1;
        if let Event::Request { request, .. } = &event {
            self.coverage.add(request, node, now);
        }
        if let Event::Received(envelope) = &event {
            self.census.received(id, envelope, now);
        }
        if self.profile.evicts {
            self.renewals.received(id, &event);
        }
        if let Some(indexes) = &mut self.indexes {
            indexes.before_step(&event, now);
        }
        self.replies.before_step(id, &event, now);
        let kind = StepKind::of(&event);
        let at_once = node.handle(now, event);
        self.originals.extend(std::mem::take(&mut node.originals));
        if let Some(indexes) = &mut self.indexes {
            indexes.after_step(node, now);
        }
        self.rejections.after_step(node);
        self.observer.rows_written(id, &node.written);
        let (life, wake) = (node.life, node.wake_us);
        self.losses.observe(node, now);
        if self.profile.evicts {
            self.renewals.observe(node, now);
        }
        if let Some(readers) = &mut self.readers {
            readers.facts.note_collections(node, now);
            readers.history.note_step_time(node, now);
        }
        self.summaries.after_step(node, &at_once, self.rules, now);
        let work = node.work;
        if now >= node.check_due_us && self.store_violation.is_none() {
            node.check_due_us = now + STORE_CHECK_US;
            self.store_violation = stores::check_node(node, now);
        }
        self.forgotten.note_stamps(now * 1000, &node.collected);
        self.retired
            .note_stamps(now * 1000, &retired_by(&node.written));
        self.invariants.transactions.logged(&node.logged);
        let logged = std::mem::take(&mut node.logged);
        let conflicts = std::mem::take(&mut node.conflicts);
        self.barriers
            .after_step(node, &logged, &self.invariants, &self.topology, now);
        self.late.logged(now * 1000, &logged);
        self.replies.after_step(&self.nodes, id, &logged, now);
        let unreachable = self.replies.unreachable_regions(now);
        self.invariants.transactions.note_unreachable(unreachable);
        self.note_regional_entries(logged.into_iter().chain(conflicts));
        self.check_time(id, kind);
        if let Some(work) = work {
            self.plan_interruption(id, work);
        }
        for effect in at_once {
            self.leave(id, effect);
        }
        self.hand_over(id);
        if let Some(at) = wake {
            let at = at.max(now + 1);
            if let Some(node) = self.nodes.get_mut(&id) {
                node.wake_us = Some(at);
            }
            self.schedule(at - now, Scheduled::Wake(id, life));
        }
    }

    /// Starts to sync a node's open batch, if the disk is free.
    fn hand_over(&mut self, id: NodeId) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(batch) = node.hand_over(self.now_us) else {
            return;
        };
        let sync_us = match node.disk.is_clean() {
            true => 0,
            false => self.random.between(200, 2_000) + node.sync_takes_longer_us(),
        };
        node.release_us = self.now_us + sync_us;
        let life = node.life;
        self.schedule(sync_us, Scheduled::Release(id, life, Box::new(batch)));
    }

    pub(super) fn release(&mut self, id: NodeId, life: u64, batch: Batch) {
        let Some(node) = self.nodes.get_mut(&id).filter(|n| n.life == life) else {
            return;
        };
        if node.disk_fails() {
            self.strand(id);
            return;
        }
        if !self.profile.lying_sync {
            node.disk.sync(batch.group);
            if let Some(sequence) = batch.sequence.filter(|_| !self.profile.sequence_late) {
                node.disk.write_sequence(sequence);
            }
            node.early.released(&batch, &node.disk);
        }
        node.end_sync();
        for (row, vote) in &batch.accepted {
            self.invariants.accepted(&self.topology, id, row, vote);
            self.replies.voted(id, row, vote.ballot, self.now_us);
        }
        let mut effects = batch.effects;
        // Handle `Outdated` last, because it stops the node.
        effects.sort_by_key(|it| matches!(it, Effect::Outdated(_)));
        for effect in effects {
            self.leave(id, effect);
        }
        self.hand_over(id);
    }

    pub(super) fn run_task(&mut self, id: NodeId, life: u64, task: BackgroundTask) {
        if self.nodes.get(&id).is_some_and(|it| it.life == life) {
            self.deliver(id, Event::Task(task));
        }
    }

    /// Damages a record at rest. In half of the cases, the scrub finds the damage soon.
    pub(super) fn rot(&mut self, id: NodeId, place: u64) {
        let is_damaged = self
            .nodes
            .get_mut(&id)
            .is_some_and(|it| it.disk.damage_in_use(place));
        if is_damaged && self.random.chance(500) {
            let delay_us = self.random.below(SCRUB_US_MAX);
            self.schedule(delay_us, Scheduled::Scrub(id));
        }
    }

    pub(super) fn scrub(&mut self, id: NodeId) {
        let rows = self.nodes.get(&id).map(|it| it.disk.damaged_rows());
        for row in rows.unwrap_or_default() {
            self.deliver(id, Event::DamagedRow(row));
        }
    }

    /// Executes an effect that leaves its node.
    fn leave(&mut self, from: NodeId, effect: Effect) {
        match effect {
            Effect::Send { to, envelope } => self.transmit(from, to, envelope),
            Effect::Reply { id, result, .. } => {
                self.replies
                    .left(&self.nodes, from, id, &result, self.now_us);
                let said = match self.profile.whole_trace {
                    true => fingerprint(&result),
                    false => u64::from(result.is_ok()),
                };
                self.mix_trace(id.0 ^ said);
                self.monitor_reply(id.0, &result);
                self.check_quorum_error(from, &result);
                self.rejections.answered(id.0, &result, &self.nodes);
                self.check_outcome(id.0, &result);
                self.schedule(CLIENT_US, Scheduled::Answer(id.0, Box::new(result)));
            }
            Effect::Note(note) => {
                *self.notes.entry(note).or_default() += 1;
                if matches!(note, Note::DataLost | Note::Readmitted) {
                    self.note_votes_reset(from);
                }
                if note == Note::Configured {
                    self.follow_configuration(from);
                }
            }
            Effect::Task(task) => {
                let life = self.nodes.get(&from).map_or(0, |it| it.life);
                let longest_us = if self.random.chance(100) {
                    COLD_TASK_US
                } else {
                    CACHED_TASK_US
                };
                let indexes = self.indexes.as_mut();
                let extra_us = indexes.map_or(0, |it| it.task_delay_us(&task));
                let delay_us = self.random.below(longest_us) + extra_us;
                self.schedule(delay_us, Scheduled::Task(from, life, task));
            }
            Effect::Recover(attempt) => self.schedule_at_host(0, from, HostEvent::Recover(attempt)),
            Effect::Outdated(eviction) => self.renew(from, eviction),
            Effect::Dispensable {
                shard,
                origin,
                upto,
            } => {
                if let Some(node) = self.nodes.get_mut(&from) {
                    node.disk.drop_entries(shard, origin, upto);
                }
            }
            Effect::Persist(_) | Effect::StoreSequence { .. } | Effect::Wake(_) => {}
        }
    }
}
