//! Queues the rows that receive a value without a transaction, although a unique index covers them.
//!
//! Such a value comes from a restore, from a repair, from an evicted region, or from a new node that accepted weak writes before it learned
//! the configuration. It cannot be rejected, because it may have been acknowledged. The row is queued in the step that changes it, and the
//! caller then checks it for a duplicate (`index/barrier.rs`).

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};

use crate::key::{KeyspaceId, Row, prefix_end};
use crate::layout;
use crate::limits::SCAN_ROWS_MAX;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::transaction::TransactionNumber;
use crate::record::{Change, Entry, Record};
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::version::Ballot;

/// The numbers of the queued rows in each keyspace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct UncheckedRows(BTreeMap<KeyspaceId, Range<u64>>);

impl UncheckedRows {
    pub(super) fn load(reader: &dyn Reader) -> Result<UncheckedRows, Damaged> {
        let (mut queues, end) = (BTreeMap::new(), prefix_end(layout::UNCHECKED));
        let mut add = |key: &[u8], _| {
            if let Some((keyspace, number)) = layout::unchecked_of(key) {
                queues.entry(keyspace).or_insert(number..number).end = number + 1;
            }
            ControlFlow::Continue(())
        };
        reader.scan(Family::Meta, layout::UNCHECKED, end.as_deref(), &mut add)?;
        Ok(UncheckedRows(queues))
    }
}

/// Whether a change may give a client's row a value that no transaction of this cluster has checked. A restored value can have the stamp of
/// a transaction, but its entry is neither published nor chosen.
pub(crate) fn is_unchecked(entry: &Entry, change: &Change) -> bool {
    let stamp = change.state.stamp();
    let is_checked = stamp.is_some_and(|it| TransactionNumber::of_stamp(it).is_some())
        && (change.chosen > Ballot::ZERO || entry.transaction().is_some());
    !is_checked && !change.row.is_internal()
}

/// Whether a copied row has a value that no transaction has written.
pub(crate) fn has_unchecked_value(record: &Record) -> bool {
    let stamp = record.state.stamp();
    record.state.bytes().is_some() && stamp.and_then(TransactionNumber::of_stamp).is_none()
}

impl Replica {
    /// Queues a row if a unique index covers it. Other rows are always written without transactions, and would keep the queue from
    /// becoming empty.
    pub(crate) fn queue_unchecked_row(&mut self, step: &mut Step<'_>, row: &Row) {
        if !self.barriers.covers(row) || self.rules.broken(Mutant::UncheckedRowNotQueued) {
            return;
        }
        let keyspace = row.shard().keyspace;
        // A new queue starts at the current time, so that a late confirmation for an earlier queue removes nothing.
        let first = self.clock.tick(step.now).0;
        let queues = &mut self.indexes.unchecked.0;
        let queue = queues.entry(keyspace).or_insert(first..first);
        step.store(Family::Meta, layout::unchecked(keyspace, queue.end), row);
        queue.end += 1;
    }

    /// Removes the queued rows up to a number.
    pub(crate) fn on_rows_checked(&mut self, step: &mut Step<'_>, keyspace: KeyspaceId, last: u64) {
        let queues = &mut self.indexes.unchecked.0;
        let Some(queue) = queues.get_mut(&keyspace) else {
            return;
        };
        let checked = queue.clone().take_while(|it| *it <= last);
        for number in checked.take(SCAN_ROWS_MAX) {
            step.delete(Family::Meta, layout::unchecked(keyspace, number));
            queue.start = number + 1;
        }
        if queue.is_empty() {
            queues.remove(&keyspace);
        }
    }

    /// The number of queued rows in each keyspace that has any.
    pub fn unchecked_rows(&self) -> BTreeMap<KeyspaceId, u64> {
        let queues = self.indexes.unchecked.0.iter();
        queues.map(|(id, it)| (*id, it.end - it.start)).collect()
    }
}
