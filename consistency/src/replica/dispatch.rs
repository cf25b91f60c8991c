//! The entry point of the state machine. [`Replica::handle`] routes each event to the subsystem that handles it.
//!
//! This is the highest layer: it calls all other subsystems, and none of them calls it. The handling of one event is a *step*, which has
//! five parts:
//!
//! 1. Determine the current time, taking the clocks of peers into account.
//! 2. Run the timers that are due.
//! 3. Handle the event. A message from a peer is dropped if it comes from another cluster, from an unknown node or from
//!    an earlier run of the peer, or if its timestamp is too far ahead.
//! 4. Handle the internal events that subsystems have queued, until none is left.
//! 5. If needed, store a new upper bound for the clock, from which the clock resumes after a restart. Note the changed log positions, which
//!    are stored when the caller ends its batch of writes. Then emit the writes, followed by the messages and replies. Each message of a
//!    strong operation names the newest store write that it depends on, so that it need not wait for later writes to be synced.
//!
//! No internal event outlives its step, and log positions are stored in the same batch as the entries and rows that
//! they describe.
//!
//! Read this file first, and then:
//!
//! | File | Contents |
//! | --- | --- |
//! | `requests.rs` | Admission and routing of client requests |
//! | `index_queries.rs` | Dividing an index query among replicas, and merging their pages |
//! | `links.rs` | Sender checks, heartbeats, and peers that connect or disconnect |
//! | `prefetch.rs`, `prefetch_reader.rs` | Predictions of the records that a step reads |
//! | `inspection.rs` | Access to private state, for the integration tests |

mod index_queries;
pub mod inspection;
mod links;
mod prefetch;
mod prefetch_reader;
mod requests;

use crate::clock::{Hlc, Now};
use crate::effect::{Effect, Note};
use crate::event::Event;
use crate::key::{NodeId, is_index_entry};
use crate::message::{Envelope, History, Message};
use crate::port::{Damaged, Reader};
use crate::task::{BackgroundTask, TaskKind};

use super::internal_events::InternalEvent;
use super::step::Step;
use super::{Replica, Timer};

pub(super) use index_queries::IndexQueries;

impl Replica {
    /// Loads the state that earlier runs stored. The order matters, because each part can depend on the parts loaded before it.
    pub(super) fn restored(mut self, reader: &dyn Reader) -> Result<Replica, Damaged> {
        self.list_voters();
        self.restore_evictions(reader)?;
        self.restore_rosters(reader)?;
        self.restore_seals(reader)?;
        self.restore_format(reader)?;
        self.restore_uncommitted(reader)?;
        self.restore_copies(reader)?;
        self.restore_watermarks(reader)?;
        self.restore_history(reader)?;
        self.restore_tally();
        self.restore_closed_timestamps(reader)?;
        self.restore_mixing_progress(reader)?;
        self.raise_barriers();
        Ok(self)
    }

    /// Handles one event. Appends the effects in the order in which the caller must execute them.
    pub fn handle(
        &mut self,
        now: Now,
        event: Event,
        reader: &dyn Reader,
        effects: &mut Vec<Effect>,
    ) {
        let mut tasks = Vec::new();
        self.dispatch(now, event, reader, effects, Some(&mut tasks));
        effects.extend(tasks.into_iter().map(Effect::Task));
    }

    /// Handles one event. If `tasks` is given, the due timers whose work scans the store are added to it instead of being run.
    pub(crate) fn dispatch(
        &mut self,
        now: Now,
        event: Event,
        reader: &dyn Reader,
        effects: &mut Vec<Effect>,
        tasks: Option<&mut Vec<BackgroundTask>>,
    ) {
        match event {
            // These events need neither the time nor the store, so they take no step.
            Event::EndBatch => {
                let writes = self.end_batch();
                effects.extend((!writes.is_empty()).then_some(Effect::Persist(writes)));
            }
            Event::BeginShutdown => self.on_shutdown(),
            Event::DiskFull(refusal) => self.on_disk_full(refusal),
            Event::DamagedRow(row) => self.on_damaged_row(row),
            Event::Resize(sizes) => self.resize(*sizes),
            event => self.take_step(now, event, reader, effects, tasks),
        }
    }

