//! A simulated disk. Writes become durable when their group is synced, and a crash discards unsynced writes.
//!
//! The disk can also be faulty: it can ignore syncs, or lose the tail of its synced data, like a truncated journal.
//! Only the separately synced sequence file reveals a lost tail.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyRange, Order, Row, ShardId, is_index_entry};
use hansa_consistency::layout;
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Damaged, Family, Reader, Write};
use hansa_consistency::record::Record;
use hansa_consistency::replica::Discard;
use hansa_consistency::version::{Origin, Seq};

type Key = (Family, Bytes);

/// Whether a key belongs to a row. Index entries are in the same column family.
fn is_row(key: &Key) -> bool {
    key.0 == Family::Data && !is_index_entry(&key.1)
}

/// The number of synced groups that can still be undone by a lost tail.
const TAIL_MAX: usize = 64;

/// The number of most recently written records that count as in use.
const IN_USE_MAX: usize = 8;

#[derive(Debug)]
struct Group {
    number: u64,
    synced: bool,
    before: Vec<(Key, Option<Bytes>)>,
    /// The damaged records that the group has replaced, if their damage returns when it is undone.
    repaired: Vec<Key>,
}

/// A log entry that had been durable and is gone.
#[derive(Debug)]
pub struct LostEntry {
    /// Its storage key, the same on every node.
    pub key: Bytes,
    /// The entry's encoded contents.
    pub record: Bytes,
}

/// One node's disk.
#[derive(Debug, Default)]
pub struct Disk {
    rows: BTreeMap<Key, Bytes>,
    /// Log entries that the replica has dropped. They are not read again, but their effects remain in the rows.
    dropped: BTreeMap<Bytes, Bytes>,
    groups: VecDeque<Group>,
    next: u64,
    /// Whether the newest group still takes further writes.
    is_open: bool,
    /// The sequence file's content.
    sequence_file: u64,
    /// Whether reads skip the groups that are not synced yet.
    pub hides_pending: bool,
    touched_pending: Cell<bool>,
    /// Records whose checksum no longer holds, until they are written again.
    damaged: BTreeSet<Key>,
    /// Whether a crash that undoes the repair of a record brings its damage back.
    restores_damage: bool,
    /// How often rows or slots were damaged or changed without the node.
    pub(super) silent_changes: u64,
    /// The time of the first startup since the disk was new or lost synced data, in microseconds of the run.
    intact_since_us: Option<u64>,
}

/// A disk's content at one moment.
#[derive(Clone, Debug)]
pub struct Copy {
    rows: BTreeMap<Key, Bytes>,
    dropped: BTreeMap<Bytes, Bytes>,
    sequence_file: u64,
}

impl Disk {
    /// Writes a group; it is visible at once and durable after [`Disk::sync`]. Returns its number.
    pub fn write(&mut self, writes: &[Write]) -> u64 {
        self.close();
        self.append(writes);
        self.close()
    }

    /// Adds writes to the open group, and opens a group if there is none.
    pub(super) fn append(&mut self, writes: &[Write]) {
        let (mut before, mut repaired) = (Vec::with_capacity(writes.len()), Vec::new());
        for write in writes {
            let key = (write.family, write.key.clone());
            repaired.extend(self.damaged.take(&key).filter(|_| self.restores_damage));
            let old = match &write.value {
                Some(value) => self.rows.insert(key.clone(), value.clone()),
                None => self.rows.remove(&key),
            };
            before.push((key, old));
        }
        match self
            .groups
            .back_mut()
            .filter(|it| self.is_open && !it.synced)
        {
            Some(open) => {
                open.before.append(&mut before);
                open.repaired.append(&mut repaired);
            }
            None => {
                self.next += 1;
                self.groups.push_back(Group {
                    number: self.next,
                    synced: false,
                    before,
                    repaired,
                });
            }
        }
        self.is_open = true;
    }

    /// Closes the open group, if there is one. Returns the number of the newest group.
    pub(super) fn close(&mut self) -> u64 {
        self.is_open = false;
        self.next
    }

    /// Makes every group up to this one durable.
    pub fn sync(&mut self, upto: u64) {
        for group in &mut self.groups {
            group.synced |= group.number <= upto;
        }
        while self.groups.len() > TAIL_MAX && self.groups[0].synced {
            self.groups.pop_front();
        }
    }

