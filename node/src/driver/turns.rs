//! The loop of the driver thread. Each iteration takes events from the mailbox, steps the core, and either executes each effect immediately
//! or adds it to the *open group*, which collects the writes and outputs of the next group commit. An event whose records are not in memory
//! is stepped in a later iteration (`prefetch.rs`).
//!
//! The *core* is the replica's state machine, and a *step* passes one event to it. The driver *hands over* each group to the *pipeline*
//! (`pipeline.rs`), which syncs the group's writes and then *releases* the group by sending its replies and messages.
//!
//! The *store sequence* is a counter in the store that increases as the node writes. The *sequence file* holds a copy of it outside the
//! store, from which a startup detects lost writes. A *life* of the replica lasts from opening it until a disk failure. The *reserve* is
//! the disk space that the node tries to keep free.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::configuration::Configuration;
use hansa_consistency::durability::{DiskProgress, EarlyRelease};
use hansa_consistency::effect::{Effect, Note};
use hansa_consistency::event::Event;
use hansa_consistency::index::IndexList;
use hansa_consistency::key::{NodeId, OpId};
use hansa_consistency::layout;
use hansa_consistency::message::{Envelope, Message};
use hansa_consistency::port::{Family, Write};
use hansa_consistency::replica::{Config, Opened, Replica, Status};
use hansa_consistency::request::{Applied, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::task::BackgroundTask;
use tokio::sync::{oneshot, watch};

use super::barriers::{BarrierQuery, listed_unique_indexes};
use super::failure::{DiskTrouble, Failure, OpenRequest};
use super::group::{CommitGroup, Output, carries_writes};
use super::mailbox::{Mail, ReplySender};
use super::pipeline::{Pipeline, PipelineShared};
use super::prefetch::{Prefetch, Ticket, Work};
use super::shortage::Shortage;
use super::tips::Listeners;
use super::{Condition, NextStart, ReadStats, jump_log, now, shortage, stopping};
use crate::limits::{
    DISK_FULL_RETRY, EVENTS_PER_TURN, GROUP_BYTES_MAX, GROUPS_IN_FLIGHT_MAX, READS_DEFERRED_MAX,
    STATUS_INTERVAL,
};
use crate::mutant::DiskMutant;
use crate::store::StoreError;
use crate::store::overlay::{Overlay, Pending};

/// The longest time without a step, regardless of the wake-up time that the core requested.
const TICK_AT_LEAST: Duration = Duration::from_secs(1);

/// The interval at which the driver checks whether the pipeline has drained, while reads in `DriverLoop::deferred` wait for the replica to
/// be reopened.
const DEFERRED_PATIENCE: Duration = Duration::from_millis(1);

/// A key that never holds a record. Deleting it tests whether the store accepts writes.
const PROBE_KEY: &[u8] = b"\xffprobe";

/// The replica, and the values that are needed to reopen it.
pub(super) struct ReplicaOrigin {
    pub(super) replica: Replica,
    pub(super) config: Config,
    pub(super) opened: Opened,
    pub(super) next_start: NextStart,
}

/// The state of the driver thread.
pub(super) struct DriverLoop {
    /// `None` only after a failure, until the replica has been reopened.
    replica: Option<Replica>,
    config: Config,
    opened: Opened,
    next_start: NextStart,
    shared: PipelineShared,
    pipeline: Pipeline,
    status: watch::Sender<Arc<Status>>,
    condition: watch::Sender<Condition>,
    /// Writes that are not yet durable.
    pending: Pending,
    /// The cache of records, and the events that wait for records.
    prefetch: Prefetch,
    /// The replica's background tasks that have become due in this iteration.
    tasks: Vec<BackgroundTask>,
    /// Pending calls of `DriverHandle::flush`. Each has a ticket that marks its place in the arrival order, and waits until no earlier
    /// event is waiting for a prefetch.
    flushes: VecDeque<(Ticket, oneshot::Sender<()>)>,
    /// The bytes of mailbox capacity to free at the end of this iteration, for the peer messages that were handled in it.
    freed_room: usize,
    /// The group that collects the effects of new steps.
    open: CommitGroup,
    /// The requests that have a waiting caller and no outcome yet.
    waiting: BTreeMap<OpId, OpenRequest>,
    listeners: Listeners,
    /// Whether the replica has been told that change streams are listening.
    is_listening: bool,
    /// The peers whose link is up.
    links: BTreeSet<NodeId>,
    /// The last cluster configuration that was passed to the replica, if any. It is passed again after the replica is reopened.
    configuration: Option<Arc<Configuration>>,
    /// The last list of indexes, which is also passed again.
    indexes: Option<Arc<IndexList>>,
    /// The last stored format, which is also passed again.
    format: Option<u8>,
    /// The shortage of disk space that the replica knows of.
    reported_shortage: Option<Shortage>,
    /// Messages from the node to itself that did not have to wait for a sync.
    to_self: VecDeque<Envelope>,
    /// The current disk failure, if any. While it is set, the node rejects writes.
    failure: Option<Failure>,
    /// Reads that arrived after a failure and wait for the replica to be reopened, which takes some milliseconds.
    deferred: Vec<(OpId, Request, OpenRequest)>,
    wake: Option<Duration>,
    stepped_at: Duration,
    publish_at: Duration,
    /// The earliest time for the next attempt to reopen the replica for reads.
    reopen_at: Duration,
    /// The earliest time for the next probe of the disk.
    retry_at: Duration,
    effects: Vec<Effect>,
    stopping: bool,
}

impl DriverLoop {
    pub(super) fn new(
        origin: ReplicaOrigin,
        shared: PipelineShared,
        pipeline: Pipeline,
        prefetch: Prefetch,
        status: watch::Sender<Arc<Status>>,
        condition: watch::Sender<Condition>,
    ) -> DriverLoop {
        DriverLoop {
            replica: Some(origin.replica),
            config: origin.config,
            opened: origin.opened,
            next_start: origin.next_start,
            shared,
            pipeline,
            status,
            condition,
            pending: Pending::default(),
            prefetch,
            tasks: Vec::new(),
            flushes: VecDeque::new(),
            freed_room: 0,
            open: CommitGroup::new(1, 0),
            waiting: BTreeMap::new(),
            listeners: Listeners::default(),
            is_listening: false,
            links: BTreeSet::new(),
            configuration: None,
            indexes: None,
            format: None,
            reported_shortage: None,
            to_self: VecDeque::new(),
            failure: None,
            deferred: Vec::new(),
            wake: None,
            stepped_at: Duration::ZERO,
            publish_at: Duration::ZERO,
            reopen_at: Duration::ZERO,
            retry_at: Duration::ZERO,
            effects: Vec::new(),
            stopping: false,
        }
    }

    /// Runs the loop until the driver is stopped.
    pub(super) fn run(mut self) {
        let mut mail = VecDeque::new();
        self.step(Event::Started);
        while !self.stopping {
            self.hand_over();
            // While a full group cannot be handed over, take no further events.
            let room = if self.open.is_full() {
                0
            } else {
                EVENTS_PER_TURN
            };
            self.shared
                .mailbox
                .take(&mut mail, room, Some(self.patience()));
            let progress = &self.shared.progress;
            let durable = progress.durable.load(Ordering::Acquire);
            // Keep writes in `pending` until their group is released, and not only until it is durable. A Paxos vote that depends on them
            // must also wait for the sequence file, which may be written as late as the release.
            let released = progress.released.load(Ordering::Acquire);
            let prefetch = &mut self.prefetch;
            let stored = |family, key: &[u8], value| prefetch.written(family, key, value);
            self.pending.retire(durable.min(released), stored);
            self.resume_waiting();
            for mail in mail.drain(..) {
                self.handle(mail);
            }
            for _ in 0..self.to_self.len() {
                if let Some(envelope) = self.to_self.pop_front() {
                    self.admit(Work::Message { envelope, room: 0 });
                }
            }
            self.tick();
            for task in std::mem::take(&mut self.tasks) {
                if !self.is_paused(&task) {
                    self.admit(Work::Task(task));
                }
            }
            self.prefetch.dispatch(!self.open.is_full());
            self.finish_flushes();
            self.recover();
            self.serve_deferred();
            self.publish();
            self.report();
        }
        self.finish();
    }

    /// Whether to skip a task because the disk is nearly full. The replica's periodic maintenance schedules it again.
    fn is_paused(&self, task: &BackgroundTask) -> bool {
        task.adds_data() && self.shared.store.shortage().is_some()
    }

    /// How long the driver may sleep if no mail arrives.
    fn patience(&self) -> Duration {
        let can_resume = self.prefetch.may_be_ready() && !self.open.is_full();
        if can_resume || !self.to_self.is_empty() || !self.tasks.is_empty() {
            return Duration::ZERO;
        }
        if !self.deferred.is_empty() {
            return DEFERRED_PATIENCE;
        }
        let next = self.wake.unwrap_or(self.publish_at).min(self.publish_at);
        let next = self.prefetch.next_deadline().unwrap_or(next).min(next);
        next.saturating_sub(now().monotonic)
    }

    fn handle(&mut self, mail: Mail) {
        match mail {
            Mail::Request {
                caller,
                id,
                request,
                reply_to,
            } => self.admit(Work::Request {
                caller,
                id,
                request,
                reply_to,
            }),
            Mail::Received { envelope, room } => self.admit(Work::Message { envelope, room }),
            Mail::Event(Event::Received(envelope)) => {
                self.admit(Work::Message { envelope, room: 0 })
            }
            Mail::Event(event) => self.on_event(event),
            Mail::Listen(source, demand, to) => self.listeners.add(source, demand, to),
            Mail::TipWanted(source, time) => self.listeners.await_time(source, time),
            Mail::Failed(failure) => self.on_failed(failure),
            Mail::Flush(done) => self.flushes.push_back((self.prefetch.barrier(), done)),
            Mail::Barriers(query) => self.report_barriers(query),
            Mail::Stop => self.stopping = true,
        }
    }

    /// Answers a query, unless the disk has failed. A later failure cancels the flush, which invalidates the reports.
    fn report_barriers(&mut self, query: BarrierQuery) {
        let Some(replica) = self.replica.as_ref().filter(|_| self.failure.is_none()) else {
            return;
        };
        let keyspaces = query.keyspaces.into_iter();
        let reports = keyspaces.filter_map(|it| Some((it, replica.barrier_report(it)?)));
        if query.reports.send(reports.collect()).is_ok() {
            self.flushes
                .push_back((self.prefetch.barrier(), query.durable));
        }
    }

    /// Handles a new event now, unless it must wait for records or for an earlier event.
    fn admit(&mut self, work: Work) {
        let ready = match &self.replica {
            Some(replica) if self.failure.is_none() => {
                self.prefetch.admit(work, replica, &self.pending)
            }
            _ => Some(work),
        };
        if let Some(work) = ready {
            self.execute(work);
        }
    }

    /// Tells the replica if the shortage of disk space has changed, and returns the shortage.
    fn report_shortage(&mut self) -> Option<Shortage> {
        let current = self.shared.store.shortage();
        if self.failure.is_none() && self.reported_shortage != current {
            self.reported_shortage = current;
            self.step(Event::DiskFull(current.map(shortage::refusal)));
        }
        current
    }

    fn execute(&mut self, work: Work) {
        let short = self.report_shortage();
        match work {
            Work::Request {
                id,
                request,
                reply_to,
                ..
            } => self.on_request(id, *request, reply_to),
            Work::Message { envelope, room } => {
                self.freed_room += room as usize;
                let is_dropped = envelope.from != self.shared.node
                    && short.is_some_and(|it| shortage::drops(it, &envelope.message));
                if !is_dropped {
                    self.step_unless_failed(Event::Received(envelope));
                }
            }
            Work::Task(task) => self.step_unless_failed(Event::Task(task)),
        }
    }

    /// Steps the waiting events whose records have arrived, and rejects the waiting requests whose deadline has passed.
    fn resume_waiting(&mut self) {
        self.prefetch.collect();
        for _ in 0..EVENTS_PER_TURN {
            let replica = self.replica.as_ref().filter(|_| !self.open.is_full());
            let Some(work) = replica.and_then(|it| self.prefetch.next_ready(it, &self.pending))
            else {
                break;
            };
            self.execute(work);
            self.prefetch.stepped();
        }
        while let Some(Work::Request { reply_to, .. }) = self.prefetch.next_expired() {
            let _ = reply_to.send(Err(Refusal::not_applied(
                Reason::DeadlineExceeded,
                "the deadline passed while this node was reading from its disk, before anything was written; it is safe \
                 to retry",
            )));
        }
    }

    /// Moves each flush to the open group once all events that arrived before the flush have been stepped.
    fn finish_flushes(&mut self) {
        while let Some((barrier, _)) = self.flushes.front()
            && self.prefetch.has_passed(*barrier)
            && let Some((_, done)) = self.flushes.pop_front()
        {
            // The status is published at the end of this iteration, before the group is handed over.
            self.publish_at = Duration::ZERO;
            self.open.outputs.push(Output::Flushed(done));
        }
    }

    /// Frees the mailbox capacity of the peer messages that this iteration handled, and reports its store reads for metrics.
    fn report(&mut self) {
        let room = std::mem::take(&mut self.freed_room);
        self.shared.mailbox.free_room(room);
        let reads = self.prefetch.take_stats();
        if reads != ReadStats::default() {
            self.shared.observer.reads(&reads);
        }
    }

    fn on_request(&mut self, id: OpId, request: Request, reply_to: ReplySender) {
        let open = OpenRequest {
            reply_to,
            group: self.open.number,
            read: request.command.is_read(),
        };
        if let Some(failure) = self.failure.clone() {
            let served = request.command.is_read() && request.level == Level::Eventual;
            if served && self.is_settling() && self.deferred.len() < READS_DEFERRED_MAX {
                self.deferred.push((id, request, open));
                return;
            }
            let result = self.read_only(&failure, id, request);
            open.answer(result);
            return;
        }
        self.waiting.insert(id, open);
        self.step(Event::Request { id, request });
    }

    fn on_event(&mut self, event: Event) {
        match &event {
            Event::LinkUp(node) => {
                self.links.insert(*node);
            }
            Event::LinkDown(node) => {
                self.links.remove(node);
            }
            Event::Configuration(chosen) => self.configuration = Some(Arc::clone(chosen)),
            Event::Indexes(list) => self.indexes = Some(Arc::clone(list)),
            Event::Format(format) => self.format = Some(*format),
            Event::Listening(listens) => self.is_listening = *listens,
            // The request was still waiting for a prefetch, so the core has not seen it and needs no cancellation.
            Event::Cancelled { id } if self.prefetch.cancel(*id).is_some() => return,
            // The request has already been answered.
            Event::Cancelled { id } if self.waiting.remove(id).is_none() => return,
            _ => {}
        }
        self.step_unless_failed(event);
    }

    fn step_unless_failed(&mut self, event: Event) {
        if self.failure.is_none() {
            self.step(event);
        }
    }

    /// Runs one step and handles its effects.
    fn step(&mut self, event: Event) {
        self.listeners.may_have_moved |= matches!(event, Event::Received(_));
        let Some(replica) = &mut self.replica else {
            return;
        };
        let at = now();
        let keeps_entries = brings_uncommitted_entries(&event);
        let (touched, unread) = {
            let view = self.prefetch.view(&*self.shared.store);
            let overlay = Overlay::new(&view, &self.pending);
            replica.handle(at, event, &overlay, &mut self.effects);
            (overlay.touched_pending().is_some(), overlay.take_failure())
        };
        self.stepped_at = at.monotonic;
        if let Some(error) = unread {
            // The core mistook the failed read for damaged data, so discard all effects of the step.
            self.effects.clear();
            return self.on_failed(self.unreadable(&error));
        }
        if keeps_entries && let Some(Effect::Persist(writes)) = self.effects.first() {
            self.prefetch.keep_entries(writes);
        }
        self.carry_out(touched);
    }

    /// Executes each effect of one step immediately, or adds it to the open group.
    fn carry_out(&mut self, touched: bool) {
        let mut effects = std::mem::take(&mut self.effects);
        let rules = self.config.rules;
        let early = EarlyRelease::of_step(&effects, touched, rules);
        let held = self.open.held();
        for effect in effects.drain(..) {
            match effect {
                Effect::Persist(writes) => {
                    self.listeners.note_writes(&writes);
                    self.write(writes);
                }
                Effect::StoreSequence { sequence, counted } => {
                    self.open.sequence.advance(sequence, counted, rules);
                }
                Effect::Send { to, envelope } => self.send(early, to, envelope),
                Effect::Reply { id, result, waits } => {
                    if let Some(replica) = &self.replica {
                        let newest = replica.newest_timestamp().0;
                        self.shared.progress.hlc.fetch_max(newest, Ordering::AcqRel);
                    }
                    let at_once = early.allows_reply(waits, self)
                        || self.shared.rules.broken(DiskMutant::RepliedBeforeSync);
                    self.reply(at_once, id, result);
                }
                Effect::Dispensable {
                    shard,
                    origin,
                    upto,
                } => self.open.forget(shard, origin, upto),
                Effect::Outdated(eviction) => {
                    let condition = Condition::Outdated(eviction);
                    if *self.condition.borrow() != condition {
                        self.set_condition(condition);
                    }
                }
                Effect::Recover(attempt) => self.shared.progress.intents.report(attempt),
                Effect::Wake(at) => self.wake = Some(at),
                Effect::Task(task) => self.tasks.push(task),
                Effect::Note(note) => self.note(note),
            }
        }
        self.effects = effects;
        self.open.events += usize::from(self.open.held() > held);
    }

    /// Adds writes to the open group.
    fn write(&mut self, writes: Vec<Write>) {
        self.open.count(&writes);
        self.pending.add(self.open.number, writes);
    }

    fn send(&mut self, early: EarlyRelease, to: NodeId, envelope: Envelope) {
        let at_once = early.allows_message(&envelope, self)
            || (self.shared.rules.broken(DiskMutant::ClaimsIgnored)
                && early.is_read_only()
                && !envelope.message.is_vote());
        if !at_once && !self.shared.rules.broken(DiskMutant::SentBeforeSync) {
            self.open.send(to, envelope, self.config.rules);
        } else if to == self.shared.node {
            self.to_self.push_back(envelope);
        } else {
            if carries_writes(&envelope.message) {
                self.shared
                    .progress
                    .leaked
                    .store(self.open.number, Ordering::Release);
            }
            self.shared.outbound.send(to, envelope);
        }
    }

    fn reply(&mut self, at_once: bool, id: OpId, result: Result<Reply, Refusal>) {
        let Some(open) = self.waiting.remove(&id) else {
            return;
        };
        match at_once {
            true => open.answer(result),
            false => self.open.reply(open, result),
        }
    }

    fn note(&mut self, note: Note) {
        self.shared.observer.note(note);
        if matches!(note, Note::DataLost) {
            tracing::warn!(
                "this node has lost data that it had stored, and does not vote until it has recovered from its peers; if you did not \
                 expect this, check that its data directory is on the right disk or volume"
            );
        }
        if matches!(note, Note::VotesAgain | Note::DataLost | Note::Configured) {
            self.publish_at = Duration::ZERO;
        }
    }

    /// Whether the pipeline accepts the open group now. It accepts any group while the disk is idle. During a sync, it accepts a full
    /// group, or a group whose sync can overlap. If the result is `false` and the driver has something to hand over, the pipeline wakes
    /// the driver when it has room.
    fn may_hand_over(&self) -> bool {
        let room = match self.open.is_full() {
            true => GROUPS_IN_FLIGHT_MAX as u64,
            false => 1,
        };
        let committed = &self.shared.progress.committed;
        let has_room = || {
            self.open.number - 1 - committed.load(Ordering::Acquire) < room
                || self.pipeline.can_overlap(&self.open)
        };
        // A broken pipeline rejects the group, which shuts the node down.
        if has_room() || self.shared.progress.is_broken() {
            return true;
        }
        let may_have_tips = !self.listeners.is_empty() || self.is_listening;
        if !self.open.is_empty() || may_have_tips {
            self.shared.mailbox.await_commit();
        }
        has_room()
    }

    /// Passes the open group to the pipeline if it is not empty and the pipeline has room.
    fn hand_over(&mut self) {
        if !self.may_hand_over() {
            return;
        }
        self.add_tips();
        if self.open.is_empty() {
            return;
        }
        let group = self.close_group();
        if let Err(group) = self.pipeline.hand_over(group) {
            tracing::error!("a commit thread exited unexpectedly; shutting down the node");
            let failure = Failure {
                life: group.life,
                unapplied_from: None,
                trouble: DiskTrouble::Failed,
                cause: "a commit thread exited unexpectedly".into(),
            };
            group.fail(&failure, u64::MAX);
            self.stopping = true;
        }
    }

    /// Completes the open group with the replica's bookkeeping (its log positions and store sequence), and opens the next group. Every
    /// group that goes to the pipeline must come from here, because a batch without its bookkeeping corrupts the store.
    fn close_group(&mut self) -> CommitGroup {
        if let Some(replica) = &mut self.replica {
            let store = Overlay::new(&*self.shared.store, &self.pending);
            replica.handle(now(), Event::EndBatch, &store, &mut self.effects);
        }
        // These writes are not a step, so they neither count as an event of the group nor advance a change stream.
        if let Some(Effect::Persist(writes)) = self.effects.pop() {
            self.write(writes);
        }
        self.open.batch = self.pending.share(self.open.number);
        let next = self.open.successor();
        std::mem::replace(&mut self.open, next)
    }

    /// Adds any due *tips* (positions up to which change streams may read) to the open group, just before the group is handed over.
    fn add_tips(&mut self) {
        if self.listeners.is_empty() && !self.is_listening {
            return;
        }
        if self.failure.is_none() && self.listeners.are_eager(now().monotonic) != self.is_listening
        {
            self.is_listening = !self.is_listening;
            self.step(Event::Listening(self.is_listening));
        }
        if let Some(failure) = &self.failure {
            self.listeners.refuse(&failure.refusal(Applied::No));
        } else if let Some(replica) = &self.replica {
            let due = self.listeners.due(replica, now()).into_iter();
            self.open
                .outputs
                .extend(due.map(|it| Output::Tip(Box::new(it))));
        }
    }

    fn tick(&mut self) {
        let at = now().monotonic;
        let due = self.wake.is_some_and(|wake| wake <= at) || self.stepped_at + TICK_AT_LEAST <= at;
        if due && self.failure.is_none() {
            // The replica requests each wake-up only once, so keep a wake-up time that is still in the future.
            self.wake = self.wake.filter(|wake| *wake > at);
            self.step(Event::Tick);
        }
    }

    fn publish(&mut self) {
        let at = now();
        if at.monotonic < self.publish_at {
            return;
        }
        self.follow_shortage();
        self.publish_at = at.monotonic + STATUS_INTERVAL;
        if let Some(replica) = &self.replica {
            let unrecoverable = replica.unrecoverable_shards();
            *crate::lock::lock(&self.shared.progress.unrecoverable) = unrecoverable;
            *crate::lock::lock(&self.shared.progress.gaps) = replica.own_gaps();
            *crate::lock::lock(&self.shared.progress.indexes) = replica.index_progress();
            *crate::lock::lock(&self.shared.progress.unchecked) = replica.unchecked_rows();
            let regional = &self.shared.progress.is_regional_available;
            regional.store(replica.is_regional_available(at), Ordering::Release);
            let time = replica.time_status();
            let before =
                std::mem::replace(&mut *crate::lock::lock(&self.shared.progress.time), time);
            self.shared.progress.intents.set_held(replica.intents());
            let mut status = replica.status(at);
            status.open_requests += self.prefetch.waiting_requests();
            let stepped_ms = status.present_ms - self.status.borrow().present_ms;
            jump_log::log_change(&before, &time, stepped_ms);
            self.status.send_replace(Arc::new(status));
        }
    }

    /// Rejects all open requests, and waits until all remaining groups are durable and released.
    fn finish(mut self) {
        for reply_to in self.shared.mailbox.close() {
            let _ = reply_to.send(Err(stopping(Applied::No)));
        }
        for (.., open) in std::mem::take(&mut self.deferred) {
            open.answer(Err(stopping(Applied::No)));
        }
        for work in self.prefetch.clear() {
            if let Work::Request { reply_to, .. } = work {
                let _ = reply_to.send(Err(stopping(Applied::No)));
            }
        }
        if self.shared.progress.abandoned.load(Ordering::Acquire) {
            drop(self.open);
        } else {
            for (_, open) in std::mem::take(&mut self.waiting) {
                let applied = match open.read {
                    true => Applied::No,
                    false => Applied::Maybe,
                };
                open.answer(Err(stopping(applied)));
            }
            let last = self.close_group();
            if !last.is_empty() && self.pipeline.hand_over(last).is_err() {
                tracing::error!(
                    "a commit thread exited before the last batch could be written during shutdown"
                );
            }
        }
        self.pipeline.finish();
        // The driver counts as ended when its status channels close. The pool must have released the store by then.
        drop(self.prefetch);
    }
}

/// Whether an event delivers log entries that their writer has not committed yet.
fn brings_uncommitted_entries(event: &Event) -> bool {
    let Event::Received(envelope) = event else {
        return false;
    };
    matches!(&envelope.message, Message::Append(it) if it.committed < it.run.first)
}

impl DiskProgress for DriverLoop {
    fn is_idle(&self) -> bool {
        self.open.is_empty() && self.shared.progress.has_completed_before(&self.open)
    }

    fn is_clock_pending(&self) -> bool {
        self.pending.holds(Family::Meta, layout::CLOCK)
    }

    fn synced_sequence(&self) -> u64 {
        self.shared.progress.sequence.load(Ordering::Acquire)
    }
}

/// Disk failures and recovery.
impl DriverLoop {
    /// Ends the replica's life after a disk failure: discards the replica and all effects that are not yet durable.
    fn on_failed(&mut self, failure: Failure) {
        if failure.life != self.open.life || self.failure.is_some() {
            return;
        }
        let leaked = self.shared.progress.leaked.load(Ordering::Acquire);
        let next = CommitGroup::new(self.open.number, self.open.life + 1);
        std::mem::replace(&mut self.open, next).fail(&failure, leaked);
        for (_, open) in std::mem::take(&mut self.waiting) {
            open.fail(&failure, leaked);
        }
        self.pending = Pending::default();
        self.tasks.clear();
        self.flushes.clear();
        self.to_self.clear();
        self.is_listening = false;
        self.reported_shortage = None;
        self.replica = None;
        self.wake = None;
        self.reopen_at = Duration::ZERO;
        self.retry_at = now().monotonic + DISK_FULL_RETRY;
        self.set_condition(match failure.trouble {
            DiskTrouble::Full => Condition::DiskFull,
            DiskTrouble::Short | DiskTrouble::Failed => {
                Condition::DiskFailed(Arc::clone(&failure.cause))
            }
        });
        self.failure = Some(failure);
        // The core has not seen the waiting events, so they are handled like events that arrive after the failure.
        for work in self.prefetch.clear() {
            self.execute(work);
        }
    }

    /// Builds the failure for a step whose read from the store failed. The open group has not been handed over, so none of its writes is
    /// applied. Earlier groups are not affected.
    fn unreadable(&self, error: &StoreError) -> Failure {
        Failure {
            life: self.open.life,
            unapplied_from: Some(self.open.number),
            trouble: match error.may_pass() {
                true => DiskTrouble::Short,
                false => DiskTrouble::Failed,
            },
            cause: error.to_string().into(),
        }
    }

    /// Publishes whether the free disk space is below the reserve.
    fn follow_shortage(&mut self) {
        let (before, now) = match self.shared.store.shortage() {
            Some(_) => (Condition::Serving, Condition::DiskFull),
            None => (Condition::DiskFull, Condition::Serving),
        };
        if self.failure.is_none() && *self.condition.borrow() == before {
            self.set_condition(now);
        }
    }

    /// Logs and publishes a change of the node's condition.
    fn set_condition(&mut self, condition: Condition) {
        match &condition {
            Condition::Serving => {
                tracing::info!(
                    start = self.opened.start,
                    "the disk is working again; resuming normal operation"
                );
            }
            Condition::DiskFull => {
                let figures = self
                    .shared
                    .store
                    .shortage()
                    .map(shortage::figures)
                    .unwrap_or_default();
                tracing::warn!(
                    "the disk is full{figures}; the node forwards or rejects writes until space is freed"
                );
            }
            Condition::DiskFailed(cause) => {
                tracing::error!(%cause, "the disk failed; the node serves only eventual reads");
            }
            Condition::Outdated(_) => {
                tracing::warn!(
                    "this region was evicted; the node is restarting with an empty store"
                );
            }
        }
        self.shared.observer.condition(&condition);
        self.condition.send_replace(condition);
        self.publish_at = Duration::ZERO;
    }

    /// Whether the replica will be reopened for reads as soon as the pipeline has drained.
    fn is_settling(&self) -> bool {
        self.replica.is_none() && self.reopen_at == Duration::ZERO
    }

    /// Serves the reads that waited for the replica to be reopened, or rejects them if reopening failed.
    fn serve_deferred(&mut self) {
        if self.deferred.is_empty() || self.is_settling() {
            return;
        }
        for (id, request, open) in std::mem::take(&mut self.deferred) {
            match self.failure.clone() {
                Some(failure) => {
                    let result = self.read_only(&failure, id, request);
                    open.answer(result);
                }
                None => {
                    self.waiting.insert(id, open);
                    self.step(Event::Request { id, request });
                }
            }
        }
    }

    /// Serves an eventual read without a staleness bound from the store. Rejects all other requests.
    fn read_only(
        &mut self,
        failure: &Failure,
        id: OpId,
        request: Request,
    ) -> Result<Reply, Refusal> {
        let may_be_stale = request.max_staleness.is_none();
        let readable =
            request.command.is_read() && request.level == Level::Eventual && may_be_stale;
        let (true, Some(replica)) = (readable, &mut self.replica) else {
            return Err(failure.refusal(Applied::No));
        };
        let context = request.context.clone();
        let overlay = Overlay::new(&*self.shared.store, &self.pending);
        let event = Event::Request { id, request };
        replica.handle(now(), event, &overlay, &mut self.effects);
        let unread = overlay.take_failure().is_some();
        let mut outcome = None;
        for effect in self.effects.drain(..) {
            match effect {
                Effect::Reply { id: of, result, .. } if of == id => outcome = Some(result),
                // Nothing is written or sent during a disk failure.
                _ => {}
            }
        }
        match outcome {
            _ if unread => Err(failure.refusal(Applied::No)),
            Some(Ok(reply)) => Ok(Reply { context, ..reply }),
            Some(Err(refusal)) => Err(refusal),
            None => Err(failure.refusal(Applied::No)),
        }
    }

    /// After a failure, reopens the replica for reads, and begins a new life once the disk works again.
    fn recover(&mut self) {
        let Some(failure) = &self.failure else {
            return;
        };
        // Wait for the pipeline to drain, because it may still change the store.
        let released = self.shared.progress.released.load(Ordering::Acquire);
        if released + 1 != self.open.number {
            return;
        }
        let at = now().monotonic;
        let may_pass = failure.may_pass();
        if self.replica.is_none() && self.reopen_at <= at {
            self.reopen_at = at + DISK_FULL_RETRY;
            self.replica = self.reopen().ok();
        }
        if !may_pass || at < self.retry_at {
            return;
        }
        self.retry_at = at + DISK_FULL_RETRY;
        match self.probe() {
            Ok(()) => self.begin_new_life(),
            Err(StoreError::Full { .. }) => {}
            Err(error) if error.may_pass() => {}
            Err(error) => self.give_up(&error.to_string()),
        }
    }

    /// Opens a replica from the store. The error is `true` if a later attempt may succeed.
    fn reopen(&self) -> Result<Replica, bool> {
        let overlay = Overlay::new(&*self.shared.store, &self.pending);
        let config = self.config.clone();
        let opened = Replica::open(config, self.opened, rand::random(), now(), &overlay);
        let mut replica = opened.map_err(|error| {
            tracing::warn!(%error, "cannot reopen the replica after a disk error");
            overlay.take_failure().is_some_and(|error| error.may_pass())
        })?;
        replica.read_catalogs_with(listed_unique_indexes);
        Ok(replica)
    }

    /// Tests whether the store accepts writes again. It must have space for a full group, or the next large group would end the new
    /// life immediately.
    fn probe(&self) -> Result<(), StoreError> {
        let store = &self.shared.store;
        // Resume even on a full disk, because the node can then delete data.
        store.room_in_reserve(GROUP_BYTES_MAX as u64)?;
        store.apply_in_reserve(&[Write {
            family: Family::Meta,
            key: Bytes::from_static(PROBE_KEY),
            value: None,
        }])?;
        store.sync()
    }

    /// Begins a new life of the replica, as after a restart of the node.
    fn begin_new_life(&mut self) {
        match (self.next_start)() {
            Ok(start) => self.opened.start = start,
            // The next probe retries this.
            Err(error) => {
                tracing::warn!(%error, "cannot update the start counter in the identity file after a disk error; retrying");
                return;
            }
        }
        match self.reopen() {
            Ok(replica) => self.replica = Some(replica),
            // The next probe retries this.
            Err(true) => return,
            Err(false) => return self.give_up("cannot reopen the store"),
        }
        self.failure = None;
        self.set_condition(
            self.shared
                .store
                .shortage()
                .map_or(Condition::Serving, |_| Condition::DiskFull),
        );
        self.step(Event::Started);
        if let Some(chosen) = self.configuration.clone() {
            self.step(Event::Configuration(chosen));
        }
        if let Some(format) = self.format {
            self.step(Event::Format(format));
        }
        if let Some(list) = self.indexes.clone() {
            self.step(Event::Indexes(list));
        }
        for node in self.links.clone() {
            self.step(Event::LinkUp(node));
        }
    }

    /// Turns a temporary failure into one that lasts until the node is restarted.
    fn give_up(&mut self, cause: &str) {
        let cause: Arc<str> = cause.into();
        self.set_condition(Condition::DiskFailed(Arc::clone(&cause)));
        self.failure = self.failure.take().map(|failure| Failure {
            unapplied_from: None,
            trouble: DiskTrouble::Failed,
            cause,
            ..failure
        });
    }
}
