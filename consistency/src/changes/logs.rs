//! Reads the entries of several replication logs between two times, merged in timestamp order. Sequence numbers are checked, so a missing
//! entry is an error.
//!
//! Each log has a single writer, its *origin*. A region's *resolved timestamp* is the time up to which this node has applied all of
//! that region's writes.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::ControlFlow;

use super::{ChangeReader, ChangesError, decode};
use crate::clock::Hlc;
use crate::key::{NodeId, RegionId, ShardId};
use crate::layout;
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::record::Entry;
use crate::replica::{LogPosition, history_begin};
use crate::session::Context;
use crate::version::{Origin, Seq};

/// Reads one log, starting at a given entry.
pub(super) struct LogReader {
    pub(super) shard: ShardId,
    origin: Origin,
    region: RegionId,
    /// The log's last applied entry.
    pub(super) end: LogPosition,
    /// The first entry that has not been read from the store.
    next: Seq,
    /// The entries that were read ahead, with their sizes.
    ahead: VecDeque<(Entry, usize)>,
    read_ahead_bytes: usize,
}

impl ChangeReader<'_> {
    /// The logs of the selected shards.
    pub(super) fn logs(&self) -> Vec<LogReader> {
        let ends = self.resolved.log_ends.iter().copied();
        let followed = ends.filter(|it| self.filter.shards.binary_search(&it.0).is_ok());
        let log = |(shard, origin, end): (ShardId, Origin, LogPosition)| {
            Some(LogReader {
                shard,
                origin,
                region: self.resolved.topology.region_of(origin.node)?,
                end,
                next: end.0 + 1,
                ahead: VecDeque::new(),
                read_ahead_bytes: self.resolved.read_ahead_bytes,
            })
        };
        followed.filter_map(log).collect()
    }
}

impl LogReader {
    /// The time of this log's writer in a cursor or in the resolved timestamps.
    pub(super) fn time_in(&self, times: &Context) -> Hlc {
        times.of_node(self.region, self.origin.node)
    }

    /// Seeks to the first entry with a timestamp after `above`. If some of the entries after `above` have been discarded, seeks to the
    /// oldest retained entry and returns the time from which the log is complete.
    pub(super) fn enter(&mut self, store: &dyn Reader, above: Hlc) -> Result<Option<Hlc>, Damaged> {
        let (begin, mut missing) = history_begin(store, self.shard, self.origin)?;
        // Readers are usually near the end of the log, so search backward from the end in growing steps, and then bisect.
        let (mut low, mut high, mut step) = (begin, self.end.0, 1);
        let mut clock_high = self.end.1;
        while high > low + 1 {
            let seq = high.saturating_sub(step).max(low.midpoint(high));
            step = step.saturating_mul(4);
            let key = layout::entry(self.shard, self.origin, seq);
            let stored = store.get(Family::Log, &key)?;
            let entry = stored.map(|it| decode::<Entry>(Family::Log, &key, &it));
            match entry.transpose()?.map(|it| it.hlc) {
                Some(hlc) if hlc > above => (high, clock_high) = (seq, hlc),
                Some(hlc) => (low, missing) = (seq, hlc),
                None => (low, missing) = (seq, clock_high),
            }
        }
        self.next = low + 1;
        Ok((missing > above).then_some(missing))
    }

    /// The timestamp of the next entry, or `None` at the end.
    pub(super) fn peek(&mut self, store: &dyn Reader) -> Result<Option<Hlc>, ChangesError> {
        if self.ahead.is_empty() && self.next <= self.end.0 {
            self.read_ahead(store)?;
            if self.ahead.is_empty() {
                return Err(ChangesError::TooOld { oldest: self.end.1 });
            }
        }
        Ok(self.ahead.front().map(|it| it.0.hlc))
    }

    /// Removes the entry that was peeked at, and returns it with its size.
    pub(super) fn take(&mut self) -> Option<(Entry, usize)> {
        self.ahead.pop_front()
    }

    fn read_ahead(&mut self, store: &dyn Reader) -> Result<(), Damaged> {
        let key = |seq| layout::entry(self.shard, self.origin, seq);
        let (from, to) = (key(self.next), key(self.end.0 + 1));
        let (mut budget, mut failed) = (self.read_ahead_bytes, None);
        store.scan(Family::Log, &from, Some(&to), &mut |key, stored| {
            if layout::entry_of(key).is_none_or(|it| it.2 != self.next) {
                return ControlFlow::Break(());
            }
            match decode(Family::Log, key, &stored) {
                Ok(entry) => self.ahead.push_back((entry, stored.len())),
                Err(damage) => failed = Some(damage),
            }
            self.next += 1;
            budget = budget.saturating_sub(stored.len());
            match budget == 0 || failed.is_some() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        failed.map_or(Ok(()), Err)
    }
}

/// The entries above a cursor and up to the resolved timestamps.
pub(super) struct MergedLogs {
    /// Each log with the resolved timestamp of its writer.
    logs: Vec<(LogReader, Hlc)>,
    /// The next entry of each log that has one: its sort key, its origin, and the log's index in `logs`.
    order: BinaryHeap<Reverse<(Hlc, Origin, usize)>>,
    by_clock: bool,
}

impl MergedLogs {
    pub(super) fn open(reading: &ChangeReader<'_>) -> Result<MergedLogs, ChangesError> {
        let (store, rules) = (reading.store, reading.resolved.rules);
        let (mut logs, mut oldest) = (Vec::new(), None);
        for mut log in reading.logs() {
            let above = log.time_in(&reading.from.times);
            let upto = log.time_in(&reading.resolved.times);
            if above < upto.min(log.end.1) {
                oldest = oldest.max(log.enter(store, above)?);
                logs.push((log, upto));
            }
        }
        if let Some(oldest) = oldest.filter(|_| !rules.broken(Mutant::HoleSkipped)) {
            return Err(ChangesError::TooOld { oldest });
        }
        let mut merged = MergedLogs {
            logs,
            order: BinaryHeap::new(),
            by_clock: !rules.broken(Mutant::ToldLogByLog),
        };
        for index in 0..merged.logs.len() {
            merged.queue(store, index)?;
        }
        Ok(merged)
    }

    fn queue(&mut self, store: &dyn Reader, index: usize) -> Result<(), ChangesError> {
        let (log, upto) = &mut self.logs[index];
        if let Some(hlc) = log.peek(store)?.filter(|it| it <= upto) {
            let rank = if self.by_clock { hlc } else { Hlc::ZERO };
            self.order.push(Reverse((rank, log.origin, index)));
        }
        Ok(())
    }

    /// The timestamp of the next entry, or `None` at the end.
    pub(super) fn next_clock(&self) -> Option<Hlc> {
        let Reverse((.., index)) = self.order.peek()?;
        self.logs[*index].0.ahead.front().map(|it| it.0.hlc)
    }

    /// Removes the next entry, and returns it with the region and the node that logged it, and its size.
    pub(super) fn take(
        &mut self,
        store: &dyn Reader,
    ) -> Result<Option<(RegionId, NodeId, Entry, usize)>, ChangesError> {
        let Some(Reverse((.., index))) = self.order.pop() else {
            return Ok(None);
        };
        let log = &mut self.logs[index].0;
        let taken = log
            .take()
            .map(|(entry, bytes)| (log.region, log.origin.node, entry, bytes));
        self.queue(store, index)?;
        Ok(taken)
    }
}
