//! Extends a shard's *change history*, the old log entries that change streams read, into the past with entries from another replica. This
//! is needed when a shard moves to this node, and after a data loss.
//!
//! The entries are stored but not applied, because the copied rows already contain their effects. They arrive newest first, and each
//! run moves the stored start of the history back in the same batch. The history therefore never has a hole, and the copy needs no
//! other record to resume after a restart.
//!
//! A copied entry keeps the segment that it had at the sender, so it expires at about the same time as it would have there.
//!
//! A *run* is a list of consecutive entries of one log. A *segment* is a part of the history that expires as a whole (`history.rs`).

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{History, SegmentMark};
use crate::clock::{Hlc, Now};
use crate::codec::Encode;
use crate::effect::Note;
use crate::key::{Order, ShardId};
use crate::layout;
use crate::message::{HistoryRequest, HistoryRun, Prefix};
use crate::port::{Damaged, Family, Prefetched, Prefetcher, ScanRange};
use crate::record::Entry;
use crate::version::Seq;

use crate::replica::step::Step;
use crate::replica::{Replica, damaged};

/// The minimum size of a page in bytes. A history can be much larger than the shard's rows, so smaller pages would need too many round
/// trips.
const PAGE_BYTES_MIN: usize = 4096;

/// The sender's side.
impl Replica {
    /// Reads about one page of the requested entries. Returns no runs if this node has none of them.
    ///
    /// A missing or damaged entry ends the history that this node can send, and the requester gets the rest from another replica. The node
    /// reports the damage but, unlike after other damage, continues to vote as a Paxos acceptor. No vote depends on the change history, and
    /// the node may be the shard's only replica.
    pub(crate) fn read_history(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        request: &HistoryRequest,
    ) -> Vec<HistoryRun> {
        let mut room = self.history_page_bytes();
        let (mut runs, mut damage) = (Vec::new(), None);
        for mut next in self.sendable_history(shard, request) {
            while room > 0
                && let Some(run) =
                    self.read_history_run(step, shard, next, request.since, room, &mut damage)
            {
                room = room.saturating_sub(run.bytes());
                next.seq = run.begin.0;
                runs.push(run);
            }
        }
        if damage.is_some() {
            step.note(Note::DamageMet);
            self.damage = damage;
        }
        runs
    }

    /// Prefetches the records that [`Replica::read_history`] reads.
    pub(crate) fn prefetch_history(
        &self,
        shard: ShardId,
        request: &HistoryRequest,
        reads: &mut dyn Prefetcher,
    ) {
        let mut room = self.history_page_bytes();
        for newest in self.sendable_history(shard, request) {
            let (from, to) = self.history_keys(shard, newest);
            let range = ScanRange::new(Family::Log, from, Some(to), usize::MAX, room);
            let mut seq = newest.seq;
            let prefetched = reads.scan(range.with_order(Order::Descending), &mut |key, record| {
                // The entries behind a missing or damaged entry are not sent, so they leave the capacity to the next log.
                if layout::entry_of(key) == Some((shard, newest.origin, seq))
                    && Entry::from_record(record).is_ok_and(|it| it.hlc > request.since)
                {
                    room = room.saturating_sub(record.len());
                    seq = seq.saturating_sub(1);
                }
            });
            if room == 0 || prefetched == Prefetched::Missing {
                return;
            }
        }
    }

    /// The requested logs whose newest requested entry is applied here. An entry that is not applied may never be committed, and its
    /// position may be reused.
    fn sendable_history(&self, shard: ShardId, request: &HistoryRequest) -> Vec<Prefix> {
        let Some(held) = self.shards.get(&shard).filter(|_| self.keeps_history()) else {
            return Vec::new();
        };
        let is_applied = |it: &&Prefix| it.seq <= held.applied(it.origin);
        request.logs.iter().filter(is_applied).copied().collect()
    }

    fn history_page_bytes(&self) -> usize {
        let page_bytes = self.retention.page_bytes.max(PAGE_BYTES_MIN);
        page_bytes.min(self.batches.history_bytes)
    }

    /// The range of keys from the start of a log's history up to and including the entry `newest`.
    fn history_keys(&self, shard: ShardId, newest: Prefix) -> (Bytes, Bytes) {
        let kept = self.logs.history.of(shard, newest.origin);
        let after = |seq: Seq| layout::entry(shard, newest.origin, seq.saturating_add(1));
        (after(kept.map_or(0, |it| it.begin.0)), after(newest.seq))
    }

