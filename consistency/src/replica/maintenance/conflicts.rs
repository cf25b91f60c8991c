//! The conflict log: register values that lost to a concurrent write. [`crate::conflict`] defines a conflict.
//!
//! Each node records the conflicts that it observes, in the same batch as the row. This needs no messages, and an ordinary
//! overwrite records nothing. The node that accepted the losing write always detects the conflict when the winning write arrives,
//! and the other replicas usually detect it too. Several nodes can therefore report the same conflict, under the same ID.
//!
//! Suppose that a partitioned node writes a row many times. Only its last write loses to the other regions, because the
//! node itself replaced the earlier ones. The other replicas receive these writes one at a time, however, so each new
//! conflict replaces the previous conflict for the same row and losing node.
//!
//! The oldest conflicts are removed when the log exceeds its size or age limit. A keyspace's conflicts are also removed
//! when the keyspace leaves the region, because they contain its values.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::clock::Hlc;
use crate::codec::{Decoded, Decoder, Encode, Encoder};
use crate::conflict::Conflict;
use crate::key::{KeyspaceId, NodeId, Row, ShardId};
use crate::layout;
use crate::limits::CONFLICT_LOG_AGE_MS;
use crate::limits::batches::BatchSizes;
use crate::port::{Damaged, Family, Reader};
use crate::value::State;
use crate::version::Stamp;

use crate::replica::Replica;
use crate::replica::maintenance::Maintenance;
use crate::replica::step::{Step, damaged};
use crate::replica::summaries::{SummaryAudit, visit_family};

/// The in-memory state of the conflict log.
#[derive(Clone, Debug)]
pub(crate) struct ConflictLog {
    /// A copy of the stored record with the log's range and size.
    extent: ConflictLogExtent,
    /// A lower bound on the time at which the oldest conflict was found.
    oldest: Hlc,
    /// The number of conflicts found since startup in each keyspace that is not purged.
    pub(crate) found: BTreeMap<KeyspaceId, u64>,
    /// The number of the first conflict that `found` counts.
    first_found: u64,
    /// The size limit of the log.
    bytes_max: u64,
    /// The number of conflicts that one step drops to meet the size and age limits.
    dropped_max: usize,
    /// The bytes of conflicts that one step checks to find those whose keyspace has left the region.
    swept_bytes_max: u64,
    /// The keyspaces that have left this region, and whose conflicts are being dropped. `swept` is the number of the
    /// next conflict to check.
    departed: KeyspaceRanges,
    swept: u64,
}

/// A set of keyspaces, as ascending ranges of their IDs. Its size does not grow with the number of purged keyspaces, because there is at
/// most one range between two keyspaces that are not in the set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct KeyspaceRanges(Vec<Range<u16>>);

impl KeyspaceRanges {
    /// Adds a keyspace whose ID is higher than all IDs in the set.
    fn push(&mut self, id: KeyspaceId) {
        match self.0.last_mut() {
            Some(last) if last.end == id.0 => last.end += 1,
            _ => self.0.push(id.0..id.0 + 1),
        }
    }

    fn contains(&self, id: KeyspaceId) -> bool {
        self.0.iter().any(|it| it.contains(&id.0))
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The range of conflict numbers in the log, and the log's size.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct ConflictLogExtent {
    /// The number of the oldest conflict, or of an earlier conflict that has been dropped.
    first: u64,
    /// The number to assign to the next conflict.
    next: u64,
    /// The total size of the stored conflicts.
    bytes: u64,
}

impl Maintenance {
    /// Replaces the default limits of the conflict log.
    pub(crate) fn resize_conflict_log(&mut self, sizes: &BatchSizes) {
        self.conflicts.bytes_max = sizes.caps.conflict_log_bytes as u64;
        self.conflicts.dropped_max = sizes.dropped_conflicts;
        self.conflicts.swept_bytes_max = sizes.swept_conflict_bytes as u64;
    }