    fn take_step(
        &mut self,
        now: Now,
        event: Event,
        reader: &dyn Reader,
        effects: &mut Vec<Effect>,
        tasks: Option<&mut Vec<BackgroundTask>>,
    ) {
        let (now, has_jumped) = self.time_of(now, &event);
        let mut step = Step::new(now, reader);
        step.reuse(std::mem::take(&mut self.buffers));
        if has_jumped {
            self.announce_time(&mut step);
        }
        if let Event::Task(task) = &event {
            self.on_timer(&mut step, Timer::Task(task.0.clone()));
        }
        self.run_timers(&mut step, tasks);
        match event {
            Event::Started => self.on_started(&mut step),
            Event::Request { id, request } => self.on_request(&mut step, id, request),
            Event::Cancelled { id } => self.on_cancelled(id),
            Event::Received(envelope) => self.on_received(&mut step, envelope),
            Event::LinkUp(node) => self.on_link_up(&mut step, node),
            Event::LinkDown(node) => self.on_link_down(&mut step, node),
            Event::LinkBusy(node, report) => self.on_link_busy(&mut step, node, report),
            Event::Tick | Event::Task(_) | Event::ConfirmTime(_) => {}
            Event::Repair { mend } => self.on_repair_wanted(&mut step, mend),
            Event::Listening(listens) => self.on_listening(&mut step, listens),
            Event::Evict(region) => self.on_evict(&mut step, region),
            Event::Indexes(list) => self.adopt_indexes(&mut step, &list),
            Event::RowsChecked { keyspace, last } => {
                self.on_rows_checked(&mut step, keyspace, last)
            }
            Event::DamagedIndexEntry(key) if is_index_entry(&key) => {
                self.indexes.drop_damaged_entry(&mut step, &key)
            }
            Event::DamagedIndexEntry(_) => {}
            Event::LateMerged => self.on_late_merged(&mut step),
            Event::Format(format) => self.on_format(&mut step, format),
            Event::Propose(proposal) => self.on_propose(&mut step, proposal),
            Event::Configuration(chosen) => self.learn_configuration(&mut step, &chosen),
            Event::AdoptEpoch { shard, epoch } => {
                self.adopt_epoch(&mut step, shard, epoch);
            }
            Event::EndBatch
            | Event::BeginShutdown
            | Event::DiskFull(_)
            | Event::DamagedRow(_)
            | Event::Resize(_) => {}
        }
        self.process_internal_events(&mut step);
        let first = effects.len();
        self.finish_step(step, effects);
        self.stamp_dependencies(&mut effects[first..]);
    }

    /// Adds the writes that every step needs, and emits the step's effects.
    fn finish_step(&mut self, mut step: Step<'_>, effects: &mut Vec<Effect>) {
        self.tally.count_later(step.moved());
        // Make the first step on a new store always write. An empty store then proves data loss if peers have heard from this node before.
        let begins = self.store_sequence == 0;
        let may_issue =
            step.has_written() || step.has_effects() || begins || self.sessions.listens();
        self.store_time(&mut step, may_issue);
        if step.has_written() {
            self.store_closed_timestamps(&mut step);
            self.store_sequence += 1;
            self.note_bookkeeping(&mut step);
        }
        let next = self.timers.first().map(|(at, _)| *at);
        if next != self.woken_for {
            self.woken_for = next;
            if let Some(at) = next {
                step.push_effect(Effect::Wake(at));
            }
        }
        self.buffers = step.finish(self.store_sequence, effects);
    }