    /// Reads a log backwards from the entry `newest`. Stops at the start of that entry's segment, at the timestamp `since`, or after
    /// about `room` bytes. If it stops at a damaged entry, it sets `damage`.
    fn read_history_run(
        &self,
        step: &Step<'_>,
        shard: ShardId,
        newest: Prefix,
        since: Hlc,
        mut room: usize,
        damage: &mut Option<Damaged>,
    ) -> Option<HistoryRun> {
        let origin = newest.origin;
        let kept = self.logs.history.of(shard, origin);
        let begin = kept.map(|it| it.begin).unwrap_or_default();
        let marks = kept.map(|it| it.marks.as_slice()).unwrap_or_default();
        let (older, newer) = marks.split_at(marks.partition_point(|it| it.end.0 < newest.seq));
        let segment_start = older.last().map_or(begin.0, |it| it.end.0);
        let (mut seq, mut bound, mut entries) = (newest.seq, Hlc::ZERO, Vec::new());
        let (from, to) = self.history_keys(shard, newest);
        let mut visit = |key: &[u8], record: Bytes| {
            if layout::entry_of(key) != Some((shard, origin, seq)) {
                return ControlFlow::Break(());
            }
            match Entry::from_record(&record) {
                Ok(entry) => bound = entry.hlc,
                Err(error) => {
                    *damage = Some(Damaged {
                        key: Bytes::copy_from_slice(key),
                        ..damaged(Family::Log, &error)
                    });
                    return ControlFlow::Break(());
                }
            }
            if seq <= segment_start || bound <= since || room == 0 {
                return ControlFlow::Break(());
            }
            room = room.saturating_sub(record.len());
            entries.push(record);
            seq -= 1;
            ControlFlow::Continue(())
        };
        if let Err(error) =
            step.scan_ordered(Family::Log, &from, &to, Order::Descending, &mut visit)
        {
            *damage = Some(error);
        }
        (!entries.is_empty()).then(|| HistoryRun {
            origin,
            begin: if seq == begin.0 { begin } else { (seq, bound) },
            closed: newer.first().map(|it| it.closed),
            entries,
        })
    }
}

/// The receiver's side.
impl Replica {
    /// The timestamp up to which this node would discard a shard's entries because of its age or size limit.
    pub(crate) fn history_cutoff(&self, now: Now, shard: ShardId) -> Hlc {
        let segments = self.logs.history.keyspaces.get(&shard.keyspace);
        let cut = segments.map_or(Hlc::ZERO, |it| it.cut);
        now.oldest_kept(self.retention.history).max(cut)
    }

    /// The newest missing entry of each log whose history does not reach back to the cutoff.
    pub(crate) fn missing_history(&self, now: Now, shard: ShardId) -> Vec<Prefix> {
        let cutoff = self.history_cutoff(now, shard);
        let logs = self.logs.history.shards.get(&shard).into_iter();
        logs.flat_map(|it| &it.0)
            .filter(|(_, kept)| kept.begin.0 > 0 && kept.begin.1 > cutoff)
            .map(|(origin, kept)| Prefix {
                origin: *origin,
                seq: kept.begin.0,
            })
            .collect()
    }

    /// Stores the runs that end exactly where the history of their log begins, and ignores the others.
    pub(crate) fn extend_history(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        runs: Vec<HistoryRun>,
    ) {
        let history = &mut self.logs.history;
        for run in runs {
            let Some(newest) = history.of(shard, run.origin).map(|it| it.begin.0) else {
                continue;
            };
            if run.begin.0.checked_add(run.entries.len() as Seq) != Some(newest) {
                continue;
            }
            history.prepend(shard, &run, Hlc::from_ms(step.now.wall_ms));
            // Writes in ascending order need no sorting.
            for (before, record) in (run.begin.0..newest).zip(run.entries.into_iter().rev()) {
                let seq = before + 1;
                step.put(Family::Log, layout::entry(shard, run.origin, seq), record);
            }
        }
        history.store(step);
    }
}

impl History {
    /// Moves the start of a log's history back over a run, and adds the run's size to a segment.
    fn prepend(&mut self, shard: ShardId, run: &HistoryRun, now: Hlc) {
        let bytes = run.bytes() as u64;
        let kept = self.change(shard, run.origin);
        let end = kept.begin;
        debug_assert!(
            run.begin.0 + run.entries.len() as Seq == end.0,
            "copied entries must end where the history begins"
        );
        kept.begin = (run.begin.0, run.begin.1.min(end.1));
        // Older entries must not expire later than newer entries.
        let next = kept.marks.first().map(|it| it.closed);
        let theirs = run.closed.map(|it| it.min(now));
        let closed = theirs.into_iter().chain(next).min();
        if let Some(closed) = closed {
            match kept.marks.first_mut().filter(|it| it.closed == closed) {
                Some(mark) => mark.bytes += bytes,
                None => kept.marks.insert(0, SegmentMark { closed, end, bytes }),
            }
        }
        let segments = self.keyspaces.entry(shard.keyspace).or_default();
        match closed {
            Some(closed) => segments.add_closed(closed, bytes),
            None => segments.add((shard, run.origin), bytes),
        }
    }
}
