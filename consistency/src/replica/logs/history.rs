//! The change history: truncated entries that stay in the store for [change streams](crate::changes).
//!
//! An entry is *truncated* when replication no longer needs it. The history is limited by age and by size. To enforce the limits without
//! reading entries, each keyspace's history is divided into *segments*. Truncation adds entries to the open segment. That segment is closed
//! when it has used its fraction of the age or size limit, and each log then records its position in a *mark*. The oldest segment is
//! discarded as a whole. If the history is too large, the largest keyspace loses a segment, so a bulk load does not shorten the history of
//! smaller keyspaces. An edge site keeps the segments with unsent writes beyond both limits, and discards
//! the other segments early while it erases a keyspace's restricted values.
//!
//! For example, with a limit of 16 hours and 16 segments, a segment is closed every hour. Suppose that a log has the
//! marks (09:00, entry 120) and (10:00, entry 300). At 01:00 on the next day, the first segment expires. The log's
//! history now begins after entry 120, and the store may delete the entries up to there.
//!
//! The *beginning* of each log's history is stored. Every applied entry after that position is in the store. At or before it, the store may
//! return anything, including entries that were never committed, so readers must not look there.
//!
//! | File | Contents |
//! | --- | --- |
//! | `reach.rs` | How far back the history is complete |
//! | `horizon.rs` | The time before which a store that began empty has no history |
//! | `sizes.rs` | The size of the open segment after a restart |
//! | `backfill.rs` | Copying older entries from another replica when a shard moves to this node, or after a data loss |

mod backfill;
mod horizon;
mod reach;
mod sizes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::effect::Effect;
use crate::key::{KeyspaceId, ShardId};
use crate::layout;
use crate::limits::{HISTORY_LEAST_MS, HISTORY_SEGMENTS};
use crate::mutants::Mutant;
use crate::port::{Damaged, Family, Reader};
use crate::site_rows::{DiscardedHistory, HeldHistory};
use crate::version::{Origin, Seq};

use self::sizes::{OpenEntries, median_size};
use crate::replica::Replica;
use crate::replica::step::Step;
use crate::replica::stored::{read_meta, read_named};
use crate::replica::summaries::SummaryAudit;

/// A position in a log, and an upper bound for the timestamps of the entries up to that position.
pub(crate) type LogPosition = (Seq, Hlc);

/// The position of a log when a segment was closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct SegmentMark {
    closed: Hlc,
    end: LogPosition,
    /// The size of the entries since the previous mark.
    bytes: u64,
}

/// The history of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct LogHistory {
    begin: LogPosition,
    marks: Vec<SegmentMark>,
}

impl LogHistory {
    /// The last position that is in a closed segment.
    fn marked(&self) -> Seq {
        self.marks.last().map_or(self.begin.0, |it| it.end.0)
    }
}

/// The stored record with the history of each log of a shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct ShardHistory(BTreeMap<Origin, LogHistory>);

/// The segments of one keyspace.
#[derive(Debug, Default)]
struct Segments {
    /// The closing time and size in bytes of each closed segment, oldest first.
    closed: VecDeque<(Hlc, u64)>,
    /// The bytes that each log has in the open segment.
    open: BTreeMap<(ShardId, Origin), u64>,
    open_bytes: u64,
    /// The closing time of the newest segment that has been discarded since startup.
    cut: Hlc,
}

impl Segments {
    fn add(&mut self, log: (ShardId, Origin), bytes: u64) {
        *self.open.entry(log).or_default() += bytes;
        self.open_bytes += bytes;
    }

    /// Adds bytes to the segment that was closed at the given time, and creates the segment if necessary.
    fn add_closed(&mut self, closed: Hlc, bytes: u64) {
        match self.closed.binary_search_by_key(&closed, |it| it.0) {
            Ok(index) => self.closed[index].1 += bytes,
            Err(index) => self.closed.insert(index, (closed, bytes)),
        }
    }

