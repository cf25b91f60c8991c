//! An in-memory disk on which writes stay pending until a sync.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use hansa_consistency::key::{Order, ShardId};
use hansa_consistency::layout;
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::{Damaged, Family, Reader, Write};
use hansa_consistency::replica::Discard;
use hansa_consistency::version::{Origin, Seq};

type Key = (Family, Bytes);

/// The records of one node, both durable and pending.
#[derive(Clone, Default)]
pub(crate) struct Disk {
    durable: BTreeMap<Key, Bytes>,
    pending: BTreeMap<Key, Option<Bytes>>,
    used_pending: Cell<bool>,
    /// Records whose checksum fails until they are written again.
    damaged: BTreeSet<Key>,
    /// The total size of the values that were written.
    pub(crate) written_bytes: usize,
    /// The number of writes and deletions of records other than metadata.
    pub(crate) written_records: usize,
    /// The number of records that scans have visited.
    pub(crate) scanned: Cell<usize>,
}

impl Disk {
    /// Writes a batch. Readers see it immediately, but it survives a crash only after [`Disk::sync`].
    pub(crate) fn write(&mut self, writes: Vec<Write>) {
        for write in writes {
            self.written_bytes += write.value.as_ref().map_or(0, Bytes::len);
            self.written_records += usize::from(write.family != Family::Meta);
            self.damaged.remove(&(write.family, write.key.clone()));
            self.pending.insert((write.family, write.key), write.value);
        }
    }

    /// Makes everything written durable.
    pub(crate) fn sync(&mut self) {
        for (key, value) in std::mem::take(&mut self.pending) {
            match value {
                Some(value) => self.durable.insert(key, value),
                None => self.durable.remove(&key),
            };
        }
    }

    /// Silently replaces or removes a stored row or index entry.
    pub(crate) fn alter_data(&mut self, key: Bytes, record: Option<Bytes>) {
        let key = (Family::Data, key);
        match record {
            Some(record) => self.durable.insert(key, record),
            None => self.durable.remove(&key),
        };
    }

    /// Makes the checksum of a row or an index entry fail.
    pub(crate) fn damage_data(&mut self, key: Bytes) {
        self.damaged.insert((Family::Data, key));
    }

    /// The keys of the damaged rows and index entries.
    pub(crate) fn damaged_data(&self) -> Vec<Bytes> {
        let data = self.damaged.iter().filter(|it| it.0 == Family::Data);
        data.map(|it| it.1.clone()).collect()
    }

    /// The keys of the durable rows or index entries with a prefix, even if they are damaged.
    pub(crate) fn data_keys(&self, prefix: &[u8]) -> Vec<Bytes> {
        let is_wanted = |it: &&Key| it.0 == Family::Data && it.1.starts_with(prefix);
        let keys = self.durable.keys().filter(is_wanted);
        keys.map(|it| it.1.clone()).collect()
    }

    /// Makes the checksum of a log entry fail.
    pub(crate) fn damage_entry(&mut self, key: Bytes) {
        self.damaged.insert((Family::Log, key));
    }

    /// Discards damaged shards, as a node does before it starts.
    pub(crate) fn discard(&mut self, discard: &Discard, rules: Rules) {
        for (family, shard) in discard.records() {
            self.durable
                .retain(|key, _| key.0 != family || !key.1.starts_with(&shard.prefix()));
        }
        self.write(discard.metadata(self, rules).expect("intact metadata"));
        self.sync();
    }

    fn look(&self, key: &Key) -> Result<(), Damaged> {
        match self.damaged.contains(key) {
            true => Err(Damaged {
                family: key.0,
                key: key.1.clone(),
                what: "the checksum does not hold".into(),
            }),
            false => Ok(()),
        }
    }

    /// Deletes a log's entries up to `upto`.
    pub(crate) fn drop_entries(&mut self, shard: ShardId, origin: Origin, upto: Seq) {
        let name = |seq| (Family::Log, layout::entry(shard, origin, seq));
        self.durable
            .retain(|key, _| *key < name(0) || *key > name(upto));
    }

    /// Discards unsynced writes, as a crash does.
    pub(crate) fn lose_pending(&mut self) {
        self.pending.clear();
    }

    /// Whether anything waits for a sync.
    pub(crate) fn is_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Whether a read has used a pending write since the last call.
    pub(crate) fn take_used_pending(&self) -> bool {
        self.used_pending.replace(false)
    }
}

impl Reader for Disk {
    fn depend_on(&self, family: Family, from: &[u8], to: &[u8]) {
        let is_inside = |key: &Key| key.0 == family && *from <= key.1[..] && key.1[..] < *to;
        if self.pending.keys().any(is_inside) {
            self.used_pending.set(true);
        }
    }

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, Damaged> {
        let key = (family, Bytes::copy_from_slice(key));
        self.look(&key)?;
        match self.pending.get(&key) {
            Some(value) => {
                self.used_pending.set(true);
                Ok(value.clone())
            }
            None => Ok(self.durable.get(&key).cloned()),
        }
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
        let start = Bound::Included((family, Bytes::copy_from_slice(from)));
        let inside = |key: &Key| key.0 == family && to.is_none_or(|to| &key.1[..] < to);
        let mut rows: BTreeMap<&Key, Option<&Bytes>> = BTreeMap::new();
        let durable = self.durable.range((start.clone(), Bound::Unbounded));
        rows.extend(
            durable
                .take_while(|e| inside(e.0))
                .map(|(k, v)| (k, Some(v))),
        );
        let pending = self.pending.range((start, Bound::Unbounded));
        for (key, value) in pending.take_while(|e| inside(e.0)) {
            self.used_pending.set(true);
            rows.insert(key, value.as_ref());
        }
        for (key, value) in order.arrange(rows.into_iter()) {
            self.look(key)?;
            self.scanned.set(self.scanned.get() + 1);
            if let Some(value) = value
                && visit(&key.1, value.clone()).is_break()
            {
                break;
            }
        }
        Ok(())
    }
}