    /// The newest group written.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.next
    }

    /// Whether everything written is durable.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.groups.back().is_none_or(|group| group.synced)
    }

    /// Syncs the sequence file.
    pub fn write_sequence(&mut self, sequence: u64) {
        self.sequence_file = self.sequence_file.max(sequence);
    }

    /// Returns the value in the sequence file.
    #[must_use]
    pub fn sequence_file(&self) -> u64 {
        self.sequence_file
    }

    /// Emulates a power cut, which loses the unsynced groups and the last `tail` synced groups. Returns the durable log
    /// entries that were lost.
    pub fn crash(&mut self, tail: usize) -> Vec<LostEntry> {
        let mut lost = Vec::new();
        let mut lost_synced = 0;
        while let Some(group) = self.groups.back() {
            if group.synced {
                if lost_synced == tail {
                    break;
                }
                lost_synced += 1;
                self.intact_since_us = None;
            }
            lost.extend(self.undo_newest());
        }
        lost
    }

    /// Undoes the newest group. Returns its log entries if it was synced.
    fn undo_newest(&mut self) -> Vec<LostEntry> {
        let mut lost = Vec::new();
        let Some(group) = self.groups.pop_back() else {
            return lost;
        };
        self.damaged.extend(group.repaired);
        for (key, old) in group.before.into_iter().rev() {
            let now = match old {
                Some(value) => self.rows.insert(key.clone(), value),
                None => self.rows.remove(&key).or_else(|| self.take_dropped(&key)),
            };
            if let (true, Family::Log, Some(record)) = (group.synced, key.0, now) {
                lost.push(LostEntry { key: key.1, record });
            }
        }
        lost
    }

    /// The disk is replaced by an empty one. Returns the log entries that had been durable.
    pub fn wipe(&mut self) -> Vec<LostEntry> {
        self.crash(0);
        std::mem::take(self).into_entries().collect()
    }

    /// Simulates a power loss, after which the node discards damaged shards. Returns their log entries that had been durable.
    pub(super) fn discard(&mut self, discard: &Discard, rules: Rules) -> Vec<LostEntry> {
        self.crash(0);
        let mut gone = Disk::default();
        for (family, shard) in discard.records() {
            let is_in_shard = |key: &Bytes| key.starts_with(&shard.prefix());
            let rows = self
                .rows
                .extract_if(.., |key, _| key.0 == family && is_in_shard(&key.1));
            gone.rows.extend(rows);
            gone.dropped
                .extend(self.dropped.extract_if(.., |key, _| is_in_shard(key)));
        }
        self.write(&discard.metadata(self, rules).unwrap_or_default());
        // A lost tail must not undo only a part of this.
        self.groups.clear();
        self.intact_since_us = None;
        gone.into_entries().collect()
    }

    /// Changes a record of a stopped node, and makes all writes durable. No later crash undoes them.
    pub(super) fn edit(&mut self, write: Write) {
        self.write(&[write]);
        self.groups.clear();
    }

    /// Returns all log entries, including dropped entries.
    fn into_entries(self) -> impl Iterator<Item = LostEntry> {
        let held = self.rows.into_iter();
        let held = held.filter(|((family, _), _)| *family == Family::Log);
        let held = held.map(|((_, key), record)| (key, record));
        let all = held.chain(self.dropped);
        all.map(|(key, record)| LostEntry { key, record })
    }

    /// Drops a log's entries up to `upto` immediately, because the replica never reads them again.
    pub fn drop_entries(&mut self, shard: ShardId, origin: Origin, upto: Seq) {
        let name = |seq| (Family::Log, layout::entry(shard, origin, seq));
        let range = self.rows.range(name(0)..=name(upto));
        let keys: Vec<Key> = range.map(|(key, _)| key.clone()).collect();
        for key in keys {
            if let Some(record) = self.rows.remove(&key) {
                self.dropped.insert(key.1, record);
            }
        }
    }

    fn take_dropped(&mut self, key: &Key) -> Option<Bytes> {
        let log = key.0 == Family::Log;
        log.then(|| self.dropped.remove(&key.1)).flatten()
    }

    /// Emulates a process crash without a power cut. The oldest `handed_over` unsynced groups have reached the
    /// operating system and survive, and the later groups are lost.
    pub fn end_process(&mut self, handed_over: usize) {
        let unsynced = self.groups.iter().filter(|group| !group.synced).count();
        for _ in handed_over..unsynced {
            self.undo_newest();
        }
    }

    /// How many groups are not synced.
    #[must_use]
    pub fn unsynced(&self) -> usize {
        self.groups.iter().filter(|group| !group.synced).count()
    }

    /// Makes all visible data durable, as happens at startup.
    pub fn settle(&mut self) {
        self.sync(self.next);
    }

    /// Notes that a node starts on this disk.
    pub(super) fn note_startup(&mut self, now_us: u64) {
        self.intact_since_us.get_or_insert(now_us);
    }

    /// Whether the disk was in use at a time, and has lost no synced data since.
    pub(super) fn is_intact_since(&self, since_us: u64) -> bool {
        self.intact_since_us.is_some_and(|it| it <= since_us)
    }

    /// Emulates a power cut during a write. The oldest `written` unsynced groups survive, and the next group is torn. A
    /// torn batch fails its checksum, so it is dropped along with all later batches.
    pub fn tear(&mut self, written: usize) {
        let upto = self.groups.iter().filter(|group| !group.synced);
        if let Some(last) = upto.take(written).last().map(|group| group.number) {
            self.sync(last);
        }
        self.crash(0);
    }

    /// Damages the record at this index, modulo the number of records. Returns `false` if there are no records.
    pub fn damage(&mut self, place: u64) -> bool {
        let count = self.rows.len() as u64;
        let place = place.checked_rem(count).unwrap_or(0) as usize;
        let key = self.rows.keys().nth(place).cloned();
        let hit = key.is_some();
        self.damaged.extend(key);
        hit
    }

    /// Damages one of the recently written rows and ballot records, selected by `place`. Damage to an unused record
    /// would go unnoticed. Returns `false` if there is no such record.
    pub fn damage_in_use(&mut self, place: u64) -> bool {
        self.silent_changes += 1;
        let lately = self.groups.iter().rev().flat_map(|group| &group.before);
        let in_use: BTreeSet<&Key> = lately
            .map(|(key, _)| key)
            .filter(|key| is_row(key) || key.0 == Family::Slot)
            .filter(|key| self.rows.contains_key(*key))
            .take(IN_USE_MAX)
            .collect();
        let place = place.checked_rem(in_use.len() as u64).unwrap_or(0) as usize;
        let key = in_use.into_iter().nth(place).cloned();
        let hit = key.is_some();
        self.damaged.extend(key);
        hit
    }

    /// Silently deletes a third of the rows and damages another third. Returns the number of affected rows.
    pub fn harm_rows(&mut self, first: u64) -> usize {
        self.silent_changes += 1;
        let rows = self.rows.keys().filter(|key| is_row(key));
        let harmed: Vec<Key> = rows.cloned().collect();
        let mut count = 0;
        for (place, key) in (first % 3..).zip(harmed) {
            match place % 3 {
                0 => drop(self.rows.remove(&key)),
                1 => drop(self.damaged.insert(key)),
                _ => continue,
            }
            count += 1;
        }
        count
    }

    /// Silently replaces or removes a row.
    pub(super) fn replace_row(&mut self, key: &Bytes, record: Option<&Record>) {
        self.silent_changes += 1;
        let key = (Family::Data, key.clone());
        match record {
            Some(record) => self.rows.insert(key, record.to_record()),
            None => self.rows.remove(&key),
        };
    }

    /// Damages a row that the disk has.
    pub(super) fn damage_row(&mut self, key: &Bytes) {
        self.silent_changes += 1;
        self.damaged.insert((Family::Data, key.clone()));
    }

    /// Damages a row or an index entry that the disk has, until a write that replaces it is synced.
    pub(super) fn damage_until_synced(&mut self, key: &Bytes) {
        self.restores_damage = true;
        self.damage_row(key);
    }

    /// The keys and records of all rows and index entries. A damaged record has the bytes from before its damage.
    pub(super) fn raw_data(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let records = self.rows.range((Family::Data, Bytes::new())..);
        let records = records.take_while(|(key, _)| key.0 == Family::Data);
        records.map(|(key, record)| (&key.1, record))
    }

    /// The records of [`Disk::raw_data`] in a range of keys.
    pub(super) fn raw_range(&self, range: &KeyRange) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let keys = (Family::Data, range.start().clone())..(Family::Data, range.end().clone());
        self.rows.range(keys).map(|(key, record)| (&key.1, record))
    }

    /// One record of [`Disk::raw_data`].
    pub(super) fn raw_record(&self, key: &Bytes) -> Option<&Bytes> {
        self.rows.get(&(Family::Data, key.clone()))
    }

    /// The keys of the damaged rows and index entries.
    pub(super) fn damaged_data(&self) -> impl Iterator<Item = &Bytes> {
        let keys = self.damaged.iter().filter(|it| it.0 == Family::Data);
        keys.map(|it| &it.1)
    }

    /// The rows that can be read.
    #[must_use]
    pub fn records(&self) -> BTreeMap<Bytes, Record> {
        let rows = self.rows.iter().filter(|(key, _)| is_row(key));
        let whole = rows.filter(|(key, _)| !self.damaged.contains(*key));
        let records = whole
            .filter_map(|(key, value)| Some((key.1.clone(), Record::from_record(value).ok()?)));
        records.collect()
    }

    /// The rows whose records are damaged.
    pub(super) fn damaged_rows(&self) -> Vec<Row> {
        let keys = self.damaged_data().cloned();
        keys.filter_map(Row::from_bytes).collect()
    }

    /// Returns whether any record is damaged.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Returns a copy of the durable contents.
    #[must_use]
    pub fn copy(&self) -> Copy {
        let mut rows = self.rows.clone();
        for group in self.groups.iter().rev().take_while(|group| !group.synced) {
            for (key, old) in group.before.iter().rev() {
                match old {
                    Some(value) => rows.insert(key.clone(), value.clone()),
                    None => rows.remove(key),
                };
            }
        }
        Copy {
            rows,
            dropped: self.dropped.clone(),
            sequence_file: self.sequence_file,
        }
    }

    /// Restores an earlier copy. Returns the durable log entries that were lost.
    pub fn restore(&mut self, copy: &Copy) -> Vec<LostEntry> {
        self.crash(0);
        let before = std::mem::take(self).into_entries();
        self.rows = copy.rows.clone();
        self.dropped = copy.dropped.clone();
        self.sequence_file = copy.sequence_file;
        before.filter(|entry| !self.holds(entry, false)).collect()
    }

    /// Returns whether the disk has this exact log entry. If `durably` is set, the entry must also be synced.
    #[must_use]
    pub fn holds(&self, entry: &LostEntry, durably: bool) -> bool {
        let key = (Family::Log, entry.key.clone());
        // A different entry may have the same key, because a position that no other node saw can be reused.
        let held = match self.pending(&key).filter(|_| durably) {
            Some(durable) => durable,
            None => self.rows.get(&key),
        };
        held == Some(&entry.record) || self.dropped.get(&entry.key) == Some(&entry.record)
    }

    /// Whether a read since the last call used a row that is not durable yet.
    pub fn take_touched_pending(&self) -> bool {
        self.touched_pending.replace(false)
    }

    /// Whether a write to this key is not synced yet.
    pub(super) fn is_unsynced(&self, family: Family, key: Bytes) -> bool {
        self.pending(&(family, key)).is_some()
    }

    /// The value that this key would have after a power failure.
    pub(super) fn synced(&self, family: Family, key: Bytes) -> Option<&Bytes> {
        let key = (family, key);
        self.pending(&key).unwrap_or_else(|| self.rows.get(&key))
    }

    /// Returns `Some` with a key's durable value if an unsynced group wrote the key, and otherwise `None`.
    fn pending(&self, key: &Key) -> Option<Option<&Bytes>> {
        let mut unsynced = self.groups.iter().rev().take_while(|group| !group.synced);
        let mut oldest = None;
        for group in &mut unsynced {
            let written = group.before.iter().find(|(written, _)| written == key);
            oldest = written.map(|(_, old)| old.as_ref()).or(oldest);
        }
        oldest
    }

    fn look(&self, key: &Key, visible: Option<&Bytes>) -> Result<Option<Bytes>, Damaged> {
        if self.damaged.contains(key) {
            return Err(Damaged {
                family: key.0,
                key: key.1.clone(),
                what: "the checksum does not hold".into(),
            });
        }
        Ok(match self.pending(key) {
            None => visible.cloned(),
            Some(durable) => {
                self.touched_pending.set(true);
                match self.hides_pending {
                    true => durable.cloned(),
                    false => visible.cloned(),
                }
            }
        })
    }
}