    /// Records `conflict`. `met` holds the states of the two conflicting writes.
    pub(crate) fn keep_conflict(
        &mut self,
        step: &mut Step<'_>,
        conflict: &Conflict,
        met: [&State; 2],
    ) {
        // No client can list such a conflict, and it would displace the conflicts of clients.
        if !conflict.row.is_of_endpoint() {
            self.conflicts.keep(step, conflict, met);
        }
    }
}

impl Replica {
    /// Drops conflicts that exceed the size or age limit, or whose keyspace has left this region.
    pub(crate) fn shorten_conflict_log(&mut self, step: &mut Step<'_>) {
        self.maintenance.conflicts.shorten(step);
        let found = &mut self.maintenance.conflicts.found;
        found.retain(|id, _| !self.topology.is_purged(*id));
        let departed = self.departed_keyspaces();
        let most = self.batches.swept_conflicts as u64;
        self.maintenance.conflicts.sweep(step, departed, most);
    }

    /// Compares the range, the size and the counts of the conflict log with the stored conflicts.
    pub(crate) fn audit_conflict_log(
        &self,
        reader: &dyn Reader,
        audit: &mut SummaryAudit,
    ) -> Result<(), Damaged> {
        const NAME: &str = "conflict log";
        let conflicts = &self.maintenance.conflicts;
        let extent = conflicts.extent;
        audit.compare(
            NAME,
            "the stored extent",
            ConflictLog::load(reader).extent,
            extent,
        );
        let mut bytes = 0;
        let mut since_startup: BTreeMap<KeyspaceId, u64> = BTreeMap::new();
        visit_family(reader, Family::Ledger, |key, record| {
            let Some(number) = layout::conflict_number(key) else {
                return Ok(());
            };
            audit.require(NAME, (extent.first..extent.next).contains(&number), || {
                format!("conflict {number} is outside {extent:?}")
            });
            let conflict =
                Conflict::from_record(&record).map_err(|it| damaged(Family::Ledger, &it))?;
            *since_startup
                .entry(conflict.row.shard().keyspace)
                .or_default() += u64::from(number >= conflicts.first_found);
            bytes += record.len() as u64;
            Ok(())
        })?;
        audit.compare(NAME, "the size", extent.bytes, bytes);
        // The counts of purged keyspaces are discarded.
        let keyspaces = 0..self.topology.keyspaces.len() as u16;
        if keyspaces
            .map(KeyspaceId)
            .any(|it| self.topology.is_purged(it))
        {
            return Ok(());
        }
        let found: u64 = conflicts.found.values().sum();
        audit.compare(
            NAME,
            "the count",
            found,
            extent.next - conflicts.first_found,
        );
        for (keyspace, stored) in since_startup {
            let found = conflicts.found.get(&keyspace).copied().unwrap_or(0);
            audit.require(NAME, stored <= found, || {
                format!("{keyspace:?} has {stored} new conflicts, but its count is {found}")
            });
        }
        Ok(())
    }

    /// The keyspaces that have left this node: they are not placed in this region, and this node holds none of their
    /// shards. Empty on a removed node, which keeps all its records.
    fn departed_keyspaces(&self) -> KeyspaceRanges {
        let mut departed = KeyspaceRanges::default();
        if !self.topology.has(self.me.node) {
            return departed;
        }
        let first_held_from = |keyspace: KeyspaceId| {
            let next = self.shards.range(ShardId { keyspace, index: 0 }..).next();
            next.map(|(shard, _)| shard.keyspace)
        };
        let mut next_held = first_held_from(KeyspaceId(0));
        for (id, keyspace) in (0..).map(KeyspaceId).zip(&self.topology.keyspaces) {
            if next_held.is_some_and(|it| it < id) {
                next_held = first_held_from(id);
            }
            if next_held != Some(id) && !keyspace.regions.contains(&self.me.region) {
                departed.push(id);
            }
        }
        departed
    }
}

impl ConflictLog {
    /// Loads the stored extent. If it is unreadable, the log starts empty, which is safe because no protocol depends on the log.
    pub(crate) fn load(reader: &dyn Reader) -> ConflictLog {
        let stored = reader.get(Family::Ledger, layout::CONFLICT_LOG);
        let extent = stored
            .ok()
            .flatten()
            .map(|it| ConflictLogExtent::from_record(&it));
        let extent = extent.and_then(Result::ok).unwrap_or_default();
        let sizes = BatchSizes::default();
        ConflictLog {
            extent,
            oldest: Hlc::ZERO,
            found: BTreeMap::new(),
            first_found: extent.next,
            bytes_max: sizes.caps.conflict_log_bytes as u64,
            dropped_max: sizes.dropped_conflicts,
            swept_bytes_max: sizes.swept_conflict_bytes as u64,
            departed: KeyspaceRanges::default(),
            swept: 0,
        }
    }