    /// Subtracts the size of a log's history.
    fn subtract(&mut self, log: (ShardId, Origin), kept: &LogHistory) {
        self.open_bytes -= self.open.remove(&log).unwrap_or(0);
        for mark in &kept.marks {
            if let Ok(index) = self.closed.binary_search_by_key(&mark.closed, |it| it.0) {
                let bytes = &mut self.closed[index].1;
                *bytes = bytes.saturating_sub(mark.bytes);
            }
        }
    }

    fn bytes(&self) -> u64 {
        self.open_bytes + self.closed.iter().map(|it| it.1).sum::<u64>()
    }

    /// Whether the oldest segment was closed at or before `moment`.
    fn has_older(&self, moment: Hlc) -> bool {
        self.closed.front().is_some_and(|it| it.0 <= moment)
    }
}

/// The change history of all logs. It is empty if the node keeps no history.
#[derive(Debug, Default)]
pub(crate) struct History {
    shards: BTreeMap<ShardId, ShardHistory>,
    keyspaces: BTreeMap<KeyspaceId, Segments>,
    /// Shards whose history has changed since it was last stored.
    unstored: BTreeSet<ShardId>,
    horizons: horizon::Horizons,
    beginnings: reach::Beginnings,
    /// The time after which the history was complete when the maintenance timer last ran.
    complete_since: Option<Hlc>,
}

impl History {
    /// Returns the history of a log for modification, and marks it to be stored.
    fn change(&mut self, shard: ShardId, origin: Origin) -> &mut LogHistory {
        self.unstored.insert(shard);
        let logs = &mut self.shards.entry(shard).or_default().0;
        logs.entry(origin).or_default()
    }

    fn of(&self, shard: ShardId, origin: Origin) -> Option<&LogHistory> {
        self.shards.get(&shard)?.0.get(&origin)
    }

    fn store(&mut self, step: &mut Step<'_>) {
        for shard in std::mem::take(&mut self.unstored) {
            if let Some(logs) = self.shards.get(&shard) {
                step.store(Family::Meta, layout::history(shard), logs);
                self.beginnings.update(shard, logs);
            }
        }
    }

    /// Removes the segments of the purged keyspaces whose shards have no history left.
    fn remove_purged(&mut self, is_purged: impl Fn(KeyspaceId) -> bool) {
        let shards = &self.shards;
        let has_history = |id: KeyspaceId| shards.range(ShardId::all_of(id)).next().is_some();
        self.keyspaces
            .retain(|id, _| !is_purged(*id) || has_history(*id));
    }

    /// The keyspace with the largest history, if the total size exceeds `most`.
    fn largest_above(&self, most: u64) -> Option<KeyspaceId> {
        let sizes = || self.keyspaces.iter().map(|(id, it)| (it.bytes(), *id));
        let is_above = sizes().map(|it| it.0).sum::<u64>() > most;
        sizes().max().filter(|_| is_above).map(|it| it.1)
    }
}

impl Replica {
    pub(crate) fn keeps_history(&self) -> bool {
        !self.retention.history.is_zero()
    }

