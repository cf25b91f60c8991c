//! The working state of one *step*, in which a replica handles one event: the time, the view of the store, and the writes, effects and
//! internal events produced so far.
//!
//! An *effect* is an output for the replica's caller, such as a message or a reply. An *internal event* is a notification from one
//! subsystem of the replica to another, and is handled within the same step.

mod writes;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::iter::Peekable;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::clock::Now;
use crate::codec::{DecodeError, Encode};
use crate::effect::{Effect, Note};
use crate::key::{Order, Row, ShardId};
use crate::port::{Damaged, Family, Reader, Write};
use crate::record::Record;
use crate::version::Origin;

use super::internal_events::InternalEvent;
use writes::Writes;

/// The capacity of each buffer that is kept for the next step. A larger step is rare, and its memory is freed.
const BUFFERED_ITEMS_MAX: usize = 64;

/// What remains of a step: its replaced votes, and empty collections that the next step then does not have to allocate.
#[derive(Debug, Default)]
pub(crate) struct StepBuffers {
    /// `None` unless the simulator is recording the votes.
    pub(crate) replaced_votes: Option<Vec<Write>>,
    moved: Vec<(ShardId, Origin)>,
    queued: Vec<Effect>,
    internal_events: BTreeSet<InternalEvent>,
}

/// The working state of one step. Its writes are emitted before all its other effects.
pub(crate) struct Step<'a> {
    /// The time of the step.
    pub(crate) now: Now,
    /// The store, as earlier steps left it.
    pub(crate) reader: &'a dyn Reader,
    written: Writes,
    /// The accepted values that this step has written and then overwritten. `None` unless the simulator is recording them.
    replaced_votes: Option<Vec<Write>>,
    /// A row that this step has decoded and is about to change. A write to any row clears this cache.
    kept_row: Option<(Row, Option<Record>)>,
    /// The logs whose positions this step has changed.
    moved: Vec<(ShardId, Origin)>,
    /// Whether this step has read one of its own writes.
    has_read_own_writes: Cell<bool>,
    /// Whether this step has counted this node's own vote toward a quorum, although the vote is not durable yet.
    counted: bool,
    queued: Vec<Effect>,
    internal_events: BTreeSet<InternalEvent>,
}

