//! The records that nearly every writing step changes: the log positions, and the *store sequence*, which counts the steps
//! that have written.
//!
//! They must be in the same atomic batch as the entries and rows that they describe. Only their last values matter, and
//! no step reads them. They are therefore written once, when the caller ends the batch.
//!
//! The caller stores the writes of several steps as one *batch*. An *origin* identifies the only writer of a log: a node ID plus a random
//! *incarnation* number.

use std::collections::BTreeSet;

use crate::codec::Encode;
use crate::key::ShardId;
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Family, Write};
use crate::version::Origin;

use super::Replica;
use super::shard::LogStates;
use super::step::Step;

/// The records that are out of date in the store.
#[derive(Debug, Default)]
pub(super) struct Bookkeeping {
    /// The outdated records of log positions. One record covers a range of shards, and is identified by its first shard and its origin.
    log_positions: BTreeSet<(ShardId, Origin)>,
    store_sequence: bool,
}

impl Bookkeeping {
    /// Whether the stored positions of a log are out of date until the batch ends.
    pub(super) fn is_outdated(&self, shard: ShardId, origin: Origin) -> bool {
        let first = *layout::shards_with(shard).start();
        self.log_positions.contains(&(first, origin))
    }
}

impl Replica {
    /// Returns the writes of all out-of-date records. The caller adds them to the current batch before it stores that batch.
    pub(crate) fn end_batch(&mut self) -> Vec<Write> {
        if self.rules.broken(Mutant::BatchOmitsLogPositions) {
            self.bookkeeping.log_positions.pop_last();
        }
        let mut writes = Vec::new();
        self.write_bookkeeping(|write| writes.push(write));
        writes
    }

    /// Marks the records as out of date, at the end of a step that has written something or changed a log position.
    pub(crate) fn note_bookkeeping(&mut self, step: &mut Step<'_>) {
        for (shard, origin) in step.take_moved() {
            let first = *layout::shards_with(shard).start();
            self.bookkeeping.log_positions.insert((first, origin));
        }
        self.bookkeeping.store_sequence = true;
        // If the step has changed only log positions, write the records now. A step without writes would look like a read, and its effects
        // would be released without waiting for a sync.
        if !step.has_written() {
            self.write_bookkeeping(|write| step.write(write));
        }
    }

    /// Writes the out-of-date records now. Call this before removing the in-memory state that they describe.
    pub(crate) fn store_deferred_bookkeeping(&mut self, step: &mut Step<'_>) {
        self.write_bookkeeping(|write| step.write(write));
    }

    fn write_bookkeeping(&mut self, mut write: impl FnMut(Write)) {
        while let Some((first, origin)) = self.bookkeeping.log_positions.pop_first() {
            write(self.log_positions_record(first, origin));
        }
        if std::mem::take(&mut self.bookkeeping.store_sequence) {
            write(Write {
                family: Family::Meta,
                key: layout::SEQUENCE.into(),
                value: Some(self.store_sequence.to_record()),
            });
        }
    }

    /// The positions of an origin's logs in the shards that share a record with `first`.
    fn log_positions_record(&self, first: ShardId, origin: Origin) -> Write {
        let shards = layout::shards_with(first);
        let key = layout::log_states(&shards, origin);
        let omitted = self.rules.broken(Mutant::GroupOmitsLastShard);
        let omitted = omitted.then_some(*shards.end());
        let mut states = Vec::with_capacity(layout::LOGS_TOGETHER.into());
        for (shard, held) in self.shards.range(shards) {
            if Some(*shard) != omitted {
                states.extend(held.logs.get(&origin).map(|log| (shard.index, *log)));
            }
        }
        Write {
            family: Family::Meta,
            key,
            value: Some(LogStates(states).to_record()),
        }
    }
}