    /// Loads the history at startup. If a log was truncated while no history was kept, its history begins at its applied position.
    pub(crate) fn restore_history(&mut self, reader: &dyn Reader) -> Result<(), Damaged> {
        if !self.keeps_history() {
            return Ok(());
        }
        self.restore_horizons(reader)?;
        let history = &mut self.logs.history;
        read_named::<ShardHistory>(reader, layout::HISTORY, |key, logs| {
            let shard = layout::history_of(key).filter(|it| self.shards.contains_key(it));
            history.shards.extend(shard.map(|it| (it, logs)));
        })?;
        let mut closed: BTreeMap<(KeyspaceId, Hlc), u64> = BTreeMap::new();
        let mut open: BTreeMap<KeyspaceId, Vec<OpenEntries>> = BTreeMap::new();
        for (shard, held) in &self.shards {
            for (origin, log) in held.logs.iter().filter(|it| it.1.dropped > 0) {
                let Some(kept) = history.of(*shard, *origin) else {
                    history.change(*shard, *origin).begin = (log.applied, log.hlc);
                    continue;
                };
                for mark in &kept.marks {
                    *closed.entry((shard.keyspace, mark.closed)).or_default() += mark.bytes;
                }
                let count = log.dropped.saturating_sub(kept.marked());
                if count > 0 {
                    open.entry(shard.keyspace).or_default().push(OpenEntries {
                        log: (*shard, *origin),
                        newest: log.dropped,
                        count,
                    });
                }
            }
        }
        for (keyspace, logs) in open {
            let size = median_size(reader, &logs);
            let segments = history.keyspaces.entry(keyspace).or_default();
            for entries in logs {
                segments.add(entries.log, entries.count.saturating_mul(size));
            }
        }
        for (shard, logs) in &history.shards {
            history.beginnings.update(*shard, logs);
        }
        for ((keyspace, at), bytes) in closed {
            let segments = history.keyspaces.entry(keyspace).or_default();
            segments.closed.push_back((at, bytes));
        }
        Ok(())
    }

    /// Compares the history in memory with the stored history, and the segments and beginnings with the history of each log.
    pub(crate) fn audit_history(
        &self,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        const NAME: &str = "history";
        let history = &self.logs.history;
        let mut beginnings = reach::Beginnings::default();
        let mut marked: BTreeMap<(KeyspaceId, Hlc), u64> = BTreeMap::new();
        for (shard, logs) in &history.shards {
            beginnings.update(*shard, logs);
            for mark in logs.0.values().flat_map(|it| &it.marks) {
                *marked.entry((shard.keyspace, mark.closed)).or_default() += mark.bytes;
            }
            if !history.unstored.contains(shard) {
                let stored: Option<ShardHistory> = read_meta(reader, &layout::history(*shard))?;
                audit.compare(NAME, shard, Some(logs), stored.as_ref());
            }
        }
        if history.unstored.is_empty() {
            audit.compare(
                NAME,
                "the list of beginnings",
                history.beginnings.clone(),
                beginnings,
            );
        }
        // A closed segment can be larger than its marks, because it also counts entries that a copy of rows has replaced.
        for ((keyspace, closed), bytes) in marked {
            let mut segments = history
                .keyspaces
                .get(&keyspace)
                .into_iter()
                .flat_map(|it| &it.closed);
            audit.require(NAME, segments.any(|it| it.0 == closed && it.1 >= bytes), || {
                format!("{keyspace:?} has no segment with the {bytes} bytes that were closed at {closed:?}")
            });
        }
        for (keyspace, segments) in &history.keyspaces {
            let open = segments.open.iter();
            let open = open.filter(|((shard, origin), _)| history.of(*shard, *origin).is_some());
            let bytes: u64 = open.map(|(_, bytes)| *bytes).sum();
            audit.compare(
                NAME,
                ("the open segment", keyspace),
                segments.open_bytes,
                bytes,
            );
        }
        Ok(())
    }

    /// At startup, reports to the store again which entries of each log it may delete.
    pub(crate) fn emit_all_dispensable(&mut self, step: &mut Step<'_>) {
        self.logs.history.store(step);
        for shard in self.shards.keys() {
            self.emit_shard_dispensable(step, *shard);
        }
    }

    /// Reports to the store which entries of a shard's logs it may delete.
    pub(crate) fn emit_shard_dispensable(&self, step: &mut Step<'_>, shard: ShardId) {
        for origin in self
            .shards
            .get(&shard)
            .into_iter()
            .flat_map(|it| it.logs.keys())
        {
            self.emit_dispensable(step, shard, *origin, 0);
        }
    }