    /// Records a conflict between two writes, and drops the recorded conflicts that those writes make obsolete.
    fn keep(&mut self, step: &mut Step<'_>, conflict: &Conflict, writes: [&State; 2]) {
        let row = &conflict.row;
        let Some((node, hlc)) = conflict.loser.stamp().and_then(written) else {
            return;
        };
        let known = last(step, row, node);
        if known.is_some_and(|(_, lost)| lost.stamp().is_some_and(|lost| lost.hlc >= hlc)) {
            // This conflict is a duplicate, or arrived after the conflict that replaced it.
            return;
        }
        for write in writes {
            self.drop_replaced(step, row, write);
        }
        let number = self.extent.next;
        let record = conflict.to_record();
        self.extent.next += 1;
        self.extent.bytes += record.len() as u64;
        step.put(Family::Ledger, layout::conflict(number), record);
        step.store(Family::Ledger, layout::conflict_of(row, node), &number);
        *self.found.entry(row.shard().keyspace).or_default() += 1;
        self.store_extent(step);
        self.shorten(step);
    }

    /// Drops a recorded conflict that `write` makes obsolete. That is the case if the conflict's losing value came from
    /// the same node as `write`, and the node has since overwritten that value itself.
    fn drop_replaced(&mut self, step: &mut Step<'_>, row: &Row, write: &State) {
        let writer = write.stamp().and_then(written);
        if let Some((number, lost)) = writer.and_then(|(node, _)| last(step, row, node))
            && write.continues(&lost)
        {
            self.drop_conflict(step, number);
        }
    }

    /// Drops a bounded number of the oldest conflicts while the log exceeds its size or age limit.
    fn shorten(&mut self, step: &mut Step<'_>) {
        let now = Hlc::from_ms(step.now.wall_ms);
        let young = |found: Hlc| found.plus_ms(CONFLICT_LOG_AGE_MS) > now;
        let before = self.extent;
        for _ in 0..self.dropped_max {
            let ConflictLogExtent { first, next, bytes } = self.extent;
            let too_large = bytes > self.bytes_max;
            if first == next || (!too_large && young(self.oldest)) {
                break;
            }
            if let Some((oldest, _)) = read(step, first) {
                self.oldest = oldest.found;
                if !too_large && young(oldest.found) {
                    break;
                }
            }
            self.drop_conflict(step, first);
            self.extent.first += 1;
            if self.extent.first == next {
                self.extent.bytes = 0;
            }
        }
        if self.extent != before {
            self.store_extent(step);
        }
    }

    /// Checks up to `most` conflicts, and drops those of departed keyspaces. Starts again with the oldest conflict when `departed` changes.
    fn sweep(&mut self, step: &mut Step<'_>, departed: KeyspaceRanges, most: u64) {
        if departed != self.departed {
            (self.departed, self.swept) = (departed, 0);
        }
        if self.departed.is_empty() {
            return;
        }
        let (before, mut bytes_read) = (self.extent, 0);
        self.swept = self.swept.max(before.first);
        let end = before.next.min(self.swept + most);
        while self.swept < end && bytes_read < self.swept_bytes_max {
            if let Some((conflict, bytes)) = read(step, self.swept) {
                bytes_read += bytes;
                if self.departed.contains(conflict.row.shard().keyspace) {
                    self.drop_conflict(step, self.swept);
                }
            }
            self.swept += 1;
        }
        if self.extent != before {
            self.store_extent(step);
        }
    }

