//! Keeps a delayed copy of a forwarded batch (`combining.rs`) from taking effect after its row was collected.
//!
//! Tombstone collection drops a row's slot, and with it the record of the batches that have taken effect. A forwarded batch has no ballot
//! that the shard's watermark could reject. A late copy could therefore apply its writes again, or bring back the eventual state that it
//! carries. Two rules prevent this. Both compare timestamps with the collection's start time:
//!
//! - A replica does not let a collection remove a row for which it has forwarded a batch after that time.
//! - Once a replica has agreed to collect a row, it returns the row's batches that were sent up to that time. It cannot wait for its own
//!   retire phase, because other replicas can drop their slots first.
//!
//! A coordinator that still waits for a returned batch proposes it itself. If it sent the batch again, each copy would stop one collection,
//! and the next collection could stop that copy.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::clock::Hlc;
use crate::key::{NodeId, Row};
use crate::message::Vote;
use crate::mutants::Mutant;
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::tombstone::Collect;
use crate::version::{Ballot, Origin};

/// An upper bound for the time of each row's latest event. It is exact for the rows with recent events.
///
/// Rows are listed by a hash, so that long keys take no more memory. Rows with the same hash share the later of their times. That is still
/// an upper bound, so a collision can only delay a batch or a collection, as the floor does.
#[derive(Debug, Default)]
struct RowTimes {
    young: BTreeMap<u64, Hlc>,
    old: BTreeMap<u64, Hlc>,
    /// The bound for the events that are no longer listed.
    floor: Hlc,
}

impl RowTimes {
    fn raise(&mut self, row: &Row, time: Hlc, most: usize) {
        if self.young.len() >= most / 2 {
            let dropped = std::mem::replace(&mut self.old, std::mem::take(&mut self.young));
            self.floor = dropped.into_values().fold(self.floor, Hlc::max);
        }
        let known = self.young.entry(xxh3_64(row.as_bytes())).or_default();
        *known = time.max(*known);
    }

    fn of(&self, row: &Row) -> Hlc {
        let hash = xxh3_64(row.as_bytes());
        let listed = self.young.get(&hash).into_iter().chain(self.old.get(&hash));
        listed.copied().fold(self.floor, Hlc::max)
    }
}

/// The times that the two rules compare.
#[derive(Debug, Default)]
pub(super) struct LateBatches {
    /// When this node last forwarded a batch. A restart may lose these times, because it also ends the collections in progress.
    forwarded: RowTimes,
    /// The start time of the newest collection to which this node has agreed.
    agreed: RowTimes,
}

impl LateBatches {
    /// The state at startup. Earlier runs can have agreed to any collection that began before the stored `clock_bound`.
    pub(super) fn open(clock_bound: Hlc) -> LateBatches {
        let mut late = LateBatches::default();
        late.agreed.floor = Hlc(clock_bound.0.saturating_sub(1));
        late
    }

    /// Records the timestamp of a message that forwards a batch.
    pub(super) fn note_forwarded(&mut self, row: &Row, sent: Hlc, most: usize) {
        self.forwarded.raise(row, sent, most);
    }
}

impl Replica {
    /// Whether this node may have forwarded a batch for a row after a collection began.
    pub(crate) fn has_forwarded_since(&self, row: &Row, began: Hlc) -> bool {
        self.strong.late_batches.forwarded.of(row) > began
    }

    /// Records that this replica agrees to collect these rows.
    pub(crate) fn note_agreed(&mut self, request: &Collect) {
        let agreed = &mut self.strong.late_batches.agreed;
        for tombstone in &request.rows {
            agreed.raise(&tombstone.row, request.moment, self.batches.row_times);
        }
    }

    /// Whether a forwarded batch must not be proposed here, because its row may have been collected since the message's timestamp `sent`.
    pub(crate) fn predates_collection(&self, row: &Row, sent: Hlc) -> bool {
        let is_agreed = sent <= self.strong.late_batches.agreed.of(row);
        (is_agreed || sent <= self.retired_in(row.shard()))
            && !self.rules.broken(Mutant::LateBatchProposed)
    }

    /// Tells the coordinator of a batch that predates a collection to propose the batch itself.
    pub(crate) fn return_late_batch(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        vote: Vote,
        origin: Origin,
    ) {
        self.return_batch(step, from, vote, Ballot { n: 1, origin });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::KeyspaceId;
    use crate::limits::ROW_TIMES_MAX;

    #[test]
    fn row_times_stay_bounded_and_never_understate_a_time() {
        let row = |n: u64| Row::new(KeyspaceId(0), 1, &n.to_be_bytes(), b"", None).unwrap();
        let (mut times, last) = (RowTimes::default(), 3 * ROW_TIMES_MAX as u64);
        for n in 1..=last {
            times.raise(&row(n), Hlc(n), ROW_TIMES_MAX);
        }
        times.raise(&row(last), Hlc(1), ROW_TIMES_MAX);
        assert!(times.young.len() + times.old.len() <= ROW_TIMES_MAX);
        assert!((1..=last).all(|n| times.of(&row(n)) >= Hlc(n)));
        assert_eq!(times.of(&row(last - 1)), Hlc(last - 1));
    }

    #[test]
    fn row_times_keep_no_key() {
        let (mut times, row) = (RowTimes::default(), Row::numbered(1, 4096));
        times.raise(&row, Hlc(7), ROW_TIMES_MAX);
        assert!(row.as_bytes().is_unique());
        assert_eq!(times.of(&row), Hlc(7));
        assert_eq!(times.of(&Row::numbered(2, 4096)), Hlc::ZERO);
    }
}