    /// Withdraws the store's permission to delete a shard's entries, because this node is about to copy older entries.
    pub(crate) fn withdraw_dispensable(&self, step: &mut Step<'_>, shard: ShardId) {
        for origin in self
            .shards
            .get(&shard)
            .into_iter()
            .flat_map(|it| it.logs.keys())
        {
            step.push_effect(Effect::Dispensable {
                shard,
                origin: *origin,
                upto: 0,
            });
        }
    }

    /// Allows the store to delete the entries that neither replicas nor change streams need. Does nothing if they end
    /// at or before `told`, the position that was already reported.
    fn emit_dispensable(&self, step: &mut Step<'_>, shard: ShardId, origin: Origin, told: Seq) {
        let log = self.shards.get(&shard).and_then(|it| it.logs.get(&origin));
        let mut upto = log.map_or(0, |it| it.dropped);
        if self.keeps_history() && !self.rules.broken(Mutant::HistoryForgotten) {
            // Allow no deletion while this node may still copy older entries from another replica (`history/backfill.rs`), because the
            // store would discard the copied entries too.
            if self.may_extend_history(shard) {
                return;
            }
            let kept = self.logs.history.of(shard, origin);
            upto = upto.min(kept.map_or(0, |it| it.begin.0));
        }
        if upto > told {
            debug_assert!(
                log.is_some_and(|it| upto <= it.applied) || self.rules.has_mutant(),
                "the store must keep entries that are not applied"
            );
            step.push_effect(Effect::Dispensable {
                shard,
                origin,
                upto,
            });
        }
    }

    /// Adds newly truncated entries to the history. They follow the position `before`, and have a size of `bytes`.
    pub(super) fn add_to_history(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        before: Seq,
        bytes: u64,
    ) {
        if self.keeps_history() {
            let history = &mut self.logs.history;
            if history.of(shard, origin).is_none() {
                history.change(shard, origin);
                history.store(step);
            }
            let segments = history.keyspaces.entry(shard.keyspace).or_default();
            segments.add((shard, origin), bytes);
        }
        self.emit_dispensable(step, shard, origin, before);
    }

    /// Starts a log's history at `begin`, because this node received the earlier writes as a copy of the shard's rows, and has no entries
    /// for them.
    pub(crate) fn begin_history(
        &mut self,
        step: &mut Step<'_>,
        shard: ShardId,
        origin: Origin,
        begin: LogPosition,
    ) {
        if self.keeps_history() && !self.rules.broken(Mutant::CopyKeepsHistory) {
            let (history, marks) = (&mut self.logs.history, Vec::new());
            let before =
                std::mem::replace(history.change(shard, origin), LogHistory { begin, marks });
            if let Some(segments) = history.keyspaces.get_mut(&shard.keyspace) {
                segments.subtract((shard, origin), &before);
            }
            history.store(step);
        }
    }

    /// Removes the history of a shard that this node no longer stores.
    pub(crate) fn forget_history(&mut self, step: &mut Step<'_>, shard: ShardId) {
        let history = &mut self.logs.history;
        history.horizons.forget(shard);
        history.beginnings.remove(shard);
        let Some(logs) = history.shards.remove(&shard) else {
            return;
        };
        step.delete(Family::Meta, layout::history(shard));
        for (origin, kept) in logs.0 {
            if let Some(segments) = history.keyspaces.get_mut(&shard.keyspace) {
                segments.subtract((shard, origin), &kept);
            }
            // Withdraw the permission to delete entries, because the store must keep a copied history if the shard
            // returns. The current entries are deleted individually instead.
            step.push_effect(Effect::Dispensable {
                shard,
                origin,
                upto: 0,
            });
        }
    }

