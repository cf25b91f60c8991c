//! The released events and effects, and the released methods of [`Replica`].

use std::sync::Arc;
use std::time::Duration;

use super::{Answer, Envelope, Message, Refusal, Reply, Request};
use crate::changes::RowChange;
use crate::clock::Now;
use crate::configuration::{Configuration, FORMAT_3, Proposal};
use crate::effect::Note;
use crate::eviction::Eviction;
use crate::key::{KeyspaceId, NodeId, OpId, RegionId, Row, ShardId};
use crate::port::{Prefetcher, Reader, Write};
use crate::replica::{BackgroundTask, BatchSizes, ChangeLevel, Replica, Resolved};
use crate::unstable as new;
use crate::version::{Origin, Seq, ShardEpoch};

released_enum! {
    Event {
        Started,
        Cancelled { id: OpId },
        LinkUp(a: NodeId),
        LinkDown(a: NodeId),
        Tick,
        Repair { mend: bool },
        Listening(a: bool),
        Evict(a: RegionId),
        LateMerged,
        Propose(a: Proposal),
        Configuration(a: Arc<Configuration>),
        AdoptEpoch { shard: ShardId, epoch: ShardEpoch },
    }
    other {
        Request { id: OpId, request: Request },
        Received(Envelope),
        Format(u8),
    }
    to_successor {
        Event::Request { id, request } => new::Event::Request { id, request: request.into() },
        Event::Received(it) => new::Event::Received(it.into()),
        Event::Format(it) => new::Event::Format(it.min(FORMAT_3)),
    }
    to_released {}
}

released_enum! {
    Effect {
        Persist(a: Vec<Write>),
        StoreSequence { sequence: u64, counted: bool },
        Dispensable { shard: ShardId, origin: Origin, upto: Seq },
        Outdated(a: Eviction),
        Wake(a: Duration),
        Note(a: Note),
    }
    other {
        Send { to: NodeId, envelope: Envelope },
        Reply { id: OpId, result: Result<Reply, Refusal>, waits: bool },
    }
    to_successor {
        Effect::Send { to, envelope } => new::Effect::Send { to, envelope: envelope.into() },
        Effect::Reply { id, result, waits } => new::Effect::Reply { id, result: Reply::outcome_to_successor(result), waits },
    }
    to_released {
        new::Effect::Send { to, envelope } => Effect::Send { to, envelope: envelope.try_into()? },
        new::Effect::Reply { id, result, waits } => Effect::Reply { id, result: Reply::outcome_from_successor(result), waits },
    }
}

#[doc(hidden)]
impl Replica {
    /// Handles one event, and runs all timers that are due.
    pub fn step(&mut self, now: Now, event: Event, reader: &dyn Reader, effects: &mut Vec<Effect>) {
        self.released_step(now, event.into(), reader, effects, None);
    }

    /// Like `step`, but appends the timers that scan the store to `tasks`.
    pub fn step_foreground(
        &mut self,
        now: Now,
        event: Event,
        reader: &dyn Reader,
        effects: &mut Vec<Effect>,
        tasks: &mut Vec<BackgroundTask>,
    ) {
        self.released_step(now, event.into(), reader, effects, Some(tasks));
    }

    pub fn run_task(
        &mut self,
        now: Now,
        task: BackgroundTask,
        reader: &dyn Reader,
        effects: &mut Vec<Effect>,
        tasks: &mut Vec<BackgroundTask>,
    ) {
        self.released_step(now, new::Event::Task(task), reader, effects, Some(tasks));
    }

    /// Unless the caller ends the batches itself, each step is a whole batch.
    fn released_step(
        &mut self,
        now: Now,
        event: new::Event,
        reader: &dyn Reader,
        effects: &mut Vec<Effect>,
        tasks: Option<&mut Vec<BackgroundTask>>,
    ) {
        let mut produced = Vec::new();
        self.dispatch(now, event, reader, &mut produced, tasks);
        if !self.caller_ends_batches
            && let Some(new::Effect::Persist(writes)) = produced.first_mut()
        {
            writes.extend(self.end_batch());
        }
        effects.extend(produced.into_iter().filter_map(|it| it.try_into().ok()));
    }

    /// Obliges the caller to end each atomic batch with the writes of `take_bookkeeping`.
    pub fn defer_bookkeeping(&mut self) {
        self.caller_ends_batches = true;
    }

    #[must_use]
    pub fn take_bookkeeping(&mut self) -> Vec<Write> {
        self.end_batch()
    }

    pub fn begin_shutdown(&mut self) {
        self.on_shutdown();
    }

    pub fn report_damaged_row(&mut self, row: Row) {
        self.on_damaged_row(row);
    }

    pub fn set_batch_sizes(&mut self, batches: BatchSizes) {
        self.resize(batches);
    }

    pub fn prefetch_request(&self, now: Now, request: &Request, reads: &mut dyn Prefetcher) {
        self.predict_request(now, &request.clone().into(), reads);
    }

    pub fn prefetch_message(&self, now: Now, message: &Message, reads: &mut dyn Prefetcher) {
        self.predict_message(now, &message.successor(), reads);
    }

    pub fn prefetch_task(&self, now: Now, task: &BackgroundTask, reads: &mut dyn Prefetcher) {
        self.predict_task(now, task, reads);
    }

    pub fn resolved(
        &self,
        now: Now,
        keyspace: KeyspaceId,
        level: ChangeLevel,
    ) -> Result<Resolved, Refusal> {
        Ok(self.resolved_times(now, keyspace, level)?)
    }
}

#[doc(hidden)]
impl RowChange {
    pub fn of_read(row: &Row, answer: Answer, resolved: &Resolved) -> Option<RowChange> {
        RowChange::from_read(row, answer.into(), resolved)
    }
}