impl Reader for Disk {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        let key = (family, Bytes::copy_from_slice(key));
        self.look(&key, self.rows.get(&key))
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        self.scan_ordered(family, from, to, Order::Ascending, visit)
    }

    fn scan_ordered(
        &self,
        family: Family,
        from: &[u8],
        to: Option<&[u8]>,
        order: Order,
        visit: &mut dyn FnMut(&[u8], Bytes) -> ControlFlow<()>,
    ) -> Result<(), Damaged> {
        if to.is_some_and(|to| to <= from) {
            return Ok(());
        }
        let start = Bound::Included((family, Bytes::copy_from_slice(from)));
        let next_family = Family::ALL.into_iter().find(|it| *it > family);
        let end = match to {
            Some(to) => Bound::Excluded((family, Bytes::copy_from_slice(to))),
            None => next_family.map_or(Bound::Unbounded, |it| Bound::Excluded((it, Bytes::new()))),
        };
        for (key, value) in order.arrange(self.rows.range((start, end))) {
            if let Some(value) = self.look(key, Some(value))?
                && visit(&key.1, value).is_break()
            {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static str, value: &'static str) -> Write {
        Write {
            family: Family::Data,
            key: Bytes::from(key),
            value: Some(Bytes::from(value)),
        }
    }

    fn get(disk: &Disk, key: &str) -> Option<Bytes> {
        disk.get(Family::Data, key.as_bytes()).unwrap()
    }

    #[test]
    fn crash_undoes_unsynced_groups_and_a_lost_tail_also_synced_groups() {
        let mut disk = Disk::default();
        let first = disk.write(&[put("a", "1")]);
        disk.sync(first);
        let second = disk.write(&[put("a", "2"), put("b", "2")]);
        disk.sync(second);
        disk.write(&[put("a", "3")]);
        assert_eq!(get(&disk, "a"), Some("3".into()));
        assert!(disk.take_touched_pending());
        disk.crash(0);
        assert_eq!(get(&disk, "a"), Some("2".into()));
        assert!(!disk.take_touched_pending());
        disk.crash(1);
        assert_eq!((get(&disk, "a"), get(&disk, "b")), (Some("1".into()), None));
    }

    #[test]
    fn disk_is_intact_until_it_loses_synced_data() {
        let mut disk = Disk::default();
        disk.note_startup(10);
        disk.write(&[put("a", "1")]);
        disk.settle();
        disk.write(&[put("a", "2")]);
        disk.crash(0);
        disk.note_startup(20);
        assert!(disk.is_intact_since(10) && !disk.is_intact_since(9));
        disk.crash(1);
        assert!(!disk.is_intact_since(25));
        disk.note_startup(30);
        assert!(disk.is_intact_since(30) && !disk.is_intact_since(25));
    }

    #[test]
    fn torn_write_keeps_whole_groups_and_process_crash_keeps_submitted_groups() {
        let mut disk = Disk::default();
        for (key, value) in [("a", "1"), ("b", "1"), ("c", "1")] {
            disk.write(&[put(key, value)]);
        }
        disk.end_process(2);
        assert_eq!((disk.unsynced(), get(&disk, "c")), (2, None));
        disk.tear(1);
        assert!(disk.is_clean());
        assert_eq!((get(&disk, "a"), get(&disk, "b")), (Some("1".into()), None));
    }

    #[test]
    fn damaged_record_is_reported_until_it_is_rewritten() {
        let mut disk = Disk::default();
        assert!(!disk.damage(7));
        disk.write(&[put("a", "1")]);
        assert!(disk.damage(7) && disk.is_damaged());
        assert!(disk.get(Family::Data, b"a").is_err());
        disk.write(&[put("a", "2")]);
        assert_eq!(get(&disk, "a"), Some("2".into()));
    }

    #[test]
    fn restoring_a_copy_keeps_only_its_durable_data() {
        let mut disk = Disk::default();
        let log = |key: &'static str, value: &'static str| Write {
            family: Family::Log,
            ..put(key, value)
        };
        let first = disk.write(&[log("a", "1")]);
        disk.sync(first);
        disk.write(&[log("a", "2")]);
        let copy = disk.copy();
        disk.write(&[log("b", "1")]);
        disk.settle();
        let lost = disk.restore(&copy);
        assert_eq!(lost.len(), 2);
        let held = disk.get(Family::Log, b"a").unwrap();
        assert_eq!(held, Some("1".into()));
        assert_eq!(disk.get(Family::Log, b"b").unwrap(), None);
    }

    #[test]
    fn a_reader_that_hides_pending_writes_sees_the_durable_ones() {
        let mut disk = Disk::default();
        let first = disk.write(&[put("a", "1")]);
        disk.sync(first);
        disk.write(&[put("a", "2")]);
        disk.write(&[put("a", "3")]);
        disk.hides_pending = true;
        assert_eq!(get(&disk, "a"), Some("1".into()));
    }
}