    fn on_received(&mut self, step: &mut Step<'_>, mut envelope: Envelope) {
        let Envelope {
            from,
            hlc,
            ref message,
            ..
        } = envelope;
        if from == self.me.node {
            // Ignore messages that this node sent to itself before a restart or in an earlier rebalancing stage.
            if envelope.start == self.me.start && envelope.configuration >= self.moves().since {
                self.on_message(step, from, hlc, envelope.message);
            }
            return;
        }
        if self.on_rolled_back_peer(step, &envelope) || !self.admit_envelope(step, &envelope) {
            return;
        }
        if let Message::ClockRefused { ahead_ms: _ } = message {
            self.dispute_clock(step, from);
            return;
        }
        if let Err(ahead) = self.merge_clock(hlc) {
            if self.time.is_unsure(step.now.monotonic) {
                // The local clock may be wrong, rather than the sender's, so drop the message without reporting a clock error. The next
                // clock reports from peers will show which clock is wrong.
                return;
            }
            step.note(Note::ClockRefused);
            self.dispute_clock(step, from);
            let ahead_ms = ahead.ahead_ms;
            self.send(step, from, Message::ClockRefused { ahead_ms });
            return;
        }
        if self.is_refused(from, &envelope.message) {
            step.note(Note::Fenced);
            return;
        }
        if !self.admit_version(step, &envelope) || self.reject_outdated_proposal(step, &envelope) {
            return;
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.heard_until = peer.heard_until.max(hlc);
        }
        self.note_passed_barriers(&envelope);
        self.note_peer_marks(&envelope);
        if let Message::Forward { request, .. } = &mut envelope.message {
            // The sender has admitted the request under its own configuration.
            request.catalog = envelope.configuration;
        }
        let Some(envelope) = self.restore_values(step, envelope) else {
            return;
        };
        self.relay_to_neighbours(step, &envelope);
        self.on_message(step, from, hlc, envelope.message);
    }

    fn on_message(&mut self, step: &mut Step<'_>, from: NodeId, hlc: Hlc, message: Message) {
        match message {
            Message::Heartbeat(heartbeat) => self.on_heartbeat(step, from, hlc, &heartbeat),
            Message::Progress(progress) => self.on_progress(from, progress),
            Message::Append(append) => self.on_append(step, from, append),
            Message::Committed { .. } | Message::Acknowledge { .. } => {
                self.on_log_progress(step, from, &message);
            }
            Message::ExchangeRequest { digests } => self.on_exchange_request(step, from, &digests),
            Message::ExchangeReply { vectors } => self.on_exchange_reply(step, from, vectors),
            Message::Pull {
                shard,
                have,
                after,
                retired,
            } => self.on_pull(step, from, shard, &have, retired, after),
            Message::Entries {
                shard,
                runs,
                statements,
                more,
            } => self.on_entries(step, from, shard, runs, statements, more),
            Message::Forward { id, start, request } => {
                // Ignore a request that was sent to an earlier run, which may already have served it.
                if start == self.me.start {
                    self.on_forward(step, from, id, request);
                }
            }
            Message::Forwarded { id, result } => self.on_forwarded(step, from, id, result),
            Message::ReadRange(request) => self.on_read_range(step, from, &request, None),
            Message::RangeReport(report) => self.on_range_report(step, from, report),
            Message::AskShare { row, amount } => self.on_ask_share(step, from, row, amount),
            Message::Seal(word) => self.on_seal(step, from, word),
            Message::Roster(decree) => self.on_decree(step, from, decree),
            Message::Chain(word) => self.on_chain(step, from, word),
            Message::Transfer(word) => self.on_transfer(step, from, word),
            Message::History(History::Request(shard, request)) => {
                self.on_history_request(step, from, shard, &request);
            }
            Message::History(History::Page(shard, page)) => {
                self.on_history_page(step, from, shard, page);
            }
            Message::StartAsk => self.on_start_ask(step, from),
            Message::StartAnswer {
                seen,
                seen_start,
                lost,
            } => self.on_start_answer(step, from, seen, seen_start, lost),
            Message::Snapshot(page) => self.on_page_of_rows(step, from, page),
            Message::Repair(what) => self.on_repair(step, from, what),
            Message::Collect(peer_request) => self.on_collect(step, from, peer_request),
            Message::Collected(answer, ballots) => self.on_collected(step, from, answer, &ballots),
            Message::Relayed(envelope) if self.is_valid_relayed_message(&envelope) => {
                step.note(Note::Relayed);
                self.on_received(step, *envelope);
            }
            Message::Returned(envelope) => self.on_returned(step, from, *envelope),
            Message::Relayed(_) | Message::ClockRefused { .. } => {}
            Message::Combine { vote, errand } if self.predates_collection(&vote.row, hlc) => {
                self.return_late_batch(step, from, vote, errand.proposer);
            }
            vote => self.on_vote_message(step, from, vote),
        }
    }

