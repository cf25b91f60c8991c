//! Decides which writes of an import may run concurrently.
//!
//! Writes to different rows are independent. Writes to the same row must take effect in file order, so each waits for
//! the previous write to finish. Non-negative increments commute, so they do not wait for each other.

use std::collections::{HashMap, VecDeque};

use hansa_client::{Bytes, Field, Key};

use crate::commands::data::kv::line::{Change, Write};

/// Identifies the row that a write changes.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(super) struct RowId {
    keyspace: String,
    key: Key,
    field: Option<Field>,
    /// Each element of a set is a separate row.
    element: Option<Bytes>,
}

impl RowId {
    pub(super) fn of(write: &Write) -> RowId {
        RowId {
            keyspace: write.keyspace.clone(),
            key: write.key.clone(),
            field: write.field.clone(),
            element: match &write.change {
                Change::Add(element) | Change::Remove(element) => Some(element.clone()),
                _ => None,
            },
        }
    }
}

/// Increments that are not negative commute, even in a *quota* (a counter that cannot go below zero), so they do not wait for each
/// other.
fn only_adds(write: &Write) -> bool {
    matches!(write.change, Change::Increment(by) if by >= 0)
}

/// A write and its line's number.
pub(super) type NumberedWrite = (u64, Write);

/// The unfinished writes to one row.
#[derive(Debug, Default)]
struct RowQueue {
    in_flight: usize,
    /// Whether all writes in flight are non-negative increments.
    adds: bool,
    waiting: VecDeque<NumberedWrite>,
}

impl RowQueue {
    fn admits(&self, write: &Write) -> bool {
        self.in_flight == 0 || (self.adds && only_adds(write))
    }
}

/// The rows with writes in flight, and the lines that wait for those writes.
#[derive(Debug, Default)]
pub(super) struct WriteScheduler {
    rows: HashMap<RowId, RowQueue>,
    waiting: usize,
}

impl WriteScheduler {
    /// Queues a write after all earlier writes to its row. Returns the row, for [`WriteScheduler::next`].
    pub(super) fn take(&mut self, line: NumberedWrite) -> RowId {
        let row = RowId::of(&line.1);
        let turns = self.rows.entry(row.clone()).or_default();
        turns.waiting.push_back(line);
        self.waiting += 1;
        row
    }

    /// Returns the next write to a row if it may start now, and counts it as in flight.
    pub(super) fn next(&mut self, row: &RowId) -> Option<NumberedWrite> {
        let turns = self.rows.get_mut(row)?;
        let (_, write) = turns.waiting.front()?;
        if !turns.admits(write) {
            return None;
        }
        turns.adds = only_adds(write);
        turns.in_flight += 1;
        self.waiting -= 1;
        turns.waiting.pop_front()
    }

    /// Records that a write to this row has finished.
    pub(super) fn ended(&mut self, row: &RowId) {
        if let Some(turns) = self.rows.get_mut(row) {
            turns.in_flight -= 1;
            if turns.in_flight == 0 && turns.waiting.is_empty() {
                self.rows.remove(row);
            }
        }
    }

    /// The number of lines that wait for an earlier write to their row.
    pub(super) fn waiting(&self) -> usize {
        self.waiting
    }

    /// Discards the waiting writes, and returns their line numbers.
    pub(super) fn give_up(&mut self) -> Vec<u64> {
        self.waiting = 0;
        let rows = self.rows.values_mut();
        let lines = rows.flat_map(|turns| turns.waiting.drain(..));
        lines.map(|(number, _)| number).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(key: &str, change: Change) -> Write {
        Write {
            keyspace: "ks".to_owned(),
            key: Key::from(key),
            change,
            field: None,
            expires_at: None,
        }
    }

    /// Queues the writes, numbered from 1. Returns the numbers of the writes that start immediately, and the rows.
    fn begun(order: &mut WriteScheduler, writes: Vec<Write>) -> (Vec<u64>, Vec<RowId>) {
        let lines = (1..).zip(writes);
        let rows: Vec<RowId> = lines.map(|line| order.take(line)).collect();
        (
            rows.iter().filter_map(|row| next(order, row)).collect(),
            rows,
        )
    }

    fn next(order: &mut WriteScheduler, row: &RowId) -> Option<u64> {
        order.next(row).map(|(number, _)| number)
    }

    #[test]
    fn writes_wait_only_for_earlier_writes_to_the_same_row() {
        let mut order = WriteScheduler::default();
        let put = |key| write(key, Change::Put("v".into()));
        let all = vec![put("a"), write("a", Change::Delete), put("b"), put("a")];
        let (first, rows) = begun(&mut order, all);
        assert_eq!(first, [1, 3]);
        assert_eq!(order.waiting(), 2);
        order.ended(&rows[0]);
        assert_eq!(next(&mut order, &rows[0]), Some(2));
        assert_eq!(next(&mut order, &rows[0]), None);
        assert_eq!(order.give_up(), [4]);
        order.ended(&rows[0]);
        order.ended(&rows[2]);
        assert!(order.rows.is_empty());
    }

    #[test]
    fn only_non_negative_increments_run_concurrently_on_one_row() {
        let mut order = WriteScheduler::default();
        let amounts = [1, 2, -3, 4, 5];
        let all = amounts.map(|by| write("c", Change::Increment(by)));
        let (first, rows) = begun(&mut order, all.to_vec());
        assert_eq!(first, [1, 2]);
        let row = &rows[0];
        order.ended(row);
        assert_eq!(next(&mut order, row), None, "a write is still in flight");
        order.ended(row);
        assert_eq!(next(&mut order, row), Some(3));
        assert_eq!(next(&mut order, row), None);
        order.ended(row);
        assert_eq!(next(&mut order, row), Some(4));
        assert_eq!(next(&mut order, row), Some(5));
    }

    #[test]
    fn writes_to_different_elements_of_a_set_run_concurrently() {
        let mut order = WriteScheduler::default();
        let element = |name: &'static str| Bytes::from_static(name.as_bytes());
        let all = vec![
            write("s", Change::Add(element("tea"))),
            write("s", Change::Add(element("ink"))),
            write("s", Change::Remove(element("tea"))),
        ];
        assert_eq!(begun(&mut order, all).0, [1, 2]);
    }
}