    /// Closes the segments that are due, and discards those that exceed the age or size limit.
    pub(crate) fn shorten_history(&mut self, step: &mut Step<'_>) {
        self.update_horizons(step);
        if self.time.is_guess() {
            return;
        }
        let history = &mut self.logs.history;
        history.remove_purged(|id| self.topology.is_purged(id));
        let (age, most) = (self.retention.history, self.retention.history_bytes);
        let due = step.now.oldest_kept(age / HISTORY_SEGMENTS);
        let old = step.now.oldest_kept(age);
        let keyspaces: Vec<KeyspaceId> = self.logs.history.keyspaces.keys().copied().collect();
        let erased = self.erased_histories(step);
        for keyspace in keyspaces {
            if erased.0.contains(&keyspace) {
                while self.drop_segment(step, keyspace, Hlc(u64::MAX)) {}
                // If unsent writes keep a segment, closing another one each time would only add marks.
                if self.logs.history.keyspaces[&keyspace].closed.is_empty() {
                    self.close_segment(step, keyspace);
                }
            }
            let is_due = |it: &Segments| {
                it.open_bytes >= most / u64::from(HISTORY_SEGMENTS)
                    || it.closed.back().is_none_or(|last| last.0 <= due)
            };
            if self
                .logs
                .history
                .keyspaces
                .get(&keyspace)
                .is_some_and(is_due)
            {
                self.close_segment(step, keyspace);
            }
            while self.drop_segment(step, keyspace, old) {}
        }
        // The size limit spares recent segments, so that a burst of writes does not invalidate the cursor of a reader
        // that is nearly up to date.
        let mut recent = Hlc::from_ms(step.now.wall_ms.saturating_sub(HISTORY_LEAST_MS));
        if self.rules.broken(Mutant::SizeLimitDropsRecentHistory) {
            recent = Hlc::from_ms(step.now.wall_ms);
        }
        while let Some(keyspace) = self.logs.history.largest_above(most) {
            if !self.drop_segment(step, keyspace, recent) {
                self.close_segment(step, keyspace);
                break;
            }
        }
        self.logs.history.store(step);
        self.logs.history.complete_since = Some(self.history_complete_since());
    }

    fn close_segment(&mut self, step: &Step<'_>, keyspace: KeyspaceId) {
        let history = &mut self.logs.history;
        let segments = history.keyspaces.get_mut(&keyspace);
        let Some(segments) = segments.filter(|it| !it.open.is_empty()) else {
            return;
        };
        let behind_last = segments.closed.back().map(|it| Hlc(it.0.0 + 1));
        let closed = Hlc::from_ms(step.now.wall_ms).max(behind_last.unwrap_or_default());
        debug_assert!(
            segments.open_bytes == segments.open.values().sum::<u64>(),
            "the size of the open segment must be the sum over its logs"
        );
        let bytes = std::mem::take(&mut segments.open_bytes);
        segments.closed.push_back((closed, bytes));
        for ((shard, origin), bytes) in std::mem::take(&mut segments.open) {
            let log = self.shards.get(&shard).and_then(|it| it.logs.get(&origin));
            let marked = history.of(shard, origin).map_or(0, LogHistory::marked);
            if let Some(log) = log.filter(|it| it.dropped > marked) {
                let end = (log.dropped, log.hlc);
                let marks = &mut history.change(shard, origin).marks;
                marks.push(SegmentMark { closed, end, bytes });
            }
        }
    }

    /// The keyspaces whose history this node discards early, because it is an edge site that erases their values.
    fn erased_histories(&self, step: &Step<'_>) -> DiscardedHistory {
        if !self.peers.is_empty() {
            return DiscardedHistory::default();
        }
        // If the record is unreadable, the erasure does not finish, and the site reports that.
        let record = self.record(step, &DiscardedHistory::row()).ok().flatten();
        let erased = record.and_then(|it| DiscardedHistory::from_record(it.state.bytes()?).ok());
        erased.unwrap_or_default()
    }