    fn store_extent(&self, step: &mut Step<'_>) {
        step.store(Family::Ledger, layout::CONFLICT_LOG.into(), &self.extent);
    }

    /// Deletes a conflict, and the entry that indexes it by row and losing node, if that entry still points to this conflict.
    fn drop_conflict(&mut self, step: &mut Step<'_>, number: u64) {
        // The size of a damaged conflict cannot be read, so it stays in `extent.bytes` until the conflict log is empty.
        if let Some((conflict, bytes)) = read(step, number) {
            self.extent.bytes = self.extent.bytes.saturating_sub(bytes);
            if let Some((node, _)) = conflict.loser.stamp().and_then(written) {
                let place = layout::conflict_of(&conflict.row, node);
                if step.load(Family::Ledger, &place).ok().flatten() == Some(number) {
                    step.delete(Family::Ledger, place);
                }
            }
        }
        step.delete(Family::Ledger, layout::conflict(number));
    }
}

/// The node that made a write, and the write's timestamp. `None` for a strong write, which never loses to a concurrent write.
fn written(stamp: &Stamp) -> Option<(NodeId, Hlc)> {
    Some((stamp.concurrent_writer()?, stamp.hlc))
}

/// Finds the last conflict on `row` in which a write of `node` lost. Returns the conflict's number and the losing state.
fn last(step: &Step<'_>, row: &Row, node: NodeId) -> Option<(u64, State)> {
    let number = step.load::<u64>(Family::Ledger, &layout::conflict_of(row, node));
    let number = number.ok().flatten()?;
    Some((number, read(step, number)?.0.loser))
}

/// A conflict and its stored size. A damaged conflict is treated as missing.
fn read(step: &Step<'_>, number: u64) -> Option<(Conflict, u64)> {
    let record = step.get(Family::Ledger, &layout::conflict(number));
    let record = record.ok().flatten()?;
    let conflict = Conflict::from_record(&record).ok()?;
    Some((conflict, record.len() as u64))
}

impl Encode for ConflictLogExtent {
    fn encode(&self, out: &mut Encoder) {
        out.number(self.first);
        out.number(self.next);
        out.number(self.bytes);
    }
    fn decode(input: &mut Decoder) -> Decoded<ConflictLogExtent> {
        Ok(ConflictLogExtent {
            first: input.number("first conflict")?,
            next: input.number("next conflict")?,
            bytes: input.number("bytes of conflicts")?,
        })
    }
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(ConflictLogExtent);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Now;
    use crate::replica::tests::EmptyStore;
    use crate::version::{Dot, Origin, Tag};

    fn write(node: u16, ms: u64, bytes: usize) -> State {
        let origin = Origin {
            node: NodeId(node),
            incarnation: 1,
        };
        let stamp = Stamp {
            strong_version: 0,
            hlc: Hlc::from_ms(ms),
            tag: Tag::Entry(Dot { origin, seq: ms }),
        };
        State::register(stamp, Some(vec![node as u8; bytes].into()))
    }

    /// Records a conflict between the writes of two nodes. The first node's value has `bytes` bytes and loses.
    fn meet(conflicts: &mut ConflictLog, step: &mut Step<'_>, key: u64, bytes: usize) {
        let ms = step.now.wall_ms;
        let row = Row::new(KeyspaceId(0), 1, &key.to_be_bytes(), b"", None).unwrap();
        let (lost, won) = (write(1, ms, bytes), write(2, ms + 1, 1));
        let conflict = Conflict::between(&row, &lost, &won, Hlc::from_ms(ms)).unwrap();
        conflicts.keep(step, &conflict, [&lost, &won]);
    }

    fn at(wall_ms: u64) -> Now {
        Now {
            wall_ms,
            ..Now::default()
        }
    }

    fn kept(step: &Step<'_>, numbers: Range<u64>) -> Vec<u64> {
        numbers.filter(|it| read(step, *it).is_some()).collect()
    }