    /// Runs the timers that are due. If `tasks` is given, the timers that scan the store are added to it instead.
    fn run_timers(&mut self, step: &mut Step<'_>, mut tasks: Option<&mut Vec<BackgroundTask>>) {
        while let Some((at, _)) = self.timers.first()
            && *at <= step.now.monotonic
        {
            let Some((_, timer)) = self.timers.pop_first() else {
                return;
            };
            match (timer, &mut tasks) {
                (Timer::Task(task), Some(tasks)) => tasks.push(BackgroundTask(task)),
                (timer, _) => self.on_timer(step, timer),
            }
        }
    }

    fn on_timer(&mut self, step: &mut Step<'_>, timer: Timer) {
        match timer {
            Timer::Heartbeat => self.on_heartbeat_timer(step),
            Timer::Answered => {
                self.vote_if_vouched_for(step);
                self.confirm_partly(step);
                self.serve_held_back(step);
            }
            Timer::Maintenance => self.on_maintenance_timer(step),
            Timer::Task(TaskKind::Collect) => self.on_collect_timer(step),
            Timer::Deadline(id) => self.on_deadline(step, id),
            Timer::Forward(id) => self.on_forward_timer(step, id),
            Timer::Attempt(row, round) => self.on_attempt_timer(step, &row, round),
            Timer::Retry(row) => self.on_retry_timer(step, &row),
            Timer::Read(round) => self.on_read_timer(step, round),
            Timer::Range(id) => self.on_range_timer(step, id),
            Timer::Task(TaskKind::Index { may_backfill }) => {
                self.continue_index_pass(step, may_backfill);
            }
            Timer::Locked(id) => self.serve(step, id),
            Timer::Deferred(row, id) => {
                if self.end_deferral(&row, id) {
                    self.serve(step, id);
                }
            }
            Timer::Saturated(id) => self.on_saturated_timer(step, id),
            Timer::Intents => self.report_abandoned_intents(step),
            Timer::Seals => self.on_seal_timer(step),
            Timer::Chain => self.advance_chain(step),
            Timer::Task(TaskKind::Move) => self.on_move_timer(step),
            Timer::Task(TaskKind::Repair) => self.on_repair_timer(step),
            Timer::Task(TaskKind::Slots(from)) => self.scan_unsettled_slots(step, &from),
        }
        self.process_internal_events(step);
    }

    fn on_maintenance_timer(&mut self, step: &mut Step<'_>) {
        self.select_clocks();
        self.repeat_startup_checks(step);
        self.advance_recovery(step);
        // Recovery can make the list of unsettled rows incomplete again, so the barrier must read that list first.
        self.settle_rows(step);
        self.recover_due_rows(step);
        self.spread_shares(step);
        if !self.time.is_guess() {
            self.shorten_conflict_log(step);
            self.truncate_next_logs(step);
        }
        self.shorten_history(step);
        self.advance_repairs(step);
        self.maintain_indexes(step);
        self.advance_chain(step);
        self.pull_closed_timestamps(step);
        self.remember_settled(step);
        self.report_progress(step);
        self.confirm_nodes(step.now.monotonic);
        self.survey_weak_writes();
        self.values.age(step.now.monotonic);
        self.schedule_maintenance(step);
    }

    /// Handles the internal events that subsystems have queued, including any that the handlers queue.
    fn process_internal_events(&mut self, step: &mut Step<'_>) {
        while let Some(event) = step.next_internal_event() {
            match event {
                InternalEvent::VoteLost => {
                    self.set_timer(step.now.monotonic, Timer::Answered);
                    self.begin_stage(step);
                    self.refuse_unreachable(step);
                }
                InternalEvent::CopyMayBeNeedless(shard) => self.end_needless_copy(step, shard),
                InternalEvent::Committed(shard) => self.wake_sessions(step, shard),
                InternalEvent::Progressed(shard) => {
                    self.wake_sessions(step, shard);
                    self.resume_share_waiters(step, Some(shard));
                }
                InternalEvent::ClosedFurther => self.wake_all_sessions(step),
                InternalEvent::Ready(id) => self.serve(step, id),
                InternalEvent::PartsFinished => self.take_finished_parts(step),
                InternalEvent::Configured => {
                    for envelope in self.membership.take_early() {
                        self.on_received(step, envelope);
                        self.process_internal_events(step);
                    }
                }
                InternalEvent::HeartbeatDue(node) => self.send_heartbeat(step, node),
                InternalEvent::LinksFreed => self.start_waiting_rows(step),
                InternalEvent::CopyApplied => self.hasten_streams(step),
            }
        }
    }
}