impl<'a> Step<'a> {
    pub(crate) fn new(now: Now, reader: &'a dyn Reader) -> Step<'a> {
        Step {
            now,
            reader,
            written: Writes::default(),
            replaced_votes: None,
            kept_row: None,
            moved: Vec::new(),
            has_read_own_writes: Cell::new(false),
            counted: false,
            queued: Vec::new(),
            internal_events: BTreeSet::new(),
        }
    }

    /// Lets a new step use the buffers that [`Step::finish`] returned.
    pub(crate) fn reuse(&mut self, buffers: StepBuffers) {
        self.replaced_votes = buffers.replaced_votes;
        self.moved = buffers.moved;
        self.queued = buffers.queued;
        self.internal_events = buffers.internal_events;
    }

    /// Reads a record. The result includes this step's own writes.
    pub(crate) fn get(&self, family: Family, key: &Bytes) -> Result<Option<Bytes>, Damaged> {
        match self.written.get(family, key) {
            Some(value) => {
                self.has_read_own_writes.set(true);
                Ok(value.clone())
            }
            None => self.reader.get(family, key),
        }
    }

    /// Visits the records in the key range `from..to` in ascending order, including this step's own writes.
    pub(crate) fn scan(
        &self,
        family: Family,
        from: &Bytes,
        to: &Bytes,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.scan_ordered(family, from, to, Order::Ascending, visit)
    }

    /// Like [`Step::scan`], in the given order.
    pub(crate) fn scan_ordered(
        &self,
        family: Family,
        from: &Bytes,
        to: &Bytes,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        if from >= to {
            return Ok(());
        }
        let own = self.written.range(family, from, to);
        let mut own = order.arrange(own).peekable();
        if own.peek().is_some() {
            self.has_read_own_writes.set(true);
        }
        let mut flow = ControlFlow::Continue(());
        self.reader
            .scan_ordered(family, from, Some(to), order, &mut |key, stored| {
                flow = visit_before(&mut own, order, Some(key), visit);
                flow?;
                flow = match own.next_if(|(name, _)| name[..] == *key) {
                    Some((_, None)) => ControlFlow::Continue(()),
                    Some((_, Some(written))) => visit(key, written.clone()),
                    None => visit(key, stored),
                };
                flow
            })?;
        if flow.is_continue() {
            let _ = visit_before(&mut own, order, None, visit);
        }
        Ok(())
    }

    /// Declares that this step depends on the records in a key range, although it does not read them. The range must not be empty.
    pub(crate) fn depend_on(&self, family: Family, from: &Bytes, to: &Bytes) {
        if self.written.range(family, from, to).next().is_some() {
            self.has_read_own_writes.set(true);
        }
        self.reader.depend_on(family, from, to);
    }

    /// Reads and decodes a record.
    pub(crate) fn load<T: Encode>(
        &self,
        family: Family,
        key: &Bytes,
    ) -> Result<Option<T>, Damaged> {
        let Some(bytes) = self.get(family, key)? else {
            return Ok(None);
        };
        T::from_record(&bytes).map(Some).map_err(|error| Damaged {
            key: key.clone(),
            ..damaged(family, &error)
        })
    }

    /// Encodes and writes a record.
    pub(crate) fn store<T: Encode>(&mut self, family: Family, key: Bytes, value: &T) {
        self.put(family, key, value.to_record());
    }

    /// Writes a record that is already encoded.
    pub(crate) fn put(&mut self, family: Family, key: Bytes, value: Bytes) {
        let value = Some(value);
        self.write(Write { family, key, value });
    }

    /// Deletes a record.
    pub(crate) fn delete(&mut self, family: Family, key: Bytes) {
        let value = None;
        self.write(Write { family, key, value });
    }

    /// Writes or deletes a record.
    pub(crate) fn write(&mut self, write: Write) {
        if write.family == Family::Data {
            self.kept_row = None;
        }
        self.written.insert(write);
    }

    /// Keeps the accepted value that this step has written under `key`, if votes are being recorded. Call this before the value is overwritten.
    pub(crate) fn keep_replaced_vote(&mut self, key: &Bytes) {
        if let Some(votes) = &mut self.replaced_votes
            && let Some(value) = self.written.get(Family::Slot, key)
        {
            votes.push(Write {
                family: Family::Slot,
                key: key.clone(),
                value: value.clone(),
            });
        }
    }

    /// Keeps a row that was just read, so that [`Step::take_row`] does not have to read and decode it again.
    pub(crate) fn keep_row(&mut self, row: Row, record: Option<Record>) {
        self.kept_row = Some((row, record));
    }

    /// Reads and decodes a row.
    pub(crate) fn decoded_row(&self, row: &Row) -> Result<Option<Record>, Damaged> {
        self.load(Family::Data, row.as_bytes())
    }

    /// Reads a row in order to change it.
    pub(crate) fn take_row(&mut self, row: &Row) -> Result<Option<Record>, Damaged> {
        match self.kept_row.take_if(|(kept, _)| *kept == *row) {
            Some((_, record)) => Ok(record),
            None => self.decoded_row(row),
        }
    }

    /// Marks the positions of a log as changed, so that this step stores them.
    pub(crate) fn move_log(&mut self, shard: ShardId, origin: Origin) {
        self.moved.push((shard, origin));
    }

    /// The shards whose log positions have changed in this step.
    pub(crate) fn moved(&self) -> impl Iterator<Item = ShardId> {
        self.moved.iter().map(|(shard, _)| *shard)
    }

    /// Removes and returns the logs whose positions have changed in this step.
    pub(crate) fn take_moved(&mut self) -> impl Iterator<Item = (ShardId, Origin)> {
        self.moved.drain(..)
    }

    /// Whether this step has read one of its own writes, so that its replies may contain data that is not durable yet.
    pub(crate) fn has_read_own_writes(&self) -> bool {
        self.has_read_own_writes.get()
    }

    /// Whether this step wrote or deleted a record.
    pub(crate) fn wrote(&self, family: Family, key: &Bytes) -> bool {
        self.written.get(family, key).is_some()
    }

    /// Whether this step has written anything yet.
    pub(crate) fn has_written(&self) -> bool {
        !(self.written.is_empty() && self.moved.is_empty())
    }

    /// Whether this step has queued any effect other than a write.
    pub(crate) fn has_effects(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Queues an effect, which is emitted after the writes.
    pub(crate) fn push_effect(&mut self, effect: Effect) {
        self.queued.push(effect);
    }

    /// Queues an internal event, which is handled later in this step (`internal_events.rs`).
    pub(crate) fn emit(&mut self, event: InternalEvent) {
        self.internal_events.insert(event);
    }

    /// Removes and returns the next internal event.
    pub(crate) fn next_internal_event(&mut self) -> Option<InternalEvent> {
        self.internal_events.pop_first()
    }

    /// Reports that a rare code path was taken.
    pub(crate) fn note(&mut self, note: Note) {
        self.queued.push(Effect::Note(note));
    }

    /// Records that this step counts this node's own vote toward a quorum before the vote is durable. The step's
    /// effects must then wait until the vote is as durable as a vote that is sent to a peer.
    pub(crate) fn count_own_vote(&mut self) {
        self.counted = true;
    }

    /// Marks every reply that this step has queued so far, so that it is sent only after the step's writes are durable.
    pub(crate) fn make_replies_wait(&mut self) {
        for effect in &mut self.queued {
            if let Effect::Reply { waits, .. } = effect {
                *waits = true;
            }
        }
    }

    /// Emits the writes, followed by the other effects. Returns the buffers for the next step.
    pub(crate) fn finish(mut self, store_sequence: u64, effects: &mut Vec<Effect>) -> StepBuffers {
        debug_assert!(
            self.internal_events.is_empty(),
            "internal events must be handled in the step that queued them"
        );
        debug_assert!(
            self.moved.is_empty(),
            "log positions must be stored in the step that changed them"
        );
        if !self.written.is_empty() {
            effects.push(Effect::Persist(self.written.into_list()));
            effects.push(Effect::StoreSequence {
                sequence: store_sequence,
                counted: self.counted,
            });
        }
        effects.append(&mut self.queued);
        self.queued.shrink_to(BUFFERED_ITEMS_MAX);
        self.moved.shrink_to(BUFFERED_ITEMS_MAX);
        StepBuffers {
            replaced_votes: self.replaced_votes,
            moved: self.moved,
            queued: self.queued,
            internal_events: self.internal_events,
        }
    }
}

/// One of the writes of a step.
type OwnWrite<'a> = (&'a Bytes, &'a Option<Bytes>);

/// Visits the writes in `rest` that a scan reaches before `end`, or all of them if `end` is `None`.
fn visit_before<'a>(
    rest: &mut Peekable<impl Iterator<Item = OwnWrite<'a>>>,
    order: Order,
    end: Option<&[u8]>,
    visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
) -> ControlFlow<()> {
    while let Some((name, written)) =
        rest.next_if(|(name, _)| end.is_none_or(|end| order.precedes(name, end)))
    {
        if let Some(written) = written {
            visit(name, written.clone())?;
        }
    }
    ControlFlow::Continue(())
}

/// Reports a record that cannot be decoded as damaged, even though its checksum is valid.
pub(crate) fn damaged(family: Family, error: &DecodeError) -> Damaged {
    Damaged {
        family,
        key: Bytes::new(),
        what: error.to_string(),
    }
}