    fn departed(ids: &[u16]) -> KeyspaceRanges {
        let mut ranges = KeyspaceRanges::default();
        for id in ids {
            ranges.push(KeyspaceId(*id));
        }
        ranges
    }

    #[test]
    fn consecutive_keyspaces_share_one_range() {
        let ranges = departed(&[1, 2, 3, 5]);
        assert_eq!(ranges.0, [1..4, 5..6]);
        let contained = (0..7).filter(|it| ranges.contains(KeyspaceId(*it)));
        assert_eq!(contained.collect::<Vec<u16>>(), [1, 2, 3, 5]);
    }

    #[test]
    fn the_oldest_conflicts_are_dropped_at_the_size_limit() {
        let mut conflicts = ConflictLog::load(&EmptyStore);
        conflicts.bytes_max = 10_000;
        let mut step = Step::new(at(1000), &EmptyStore);
        for key in 0..50 {
            meet(&mut conflicts, &mut step, key, 900);
            assert!(conflicts.extent.bytes <= 10_000);
        }
        let all = kept(&step, 0..50);
        assert_eq!(all, (50 - all.len() as u64..50).collect::<Vec<_>>());
        assert!((9..=11).contains(&all.len()), "{all:?}");
        // One large value displaces many small ones, and the same key can lose again.
        meet(&mut conflicts, &mut step, 0, 9_000);
        assert_eq!(kept(&step, 0..51), [50]);
    }

    #[test]
    fn conflicts_of_a_keyspace_that_left_the_region_are_dropped() {
        let mut conflicts = ConflictLog::load(&EmptyStore);
        let mut step = Step::new(at(1000), &EmptyStore);
        meet(&mut conflicts, &mut step, 1, 10);
        meet(&mut conflicts, &mut step, 2, 10);
        conflicts.sweep(&mut step, departed(&[1]), 2);
        assert_eq!(kept(&step, 0..2), [0, 1]);
        conflicts.sweep(&mut step, departed(&[0, 1]), 1);
        assert_eq!(kept(&step, 0..2), [1]);
        conflicts.sweep(&mut step, departed(&[0, 1]), 1);
        assert_eq!((kept(&step, 0..2), conflicts.extent.bytes), (vec![], 0));
    }

    #[test]
    fn the_oldest_conflicts_are_dropped_at_the_age_limit() {
        let mut conflicts = ConflictLog::load(&EmptyStore);
        let mut step = Step::new(at(1000), &EmptyStore);
        meet(&mut conflicts, &mut step, 1, 10);
        step.now = at(1000 + CONFLICT_LOG_AGE_MS / 2);
        meet(&mut conflicts, &mut step, 2, 10);
        step.now = at(999 + CONFLICT_LOG_AGE_MS);
        conflicts.shorten(&mut step);
        assert_eq!(kept(&step, 0..2), [0, 1]);
        step.now = at(1001 + CONFLICT_LOG_AGE_MS);
        conflicts.shorten(&mut step);
        assert_eq!(kept(&step, 0..2), [1]);
        step.now = at(1001 + 2 * CONFLICT_LOG_AGE_MS);
        conflicts.shorten(&mut step);
        assert_eq!((kept(&step, 0..2), conflicts.extent.bytes), (vec![], 0));
    }

    #[test]
    fn dropping_the_conflicts_of_a_keyspace_pauses_at_the_byte_limit_and_resumes() {
        let mut conflicts = ConflictLog::load(&EmptyStore);
        let mut step = Step::new(at(1000), &EmptyStore);
        for key in 0..3 {
            meet(
                &mut conflicts,
                &mut step,
                key,
                BatchSizes::default().swept_conflict_bytes / 2,
            );
        }
        conflicts.sweep(&mut step, departed(&[0]), 10);
        assert_eq!(kept(&step, 0..3), [2]);
        conflicts.sweep(&mut step, departed(&[0]), 10);
        assert_eq!((kept(&step, 0..3), conflicts.extent.bytes), (vec![], 0));
    }
}