    /// Whether this node is an edge site that may not have uploaded all entries of the keyspace's oldest segment.
    fn oldest_segment_is_unsent(&self, step: &Step<'_>, keyspace: KeyspaceId) -> bool {
        if !self.peers.is_empty() {
            return false;
        }
        let held = match self.record(step, &HeldHistory::row()) {
            Ok(record) => record.and_then(|it| it.state.bytes().map(HeldHistory::from_record)),
            Err(_) => return true,
        };
        let after = match held {
            Some(Ok(held)) => held.0.get(&keyspace).copied(),
            Some(Err(_)) => return true,
            None => None,
        };
        let history = &self.logs.history;
        let oldest = history
            .keyspaces
            .get(&keyspace)
            .and_then(|it| it.closed.front());
        let shards = history.shards.range(ShardId::all_of(keyspace));
        let mut marks = shards
            .flat_map(|it| it.1.0.values())
            .filter_map(|it| it.marks.first());
        after.zip(oldest).is_some_and(|(after, (closed, _))| {
            marks.any(|it| it.closed <= *closed && it.end.1 > after)
        })
    }

    /// Discards the oldest segment of a keyspace if it was closed at or before `by`. Returns whether it did.
    fn drop_segment(&mut self, step: &mut Step<'_>, keyspace: KeyspaceId, by: Hlc) -> bool {
        let segments = self.logs.history.keyspaces.get(&keyspace);
        if !segments.is_some_and(|it| it.has_older(by))
            || self.oldest_segment_is_unsent(step, keyspace)
        {
            return false;
        }
        let history = &mut self.logs.history;
        let segments = history.keyspaces.get_mut(&keyspace);
        let Some((closed, _)) = segments.and_then(|it| it.closed.pop_front()) else {
            return false;
        };
        let segments = history.keyspaces.entry(keyspace).or_default();
        segments.cut = segments.cut.max(closed);
        let drops_any = self.rules.broken(Mutant::SegmentDropsLaterMarks);
        let mut shortened = Vec::new();
        for (shard, logs) in history.shards.range_mut(ShardId::all_of(keyspace)) {
            for (origin, kept) in &mut logs.0 {
                // A log without entries in this segment has no mark for it.
                if kept
                    .marks
                    .first()
                    .is_some_and(|it| it.closed <= closed || drops_any)
                {
                    shortened.push((*shard, *origin, kept.begin.0));
                    debug_assert!(
                        kept.begin.0 <= kept.marks[0].end.0 || self.rules.has_mutant(),
                        "discarding a segment must not move the start of the history back"
                    );
                    kept.begin = kept.marks.remove(0).end;
                    history.unstored.insert(*shard);
                }
            }
        }
        for (shard, origin, before) in shortened {
            self.emit_dispensable(step, shard, origin, before);
        }
        true
    }
}

/// Reads from the store the position after which a log's history begins.
pub(crate) fn history_begin(
    reader: &dyn Reader,
    shard: ShardId,
    origin: Origin,
) -> Result<LogPosition, Damaged> {
    let logs: ShardHistory = read_meta(reader, &layout::history(shard))?.unwrap_or_default();
    Ok(logs.0.get(&origin).map(|it| it.begin).unwrap_or_default())
}

impl Encode for SegmentMark {
    fn encode(&self, out: &mut Encoder) {
        out.put(&self.closed);
        out.put(&self.end);
        out.number(self.bytes);
    }
    fn decode(input: &mut Decoder) -> Decoded<SegmentMark> {
        Ok(SegmentMark {
            closed: input.get()?,
            end: input.get()?,
            bytes: input.number("bytes")?,
        })
    }
}

impl Encode for ShardHistory {
    fn encode(&self, out: &mut Encoder) {
        for (origin, kept) in &self.0 {
            out.put(origin);
            out.put(&kept.begin);
            out.list(kept.marks.iter().copied());
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<ShardHistory> {
        let mut logs = BTreeMap::new();
        while !input.is_empty() {
            let (origin, begin) = (input.get()?, input.get()?);
            let marks = input.list("marks")?;
            logs.insert(origin, LogHistory { begin, marks });
        }
        Ok(ShardHistory(logs))
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(SegmentMark, ShardHistory);
